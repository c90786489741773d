//! A stream of an RDB file: its entries in nodes, its counters, and its groups.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use raft_node::kv::MapKind;
use raft_node::redis::elements::Element;
use tempfile::SpooledTempFile;

use super::input::{Input, Result};
use super::packed::{Form, Packed};
use super::{Each, Value};
use crate::error::CliError;

/// The flags of an entry.
const DELETED: i64 = 1;
const HAS_FIELDS_OF_NODE: i64 = 2;

/// More of a group's pending entries go to a temporary file.
const PENDING_MEMORY_BYTES: usize = 8 << 20;

/// The milliseconds and the sequence number.
type Id = (u64, u64);

fn id_text((milliseconds, sequence): Id) -> Bytes {
    format!("{milliseconds}-{sequence}").into()
}

fn id_of(bytes: [u8; 16]) -> Id {
    let id = u128::from_be_bytes(bytes);
    ((id >> 64) as u64, id as u64)
}

fn text(number: impl ToString) -> Bytes {
    number.to_string().into()
}

impl<R: Read + Seek> Input<R> {
    /// Reads a stream in this version of its format: 2 came with Redis 7.0, 3 with 7.2, 4 with 8.6, and 5
    /// with 8.8. Elements begin with the groups, so it reads the entries last.
    pub(super) fn stream(&mut self, version: u8, each: Each<'_>) -> Result<Value> {
        let each = &mut |element| each(MapKind::Stream, element);
        let (nodes, start) = (self.number()?, self.position);
        (0..nodes).try_for_each(|_| self.skip_string().and_then(|()| self.skip_string()))?;
        let (mut added, last, mut deleted) = (self.number()?, self.id()?, (0, 0));
        if version >= 2 {
            (_, deleted, added) = (self.id()?, self.id()?, self.number()?);
        }
        let mut value = Value::Collection;
        for _ in 0..self.number()? {
            if !self.group(version, each)? {
                value = Value::Unfit("a group has entries that XNACK has released".to_owned());
            }
        }
        if version >= 4 {
            self.skip_producers()?;
        }
        let end = self.position;
        self.go_to(start)?;
        (0..nodes).try_for_each(|_| self.node(each))?;
        each(vec!["end".into(), id_text(last), text(added), id_text(deleted)])?;
        self.go_to(end).map(|()| value)
    }

    fn id(&mut self) -> Result<Id> {
        Ok((self.number()?, self.number()?))
    }

    /// Returns whether each pending entry has a consumer.
    fn group(&mut self, version: u8, each: &mut impl FnMut(Element) -> Result<()>) -> Result<bool> {
        let (group, last) = (self.string()?, self.id()?);
        let read = if version >= 2 { self.number()?.cast_signed() } else { -1 };
        each(vec!["group".into(), group.clone(), id_text(last), text(read)])?;
        let spooling = |error| CliError::local("a temporary file can't be used", error);
        let mut pending = Pending { file: SpooledTempFile::new(PENDING_MEMORY_BYTES), count: 0 };
        for _ in 0..self.number()? {
            pending.add(self.array()?, self.time()?, self.number()?).map_err(spooling)?;
        }
        let mut owned = 0;
        for _ in 0..self.number()? {
            let (name, seen) = (self.string()?, self.time()?);
            let active = if version >= 3 { self.time()? } else { seen };
            for _ in 0..self.number()? {
                let id = self.array()?;
                let found = pending.find(id).map_err(spooling)?;
                let (time, count) = found.ok_or_else(|| self.damaged("an entry isn't pending"))?;
                let (id, name) = (id_text(id_of(id)), name.clone());
                each(vec!["pending".into(), group.clone(), id, name, text(time), text(count)])?;
                owned += 1;
            }
            each(vec!["consumer".into(), group.clone(), name, text(seen), text(active)])?;
        }
        if version >= 5 {
            (0..self.number()?).try_for_each(|_| self.skip(16))?;
        }
        Ok(owned == pending.count)
    }

    /// Skips what `XADD ... IDMP` remembers for a short time, to recognize repeated requests.
    fn skip_producers(&mut self) -> Result<()> {
        self.skip_numbers(2)?;
        for _ in 0..self.number()? {
            self.skip_string()?;
            for _ in 0..self.number()? {
                self.skip_string()?;
                self.id()?;
            }
        }
        self.skip_numbers(2)
    }

    fn node(&mut self, each: &mut impl FnMut(Element) -> Result<()>) -> Result<()> {
        let (base, packed) = (self.string()?, self.string()?);
        if self.skipped_bytes.is_some() {
            return Ok(());
        }
        let damaged = || self.damaged("the entries of a stream are wrong");
        let mut node = Node::new(&base, packed).ok_or_else(damaged)?;
        while !node.packed.is_done() {
            if let (false, entry) = node.entry().ok_or_else(damaged)? {
                each(entry)?;
            }
        }
        Ok(())
    }
}

/// Some entries. Their ids are differences from `base`, and most have only the values of these `fields`.
struct Node {
    base: Id,
    fields: Vec<Bytes>,
    packed: Packed,
}

impl Node {
    fn new(base: &[u8], packed: Bytes) -> Option<Node> {
        let mut packed = Packed::new(Form::Listpack, packed)?;
        let (_live, _deleted, count) = (packed.word()?, packed.word()?, packed.integer()?);
        let (fields, _zero) = (packed.words(count)?, packed.word()?);
        Some(Node { base: id_of(base.try_into().ok()?), fields, packed })
    }

    /// Whether the next entry is deleted, and its element.
    fn entry(&mut self) -> Option<(bool, Element)> {
        let (packed, base) = (&mut self.packed, self.base);
        let flags = packed.integer()?;
        let milliseconds = base.0.wrapping_add_signed(packed.integer()?);
        let sequence = base.1.wrapping_add_signed(packed.integer()?);
        let mut entry = vec!["entry".into(), id_text((milliseconds, sequence))];
        if flags & HAS_FIELDS_OF_NODE == 0 {
            let count = packed.integer()?;
            entry.extend(packed.words(count.checked_mul(2)?)?);
        } else {
            for field in &self.fields {
                entry.extend([field.clone(), packed.word()?]);
            }
        }
        let _words = packed.word()?;
        Some((flags & DELETED != 0, entry))
    }
}

/// The pending entries of a group, in the order of their ids: 16 bytes of the id, and 8 each for the time of
/// its delivery and for how many there were. Consumers name only the ids.
struct Pending {
    file: SpooledTempFile,
    count: u64,
}

impl Pending {
    fn add(&mut self, id: [u8; 16], time: i64, deliveries: u64) -> io::Result<()> {
        self.count += 1;
        self.file.write_all(&[&id[..], &time.to_le_bytes(), &deliveries.to_le_bytes()].concat())
    }

    fn find(&mut self, id: [u8; 16]) -> io::Result<Option<(i64, u64)>> {
        let (mut low, mut high, mut record) = (0, self.count, [[0; 8]; 4]);
        while low < high {
            let middle = low.midpoint(high);
            self.file.seek(SeekFrom::Start(32 * middle))?;
            self.file.read_exact(record.as_flattened_mut())?;
            match record[..2].as_flattened().cmp(&id) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => {
                    return Ok(Some((
                        i64::from_le_bytes(record[2]),
                        u64::from_le_bytes(record[3]),
                    )));
                }
            }
        }
        Ok(None)
    }
}
