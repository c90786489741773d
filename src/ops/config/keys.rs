//! The definition of a configuration key: how its value is parsed, formatted and described.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::suggest::closest_match;
use super::values;

const PAGE_BYTES: u64 = 4096;

pub(super) const SWITCH_VALUES: &str = "True or False (or yes, no, on, off, 1, 0)";

/// Below `default / divisor`, a bare number would be closer to the default if it meant seconds, or
/// MiB. Each divisor is about the square root of the ratio of the two units.
const TINY_DURATION_DIVISOR: u32 = 30;
const TINY_SIZE_DIVISOR: u64 = 1024;

/// The definition of one key in a section whose values are stored in a `T`.
pub(super) struct KeySpec<T> {
    pub(super) name: &'static str,
    /// The default, as it would be written in the file.
    pub(super) default: KeyDefault,
    pub(super) kind: ValueKind<T>,
    /// The key's documentation, in Markdown.
    pub(super) doc: &'static str,
}

/// The behaviour when a key isn't set.
#[derive(Clone, Copy)]
pub(super) enum KeyDefault {
    /// A default value, which is parsed as if it were in the file.
    Text(&'static str),
    /// No value. The text describes the resulting behaviour for the reference page
    /// (docs/guide/reference/raft-ini.md).
    Absent(&'static str),
    /// The key must be set.
    Required,
}

/// The type of a value, with an accessor for the field of `T` that stores it.
pub(super) enum ValueKind<T> {
    Bool(fn(&mut T) -> &mut bool),
    Count(fn(&mut T) -> &mut u64, RangeInclusive<u64>),
    Duration(fn(&mut T) -> &mut Duration, RangeInclusive<Duration>),
    /// A size in bytes.
    Size(fn(&mut T) -> &mut u64, RangeInclusive<u64>),
    /// A size in bytes that is a multiple of the page size.
    PageAlignedSize(fn(&mut T) -> &mut u64, RangeInclusive<u64>),
    Directory(fn(&mut T) -> &mut PathBuf),
    File(fn(&mut T) -> &mut Option<PathBuf>),
    /// One of a fixed list of choices. `store` takes an index into that list, and `selected_index`
    /// returns it.
    Choice {
        choices: &'static [&'static str],
        store: fn(&mut T, usize),
        selected_index: fn(&T) -> usize,
    },
    /// A value with a custom parser.
    Text {
        /// A description of the allowed values, for the reference page.
        allowed: &'static str,
        /// Parses and stores the value, or returns an error that describes the allowed values.
        store: fn(&mut T, &str) -> Result<(), String>,
        /// Formats the value. Returns `None` if the key isn't set.
        format: fn(&T) -> Option<String>,
    },
}

impl<T: Clone> KeySpec<T> {
    /// Parses `text` and stores the value. If it is invalid, returns a description of the allowed
    /// values and leaves `target` unchanged.
    pub(super) fn store(&self, target: &mut T, text: &str) -> Result<(), String> {
        match &self.kind {
            ValueKind::Bool(field) => {
                *field(target) =
                    values::parse_bool(text).ok_or_else(|| self.invalid_value_message())?;
            }
            ValueKind::Count(field, range) => {
                *field(target) = self.check_range(range, values::parse_count(text))?
            }
            ValueKind::Duration(field, range) => {
                *field(target) = self.check_range(range, values::parse_duration(text))?
            }
            ValueKind::Size(field, range) => {
                *field(target) = self.check_range(range, values::parse_size(text))?
            }
            ValueKind::PageAlignedSize(field, range) => {
                let size = values::parse_size(text).filter(|size| size.is_multiple_of(PAGE_BYTES));
                *field(target) = self.check_range(range, size)?;
            }
            ValueKind::Directory(field) => *field(target) = values::parse_directory(text)?,
            ValueKind::File(field) => *field(target) = Some(values::parse_file(text)?),
            ValueKind::Choice { choices, store, .. } => {
                let index = choices.iter().position(|choice| choice.eq_ignore_ascii_case(text));
                store(target, index.ok_or_else(|| self.invalid_choice_message(text, choices))?);
            }
            ValueKind::Text { store, .. } => store(target, text)?,
        }
        Ok(())
    }

    /// Returns a warning if `text` is a number without a unit, and so far below the default that a
    /// larger unit was probably meant.
    pub(super) fn missing_unit_warning(&self, text: &str) -> Option<String> {
        let number = values::parse_count(text).filter(|number| *number > 0)?;
        let KeyDefault::Text(default) = self.default else { return None };
        let (meaning, likely_unit) = match self.kind {
            ValueKind::Duration(..) => {
                let duration = Duration::from_millis(number);
                let is_tiny = duration < values::parse_duration(default)? / TINY_DURATION_DIVISOR;
                (is_tiny.then(|| format!("{} s", number as f64 / 1000.0))?, "s")
            }
            ValueKind::Size(..) => {
                let is_tiny = number < values::parse_size(default)? / TINY_SIZE_DIVISOR;
                (is_tiny.then(|| format!("{number} bytes"))?, "MiB")
            }
            _ => return None,
        };
        let name = self.name;
        Some(format!(
            "{name} = {number} means {meaning}; write a unit, as in {number}{likely_unit}"
        ))
    }

    /// Formats the value in raft.ini syntax. Returns `None` if there is no value.
    pub(super) fn format(&self, source: &T) -> Option<String> {
        // The field accessors need a mutable borrow, even for reading.
        let mut copy = source.clone();
        Some(match &self.kind {
            ValueKind::Bool(field) => values::format_bool(*field(&mut copy)),
            ValueKind::Count(field, _) => field(&mut copy).to_string(),
            ValueKind::Duration(field, _) => values::format_duration(*field(&mut copy)),
            ValueKind::Size(field, _) | ValueKind::PageAlignedSize(field, _) => {
                values::format_size(*field(&mut copy))
            }
            ValueKind::Directory(field) => field(&mut copy).display().to_string(),
            ValueKind::File(field) => field(&mut copy).as_ref()?.display().to_string(),
            ValueKind::Choice { choices, selected_index, .. } => {
                choices[selected_index(source)].to_owned()
            }
            ValueKind::Text { format: selected_index, .. } => return selected_index(source),
        })
    }

    fn check_range<V: PartialOrd>(
        &self,
        range: &RangeInclusive<V>,
        value: Option<V>,
    ) -> Result<V, String> {
        value.filter(|value| range.contains(value)).ok_or_else(|| self.invalid_value_message())
    }

    fn invalid_value_message(&self) -> String {
        let example = match self.kind {
            ValueKind::Duration(..) => ", such as 150ms, 2s or 5m; a bare number is milliseconds",
            ValueKind::Size(..) | ValueKind::PageAlignedSize(..) => {
                ", such as 64MiB; a bare number is bytes"
            }
            _ => "",
        };
        format!("must be {}{example}", self.kind)
    }

    fn invalid_choice_message(&self, text: &str, choices: &[&'static str]) -> String {
        let hint = closest_match(text, choices.iter().copied())
            .map(|choice| format!("; did you mean \"{choice}\"?"))
            .unwrap_or_default();
        format!("{}{hint}", self.invalid_value_message())
    }
}

/// Describes the allowed values.
impl<T> fmt::Display for ValueKind<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueKind::Bool(_) => f.write_str(SWITCH_VALUES),
            ValueKind::Count(_, range) => write!(f, "{}..{}", range.start(), range.end()),
            ValueKind::Duration(_, range) => {
                write!(f, "a duration of {}", format_range(range, values::format_duration))
            }
            ValueKind::Size(_, range) => {
                write!(f, "a size of {}", format_range(range, values::format_size))
            }
            ValueKind::PageAlignedSize(_, range) => {
                let page_size = values::format_size(PAGE_BYTES);
                write!(
                    f,
                    "a size of {}, a multiple of {page_size}",
                    format_range(range, values::format_size)
                )
            }
            ValueKind::Directory(_) => f.write_str("the path of a directory"),
            ValueKind::File(_) => f.write_str("the path of a file"),
            ValueKind::Choice { choices, .. } => f.write_str(&choices.join(" or ")),
            ValueKind::Text { allowed, .. } => f.write_str(allowed),
        }
    }
}

pub(super) fn format_range<V: Copy>(
    range: &RangeInclusive<V>,
    format_value: fn(V) -> String,
) -> String {
    format!("{}..{}", format_value(*range.start()), format_value(*range.end()))
}
