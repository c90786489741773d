//! Lua's patterns.
//!
//! Lua's own search can take time that grows exponentially with the pattern, and nothing can
//! interrupt it. This one has the same results, and asks now and then whether to go on.

use std::ops::Range;

/// After how many steps a search asks whether to go on.
const STEPS_PER_CHECK: usize = 4096;

/// The most repetitions, options and captures that follow each other, as in later versions of Lua.
const MAX_DEPTH: usize = 200;

/// The most captures of a pattern, as in Lua.
const MAX_CAPTURES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum BadPattern {
    #[error("malformed pattern (ends with '%')")]
    Escape,
    #[error("malformed pattern (missing ']')")]
    Set,
    #[error("missing '[' after '%f' in pattern")]
    Frontier,
    #[error("unbalanced pattern")]
    Balance,
    #[error("invalid pattern capture")]
    Close,
    #[error("invalid capture index")]
    Index,
    #[error("unfinished capture")]
    Unfinished,
    #[error("too many captures")]
    Captures,
    #[error("pattern too complex")]
    TooComplex,
    #[error("the search takes too long")]
    Late,
}

/// A part of the text that a pattern has captured.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Capture {
    Text(Range<usize>),
    /// Where it was, for the empty capture `()`.
    Position(usize),
    /// Its closing parenthesis wasn't reached. It began here.
    Open(usize),
}

/// Where a pattern was found.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Found {
    pub(super) place: Range<usize>,
    pub(super) captures: Vec<Capture>,
}

/// A pattern without the `^` at its beginning, and whether it had one.
pub(super) fn split_anchor(pattern: &[u8]) -> (&[u8], bool) {
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

/// Finds the first place in the text, from `start` on, that fits the pattern. If it is anchored, only
/// `start` itself counts.
pub(super) fn search(
    text: &[u8],
    (pattern, is_anchored): (&[u8], bool),
    start: usize,
    is_late: &dyn Fn() -> bool,
) -> Result<Option<Found>, BadPattern> {
    let last = if is_anchored { start } else { text.len() };
    let mut search = Search { text, pattern, is_late, captures: Vec::new(), steps: 0, depth: 0 };
    for start in start..=last {
        search.captures.clear();
        if let Some(end) = search.fit(start, 0)? {
            if search.captures.iter().any(|capture| matches!(capture, Capture::Open(_))) {
                return Err(BadPattern::Unfinished);
            }
            return Ok(Some(Found { place: start..end, captures: search.captures }));
        }
    }
    Ok(None)
}

struct Search<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    is_late: &'a dyn Fn() -> bool,
    captures: Vec<Capture>,
    steps: usize,
    depth: usize,
}

/// Where the text fits the pattern up to; `None` if it doesn't fit.
type End = Result<Option<usize>, BadPattern>;

impl Search<'_> {
    /// Compares the text from `at` on with the pattern from `item` on.
    fn fit(&mut self, at: usize, item: usize) -> End {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(BadPattern::TooComplex);
        }
        let end = self.fit_items(at, item)?;
        self.depth -= 1;
        Ok(end)
    }

    fn fit_items(&mut self, mut at: usize, mut item: usize) -> End {
        loop {
            self.count(1)?;
            match self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', ..] => return self.open(Capture::Position(at), at, item + 2),
                [b'(', ..] => return self.open(Capture::Open(at), at, item + 1),
                [b')', ..] => return self.close(at, item + 1),
                [b'%', b'b', ref ends @ ..] => {
                    let &[open, close, ..] = ends else { return Err(BadPattern::Balance) };
                    let Some(end) = self.balanced(at, open, close)? else { return Ok(None) };
                    (at, item) = (end, item + 4);
                }
                [b'%', b'f', ref set @ ..] => {
                    if set.first() != Some(&b'[') {
                        return Err(BadPattern::Frontier);
                    }
                    let next = self.item_end(item + 2)?;
                    self.count(next - item)?;
                    let is_in = |byte: Option<&u8>| {
                        is_in_set(*byte.unwrap_or(&0), &self.pattern[item + 3..next - 1])
                    };
                    let before = at.checked_sub(1).and_then(|before| self.text.get(before));
                    if is_in(before) || !is_in(self.text.get(at)) {
                        return Ok(None);
                    }
                    item = next;
                }
                [b'%', digit @ b'0'..=b'9', ..] => {
                    let Some(end) = self.repeated(at, digit)? else { return Ok(None) };
                    (at, item) = (end, item + 2);
                }
                _ => {
                    let next = self.item_end(item)?;
                    let fits = self.fits_one(at, item..next)?;
                    match self.pattern.get(next) {
                        Some(b'*') => return self.longest(at, item..next),
                        Some(b'+') if fits => return self.longest(at + 1, item..next),
                        Some(b'-') => return self.shortest(at, item..next),
                        Some(b'?') => {
                            if fits && let Some(end) = self.fit(at + 1, next + 1)? {
                                return Ok(Some(end));
                            }
                            item = next + 1;
                        }
                        _ if !fits => return Ok(None),
                        _ => (at, item) = (at + 1, next),
                    }
                }
            }
        }
    }

    fn count(&mut self, steps: usize) -> Result<(), BadPattern> {
        self.steps += steps;
        if self.steps >= STEPS_PER_CHECK {
            self.steps = 0;
            if (self.is_late)() {
                return Err(BadPattern::Late);
            }
        }
        Ok(())
    }

    /// Where the item of the pattern that begins here ends: a character, a class or a set.
    fn item_end(&self, item: usize) -> Result<usize, BadPattern> {
        match self.pattern[item..] {
            [b'%'] => Err(BadPattern::Escape),
            [b'%', ..] => Ok(item + 2),
            [b'[', ref set @ ..] => {
                let mut at = usize::from(set.first() == Some(&b'^'));
                // The first character belongs to the set, also if it is a bracket.
                loop {
                    at += match set.get(at) {
                        None => return Err(BadPattern::Set),
                        Some(b'%') if at + 1 < set.len() => 2,
                        Some(_) => 1,
                    };
                    if set.get(at) == Some(&b']') {
                        return Ok(item + at + 2);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    /// Whether the character at this place fits an item.
    fn fits_one(&mut self, at: usize, item: Range<usize>) -> Result<bool, BadPattern> {
        // A set can be as long as any string.
        self.count(item.len())?;
        let Some(&byte) = self.text.get(at) else { return Ok(false) };
        Ok(match &self.pattern[item] {
            [b'.'] => true,
            [b'%', class] => is_in_class(byte, *class),
            [b'[', set @ .., b']'] => is_in_set(byte, set),
            item => item == [byte],
        })
    }

    /// As many repetitions of the item as possible, such that the rest fits too.
    fn longest(&mut self, at: usize, item: Range<usize>) -> End {
        let mut end = at;
        while self.fits_one(end, item.clone())? {
            end += 1;
        }
        for end in (at..=end).rev() {
            if let Some(end) = self.fit(end, item.end + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// As few repetitions of the item as possible, such that the rest fits too.
    fn shortest(&mut self, mut at: usize, item: Range<usize>) -> End {
        loop {
            if let Some(end) = self.fit(at, item.end + 1)? {
                return Ok(Some(end));
            }
            if !self.fits_one(at, item.clone())? {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, item: usize) -> End {
        if self.captures.len() == MAX_CAPTURES {
            return Err(BadPattern::Captures);
        }
        self.captures.push(capture);
        let end = self.fit(at, item)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, item: usize) -> End {
        let last = |capture: &Capture| matches!(capture, Capture::Open(_));
        let number = self.captures.iter().rposition(last).ok_or(BadPattern::Close)?;
        let open = self.captures[number].clone();
        if let Capture::Open(start) = open {
            self.captures[number] = Capture::Text(start..at);
        }
        let end = self.fit(at, item)?;
        if end.is_none() {
            self.captures[number] = open;
        }
        Ok(end)
    }

    /// The end of a text between these two characters, in which they are balanced.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> End {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (length, byte) in self.text[at..].iter().enumerate().skip(1) {
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    self.count(length)?;
                    return Ok(Some(at + length + 1));
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        self.count(self.text.len() - at)?;
        Ok(None)
    }

    /// The end of what equals an earlier capture.
    fn repeated(&mut self, at: usize, digit: u8) -> End {
        let number = usize::from(digit).checked_sub(usize::from(b'1'));
        match number.and_then(|number| self.captures.get(number)) {
            Some(Capture::Text(range)) => {
                let (text, length) = (self.text, range.len());
                let is_equal = text[at..].starts_with(&text[range.clone()]);
                self.count(length)?;
                Ok(is_equal.then_some(at + length))
            }
            // A position has no text.
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(BadPattern::Index),
        }
    }
}

/// Whether a character is in a set: what is between the brackets.
fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let (is_negated, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        set => (false, set),
    };
    while !rest.is_empty() {
        let (is_in, next) = match rest {
            [b'%', class, next @ ..] => (is_in_class(byte, *class), next),
            [first, b'-', last, next @ ..] => ((*first..=*last).contains(&byte), next),
            [single, next @ ..] => (*single == byte, next),
            [] => break,
        };
        if is_in {
            return !is_negated;
        }
        rest = next;
    }
    is_negated
}

/// Whether a character is in a class such as `%a`. An upper case letter stands for the others.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use mlua::{Function, Lua, MultiValue};
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;

    use super::*;

    /// What Lua's own `string.find` returns: the ends and the captures, or `None` for an error.
    fn by_lua(find: &Function, text: &str, pattern: &str) -> Option<Vec<String>> {
        let found: MultiValue = find.call((text, pattern)).ok()?;
        Some(found.iter().map(|value| value.to_string().unwrap()).collect())
    }

    fn by_search(text: &str, pattern: &str) -> Option<Vec<String>> {
        let found = search(text.as_bytes(), split_anchor(pattern.as_bytes()), 0, &|| false).ok()?;
        let Some(Found { place, captures }) = found else { return Some(vec!["nil".into()]) };
        let captures = captures.into_iter().map(|capture| match capture {
            Capture::Text(range) => text[range].to_owned(),
            Capture::Position(at) | Capture::Open(at) => (at + 1).to_string(),
        });
        let ends = [(place.start + 1).to_string(), place.end.to_string()];
        Some(ends.into_iter().chain(captures).collect())
    }

    /// Random patterns, most of them valid.
    const PATTERNS: &str =
        r"([ab1.]|%[abdswADfb1-2%.()]|\[\^?[]ab1%d-]{0,4}\]|[()*+?^$\[\]-]){0,7}";

    #[test]
    fn matches_are_those_of_lua() {
        let lua = Lua::new();
        let find: Function = lua.load("string.find").eval().unwrap();
        let mut runner = TestRunner::new(ProptestConfig::with_cases(20_000));
        let compare = |(text, pattern): (String, String)| {
            // Without any of these, Lua searches for the text itself.
            if pattern.contains(['^', '$', '*', '+', '?', '.', '(', '[', '%', '-']) {
                prop_assert_eq!(by_search(&text, &pattern), by_lua(&find, &text, &pattern));
            }
            Ok(())
        };
        runner.run(&("[ab1 (.)]{0,8}", PATTERNS), compare).unwrap();
    }
}
