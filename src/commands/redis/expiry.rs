//! The expiry that a command asks for, and the time to live that follows from it.

use std::time::Duration;

use raft_state::kv::MAX_TIME_TO_LIVE;

use super::words::Mistake;

/// The unit of times in a request or reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    Seconds,
    Milliseconds,
}

/// What the times in a request or reply count from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Since {
    Now,
    UnixEpoch,
}

/// When a key is to expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    Never,
    /// The key keeps its present expiry, as with `KEEPTTL`.
    Kept,
    /// After this many milliseconds. Zero or less: at once.
    After(i64),
    /// At this time of the wall clock, in milliseconds since 1970.
    At(i64),
}

/// A key's time to live, counted from now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    Unlimited,
    /// The key keeps its present time to live.
    Kept,
    Time(Duration),
    /// The time has already passed, so the key is to be deleted.
    Nothing,
}

/// A rough stand-in for the current time, in milliseconds since 1970. Only the check for overflow uses it.
const APPROXIMATE_NOW: i64 = 1 << 41;

impl Expiry {
    /// Converts a command's argument. An error names the `command`.
    pub fn read(
        number: i64,
        unit: Unit,
        since: Since,
        command: &'static str,
    ) -> Result<Expiry, Mistake> {
        let factor = match unit {
            Unit::Seconds => 1000,
            Unit::Milliseconds => 1,
        };
        // Redis adds a relative time to its clock, and returns an error if the sum overflows.
        let latest = match since {
            Since::Now => i64::MAX - APPROXIMATE_NOW,
            Since::UnixEpoch => i64::MAX,
        };
        let milliseconds = number.checked_mul(factor).filter(|time| *time <= latest);
        let milliseconds = milliseconds.ok_or(Mistake::ExpireTime(command))?;
        Ok(match since {
            Since::Now => Expiry::After(milliseconds),
            Since::UnixEpoch => Expiry::At(milliseconds),
        })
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
            // A longer time is silently cut to the cluster's maximum.
            Ok(left) => Left::Time(Duration::from_millis(left).min(MAX_TIME_TO_LIVE)),
        }
    }
}
