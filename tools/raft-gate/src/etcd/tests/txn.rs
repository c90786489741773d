//! Transactions, with the answers of etcd.

use std::collections::HashSet;

use raft_node::kv::KeyRange;

use super::key;
use crate::etcd::api::{requests, to_json};
use crate::etcd::check::check_txn;
use crate::etcd::fields::Long;
use crate::etcd::messages::TxnRequest;
use crate::etcd::problem::{Code, Problem};
use crate::etcd::txn::{Change, Evaluated, Keys, evaluate, leases, ranges};

/// The keys a, b and c, written by the entries 1, 2 and 3, and c again by 4.
fn keys() -> Keys {
    let keys = [key("a", 1, 1, 1, "A"), key("b", 2, 2, 1, "B"), key("c", 3, 4, 2, "C")];
    keys.into_iter().map(|it| (it.key.0.clone(), it)).collect()
}

/// Evaluates a transaction after entry 7. Its changes are made by entry 9.
fn run(json: &str) -> Result<Evaluated, Problem> {
    let request = read(json)?;
    check_txn(&request)?;
    evaluate(&request, &keys(), Long(7), Long(9))
}

/// Reads a transaction in which the names of keys are letters.
fn read(json: &str) -> Result<TxnRequest, Problem> {
    let mut encoded = json.to_owned();
    for (letter, base64) in [("'a'", "YQ=="), ("'b'", "Yg=="), ("'c'", "Yw=="), ("'d'", "ZA==")] {
        encoded = encoded.replace(letter, &format!("\"{base64}\""));
    }
    requests(encoded.as_bytes())?.next().expect("there is one")
}

fn answer(json: &str) -> String {
    let done = run(json).unwrap_or_else(|problem| panic!("{json}: {problem:?}"));
    String::from_utf8(to_json(&done.response)).unwrap()
}

#[test]
fn comparisons_relate_what_the_store_has_to_what_the_client_expects() {
    for (compare, expected) in [
        (r#""key":'c',"target":"VERSION","version":"2""#, true),
        (r#""key":'c',"target":"VERSION","version":"2","result":"LESS""#, false),
        (r#""key":'c',"target":"VERSION","version":1,"result":"GREATER""#, true),
        (r#""key":'c',"target":"CREATE","create_revision":"3""#, true),
        (r#""key":'c',"target":"MOD","mod_revision":"3","result":"NOT_EQUAL""#, true),
        (r#""key":'a',"target":"VALUE","value":"QQ==""#, true),
        (r#""key":'a',"target":"LEASE","lease":0"#, true),
        // An absent key has the number 0 everywhere, but no value.
        (r#""key":'d',"target":"CREATE","create_revision":"0""#, true),
        (r#""key":'d',"target":"VALUE","value":"""#, false),
        (r#""key":'d',"target":"VALUE","value":"QQ==","result":"NOT_EQUAL""#, false),
        // All keys of a range must be so.
        (r#""key":'a',"range_end":'d',"target":"VERSION","version":0,"result":"GREATER""#, true),
        (r#""key":'a',"range_end":'d',"target":"VERSION","version":1"#, false),
        (r#""key":'d',"range_end":"AA==","target":"VERSION","version":0"#, true),
    ] {
        let succeeded = run(&format!(r#"{{"compare":[{{{compare}}}]}}"#)).unwrap();
        assert_eq!(succeeded.response.body.succeeded, expected, "{compare}");
    }
}

#[test]
fn operations_see_the_changes_before_them() {
    let json = r#"{"success":[
        {"request_range":{"key":'a',"range_end":"AA==","count_only":true}},
        {"request_put":{"key":'d',"value":"RA=="}},
        {"request_put":{"key":'c',"value":"Qw==","prev_kv":true}},
        {"request_delete_range":{"key":'a',"range_end":'c'}},
        {"request_range":{"key":'a',"range_end":"AA=="}}]}"#;
    let expected = r#"{"header":{"revision":"9"},"succeeded":true,"responses":[
        {"response_range":{"header":{"revision":"7"},"count":"3"}},
        {"response_put":{"header":{"revision":"9"}}},
        {"response_put":{"header":{"revision":"9"},"prev_kv":{"key":"Yw==","create_revision":"3",
            "mod_revision":"4","version":"2","value":"Qw=="}}},
        {"response_delete_range":{"header":{"revision":"9"},"deleted":"2"}},
        {"response_range":{"header":{"revision":"9"},"kvs":[
            {"key":"Yw==","create_revision":"3","mod_revision":"9","version":"3","value":"Qw=="},
            {"key":"ZA==","create_revision":"9","mod_revision":"9","version":"1","value":"RA=="}],
            "count":"2"}}]}"#;
    assert_eq!(answer(json), expected.split_whitespace().collect::<String>());
    let changes = run(json).unwrap().changes;
    let deleted = changes.iter().filter(|(_, change)| **change == Change::Delete);
    assert_eq!((changes.len(), deleted.count()), (4, 2));
}

/// What Patroni sends to keep the leader key, or to take it if it is free.
#[test]
fn a_nested_transaction_takes_the_key_if_the_outer_one_does_not_hold_it() {
    let take = |key: &str| {
        format!(
            r#"{{"compare":[{{"key":{key},"target":"VALUE","value":"QQ=="}}],
            "success":[{{"request_put":{{"key":{key},"value":"QQ=="}}}}],
            "failure":[{{"request_txn":{{
                "compare":[{{"key":{key},"target":"CREATE","create_revision":"0"}}],
                "success":[{{"request_put":{{"key":{key},"value":"QQ=="}}}}]}}}}]}}"#
        )
    };
    let put = r#"{"response_put":{"header":{"revision":"9"}}}"#;
    for (key, expected) in [
        ("'a'", format!(r#"{{"header":{{"revision":"9"}},"succeeded":true,"responses":[{put}]}}"#)),
        (
            "'d'",
            format!(
                r#"{{"header":{{"revision":"9"}},"responses":[{{"response_txn":{{"header":{{}},"succeeded":true,"responses":[{put}]}}}}]}}"#
            ),
        ),
        (
            "'b'",
            r#"{"header":{"revision":"7"},"responses":[{"response_txn":{"header":{}}}]}"#
                .to_owned(),
        ),
    ] {
        assert_eq!(answer(&take(key)), expected);
    }
}

#[test]
fn all_comparisons_are_made_before_the_first_change() {
    let json = r#"{"success":[{"request_put":{"key":'d',"value":"RA=="}},{"request_txn":{
        "compare":[{"key":'d',"target":"VERSION","version":"0"}],
        "success":[{"request_range":{"key":'d'}}]}}]}"#;
    assert!(answer(json).contains(r#""succeeded":true,"responses":[{"response_range""#));
}

#[test]
fn what_etcd_refuses_is_refused_with_its_texts() {
    let put = |key: &str| format!(r#"{{"request_put":{{"key":{key},"value":"QQ=="}}}}"#);
    let txn = |operations: &str| format!(r#"{{"request_txn":{{"success":[{operations}]}}}}"#);
    let delete = r#"{"request_delete_range":{"key":'a',"range_end":'d'}}"#;
    let many = |count| vec![r#"{"request_range":{"key":'a'}}"#; count].join(",");
    let duplicate = "etcdserver: duplicate key given in txn request";
    let too_many = "etcdserver: too many operations in txn request";
    for (operations, expected) in [
        (format!("{},{}", put("'a'"), put("'a'")), duplicate),
        (format!("{delete},{}", put("'a'")), duplicate),
        (format!("{},{}", txn(delete), put("'a'")), duplicate),
        (format!("{},{}", put("'a'"), txn(&txn(&put("'a'")))), duplicate),
        (many(129), too_many),
        (txn(&many(128)), too_many),
        ("{}".to_owned(), "etcdserver: key not found"),
        (put("null"), "etcdserver: key is not provided"),
        (r#"{"request_put":{"key":'d',"ignore_value":true}}"#.into(), "etcdserver: key not found"),
        (
            r#"{"request_put":{"key":'a',"value":"QQ==","ignore_value":true}}"#.into(),
            "etcdserver: value is provided",
        ),
        (
            r#"{"request_range":{"key":'a',"revision":"6"}}"#.into(),
            "etcdserver: mvcc: required revision has been compacted",
        ),
        (
            r#"{"request_range":{"key":'a',"revision":"8"}}"#.into(),
            "etcdserver: mvcc: required revision is a future revision",
        ),
    ] {
        let problem = run(&format!(r#"{{"success":[{operations}]}}"#)).unwrap_err();
        assert_eq!(problem.text, expected, "{operations}");
    }
    for allowed in [
        format!("{delete},{delete},{}", put("'d'")),
        r#"{"request_txn":{"success":[{"request_put":{"key":'a'}}],"failure":[{"request_put":{"key":'a'}}]}}"#.into(),
        many(128),
    ] {
        assert!(run(&format!(r#"{{"success":[{allowed}]}}"#)).is_ok(), "{allowed}");
    }
}

/// If another client changes only what doesn't matter, the transaction needn't begin anew.
#[test]
fn a_transaction_depends_on_what_it_has_looked_at() {
    let json = r#"{"compare":[{"key":'a',"target":"VERSION","version":"1"}],
        "success":[{"request_put":{"key":'b',"value":"QQ==","lease":"5"}}],
        "failure":[{"request_delete_range":{"key":'c'}}]}"#;
    assert_eq!(run(json).unwrap().seen, HashSet::from([KeyRange::key(b"a")]));
    let with = json.replace(r#""lease":"5""#, r#""prev_kv":true"#);
    let both = HashSet::from([KeyRange::key(b"a"), KeyRange::key(b"b")]);
    assert_eq!(run(&with).unwrap().seen, both);
    let request = read(json).unwrap();
    assert_eq!(ranges(&request).len(), 3);
    assert_eq!(leases(&request), HashSet::from([Long(5)]));
}

#[test]
fn an_operation_is_one_request() {
    let range = r#""request_range":{"key":'a'}"#;
    for json in [
        &format!(
            r#"{{"success":[{{{range},"request_txn":{{"success":[{{}}]}}}},{{"request_txn":{{}}}}]}}"#
        ),
        &format!(r#"{{"success":[{{{range},"request_put":{{"key":'b'}}}}]}}"#),
        r#"{"success":[{}]}"#,
    ] {
        assert_eq!(run(json).unwrap_err().code, Code::InvalidArgument, "{json}");
    }
    assert!(run(&format!(r#"{{"success":[{{{range}}}]}}"#)).is_ok());
}
