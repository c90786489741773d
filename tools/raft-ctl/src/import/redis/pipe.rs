//! Writes keys as the commands that `redis-cli --pipe` sends to a Redis.

use bytes::Bytes;
use raft_node::kv::MapKind;
use raft_node::redis::Database;
use raft_node::redis::elements::{Element, Target};
use raft_node::redis::typed_scan::{Collection, Content, TypedRecord};

use super::resp::put_command;

#[derive(Default)]
pub(crate) struct Pipe {
    selected: Option<Database>,
    /// The groups of the stream that is being written.
    groups: Vec<Element>,
    out: Vec<u8>,
}

impl Pipe {
    /// The commands for a record. The first one of a key replaces what Redis has.
    pub(crate) fn record(&mut self, record: &TypedRecord, expires_at_ms: Option<i64>) -> Vec<u8> {
        let (database, name) = self.select(&record.key);
        match &record.content {
            Content::Value(value) => self.put(&[b"SET", &name, value]),
            Content::Collection(part) => {
                self.put_part(&Target { database, name: name.clone(), kind: part.kind }, part);
            }
            Content::Length(_) => {}
        }
        // Earlier, the key could expire between its parts, and the later ones would stay.
        if let Some(time) = expires_at_ms.filter(|_| record.resume().is_none()) {
            self.put(&[b"PEXPIREAT", &name, time.to_string().as_bytes()]);
        }
        std::mem::take(&mut self.out)
    }

    /// The commands that take back the parts of a collection.
    pub(crate) fn delete(&mut self, key: &Bytes) -> Vec<u8> {
        let (_, name) = self.select(key);
        self.put(&[b"DEL", &name]);
        std::mem::take(&mut self.out)
    }

    fn put(&mut self, words: &[&[u8]]) {
        put_command(words, &mut self.out);
    }

    /// A key that belongs to no database goes to the first one as it is.
    fn select(&mut self, key: &Bytes) -> (Database, Bytes) {
        let database = Database::of(key).unwrap_or_default();
        if self.selected.replace(database) != Some(database) {
            self.put(&[b"SELECT", database.number().to_string().as_bytes()]);
        }
        (database, key.slice_ref(database.name(key)))
    }

    fn put_part(&mut self, target: &Target, part: &Collection) {
        let is = |element: &Element, what: &str| {
            part.kind == MapKind::Stream && element.first().is_some_and(|first| first == what)
        };
        // Redis has no command that sets the times of a consumer.
        let (consumers, others): (Vec<_>, Vec<_>) =
            part.elements.iter().cloned().partition(|it| is(it, "consumer"));
        let calls = target.restore(&others, part.offset == 0).into_iter().flat_map(|it| it.calls);
        calls.flat_map(|it| it.commands).for_each(|words| put_command(&words, &mut self.out));
        for consumer in consumers {
            if let [_, group, name, ..] = &consumer[..] {
                self.put(&[b"XGROUP", b"CREATECONSUMER", &target.name, group, name]);
            }
        }
        self.groups.truncate(if part.offset == 0 { 0 } else { usize::MAX });
        self.groups.extend(others.into_iter().filter(|it| is(it, "group")));
        // Newer versions cut a group's count to the entries that its stream has had so far.
        for group in if part.has_more { Vec::new() } else { std::mem::take(&mut self.groups) } {
            if let [_, name, last, read] = &group[..] {
                self.put(&[b"XGROUP", b"SETID", &target.name, name, last, b"ENTRIESREAD", read]);
            }
        }
    }
}
