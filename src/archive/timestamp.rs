//! Timestamps on an archive's two clocks: wall-clock time, and log time.

use std::cmp::Ordering;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_model::{ClockOffset, Index, LogTime};

const NANOS_PER_MILLISECOND: u64 = 1_000_000;

/// Slightly more than the precision of the dates in the log.
pub(super) const CLOCK_TOLERANCE: Duration = Duration::from_millis(300);

/// A wall-clock time, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WallTime(pub u64);

/// One instant on both clocks. It maps the log times of earlier entries to wall-clock times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DualTimestamp {
    pub wall: WallTime,
    /// The log time, in milliseconds. It stops while the cluster is down.
    pub log_ms: u64,
}

/// The target of a restore: a log index or a wall-clock time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestorePoint {
    Entry(Index),
    Time(WallTime),
}

impl WallTime {
    pub const fn from_nanos(nanoseconds: u64) -> WallTime {
        WallTime(nanoseconds / NANOS_PER_MILLISECOND)
    }

    /// Returns the date of an entry with the log time `time`.
    pub(super) const fn from_log(offset: ClockOffset, time: LogTime) -> WallTime {
        WallTime::from_nanos(offset.to_unix_nanos(time))
    }

    pub(super) const fn abs_diff(self, other: WallTime) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    pub(super) fn saturating_add(self, duration: Duration) -> WallTime {
        WallTime(self.0.saturating_add(saturating_ms(duration)))
    }

    pub fn saturating_sub(self, duration: Duration) -> WallTime {
        WallTime(self.0.saturating_sub(saturating_ms(duration)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: WallTime) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Rounds down. A time before 1970 becomes 0.
impl From<SystemTime> for WallTime {
    fn from(time: SystemTime) -> WallTime {
        WallTime(saturating_ms(time.duration_since(UNIX_EPOCH).unwrap_or_default()))
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // 64 bits of nanoseconds reach the year 2554, which RFC 3339 can represent.
        let since_epoch = Duration::from_nanos(self.0.saturating_mul(NANOS_PER_MILLISECOND));
        write!(f, "{}", humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch))
    }
}

impl serde::Serialize for WallTime {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl DualTimestamp {
    pub const fn new(wall: WallTime, log_time: LogTime) -> DualTimestamp {
        DualTimestamp { wall, log_ms: log_time_ms(log_time) }
    }

    pub const fn log_time(self) -> LogTime {
        LogTime(self.log_ms.saturating_mul(NANOS_PER_MILLISECOND))
    }

    /// Extrapolates this timestamp to another log time, assuming that both clocks advanced equally.
    /// If the cluster was down between `log_time` and this timestamp, the resulting wall time is
    /// too late.
    pub const fn at_log_time(self, log_time: LogTime) -> DualTimestamp {
        let log_ms = log_time_ms(log_time);
        let wall = WallTime(self.wall.0.saturating_add(log_ms).saturating_sub(self.log_ms));
        DualTimestamp { wall, log_ms }
    }

    /// Replaces the wall-clock time with the log's date. No entry from the same millisecond of log
    /// time has a later date.
    pub(super) const fn dated_by(self, offset: ClockOffset) -> DualTimestamp {
        let latest = LogTime(self.log_time().0.saturating_add(NANOS_PER_MILLISECOND - 1));
        DualTimestamp { wall: WallTime::from_log(offset, latest), ..self }
    }

    /// Returns the log time elapsed since `earlier`, or zero if `earlier` is later.
    pub(super) const fn log_time_since(self, earlier: DualTimestamp) -> Duration {
        Duration::from_millis(self.log_ms.saturating_sub(earlier.log_ms))
    }

    pub fn saturating_sub(self, duration: Duration) -> DualTimestamp {
        let log_ms = self.log_ms.saturating_sub(saturating_ms(duration));
        DualTimestamp { wall: self.wall.saturating_sub(duration), log_ms }
    }

    /// Whether this timestamp is at or before `other` on both clocks. Log time never runs ahead, so
    /// a wrong wall clock can't make files expire early.
    pub fn is_certainly_before(self, other: DualTimestamp) -> bool {
        self.wall <= other.wall && self.log_ms <= other.log_ms
    }
}

impl RestorePoint {
    /// Whether this point is before, at or after an entry with this index and time.
    pub fn cmp_entry(self, index: Index, time: WallTime) -> Ordering {
        match self {
            RestorePoint::Entry(target) => target.cmp(&index),
            RestorePoint::Time(target) => target.cmp(&time),
        }
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestorePoint::Entry(index) => write!(f, "entry {index}"),
            RestorePoint::Time(time) => write!(f, "{time}"),
        }
    }
}

pub(super) const fn log_time_ms(time: LogTime) -> u64 {
    time.0 / NANOS_PER_MILLISECOND
}

pub(super) fn saturating_ms(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
