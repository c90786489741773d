//! Monitors the continuous backup. The archiver (`raft-ctl backup follow`) reports its progress to
//! every node, so a node can detect when the reports stop, and retain the entries that aren't
//! archived yet.
//!
//! Reports are kept only in memory. The leader logs an [`ArchiverRecord`] when an archiver appears
//! or is retired, and when its archive becomes old or recovers. A node relies on that record until
//! it receives its first report. The record has no index or time, since keeping those current would
//! make the log grow for ever.

use std::time::Duration;

use raft_model::events::HealthCode;
use raft_model::{EntryKind, Index, LogId, Time};
use raft_ops::config::MaxArchiveAge;
use raft_state::machine::archiver::{ARCHIVER_FEATURE_LEVEL, ArchiverRecord};
use raft_state::machine::state::CommonState;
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
    /// The record in the applied state, unless it was restored from another cluster.
    record: Option<ArchiverRecord>,
    /// Whether the feature level allows a record.
    can_record: bool,
    /// The last record that this node has proposed.
    proposed: LogId,
    /// When this node last wasn't the leader. Until then, the archiver didn't have to reach it.
    leading_since: Time,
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
        if self.max_age == MaxArchiveAge::Off {
            return;
        }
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

    fn set_max_age(&mut self, max_age: MaxArchiveAge) {
        self.max_age = max_age;
        if max_age == MaxArchiveAge::Off {
            self.forget_reports();
        }
    }

    /// The last report of a retired archiver would otherwise bring its record back.
    const fn forget_reports(&mut self) {
        (self.freshest, self.furthest, self.alarm) = (None, None, None);
    }

    /// The index after which the archiver may still need entries.
    pub fn retain_after(&self) -> Option<Index> {
        let archived_index = self.furthest.map(|report| report.status.last);
        archived_index.or(self.is_archive_expected().then_some(Index::ZERO))
    }

    /// Returns the health problems of the backup. `compacted` is the last entry that this node has
    /// discarded.
    pub fn health_reasons(&self, now: Time, compacted: Index) -> Vec<HealthReason> {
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

    fn is_archive_old(&self, now: Time) -> bool {
        if let Some(freshest) = self.freshest {
            return self.remaining_validity(freshest, now).is_zero();
        }
        // An archiver that was up to date gets time to find a new leader.
        let grace_period = self.age_limit().min(DEFAULT_MAX_AGE);
        let is_excused = self.record.is_some_and(|record| !record.is_archive_old)
            && now.since(self.leading_since) < grace_period;
        self.is_archive_expected() && !is_excused
    }

    fn staleness_message(&self, now: Time) -> Option<String> {
        if !self.is_archive_old(now) {
            return None;
        }
        let Some(freshest) = self.freshest else {
            return Some("hasn't been up to date since this node started".to_owned());
        };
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
        match self.max_age {
            MaxArchiveAge::Off => false,
            MaxArchiveAge::Unset => self.record.is_some(),
            MaxArchiveAge::Limit(_) => true,
        }
    }

    fn state(&self, now: Time) -> ArchiveState {
        let age = self.freshest.map(|report| report.archive_age(now));
        ArchiveState { is_configured: self.can_record || self.max_age != MaxArchiveAge::Unset, age }
    }
}

impl Log {
    pub(crate) fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.archive.set_max_age(max_age);
    }

    /// Takes the archiver's record from the applied `state`.
    pub(crate) fn load_archiver_record(&mut self, consensus: &RaftHandle, state: &CommonState) {
        let archive = &mut self.archive;
        let record = state.archiver.filter(|record| record.cluster == consensus.metadata().cluster);
        if archive.record.is_some() && record.is_none() {
            archive.forget_reports();
        }
        archive.record = record;
        archive.can_record = state.feature_level() >= ARCHIVER_FEATURE_LEVEL;
        if consensus.leader_term().is_none() {
            archive.leading_since = consensus.now();
        }
    }

    /// Proposes a new record if the one in the applied `state` is out of date.
    pub(crate) fn propose_archiver_record(
        &mut self,
        consensus: &mut RaftHandle,
        state: &CommonState,
    ) {
        self.load_archiver_record(consensus, state);
        let (archive, applied) = (&self.archive, state.applied());
        // Otherwise the log may hold a later record than the state.
        let is_record_latest =
            consensus.leader_term() == Some(applied.term) && applied >= archive.proposed;
        if !archive.can_record || !is_record_latest || consensus.is_stopping() {
            return;
        }
        let has_archiver = archive.max_age != MaxArchiveAge::Off
            && (archive.freshest.is_some() || archive.record.is_some());
        let record = has_archiver.then(|| ArchiverRecord {
            cluster: consensus.metadata().cluster,
            is_archive_old: archive.is_archive_old(consensus.now()),
        });
        if record == archive.record {
            return;
        }
        let payload = ArchiverRecord::encode_entry(record);
        if let Some(index) = self.propose_internal(consensus, EntryKind::ARCHIVER, &payload) {
            self.archive.proposed = LogId::new(applied.term, index);
        }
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
        monitor.set_max_age(MaxArchiveAge::Off);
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
