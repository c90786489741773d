//! What a node knows of the continuous backup: the archiver reports to every node how far it has got. So a
//! node notices its silence, and keeps the entries that it lacks. Reports are only in memory.

use std::time::Duration;

use super::Driver;
use crate::config::MaxArchiveAge;
use crate::model::{Index, Time};
use crate::wire::{ArchiveReport, ArchiveState, HealthReason};

/// The limit if an archiver reports, and raft.ini has none.
const DEFAULT_MAX_AGE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct ArchiveWatch {
    max_age: MaxArchiveAge,
    /// When the best report arrived, and the age in it.
    report: Option<(Time, Duration)>,
    last_archived: Option<Index>,
}

impl ArchiveWatch {
    pub(super) fn note_report(&mut self, now: Time, report: ArchiveReport) {
        // Of two archivers, the one that is ahead counts.
        if self.reported_age(now).is_none_or(|known| report.age <= known) {
            self.report = Some((now, report.age));
        }
        self.last_archived = self.last_archived.max(Some(report.last));
    }

    /// The archiver still wants the entries after this one.
    pub(super) fn last_archived(&self) -> Option<Index> {
        self.last_archived.filter(|_| self.max_age != MaxArchiveAge::Off)
    }

    pub(super) fn state(&self, now: Time) -> ArchiveState {
        let age = match self.max_age {
            MaxArchiveAge::Off => None,
            MaxArchiveAge::Unset => self.reported_age(now),
            // The node's clock begins at its start.
            MaxArchiveAge::Limit(_) => self.reported_age(now).or(Some(now.since(Time::ZERO))),
        };
        ArchiveState { is_configured: self.max_age != MaxArchiveAge::Unset, age }
    }

    fn reason(&self, now: Time) -> Option<HealthReason> {
        let limit = match self.max_age {
            MaxArchiveAge::Limit(limit) => limit,
            MaxArchiveAge::Unset | MaxArchiveAge::Off => DEFAULT_MAX_AGE,
        };
        let age = self.state(now).age.filter(|age| *age > limit)?;
        let message = format!(
            "the continuous backup hasn't been up to date for {} s or longer: look at `raft-ctl backup \
             follow`. If it was ended for good, set MaxArchiveAge = off",
            age.as_secs()
        );
        Some(HealthReason { code: "archive_old".to_owned(), node: None, message })
    }

    fn reported_age(&self, now: Time) -> Option<Duration> {
        self.report.map(|(at, age)| age + now.since(at))
    }
}

impl Driver {
    pub(crate) const fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.archive.max_age = max_age;
    }

    /// Only a leader has one. The archiver needn't reach other nodes, such as a standby in another region.
    pub(super) fn archive_reason(&self) -> Option<HealthReason> {
        self.archive.reason(self.now).filter(|_| self.leadership.leads.is_some())
    }

    /// How long ago the archive had all committed entries; `None` if there is none.
    pub(crate) fn archive_age(&self) -> Option<Duration> {
        self.archive.state(self.now).age
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn report(age_seconds: u64, last: u64) -> ArchiveReport {
        ArchiveReport { age: Duration::from_secs(age_seconds), last: Index(last) }
    }

    #[test]
    fn an_archiver_is_missed_once_it_has_reported_or_raft_ini_expects_one() {
        let mut watch = ArchiveWatch::default();
        assert_eq!(watch.reason(at(1000)), None);
        watch.note_report(at(1000), report(1, 70));
        watch.note_report(at(1001), report(500, 20));
        assert_eq!(watch.last_archived(), Some(Index(70)));
        assert_eq!(watch.reason(at(1059)), None, "the second archiver doesn't count");
        assert!(watch.reason(at(1060)).is_some());
        watch.max_age = MaxArchiveAge::Off;
        assert_eq!(watch.reason(at(1060)), None);

        let restarted = ArchiveWatch {
            max_age: MaxArchiveAge::Limit(DEFAULT_MAX_AGE),
            ..ArchiveWatch::default()
        };
        assert_eq!(restarted.reason(at(60)), None);
        assert!(restarted.reason(at(61)).is_some());
    }
}
