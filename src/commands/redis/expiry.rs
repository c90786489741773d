//! The expiry that a command requests, and the TTL derived from it.

use std::time::Duration;

use raft_state::kv::MAX_TIME_TO_LIVE;

use super::args::ArgError;

/// The unit of times in a request or reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeUnit {
    Seconds,
    Milliseconds,
}

/// The origin from which times in a request or reply are measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeBase {
    Now,
    UnixEpoch,
}

/// When a key should expire, as specified in a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpiryArg {
    Never,
    /// The key keeps its current expiry, as with `KEEPTTL`.
    Keep,
    /// After this many milliseconds. Zero or less means immediately.
    After(i64),
    /// At this wall-clock time, in milliseconds since the Unix epoch.
    At(i64),
}

/// A key's time to live, counted from now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ttl {
    Unlimited,
    /// The key keeps its current TTL.
    Keep,
    Remaining(Duration),
    /// The expiry time has already passed, so the key must be deleted.
    Expired,
}

/// A rough stand-in for the current Unix time. Only the overflow check uses it.
const APPROXIMATE_NOW_MS: i64 = 1 << 41;

impl ExpiryArg {
    /// Converts a command's numeric argument. `command` is used in the error message.
    pub fn from_number(
        number: i64,
        unit: TimeUnit,
        base: TimeBase,
        command: &'static str,
    ) -> Result<ExpiryArg, ArgError> {
        let millis_per_unit = match unit {
            TimeUnit::Seconds => 1000,
            TimeUnit::Milliseconds => 1,
        };
        // Redis adds a relative time to its clock, and returns an error if the sum overflows.
        let max_milliseconds = match base {
            TimeBase::Now => i64::MAX - APPROXIMATE_NOW_MS,
            TimeBase::UnixEpoch => i64::MAX,
        };
        let milliseconds =
            number.checked_mul(millis_per_unit).filter(|time| *time <= max_milliseconds);
        let milliseconds = milliseconds.ok_or(ArgError::InvalidExpireTime(command))?;
        Ok(match base {
            TimeBase::Now => ExpiryArg::After(milliseconds),
            TimeBase::UnixEpoch => ExpiryArg::At(milliseconds),
        })
    }

    /// Returns the remaining TTL, given the current Unix time in milliseconds.
    pub fn to_ttl(self, wall_clock_ms: i64) -> Ttl {
        let milliseconds = match self {
            ExpiryArg::Never => return Ttl::Unlimited,
            ExpiryArg::Keep => return Ttl::Keep,
            ExpiryArg::After(milliseconds) => milliseconds,
            ExpiryArg::At(deadline) => deadline.saturating_sub(wall_clock_ms),
        };
        match u64::try_from(milliseconds) {
            Ok(0) | Err(_) => Ttl::Expired,
            // A longer TTL is silently clamped to the cluster's maximum.
            Ok(remaining) => Ttl::Remaining(Duration::from_millis(remaining).min(MAX_TIME_TO_LIVE)),
        }
    }
}
