//! The HyperLogLog commands. A HyperLogLog, or *sketch*, estimates the number of distinct elements
//! added to it.
//!
//! The hash of an element selects one of 16,384 *registers* and yields a *rank*, where rank n has
//! probability 2^-n. Each register keeps the highest rank that it has seen. The registers are
//! stored in a string that is byte-compatible with Redis, so `GET` and `SET` can move a sketch
//! between Redis and this store.

mod dense;
mod estimator;
mod format;
mod hash;
mod patches;
mod sparse;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use raft_state::kv::AccessRight;

pub use self::format::hyperloglog_registers;
use self::format::{DENSE_BYTES, Sketch, SketchUnion};
use self::hash::{REGISTER_COUNT, index_and_rank};
use self::patches::changed_ranges;
use self::sparse::CorruptSketchError;
use crate::redis::error::{CommandError, Result};
use crate::redis::expiry::Ttl;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::table::{ALL_KEYS, CommandSpec, ONE_KEY, read, write};
use crate::redis::{Args, Reply};

const WRONG_TYPE_MESSAGE: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT_MESSAGE: &str = "INVALIDOBJ Corrupted HLL object detected";

/// Decoding this many bytes of registers costs one step of the work budget.
const BYTES_PER_STEP: usize = 16;

/// An update allocates a copy of the sketch's body (its encoded registers), its dense form, and the
/// new value.
const COPIES_PER_UPDATE: usize = 3;

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("pfadd", -2, ONE_KEY, pfadd,
        ("key [element [element ...]]", "Adds elements to a HyperLogLog.")),
    read("pfcount", -2, ALL_KEYS, pfcount,
        ("key [key ...]", "Estimates the number of distinct elements in HyperLogLogs.")),
    write("pfmerge", -2, ALL_KEYS, pfmerge,
        ("destination [source [source ...]]", "Merges HyperLogLogs into the destination.")),
];

impl From<CorruptSketchError> for CommandError {
    fn from(_: CorruptSketchError) -> CommandError {
        CommandError::Redis(Reply::Error(CORRUPT_MESSAGE.into()))
    }
}

/// `PFADD key [element ...]`
fn pfadd(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    keyspace.check_permission(AccessRight::Write, &key)?;
    let existing_sketch = load_sketch(keyspace, &key)?;
    // Creating the key counts as a change, even if no elements are given.
    let mut has_changed = existing_sketch.is_none();
    let mut sketch = existing_sketch.unwrap_or_else(Sketch::empty);
    reserve_for_update(keyspace, &sketch)?;
    for element in args.remaining() {
        keyspace.charge_visit(element.len())?;
        let (index, rank) = index_and_rank(element);
        has_changed |= update_register(keyspace, &mut sketch, index, rank)?;
    }
    if has_changed {
        let value = sketch.into_bytes();
        store_sketch(keyspace, &key, &value)?;
        keyspace.notify(EventClass::String, "pfadd", &key)?;
    }
    Ok(Reply::Integer(has_changed.into()))
}

/// `PFCOUNT key [key ...]`
///
/// Unlike Redis, this doesn't cache the count in the value, because that would require a log entry.
fn pfcount(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let keys = args.take_remaining_keys()?;
    let [key] = &keys[..] else {
        return Ok(Reply::Integer(load_union(keyspace, &keys)?.count()));
    };
    let Some(sketch) = load_sketch(keyspace, key)? else { return Ok(Reply::Integer(0)) };
    if let Some(count) = sketch.cached_count() {
        return Ok(Reply::Integer(count));
    }
    keyspace.charge_steps(decoding_steps(&sketch))?;
    Ok(Reply::Integer(sketch.count()?))
}

/// `PFMERGE destination [source ...]`
fn pfmerge(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let keys = args.take_remaining_keys()?;
    let destination = &keys[0];
    keyspace.check_permission(AccessRight::Write, destination)?;
    // The destination is a source, too.
    let union = load_union(keyspace, &keys)?;
    let mut sketch = load_sketch(keyspace, destination)?.unwrap_or_else(Sketch::empty);
    reserve_for_update(keyspace, &sketch)?;
    if union.has_dense_source {
        sketch.make_dense()?;
    }
    // Updating a register of a sparse sketch requires a search, so unchanged registers are skipped.
    let old_registers = load_union(keyspace, &keys[..1])?;
    for (index, rank) in union.ranks.into_iter().enumerate() {
        if rank > old_registers.ranks[index] {
            update_register(keyspace, &mut sketch, index, rank)?;
        }
    }
    let value = sketch.into_bytes();
    store_sketch(keyspace, destination, &value)?;
    // Redis has no "pfmerge" event.
    keyspace.notify(EventClass::String, "pfadd", destination)?;
    Ok(Reply::OK)
}

/// Returns the sketch stored at `key`, or `None` if the key doesn't exist.
fn load_sketch<'a>(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<Option<Sketch<'a>>> {
    let Some(value) = keyspace.get_string(key)? else { return Ok(None) };
    match Sketch::parse(value) {
        Some(sketch) => Ok(Some(sketch)),
        None => Err(CommandError::Redis(Reply::Error(WRONG_TYPE_MESSAGE.into()))),
    }
}

/// Returns the union of the sketches at `keys`, treating missing keys as empty. The work charged
/// includes one pass over the result by the caller.
fn load_union(keyspace: &Keyspace<'_>, keys: &[Bytes]) -> Result<SketchUnion> {
    keyspace.reserve_memory(REGISTER_COUNT)?;
    keyspace.charge_steps(REGISTER_COUNT / BYTES_PER_STEP)?;
    let mut union = SketchUnion::empty();
    for key in keys {
        if let Some(sketch) = load_sketch(keyspace, key)? {
            keyspace.charge_steps(decoding_steps(&sketch))?;
            union.merge(&sketch)?;
        }
    }
    Ok(union)
}

fn decoding_steps(sketch: &Sketch<'_>) -> usize {
    sketch.body_len() / BYTES_PER_STEP
}

/// Reserves the memory and charges the work for the copies that an update makes.
fn reserve_for_update(keyspace: &Keyspace<'_>, sketch: &Sketch<'_>) -> Result<()> {
    keyspace.reserve_memory(COPIES_PER_UPDATE * sketch.body_len().max(DENSE_BYTES))?;
    keyspace.charge_visit(COPIES_PER_UPDATE * sketch.body_len())
}

/// Calls [`Sketch::update_register`] and charges its cost to the work budget.
fn update_register(
    keyspace: &Keyspace<'_>,
    sketch: &mut Sketch<'_>,
    index: usize,
    rank: u8,
) -> Result<bool> {
    // Searching a sparse sketch decodes half of it on average.
    let search_steps = if sketch.is_dense() { 0 } else { decoding_steps(sketch) / 2 };
    keyspace.charge_steps(1 + search_steps)?;
    Ok(sketch.update_register(index, rank)?)
}

/// Writes an encoded sketch, logging only the changed ranges (patches) where that is worthwhile.
/// The key keeps its TTL.
fn store_sketch(keyspace: &mut Keyspace<'_>, key: &[u8], value: &[u8]) -> Result<()> {
    let old_value = keyspace.get_string(key)?.unwrap_or_default();
    match changed_ranges(old_value, value) {
        None => keyspace.put(key, value, Ttl::Keep),
        // A `PFMERGE` that adds nothing is still a write, which `WATCH` must detect. So rewrite the
        // first byte.
        Some(ranges) if ranges.is_empty() => keyspace.patch(key, value, 0..1),
        // Together, the ranges cover all differences. If `patch` logs the whole value for one
        // range, the later ranges change nothing.
        Some(ranges) => ranges.into_iter().try_for_each(|range| keyspace.patch(key, value, range)),
    }
}
