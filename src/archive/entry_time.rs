//! Determines the wall-clock time of archived entries.
//!
//! That is the entry's date, the leader's wall clock as the log records it. An entry without a date
//! has only log time, which stops during an outage. A file's name maps log time to wall-clock time.
//! The mapping is exact, unless there was an outage between a write and its archiving. The file
//! names before and after the outage then give bounds.

use raft_model::EntryRef;

use super::chronology::Chronology;
use super::clock_step::ClockReading;
use super::file_name::FileName;
use super::log_file::LogFile;
use super::timestamp::{CLOCK_TOLERANCE, DualTimestamp, WallTime, log_time_ms};

/// Resolves the wall-clock times of entries. Files must be processed in order, each between calls
/// to [`EntryTimeResolver::start_file`] and [`EntryTimeResolver::finish_file`].
pub struct EntryTimeResolver<'a> {
    chronology: &'a Chronology,
    /// The last timestamp that is known to be correct. It gives a lower bound for the time of later
    /// entries.
    anchor: Option<DualTimestamp>,
}

/// Bounds on the time at which an entry was created. They differ only if the log has no date for
/// it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TimeBounds {
    pub earliest: WallTime,
    pub latest: WallTime,
}

impl<'a> EntryTimeResolver<'a> {
    pub const fn new(chronology: &'a Chronology) -> EntryTimeResolver<'a> {
        EntryTimeResolver { chronology, anchor: None }
    }

    pub fn start_file(&mut self, file: &LogFile) {
        let previous = file.previous_file.map(|previous| self.chronology.reading_of(&previous));
        self.anchor = self.anchor.or(previous.map(|reading| reading.timestamp));
    }

    /// Returns the bounds on the time at which `entry`, which is in `file`, was created.
    pub fn resolve(&self, entry: EntryRef<'_>, file: &LogFile) -> TimeBounds {
        let exact = |time| TimeBounds { earliest: time, latest: time };
        if let Some(offset) = self.chronology.dates.offset_at(entry.id()) {
            return exact(WallTime::from_log(offset, entry.time()));
        }
        let file_time = self.chronology.reading_of(&file.name).timestamp;
        let latest = file_time.at_log_time(entry.time()).wall;
        let earliest = self.anchor.map_or(latest, |anchor| anchor.at_log_time(entry.time()).wall);
        if latest.since(earliest) <= CLOCK_TOLERANCE {
            return exact(latest);
        }
        TimeBounds { earliest, latest }
    }

    /// Returns a time at which no entry after this file existed yet.
    pub fn finish_file(&mut self, file: &LogFile) -> WallTime {
        let ClockReading { timestamp, is_dated, .. } = self.chronology.reading_of(&file.name);
        let last_entry = file.entries.as_ref().and_then(|batch| batch.entry(file.name.last.index));
        // While the archiver is catching up, it computes the file's timestamp from the last entry
        // instead of observing it.
        let computed_from =
            last_entry.filter(|entry| !is_dated && log_time_ms(entry.time()) == timestamp.log_ms);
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
