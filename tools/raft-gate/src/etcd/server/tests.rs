//! Tests for the gRPC and JSON encodings of etcd messages. Connections are tested in tests/program.

use bytes::Bytes;
use proptest::prelude::*;
use raft_commands::etcd::error::{
    Code, EtcdError, NO_SPACE, REQUEST_TOO_LARGE, TOO_MANY_OPS, TOO_MANY_REQUESTS,
};
use raft_commands::etcd::{MAX_REQUEST_BYTES, TxnLimit};
use serde_json::Value;

use super::{grpc, json};
use crate::etcd::json_codec::JsonCodec;
use crate::etcd::messages::{
    AlarmMember, Compare, Event, KeyValue, LeaseTimeToLiveResponse, Member, PutRequest,
    RangeRequest, RequestOp, ResponseHeader, SortOrder, SortTarget, StatusResponse, TxnRequest,
};
use crate::seeded_proptest_config;

const TXN_LIMIT: TxnLimit = TxnLimit::DEFAULT;

fn decode_range(json: &str) -> Result<Option<RangeRequest>, EtcdError> {
    json::decode(json.as_bytes(), TXN_LIMIT)
}

fn to_json(message: &impl JsonCodec) -> String {
    String::from_utf8_lossy(&json::encode(message)).into()
}

#[test]
fn json_accepts_both_forms_of_field_names_and_numbers() {
    let (key, range_end) = ("a".into(), "b".into());
    let expected = RangeRequest { key, range_end, limit: 5, keys_only: true, ..Default::default() };
    for json in [
        r#"{"key":"YQ==","range_end":"Yg==","limit":5,"keys_only":true}"#,
        r#"null {"key":"YQ==","rangeEnd":"Yg==","limit":"5","keysOnly":true,"colour":[{}]}"#,
        r#" {"key":"YR==","range_end":"Yg=\n=","limit":"5","keys_only":true,"revision":null} {} "#,
    ] {
        assert_eq!(decode_range(json), Ok(Some(expected.clone())), "{json}");
    }
    for json in
        [r#"{"sort_order":"DESCEND","sort_target":"MOD"}"#, r#"{"sortOrder":2,"sort_target":"3"}"#]
    {
        let request = decode_range(json).unwrap().unwrap();
        let order = (request.sort_order(), request.sort_target());
        assert_eq!(order, (SortOrder::Descend, SortTarget::Mod), "{json}");
    }
    assert_eq!([decode_range(""), decode_range(" null ")], [Ok(None), Ok(None)]);
}

#[test]
fn invalid_json_is_rejected() {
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
        let error = decode_range(json).expect_err(json);
        // gRPC code 3 is INVALID_ARGUMENT.
        assert_eq!((error.code as u8, json::http_status(&error).as_u16()), (3, 400), "{json}");
    }
    let too_deep = r#"{"success":[{"request_txn":"#.repeat(200) + "{}" + &"}]}".repeat(200);
    let too_many_ops = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(20_000));
    for json in [&too_deep, &too_many_ops, r#"{"success":[null]}"#, r#"{"compare":[["YQ=="]]}"#] {
        assert!(json::decode::<TxnRequest>(json.as_bytes(), TXN_LIMIT).is_err(), "{json:.50}");
    }
}

#[test]
fn json_responses_use_etcd_names_and_omit_empty_fields() {
    let kv = Some(KeyValue { key: "a".into(), version: 2, ..Default::default() });
    let event = Event { r#type: 1, kv, prev_kv: Some(KeyValue::default()) };
    assert_eq!(
        to_json(&event),
        r#"{"type":"DELETE","kv":{"key":"YQ==","version":"2"},"prev_kv":{}}"#
    );
    let (keys, header) = (vec!["a".into(), Bytes::new()], None);
    let lease = LeaseTimeToLiveResponse { header, id: 1, ttl: -1, granted_ttl: 3, keys };
    assert_eq!(to_json(&lease), r#"{"ID":"1","TTL":"-1","grantedTTL":"3","keys":["YQ==",""]}"#);
    let (peer_urls, client_urls) = (vec!["p".into()], vec!["c".into()]);
    assert_eq!(
        to_json(&Member { id: u64::MAX, name: "\"{".into(), peer_urls, client_urls }),
        r#"{"ID":"18446744073709551615","name":"\"{","peerURLs":["p"],"clientURLs":["c"]}"#
    );
    let header = Some(ResponseHeader { member_id: 1, raft_term: 2, ..Default::default() });
    let status = StatusResponse { header, db_size: 3, raft_term: 2, ..Default::default() };
    assert_eq!(
        to_json(&status),
        r#"{"header":{"member_id":"1","raft_term":"2"},"dbSize":"3","raftTerm":"2"}"#
    );
    let alarm = AlarmMember { member_id: 1, alarm: 1 };
    assert_eq!(to_json(&alarm), r#"{"memberID":"1","alarm":"NOSPACE"}"#);
    assert_eq!(to_json(&Compare { result: 3, ..Default::default() }), r#"{"result":"NOT_EQUAL"}"#);
}

#[test]
fn transient_errors_map_to_unavailable_only_in_json() {
    // gRPC code 14 is UNAVAILABLE, and 8 is RESOURCE_EXHAUSTED.
    for error in [TOO_MANY_REQUESTS, NO_SPACE] {
        let expected = format!(r#"{{"error":"{0}","message":"{0}","code":14}}"#, error.message);
        assert_eq!(json::encode_error(&error), expected.as_bytes());
        assert_eq!(json::http_status(&error), 503);
        let trailers = grpc::status_trailers(Some(&error));
        assert_eq!([&trailers["grpc-status"], &trailers["grpc-message"]], ["8", &error.message]);
    }
}

#[test]
fn error_messages_are_escaped() {
    let error = EtcdError::new(Code::Internal, "100% \"\u{e9}\"\r\n");
    assert_eq!(grpc::status_trailers(Some(&error))["grpc-message"], "100%25 \"%C3%A9\"%0D%0A");
    let decoded: Value = serde_json::from_slice(&json::encode_streamed_error(&error)).unwrap();
    assert_eq!(decoded["error"]["message"], *error.message);
}

#[test]
fn invalid_grpc_prefix_is_rejected_before_message_arrives() {
    let prefix = |compression_flag, length: usize| {
        [&[compression_flag][..], &(length as u32).to_be_bytes()].concat()
    };
    assert_eq!(grpc::first_message_len(&prefix(0, 0)), Ok(Some(5)));
    assert_eq!(grpc::first_message_len(&prefix(0, MAX_REQUEST_BYTES)), Ok(None));
    assert_eq!(grpc::first_message_len(&prefix(0, MAX_REQUEST_BYTES + 1)), Err(REQUEST_TOO_LARGE));
    assert_eq!(grpc::first_message_len(&prefix(1, 1)).unwrap_err().code, Code::Unimplemented);
}

#[test]
fn flood_of_empty_operations_is_rejected_before_decoding() {
    // A gRPC prefix, followed by empty elements of `success` (tag 0x12, length 0).
    let flood = [&[0; 5][..], &[0x12, 0].repeat(700_000)].concat();
    assert_eq!(grpc::decode::<TxnRequest>(flood.into(), TXN_LIMIT), Err(TOO_MANY_OPS));
}

fn txn_strategy() -> impl Strategy<Value = TxnRequest> {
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
        let operations = || prop::collection::vec(prop_oneof![put.clone(), nested.clone()], 0..3);
        (prop::collection::vec(compare.clone(), 0..3), operations(), operations())
            .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
    })
}

/// Splits a stream into messages, feeding it in chunks of the given length.
fn split_messages(
    stream: &[u8],
    chunk_len: usize,
    mut first_message_len: impl FnMut(&[u8]) -> Option<usize>,
) -> Vec<Bytes> {
    let (mut buffer, mut messages) = (Vec::new(), Vec::new());
    for chunk in stream.chunks(chunk_len) {
        buffer.extend_from_slice(chunk);
        while let Some(length) = first_message_len(&buffer) {
            messages.push(buffer.drain(..length).collect());
        }
    }
    messages
}

#[test]
fn requests_round_trip_for_any_chunk_size() {
    let requests = prop::collection::vec(txn_strategy(), 0..4);
    proptest!(seeded_proptest_config(300), |(sent in requests, chunk_len in 1..40_usize, unknown_field in r#"[{}"\\a]{0,6}"#)| {
        let stream: Vec<u8> = sent.iter().flat_map(grpc::encode).collect();
        let messages = split_messages(&stream, chunk_len, |bytes| grpc::first_message_len(bytes).unwrap());
        let decoded: Result<Vec<TxnRequest>, _> = messages.into_iter().map(|message| grpc::decode(message, TXN_LIMIT)).collect();
        prop_assert_eq!(&decoded.unwrap(), &sent);

        let with_unknown_field = |request| {
            let mut object: Value = serde_json::from_str(&to_json(request)).unwrap();
            object[&unknown_field] = unknown_field.as_str().into();
            format!("{object:#}\n")
        };
        let stream: String = sent.iter().map(with_unknown_field).collect();
        let mut scanner = json::ObjectScanner::default();
        let messages = split_messages(stream.as_bytes(), chunk_len, |bytes| scanner.first_object_len(bytes));
        let decoded: Vec<TxnRequest> =
            messages.iter().map(|message| json::decode(message, TXN_LIMIT).unwrap().unwrap()).collect();
        prop_assert_eq!(decoded, sent);
    });
}

#[test]
fn corrupt_request_is_decoded_or_rejected_as_invalid() {
    proptest!(seeded_proptest_config(1_000), |(request in txn_strategy(), index: prop::sample::Index, byte: u8)| {
        let corrupt = |mut bytes: Vec<u8>| {
            *index.get_mut(&mut bytes) = byte;
            Bytes::from(bytes)
        };
        let errors = [
            grpc::decode::<TxnRequest>(corrupt(grpc::encode(&request)), TXN_LIMIT).err(),
            json::decode::<TxnRequest>(&corrupt(json::encode(&request)), TXN_LIMIT).err(),
        ];
        prop_assert!(errors.iter().flatten().all(|error| error.code == Code::InvalidArgument));
    });
}
