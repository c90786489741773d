//! Filters log entries by index, term, time, key, user and type, as given on the command line.

use std::fmt;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;

use raft_ctl_args::{FilterArgs, RestorePoint};
use raft_model::{EntryHeader, Index, LogId};
use raft_state::kv::KeyRange;

use super::decoded::{DecodedEntry, KeyWrite};
use super::type_filter;
use crate::archive::WallTime;
use crate::error::CliError;

/// The pseudo-type for keys that expired while an entry was applied.
pub(super) const EXPIRED_TYPE: &str = "expired";

/// When an entry was created.
#[derive(Clone, Copy)]
pub(in crate::commands) enum EntryDate {
    WallClock(WallTime),
    /// The log has no wall-clock time for the entry. Its log time doesn't advance while there is no
    /// leader, so it may be much earlier than the real date.
    LogTime(WallTime),
}

impl EntryDate {
    /// `unix_nanos` is the entry's wall-clock time, if the log records it.
    pub(in crate::commands) fn new(entry: EntryHeader, unix_nanos: Option<u64>) -> EntryDate {
        match unix_nanos {
            Some(unix_nanos) => EntryDate::WallClock(WallTime::from_nanos(unix_nanos)),
            None => EntryDate::LogTime(WallTime::from_nanos(entry.time.0)),
        }
    }

    pub(in crate::commands) const fn wall_clock(self) -> Option<WallTime> {
        match self {
            EntryDate::WallClock(time) => Some(time),
            EntryDate::LogTime(_) => None,
        }
    }

    pub(super) const fn estimate(self) -> WallTime {
        let (EntryDate::WallClock(time) | EntryDate::LogTime(time)) = self;
        time
    }
}

impl fmt::Display for EntryDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EntryDate::WallClock(time) => write!(f, "{time}"),
            EntryDate::LogTime(time) => write!(f, "{time}~"),
        }
    }
}

/// The criteria that an entry must meet. An empty list matches everything.
#[derive(Clone)]
pub(in crate::commands) struct EntryFilter {
    pub(in crate::commands) indexes: RangeInclusive<Index>,
    pub(in crate::commands) times: RangeInclusive<WallTime>,
    terms: Vec<u64>,
    key_ranges: Vec<KeyRange>,
    users: Vec<String>,
    types: Vec<String>,
}

impl EntryFilter {
    pub(in crate::commands) const ALL: EntryFilter = EntryFilter {
        indexes: Index::ZERO..=Index(u64::MAX),
        times: WallTime(0)..=WallTime(u64::MAX),
        terms: Vec::new(),
        key_ranges: Vec::new(),
        users: Vec::new(),
        types: Vec::new(),
    };

    pub(in crate::commands) fn new(
        args: &FilterArgs,
        from: Option<RestorePoint>,
        to: Option<RestorePoint>,
    ) -> EntryFilter {
        let (mut first_index, mut last_index) = EntryFilter::ALL.indexes.into_inner();
        let (mut earliest, mut latest) = EntryFilter::ALL.times.into_inner();
        match from {
            Some(RestorePoint::Entry(index)) => first_index = index,
            Some(RestorePoint::Time(time)) => earliest = time,
            None => {}
        }
        match to {
            Some(RestorePoint::Entry(index)) => last_index = index,
            Some(RestorePoint::Time(time)) => latest = time,
            None => {}
        }
        if let Some(since) = args.since {
            earliest = earliest.max(WallTime::from(since));
        }
        let keys = args.keys.iter().map(|key| KeyRange::key(key.as_bytes()));
        let prefixes = args.prefixes.iter().map(|prefix| KeyRange::prefix(prefix.as_bytes()));
        EntryFilter {
            indexes: first_index..=last_index,
            times: earliest..=latest,
            terms: args.terms.clone(),
            key_ranges: keys.chain(prefixes).collect(),
            users: args.users.clone(),
            types: args.types.clone(),
        }
    }

    /// Rejects a range that ends before it starts.
    pub(in crate::commands) fn validate(self) -> Result<EntryFilter, CliError> {
        let reversed_error = |from: &dyn fmt::Display, to: &dyn fmt::Display| {
            Err(CliError::usage(format!("--from {from} is greater than --to {to}")))
        };
        if self.indexes.is_empty() {
            return reversed_error(self.indexes.start(), self.indexes.end());
        }
        if self.times.is_empty() {
            return reversed_error(self.times.start(), self.times.end());
        }
        Ok(self)
    }

    /// Whether every entry in `indexes` matches.
    pub(in crate::commands) fn filters_only_by_index(&self) -> bool {
        !self.filters_by_key()
            && !self.filters_by_time()
            && !self.filters_by_user()
            && self.types.is_empty()
            && self.terms.is_empty()
    }

    pub(in crate::commands) fn filters_by_time(&self) -> bool {
        self.times != EntryFilter::ALL.times
    }

    pub(super) const fn filters_by_key(&self) -> bool {
        !self.key_ranges.is_empty()
    }

    pub(super) const fn filters_by_user(&self) -> bool {
        !self.users.is_empty()
    }

    /// Whether an entry with this index and time precedes the requested range.
    pub(in crate::commands) fn is_before_range(&self, index: Index, time: WallTime) -> bool {
        index < *self.indexes.start() || time < *self.times.start()
    }

    pub(in crate::commands) fn is_after_range(&self, index: Index, time: WallTime) -> bool {
        index > *self.indexes.end() || time > *self.times.end()
    }

    pub(in crate::commands) fn is_in_range(&self, id: LogId, date: EntryDate) -> bool {
        self.indexes.contains(&id.index)
            && (self.terms.is_empty() || self.terms.contains(&id.term.0))
            && self.times.contains(&date.estimate())
    }

    /// Whether an entry matches by user, type and key. `is_in_range` checks its id and time.
    pub(in crate::commands) fn matches(&self, decoded: &DecodedEntry<'_>) -> bool {
        let is_entry_user = |user: &String| decoded.user == Some(user);
        (self.users.is_empty() || self.users.iter().any(is_entry_user))
            && (self.types.is_empty() || type_filter::matches_entry(decoded, &self.types))
            && self.matches_any_write(decoded)
    }

    fn matches_any_write(&self, decoded: &DecodedEntry<'_>) -> bool {
        if self.key_ranges.is_empty() {
            return true;
        }
        let mut is_match = false;
        self.for_each_matching_write(decoded, |_write| is_match = true);
        is_match
    }

    /// Calls `visit` for each write whose type and key both match.
    pub(in crate::commands) fn for_each_matching_write<'a>(
        &self,
        decoded: &DecodedEntry<'a>,
        mut visit: impl FnMut(KeyWrite<'a>),
    ) {
        type_filter::for_each_write(decoded, &self.types, &mut |write| {
            if self.matches_write(write) {
                visit(write);
            }
        });
    }

    pub(super) fn matches_write(&self, write: KeyWrite<'_>) -> bool {
        match write {
            KeyWrite::Key { key, .. } => self.matches_key(key),
            KeyWrite::Range { from, to } => {
                let overlaps = |range: &KeyRange| {
                    range.end().is_none_or(|end| from < end)
                        && (to.is_empty() || range.start() < to)
                };
                self.key_ranges.is_empty() || self.key_ranges.iter().any(overlaps)
            }
        }
    }

    pub(super) fn matches_key(&self, key: &[u8]) -> bool {
        self.key_ranges.is_empty() || self.key_ranges.iter().any(|range| range.contains(key))
    }

    /// Whether `--type` explicitly lists expired keys.
    pub(in crate::commands) fn requests_expiries(&self) -> bool {
        self.types.iter().any(|name| name == EXPIRED_TYPE)
    }

    /// Whether expired keys can match. An expiry has no user, so a user filter excludes it.
    pub(super) fn matches_expiries(&self) -> bool {
        self.users.is_empty() && (self.types.is_empty() || self.requests_expiries())
    }
}
