//! What a node knows of the continuous backup: the archiver reports to every node how far it has got. So a
//! node notices its silence, and keeps the entries that it lacks. Reports are only in memory, so until the
//! first one a node assumes the worst.

use std::time::Duration;

use raft_model::{Index, Time};
use raft_ops::config::MaxArchiveAge;
use raft_wire::{ArchiveState, ArchiverStatus, HealthReason};

use super::Log;
use crate::driver::core::Core;

/// The limit if an archiver reports, and raft.ini has none. The audit may always be this old.
const DEFAULT_MAX_AGE: Duration = Duration::from_secs(60);

/// An archiver that hasn't repeated a statement for so long is overruled by another.
const MAX_SILENCE: Duration = Duration::from_secs(10);

const LOOK_AT_ARCHIVER: &str = "look at `raft-ctl backup follow`";

/// What the archivers have reported. Each of the three reports may be from another one.
#[derive(Debug, Default)]
pub struct ArchiveWatch {
    max_age: MaxArchiveAge,
    /// The report that keeps the archive within its limits for the longest time.
    best: Option<Heard>,
    /// The one with the highest index.
    furthest: Option<Heard>,
    /// The last one of a problem, until that is solved.
    alarm: Option<Heard>,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    at: Time,
    status: ArchiverStatus,
}

impl Heard {
    fn age(&self, now: Time) -> Duration {
        self.status.age.unwrap_or_default() + now.since(self.at)
    }

    fn audit_age(&self, now: Time) -> Duration {
        self.status.audit_age + now.since(self.at)
    }

    /// Whether a later report replaces this one, whatever it says.
    fn yields_to(&self, later: &Heard) -> bool {
        let archiver = self.status.archiver;
        let is_same = archiver != 0 && archiver == later.status.archiver;
        is_same || later.at.since(self.at) > MAX_SILENCE
    }
}

impl ArchiveWatch {
    pub fn new(max_age: MaxArchiveAge) -> ArchiveWatch {
        ArchiveWatch { max_age, ..ArchiveWatch::default() }
    }

    pub fn note(&mut self, now: Time, status: ArchiverStatus) {
        let heard = Heard { at: now, status };
        let is_further = |known: Heard| known.yields_to(&heard) || status.last >= known.status.last;
        if self.furthest.is_none_or(is_further) {
            self.furthest = Some(heard);
        }
        if status.age.is_some() {
            let time_left = |report| self.time_left(report, now);
            let is_better =
                |known: Heard| known.yields_to(&heard) || time_left(heard) >= time_left(known);
            if self.best.is_none_or(is_better) {
                self.best = Some(heard);
            }
            self.alarm.take_if(|alarm| alarm.yields_to(&heard));
        }
        if status.is_broken || status.is_base_overdue {
            self.alarm = Some(heard);
        }
    }

    /// The archiver may still want the entries after this one.
    pub fn wanted_after(&self) -> Option<Index> {
        let reported = self.furthest.map(|heard| heard.status.last);
        match self.max_age {
            MaxArchiveAge::Off => None,
            MaxArchiveAge::Unset => reported,
            MaxArchiveAge::Limit(_) => reported.or(Some(Index::ZERO)),
        }
    }

    /// `compacted` is the last entry that this node has discarded.
    pub fn reasons(&self, now: Time, compacted: Index) -> Vec<HealthReason> {
        if self.max_age == MaxArchiveAge::Off {
            return Vec::new();
        }
        let mut reasons = Vec::new();
        let mut tell = |code: &str, what: &str, advice: &str| {
            let message = format!("the continuous backup {what}: {advice}");
            reasons.push(HealthReason { code: code.to_owned(), node: None, message });
        };
        let alarm = self.alarm.map(|heard| heard.status).unwrap_or_default();
        if alarm.is_broken {
            tell("archive_broken", "can't restore the present", LOOK_AT_ARCHIVER);
        }
        if alarm.is_base_overdue {
            tell("archive_base_overdue", "fails to store a base", LOOK_AT_ARCHIVER);
        }
        if let Some(mut what) = self.staleness(now) {
            if self.furthest.is_some_and(|heard| heard.status.last < compacted) {
                what.push_str(", and will have a gap, since the log has outgrown MaxLagSize");
            }
            let advice =
                format!("{LOOK_AT_ARCHIVER}. If it was ended for good, set MaxArchiveAge = off");
            tell("archive_old", &what, &advice);
        }
        reasons
    }

    fn staleness(&self, now: Time) -> Option<String> {
        let Some(best) = self.best else {
            let what = "hasn't been up to date since this node started";
            return self.is_expected().then(|| what.to_owned());
        };
        if !self.time_left(best, now).is_zero() {
            return None;
        }
        Some(match best.age(now) >= self.limit() {
            true => format!("hasn't been up to date for {} s or longer", best.age(now).as_secs()),
            false => format!("hasn't listed its files for {} s", best.audit_age(now).as_secs()),
        })
    }

    /// For how long a report still vouches for the archive.
    fn time_left(&self, heard: Heard, now: Time) -> Duration {
        let of_entries = self.limit().saturating_sub(heard.age(now));
        let of_audit = self.limit().max(DEFAULT_MAX_AGE).saturating_sub(heard.audit_age(now));
        of_entries.min(of_audit)
    }

    const fn limit(&self) -> Duration {
        match self.max_age {
            MaxArchiveAge::Limit(limit) => limit,
            MaxArchiveAge::Unset | MaxArchiveAge::Off => DEFAULT_MAX_AGE,
        }
    }

    const fn is_expected(&self) -> bool {
        matches!(self.max_age, MaxArchiveAge::Limit(_))
    }

    fn state(&self, now: Time) -> ArchiveState {
        let best = self.best.filter(|_| self.max_age != MaxArchiveAge::Off);
        let age = best.map(|heard| heard.age(now));
        ArchiveState { is_configured: self.max_age != MaxArchiveAge::Unset, age }
    }
}

impl Log {
    pub(crate) const fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.archive.max_age = max_age;
    }

    /// Returns the answer to a question about the archive, which may bring a report.
    pub(crate) fn note_archiver(&mut self, core: &Core, status: Option<ArchiverStatus>) -> Vec<u8> {
        if let Some(status) = status {
            self.archive.note(core.now(), status);
        }
        self.archive.state(core.now()).encode()
    }

    /// Only a leader has any. The archiver needn't reach other nodes, such as a standby in another region.
    pub(crate) fn archive_reasons(&self, core: &Core) -> Vec<HealthReason> {
        match core.leading_term() {
            Some(_) => self.archive.reasons(core.now(), core.raft().base().index),
            None => Vec::new(),
        }
    }

    /// The least age that the archive has; `None` if there is none. Alerts need a value also before the
    /// first report, so that is the node's uptime.
    pub(crate) fn archive_age(&self, core: &Core) -> Option<Duration> {
        let uptime = self.archive.is_expected().then(|| core.now().since(Time::ZERO));
        self.archive.state(core.now()).age.or(uptime)
    }
}

#[cfg(test)]
mod tests {
    use raft_wire::ArchiveReport;

    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn status(archiver: u32, age_seconds: u64, last: u64) -> ArchiverStatus {
        let report = ArchiveReport { age: Duration::from_secs(age_seconds), last: Index(last) };
        ArchiverStatus { archiver, ..report.into() }
    }

    fn codes(watch: &ArchiveWatch, seconds: u64) -> String {
        watch.reasons(at(seconds), Index::ZERO).into_iter().map(|reason| reason.code).collect()
    }

    #[test]
    fn an_archiver_is_missed_once_it_has_reported() {
        let mut watch = ArchiveWatch::default();
        assert_eq!(codes(&watch, 1000), "");
        watch.note(at(1000), status(0, 1, 70));
        watch.note(at(1001), status(0, 500, 20));
        assert_eq!(watch.wanted_after(), Some(Index(70)));
        assert_eq!(codes(&watch, 1058), "", "the second archiver doesn't count");
        assert_eq!(codes(&watch, 1060), "archive_old");
        assert!(watch.reasons(at(1060), Index(71))[0].message.contains("will have a gap"));
        watch.max_age = MaxArchiveAge::Off;
        assert_eq!(codes(&watch, 1060), "");
    }

    #[test]
    fn a_restarted_node_assumes_the_worst_of_an_archive_that_it_expects() {
        let watch = ArchiveWatch::new(MaxArchiveAge::Limit(DEFAULT_MAX_AGE));
        assert_eq!(codes(&watch, 1), "archive_old");
        assert_eq!(watch.wanted_after(), Some(Index::ZERO));
        assert_eq!(watch.state(at(1)).age, None);
    }

    #[test]
    fn an_alarm_outlasts_its_archiver_until_another_finds_the_archive_whole() {
        let mut watch = ArchiveWatch::default();
        watch.note(at(0), ArchiverStatus { age: None, is_broken: true, ..status(1, 0, 9) });
        watch.note(at(1), status(2, 0, 9));
        assert_eq!(codes(&watch, 30), "archive_broken");
        watch.note(at(30), status(2, 0, 9));
        assert_eq!(codes(&watch, 30), "");
    }

    #[test]
    fn an_archiver_that_writes_but_cannot_list_does_not_keep_the_archive_young() {
        let mut watch = ArchiveWatch::default();
        watch.note(at(0), ArchiverStatus { audit_age: DEFAULT_MAX_AGE, ..status(1, 0, 9) });
        assert_eq!(codes(&watch, 0), "archive_old");
    }
}
