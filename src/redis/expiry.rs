//! When a key expires, as requests say it.

use std::time::Duration;

use crate::kv::MAX_TIME_TO_LIVE;

use super::words::Mistake;

/// The unit of times in a request or reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    Seconds,
    Milliseconds,
}

/// When a key is to expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    Never,
    /// As before.
    Kept,
    /// After this many milliseconds. Zero or less: at once.
    After(i64),
    /// At this time of the wall clock, in milliseconds since 1970.
    At(i64),
}

/// The time that a key still has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    Unlimited,
    /// What it had before.
    Kept,
    Time(Duration),
    /// None: the key is to be deleted.
    Nothing,
}

/// About what the wall clock shows, in milliseconds since 1970.
const CLOCK: i64 = 1 << 41;

impl Expiry {
    /// Reads a time in this unit. `is_date`: counted from 1970, not from now.
    pub fn read(
        number: i64,
        unit: Unit,
        is_date: bool,
        command: &'static str,
    ) -> Result<Expiry, Mistake> {
        let factor = match unit {
            Unit::Seconds => 1000,
            Unit::Milliseconds => 1,
        };
        // Redis adds the time to that of the clock, and refuses what is too large for it.
        let latest = if is_date { i64::MAX } else { i64::MAX - CLOCK };
        let milliseconds = number.checked_mul(factor).filter(|time| *time <= latest);
        let milliseconds = milliseconds.ok_or(Mistake::ExpireTime(command))?;
        Ok(if is_date { Expiry::At(milliseconds) } else { Expiry::After(milliseconds) })
    }

    /// The time that is left. `wall` is the time of the wall clock, in milliseconds since 1970.
    pub fn left(self, wall: i64) -> Left {
        let milliseconds = match self {
            Expiry::Never => return Left::Unlimited,
            Expiry::Kept => return Left::Kept,
            Expiry::After(milliseconds) => milliseconds,
            Expiry::At(at) => at.saturating_sub(wall),
        };
        match u64::try_from(milliseconds) {
            Ok(0) | Err(_) => Left::Nothing,
            // The cluster has no longer ones.
            Ok(left) => Left::Time(Duration::from_millis(left).min(MAX_TIME_TO_LIVE)),
        }
    }
}
