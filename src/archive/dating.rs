//! Dates archived entries.
//!
//! A file's name converts log time to the archiver's clock. That is exact, unless log time stood still between
//! a write and its archiving. The names before and after such an *outage* then give bounds, and the leader's
//! clock, as the log records it, decides within them. So a wrong clock of a node matters only there.

use std::time::Duration;

use raft_model::EntryRef;
use raft_storage::Dates;

use super::log_file::LogFile;
use super::moment::{Moment, WallTime, milliseconds};
use super::name::Name;

/// A little more than the precision of the log's dates.
const TOLERANCE: Duration = Duration::from_millis(300);

/// It must see the files in order, and each between [`Dating::begin`] and [`Dating::finish`].
#[derive(Default)]
pub struct Dating {
    dates: Dates,
    /// The last moment that is known to be right. It never dates a later entry too late.
    anchor: Option<Moment>,
}

/// When an entry was made. The two differ only if the log has no credible date for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Date {
    pub earliest: WallTime,
    pub latest: WallTime,
}

impl Dating {
    pub fn begin(&mut self, file: &LogFile) {
        self.anchor = self.anchor.or(file.previous.map(|previous| previous.moment));
        // An offset follows the first entry that it dates.
        file.iter().for_each(|entry| self.dates.learn(&entry));
    }

    pub fn date(&self, entry: EntryRef<'_>, file: &LogFile) -> Date {
        let latest = file.name.moment.at(entry.time()).wall;
        let earliest = self.anchor.map_or(latest, |anchor| anchor.at(entry.time()).wall);
        let exactly = |time| Date { earliest: time, latest: time };
        if latest.since(earliest) <= TOLERANCE {
            return exactly(latest);
        }
        let recorded = self.dates.date_nanos(entry.header()).map(WallTime::of_nanos);
        // A date beyond the bounds shows that the two clocks disagree.
        let is_plausible =
            |date: &WallTime| date.since(latest).max(earliest.since(*date)) <= TOLERANCE;
        match recorded.filter(is_plausible) {
            Some(recorded) if latest.since(recorded) <= TOLERANCE => exactly(latest),
            Some(recorded) => exactly(recorded),
            None => Date { earliest, latest },
        }
    }

    /// Returns a time at which no later entry existed.
    pub fn finish(&mut self, file: &LogFile) -> WallTime {
        let moment = file.name.moment;
        let last = file.entries.as_ref().and_then(|all| all.entry(file.name.last.index));
        // While the archiver catches up, it computes the moment of the last entry instead of observing one.
        let computed = last.filter(|entry| milliseconds(entry.time()) == moment.log_ms);
        let end = computed.map_or(moment.wall, |entry| self.date(entry, file).earliest);
        if end == moment.wall {
            self.anchor = Some(moment);
        }
        end
    }
}

/// Whether log time has stood still between the moments of two files.
pub fn crosses_outage(earlier: &Name, later: &Name) -> bool {
    let expected = earlier.moment.at(later.moment.log_time());
    later.moment.wall.since(expected.wall) > TOLERANCE
}
