//! Encodes the cluster's keys as Redis commands, for use with `redis-cli --pipe`.

use std::mem;

use bytes::Bytes;
use raft_commands::redis::Database;
use raft_commands::redis::elements::{Element, RestoreTarget};
use raft_commands::redis::notifications::SETTING_KEY;
use raft_commands::redis::typed_scan::{CollectionChunk, RecordContent, TypedRecord};
use raft_state::kv::MapKind;

use super::resp::encode_command;

/// Encodes the records of a scan, which must be passed in scan order. A record holds a string, or
/// one chunk of a collection.
#[derive(Default)]
pub(crate) struct PipeEncoder {
    /// The database of the last `SELECT`.
    selected_database: Option<Database>,
    /// The consumer groups of the stream that is being written. They are collected from its chunks,
    /// and their counters are set after the last chunk.
    groups: Vec<Element>,
    /// The commands for the current record.
    out: Vec<u8>,
}

impl PipeEncoder {
    /// Returns the commands for a record. The first record of a key overwrites any existing value
    /// in Redis.
    pub(crate) fn encode_record(
        &mut self,
        record: &TypedRecord,
        expires_at_ms: Option<i64>,
    ) -> Vec<u8> {
        // This key stores `notify-keyspace-events`, which Redis clients see as a setting, not as
        // data.
        if record.key == SETTING_KEY {
            return Vec::new();
        }
        let (database, name) = self.select_database_for(&record.key);
        match &record.content {
            RecordContent::Value(value) => self.push_command(&[b"SET", &name, value]),
            RecordContent::CollectionChunk(chunk) => {
                let target = RestoreTarget { database, name: name.clone(), kind: chunk.kind };
                self.push_chunk(&target, chunk);
            }
            // An export requests contents, so it never receives lengths.
            RecordContent::Length(_) => {}
        }
        // Set the expiry last. If a collection expired between two chunks, the later chunks would
        // recreate it without a TTL.
        let is_last_record_of_key = record.resume_position().is_none();
        if is_last_record_of_key && let Some(expiry_ms) = expires_at_ms {
            self.push_command(&[b"PEXPIREAT", &name, expiry_ms.to_string().as_bytes()]);
        }
        mem::take(&mut self.out)
    }

    fn push_command(&mut self, args: &[&[u8]]) {
        encode_command(args, &mut self.out);
    }

    /// Adds a `SELECT` if necessary. Returns the key's database, and its name there.
    fn select_database_for(&mut self, key: &Bytes) -> (Database, Bytes) {
        // A key that belongs to no database is written to database 0 unchanged.
        let database = Database::from_key(key).unwrap_or_default();
        if self.selected_database != Some(database) {
            self.push_command(&[b"SELECT", database.number().to_string().as_bytes()]);
            self.selected_database = Some(database);
        }
        (database, key.slice_ref(database.strip_prefix(key)))
    }

    /// Adds the commands for one chunk of a collection.
    fn push_chunk(&mut self, target: &RestoreTarget, chunk: &CollectionChunk) {
        // The first string of a stream element is a tag that identifies its type.
        let has_tag = |element: &Element, tag: &str| {
            chunk.kind == MapKind::Stream && element.first().is_some_and(|first| first == tag)
        };
        let is_first_chunk = chunk.offset == 0;
        // Redis has no command that sets the times of a consumer, so consumers are only created.
        let (consumers, other_elements): (Vec<_>, Vec<_>) =
            chunk.elements.iter().cloned().partition(|element| has_tag(element, "consumer"));
        for batch in target.build_batches(&other_elements, is_first_chunk) {
            for command in batch.calls.iter().flat_map(|call| &call.commands) {
                encode_command(command, &mut self.out);
            }
        }
        for consumer in consumers {
            if let [_tag, group, name, ..] = &consumer[..] {
                self.push_command(&[b"XGROUP", b"CREATECONSUMER", &target.name, group, name]);
            }
        }

        if is_first_chunk {
            self.groups.clear();
        }
        self.groups.extend(other_elements.into_iter().filter(|element| has_tag(element, "group")));
        if !chunk.has_more {
            self.push_group_counters(&target.name);
        }
    }

    /// Sets each group's entries-read counter. This must follow the last entry, because newer Redis
    /// versions clamp the counter to the number of entries added to the stream so far.
    fn push_group_counters(&mut self, stream: &[u8]) {
        for group in mem::take(&mut self.groups) {
            if let [_tag, name, last_id, entries_read] = &group[..] {
                self.push_command(&[
                    b"XGROUP",
                    b"SETID",
                    stream,
                    name,
                    last_id,
                    b"ENTRIESREAD",
                    entries_read,
                ]);
            }
        }
    }
}
