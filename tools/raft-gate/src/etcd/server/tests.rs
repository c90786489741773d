//! Messages as clients write them. tests/program has the connections.

use bytes::Bytes;
use proptest::prelude::*;
use raft_commands::etcd::problem::{BUSY, Code, NO_SPACE, Problem, TOO_LARGE, TOO_MANY_OPS};
use raft_commands::etcd::{MAX_REQUEST_BYTES, TxnLimit};
use serde_json::Value;

use super::{grpc, json};
use crate::etcd::fields::Json;
use crate::etcd::messages::{
    AlarmMember, Compare, Event, KeyValue, LeaseTimeToLiveResponse, Member, PutRequest,
    RangeRequest, RequestOp, ResponseHeader, SortOrder, SortTarget, StatusResponse, TxnRequest,
};
use crate::repeatable;

const LIMIT: TxnLimit = TxnLimit::DEFAULT;

fn range(json: &str) -> Result<Option<RangeRequest>, Problem> {
    json::decode(json.as_bytes(), LIMIT)
}

fn text(message: &impl Json) -> String {
    String::from_utf8_lossy(&json::encode(message)).into()
}

#[test]
fn names_and_numbers_have_two_forms() {
    let (key, range_end) = ("a".into(), "b".into());
    let expected = RangeRequest { key, range_end, limit: 5, keys_only: true, ..Default::default() };
    for json in [
        r#"{"key":"YQ==","range_end":"Yg==","limit":5,"keys_only":true}"#,
        r#"null {"key":"YQ==","rangeEnd":"Yg==","limit":"5","keysOnly":true,"colour":[{}]}"#,
        r#" {"key":"YR==","range_end":"Yg=\n=","limit":"5","keys_only":true,"revision":null} {} "#,
    ] {
        assert_eq!(range(json), Ok(Some(expected.clone())), "{json}");
    }
    for json in
        [r#"{"sort_order":"DESCEND","sort_target":"MOD"}"#, r#"{"sortOrder":2,"sort_target":"3"}"#]
    {
        let request = range(json).unwrap().unwrap();
        let order = (request.sort_order(), request.sort_target());
        assert_eq!(order, (SortOrder::Descend, SortTarget::Mod), "{json}");
    }
    assert_eq!([range(""), range(" null ")], [Ok(None), Ok(None)]);
}

#[test]
fn what_has_another_form_is_refused() {
    for json in [
        "5",
        "{",
        r#"["YQ=="]"#,
        r#"{"key":5}"#,
        r#"{"key":"YQ"}"#,
        r#"{"key":"_-8="}"#,
        r#"{"range_end":"YQ==","rangeEnd":"YQ=="}"#,
        r#"{"limit":1.5}"#,
        r#"{"limit":"x"}"#,
        r#"{"limit":18446744073709551615}"#,
        r#"{"serializable":true,"keys_only":"true"}"#,
        r#"{"sort_order":"UP"}"#,
        r#"{"sort_order":7}"#,
    ] {
        let problem = range(json).expect_err(json);
        assert_eq!((problem.code as u8, json::status(&problem).as_u16()), (3, 400), "{json}");
    }
    let deep = r#"{"success":[{"request_txn":"#.repeat(200) + "{}" + &"}]}".repeat(200);
    let many = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(20_000));
    for json in [&deep, &many, r#"{"success":[null]}"#, r#"{"compare":[["YQ=="]]}"#] {
        assert!(json::decode::<TxnRequest>(json.as_bytes(), LIMIT).is_err(), "{json:.50}");
    }
}

#[test]
fn answers_have_the_names_of_etcd_and_no_empty_fields() {
    let kv = Some(KeyValue { key: "a".into(), version: 2, ..Default::default() });
    let event = Event { r#type: 1, kv, prev_kv: Some(KeyValue::default()) };
    assert_eq!(text(&event), r#"{"type":"DELETE","kv":{"key":"YQ==","version":"2"},"prev_kv":{}}"#);
    let (keys, header) = (vec!["a".into(), Bytes::new()], None);
    let lease = LeaseTimeToLiveResponse { header, id: 1, ttl: -1, granted_ttl: 3, keys };
    assert_eq!(text(&lease), r#"{"ID":"1","TTL":"-1","grantedTTL":"3","keys":["YQ==",""]}"#);
    let (peer_urls, client_urls) = (vec!["p".into()], vec!["c".into()]);
    assert_eq!(
        text(&Member { id: u64::MAX, name: "\"{".into(), peer_urls, client_urls }),
        r#"{"ID":"18446744073709551615","name":"\"{","peerURLs":["p"],"clientURLs":["c"]}"#
    );
    let header = Some(ResponseHeader { member_id: 1, raft_term: 2, ..Default::default() });
    let status = StatusResponse { header, db_size: 3, raft_term: 2, ..Default::default() };
    assert_eq!(
        text(&status),
        r#"{"header":{"member_id":"1","raft_term":"2"},"dbSize":"3","raftTerm":"2"}"#
    );
    let alarm = AlarmMember { member_id: 1, alarm: 1 };
    assert_eq!(text(&alarm), r#"{"memberID":"1","alarm":"NOSPACE"}"#);
    assert_eq!(text(&Compare { result: 3, ..Default::default() }), r#"{"result":"NOT_EQUAL"}"#);
}

#[test]
fn what_may_soon_be_over_is_unavailable_only_in_json() {
    for problem in [BUSY, NO_SPACE] {
        let expected = format!(r#"{{"error":"{0}","message":"{0}","code":14}}"#, problem.text);
        assert_eq!(json::error(&problem), expected.as_bytes());
        assert_eq!(json::status(&problem), 503);
        let trailers = grpc::status(Some(&problem));
        assert_eq!([&trailers["grpc-status"], &trailers["grpc-message"]], ["8", &problem.text]);
    }
}

#[test]
fn the_text_of_an_error_stays_text() {
    let problem = Problem::new(Code::Internal, "100% \"\u{e9}\"\r\n");
    assert_eq!(grpc::status(Some(&problem))["grpc-message"], "100%25 \"%C3%A9\"%0D%0A");
    let told: Value = serde_json::from_slice(&json::streamed_error(&problem)).unwrap();
    assert_eq!(told["error"]["message"], *problem.text);
}

#[test]
fn a_prefix_is_refused_before_its_message_arrives() {
    let prefix = |flag, length: usize| [&[flag][..], &(length as u32).to_be_bytes()].concat();
    assert_eq!(grpc::first_length(&prefix(0, 0)), Ok(Some(5)));
    assert_eq!(grpc::first_length(&prefix(0, MAX_REQUEST_BYTES)), Ok(None));
    assert_eq!(grpc::first_length(&prefix(0, MAX_REQUEST_BYTES + 1)), Err(TOO_LARGE));
    assert_eq!(grpc::first_length(&prefix(1, 1)).unwrap_err().code, Code::Unimplemented);
}

#[test]
fn a_flood_of_empty_operations_is_not_decoded() {
    let flood = [&[0; 5][..], &[0x12, 0].repeat(700_000)].concat();
    assert_eq!(grpc::decode::<TxnRequest>(flood.into(), LIMIT), Err(TOO_MANY_OPS));
}

fn transactions() -> impl Strategy<Value = TxnRequest> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..5).prop_map(Bytes::from);
    let compare = (bytes(), 0..4, 0..5, any::<i64>()).prop_map(|(key, result, target, lease)| {
        Compare { key, result, target, lease, ..Default::default() }
    });
    let put = (bytes(), bytes(), any::<bool>()).prop_map(|(key, value, prev_kv)| {
        let request_put = Some(PutRequest { key, value, prev_kv, ..Default::default() });
        RequestOp { request_put, ..Default::default() }
    });
    Just(TxnRequest::default()).prop_recursive(3, 16, 3, move |nested| {
        let nested =
            nested.prop_map(|txn| RequestOp { request_txn: Some(txn), ..Default::default() });
        let list = || prop::collection::vec(prop_oneof![put.clone(), nested.clone()], 0..3);
        (prop::collection::vec(compare.clone(), 0..3), list(), list())
            .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
    })
}

/// The messages of a stream that arrives in pieces of this length.
fn split(
    stream: &[u8],
    piece: usize,
    mut first_length: impl FnMut(&[u8]) -> Option<usize>,
) -> Vec<Bytes> {
    let (mut buffer, mut messages) = (Vec::new(), Vec::new());
    for piece in stream.chunks(piece) {
        buffer.extend_from_slice(piece);
        while let Some(length) = first_length(&buffer) {
            messages.push(buffer.drain(..length).collect());
        }
    }
    messages
}

#[test]
fn any_requests_are_read_as_they_were_written_however_they_are_cut() {
    let requests = prop::collection::vec(transactions(), 0..4);
    proptest!(repeatable(300), |(sent in requests, piece in 1..40_usize, other in r#"[{}"\\a]{0,6}"#)| {
        let stream: Vec<u8> = sent.iter().flat_map(grpc::encode).collect();
        let messages = split(&stream, piece, |bytes| grpc::first_length(bytes).unwrap());
        let read: Result<Vec<TxnRequest>, _> = messages.into_iter().map(|message| grpc::decode(message, LIMIT)).collect();
        prop_assert_eq!(&read.unwrap(), &sent);

        let with_other = |request| {
            let mut object: Value = serde_json::from_str(&text(request)).unwrap();
            object[&other] = other.as_str().into();
            format!("{object:#}\n")
        };
        let stream: String = sent.iter().map(with_other).collect();
        let mut scanner = json::Scanner::default();
        let messages = split(stream.as_bytes(), piece, |bytes| scanner.first_length(bytes));
        let read: Vec<TxnRequest> =
            messages.iter().map(|message| json::decode(message, LIMIT).unwrap().unwrap()).collect();
        prop_assert_eq!(read, sent);
    });
}

#[test]
fn a_damaged_request_is_read_or_refused_as_invalid() {
    proptest!(repeatable(1_000), |(request in transactions(), at: prop::sample::Index, byte: u8)| {
        let damaged = |mut bytes: Vec<u8>| {
            *at.get_mut(&mut bytes) = byte;
            Bytes::from(bytes)
        };
        let problems = [
            grpc::decode::<TxnRequest>(damaged(grpc::encode(&request)), LIMIT).err(),
            json::decode::<TxnRequest>(&damaged(json::encode(&request)), LIMIT).err(),
        ];
        prop_assert!(problems.iter().flatten().all(|problem| problem.code == Code::InvalidArgument));
    });
}
