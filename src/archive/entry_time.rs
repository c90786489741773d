//! Determines the wall-clock time of archived entries.
//!
//! Entries carry *log time*, the leader's timestamp, which stops during an outage. A file's name
//! maps log time to the archiver's wall clock. The mapping is exact, unless there was an outage
//! between a write and its archiving. The file names before and after the outage then give bounds,
//! and the leader's wall clock, as recorded in the log, decides within them. So a wrong node clock
//! only matters in that case.

use std::time::Duration;

use raft_model::EntryRef;
use raft_storage::ClockOffsets;

use super::file_name::FileName;
use super::log_file::LogFile;
use super::timestamp::{DualTimestamp, WallTime, log_time_ms};

/// Slightly more than the precision of the wall-clock times in the log.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(300);

/// Resolves the wall-clock times of entries. Files must be processed in order, each between calls
/// to [`EntryTimeResolver::start_file`] and [`EntryTimeResolver::finish_file`].
#[derive(Default)]
pub struct EntryTimeResolver {
    leader_clock: ClockOffsets,
    /// The last timestamp that is known to be correct. It gives a lower bound for the time of later
    /// entries.
    anchor: Option<DualTimestamp>,
}

/// Bounds on the time at which an entry was created. They differ only if the log has no plausible
/// wall-clock time for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TimeBounds {
    pub earliest: WallTime,
    pub latest: WallTime,
}

impl EntryTimeResolver {
    pub fn start_file(&mut self, file: &LogFile) {
        self.anchor = self.anchor.or(file.previous_file.map(|previous| previous.timestamp));
        // A clock offset appears in the log after the first entry that it applies to, so scan the
        // whole file first.
        file.iter().for_each(|entry| self.leader_clock.observe(&entry));
    }

    /// Returns the bounds on the time at which `entry`, which is in `file`, was created.
    pub fn resolve(&self, entry: EntryRef<'_>, file: &LogFile) -> TimeBounds {
        let latest = file.name.timestamp.at_log_time(entry.time()).wall;
        let earliest = self.anchor.map_or(latest, |anchor| anchor.at_log_time(entry.time()).wall);
        let exact = |time| TimeBounds { earliest: time, latest: time };
        if latest.since(earliest) <= CLOCK_TOLERANCE {
            return exact(latest);
        }
        let leader_time = self.leader_clock.unix_nanos(entry.header()).map(WallTime::from_nanos);
        // A time outside the bounds means that the two clocks disagree.
        let is_plausible = |candidate: &WallTime| {
            candidate.since(latest).max(earliest.since(*candidate)) <= CLOCK_TOLERANCE
        };
        match leader_time.filter(is_plausible) {
            Some(leader_time) if latest.since(leader_time) <= CLOCK_TOLERANCE => exact(latest),
            Some(leader_time) => exact(leader_time),
            None => TimeBounds { earliest, latest },
        }
    }

    /// Returns a time at which no entry after this file existed yet.
    pub fn finish_file(&mut self, file: &LogFile) -> WallTime {
        let timestamp = file.name.timestamp;
        let last_entry = file.entries.as_ref().and_then(|batch| batch.entry(file.name.last.index));
        // While the archiver is catching up, it computes the file's timestamp from the last entry
        // instead of observing it.
        let computed_from =
            last_entry.filter(|entry| log_time_ms(entry.time()) == timestamp.log_ms);
        let end_time =
            computed_from.map_or(timestamp.wall, |entry| self.resolve(entry, file).earliest);
        if end_time == timestamp.wall {
            self.anchor = Some(timestamp);
        }
        end_time
    }
}

/// Whether log time stopped at some point between the timestamps of two files.
pub fn crosses_outage(earlier: &FileName, later: &FileName) -> bool {
    let expected = earlier.timestamp.at_log_time(later.timestamp.log_time());
    later.timestamp.wall.since(expected.wall) > CLOCK_TOLERANCE
}
