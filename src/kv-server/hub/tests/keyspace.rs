//! Tests of Redis keyspace notifications, and of key tracking for client-side caching.

use raft_commands::redis::link::FLUSH_CHANNEL;
use raft_commands::redis::notifications::{OMISSION_CHANNEL, OmittedEvents, SETTING_KEY};
use raft_state::kv::{Expiry, ExpiryPolicy};

use super::*;

const SHORT_TTL: ExpiryPolicy = ExpiryPolicy::TimeToLive(Duration::from_secs(1));

impl TestLeader {
    /// Applies an operation of the native API, as opposed to a Redis or etcd command.
    fn apply_native(&mut self, operation: Operation<'_>) {
        let mut command = Vec::new();
        Command::Change { session: None, operation }.encode(&mut command);
        self.apply(EntryKind::COMMAND, &command);
    }

    /// Reads a gate's notifications, and formats each as a string.
    fn read_as_text(&mut self, client: ClientId) -> Vec<String> {
        let to_text = |notification| match notification {
            LinkNotification::Message(channel, text) => {
                format!("{} {}", channel.escape_ascii(), text.escape_ascii())
            }
            LinkNotification::KeyChanged(key) => {
                format!("{:?} {}", key.cause, key.name.escape_ascii())
            }
            other => format!("{other:?}"),
        };
        self.read_notifications(client).into_iter().map(to_text).collect()
    }
}

#[test]
fn catching_up_link_uses_the_notification_setting_at_each_entry() {
    let mut leader = TestLeader::new();
    let start_index = leader.history.last_index();
    let all_events = subscribe(TopicKind::Pattern, "__key*");
    leader.send_update(GATE_A, OPEN_FROM_NOW);
    leader.send_changes(GATE_A, [all_events.clone()]);

    leader.apply_native(Operation::Put { key: b"before", value: b"" });
    // As in `notify-keyspace-events`: all classes (A), keyevent channels (E) and new keys (n).
    leader.apply_native(Operation::Put { key: SETTING_KEY, value: b"AEn" });
    leader.apply_native(Operation::Increment { key: b"k", by: 1 });
    leader.apply_native(Operation::PutFor { key: b"k", value: b"", lifetime: SHORT_TTL });
    leader.log_time = leader.log_time + Duration::from_secs(2);
    // A Redis command publishes its own event, whereas an etcd request doesn't.
    leader.apply_effects(&[
        ("k", Effect::Put(b"")),
        ("__keyevent@0__:append", Effect::Publish(b"k")),
    ]);
    leader.apply_effects(&[("k", Effect::JournaledPut { value: b"", expiry: Expiry::Never })]);
    leader.apply_native(Operation::Delete { key: b"k" });
    leader.apply_native(Operation::Delete { key: SETTING_KEY });
    leader.apply_native(Operation::Put { key: b"after", value: b"" });

    let events = ["new", "incrby", "set", "expire", "expired", "append", "set", "del"];
    let expected = events.map(|event| format!("__keyevent@0__:{event} k"));
    assert_eq!(leader.read_as_text(GATE_A), expected);
    leader.send_update(GATE_B, LinkUpdate::Open(start_index));
    leader.send_update(GATE_B, LinkUpdate::Restore(vec![all_events]));
    leader.send_changes(GATE_B, []);
    assert_eq!(leader.read_as_text(GATE_B), expected);
}

#[test]
fn links_are_notified_of_changes_to_tracked_keys() {
    let mut leader = TestLeader::with_links();
    leader.send_changes(GATE_A, [subscribe(TopicKind::ReadKeys, "")]);
    leader.send_changes(GATE_B, [subscribe(TopicKind::KeyPrefix, "b")]);
    // This is the stored form of the key `b1` in database 3.
    leader.apply_native(Operation::PutFor { key: b"\xff3/b1", value: b"", lifetime: SHORT_TTL });
    leader.log_time = leader.log_time + Duration::from_secs(2);
    leader.apply_effects(&[("fleeting", Effect::Put(b"")), ("fleeting", Effect::Delete)]);
    assert_eq!(leader.read_as_text(GATE_A), ["Command b1", "Expiry b1", "Command fleeting"]);
    assert_eq!(leader.read_as_text(GATE_B), ["Command b1", "Expiry b1"]);
}

#[test]
fn flush_or_too_many_changed_keys_yield_one_flush_notification() {
    let mut leader = TestLeader::with_links();
    leader.send_changes(GATE_A, [subscribe(TopicKind::ReadKeys, "")]);
    // 300 keys of 4000 bytes exceed the 1 MiB limit on an entry's changed keys.
    let keys: Vec<String> = (0..300).map(|number| format!("{number:4000}")).collect();
    leader.apply_effects(&Vec::from_iter(keys.iter().map(|key| (key.as_str(), Effect::Put(b"")))));
    let mut flush = EffectLog::default();
    flush.push(keys[0].as_bytes(), Effect::Delete);
    flush.push(FLUSH_CHANNEL, Effect::Publish(b""));
    leader.apply(EntryKind::COMMAND, &ExecutedCommand::encode(None, &[], &flush));
    assert_eq!(leader.read_as_text(GATE_A), ["Flushed", "Flushed"]);
}

#[test]
fn omitted_events_are_derived_or_reported_as_a_gap_to_their_subscribers() {
    let mut leader = TestLeader::with_links();
    let news = subscribe(TopicKind::Channel, "news");
    leader.send_changes(GATE_A, [subscribe(TopicKind::Pattern, "__key*"), news.clone()]);
    leader.send_changes(GATE_B, [news]);
    leader.apply_native(Operation::Put { key: SETTING_KEY, value: b"AE" });
    let derived = ["__keyevent@3__:del k", "news done"];
    for (omitted, expected) in
        [(OmittedEvents::Deletions, &derived[..]), (OmittedEvents::Any, &["Gap"])]
    {
        let mut log = EffectLog::default();
        log.push(b"\xff3/k", Effect::Delete);
        log.push(b"news", Effect::Publish(b"done"));
        log.push(OMISSION_CHANNEL, Effect::Publish(omitted.message()));
        log.push(b"of a later call", Effect::Delete);
        leader.apply(EntryKind::COMMAND, &ExecutedCommand::encode(None, &[], &log));
        assert_eq!(leader.read_as_text(GATE_A), expected);
        assert_eq!(leader.read_as_text(GATE_B), ["news done"]);
    }
}
