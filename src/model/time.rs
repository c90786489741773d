//! Process-local monotonic time and replicated log time, as separate types so that they can't be
//! mixed up.

use std::fmt;
use std::ops::Add;
use std::time::Duration;

/// An instant on the monotonic clock of one process, in nanoseconds since an arbitrary origin.
///
/// Times from different processes can't be compared. The Raft core takes the time as an argument: a
/// real node reads the system's monotonic clock, and the simulator supplies virtual time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Time(u64);

impl Time {
    /// The origin of the clock.
    pub const ZERO: Time = Time(0);

    /// The instant `nanoseconds` after the origin.
    #[must_use]
    pub const fn from_nanos(nanoseconds: u64) -> Time {
        Time(nanoseconds)
    }

    /// Nanoseconds since the origin.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The time from `earlier` to `self`. Zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Time;

    /// The instant `duration` later. Saturates 584 years after the origin.
    #[inline]
    fn add(self, duration: Duration) -> Time {
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Time(self.0.saturating_add(nanoseconds))
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", Duration::from_nanos(self.0))
    }
}

/// The time that log entries carry, in nanoseconds since 1970-01-01 UTC.
///
/// It starts at the bootstrap node's wall-clock time and advances with each leader's monotonic
/// clock. It therefore never jumps or goes backwards, and every replica reads the same time from
/// the same entry. It pauses while there is no leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogTime(pub u64);

impl Add<Duration> for LogTime {
    type Output = LogTime;

    fn add(self, duration: Duration) -> LogTime {
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        LogTime(self.0.saturating_add(nanoseconds))
    }
}

impl fmt::Debug for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}", self.0)
    }
}
