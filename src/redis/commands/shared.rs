//! What the commands of several types have in common.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::kv::{Map, MapKind};
use crate::model::Hash128;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words, integer};

/// The length of the hash before a name.
const HASH_BYTES: usize = 3;

/// Up to so many names are answered in order, and are one page of a scan whatever `COUNT` says. Redis does
/// the like, and programs have come to rely on it.
const SMALL: usize = 128;

/// The field for a name in a hash or set: `prefix`, three bytes of the name's hash, and the name. That hash
/// is the cursor of a scan, so a cursor needs no state, and works in scripts and at every gate.
pub(super) fn hashed(prefix: &[u8], name: &[u8]) -> Vec<u8> {
    [prefix, &Hash128::new().bytes(name).finish().to_le_bytes()[..HASH_BYTES], name].concat()
}

/// The name in a field that [`hashed`] has made with this prefix.
pub(in crate::redis) fn unhashed<'a>(prefix: &[u8], field: &'a [u8]) -> &'a [u8] {
    &field[prefix.len() + HASH_BYTES..]
}

/// Counts the work of searching a map for a field.
pub(super) fn search(keys: &Keyspace<'_>, field: &[u8]) -> Result<()> {
    keys.spend(3)?;
    keys.visit(field.len())
}

/// The field for a name in a hash or set, which is about to be searched for.
pub(super) fn field_of(keys: &Keyspace<'_>, name: &[u8]) -> Result<Vec<u8>> {
    search(keys, name).map(|()| hashed(b"", name))
}

/// Sorts names with their values if they are few: by number if all are integers.
fn put_in_order(entries: &mut [(&[u8], &[u8])]) {
    if entries.len() <= SMALL {
        let are_numbers = entries.iter().all(|(name, _)| integer(name).is_some());
        entries.sort_by_cached_key(|(name, _)| (are_numbers.then(|| integer(name)), *name));
    }
}

/// What `each` makes of the names and values of these fields of a hash or set.
pub(super) fn listed<'a, T>(
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    each: impl Fn(&'a [u8], &'a [u8]) -> Result<T>,
) -> Result<Vec<T>> {
    let mut entries = fields.map(|(field, value)| (unhashed(b"", field), value));
    let mut first: Vec<_> = entries.by_ref().take(SMALL + 1).collect();
    put_in_order(&mut first);
    first.into_iter().chain(entries).map(|(name, value)| each(name, value)).collect()
}

/// The same for random fields, as [`random_positions`] chooses them.
pub(super) fn sampled<'a, T>(
    keys: &Keyspace<'_>,
    map: Map<'a>,
    count: i64,
    each: impl Fn(&'a [u8], &'a [u8]) -> Result<T>,
) -> Result<Vec<T>> {
    if count >= map.len() as i64 {
        return listed(map.iter(), each);
    }
    let fields = random_positions(keys, map.len(), count)?.into_iter().filter_map(|at| map.nth(at));
    fields.map(|(field, value)| each(unhashed(b"", field), value)).collect()
}

/// `SRANDMEMBER`, and `HRANDFIELD` without values.
pub(super) fn random_names(keys: &Keyspace<'_>, words: &mut Words<'_>, kind: MapKind) -> Result {
    let key = words.key()?;
    let count = match words.len() {
        0 => None,
        1 => Some(random_count(words)?),
        _ => return Err(Mistake::Syntax.into()),
    };
    let mut names =
        sampled(keys, keys.map(&key, kind)?, count.unwrap_or(1), |name, _| keys.bulk(name))?;
    Ok(if count.is_some() { Reply::Array(names) } else { names.pop().unwrap_or(Reply::Null) })
}

/// `HDEL` and `SREM`.
pub(super) fn remove_names(
    keys: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    kind: MapKind,
) -> Result {
    let (key, mut removed) = (words.key()?, 0);
    for name in words.rest() {
        removed += i64::from(keys.remove_field(&key, kind, &field_of(keys, name)?)?);
    }
    Ok(Reply::Integer(removed))
}

/// The positions from `start` to `end`, both included, among `len`. Negative ones count from the end.
pub(super) fn positions(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let start = if start < 0 { start + len } else { start }.clamp(0, len);
    let end = if end < 0 { end + len } else { end }.clamp(-1, len - 1) + 1;
    start as usize..end.max(start) as usize
}

/// Reads a number as Redis does: what `strtod` takes whole, but no NaN, and none out of range.
pub(in crate::redis) fn double(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text).ok()?;
    let number: f64 = text.parse().ok()?;
    let digits = text.split(['e', 'E']).next()?;
    let has_digits = digits.bytes().any(|byte| (b'1'..=b'9').contains(&byte));
    let is_lost = has_digits && (number.is_infinite() || number == 0.0);
    (!number.is_nan() && !is_lost).then_some(number)
}

/// Reads the seconds for which a command waits. `None` is for ever.
pub(super) fn timeout(word: &[u8]) -> Result<Option<Duration>> {
    let seconds = double(word).ok_or(Mistake::Other("timeout is not a float or out of range"))?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err(Stop::error("timeout is negative")),
        9e18.. => Err(Stop::error("timeout is out of range")),
        0.0 => Ok(None),
        milliseconds => Ok(Some(Duration::from_millis(milliseconds as u64))),
    }
}

/// Reads the number after `COUNT` of a scan.
pub(super) fn scan_count(words: &mut Words<'_>) -> Result<usize> {
    let count = usize::try_from(words.integer()?).ok().filter(|count| *count > 0);
    Ok(count.ok_or(Mistake::Syntax)?)
}

/// `HSCAN`, `SSCAN` and `ZSCAN`, after their key.
pub(super) struct Scan {
    cursor: u64,
    pattern: Option<Bytes>,
    count: usize,
}

impl Scan {
    /// Reads the key, the cursor and the options. Redis ignores the options if the key is absent.
    pub(super) fn begin<'a>(
        keys: &'a Keyspace<'_>,
        words: &mut Words<'_>,
        kind: MapKind,
        other: impl FnMut(&mut Words<'_>) -> bool,
    ) -> Result<(Scan, Map<'a>)> {
        let key = words.key()?;
        let plain = Scan::read(&mut Words::new(&words.rest()[..1], words.database()), |_| false)?;
        let map = keys.map(&key, kind)?;
        Ok((if map.is_empty() { plain } else { Scan::read(words, other)? }, map))
    }

    /// Reads the cursor and the options. `other` takes an option that only this command has.
    fn read(words: &mut Words<'_>, mut other: impl FnMut(&mut Words<'_>) -> bool) -> Result<Scan> {
        let cursor = str::from_utf8(&words.next()?).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or(Mistake::Other("invalid cursor"))?;
        let mut scan = Scan { cursor, pattern: None, count: 10 };
        while !words.is_empty() {
            if words.takes("MATCH") {
                scan.pattern = Some(words.next()?);
            } else if words.takes("COUNT") {
                scan.count = scan_count(words)?;
            } else if !other(words) {
                return Err(Mistake::Syntax.into());
            }
        }
        Ok(scan)
    }

    /// The next page of the fields that [`hashed`] has made with this prefix. `add` appends the replies
    /// for a name and its value.
    pub(super) fn page(
        &self,
        keys: &Keyspace<'_>,
        map: Map<'_>,
        prefix: &[u8],
        add: impl Fn(&[u8], &[u8], &mut Vec<Reply>) -> Result<()>,
    ) -> Result {
        let all = map.with_prefix(prefix);
        let count = if all.len() <= SMALL { usize::MAX } else { self.count };
        let hash = |field: &[u8]| {
            field[prefix.len()..][..HASH_BYTES].iter().fold(0, |all, it| all << 8 | u64::from(*it))
        };
        let start = match self.cursor.to_be_bytes().split_at(8 - HASH_BYTES) {
            ([0, 0, 0, 0, 0], low) => map.rank(&[prefix, low].concat()),
            _ => all.end,
        };
        let (mut found, mut next, mut last) = (Vec::new(), 0, 0);
        for (visited, (field, value)) in map.range(start..all.end).enumerate() {
            // Names with the same hash are on the same page.
            if visited >= count && hash(field) != last {
                next = hash(field);
                break;
            }
            last = hash(field);
            let name = unhashed(prefix, field);
            if self.pattern.as_ref().map_or(Ok(true), |pattern| keys.matches(pattern, name))? {
                keys.spend(1)?;
                found.push((name, value));
            }
        }
        put_in_order(&mut found);
        let mut items = Vec::new();
        found.into_iter().try_for_each(|(name, value)| add(name, value, &mut items))?;
        Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(items)]))
    }
}

/// Reads the count of `SRANDMEMBER` and its kin.
pub(super) fn random_count(words: &mut Words<'_>) -> Result<i64> {
    match words.integer()? {
        i64::MIN => Err(Stop::error(format_args!(
            "value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        ))),
        count => Ok(count),
    }
}

/// Random positions below `len`: `count` different ones at most, or if it is negative, so many in any case.
pub(super) fn random_positions(keys: &Keyspace<'_>, len: usize, count: i64) -> Result<Vec<usize>> {
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if len == 0 || count >= 0 && wanted >= len {
        keys.spend(len)?;
        return Ok((0..len).collect());
    }
    keys.spend(wanted.saturating_mul(4))?;
    if count < 0 {
        return Ok((0..wanted).map(|_| keys.random_below(len)).collect());
    }
    // Floyd's algorithm.
    let mut chosen = std::collections::BTreeSet::new();
    for last in len - wanted..len {
        if !chosen.insert(keys.random_below(last + 1)) {
            chosen.insert(last);
        }
    }
    Ok(chosen.into_iter().collect())
}
