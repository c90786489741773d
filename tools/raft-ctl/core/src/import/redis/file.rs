//! Turns the keys of an RDB file into the items of an import.
//!
//! An import reads the file several times (*passes*): to check, to write and to compare. Each pass
//! gives the items to a *sink*. A string becomes one record, and a collection one for each *part*,
//! so that it needn't fit into memory. A key that the cluster can't hold is *unfit*, and is
//! reported as unsupported.

use std::collections::HashSet;
use std::fs::File;
use std::io::BufReader;
use std::mem;

use raft_commands::redis::Database;
use raft_commands::redis::elements::{self, Element};
use raft_state::kv::MapKind;

use super::Mode;
use super::databases::{Databases, no_such_database};
use super::deadlines::postponed;
use super::rdb::{self, Dump, Key, Next};
use crate::error::CliError;
use crate::import::source::{Item, Life, Part, Record, Sink, Value};
use crate::{input, output};

/// A collection is passed on in parts, each with at most so many elements or bytes.
const PART_ELEMENTS: usize = 1000;
const PART_BYTES: usize = 64 << 10;

/// What a word adds to the size of a part, apart from its bytes.
const WORD_OVERHEAD_BYTES: usize = 4;

/// Progress is reported after so many bytes of the file.
const PROGRESS_STEP_BYTES: u64 = 64 << 10;

const READ_BUFFER_BYTES: usize = 64 << 10;

pub(super) struct DumpFile {
    dump: Dump<BufReader<File>>,
    databases: Databases,
    mode: Mode,
    /// Whether keys of the cluster may have [`postponed`] deadlines. With `--follow`, deadlines are
    /// moved into the future, so that only Redis lets keys expire. The owner clears this when it
    /// restores them.
    pub(super) has_postponed: bool,
    /// The file offsets of the collections that turned out to be unfit after their first part was
    /// passed on. Later passes, such as the one that writes, pass on none of their parts.
    unfit_collections: HashSet<u64>,
}

/// Where a key goes in the cluster, and for how long.
struct Destination {
    database: Database,
    /// The name with the prefix of the database.
    key: Vec<u8>,
    life: Life,
}

/// What became of a key's value.
enum ValueFit {
    Accepted,
    /// The cluster can't hold it, for this reason.
    Unfit(String),
}

impl DumpFile {
    pub(super) fn open(file: File, databases: Databases, mode: Mode) -> Result<DumpFile, CliError> {
        let dump = Dump::open(BufReader::with_capacity(READ_BUFFER_BYTES, file))?;
        let unfit_collections = HashSet::new();
        Ok(DumpFile { dump, databases, mode, has_postponed: false, unfit_collections })
    }

    /// The database that is selected when the replication stream begins.
    pub(super) fn stream_database(&self) -> i64 {
        self.dump.stream_database
    }

    /// Makes one pass over the file, from its beginning.
    pub(super) fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        self.dump.rewind()?;
        let mut reported_position = 0;
        loop {
            match self.dump.next()? {
                Next::Key(key) => self.read_key(&key, sink)?,
                Next::Other(what) => sink(Item::Unsupported(what))?,
                Next::End => return Ok(()),
            }
            if self.dump.position() >= reported_position + PROGRESS_STEP_BYTES {
                reported_position = self.dump.position();
                sink(Item::Progress { done: reported_position, total: self.dump.size() })?;
            }
        }
    }

    /// Passes on the items of a key. Each path reads or skips its value, since the next key follows
    /// that.
    fn read_key(&mut self, key: &Key, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let is_left_out = self.databases != Databases::All
            && self.databases.get(key.database.cast_signed()).is_none();
        if is_left_out {
            return self.skip_value(key);
        }
        let life = match key.deadline_ms {
            None => Life::Permanent,
            Some(deadline_ms) if self.mode == Mode::Follow => {
                self.has_postponed = true;
                Life::Until(postponed(deadline_ms))
            }
            Some(deadline_ms) => Life::Until(deadline_ms),
        };
        let destination = Destination::of(key, life);
        if life.is_over() {
            self.skip_value(key)?;
            // An expired key is deleted, not just skipped: an interrupted import may have left its
            // first parts, which have no deadline yet.
            if let Ok(destination) = destination
                && input::check_key(&destination.key).is_ok()
            {
                sink(destination.record(Value::Absent))?;
            }
            return Ok(());
        }
        let outcome = match destination {
            Ok(destination) => self.read_value(key, &destination, sink)?,
            Err(why) => {
                self.skip_value(key)?;
                ValueFit::Unfit(why)
            }
        };
        match outcome {
            ValueFit::Accepted => Ok(()),
            ValueFit::Unfit(why) => sink(Item::Unsupported(format!("{}: {why}", describe(key)))),
        }
    }

    fn skip_value(&mut self, key: &Key) -> Result<(), CliError> {
        self.dump.value(key, &mut |_kind, _element| Ok(()))?;
        Ok(())
    }

    /// Passes on the records of a key.
    fn read_value(
        &mut self,
        key: &Key,
        destination: &Destination,
        sink: &mut Sink<'_>,
    ) -> Result<ValueFit, CliError> {
        // A collection that an earlier pass has found unfit is parsed again, but its parts are
        // discarded.
        let start = self.dump.position();
        let discard = &mut |_item| Ok(());
        let is_known_unfit = self.unfit_collections.contains(&start);
        let sink: &mut Sink<'_> = if is_known_unfit { discard } else { sink };

        let mut parts = PartBuilder::new(destination);
        let value = self.dump.value(key, &mut |kind, element| parts.add(kind, element, sink))?;
        let why_unfit = match (value, parts.first_error) {
            (rdb::Value::Unfit(why), _) => why,
            (_, Some(why)) => why.to_owned(),
            (rdb::Value::String(string), None) => {
                sink(destination.record(Value::String(string.into())))?;
                return Ok(ValueFit::Accepted);
            }
            (rdb::Value::Collection, None) => {
                parts.finish(sink)?;
                return Ok(ValueFit::Accepted);
            }
        };
        let has_passed_on_parts = parts.part.offset > 0;
        if has_passed_on_parts {
            self.unfit_collections.insert(start);
        }
        Ok(ValueFit::Unfit(why_unfit))
    }
}

/// Names a key in a message.
fn describe(key: &Key) -> String {
    let name = output::quoted_briefly(&key.name);
    match key.database.cast_signed() {
        0 => format!("the key {name}"),
        number => format!("the key {name} of database {number}"),
    }
}

impl Destination {
    /// The error says why the cluster has no place for the key.
    fn of(key: &Key, life: Life) -> Result<Destination, String> {
        let number = key.database.cast_signed();
        let database = Database::new(number).map_err(|_| no_such_database(number))?;
        let prefixed = database.key(&key.name).map_err(|error| error.to_string())?;
        Ok(Destination { database, key: prefixed.to_vec(), life })
    }

    fn record(&self, value: Value) -> Item {
        Item::Record(Record { key: self.key.clone(), value, life: self.life })
    }
}

/// Gathers the elements of a collection into parts.
struct PartBuilder<'a> {
    destination: &'a Destination,
    /// The part that is being filled, and its size.
    part: Part,
    part_bytes: usize,
    /// What is wrong with the first invalid element. No element is added from then on.
    first_error: Option<&'static str>,
}

impl PartBuilder<'_> {
    fn new(destination: &Destination) -> PartBuilder<'_> {
        let part = Part {
            kind: MapKind::Set, // a placeholder until the first element
            database: destination.database,
            elements: Vec::new(),
            offset: 0,
            more: true,
        };
        PartBuilder { destination, part, part_bytes: 0, first_error: None }
    }

    /// A full part is passed on only when the next element arrives, so the last part is never empty.
    fn add(
        &mut self,
        kind: MapKind,
        element: Element,
        sink: &mut Sink<'_>,
    ) -> Result<(), CliError> {
        if self.first_error.is_none() {
            self.first_error = elements::check(kind, &element).err();
        }
        let element_bytes: usize =
            element.iter().map(|word| WORD_OVERHEAD_BYTES + word.len()).sum();
        let count = self.part.elements.len();
        let would_be_too_long = count > 0 && self.part_bytes + element_bytes > PART_BYTES;
        if count == PART_ELEMENTS || would_be_too_long {
            self.pass_on(sink)?;
        }
        if self.first_error.is_none() {
            self.part.kind = kind;
            self.part.elements.push(element);
            self.part_bytes += element_bytes;
        }
        Ok(())
    }

    /// Passes on the last part.
    fn finish(mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        // Some versions of Redis wrote empty collections, which Redis ignores.
        if self.part.elements.is_empty() {
            return Ok(());
        }
        self.part.more = false;
        self.pass_on(sink)
    }

    /// Passes on the current part, and begins the next.
    fn pass_on(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let elements = mem::take(&mut self.part.elements);
        let full_part = Part { elements, ..self.part };
        self.part.offset += full_part.elements.len() as u64;
        self.part_bytes = 0;
        sink(self.destination.record(Value::Part(full_part)))
    }
}
