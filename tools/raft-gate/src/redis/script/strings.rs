//! The functions of Lua's string library that search. `prelude.lua` makes `gmatch` of `captures`, and
//! `gsub` of `replace`, or of `captures` and `splice`, so that no function of the script is called from here.

use std::ops::Range;
use std::rc::Rc;

use memchr::memmem;
use mlua::{Error, IntoLua, Lua, LuaString, MultiValue, Result, Table, Value};

use super::limits::{Limit, MAX_MEMORY};
use super::patterns::{self, BadPattern, Capture, Found, split_anchor};
use super::state::State;

/// The longest result of `gsub`. It is in memory twice when it is given to Lua.
const MAX_REPLACED_BYTES: usize = MAX_MEMORY / 2;

/// A text, a pattern, where the search begins, and whether the pattern is plain text.
type Arguments = (LuaString, LuaString, Option<f64>, bool);

/// The ends of a match, as `captures` gives them to `splice`.
type Ends = [[u8; size_of::<usize>()]; 2];

pub(super) fn add_to(native: &Table, lua: &Lua, state: &Rc<State>) -> Result<()> {
    native.set("find", state.function(lua, find)?)?;
    native.set("match", state.function(lua, first_match)?)?;
    let replace = |lua: &Lua, state: &State, (text, pattern, with, most): (_, _, LuaString, _)| {
        replace(&Matches { lua, state, text, pattern, from: None, most }, &with.as_bytes())
    };
    native.set("replace", state.function(lua, replace)?)?;
    let captures = |lua: &Lua, state: &State, (text, pattern, from, most)| {
        captures(&Matches { lua, state, text, pattern, from, most })
    };
    native.set("captures", state.function(lua, captures)?)?;
    native.set("splice", state.function(lua, splice)?)
}

/// `string.match`.
fn first_match(lua: &Lua, state: &State, arguments: Arguments) -> Result<MultiValue> {
    let (text, pattern, start, _) = arguments;
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let found = search(lua, &text, split_anchor(&pattern), place(start, text.len()), state)?;
    found.map_or_else(|| Ok(nil()), |found| values(lua, &text, &or_whole(found)))
}

/// `string.find`.
fn find(lua: &Lua, state: &State, arguments: Arguments) -> Result<MultiValue> {
    let (text, pattern, start, is_plain) = arguments;
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let start = place(start, text.len());
    let is_special = |byte: &u8| b"^$*+?.([%-".contains(byte);
    if is_plain || !pattern.iter().any(is_special) {
        return match memmem::find(&text[start..], &pattern) {
            Some(at) => with_ends(lua, start + at..start + at + pattern.len(), MultiValue::new()),
            None => Ok(nil()),
        };
    }
    match search(lua, &text, split_anchor(&pattern), start, state)? {
        Some(Found { place, captures }) => with_ends(lua, place, values(lua, &text, &captures)?),
        None => Ok(nil()),
    }
}

fn search(
    lua: &Lua,
    text: &[u8],
    pattern: (&[u8], bool),
    start: usize,
    state: &State,
) -> Result<Option<Found>> {
    patterns::search(text, pattern, start, &|| state.check(lua).is_err()).map_err(|bad| match bad {
        BadPattern::TooComplex => Limit::Pattern.into(),
        bad => Error::runtime(bad),
    })
}

/// The captures of a match. If the pattern has none, the whole match is one.
fn or_whole(found: Found) -> Vec<Capture> {
    if found.captures.is_empty() { vec![Capture::Text(found.place)] } else { found.captures }
}

/// Where the search goes on after a match.
fn after(place: &Range<usize>) -> usize {
    place.end + usize::from(place.is_empty())
}

/// The matches that `gsub` replaces, or the next ones of `gmatch`.
struct Matches<'a> {
    lua: &'a Lua,
    state: &'a State,
    text: LuaString,
    pattern: LuaString,
    /// Where `gmatch` goes on. For it, `^` is no anchor.
    from: Option<usize>,
    most: Option<f64>,
}

impl Matches<'_> {
    /// Returns how many they are, and where the search would go on.
    fn for_each(&self, mut visit: impl FnMut(Found) -> Result<()>) -> Result<(usize, usize)> {
        let (text, pattern) = (self.text.as_bytes(), self.pattern.as_bytes());
        let pattern @ (_, is_anchored) =
            self.from.map_or(split_anchor(&pattern), |_| (&pattern, false));
        let most = self.most.map_or(usize::MAX, |most| most as usize);
        let most = if is_anchored { most.min(1) } else { most };
        let (mut count, mut start) = (0, self.from.unwrap_or(0));
        while count < most
            && let Some(found) = search(self.lua, &text, pattern, start, self.state)?
        {
            self.state.check(self.lua)?;
            (count, start) = (count + 1, after(&found.place));
            visit(found)?;
        }
        Ok((count, start))
    }
}

/// `string.gsub` with a string as replacement.
fn replace(matches: &Matches<'_>, template: &[u8]) -> Result<(LuaString, usize)> {
    let (text, mut result, mut copied) = (matches.text.as_bytes(), Vec::new(), 0);
    let (count, _) = matches.for_each(|found| {
        append(&text[copied..found.place.start], &mut result)?;
        copied = found.place.end;
        expand(template, &text, &found, &mut result)
    })?;
    append(&text[copied..], &mut result)?;
    Ok((matches.lua.create_string(result)?, count))
}

/// The captures of all matches in one list, how many matches there are, how many captures each has, the
/// [`Ends`] of all matches, and where the search would go on.
fn captures(matches: &Matches<'_>) -> Result<(Table, usize, usize, LuaString, usize)> {
    let (lua, text) = (matches.lua, matches.text.as_bytes());
    let (list, mut length, mut ends) = (lua.create_table()?, 0, Vec::<Ends>::new());
    // With a limit, `mlua` makes a protected call for each value, which takes longer than the search.
    let limit = lua.set_memory_limit(0)?;
    let count = matches.for_each(|found| {
        ends.push([found.place.start.to_ne_bytes(), found.place.end.to_ne_bytes()]);
        or_whole(found).iter().try_for_each(|capture| {
            length += 1;
            list.raw_set(length, value(lua, &text, capture)?)?;
            if lua.used_memory() > limit { Err(Limit::Memory.into()) } else { Ok(()) }
        })
    });
    lua.set_memory_limit(limit)?;
    let (count, next) = count?;
    let ends = lua.create_string(ends.as_flattened().as_flattened())?;
    Ok((list, count, length / count.max(1), ends, next))
}

/// Replaces the matches that have these [`Ends`] with the values of a list.
fn splice(
    lua: &Lua,
    state: &State,
    (text, ends, list): (LuaString, LuaString, Table),
) -> Result<LuaString> {
    let (text, ends) = (text.as_bytes(), ends.as_bytes());
    let ends: &[Ends] = ends.as_chunks().0.as_chunks().0;
    let (mut result, mut copied) = (Vec::new(), 0);
    for (at, ends) in ends.iter().enumerate() {
        state.check(lua)?;
        let value = match list.raw_get(at + 1)? {
            Value::Nil | Value::Boolean(false) => continue,
            value => value,
        };
        let kind = value.type_name();
        let invalid = || Error::runtime(format_args!("invalid replacement value (a {kind})"));
        let value = lua.coerce_string(value)?.ok_or_else(invalid)?;
        let [start, end] = ends.map(usize::from_ne_bytes);
        append(&text[copied..start], &mut result)?;
        append(&value.as_bytes(), &mut result)?;
        copied = end;
    }
    append(&text[copied..], &mut result)?;
    lua.create_string(result)
}

/// Appends what replaces a match: a text in which `%0` stands for the whole match, and `%1` for a capture.
fn expand(mut template: &[u8], text: &[u8], found: &Found, result: &mut Vec<u8>) -> Result<()> {
    while let Some(at) = template.iter().position(|byte| *byte == b'%') {
        append(&template[..at], result)?;
        // After a `%` at the end, Lua reads the zero that ends its strings.
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => append(&text[found.place.clone()], result)?,
            b'1' if found.captures.is_empty() => append(&text[found.place.clone()], result)?,
            digit @ b'1'..=b'9' => match found.captures.get(usize::from(digit - b'1')) {
                Some(Capture::Text(range)) => append(&text[range.clone()], result)?,
                Some(Capture::Position(at)) => append((at + 1).to_string().as_bytes(), result)?,
                _ => return Err(Error::runtime(BadPattern::Index)),
            },
            byte => result.push(byte),
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    append(template, result)
}

fn append(part: &[u8], result: &mut Vec<u8>) -> Result<()> {
    if result.len() + part.len() > MAX_REPLACED_BYTES {
        return Err(Limit::Text.into());
    }
    result.extend_from_slice(part);
    Ok(())
}

/// Where a search begins. Lua counts from 1, or with negative numbers from the end.
fn place(start: Option<f64>, length: usize) -> usize {
    match start.unwrap_or(1.0) as i64 {
        start @ 1.. => (start - 1).min(length as i64) as usize,
        0 => 0,
        start => length.saturating_sub(start.unsigned_abs() as usize),
    }
}

fn nil() -> MultiValue {
    MultiValue::from_vec(vec![Value::Nil])
}

/// The first and the last character of a place, as Lua counts them, and then the captures.
fn with_ends(lua: &Lua, place: Range<usize>, captures: MultiValue) -> Result<MultiValue> {
    let ends = [(place.start + 1).into_lua(lua)?, place.end.into_lua(lua)?];
    Ok(ends.into_iter().chain(captures).collect())
}

fn values(lua: &Lua, text: &[u8], captures: &[Capture]) -> Result<MultiValue> {
    captures.iter().map(|capture| value(lua, text, capture)).collect()
}

fn value(lua: &Lua, text: &[u8], capture: &Capture) -> Result<Value> {
    match capture {
        Capture::Text(range) => lua.create_string(&text[range.clone()]).map(Value::String),
        Capture::Position(at) | Capture::Open(at) => (at + 1).into_lua(lua),
    }
}
