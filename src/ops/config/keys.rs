//! The kinds of keys: how their values are parsed, shown and described.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::suggest::nearest;
use super::values;

const PAGE_BYTES: u64 = 4096;

/// One key of a section whose values are stored in a `T`.
pub(super) struct Key<T> {
    pub(super) name: &'static str,
    /// The default, as it would be written in the file.
    pub(super) default: Fallback,
    pub(super) kind: Kind<T>,
    /// What the key means, in Markdown.
    pub(super) doc: &'static str,
}

/// What applies if a key isn't given.
#[derive(Clone, Copy)]
pub(super) enum Fallback {
    /// This text, as if it were in the file.
    Text(&'static str),
    /// No value; the text says what that means.
    Absent(&'static str),
    /// A mistake: the key must be given.
    Required,
}

/// How a value in the file becomes a field of a `T`.
pub(super) enum Kind<T> {
    Switch(fn(&mut T) -> &mut bool),
    Count(fn(&mut T) -> &mut u64, RangeInclusive<u64>),
    Duration(fn(&mut T) -> &mut Duration, RangeInclusive<Duration>),
    /// Bytes.
    Size(fn(&mut T) -> &mut u64, RangeInclusive<u64>),
    /// Bytes that fill whole pages.
    Pages(fn(&mut T) -> &mut u64, RangeInclusive<u64>),
    Directory(fn(&mut T) -> &mut PathBuf),
    File(fn(&mut T) -> &mut Option<PathBuf>),
    /// One of several words; functions get its position.
    Choice {
        words: &'static [&'static str],
        store: fn(&mut T, usize),
        show: fn(&T) -> usize,
    },
    Text {
        /// What is allowed, as the reference shows it.
        allowed: &'static str,
        /// Stores the value, or returns what is allowed.
        store: fn(&mut T, &str) -> Result<(), String>,
        /// The value as text; `None` if the key isn't given.
        show: fn(&T) -> Option<String>,
    },
}

impl<T: Clone> Key<T> {
    /// Parses `text` and stores the value. On an error, it returns what is allowed and changes
    /// nothing.
    pub(super) fn store(&self, target: &mut T, text: &str) -> Result<(), String> {
        match &self.kind {
            Kind::Switch(field) => {
                *field(target) = values::parse_switch(text).ok_or_else(|| self.must_be())?;
            }
            Kind::Count(field, range) => {
                *field(target) = self.within(range, values::parse_count(text))?
            }
            Kind::Duration(field, range) => {
                *field(target) = self.within(range, values::parse_duration(text))?
            }
            Kind::Size(field, range) => {
                *field(target) = self.within(range, values::parse_size(text))?
            }
            Kind::Pages(field, range) => {
                let size = values::parse_size(text).filter(|size| size.is_multiple_of(PAGE_BYTES));
                *field(target) = self.within(range, size)?;
            }
            Kind::Directory(field) => *field(target) = values::parse_directory(text)?,
            Kind::File(field) => *field(target) = Some(values::parse_file(text)?),
            Kind::Choice { words, store, .. } => {
                let found = words.iter().position(|word| word.eq_ignore_ascii_case(text));
                store(target, found.ok_or_else(|| self.must_be_word(text, words))?);
            }
            Kind::Text { store, .. } => store(target, text)?,
        }
        Ok(())
    }

    /// The value as it would be written in the file, if there is one.
    pub(super) fn show(&self, from: &T) -> Option<String> {
        // The field functions need a mutable borrow, even for reading.
        let mut copy = from.clone();
        Some(match &self.kind {
            Kind::Switch(field) => values::show_switch(*field(&mut copy)),
            Kind::Count(field, _) => field(&mut copy).to_string(),
            Kind::Duration(field, _) => values::show_duration(*field(&mut copy)),
            Kind::Size(field, _) | Kind::Pages(field, _) => values::show_size(*field(&mut copy)),
            Kind::Directory(field) => field(&mut copy).display().to_string(),
            Kind::File(field) => field(&mut copy).as_ref()?.display().to_string(),
            Kind::Choice { words, show, .. } => words[show(from)].to_owned(),
            Kind::Text { show, .. } => return show(from),
        })
    }

    fn within<V: PartialOrd>(
        &self,
        range: &RangeInclusive<V>,
        value: Option<V>,
    ) -> Result<V, String> {
        value.filter(|value| range.contains(value)).ok_or_else(|| self.must_be())
    }

    fn must_be(&self) -> String {
        let example = match self.kind {
            Kind::Duration(..) => ", such as 150ms, 2s or 5m; a bare number is milliseconds",
            Kind::Size(..) | Kind::Pages(..) => ", such as 64MiB; a bare number is bytes",
            _ => "",
        };
        format!("must be {}{example}", self.kind)
    }

    fn must_be_word(&self, text: &str, words: &[&'static str]) -> String {
        let hint = nearest(text, words.iter().copied())
            .map(|word| format!("; did you mean \"{word}\"?"))
            .unwrap_or_default();
        format!("{}{hint}", self.must_be())
    }
}

/// Writes what is allowed.
impl<T> fmt::Display for Kind<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Switch(_) => f.write_str("True or False (or yes, no, on, off, 1, 0)"),
            Kind::Count(_, range) => write!(f, "{}..{}", range.start(), range.end()),
            Kind::Duration(_, range) => {
                write!(f, "a duration of {}", shown(range, values::show_duration))
            }
            Kind::Size(_, range) => write!(f, "a size of {}", shown(range, values::show_size)),
            Kind::Pages(_, range) => {
                let page = values::show_size(PAGE_BYTES);
                write!(f, "a size of {}, a multiple of {page}", shown(range, values::show_size))
            }
            Kind::Directory(_) => f.write_str("the path of a directory"),
            Kind::File(_) => f.write_str("the path of a file"),
            Kind::Choice { words, .. } => f.write_str(&words.join(" or ")),
            Kind::Text { allowed, .. } => f.write_str(allowed),
        }
    }
}

pub(super) fn shown<V: Copy>(range: &RangeInclusive<V>, show: fn(V) -> String) -> String {
    format!("{}..{}", show(*range.start()), show(*range.end()))
}
