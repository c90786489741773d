//! Messages in JSON, as clients write them.

use proptest::prelude::*;

use crate::etcd::api::{requests, to_json};
use crate::etcd::check::check_txn;
use crate::etcd::fields::{Bytes, Long};
use crate::etcd::messages::{KeyValue, RangeRequest, SortOrder, SortTarget, TxnRequest};
use crate::etcd::problem::Problem;
use crate::etcd::txn::{Keys, evaluate};
use crate::repeatable;

fn range(json: &str) -> Result<RangeRequest, Problem> {
    requests(json.as_bytes())?.next().expect("there is a request")
}

#[test]
fn names_and_numbers_have_two_forms() {
    let expected = RangeRequest {
        key: Bytes(b"a".to_vec()),
        range_end: Bytes(b"b".to_vec()),
        limit: Long(5),
        keys_only: true,
        ..RangeRequest::default()
    };
    for json in [
        r#"{"key":"YQ==","range_end":"Yg==","limit":5,"keys_only":true}"#,
        r#"{"key":"YQ==","rangeEnd":"Yg==","limit":"5","keysOnly":true,"colour":[{}]}"#,
        r#" {"key":"YR==","range_end":"Yg=\n=","limit":"5","keys_only":true,"revision":null} {} "#,
    ] {
        assert_eq!(range(json), Ok(expected.clone()), "{json}");
    }
    for json in
        [r#"{"sort_order":"DESCEND","sort_target":"MOD"}"#, r#"{"sortOrder":2,"sort_target":"3"}"#]
    {
        let request = range(json).unwrap();
        let order = (request.sort_order.0, request.sort_target.0);
        assert_eq!(order, (SortOrder::Descend, SortTarget::Mod), "{json}");
    }
}

#[test]
fn what_has_another_form_is_refused() {
    for json in [
        "5",
        "{",
        r#"{"key":5}"#,
        r#"{"key":"YQ"}"#,
        r#"{"key":"_-8="}"#,
        r#"{"limit":1.5}"#,
        r#"{"limit":"x"}"#,
        r#"{"limit":18446744073709551615}"#,
        r#"{"serializable":true,"keys_only":"true"}"#,
        r#"{"sort_order":"UP"}"#,
        r#"{"sort_order":7}"#,
    ] {
        let problem = range(json).expect_err(json);
        assert_eq!((problem.code as u8, problem.status()), (3, 400), "{json}");
    }
    let deep = r#"{"success":[{"request_txn":"#.repeat(200);
    assert!(matches!(requests::<TxnRequest>(deep.as_bytes()).unwrap().next(), Some(Err(_))));
    let many = format!("{}{}", r#"{"success":["#, "{},".repeat(5_000));
    assert!(requests::<TxnRequest>(many.as_bytes()).is_err());
}

#[test]
fn empty_fields_are_left_out_of_answers() {
    let key = Bytes(b"a".to_vec());
    let value = KeyValue { key, version: Long(2), ..KeyValue::default() };
    assert_eq!(to_json(&value), br#"{"key":"YQ==","version":"2"}"#);
}

/// Transactions that are mostly right.
fn transactions() -> impl Strategy<Value = String> {
    let key = || prop::sample::select(vec!["YQ==", "Yg==", "Yw==", "AA==", ""]);
    let leaf = prop_oneof![
        (key(), key()).prop_map(|(key, end)| {
            format!(r#"{{"request_range":{{"key":"{key}","range_end":"{end}","limit":1}}}}"#)
        }),
        (key(), any::<bool>()).prop_map(|(key, with)| {
            format!(r#"{{"request_put":{{"key":"{key}","prev_kv":{with},"ignore_value":{with}}}}}"#)
        }),
        (key(), key()).prop_map(|(key, end)| {
            format!(r#"{{"request_delete_range":{{"key":"{key}","range_end":"{end}"}}}}"#)
        }),
        "[ -~]{0,9}",
    ];
    let compare = (key(), key(), 0..5_u8, 0..5_u8).prop_map(|(key, end, target, result)| {
        format!(r#"{{"key":"{key}","range_end":"{end}","target":{target},"result":{result}}}"#)
    });
    leaf.prop_recursive(4, 32, 4, move |operation| {
        let list = || prop::collection::vec(operation.clone(), 0..4);
        (prop::collection::vec(compare.clone(), 0..3), list(), list()).prop_map(
            |(compare, success, failure)| {
                let [compare, success, failure] =
                    [compare, success, failure].map(|list| list.join(","));
                format!(
                    r#"{{"request_txn":{{"compare":[{compare}],"success":[{success}],"failure":[{failure}]}}}}"#
                )
            },
        )
    })
    .prop_map(|operation| format!(r#"{{"success":[{operation}]}}"#))
}

#[test]
fn any_transaction_is_refused_or_evaluated() {
    let keys: Keys = [b"a", b"b"]
        .into_iter()
        .map(|key| (key.to_vec(), KeyValue { key: Bytes(key.to_vec()), ..KeyValue::default() }))
        .collect();
    proptest!(repeatable(5_000), |(json in transactions())| {
        if let Some(Ok(request)) = requests::<TxnRequest>(json.as_bytes()).unwrap().next()
            && check_txn(&request).is_ok()
            && let Ok(done) = evaluate(&request, &keys, Long(7), Long(9))
        {
            prop_assert_eq!(done.response.body.responses.len(), request.success.len());
        }
    });
}
