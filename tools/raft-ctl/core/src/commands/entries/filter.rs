//! Decides which entries the options of a command ask for.

use std::fmt;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;

use raft_ctl_args::{FilterArgs, Point};
use raft_model::Index;
use raft_state::kv::KeyRange;

use super::decoded::{Decoded, Write};
use super::types;
use crate::archive::WallTime;
use crate::error::CliError;

/// The type of the keys that an entry has deleted because their time had ended.
pub(super) const EXPIRED: &str = "expired";

/// When an entry was made.
#[derive(Clone, Copy)]
pub(in crate::commands) enum Date {
    Known(WallTime),
    /// The log has no clock for the entry. Its log time may be much earlier than its date.
    LogTime(WallTime),
}

impl Date {
    pub(in crate::commands) const fn known(self) -> Option<WallTime> {
        match self {
            Date::Known(time) => Some(time),
            Date::LogTime(_) => None,
        }
    }

    pub(super) const fn estimate(self) -> WallTime {
        let (Date::Known(time) | Date::LogTime(time)) = self;
        time
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Date::Known(time) => write!(f, "{time}"),
            Date::LogTime(time) => write!(f, "{time}~"),
        }
    }
}

/// An empty list admits everything.
#[derive(Clone)]
pub(in crate::commands) struct Filter {
    pub(in crate::commands) indexes: RangeInclusive<Index>,
    times: RangeInclusive<WallTime>,
    keys: Vec<KeyRange>,
    users: Vec<String>,
    types: Vec<String>,
}

impl Filter {
    pub(in crate::commands) const ALL: Filter = Filter {
        indexes: Index::ZERO..=Index(u64::MAX),
        times: WallTime(0)..=WallTime(u64::MAX),
        keys: Vec::new(),
        users: Vec::new(),
        types: Vec::new(),
    };

    pub(in crate::commands) fn new(
        args: &FilterArgs,
        from: Option<Point>,
        to: Option<Point>,
    ) -> Filter {
        let (mut first, mut last) = Filter::ALL.indexes.into_inner();
        let (mut earliest, mut latest) = Filter::ALL.times.into_inner();
        match from {
            Some(Point::Entry(index)) => first = index,
            Some(Point::Time(time)) => earliest = time,
            None => {}
        }
        match to {
            Some(Point::Entry(index)) => last = index,
            Some(Point::Time(time)) => latest = time,
            None => {}
        }
        if let Some(since) = args.since {
            earliest = earliest.max(WallTime::from(since));
        }
        let keys = args.keys.iter().map(|key| KeyRange::key(key.as_bytes()));
        let prefixes = args.prefixes.iter().map(|prefix| KeyRange::prefix(prefix.as_bytes()));
        Filter {
            indexes: first..=last,
            times: earliest..=latest,
            keys: keys.chain(prefixes).collect(),
            users: args.users.clone(),
            types: args.types.clone(),
        }
    }

    /// Refuses a range that ends before it begins.
    pub(in crate::commands) fn checked(self) -> Result<Filter, CliError> {
        let reversed = |from: &dyn fmt::Display, to: &dyn fmt::Display| {
            Err(CliError::usage(format!("--from {from} is greater than --to {to}")))
        };
        if self.indexes.is_empty() {
            return reversed(self.indexes.start(), self.indexes.end());
        }
        if self.times.is_empty() {
            return reversed(self.times.start(), self.times.end());
        }
        Ok(self)
    }

    pub(in crate::commands) fn admits_all(&self) -> bool {
        !self.has_keys() && !self.has_times() && !self.has_users() && self.types.is_empty()
    }

    pub(in crate::commands) fn has_times(&self) -> bool {
        self.times != Filter::ALL.times
    }

    pub(super) const fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    pub(super) const fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// Whether this place is before the wanted part of the log.
    pub(in crate::commands) fn is_early(&self, index: Index, time: WallTime) -> bool {
        index < *self.indexes.start() || time < *self.times.start()
    }

    pub(in crate::commands) fn is_late(&self, index: Index, time: WallTime) -> bool {
        index > *self.indexes.end() || time > *self.times.end()
    }

    pub(in crate::commands) fn admits_place(&self, index: Index, date: Date) -> bool {
        self.indexes.contains(&index) && self.times.contains(&date.estimate())
    }

    pub(in crate::commands) fn admits(&self, decoded: &Decoded<'_>) -> bool {
        let is_of_user = |user: &String| decoded.user == Some(user);
        (self.users.is_empty() || self.users.iter().any(is_of_user))
            && (self.types.is_empty() || types::has_any(decoded, &self.types))
            && self.admits_any_write(decoded)
    }

    fn admits_any_write(&self, decoded: &Decoded<'_>) -> bool {
        if self.keys.is_empty() {
            return true;
        }
        let mut is_admitted = false;
        self.each_admitted_write(decoded, |_write| is_admitted = true);
        is_admitted
    }

    /// Calls `each` for the writes that have both a wanted type and a wanted key.
    pub(in crate::commands) fn each_admitted_write<'a>(
        &self,
        decoded: &Decoded<'a>,
        mut each: impl FnMut(Write<'a>),
    ) {
        types::each_write(decoded, &self.types, &mut |write| {
            if self.admits_write(write) {
                each(write);
            }
        });
    }

    pub(super) fn admits_write(&self, write: Write<'_>) -> bool {
        match write {
            Write::Key { key, .. } => self.admits_key(key),
            Write::Range { from, to } => {
                let overlaps = |keys: &KeyRange| {
                    keys.to().is_none_or(|end| from < end) && (to.is_empty() || keys.from() < to)
                };
                self.keys.is_empty() || self.keys.iter().any(overlaps)
            }
        }
    }

    pub(super) fn admits_key(&self, key: &[u8]) -> bool {
        self.keys.is_empty() || self.keys.iter().any(|keys| keys.contains(key))
    }

    pub(in crate::commands) fn asks_for_expiries(&self) -> bool {
        self.types.iter().any(|name| name == EXPIRED)
    }

    /// An expiry has no user.
    pub(super) fn admits_expiries(&self) -> bool {
        self.users.is_empty() && (self.types.is_empty() || self.asks_for_expiries())
    }
}
