//! Interned keys and values for the linearizability checker, and what clients observed of them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use raft_state::kv::{Item, PageItem, PreviousState};

/// An interned key. Ids are assigned in order of first use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct KeyId(pub(super) u32);

/// An interned value. Two values are equal if their bytes are equal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum InternedValue {
    /// A decimal integer, which can be incremented.
    Number(i64),
    /// Any other value, given by its interned id and its length.
    Text { id: u32, length: u32 },
    /// A placeholder for any text that no response contains and no request expects.
    Unobserved,
}

/// Assigns a unique id to each distinct byte string.
#[derive(Clone, Debug, Default)]
pub(super) struct Interner {
    ids: BTreeMap<Arc<[u8]>, u32>,
    strings: Vec<Arc<[u8]>>,
}

impl Interner {
    pub(super) fn intern(&mut self, bytes: &[u8]) -> u32 {
        if let Some(id) = self.ids.get(bytes) {
            return *id;
        }
        let id = u32::try_from(self.strings.len())
            .expect("a history has fewer than 2^32 distinct strings");
        let bytes: Arc<[u8]> = bytes.into();
        self.strings.push(bytes.clone());
        self.ids.insert(bytes, id);
        id
    }

    pub(super) fn resolve(&self, id: u32) -> &[u8] {
        &self.strings[id as usize]
    }

    pub(super) fn len(&self) -> usize {
        self.strings.len()
    }

    /// Iterates in order over the strings from `start` onwards, with their ids.
    pub(super) fn iter_from<'a>(
        &'a self,
        start: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], u32)> {
        let range = (Bound::Included(start), Bound::Unbounded);
        self.ids.range::<[u8], _>(range).map(|(bytes, id)| (&**bytes, *id))
    }
}

impl InternedValue {
    pub(super) fn from_bytes(value: &[u8], texts: &mut Interner) -> InternedValue {
        match parse_canonical_decimal(value) {
            Some(number) => InternedValue::Number(number),
            None => {
                let length = u32::try_from(value.len()).expect("a value is shorter than 4 GiB");
                InternedValue::Text { id: texts.intern(value), length }
            }
        }
    }
}

/// Parses a value as a number. Only the canonical decimal form counts as one.
fn parse_canonical_decimal(value: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(value).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

/// The state of a key as a client observed it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeyObservation {
    Absent,
    Present {
        observed: ObservedValue,
        version: u64,
        /// The index of the entry that last wrote the key.
        mod_index: u64,
    },
}

/// The part of a value that a response revealed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ObservedValue {
    Full(InternedValue),
    Length(u32),
    Omitted,
}

impl ObservedValue {
    pub(super) fn matches(self, actual: InternedValue) -> bool {
        match self {
            ObservedValue::Full(value) => value == actual,
            ObservedValue::Length(observed_length) => match actual {
                InternedValue::Text { length, .. } => length == observed_length,
                InternedValue::Number(number) => {
                    number.to_string().len() as u64 == u64::from(observed_length)
                }
                InternedValue::Unobserved => false,
            },
            ObservedValue::Omitted => true,
        }
    }
}

impl KeyObservation {
    pub(super) fn from_item(item: Option<Item<'_>>, texts: &mut Interner) -> KeyObservation {
        match item {
            None => KeyObservation::Absent,
            Some(item) => KeyObservation::Present {
                observed: ObservedValue::Full(InternedValue::from_bytes(item.value, texts)),
                version: item.version,
                mod_index: item.mod_index.0,
            },
        }
    }

    pub(super) fn from_previous_state(
        previous: &PreviousState<'_>,
        texts: &mut Interner,
    ) -> KeyObservation {
        match *previous {
            PreviousState::Absent => KeyObservation::Absent,
            PreviousState::Value(item) => KeyObservation::from_item(Some(item), texts),
            PreviousState::Longer { length, version, mod_index } => KeyObservation::Present {
                observed: ObservedValue::Length(length),
                version,
                mod_index: mod_index.0,
            },
        }
    }

    pub(super) fn from_page_item(item: &PageItem<'_>, texts: &mut Interner) -> KeyObservation {
        let observed = match item.value {
            Some(value) => ObservedValue::Full(InternedValue::from_bytes(value, texts)),
            None => ObservedValue::Omitted,
        };
        KeyObservation::Present { observed, version: item.version, mod_index: item.mod_index.0 }
    }
}

/// Displays a byte string quoted and escaped, and truncated if it is long.
pub(super) struct QuotedBytes<'a>(pub(super) &'a [u8]);

const MAX_QUOTED_BYTES: usize = 40;

impl fmt::Display for QuotedBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.get(..MAX_QUOTED_BYTES) {
            Some(prefix) if self.0.len() > MAX_QUOTED_BYTES => {
                write!(f, "\"{}...\" ({} bytes)", prefix.escape_ascii(), self.0.len())
            }
            _ => write!(f, "\"{}\"", self.0.escape_ascii()),
        }
    }
}
