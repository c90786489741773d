//! Exports a collection as a list of elements, and restores it from them. A typed scan reads
//! elements, and `raft-ctl import` writes them.
//!
//! An element is a few words (byte strings), and doesn't depend on how its type is stored. A collection is
//! restored by ordinary Redis commands, so no input can produce an invalid map.
//!
//! An element of a list or set is one word, of a hash a field and its value, and of a sorted set a member
//! and its score. Those of a stream come in this order, and -1 stands for an unknown number:
//!
//! - `group`, name, last delivered id, entries read
//! - `pending`, group, id, consumer, time of the delivery, deliveries
//! - `consumer`, group, name, time seen, time active
//! - `entry`, id, and fields with values
//! - `end`, last id, entries added, greatest deleted id

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::batch::MAX_WALL;
use super::commands::{
    double, scored_members, stream_elements, stream_entries, stream_length, unhashed,
};
use super::{Batch, Call, Database, integer};

pub type Element = Vec<Bytes>;

/// The id of a temporary stream entry. Claiming an entry is the only way to set a consumer's "time active".
/// The id has the highest possible time and an arbitrary sequence, so no real pending entry has it.
const TEMPORARY_ID: &[u8] = b"18446744073709551615-7046029254386353131";

/// The `min-idle-time` with which `XCLAIM` takes any entry.
const NO_MIN_IDLE: &[u8] = b"0";

/// Whether each element of this kind of collection is one word.
pub const fn has_single_words(kind: MapKind) -> bool {
    matches!(kind, MapKind::List | MapKind::Set)
}

/// The length of a collection, as `HLEN`, `LLEN`, `SCARD`, `ZCARD` or `XLEN` reports it.
pub(super) fn length(map: Map<'_>) -> usize {
    match map.kind() {
        MapKind::Hash | MapKind::List | MapKind::Set | MapKind::SortedSet => map.elements(),
        MapKind::Stream => stream_length(map),
    }
}

/// The elements of a collection, without the first `skipped` ones.
pub(super) fn all<'a>(map: Map<'a>, skipped: usize) -> Box<dyn Iterator<Item = Element> + 'a> {
    let fields = map.range(skipped..usize::MAX);
    let copy = Bytes::copy_from_slice;
    // The fields of hashes and sets begin with a hash of their name, which `unhashed` strips.
    match map.kind() {
        MapKind::Hash => Box::new(
            fields.map(move |(field, value)| vec![copy(unhashed(&[], field)), copy(value)]),
        ),
        MapKind::List => Box::new(fields.map(move |(_, element)| vec![copy(element)])),
        MapKind::Set => Box::new(fields.map(move |(field, _)| vec![copy(unhashed(&[], field))])),
        MapKind::SortedSet => Box::new(scored_members(map, skipped)),
        MapKind::Stream => Box::new(stream_elements(map, skipped)),
    }
}

/// The elements that [`length`] counts: of a stream only the entries, and of other collections all.
pub(super) fn data<'a>(map: Map<'a>) -> Box<dyn Iterator<Item = Element> + 'a> {
    match map.kind() {
        MapKind::Stream => Box::new(stream_entries(map)),
        _ => all(map, 0),
    }
}

/// Checks the form of an element. The commands check what its words say.
pub fn check(kind: MapKind, element: &[Bytes]) -> Result<(), &'static str> {
    match kind {
        MapKind::List | MapKind::Set => require(element.len() == 1, "expected one value"),
        MapKind::Hash => require(element.len() == 2, "expected a field and its value"),
        MapKind::SortedSet => {
            let is_valid = matches!(element, [_member, score] if double(score).is_some());
            require(is_valid, "expected a member and its score")
        }
        MapKind::Stream => check_stream_element(element),
    }
}

fn check_stream_element(element: &[Bytes]) -> Result<(), &'static str> {
    const UNKNOWN_FORM: &str =
        "expected a group, pending, consumer, entry or end with all its words";
    let Some((label, words)) = element.split_first() else { return Err(UNKNOWN_FORM) };
    match (&label[..], words) {
        (b"group", [_name, _last_id, _entries_read]) => Ok(()),
        (b"pending", [_group, _id, _consumer, delivered_at, _deliveries]) => {
            require(is_time(delivered_at), "the time is invalid")
        }
        (b"consumer", [_group, _name, seen_at, active_at]) => {
            require(is_time(seen_at) && is_time(active_at), "a time is invalid")
        }
        (b"entry", [_id, fields_and_values @ ..]) if fields_and_values.len() >= 2 => {
            require(fields_and_values.len().is_multiple_of(2), "a field has no value")
        }
        (b"end", [_last_id, _entries_added, _max_deleted_id]) => Ok(()),
        _ => Err(UNKNOWN_FORM),
    }
}

/// Whether a word is a time of the wall clock, or -1 for an unknown one.
fn is_time(word: &[u8]) -> bool {
    integer(word).is_some_and(|time| (-1..=MAX_WALL).contains(&time))
}

fn require(is_valid: bool, problem: &'static str) -> Result<(), &'static str> {
    if is_valid { Ok(()) } else { Err(problem) }
}

/// A collection that is restored.
#[derive(Debug)]
pub struct Target {
    pub database: Database,
    /// Its key, as the clients of that database name it.
    pub name: Bytes,
    pub kind: MapKind,
}

impl Target {
    /// The batches that add elements which have passed [`check`]. Each is one transaction. A large collection
    /// is restored in parts; `is_first` marks the first part, which replaces whatever the key holds.
    pub fn restore(&self, elements: &[Element], is_first: bool) -> Vec<Batch> {
        let mut builder = Builder { target: self, batches: Vec::new() };
        // This begins the first batch. Only the commands for streams depend on the clock, and they set it again.
        builder.set_clock(0);
        if is_first {
            builder.add("DEL", &[]);
        }
        let words: Vec<&[u8]> = elements.iter().flatten().map(|word| &word[..]).collect();
        match self.kind {
            _ if elements.is_empty() => {}
            MapKind::Hash => builder.add("HSET", &words),
            MapKind::List => builder.add("RPUSH", &words),
            MapKind::Set => builder.add("SADD", &words),
            MapKind::SortedSet => {
                // `ZADD` takes the score before the member.
                let pairs = words.chunks_exact(2).flat_map(|pair| [pair[1], pair[0]]);
                builder.add("ZADD", &pairs.collect::<Vec<_>>());
            }
            MapKind::Stream => {
                if is_first {
                    // This creates the stream without an entry.
                    builder.add("XGROUP CREATE", &[b"", b"0", b"MKSTREAM"]);
                    builder.add("XGROUP DESTROY", &[b""]);
                }
                elements.iter().for_each(|element| builder.add_to_stream(element));
            }
        }
        builder.batches
    }
}

/// The commands that restore a collection, as they are gathered.
struct Builder<'a> {
    target: &'a Target,
    /// Each has one transaction. Commands are added to the last one.
    batches: Vec<Batch>,
}

impl Builder<'_> {
    /// Makes the following commands run at this wall-clock time, in a new batch if necessary. No command
    /// takes a consumer's times as arguments, so they can only be restored through the clock.
    fn set_clock(&mut self, wall: i64) {
        let wall = wall.max(0);
        if self.batches.last().is_none_or(|batch| batch.wall != wall) {
            let call =
                Call { database: self.target.database, is_transaction: true, ..Call::default() };
            self.batches.push(Batch { wall, calls: vec![call], ..Batch::default() });
        }
    }

    /// Adds a command: its name, perhaps with a subcommand, then the key and these words.
    fn add(&mut self, name: &'static str, words: &[&[u8]]) {
        let head = name.split(' ').map(Bytes::from).chain([self.target.name.clone()]);
        let command = head.chain(words.iter().map(|word| Bytes::copy_from_slice(word))).collect();
        self.batches.last_mut().expect("one was begun").calls[0].commands.push(command);
    }

    /// Adds an entry to the still empty stream, runs `claim`, and empties the stream again. `XCLAIM` needs an
    /// existing entry, but the real entry of a pending id may have been deleted.
    fn with_temporary_entry(&mut self, id: &[u8], claim: impl FnOnce(&mut Self)) {
        // This fails if the stream already has entries, which means that the elements are out of order.
        self.add("XSETID", &[b"0-0"]);
        self.add("XADD", &[id, b"", b""]);
        claim(self);
        self.add("XTRIM", &[b"MAXLEN", b"0"]);
        self.add("XSETID", &[b"0-0", b"ENTRIESADDED", b"0"]);
    }

    /// Adds the commands that restore one element of a stream.
    fn add_to_stream(&mut self, element: &Element) {
        let time = |word| integer(word).unwrap_or(0);
        match element.iter().map(|word| &word[..]).collect::<Vec<_>>()[..] {
            [b"group", name, last, read] => {
                self.add("XGROUP CREATE", &[name, last, b"ENTRIESREAD", read])
            }
            [b"pending", group, id, consumer, delivered, count] => {
                // `XCLAIM` doesn't accept a `TIME` in the future, so the clock is set to its maximum.
                self.set_clock(MAX_WALL);
                let claim = [
                    group,
                    consumer,
                    NO_MIN_IDLE,
                    id,
                    b"TIME",
                    delivered,
                    b"RETRYCOUNT",
                    count,
                    b"FORCE",
                    b"JUSTID",
                ];
                self.with_temporary_entry(id, |builder| builder.add("XCLAIM", &claim));
            }
            [b"consumer", group, name, seen, active] => {
                // The time is -1 if the consumer has never got an entry.
                if time(active) >= 0 {
                    self.set_clock(time(active));
                    let claim = [group, name, NO_MIN_IDLE, TEMPORARY_ID, b"FORCE", b"JUSTID"];
                    self.with_temporary_entry(TEMPORARY_ID, |builder| {
                        builder.add("XCLAIM", &claim);
                        builder.add("XACK", &[group, TEMPORARY_ID]);
                    });
                }
                // A claim that gets nothing creates the consumer, and counts as seen.
                self.set_clock(time(seen));
                self.add("XCLAIM", &[group, name, NO_MIN_IDLE, b"0-0"]);
            }
            [b"entry", ref words @ ..] => self.add("XADD", words),
            [b"end", last, added, deleted] => {
                self.add("XSETID", &[last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted]);
            }
            // `check` admits no other element.
            _ => {}
        }
    }
}
