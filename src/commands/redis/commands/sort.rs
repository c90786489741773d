//! `SORT` and `SORT_RO`. They read and write collections by running each type's own commands, such
//! as `LRANGE` and `RPUSH`.

use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::{MapKind, TypedValue};

use super::arguments::{consume_option_with_values, parse_double};
use super::hashes;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::table::{CommandSpec, ONE_KEY, read, write};
use crate::redis::{ArgError, Args, Reply};

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("sort", -2, ONE_KEY, sort, (
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]",
        "Sorts a list, set or sorted set, and returns or stores the result.",
    )),
    read("sort_ro", -2, ONE_KEY, sort_ro, (
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]",
        "Sorts a list, set or sorted set, and returns the result.",
    )),
];

/// The pattern that refers to the element itself.
const ELEMENT_PATTERN: Bytes = Bytes::from_static(b"#");

/// Separates a hash key from a field name in a pattern.
const ARROW: &[u8] = b"->";

/// Expanding a pattern costs this many steps of the work budget, plus one step per
/// `PATTERN_BYTES_PER_STEP` bytes.
const PATTERN_STEPS: usize = 4;
const PATTERN_BYTES_PER_STEP: usize = 64;

/// The cost per member of sorting a set bytewise, without weights.
const BYTEWISE_SORT_STEPS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum SortCommand {
    Sort,
    /// `SORT_RO`, which has no `STORE`.
    SortRo,
}

#[derive(Default)]
struct SortOptions {
    /// `BY`: the pattern for the weight of an element.
    weight_pattern: Option<Bytes>,
    /// A `BY` pattern without `*` turns sorting off.
    skip_sorting: bool,
    is_descending: bool,
    is_alphabetical: bool,
    /// `LIMIT`: the number of elements to skip, and the number to return after them.
    offset: usize,
    count: Option<usize>,
    /// `GET`: the patterns whose values replace each element in the result.
    result_patterns: Vec<Bytes>,
    /// `STORE`: the name of the list in which to store the result.
    destination: Option<Bytes>,
}

impl SortOptions {
    fn parse(args: &mut Args<'_>, command: SortCommand) -> Result<SortOptions> {
        let mut options = SortOptions::default();
        while !args.is_empty() {
            if args.consume_option("ASC") {
                options.is_descending = false;
            } else if args.consume_option("DESC") {
                options.is_descending = true;
            } else if args.consume_option("ALPHA") {
                options.is_alphabetical = true;
            } else if args.consume_option("GET") {
                options.result_patterns.push(args.next()?);
            } else if command == SortCommand::Sort && args.consume_option("STORE") {
                options.destination = Some(args.next()?);
            } else if consume_option_with_values(args, "LIMIT", 2) {
                // A negative offset skips nothing, and a negative count means no limit.
                options.offset = usize::try_from(args.next_integer()?).unwrap_or(0);
                options.count = usize::try_from(args.next_integer()?).ok();
            } else if args.consume_option("BY") {
                let pattern = args.next()?;
                options.skip_sorting |= !pattern.contains(&b'*');
                options.weight_pattern = Some(pattern);
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        if options.result_patterns.is_empty() {
            options.result_patterns.push(ELEMENT_PATTERN);
        }
        Ok(options)
    }

    /// Returns the ranks that `LIMIT` selects from `len` elements sorted in ascending order.
    fn selected_ranks(&self, len: usize) -> Range<usize> {
        let start = self.offset.min(len);
        let count = self.count.unwrap_or(usize::MAX).min(len - start);
        let end = start + count;
        if self.is_descending { len - end..len - start } else { start..end }
    }
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE
/// destination]`
fn sort(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    execute_sort(keyspace, args, SortCommand::Sort)
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]`
fn sort_ro(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    execute_sort(keyspace, args, SortCommand::SortRo)
}

fn execute_sort(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>, command: SortCommand) -> Result {
    let key_name = args.next()?;
    let options = SortOptions::parse(args, command)?;
    let mut values = Vec::new();
    for element in &select_elements(keyspace, key_name, &options)? {
        for pattern in &options.result_patterns {
            let value = lookup_pattern(keyspace, pattern, element)?;
            // Charge the value to the reply budget, even if it is missing.
            let copy = keyspace.copy_bytes(value.as_deref().unwrap_or_default())?;
            values.push(value.is_some().then_some(copy));
        }
    }

    let Some(destination) = options.destination else {
        let replies = values.into_iter().map(|value| value.map_or(Reply::Null, Reply::Bulk));
        return Ok(Reply::Array(replies.collect()));
    };
    let destination_key = args.database().to_store_key_unchecked(&destination);
    let count = values.len();
    let mut rpush_args = vec!["rpush".into(), destination];
    rpush_args.extend(values.into_iter().map(Option::unwrap_or_default));
    keyspace.replace_and_notify(EventClass::List, "sortstore", &destination_key, |keyspace| {
        if count == 0 { Ok(()) } else { keyspace.run_command(&rpush_args).map(drop) }
    })?;
    Ok(Reply::count(count))
}

/// Returns the elements that `LIMIT` selects from the collection `key_name`, in the requested
/// order.
fn select_elements(
    keyspace: &mut Keyspace<'_>,
    key_name: Bytes,
    options: &SortOptions,
) -> Result<Vec<Bytes>> {
    let key = keyspace.database.to_store_key_unchecked(&key_name);
    let (kind, len) = match keyspace.get(&key)? {
        Some(TypedValue::Map(map)) => (map.kind(), map.element_count()),
        Some(TypedValue::String(_)) => return Err(CommandError::WRONG_TYPE),
        None => (MapKind::List, 0),
    };
    let ranks = options.selected_ranks(len);

    let mut selected = if options.skip_sorting && kind != MapKind::Set {
        // Lists and sorted sets are already ordered, so only the selected elements are read. The
        // empty range 0..0 would end at index -1, which means the last element, so start an empty
        // range past the end instead.
        let first = if ranks.is_empty() { len } else { ranks.start };
        let last = ranks.end as i64 - 1;
        fetch_elements(keyspace, &range_command(kind, key_name, first as i64, last))?
    } else {
        let mut elements = match kind {
            MapKind::Set => fetch_elements(keyspace, &["smembers".into(), key_name])?,
            _ => fetch_elements(keyspace, &range_command(kind, key_name, 0, -1))?,
        };
        if options.skip_sorting {
            // A set has no inherent order. Redis guarantees bytewise order in scripts and for
            // `STORE`.
            keyspace.charge_steps(len * BYTEWISE_SORT_STEPS)?;
            elements.sort_unstable();
        } else {
            elements = sort_by_weight(keyspace, elements, options)?;
        }
        elements.drain(ranks).collect()
    };
    if options.is_descending {
        selected.reverse();
    }
    Ok(selected)
}

/// Builds a `ZRANGE` or `LRANGE` command. For a hash or stream, the `LRANGE` produces the
/// `WRONGTYPE` error.
fn range_command(kind: MapKind, key_name: Bytes, first: i64, last: i64) -> [Bytes; 4] {
    let command = if kind == MapKind::SortedSet { "zrange" } else { "lrange" };
    [command.into(), key_name, first.to_string().into(), last.to_string().into()]
}

/// Runs a command that replies with elements, and returns them.
fn fetch_elements(keyspace: &mut Keyspace<'_>, command: &[Bytes]) -> Result<Vec<Bytes>> {
    let (Reply::Set(items) | Reply::Array(items)) = keyspace.run_command(command)? else {
        return Err(CommandError::WRONG_TYPE);
    };
    let elements = items.into_iter().filter_map(|item| match item {
        Reply::Bulk(element) => Some(element),
        _ => None,
    });
    Ok(elements.collect())
}

/// An element with its weight. The derived ordering compares the fields in declaration order.
#[derive(PartialEq, PartialOrd)]
struct WeightedElement {
    /// The weight in a numerical sort, otherwise 0.
    numeric_weight: f64,
    /// The weight in an alphabetical sort.
    alpha_weight: Option<Bytes>,
    element: Bytes,
}

fn sort_by_weight(
    keyspace: &Keyspace<'_>,
    elements: Vec<Bytes>,
    options: &SortOptions,
) -> Result<Vec<Bytes>> {
    // Sorting takes about n * log2(n) comparisons, and two comparisons cost one step.
    let comparisons = elements.len() * (elements.len() + 1).ilog2() as usize;
    keyspace.charge_steps(comparisons / 2)?;

    // Each element needs a `WeightedElement` and then a slot in the result.
    keyspace.reserve_items(2 * elements.len())?;
    let pattern = options.weight_pattern.clone().unwrap_or(ELEMENT_PATTERN);
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = lookup_pattern(keyspace, &pattern, &element)?;
        if options.is_alphabetical {
            weighted.push(WeightedElement { numeric_weight: 0.0, alpha_weight: weight, element });
        } else {
            let numeric_weight = parse_weight(&weight.unwrap_or_default())?;
            weighted.push(WeightedElement { numeric_weight, alpha_weight: None, element });
        }
    }
    weighted
        .sort_unstable_by(|left, right| left.partial_cmp(right).expect("weights are never NaN"));
    Ok(weighted.into_iter().map(|item| item.element).collect())
}

fn parse_weight(text: &[u8]) -> Result<f64> {
    if text.is_empty() {
        return Ok(0.0);
    }
    let number = parse_double(text.trim_ascii_start());
    number.ok_or_else(|| CommandError::generic("One or more scores can't be converted into double"))
}

/// Looks up the value that a `BY` or `GET` pattern refers to for an element. For the element `7`:
///
/// - `#` is `7` itself.
/// - `weight_*` is the string in the key `weight_7`.
/// - `user_*->age` is the field `age` of the hash `user_7`.
fn lookup_pattern(
    keyspace: &Keyspace<'_>,
    pattern: &[u8],
    element: &Bytes,
) -> Result<Option<Bytes>> {
    if pattern == ELEMENT_PATTERN {
        return Ok(Some(element.clone()));
    }
    keyspace
        .charge_steps(PATTERN_STEPS + (pattern.len() + element.len()) / PATTERN_BYTES_PER_STEP)?;
    let Some(star_index) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let (key_suffix, hash_field) = split_at_arrow(&pattern[star_index + 1..]);
    let key_name = [&pattern[..star_index], element, key_suffix].concat();
    let Ok(key) = keyspace.database.to_store_key(&key_name.into()) else { return Ok(None) };

    let value = match (keyspace.get(&key)?, hash_field) {
        (Some(TypedValue::String(value)), None) => Some(value),
        (Some(TypedValue::Map(hash)), Some(field)) if hash.kind() == MapKind::Hash => {
            hashes::get_value(keyspace, hash, field)?
        }
        _ => None,
    };
    value.map(|value| keyspace.copy_bytes(value)).transpose()
}

/// Splits `text` at its first `->`. A trailing `->` names no field and is treated as literal text.
fn split_at_arrow(text: &[u8]) -> (&[u8], Option<&[u8]>) {
    let arrow_index = text.windows(ARROW.len() + 1).position(|window| window.starts_with(ARROW));
    match arrow_index {
        Some(start) => (&text[..start], Some(&text[start + ARROW.len()..])),
        None => (text, None),
    }
}
