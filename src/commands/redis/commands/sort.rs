//! `SORT` and `SORT_RO`. They read and write collections by running the commands of those types.

use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::{MapKind, Typed};

use super::arguments::{double, takes_with_values};
use super::hashes;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, ONE, read, write};
use crate::redis::{Mistake, Reply, Words};

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("sort", -2, ONE, sort, (
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]",
        "Sorts a list, set or sorted set, and answers or stores the result.",
    )),
    read("sort_ro", -2, ONE, sort_ro, (
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]",
        "Sorts a list, set or sorted set, and answers the result.",
    )),
];

/// The pattern that stands for the element itself.
const ELEMENT_PATTERN: Bytes = Bytes::from_static(b"#");

/// In a pattern, this separates the key of a hash from the name of a field.
const ARROW: &[u8] = b"->";

/// Filling in a pattern takes this many steps of the budget, and one more for each
/// `PATTERN_BYTES_PER_STEP`.
const PATTERN_STEPS: usize = 4;
const PATTERN_BYTES_PER_STEP: usize = 64;

/// The steps for each member when a set is sorted by its bytes alone.
const PLAIN_SORT_STEPS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    Sort,
    /// `SORT_RO`, which has no `STORE`.
    ReadOnly,
}

#[derive(Default)]
struct Options {
    /// `BY`: the pattern for the weight of an element.
    weight_pattern: Option<Bytes>,
    /// A `BY` pattern without `*` turns sorting off.
    skips_sorting: bool,
    is_descending: bool,
    is_alphabetical: bool,
    /// `LIMIT`: how many elements are skipped, and how many are taken then.
    offset: usize,
    count: Option<usize>,
    /// `GET`: the patterns for what the result has in the place of each element.
    result_patterns: Vec<Bytes>,
    /// `STORE`: the name of the list that gets the result.
    destination: Option<Bytes>,
}

impl Options {
    fn parse(words: &mut Words<'_>, variant: Variant) -> Result<Options> {
        let mut options = Options::default();
        while !words.is_empty() {
            if words.takes("ASC") {
                options.is_descending = false;
            } else if words.takes("DESC") {
                options.is_descending = true;
            } else if words.takes("ALPHA") {
                options.is_alphabetical = true;
            } else if words.takes("GET") {
                options.result_patterns.push(words.next()?);
            } else if variant == Variant::Sort && words.takes("STORE") {
                options.destination = Some(words.next()?);
            } else if takes_with_values(words, "LIMIT", 2) {
                // A negative offset skips nothing, and a negative count takes all.
                options.offset = usize::try_from(words.integer()?).unwrap_or(0);
                options.count = usize::try_from(words.integer()?).ok();
            } else if words.takes("BY") {
                let pattern = words.next()?;
                options.skips_sorting |= !pattern.contains(&b'*');
                options.weight_pattern = Some(pattern);
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        if options.result_patterns.is_empty() {
            options.result_patterns.push(ELEMENT_PATTERN);
        }
        Ok(options)
    }

    /// The ranks that `LIMIT` selects among `len` elements in ascending order.
    fn selected_ranks(&self, len: usize) -> Range<usize> {
        let start = self.offset.min(len);
        let count = self.count.unwrap_or(usize::MAX).min(len - start);
        let end = start + count;
        if self.is_descending { len - end..len - start } else { start..end }
    }
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE
/// destination]`
fn sort(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    run(keyspace, words, Variant::Sort)
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]`
fn sort_ro(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    run(keyspace, words, Variant::ReadOnly)
}

fn run(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, variant: Variant) -> Result {
    let name = words.next()?;
    let options = Options::parse(words, variant)?;
    let mut values = Vec::new();
    for element in &select_elements(keyspace, name, &options)? {
        for pattern in &options.result_patterns {
            let value = look_up_pattern(keyspace, pattern, element)?;
            // This charges the value to the budget for replies, even if it is absent.
            let copy = keyspace.copy(value.as_deref().unwrap_or_default())?;
            values.push(value.is_some().then_some(copy));
        }
    }

    let Some(destination) = options.destination else {
        let replies = values.into_iter().map(|value| value.map_or(Reply::Null, Reply::Bulk));
        return Ok(Reply::Array(replies.collect()));
    };
    let destination_key = words.database().lookup_key(&destination);
    let count = values.len();
    let mut rpush = vec!["rpush".into(), destination];
    rpush.extend(values.into_iter().map(Option::unwrap_or_default));
    keyspace.store_and_notify(Class::List, "sortstore", &destination_key, |keyspace| {
        if count == 0 { Ok(()) } else { keyspace.run(&rpush).map(drop) }
    })?;
    Ok(Reply::count(count))
}

/// The elements that `LIMIT` selects from the collection with this name, in the requested order.
fn select_elements(
    keyspace: &mut Keyspace<'_>,
    name: Bytes,
    options: &Options,
) -> Result<Vec<Bytes>> {
    let key = keyspace.database.lookup_key(&name);
    let (kind, len) = match keyspace.get(&key)? {
        Some(Typed::Map(map)) => (map.kind(), map.elements()),
        Some(Typed::String(_)) => return Err(Stop::WRONG_TYPE),
        None => (MapKind::List, 0),
    };
    let ranks = options.selected_ranks(len);

    let mut selected = if options.skips_sorting && kind != MapKind::Set {
        // Lists and sorted sets have an order of their own, so only the selected elements are read.
        // The empty range 0..0 would end at index -1, which means the last element. So begin it
        // beyond the end.
        let first = if ranks.is_empty() { len } else { ranks.start };
        let last = ranks.end as i64 - 1;
        run_for_elements(keyspace, &range_command(kind, name, first as i64, last))?
    } else {
        let mut all = match kind {
            MapKind::Set => run_for_elements(keyspace, &["smembers".into(), name])?,
            _ => run_for_elements(keyspace, &range_command(kind, name, 0, -1))?,
        };
        if options.skips_sorting {
            // A set has no order of its own. Redis promises this one in scripts and for `STORE`.
            keyspace.spend(len * PLAIN_SORT_STEPS)?;
            all.sort_unstable();
        } else {
            all = sort_by_weight(keyspace, all, options)?;
        }
        all.drain(ranks).collect()
    };
    if options.is_descending {
        selected.reverse();
    }
    Ok(selected)
}

/// The words of a `ZRANGE` or `LRANGE`. For a hash or stream, running the latter gives the error
/// for a wrong type.
fn range_command(kind: MapKind, name: Bytes, first: i64, last: i64) -> [Bytes; 4] {
    let command = if kind == MapKind::SortedSet { "zrange" } else { "lrange" };
    [command.into(), name, first.to_string().into(), last.to_string().into()]
}

/// Runs a command that replies with elements, and returns them.
fn run_for_elements(keyspace: &mut Keyspace<'_>, command: &[Bytes]) -> Result<Vec<Bytes>> {
    let (Reply::Set(items) | Reply::Array(items)) = keyspace.run(command)? else {
        return Err(Stop::WRONG_TYPE);
    };
    let elements = items.into_iter().filter_map(|item| match item {
        Reply::Bulk(element) => Some(element),
        _ => None,
    });
    Ok(elements.collect())
}

/// An element with its weight. The derived order compares the fields from top to bottom.
#[derive(PartialEq, PartialOrd)]
struct Weighted {
    /// The weight in a numerical sort, otherwise 0.
    number: f64,
    /// The weight in an alphabetical sort.
    text: Option<Bytes>,
    element: Bytes,
}

fn sort_by_weight(
    keyspace: &Keyspace<'_>,
    elements: Vec<Bytes>,
    options: &Options,
) -> Result<Vec<Bytes>> {
    // Sorting takes about n * log2(n) comparisons, and two of them are a step.
    let comparisons = elements.len() * (elements.len() + 1).ilog2() as usize;
    keyspace.spend(comparisons / 2)?;

    // Each element gets a `Weighted`, and then a place in the result.
    keyspace.reserve_items(2 * elements.len())?;
    let pattern = options.weight_pattern.clone().unwrap_or(ELEMENT_PATTERN);
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = look_up_pattern(keyspace, &pattern, &element)?;
        if options.is_alphabetical {
            weighted.push(Weighted { number: 0.0, text: weight, element });
        } else {
            let number = parse_weight(&weight.unwrap_or_default())?;
            weighted.push(Weighted { number, text: None, element });
        }
    }
    weighted.sort_unstable_by(|left, right| left.partial_cmp(right).expect("no weight is NaN"));
    Ok(weighted.into_iter().map(|weighted| weighted.element).collect())
}

fn parse_weight(text: &[u8]) -> Result<f64> {
    if text.is_empty() {
        return Ok(0.0);
    }
    let number = double(text.trim_ascii_start());
    number.ok_or_else(|| Stop::error("One or more scores can't be converted into double"))
}

/// Looks up what a pattern of `BY` or `GET` names for an element. For the element `7`:
///
/// - `#` is `7` itself.
/// - `weight_*` is the string in the key `weight_7`.
/// - `user_*->age` is the field `age` of the hash `user_7`.
fn look_up_pattern(
    keyspace: &Keyspace<'_>,
    pattern: &[u8],
    element: &Bytes,
) -> Result<Option<Bytes>> {
    if pattern == ELEMENT_PATTERN {
        return Ok(Some(element.clone()));
    }
    keyspace.spend(PATTERN_STEPS + (pattern.len() + element.len()) / PATTERN_BYTES_PER_STEP)?;
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let (key_suffix, hash_field) = split_at_arrow(&pattern[star + 1..]);
    let name = [&pattern[..star], element, key_suffix].concat();
    let Ok(key) = keyspace.database.key(&name.into()) else { return Ok(None) };

    let value = match (keyspace.get(&key)?, hash_field) {
        (Some(Typed::String(value)), None) => Some(value),
        (Some(Typed::Map(hash)), Some(field)) if hash.kind() == MapKind::Hash => {
            hashes::get_value(keyspace, hash, field)?
        }
        _ => None,
    };
    value.map(|value| keyspace.copy(value)).transpose()
}

/// Splits a text at its first arrow. An arrow at the very end names no field, and is ordinary text.
fn split_at_arrow(text: &[u8]) -> (&[u8], Option<&[u8]>) {
    let arrow = text.windows(ARROW.len() + 1).position(|window| window.starts_with(ARROW));
    match arrow {
        Some(start) => (&text[..start], Some(&text[start + ARROW.len()..])),
        None => (text, None),
    }
}
