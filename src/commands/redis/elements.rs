//! Exports a collection as a list of elements, and restores it from them. The `typed_scan` module
//! reads elements, and `raft-ctl import` writes them.
//!
//! An element is a short list of byte strings, and is independent of how its type is stored. A
//! collection is restored with ordinary Redis commands, so no input can produce an invalid map.
//!
//! A list or set element is one string, a hash element is a field and its value, and a sorted set
//! element is a member and its score. Stream elements come in the following order, where -1 means
//! an unknown number:
//!
//! - `group`, name, last delivered id, entries read
//! - `pending`, group, id, consumer, time of the delivery, deliveries
//! - `consumer`, group, name, time seen, time active
//! - `entry`, id, and fields with values
//! - `end`, last id, entries added, greatest deleted id

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::batch::MAX_WALL_CLOCK_MS;
use super::commands::{
    field_to_name, parse_double, scored_members, stream_elements, stream_entries, stream_length,
};
use super::{Batch, Call, Database, parse_integer};

pub type Element = Vec<Bytes>;

/// The id of a temporary stream entry. Claiming an entry is the only way to set a consumer's "time active".
/// The id has the highest possible time and an arbitrary sequence, so no real pending entry has it.
const TEMPORARY_ID: &[u8] = b"18446744073709551615-7046029254386353131";

/// The `min-idle-time` with which `XCLAIM` takes any entry.
const NO_MIN_IDLE: &[u8] = b"0";

/// Whether each element of this kind of collection is a single string.
pub const fn has_scalar_elements(kind: MapKind) -> bool {
    matches!(kind, MapKind::List | MapKind::Set)
}

/// The length of a collection, as `HLEN`, `LLEN`, `SCARD`, `ZCARD` or `XLEN` reports it.
pub(super) fn collection_len(map: Map<'_>) -> usize {
    match map.kind() {
        MapKind::Hash | MapKind::List | MapKind::Set | MapKind::SortedSet => map.element_count(),
        MapKind::Stream => stream_length(map),
    }
}

/// Iterates over the elements of a collection, skipping the first `offset`.
pub(super) fn iter_from<'a>(map: Map<'a>, offset: usize) -> Box<dyn Iterator<Item = Element> + 'a> {
    let fields = map.range(offset..usize::MAX);
    let copy = Bytes::copy_from_slice;
    // The fields of hashes and sets begin with a hash of their name, which `field_to_name` strips.
    match map.kind() {
        MapKind::Hash => Box::new(
            fields.map(move |(field, value)| vec![copy(field_to_name(&[], field)), copy(value)]),
        ),
        MapKind::List => Box::new(fields.map(move |(_, element)| vec![copy(element)])),
        MapKind::Set => {
            Box::new(fields.map(move |(field, _)| vec![copy(field_to_name(&[], field))]))
        }
        MapKind::SortedSet => Box::new(scored_members(map, offset)),
        MapKind::Stream => Box::new(stream_elements(map, offset)),
    }
}

/// Iterates over the elements that [`collection_len`] counts: only the entries of a stream, and all
/// elements of other collections.
pub(super) fn iter_data<'a>(map: Map<'a>) -> Box<dyn Iterator<Item = Element> + 'a> {
    match map.kind() {
        MapKind::Stream => Box::new(stream_entries(map)),
        _ => iter_from(map, 0),
    }
}

/// Validates the structure of an element. Its contents are validated by the commands that restore
/// it.
pub fn validate(kind: MapKind, element: &[Bytes]) -> Result<(), &'static str> {
    match kind {
        MapKind::List | MapKind::Set => require(element.len() == 1, "expected one value"),
        MapKind::Hash => require(element.len() == 2, "expected a field and its value"),
        MapKind::SortedSet => {
            let is_valid = matches!(element, [_member, score] if parse_double(score).is_some());
            require(is_valid, "expected a member and its score")
        }
        MapKind::Stream => validate_stream_element(element),
    }
}

fn validate_stream_element(element: &[Bytes]) -> Result<(), &'static str> {
    const INVALID_ELEMENT: &str =
        "expected a group, pending, consumer, entry or end with all its fields";
    let Some((label, args)) = element.split_first() else { return Err(INVALID_ELEMENT) };
    match (&label[..], args) {
        (b"group", [_name, _last_id, _entries_read]) => Ok(()),
        (b"pending", [_group, _id, _consumer, delivered_at, _deliveries]) => {
            require(is_timestamp(delivered_at), "the time is invalid")
        }
        (b"consumer", [_group, _name, seen_at, active_at]) => {
            require(is_timestamp(seen_at) && is_timestamp(active_at), "a time is invalid")
        }
        (b"entry", [_id, fields_and_values @ ..]) if fields_and_values.len() >= 2 => {
            require(fields_and_values.len().is_multiple_of(2), "a field has no value")
        }
        (b"end", [_last_id, _entries_added, _max_deleted_id]) => Ok(()),
        _ => Err(INVALID_ELEMENT),
    }
}

/// Whether `arg` is a wall-clock time, or -1 for an unknown time.
fn is_timestamp(arg: &[u8]) -> bool {
    parse_integer(arg).is_some_and(|time| (-1..=MAX_WALL_CLOCK_MS).contains(&time))
}

fn require(is_valid: bool, message: &'static str) -> Result<(), &'static str> {
    if is_valid { Ok(()) } else { Err(message) }
}

/// The collection to restore.
#[derive(Debug)]
pub struct RestoreTarget {
    pub database: Database,
    /// The key, without its database prefix.
    pub name: Bytes,
    pub kind: MapKind,
}

impl RestoreTarget {
    /// Builds the batches that add `elements`, which must have passed [`validate`]. Each batch is
    /// one transaction. A large collection is restored in parts, and the first part replaces the
    /// key's current value.
    pub fn build_batches(&self, elements: &[Element], is_first_part: bool) -> Vec<Batch> {
        let mut builder = BatchBuilder { target: self, batches: Vec::new() };
        // This starts the first batch. Only stream commands depend on the clock, and they set it
        // again.
        builder.set_clock(0);
        if is_first_part {
            builder.add_command("DEL", &[]);
        }
        let args: Vec<&[u8]> = elements.iter().flatten().map(|arg| &arg[..]).collect();
        match self.kind {
            _ if elements.is_empty() => {}
            MapKind::Hash => builder.add_command("HSET", &args),
            MapKind::List => builder.add_command("RPUSH", &args),
            MapKind::Set => builder.add_command("SADD", &args),
            MapKind::SortedSet => {
                // `ZADD` takes the score before the member.
                let pairs = args.chunks_exact(2).flat_map(|pair| [pair[1], pair[0]]);
                builder.add_command("ZADD", &pairs.collect::<Vec<_>>());
            }
            MapKind::Stream => {
                if is_first_part {
                    // Creating and destroying a consumer group (with an empty name) leaves an empty
                    // stream.
                    builder.add_command("XGROUP CREATE", &[b"", b"0", b"MKSTREAM"]);
                    builder.add_command("XGROUP DESTROY", &[b""]);
                }
                elements.iter().for_each(|element| builder.add_stream_element(element));
            }
        }
        builder.batches
    }
}

/// Collects the commands that restore a collection.
struct BatchBuilder<'a> {
    target: &'a RestoreTarget,
    /// Each batch holds one transaction. Commands are added to the last batch.
    batches: Vec<Batch>,
}

impl BatchBuilder<'_> {
    /// Makes the following commands run at this wall-clock time, in a new batch if necessary. No command
    /// takes a consumer's times as arguments, so they can only be restored through the clock.
    fn set_clock(&mut self, wall_clock_ms: i64) {
        let wall_clock_ms = wall_clock_ms.max(0);
        if self.batches.last().is_none_or(|batch| batch.wall_clock_ms != wall_clock_ms) {
            let call =
                Call { database: self.target.database, is_transaction: true, ..Call::default() };
            self.batches.push(Batch { wall_clock_ms, calls: vec![call], ..Batch::default() });
        }
    }

    /// Adds a command: its name, which may include a subcommand, then the key and `args`.
    fn add_command(&mut self, name: &'static str, args: &[&[u8]]) {
        let head = name.split(' ').map(Bytes::from).chain([self.target.name.clone()]);
        let command = head.chain(args.iter().map(|arg| Bytes::copy_from_slice(arg))).collect();
        self.batches.last_mut().expect("set_clock has started a batch").calls[0]
            .commands
            .push(command);
    }

    /// Adds an entry to the still empty stream, runs `claim`, and empties the stream again. `XCLAIM` needs an
    /// existing entry, but the real entry of a pending id may have been deleted.
    fn with_temporary_entry(&mut self, id: &[u8], claim: impl FnOnce(&mut Self)) {
        // This fails if the stream already has entries, which means that the elements are out of order.
        self.add_command("XSETID", &[b"0-0"]);
        self.add_command("XADD", &[id, b"", b""]);
        claim(self);
        self.add_command("XTRIM", &[b"MAXLEN", b"0"]);
        self.add_command("XSETID", &[b"0-0", b"ENTRIESADDED", b"0"]);
    }

    /// Adds the commands that restore one element of a stream.
    fn add_stream_element(&mut self, element: &Element) {
        let parse_time = |arg| parse_integer(arg).unwrap_or(0);
        match element.iter().map(|arg| &arg[..]).collect::<Vec<_>>()[..] {
            [b"group", name, last_id, entries_read] => {
                self.add_command("XGROUP CREATE", &[name, last_id, b"ENTRIESREAD", entries_read])
            }
            [b"pending", group, id, consumer, delivered_at, delivery_count] => {
                // `XCLAIM` doesn't accept a `TIME` in the future, so the clock is set to its maximum.
                self.set_clock(MAX_WALL_CLOCK_MS);
                let claim_args = [
                    group,
                    consumer,
                    NO_MIN_IDLE,
                    id,
                    b"TIME",
                    delivered_at,
                    b"RETRYCOUNT",
                    delivery_count,
                    b"FORCE",
                    b"JUSTID",
                ];
                self.with_temporary_entry(id, |builder| builder.add_command("XCLAIM", &claim_args));
            }
            [b"consumer", group, name, seen_at, active_at] => {
                // The time is -1 if the consumer has never received an entry.
                if parse_time(active_at) >= 0 {
                    self.set_clock(parse_time(active_at));
                    let claim_args = [group, name, NO_MIN_IDLE, TEMPORARY_ID, b"FORCE", b"JUSTID"];
                    self.with_temporary_entry(TEMPORARY_ID, |builder| {
                        builder.add_command("XCLAIM", &claim_args);
                        builder.add_command("XACK", &[group, TEMPORARY_ID]);
                    });
                }
                // A claim that matches nothing still creates the consumer and sets its "time seen".
                self.set_clock(parse_time(seen_at));
                self.add_command("XCLAIM", &[group, name, NO_MIN_IDLE, b"0-0"]);
            }
            [b"entry", ref args @ ..] => self.add_command("XADD", args),
            [b"end", last_id, entries_added, max_deleted_id] => {
                self.add_command(
                    "XSETID",
                    &[last_id, b"ENTRIESADDED", entries_added, b"MAXDELETEDID", max_deleted_id],
                );
            }
            // `validate` rejects all other elements.
            _ => {}
        }
    }
}
