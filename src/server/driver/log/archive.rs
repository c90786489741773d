//! Monitors the continuous backup. The archiver (`raft-ctl backup follow`) reports its progress to
//! every node, so a node can detect when the reports stop, and retain the entries that aren't
//! archived yet. Reports are kept only in memory, so a node assumes the worst until it receives the
//! first one.

use std::time::Duration;

use raft_model::events::HealthCode;
use raft_model::{Index, Time};
use raft_ops::config::MaxArchiveAge;
use raft_wire::{ArchiveState, ArchiverStatus, HealthReason};

use super::Log;
use crate::driver::consensus::RaftHandle;

/// The maximum archive age if an archiver reports but raft.ini sets no limit. It is also the lowest
/// limit for the audit age, even if raft.ini sets a lower one for the archive.
const DEFAULT_MAX_AGE: Duration = Duration::from_secs(60);

/// After this long, a report can be superseded by any report from another archiver.
const REPORT_TTL: Duration = Duration::from_secs(10);

const CHECK_ARCHIVER_HINT: &str = "look at `raft-ctl backup follow`";

/// The relevant archiver reports. Each of the three may come from a different archiver.
#[derive(Debug, Default)]
pub struct ArchiveMonitor {
    max_age: MaxArchiveAge,
    /// The report that keeps the archive within its limits for the longest time.
    freshest: Option<ReceivedReport>,
    /// The report with the highest archived index.
    furthest: Option<ReceivedReport>,
    /// The latest report of a problem, until the problem is resolved.
    alarm: Option<ReceivedReport>,
}

#[derive(Clone, Copy, Debug)]
struct ReceivedReport {
    received_at: Time,
    status: ArchiverStatus,
}

impl ReceivedReport {
    /// The time since the archive last contained all committed entries.
    fn archive_age(&self, now: Time) -> Duration {
        self.status.age.unwrap_or_default() + now.since(self.received_at)
    }

    /// The time since the last successful *audit*: a listing of the archive that showed all files
    /// needed for a restore.
    fn audit_age(&self, now: Time) -> Duration {
        self.status.audit_age + now.since(self.received_at)
    }

    /// Whether `later` replaces this report regardless of its content.
    fn is_superseded_by(&self, later: &ReceivedReport) -> bool {
        let archiver_id = self.status.archiver;
        // The id 0 means that the archiver is unknown.
        let is_same_archiver = archiver_id != 0 && archiver_id == later.status.archiver;
        is_same_archiver || later.received_at.since(self.received_at) > REPORT_TTL
    }
}

impl ArchiveMonitor {
    pub fn new(max_age: MaxArchiveAge) -> ArchiveMonitor {
        ArchiveMonitor { max_age, ..ArchiveMonitor::default() }
    }

    pub fn record_report(&mut self, now: Time, status: ArchiverStatus) {
        let incoming = ReceivedReport { received_at: now, status };
        let is_further = |current: ReceivedReport| {
            current.is_superseded_by(&incoming) || status.last >= current.status.last
        };
        if self.furthest.is_none_or(is_further) {
            self.furthest = Some(incoming);
        }
        // A report without an age doesn't show that the archive is restorable.
        if status.age.is_some() {
            let validity = |report| self.remaining_validity(report, now);
            let is_fresher = |current: ReceivedReport| {
                current.is_superseded_by(&incoming) || validity(incoming) >= validity(current)
            };
            if self.freshest.is_none_or(is_fresher) {
                self.freshest = Some(incoming);
            }
            self.alarm.take_if(|alarm| alarm.is_superseded_by(&incoming));
        }
        if status.is_broken || status.is_base_overdue {
            self.alarm = Some(incoming);
        }
    }

    /// The index after which the archiver may still need entries.
    pub fn retain_after(&self) -> Option<Index> {
        let archived_index = self.furthest.map(|report| report.status.last);
        match self.max_age {
            MaxArchiveAge::Off => None,
            MaxArchiveAge::Unset => archived_index,
            MaxArchiveAge::Limit(_) => archived_index.or(Some(Index::ZERO)),
        }
    }

    /// Returns the health problems of the backup. `compacted` is the last entry that this node has
    /// discarded.
    pub fn health_reasons(&self, now: Time, compacted: Index) -> Vec<HealthReason> {
        if self.max_age == MaxArchiveAge::Off {
            return Vec::new();
        }
        let mut reasons = Vec::new();
        let mut add_reason = |code, problem: &str, advice: &str| {
            let message = format!("the continuous backup {problem}: {advice}");
            reasons.push(HealthReason::new(code, None, message));
        };
        let alarm = self.alarm.map(|report| report.status).unwrap_or_default();
        if alarm.is_broken {
            add_reason(
                HealthCode::ArchiveBroken,
                "can't restore the current state",
                CHECK_ARCHIVER_HINT,
            );
        }
        if alarm.is_base_overdue {
            add_reason(
                HealthCode::ArchiveBaseOverdue,
                "is failing to store a full backup",
                CHECK_ARCHIVER_HINT,
            );
        }
        if let Some(mut problem) = self.staleness_message(now) {
            if self.furthest.is_some_and(|report| report.status.last < compacted) {
                problem.push_str(", and will have a gap, since the log has outgrown MaxLagSize");
            }
            let advice = format!(
                "{CHECK_ARCHIVER_HINT}. If it was stopped permanently, set MaxArchiveAge = off"
            );
            add_reason(HealthCode::ArchiveOld, &problem, &advice);
        }
        reasons
    }

    fn staleness_message(&self, now: Time) -> Option<String> {
        let Some(freshest) = self.freshest else {
            let problem = "hasn't been up to date since this node started";
            return self.is_archive_expected().then(|| problem.to_owned());
        };
        if !self.remaining_validity(freshest, now).is_zero() {
            return None;
        }
        Some(if freshest.archive_age(now) >= self.age_limit() {
            format!(
                "hasn't been up to date for {} s or longer",
                freshest.archive_age(now).as_secs()
            )
        } else {
            format!("hasn't listed its files for {} s", freshest.audit_age(now).as_secs())
        })
    }

    /// How much longer `report` shows that the archive is within its age limits.
    fn remaining_validity(&self, report: ReceivedReport, now: Time) -> Duration {
        let entries_validity = self.age_limit().saturating_sub(report.archive_age(now));
        let audit_validity =
            self.age_limit().max(DEFAULT_MAX_AGE).saturating_sub(report.audit_age(now));
        entries_validity.min(audit_validity)
    }

    const fn age_limit(&self) -> Duration {
        match self.max_age {
            MaxArchiveAge::Limit(limit) => limit,
            MaxArchiveAge::Unset | MaxArchiveAge::Off => DEFAULT_MAX_AGE,
        }
    }

    const fn is_archive_expected(&self) -> bool {
        matches!(self.max_age, MaxArchiveAge::Limit(_))
    }

    fn state(&self, now: Time) -> ArchiveState {
        let freshest = self.freshest.filter(|_| self.max_age != MaxArchiveAge::Off);
        let age = freshest.map(|report| report.archive_age(now));
        ArchiveState { is_configured: self.max_age != MaxArchiveAge::Unset, age }
    }
}

impl Log {
    pub(crate) const fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.archive.max_age = max_age;
    }

    /// Records the archiver's report, if the request has one, and returns the encoded archive
    /// state.
    pub(crate) fn handle_archive_request(
        &mut self,
        consensus: &RaftHandle,
        status: Option<ArchiverStatus>,
    ) -> Vec<u8> {
        if let Some(status) = status {
            self.archive.record_report(consensus.now(), status);
        }
        self.archive.state(consensus.now()).encode()
    }

    /// Only the leader reports archive problems. The archiver doesn't have to reach other nodes,
    /// such as a standby in another region.
    pub(crate) fn archive_health_reasons(&self, consensus: &RaftHandle) -> Vec<HealthReason> {
        match consensus.leader_term() {
            Some(_) => {
                self.archive.health_reasons(consensus.now(), consensus.raft().log_base().index)
            }
            None => Vec::new(),
        }
    }

    /// A lower bound on the archive's age, or `None` if there is no archive. Alerts need a value
    /// even before the first report, so the node's uptime is used until then.
    pub(crate) fn archive_age(&self, consensus: &RaftHandle) -> Option<Duration> {
        let uptime = self.archive.is_archive_expected().then(|| consensus.now().since(Time::ZERO));
        self.archive.state(consensus.now()).age.or(uptime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn status(archiver_id: u32, age_seconds: u64, last_index: u64) -> ArchiverStatus {
        let (age, last) = (Duration::from_secs(age_seconds), Index(last_index));
        let status = ArchiverStatus { archiver: archiver_id, last, ..ArchiverStatus::default() };
        ArchiverStatus { age: Some(age), audit_age: age, ..status }
    }

    fn health_codes(monitor: &ArchiveMonitor, seconds: u64) -> String {
        monitor
            .health_reasons(at(seconds), Index::ZERO)
            .into_iter()
            .map(|reason| reason.code)
            .collect()
    }

    #[test]
    fn archive_age_is_checked_after_first_report() {
        let mut monitor = ArchiveMonitor::default();
        assert_eq!(health_codes(&monitor, 1000), "");
        monitor.record_report(at(1000), status(0, 1, 70));
        monitor.record_report(at(1001), status(0, 500, 20));
        assert_eq!(monitor.retain_after(), Some(Index(70)));
        assert_eq!(health_codes(&monitor, 1058), "", "the second archiver doesn't count");
        assert_eq!(health_codes(&monitor, 1060), "archive_old");
        assert!(monitor.health_reasons(at(1060), Index(71))[0].message.contains("will have a gap"));
        monitor.max_age = MaxArchiveAge::Off;
        assert_eq!(health_codes(&monitor, 1060), "");
    }

    #[test]
    fn expected_archive_is_stale_until_first_report() {
        let monitor = ArchiveMonitor::new(MaxArchiveAge::Limit(DEFAULT_MAX_AGE));
        assert_eq!(health_codes(&monitor, 1), "archive_old");
        assert_eq!(monitor.retain_after(), Some(Index::ZERO));
        assert_eq!(monitor.state(at(1)).age, None);
    }

    #[test]
    fn alarm_persists_until_another_archiver_reports_intact_archive() {
        let mut monitor = ArchiveMonitor::default();
        monitor
            .record_report(at(0), ArchiverStatus { age: None, is_broken: true, ..status(1, 0, 9) });
        monitor.record_report(at(1), status(2, 0, 9));
        assert_eq!(health_codes(&monitor, 30), "archive_broken");
        monitor.record_report(at(30), status(2, 0, 9));
        assert_eq!(health_codes(&monitor, 30), "");
    }

    #[test]
    fn archive_is_stale_if_archiver_cannot_list_files() {
        let mut monitor = ArchiveMonitor::default();
        monitor
            .record_report(at(0), ArchiverStatus { audit_age: DEFAULT_MAX_AGE, ..status(1, 0, 9) });
        assert_eq!(health_codes(&monitor, 0), "archive_old");
    }
}
