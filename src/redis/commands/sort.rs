//! `SORT` and `SORT_RO`. They reach lists, sets and sorted sets through the commands of these types.

use bytes::Bytes;

use super::{hashes, shared};
use crate::kv::{MapKind, Typed};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, ONE, read, write};
use crate::redis::{Mistake, Reply, Words};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("sort", -2, ONE, |keys, words| sort(keys, words, true), (
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]",
        "Sorts a list, set or sorted set, and answers or stores the result.",
    )),
    read("sort_ro", -2, ONE, |keys, words| sort(keys, words, false), (
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]",
        "Sorts a list, set or sorted set, and answers the result.",
    )),
];

/// The pattern for the element itself.
const ITSELF: Bytes = Bytes::from_static(b"#");

#[derive(Default)]
struct Options {
    by: Option<Bytes>,
    is_unsorted: bool,
    is_descending: bool,
    is_alphabetical: bool,
    /// The offset and the count.
    limit: Option<(i64, i64)>,
    gets: Vec<Bytes>,
    /// The name of the destination.
    store: Option<Bytes>,
}

impl Options {
    fn read(words: &mut Words<'_>, may_store: bool) -> Result<Options> {
        let mut options = Options::default();
        while !words.is_empty() {
            match () {
                () if words.takes("ASC") => options.is_descending = false,
                () if words.takes("DESC") => options.is_descending = true,
                () if words.takes("ALPHA") => options.is_alphabetical = true,
                () if words.takes("GET") => options.gets.push(words.next()?),
                () if may_store && words.takes("STORE") => options.store = Some(words.next()?),
                () if words.len() > 2 && words.takes("LIMIT") => {
                    options.limit = Some((words.integer()?, words.integer()?));
                }
                () if words.takes("BY") => {
                    options.is_unsorted |= !options.by.insert(words.next()?).contains(&b'*');
                }
                () => return Err(Mistake::Syntax.into()),
            }
        }
        if options.gets.is_empty() {
            options.gets.push(ITSELF);
        }
        Ok(options)
    }

    fn sorted(&self, keys: &Keyspace<'_>, elements: Vec<Bytes>) -> Result<Vec<Bytes>> {
        keys.spend(elements.len() * (elements.len() + 1).ilog2() as usize / 2)?;
        let mut weighed = Vec::with_capacity(elements.len());
        for element in elements {
            let weight = look_up(keys, self.by.as_ref().unwrap_or(&ITSELF), &element)?;
            weighed.push(match weight {
                _ if self.is_alphabetical => (0.0, weight, element),
                Some(text) if !text.is_empty() => {
                    let error = Mistake::Other("One or more scores can't be converted into double");
                    (shared::double(text.trim_ascii_start()).ok_or(error)?, None, element)
                }
                _ => (0.0, None, element),
            });
        }
        weighed.sort_unstable_by(|a, b| a.partial_cmp(b).expect("no weight is NaN"));
        Ok(weighed.into_iter().map(|(_, _, element)| element).collect())
    }
}

/// What a pattern gives for an element, which takes the place of the first `*`: the string of that key, or
/// after `->` a field of its hash.
fn look_up(keys: &Keyspace<'_>, pattern: &[u8], element: &Bytes) -> Result<Option<Bytes>> {
    if pattern == ITSELF {
        return Ok(Some(element.clone()));
    }
    keys.spend(4 + (pattern.len() + element.len()) / 64)?;
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let rest = &pattern[star + 1..];
    let arrow = rest.windows(3).position(|bytes| bytes.starts_with(b"->"));
    let name = [&pattern[..star], element, &rest[..arrow.unwrap_or(rest.len())]].concat();
    let Ok(key) = keys.database.key(&name.into()) else { return Ok(None) };
    let value = match (keys.get(&key)?, arrow) {
        (Some(Typed::String(value)), None) => Some(value),
        (Some(Typed::Map(hash)), Some(at)) if hash.kind() == MapKind::Hash => {
            hashes::value_of(keys, hash, &rest[at + 2..])?
        }
        _ => None,
    };
    value.map(|value| keys.copy(value)).transpose()
}

/// Runs a command that answers elements.
fn elements(keys: &mut Keyspace<'_>, command: &[Bytes]) -> Result<Vec<Bytes>> {
    let (Reply::Set(items) | Reply::Array(items)) = keys.run(command)? else {
        return Err(Stop::WRONG_TYPE);
    };
    let bytes = |item| if let Reply::Bulk(bytes) = item { Some(bytes) } else { None };
    Ok(items.into_iter().filter_map(bytes).collect())
}

/// The elements that `LIMIT` chooses, in order.
fn chosen(keys: &mut Keyspace<'_>, name: Bytes, options: &Options) -> Result<Vec<Bytes>> {
    let (kind, len) = match keys.get(&keys.database.key(&name)?)? {
        Some(Typed::Map(map)) => (map.kind(), map.elements()),
        Some(_) => return Err(Stop::WRONG_TYPE),
        None => (MapKind::List, 0),
    };
    let (offset, count) = options.limit.unwrap_or((0, -1));
    let start = len.min(offset.try_into().unwrap_or(0));
    let end = start + (len - start).min(count.try_into().unwrap_or(usize::MAX));
    let ranks = if options.is_descending { len - end..len - start } else { start..end };
    let command = if kind == MapKind::SortedSet { "zrange" } else { "lrange" };
    let range = |first: i64, last: i64| {
        [command.into(), name.clone(), first.to_string().into(), last.to_string().into()]
    };
    let mut chosen = if options.is_unsorted && kind != MapKind::Set {
        // An empty range at the beginning ends with -1, which would mean the last element.
        let first = if ranks.is_empty() { len } else { ranks.start };
        elements(keys, &range(first as i64, ranks.end as i64 - 1))?
    } else {
        let mut all = match kind {
            MapKind::Set => elements(keys, &["smembers".into(), name])?,
            _ => elements(keys, &range(0, -1))?,
        };
        if options.is_unsorted {
            // Redis promises this order in scripts and for `STORE`.
            keys.spend(len * 8)?;
            all.sort_unstable();
        } else {
            all = options.sorted(keys, all)?;
        }
        all.drain(ranks).collect()
    };
    if options.is_descending {
        chosen.reverse();
    }
    Ok(chosen)
}

fn sort(keys: &mut Keyspace<'_>, words: &mut Words<'_>, may_store: bool) -> Result {
    let (name, options) = (words.next()?, Options::read(words, may_store)?);
    let mut values = Vec::new();
    for element in &chosen(keys, name, &options)? {
        for pattern in &options.gets {
            // Each one counts as a part of the reply, also if it is absent.
            let value = look_up(keys, pattern, element)?;
            let copy = keys.copy(value.as_deref().unwrap_or_default())?;
            values.push(value.and(Some(copy)));
        }
    }
    let Some(destination) = options.store else {
        return Ok(Reply::Array(
            values.into_iter().map(|it| it.map_or(Reply::Null, Reply::Bulk)).collect(),
        ));
    };
    keys.delete(&words.database().key(&destination)?)?;
    if values.is_empty() {
        return Ok(Reply::Integer(0));
    }
    let values = values.into_iter().map(Option::unwrap_or_default);
    keys.run(&["rpush".into(), destination].into_iter().chain(values).collect::<Vec<_>>())
}
