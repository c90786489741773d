//! The keys of an RDB file as the items of an import.

use std::collections::HashSet;
use std::fs::File;
use std::io::BufReader;
use std::mem::take;

use raft_node::kv::MapKind;
use raft_node::redis::Database;
use raft_node::redis::elements::{self, Element};

use super::hold::held;
use super::rdb::{self, Dump, Key, Next};
use crate::error::CliError;
use crate::import::source::{Item, Life, Part, Record, Sink, Value};
use crate::{input, output};

/// A part ends after so many elements or bytes.
const PART_ELEMENTS: usize = 1000;
const PART_BYTES: usize = 64 << 10;

/// Progress is reported after so many bytes.
const PROGRESS_BYTES: u64 = 64 << 10;

const HYPERLOGLOG: &str = "HyperLogLogs are imported as strings, but the cluster has no PFCOUNT";

pub(super) struct DumpFile {
    pub(super) dump: Dump<BufReader<File>>,
    /// The one database that is imported, if not all are.
    only: Option<Database>,
    holds_deadlines: bool,
    /// Whether keys of the cluster may have held deadlines.
    pub(super) has_held: bool,
    /// Where the collections begin that proved unfit after their first part. The next reading omits them.
    unfit: HashSet<u64>,
}

/// The parts of a collection.
struct Parts<'a> {
    key: &'a [u8],
    life: Life,
    part: Part,
    bytes: usize,
    /// What is wrong with an element.
    mistake: Option<&'static str>,
}

impl DumpFile {
    pub(super) fn open(
        file: File,
        only: Option<Database>,
        holds_deadlines: bool,
    ) -> Result<DumpFile, CliError> {
        let dump = Dump::open(BufReader::with_capacity(64 << 10, file))?;
        Ok(DumpFile { dump, only, holds_deadlines, has_held: false, unfit: HashSet::new() })
    }

    pub(super) fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        self.dump.rewind()?;
        let (mut reported, mut has_warned) = (0, false);
        let sink = &mut |item: Item| {
            let is_counter = matches!(&item, Item::Record(Record { value: Value::String(it), .. })
                if it.len() >= 16 && it.starts_with(b"HYLL"));
            if is_counter && !std::mem::replace(&mut has_warned, true) {
                sink(Item::Warning(HYPERLOGLOG.to_owned()))?;
            }
            sink(item)
        };
        loop {
            match self.dump.next()? {
                Next::Key(key) => self.read_key(&key, sink)?,
                Next::Other(what) => sink(Item::Unsupported(what))?,
                Next::End => return Ok(()),
            }
            if self.dump.position() >= reported + PROGRESS_BYTES {
                reported = self.dump.position();
                sink(Item::Progress { done: reported, total: self.dump.size() })?;
            }
        }
    }

    fn read_key(&mut self, key: &Key, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let number = key.database.cast_signed();
        let database = Database::new(number).map_err(|_| super::no_database(number));
        let hold = |deadline| if self.holds_deadlines { held(deadline) } else { deadline };
        let life = key.deadline_ms.map(hold).map_or(Life::Permanent, Life::Until);
        if self.only.is_some_and(|only| database != Ok(only)) {
            return self.dump.value(key, &mut |_, _| Ok(())).map(drop);
        }
        self.has_held |= self.holds_deadlines && key.deadline_ms.is_some();
        let place =
            database.and_then(|it| Ok((it, it.key(&key.name).map_err(|it| it.to_string())?)));
        if life.is_over() {
            self.dump.value(key, &mut |_, _| Ok(()))?;
            // An interrupted import may have left its first parts, which have no deadline yet.
            let Some((_, key)) = place.ok().filter(|it| input::check_key(&it.1).is_ok()) else {
                return Ok(());
            };
            return sink(Item::Record(Record { key: key.to_vec(), value: Value::Absent, life }));
        }
        let why = match place {
            Ok((database, name)) => self.read_value(key, (database, &name, life), sink)?,
            Err(why) => self.dump.value(key, &mut |_, _| Ok(())).map(|_| Some(why))?,
        };
        let Some(why) = why else { return Ok(()) };
        let name = output::quoted_within(&key.name, 60);
        let place = if number == 0 { String::new() } else { format!(" of database {number}") };
        sink(Item::Unsupported(format!("the key {name}{place}: {why}")))
    }

    /// Passes on the records of a key, or returns why it is unfit.
    fn read_value(
        &mut self,
        key: &Key,
        (database, name, life): (Database, &[u8], Life),
        sink: &mut Sink<'_>,
    ) -> Result<Option<String>, CliError> {
        let start = self.dump.position();
        let omit = &mut |_| Ok(());
        let sink: &mut Sink<'_> = if self.unfit.contains(&start) { omit } else { sink };
        let part = Part { kind: MapKind::Set, database, elements: vec![], offset: 0, more: true };
        let mut parts = Parts { key: name, life, part, bytes: 0, mistake: None };
        let value = self.dump.value(key, &mut |kind, element| parts.add(kind, element, sink))?;
        let why = match (value, parts.mistake) {
            (rdb::Value::Unfit(why), _) => why,
            (_, Some(why)) => why.to_owned(),
            (rdb::Value::String(value), _) => {
                let value = Value::String(value.into());
                return sink(Item::Record(Record { key: name.to_vec(), value, life }))
                    .map(|()| None);
            }
            // Some versions of Redis wrote empty collections, and ignore them.
            _ if parts.part.elements.is_empty() => return Ok(None),
            _ => return sink(parts.take(false)).map(|()| None),
        };
        if parts.part.offset > 0 {
            self.unfit.insert(start);
        }
        Ok(Some(why))
    }
}

impl Parts<'_> {
    fn add(
        &mut self,
        kind: MapKind,
        element: Element,
        sink: &mut Sink<'_>,
    ) -> Result<(), CliError> {
        self.mistake = self.mistake.or(elements::check(kind, &element).err());
        let bytes: usize = element.iter().map(|word| 4 + word.len()).sum();
        let count = self.part.elements.len();
        if count == PART_ELEMENTS || count > 0 && self.bytes + bytes > PART_BYTES {
            sink(self.take(true))?;
        }
        if self.mistake.is_none() {
            (self.part.kind, self.bytes) = (kind, self.bytes + bytes);
            self.part.elements.push(element);
        }
        Ok(())
    }

    fn take(&mut self, more: bool) -> Item {
        let part = Part { elements: take(&mut self.part.elements), more, ..self.part };
        (self.part.offset, self.bytes) = (part.offset + part.elements.len() as u64, 0);
        Item::Record(Record { key: self.key.to_vec(), value: Value::Part(part), life: self.life })
    }
}
