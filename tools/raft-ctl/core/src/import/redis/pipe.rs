//! Encodes keys of the cluster as the commands that `redis-cli --pipe` sends to a Redis.

use std::mem;

use bytes::Bytes;
use raft_commands::redis::Database;
use raft_commands::redis::elements::{Element, Target};
use raft_commands::redis::notifications::SETTING_KEY;
use raft_commands::redis::typed_scan::{Collection, Content, TypedRecord};
use raft_state::kv::MapKind;

use super::resp::put_command;

/// Encodes the records of a scan in their order.
#[derive(Default)]
pub(crate) struct Pipe {
    /// The database of the last `SELECT`.
    selected: Option<Database>,
    /// The consumer groups of the stream that is being written. They are collected from its parts,
    /// and taken at the last one, where their counters are set.
    groups: Vec<Element>,
    /// The commands for the current record.
    out: Vec<u8>,
}

impl Pipe {
    /// Returns the commands for a record. The first record of a key replaces what Redis has.
    pub(crate) fn record(&mut self, record: &TypedRecord, expires_at_ms: Option<i64>) -> Vec<u8> {
        // To a client of Redis, this is a setting.
        if record.key == SETTING_KEY {
            return Vec::new();
        }
        let (database, name) = self.select_database_of(&record.key);
        match &record.content {
            Content::Value(value) => self.put(&[b"SET", &name, value]),
            Content::Collection(part) => {
                let target = Target { database, name: name.clone(), kind: part.kind };
                self.put_part(&target, part);
            }
            // An export asks for contents, so it gets no lengths.
            Content::Length(_) => {}
        }
        // The deadline comes last. If a collection expired between two parts, the later parts would
        // create it again, and stay for ever.
        let is_last_record_of_key = record.resume().is_none();
        if is_last_record_of_key && let Some(deadline_ms) = expires_at_ms {
            self.put(&[b"PEXPIREAT", &name, deadline_ms.to_string().as_bytes()]);
        }
        mem::take(&mut self.out)
    }

    /// Returns the commands that delete a collection of which only some parts were written.
    pub(crate) fn delete(&mut self, key: &Bytes) -> Vec<u8> {
        let (_, name) = self.select_database_of(key);
        self.put(&[b"DEL", &name]);
        mem::take(&mut self.out)
    }

    fn put(&mut self, words: &[&[u8]]) {
        put_command(words, &mut self.out);
    }

    /// Adds a `SELECT` if necessary. Returns the key's database, and its name there.
    fn select_database_of(&mut self, key: &Bytes) -> (Database, Bytes) {
        // A key that belongs to no database goes to database 0 as it is.
        let database = Database::of(key).unwrap_or_default();
        if self.selected != Some(database) {
            self.put(&[b"SELECT", database.number().to_string().as_bytes()]);
            self.selected = Some(database);
        }
        (database, key.slice_ref(database.name(key)))
    }

    /// Adds the commands for one record of a collection. A large collection has several such parts.
    fn put_part(&mut self, target: &Target, part: &Collection) {
        // The first word of a stream's element says what it is.
        let has_tag = |element: &Element, tag: &str| {
            part.kind == MapKind::Stream && element.first().is_some_and(|first| first == tag)
        };
        let is_first_part = part.offset == 0;
        // Redis has no command that sets the times of a consumer, so consumers are only created.
        let (consumers, others): (Vec<_>, Vec<_>) =
            part.elements.iter().cloned().partition(|element| has_tag(element, "consumer"));
        for batch in target.restore(&others, is_first_part) {
            for command in batch.calls.iter().flat_map(|call| &call.commands) {
                put_command(command, &mut self.out);
            }
        }
        for consumer in consumers {
            if let [_tag, group, name, ..] = &consumer[..] {
                self.put(&[b"XGROUP", b"CREATECONSUMER", &target.name, group, name]);
            }
        }

        if is_first_part {
            self.groups.clear();
        }
        self.groups.extend(others.into_iter().filter(|element| has_tag(element, "group")));
        if !part.has_more {
            self.put_counters_of_groups(&target.name);
        }
    }

    /// Sets how many entries each group has read. This must follow the last entry: newer versions of
    /// Redis limit that count to the entries that the stream has had so far.
    fn put_counters_of_groups(&mut self, stream: &[u8]) {
        for group in mem::take(&mut self.groups) {
            if let [_tag, name, last_id, read_count] = &group[..] {
                self.put(&[b"XGROUP", b"SETID", stream, name, last_id, b"ENTRIESREAD", read_count]);
            }
        }
    }
}
