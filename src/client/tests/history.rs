//! What a history concludes from polls, also from those that a real node seldom answers.

use bytes::BytesMut;
use prost::Message;
use raft_model::{Index, LogTime};
use raft_state::etcd::Changes;
use raft_state::etcd::messages::{Event, EventType, KeyValue};
use raft_state::kv::{Answer, Item};
use raft_wire::ReplyBody;

use crate::history::{Collector, value_at};
use crate::{History, Seen, Value, ValueAt};

fn reply(read_index: u64, answer: Vec<u8>) -> ReplyBody {
    ReplyBody::Answer {
        read_index: Index(read_index),
        log_time: LogTime(0),
        heard_ago: None,
        answer: answer.into(),
    }
}

/// A read at `read_index` that finds version 2 of the key, from the entry `written`, or no key.
fn read(read_index: u64, written: Option<u64>) -> ReplyBody {
    let item = written.map(|index| Item { value: b"v", version: 2, mod_index: Index(index) });
    let mut answer = BytesMut::new();
    Answer::Values(vec![item]).encode(&mut answer);
    reply(read_index, answer.into())
}

/// A poll that has covered the entries `from..=through`.
fn polled(from: u64, through: u64, events: Vec<Event>) -> ReplyBody {
    reply(through, Changes { from, through, events, ..Changes::default() }.encode_to_vec())
}

fn put(mod_revision: i64, version: i64) -> Event {
    let kv = KeyValue { mod_revision, version, value: "v".into(), ..KeyValue::default() };
    Event { kv: Some(kv), ..Event::default() }
}

fn delete(index: i64) -> Event {
    Event { r#type: EventType::Delete.into(), ..put(index, 0) }
}

/// The history that the last of these replies, and no earlier one, completes.
fn collect(only_at: Option<u64>, replies: &[ReplyBody]) -> Seen<History> {
    let mut collector = Collector::new(b"k", only_at.map(Index));
    let (last, earlier) = replies.split_last().unwrap();
    for reply in earlier {
        assert!(collector.take(reply.clone()).unwrap().is_none(), "it is complete too early");
    }
    collector.take(last.clone()).unwrap().expect("the history is complete")
}

/// From which entry on the key is known, and the entries of its changes.
fn outline(replies: &[ReplyBody]) -> (u64, Vec<u64>) {
    let History { known_since, changes } = collect(None, replies).answer;
    (known_since.0, changes.iter().map(|change| change.index.0).collect())
}

#[test]
fn the_first_change_or_the_present_value_says_how_far_back_a_key_is_known() {
    let known = |events, written| outline(&[polled(10, 20, events), read(20, written)]);
    assert_eq!(known(vec![], None), (9, vec![]));
    assert_eq!(known(vec![], Some(3)), (3, vec![3]));
    assert_eq!(known(vec![put(12, 1), put(15, 2)], Some(15)), (9, vec![12, 15]));
    assert_eq!(known(vec![put(15, 2)], Some(15)), (15, vec![15]));
    assert_eq!(known(vec![delete(15)], None), (15, vec![15]));
    assert_eq!(known(vec![Event { prev_kv: put(4, 1).kv, ..delete(15) }], None), (4, vec![4, 15]));
}

#[test]
fn a_history_ends_at_the_index_of_its_read() {
    let replies = [polled(10, 12, vec![]), read(20, Some(3)), polled(13, 30, vec![put(21, 3)])];
    assert_eq!(outline(&replies), (3, vec![3]));
}

#[test]
fn a_history_begins_again_after_a_gap_or_a_change_of_rights() {
    let gap = Changes { compact_revision: 30, ..Changes::default() };
    let other_rights = Changes { from: 13, through: 20, rights: 1, ..Changes::default() };
    for changes in [gap, other_rights] {
        let replies = [
            polled(10, 12, vec![put(11, 1)]),
            read(20, None),
            reply(20, changes.encode_to_vec()),
            polled(30, 40, vec![]),
            read(40, None),
        ];
        assert_eq!(outline(&replies), (29, vec![]));
    }
}

#[test]
fn of_a_hot_key_a_history_keeps_the_latest_changes_and_a_read_at_an_index_only_one() {
    // 15 of these values fit into a history.
    let large = KeyValue { value: vec![0; 1 << 20].into(), ..KeyValue::default() };
    let kv = |index| KeyValue { mod_revision: index, version: index - 10, ..large.clone() };
    let events = (11..=40).map(|index| Event { kv: Some(kv(index)), ..Event::default() });
    let replies = [polled(10, 40, events.collect()), read(40, Some(40))];
    assert_eq!(outline(&replies), (26, (26..=40).collect()));
    let at = |index| {
        let history = collect(Some(index), &replies);
        assert!(history.answer.changes.len() <= 1);
        value_at(history, Index(index)).answer
    };
    assert_eq!(at(8), ValueAt::KnownSince(Index(9)));
    assert_eq!(at(9), ValueAt::Known(None));
    let second = Value { value: large.value.to_vec(), version: 2, mod_index: Index(12) };
    assert!(at(12) == ValueAt::Known(Some(second)));
    assert_eq!(at(41), ValueAt::Future);
}
