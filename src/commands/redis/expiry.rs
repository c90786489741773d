//! The expiry that a command asks for, and the time to live that follows from it.

use std::time::Duration;

use raft_state::kv::MAX_TIME_TO_LIVE;

use super::args::ArgError;

/// The unit of times in a request or reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeUnit {
    Seconds,
    Milliseconds,
}

/// What the times in a request or reply count from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeBase {
    Now,
    UnixEpoch,
}

/// When a key is to expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpiryArg {
    Never,
    /// The key keeps its present expiry, as with `KEEPTTL`.
    Keep,
    /// After this many milliseconds. Zero or less: at once.
    After(i64),
    /// At this time of the wall clock, in milliseconds since 1970.
    At(i64),
}

/// A key's time to live, counted from now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ttl {
    Unlimited,
    /// The key keeps its present time to live.
    Keep,
    Remaining(Duration),
    /// The time has already passed, so the key is to be deleted.
    Expired,
}

/// A rough stand-in for the current time, in milliseconds since 1970. Only the check for overflow uses it.
const APPROXIMATE_NOW_MS: i64 = 1 << 41;

impl ExpiryArg {
    /// Converts a command's argument. An error names the `command`.
    pub fn from_number(
        number: i64,
        unit: TimeUnit,
        base: TimeBase,
        command: &'static str,
    ) -> Result<ExpiryArg, ArgError> {
        let factor = match unit {
            TimeUnit::Seconds => 1000,
            TimeUnit::Milliseconds => 1,
        };
        // Redis adds a relative time to its clock, and returns an error if the sum overflows.
        let max_milliseconds = match base {
            TimeBase::Now => i64::MAX - APPROXIMATE_NOW_MS,
            TimeBase::UnixEpoch => i64::MAX,
        };
        let milliseconds = number.checked_mul(factor).filter(|time| *time <= max_milliseconds);
        let milliseconds = milliseconds.ok_or(ArgError::InvalidExpireTime(command))?;
        Ok(match base {
            TimeBase::Now => ExpiryArg::After(milliseconds),
            TimeBase::UnixEpoch => ExpiryArg::At(milliseconds),
        })
    }

    /// The time that is left. `wall_clock_ms` is the time of the wall clock, in milliseconds since 1970.
    pub fn to_ttl(self, wall_clock_ms: i64) -> Ttl {
        let milliseconds = match self {
            ExpiryArg::Never => return Ttl::Unlimited,
            ExpiryArg::Keep => return Ttl::Keep,
            ExpiryArg::After(milliseconds) => milliseconds,
            ExpiryArg::At(deadline) => deadline.saturating_sub(wall_clock_ms),
        };
        match u64::try_from(milliseconds) {
            Ok(0) | Err(_) => Ttl::Expired,
            // A longer time is silently cut to the cluster's maximum.
            Ok(remaining) => Ttl::Remaining(Duration::from_millis(remaining).min(MAX_TIME_TO_LIVE)),
        }
    }
}
