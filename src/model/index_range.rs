//! Ranges of the log, without the entries themselves.

use super::{Index, Term};

/// A run of consecutive entries with the same term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TermRun {
    /// The term of the entries.
    pub term: Term,
    /// The index of the first entry.
    pub first: Index,
}

/// An inclusive range of log indexes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexRange {
    /// The first index.
    pub first: Index,
    /// The last index, not below `first`.
    pub last: Index,
}
