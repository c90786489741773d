//! Converts the keys of an RDB file into import items.
//!
//! An import makes several passes over the file: to validate, to write and to compare. Each pass
//! emits the items to a sink. A string becomes one record. A collection is split into *parts*, with
//! one record each, so that it needn't fit into memory. A key that the cluster can't store is
//! reported as unsupported.

use std::collections::HashSet;
use std::fs::File;
use std::io::BufReader;
use std::mem;

use raft_commands::redis::Database;
use raft_commands::redis::elements::{self, Element};
use raft_ctl_core::error::CliError;
use raft_ctl_core::{input, output};
use raft_state::kv::MapKind;

use super::ImportMode;
use super::databases::{DatabaseFilter, no_such_database_message};
use super::expiry::postpone_expiry;
use super::rdb::{self, RdbKey, RdbReader, RdbRecord};
use crate::source::{
    CollectionPart, ImportRecord, ItemSink, RecordExpiry, RecordValue, SourceItem,
};

/// The limits of one part of a collection.
const MAX_PART_ELEMENTS: usize = 1000;
const MAX_PART_BYTES: usize = 64 << 10;

/// The overhead that each string of an element adds to the size of a part.
const STRING_OVERHEAD_BYTES: usize = 4;

/// The number of file bytes between progress updates.
const PROGRESS_STEP_BYTES: u64 = 64 << 10;

const READ_BUFFER_BYTES: usize = 64 << 10;

/// An RDB file that is being imported.
pub(super) struct DumpFile {
    reader: RdbReader<BufReader<File>>,
    databases: DatabaseFilter,
    mode: ImportMode,
    /// Whether keys in the cluster may have postponed expiry times. With `--follow`,
    /// [`postpone_expiry`] moves them into the future, so that only Redis expires keys.
    /// `RedisSource::finish` clears this flag when it restores them.
    pub(super) has_postponed_expiries: bool,
    /// The file offsets of the collections that turned out to be unsupported after their first part
    /// was emitted. Later passes, such as the write pass, emit none of their parts.
    unsupported_collections: HashSet<u64>,
}

/// The cluster key that a Redis key is imported to, and its expiry.
struct TargetKey {
    database: Database,
    /// The key name, including the database prefix.
    key: Vec<u8>,
    expiry: RecordExpiry,
}

/// The outcome of reading a key's value.
enum ValueOutcome {
    Accepted,
    /// The cluster can't store the value, for the given reason.
    Unsupported(String),
}

impl DumpFile {
    pub(super) fn open(
        file: File,
        databases: DatabaseFilter,
        mode: ImportMode,
    ) -> Result<DumpFile, CliError> {
        let reader = RdbReader::open(BufReader::with_capacity(READ_BUFFER_BYTES, file))?;
        let unsupported_collections = HashSet::new();
        Ok(DumpFile {
            reader,
            databases,
            mode,
            has_postponed_expiries: false,
            unsupported_collections,
        })
    }

    /// The database that is selected when the replication stream begins.
    pub(super) fn stream_database(&self) -> i64 {
        self.reader.stream_database
    }

    /// Whether the dump says that it is the base of an append-only file.
    pub(super) fn is_aof_base(&self) -> bool {
        self.reader.is_aof_base
    }

    /// Makes one pass over the file, from its beginning.
    pub(super) fn read(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        self.reader.rewind()?;
        let mut reported_position = 0;
        loop {
            match self.reader.next_record()? {
                RdbRecord::Key(key) => self.read_key(&key, sink)?,
                RdbRecord::Unsupported(description) => sink(SourceItem::Unsupported(description))?,
                RdbRecord::Eof => return Ok(()),
            }
            if self.reader.position() >= reported_position + PROGRESS_STEP_BYTES {
                reported_position = self.reader.position();
                sink(SourceItem::Progress {
                    position: reported_position,
                    total: self.reader.size(),
                })?;
            }
        }
    }

    /// Emits the items for a key. Every code path must read or skip the value, since the next key
    /// follows it.
    fn read_key(&mut self, key: &RdbKey, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        let is_excluded = self.databases != DatabaseFilter::All
            && self.databases.get(key.database.cast_signed()).is_none();
        if is_excluded {
            return self.skip_value(key);
        }
        let expiry = match key.expires_at_ms {
            None => RecordExpiry::Permanent,
            Some(expires_at_ms) if self.mode == ImportMode::Follow => {
                self.has_postponed_expiries = true;
                RecordExpiry::At(postpone_expiry(expires_at_ms))
            }
            Some(expires_at_ms) => RecordExpiry::At(expires_at_ms),
        };
        let target = TargetKey::new(key, expiry);
        if expiry.is_expired() {
            self.skip_value(key)?;
            // An expired key is deleted, not just skipped: an interrupted import may have left its
            // first parts, which have no expiry yet.
            if let Ok(target) = target
                && input::validate_key(&target.key).is_ok()
            {
                sink(target.make_record(RecordValue::Absent))?;
            }
            return Ok(());
        }
        let outcome = match target {
            Ok(target) => self.read_value(key, &target, sink)?,
            Err(reason) => {
                self.skip_value(key)?;
                ValueOutcome::Unsupported(reason)
            }
        };
        match outcome {
            ValueOutcome::Accepted if key.has_metadata => sink(SourceItem::Unsupported(format!(
                "a module's metadata of {}; the key can be imported without it",
                describe_key(key)
            ))),
            ValueOutcome::Accepted => Ok(()),
            ValueOutcome::Unsupported(reason) => {
                sink(SourceItem::Unsupported(format!("{}: {reason}", describe_key(key))))
            }
        }
    }

    fn skip_value(&mut self, key: &RdbKey) -> Result<(), CliError> {
        self.reader.read_value(key, &mut |_kind, _element| Ok(()))?;
        Ok(())
    }

    /// Reads a key's value and emits its records.
    fn read_value(
        &mut self,
        key: &RdbKey,
        target: &TargetKey,
        sink: &mut ItemSink<'_>,
    ) -> Result<ValueOutcome, CliError> {
        // A collection that an earlier pass found to be unsupported is parsed again, but its parts
        // are discarded.
        let value_offset = self.reader.position();
        let discard = &mut |_item| Ok(());
        let is_known_unsupported = self.unsupported_collections.contains(&value_offset);
        let sink: &mut ItemSink<'_> = if is_known_unsupported { discard } else { sink };

        let mut builder = PartBuilder::new(target);
        let value =
            self.reader.read_value(key, &mut |kind, element| builder.push(kind, element, sink))?;
        let unsupported_reason = match (value, builder.first_error) {
            (rdb::RdbValue::Unsupported(reason), _) => reason,
            (_, Some(reason)) => reason.to_owned(),
            (rdb::RdbValue::String(string), None) => {
                sink(target.make_record(RecordValue::String(string.into())))?;
                return Ok(ValueOutcome::Accepted);
            }
            (rdb::RdbValue::Collection, None) => {
                builder.finish(sink)?;
                return Ok(ValueOutcome::Accepted);
            }
        };
        let has_emitted_parts = builder.part.offset > 0;
        if has_emitted_parts {
            self.unsupported_collections.insert(value_offset);
        }
        Ok(ValueOutcome::Unsupported(unsupported_reason))
    }
}

/// Formats a key for use in a message.
fn describe_key(key: &RdbKey) -> String {
    let name = output::quote_short(&key.name);
    match key.database.cast_signed() {
        0 => format!("the key {name}"),
        number => format!("the key {name} of database {number}"),
    }
}

impl TargetKey {
    /// Fails with the reason if the cluster can't store the key.
    fn new(key: &RdbKey, expiry: RecordExpiry) -> Result<TargetKey, String> {
        let number = key.database.cast_signed();
        let database = Database::new(number).map_err(|_| no_such_database_message(number))?;
        let prefixed_key = database.to_store_key(&key.name).map_err(|error| error.to_string())?;
        Ok(TargetKey { database, key: prefixed_key.to_vec(), expiry })
    }

    fn make_record(&self, value: RecordValue) -> SourceItem {
        SourceItem::Record(ImportRecord { key: self.key.clone(), value, expiry: self.expiry })
    }
}

/// Groups the elements of a collection into parts.
struct PartBuilder<'a> {
    target: &'a TargetKey,
    /// The part that is being filled, and its size.
    part: CollectionPart,
    part_bytes: usize,
    /// The error for the first invalid element. No more elements are added once it is set.
    first_error: Option<&'static str>,
}

impl PartBuilder<'_> {
    fn new(target: &TargetKey) -> PartBuilder<'_> {
        let part = CollectionPart {
            kind: MapKind::Set, // a placeholder until the first element
            database: target.database,
            elements: Vec::new(),
            offset: 0,
            has_more: true,
        };
        PartBuilder { target, part, part_bytes: 0, first_error: None }
    }

    /// Adds an element. A full part is emitted only when the next element arrives, so the last part
    /// is never empty.
    fn push(
        &mut self,
        kind: MapKind,
        element: Element,
        sink: &mut ItemSink<'_>,
    ) -> Result<(), CliError> {
        if self.first_error.is_none() {
            self.first_error = elements::validate(kind, &element).err();
        }
        let element_bytes: usize =
            element.iter().map(|string| STRING_OVERHEAD_BYTES + string.len()).sum();
        let element_count = self.part.elements.len();
        let would_overflow = element_count > 0 && self.part_bytes + element_bytes > MAX_PART_BYTES;
        if element_count == MAX_PART_ELEMENTS || would_overflow {
            self.emit_part(sink)?;
        }
        if self.first_error.is_none() {
            self.part.kind = kind;
            self.part.elements.push(element);
            self.part_bytes += element_bytes;
        }
        Ok(())
    }

    /// Emits the last part.
    fn finish(mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        // Some versions of Redis wrote empty collections, which Redis ignores.
        if self.part.elements.is_empty() {
            return Ok(());
        }
        self.part.has_more = false;
        self.emit_part(sink)
    }

    /// Emits the current part and starts the next.
    fn emit_part(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        let elements = mem::take(&mut self.part.elements);
        let full_part = CollectionPart { elements, ..self.part };
        self.part.offset += full_part.elements.len() as u64;
        self.part_bytes = 0;
        sink(self.target.make_record(RecordValue::Part(full_part)))
    }
}
