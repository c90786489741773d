//! The commands for HyperLogLogs, which estimate how many distinct elements they were given.
//!
//! The hash of an element chooses one of 16,384 *registers*, and gives a *rank*: rank n has the
//! probability 2^-n. Each register keeps the highest rank that it has seen. The registers are stored
//! in a string with the same bytes as in Redis, so `GET` and `SET` move them between the two.

mod dense;
mod estimator;
mod format;
mod hash;
mod patches;
mod sparse;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use raft_state::kv::Right;

pub use self::format::hyperloglog_registers;
use self::format::{DENSE_BYTES, Sketch, Union};
use self::hash::{REGISTERS, index_and_rank};
use self::patches::changed_ranges;
use self::sparse::Corrupt;
use crate::redis::expiry::Left;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{ALL, Entry, ONE, read, write};
use crate::redis::{Reply, Words};

const NOT_A_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

/// Decoding this many bytes of registers is one step of the budget.
const BYTES_PER_STEP: usize = 16;

/// A change takes a copy of the body, its dense form, and the new value.
const COPIES_OF_CHANGED: usize = 3;

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("pfadd", -2, ONE, pfadd,
        ("key [element [element ...]]", "Adds elements to a HyperLogLog.")),
    read("pfcount", -2, ALL, pfcount,
        ("key [key ...]", "Estimates the number of distinct elements in HyperLogLogs.")),
    write("pfmerge", -2, ALL, pfmerge,
        ("destination [source [source ...]]", "Adds the elements of HyperLogLogs to another.")),
];

impl From<Corrupt> for Stop {
    fn from(_: Corrupt) -> Stop {
        Stop::Error(Reply::Error(CORRUPT.into()))
    }
}

/// `PFADD key [element ...]`
fn pfadd(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    keyspace.permit(Right::Write, &key)?;
    let stored = load(keyspace, &key)?;
    // Creating the key is a change, even without elements.
    let mut has_changed = stored.is_none();
    let mut sketch = stored.unwrap_or_else(Sketch::empty);
    reserve_change(keyspace, &sketch)?;
    for element in words.rest() {
        keyspace.visit(element.len())?;
        let (index, rank) = index_and_rank(element);
        has_changed |= raise(keyspace, &mut sketch, index, rank)?;
    }
    if has_changed {
        let value = sketch.into_changed_value();
        store(keyspace, &key, &value)?;
        keyspace.notify(Class::String, "pfadd", &key)?;
    }
    Ok(Reply::Integer(has_changed.into()))
}

/// `PFCOUNT key [key ...]`
///
/// Unlike Redis, it doesn't cache the count in the value: that would take an entry of the log.
fn pfcount(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let keys = words.keys()?;
    let [key] = &keys[..] else {
        return Ok(Reply::Integer(union_of(keyspace, &keys)?.count()));
    };
    let Some(sketch) = load(keyspace, key)? else { return Ok(Reply::Integer(0)) };
    if let Some(count) = sketch.cached_count() {
        return Ok(Reply::Integer(count));
    }
    keyspace.spend(decoding_steps(&sketch))?;
    Ok(Reply::Integer(sketch.count()?))
}

/// `PFMERGE destination [source ...]`
fn pfmerge(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let keys = words.keys()?;
    let destination = &keys[0];
    keyspace.permit(Right::Write, destination)?;
    // The destination is a source, too.
    let union = union_of(keyspace, &keys)?;
    let mut sketch = load(keyspace, destination)?.unwrap_or_else(Sketch::empty);
    reserve_change(keyspace, &sketch)?;
    if union.has_dense_source {
        sketch.make_dense()?;
    }
    // Raising a register of a sparse sketch takes a search, so those that stay are skipped.
    let old = union_of(keyspace, &keys[..1])?;
    for (index, rank) in union.ranks.into_iter().enumerate() {
        if rank > old.ranks[index] {
            raise(keyspace, &mut sketch, index, rank)?;
        }
    }
    let value = sketch.into_changed_value();
    store(keyspace, destination, &value)?;
    // Redis has no event "pfmerge".
    keyspace.notify(Class::String, "pfadd", destination)?;
    Ok(Reply::OK)
}

/// The sketch of a key; `None` if the key is absent.
fn load<'a>(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<Option<Sketch<'a>>> {
    let Some(value) = keyspace.string(key)? else { return Ok(None) };
    match Sketch::parse(value) {
        Some(sketch) => Ok(Some(sketch)),
        None => Err(Stop::Error(Reply::Error(NOT_A_SKETCH.into()))),
    }
}

/// Absent keys count as empty. The steps include one pass of the caller over the result.
fn union_of(keyspace: &Keyspace<'_>, keys: &[Bytes]) -> Result<Union> {
    keyspace.reserve(REGISTERS)?;
    keyspace.spend(REGISTERS / BYTES_PER_STEP)?;
    let mut union = Union::empty();
    for key in keys {
        if let Some(sketch) = load(keyspace, key)? {
            keyspace.spend(decoding_steps(&sketch))?;
            union.add(&sketch)?;
        }
    }
    Ok(union)
}

fn decoding_steps(sketch: &Sketch<'_>) -> usize {
    sketch.body_bytes() / BYTES_PER_STEP
}

/// Counts the memory and the work of the copies that a change makes.
fn reserve_change(keyspace: &Keyspace<'_>, sketch: &Sketch<'_>) -> Result<()> {
    keyspace.reserve(COPIES_OF_CHANGED * sketch.body_bytes().max(DENSE_BYTES))?;
    keyspace.visit(COPIES_OF_CHANGED * sketch.body_bytes())
}

/// [`Sketch::raise`], counted as work.
fn raise(keyspace: &Keyspace<'_>, sketch: &mut Sketch<'_>, index: usize, rank: u8) -> Result<bool> {
    // The search in a sparse sketch decodes half of it on average.
    let search_steps = if sketch.is_dense() { 0 } else { decoding_steps(sketch) / 2 };
    keyspace.spend(1 + search_steps)?;
    Ok(sketch.raise(index, rank)?)
}

/// Writes a value, as patches where that pays. The key keeps its time to live.
fn store(keyspace: &mut Keyspace<'_>, key: &[u8], value: &[u8]) -> Result<()> {
    let old = keyspace.string(key)?.unwrap_or_default();
    match changed_ranges(old, value) {
        None => keyspace.put(key, value, Left::Kept),
        // A `PFMERGE` that adds nothing is still a write, which `WATCH` must notice.
        Some(ranges) if ranges.is_empty() => keyspace.patch(key, value, 0..1),
        // Together the ranges cover all differences. If `patch` logs the whole value for one of
        // them, the later ones change nothing.
        Some(ranges) => ranges.into_iter().try_for_each(|range| keyspace.patch(key, value, range)),
    }
}
