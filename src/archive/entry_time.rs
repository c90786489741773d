//! Dates archived entries.
//!
//! A file's name converts log time to the archiver's clock. That is exact, unless log time stood still between
//! a write and its archiving. The names before and after such an *outage* then give bounds, and the leader's
//! clock, as the log records it, decides within them. So a wrong clock of a node matters only there.

use std::time::Duration;

use raft_model::EntryRef;
use raft_storage::ClockOffsets;

use super::file_name::FileName;
use super::log_file::LogFile;
use super::timestamp::{DualTimestamp, WallTime, log_time_ms};

/// A little more than the precision of the log's dates.
const TOLERANCE: Duration = Duration::from_millis(300);

/// It must see the files in order, and each between [`EntryTimeResolver::start_file`] and [`EntryTimeResolver::finish_file`].
#[derive(Default)]
pub struct EntryTimeResolver {
    leader_clock: ClockOffsets,
    /// The last moment that is known to be right. It never dates a later entry too late.
    anchor: Option<DualTimestamp>,
}

/// When an entry was made. The two differ only if the log has no credible date for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TimeBounds {
    pub earliest: WallTime,
    pub latest: WallTime,
}

impl EntryTimeResolver {
    pub fn start_file(&mut self, file: &LogFile) {
        self.anchor = self.anchor.or(file.previous.map(|previous| previous.timestamp));
        // An offset follows the first entry that it dates.
        file.iter().for_each(|entry| self.leader_clock.observe(&entry));
    }

    pub fn resolve(&self, entry: EntryRef<'_>, file: &LogFile) -> TimeBounds {
        let latest = file.name.timestamp.at_log_time(entry.time()).wall;
        let earliest = self.anchor.map_or(latest, |anchor| anchor.at_log_time(entry.time()).wall);
        let exact = |time| TimeBounds { earliest: time, latest: time };
        if latest.since(earliest) <= TOLERANCE {
            return exact(latest);
        }
        let recorded = self.leader_clock.unix_nanos(entry.header()).map(WallTime::from_nanos);
        // A date beyond the bounds shows that the two clocks disagree.
        let is_plausible = |candidate: &WallTime| {
            candidate.since(latest).max(earliest.since(*candidate)) <= TOLERANCE
        };
        match recorded.filter(is_plausible) {
            Some(recorded) if latest.since(recorded) <= TOLERANCE => exact(latest),
            Some(recorded) => exact(recorded),
            None => TimeBounds { earliest, latest },
        }
    }

    /// Returns a time at which no later entry existed.
    pub fn finish_file(&mut self, file: &LogFile) -> WallTime {
        let timestamp = file.name.timestamp;
        let last_entry = file.entries.as_ref().and_then(|batch| batch.entry(file.name.last.index));
        // While the archiver catches up, it computes the moment of the last entry instead of observing one.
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

/// Whether log time has stood still between the moments of two files.
pub fn crosses_outage(earlier: &FileName, later: &FileName) -> bool {
    let expected = earlier.timestamp.at_log_time(later.timestamp.log_time());
    later.timestamp.wall.since(expected.wall) > TOLERANCE
}
