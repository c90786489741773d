//! Keyspace notifications and changed keys.

use raft_commands::redis::link::FLUSH_CHANNEL;
use raft_commands::redis::notifications::{OMISSION_CHANNEL, Omitted, SETTING_KEY};
use raft_state::kv::{KeyEnd, Lifetime};

use super::*;

const SHORT_LIFE: Lifetime = Lifetime::TimeToLive(Duration::from_secs(1));

impl Leader {
    fn plain(&mut self, operation: Operation<'_>) {
        let mut command = Vec::new();
        Command::Change { session: None, operation }.encode(&mut command);
        self.apply(EntryKind::COMMAND, &command);
    }

    /// A gate's notices in words.
    fn heard(&mut self, client: ClientId) -> Vec<String> {
        let show = |notice| match notice {
            Notice::Message(channel, text) => {
                format!("{} {}", channel.escape_ascii(), text.escape_ascii())
            }
            Notice::Changed(key) => format!("{:?} {}", key.cause, key.name.escape_ascii()),
            other => format!("{other:?}"),
        };
        self.notices(client).into_iter().map(show).collect()
    }
}

fn one_subscriber(kind: TopicKind, name: &'static str) -> Change {
    Change::Subscribers(Topic { kind, name: name.into() }, 1)
}

#[test]
fn a_link_that_catches_up_gets_the_events_of_the_setting_of_that_time() {
    let mut leader = Leader::new();
    let start = leader.history.last();
    let all_events = one_subscriber(TopicKind::Pattern, "__key*");
    leader.update(A, OPEN_FROM_NOW);
    leader.change(A, [all_events.clone()]);

    leader.plain(Operation::Put { key: b"before", value: b"" });
    leader.plain(Operation::Put { key: SETTING_KEY, value: b"AEn" });
    leader.plain(Operation::Increment { key: b"k", by: 1 });
    leader.plain(Operation::PutFor { key: b"k", value: b"", lifetime: SHORT_LIFE });
    leader.log_time = leader.log_time + Duration::from_secs(2);
    // A command of Redis publishes its own event, and a call of etcd doesn't.
    leader.execute(&[("k", Effect::Put(b"")), ("__keyevent@0__:append", Effect::Publish(b"k"))]);
    leader.execute(&[("k", Effect::JournaledPut { value: b"", end: KeyEnd::Never })]);
    leader.plain(Operation::Delete { key: b"k" });
    leader.plain(Operation::Delete { key: SETTING_KEY });
    leader.plain(Operation::Put { key: b"after", value: b"" });

    let events = ["new", "incrby", "set", "expire", "expired", "append", "set", "del"];
    let expected = events.map(|event| format!("__keyevent@0__:{event} k"));
    assert_eq!(leader.heard(A), expected);
    leader.update(B, Update::Open(start));
    leader.update(B, Update::Restore(vec![all_events]));
    leader.change(B, []);
    assert_eq!(leader.heard(B), expected);
}

#[test]
fn links_get_the_names_of_the_keys_that_they_track() {
    let mut leader = Leader::with_links();
    leader.change(A, [one_subscriber(TopicKind::ReadKeys, "")]);
    leader.change(B, [one_subscriber(TopicKind::KeyPrefix, "b")]);
    leader.plain(Operation::PutFor { key: b"\xff3/b1", value: b"", lifetime: SHORT_LIFE });
    leader.log_time = leader.log_time + Duration::from_secs(2);
    leader.execute(&[("fleeting", Effect::Put(b"")), ("fleeting", Effect::Delete)]);
    assert_eq!(leader.heard(A), ["Command b1", "Expiry b1", "Command fleeting"]);
    assert_eq!(leader.heard(B), ["Command b1", "Expiry b1"]);
}

#[test]
fn a_flush_or_too_many_keys_are_one_notice() {
    let mut leader = Leader::with_links();
    leader.change(A, [one_subscriber(TopicKind::ReadKeys, "")]);
    let keys: Vec<String> = (0..300).map(|number| format!("{number:4000}")).collect();
    leader.execute(&Vec::from_iter(keys.iter().map(|key| (key.as_str(), Effect::Put(b"")))));
    let mut flush = EffectLog::default();
    flush.push(keys[0].as_bytes(), Effect::Delete);
    flush.push(FLUSH_CHANNEL, Effect::Publish(b""));
    leader.apply(EntryKind::COMMAND, &Executed::encode(None, &[], &flush));
    assert_eq!(leader.heard(A), ["Flushed", "Flushed"]);
}

#[test]
fn omitted_events_are_derived_or_else_are_a_gap_for_the_links_that_want_events() {
    let mut leader = Leader::with_links();
    let news = one_subscriber(TopicKind::Channel, "news");
    leader.change(A, [one_subscriber(TopicKind::Pattern, "__key*"), news.clone()]);
    leader.change(B, [news]);
    leader.plain(Operation::Put { key: SETTING_KEY, value: b"AE" });
    let derived = ["__keyevent@3__:del k", "news done"];
    for (omitted, expected) in [(Omitted::Deletions, &derived[..]), (Omitted::Any, &["Gap"])] {
        let mut log = EffectLog::default();
        log.push(b"\xff3/k", Effect::Delete);
        log.push(b"news", Effect::Publish(b"done"));
        log.push(OMISSION_CHANNEL, Effect::Publish(omitted.message()));
        log.push(b"of a later call", Effect::Delete);
        leader.apply(EntryKind::COMMAND, &Executed::encode(None, &[], &log));
        assert_eq!(leader.heard(A), expected);
        assert_eq!(leader.heard(B), ["news done"]);
    }
}
