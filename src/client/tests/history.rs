//! Tests of how a key's history is built from poll responses, including ones that a real node
//! rarely sends.

use bytes::BytesMut;
use prost::Message;
use raft_model::{Index, LogTime};
use raft_state::etcd::PollResponse;
use raft_state::etcd::messages::{Event, EventType, KeyValue};
use raft_state::kv::{Item, Response};
use raft_wire::ReplyBody;

use crate::blocking::history::{HistoryCollector, value_at};
use crate::{KeyHistory, ReadResponse, Value, ValueAt};

fn reply(read_index: u64, response: Vec<u8>) -> ReplyBody {
    ReplyBody::Answer {
        read_index: Index(read_index),
        log_time: LogTime(0),
        heard_ago: None,
        answer: response.into(),
    }
}

/// The reply to a read at `read_index`: version 2 of the key, written at `mod_index`, or no key if
/// that is `None`.
fn read_reply(read_index: u64, mod_index: Option<u64>) -> ReplyBody {
    let item = mod_index.map(|index| Item { value: b"v", version: 2, mod_index: Index(index) });
    let mut response = BytesMut::new();
    Response::Values(vec![item]).encode(&mut response);
    reply(read_index, response.into())
}

/// The reply to a poll that covered the entries `from..=through`.
fn poll_reply(from: u64, through: u64, events: Vec<Event>) -> ReplyBody {
    reply(
        through,
        PollResponse { from, through, events, ..PollResponse::default() }.encode_to_vec(),
    )
}

fn put_event(mod_revision: i64, version: i64) -> Event {
    let kv = KeyValue { mod_revision, version, value: "v".into(), ..KeyValue::default() };
    Event { kv: Some(kv), ..Event::default() }
}

fn delete_event(index: i64) -> Event {
    Event { r#type: EventType::Delete.into(), ..put_event(index, 0) }
}

/// Feeds `replies` to a collector, and asserts that exactly the last one completes the history.
fn collect_history(target_index: Option<u64>, replies: &[ReplyBody]) -> ReadResponse<KeyHistory> {
    let mut collector = HistoryCollector::new(b"k", target_index.map(Index));
    let (last, earlier) = replies.split_last().unwrap();
    for reply in earlier {
        assert!(
            collector.handle_reply(reply.clone()).unwrap().is_none(),
            "the history completed too early"
        );
    }
    collector.handle_reply(last.clone()).unwrap().expect("the history is complete")
}

/// Returns the history's `known_since` and the indexes of its changes.
fn history_indexes(replies: &[ReplyBody]) -> (u64, Vec<u64>) {
    let KeyHistory { known_since, changes } = collect_history(None, replies).answer;
    (known_since.0, changes.iter().map(|change| change.index.0).collect())
}

#[test]
fn known_since_comes_from_first_change_or_current_value() {
    let indexes = |events, mod_index| {
        history_indexes(&[poll_reply(10, 20, events), read_reply(20, mod_index)])
    };
    assert_eq!(indexes(vec![], None), (9, vec![]));
    assert_eq!(indexes(vec![], Some(3)), (3, vec![3]));
    assert_eq!(indexes(vec![put_event(12, 1), put_event(15, 2)], Some(15)), (9, vec![12, 15]));
    assert_eq!(indexes(vec![put_event(15, 2)], Some(15)), (15, vec![15]));
    assert_eq!(indexes(vec![delete_event(15)], None), (15, vec![15]));
    assert_eq!(
        indexes(vec![Event { prev_kv: put_event(4, 1).kv, ..delete_event(15) }], None),
        (4, vec![4, 15])
    );
}

#[test]
fn history_ends_at_the_read_index() {
    let replies = [
        poll_reply(10, 12, vec![]),
        read_reply(20, Some(3)),
        poll_reply(13, 30, vec![put_event(21, 3)]),
    ];
    assert_eq!(history_indexes(&replies), (3, vec![3]));
}

#[test]
fn history_restarts_after_compaction_or_permission_change() {
    let compacted = PollResponse { compact_revision: 30, ..PollResponse::default() };
    let new_permissions =
        PollResponse { from: 13, through: 20, permissions_index: 1, ..PollResponse::default() };
    for poll_response in [compacted, new_permissions] {
        let replies = [
            poll_reply(10, 12, vec![put_event(11, 1)]),
            read_reply(20, None),
            reply(20, poll_response.encode_to_vec()),
            poll_reply(30, 40, vec![]),
            read_reply(40, None),
        ];
        assert_eq!(history_indexes(&replies), (29, vec![]));
    }
}

#[test]
fn hot_key_history_is_bounded_and_get_at_keeps_one_change() {
    // 15 of these values fit into a history.
    let large_kv = KeyValue { value: vec![0; 1 << 20].into(), ..KeyValue::default() };
    let kv = |index| KeyValue { mod_revision: index, version: index - 10, ..large_kv.clone() };
    let events = (11..=40).map(|index| Event { kv: Some(kv(index)), ..Event::default() });
    let replies = [poll_reply(10, 40, events.collect()), read_reply(40, Some(40))];
    assert_eq!(history_indexes(&replies), (26, (26..=40).collect()));
    let get_at = |index| {
        let history = collect_history(Some(index), &replies);
        assert!(history.answer.changes.len() <= 1);
        value_at(history, Index(index)).answer
    };
    assert_eq!(get_at(8), ValueAt::KnownSince(Index(9)));
    assert_eq!(get_at(9), ValueAt::Known(None));
    let second_version = Value { value: large_kv.value.to_vec(), version: 2, mod_index: Index(12) };
    assert!(get_at(12) == ValueAt::Known(Some(second_version)));
    assert_eq!(get_at(41), ValueAt::Future);
}
