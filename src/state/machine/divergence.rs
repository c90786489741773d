//! Compares the state hashes that the replicas report at checkpoints.

use std::collections::{BTreeMap, VecDeque};

use raft_model::{Configuration, Index, Member, MemberInfo, MemberRole};

use super::checkpoint::CheckpointReport;

/// How many reports are kept for each member.
pub const RETAINED_CHECKPOINTS: usize = 64;

/// The last [`RETAINED_CHECKPOINTS`] reports of each member.
///
/// It finds members whose state differs. The caller decides what to do about them.
#[derive(Clone, Debug, Default)]
pub struct DivergenceDetector {
    reports: BTreeMap<Member, VecDeque<CheckpointReport>>,
    pinned: Option<Index>,
}

/// How the state of a member compares with that of the others, by their reports at one checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointVerdict {
    /// Too few members have reported to tell, and no report contradicts that of this member.
    Undecided,
    /// The member has the same state as a majority.
    Agrees,
    /// A majority has another state.
    Differs {
        /// The hash that the majority reports.
        majority: u128,
    },
    /// The members have different states, and none of these has a majority. So nobody can say which
    /// members are wrong, and the cluster isn't healthy.
    Disputed,
}

impl DivergenceDetector {
    /// Records what `member`, which may be this node, reports at a committed checkpoint. The report
    /// replaces the member's last one if both are of the same checkpoint, and is dropped if it is
    /// of an earlier one.
    pub fn record_report(&mut self, member: Member, report: CheckpointReport) {
        let pinned = self.pinned;
        let reports = self.reports.entry(member).or_default();
        match reports.back_mut() {
            Some(last) if last.index == report.index => *last = report,
            Some(last) if last.index > report.index => {}
            _ => {
                if reports.len() == RETAINED_CHECKPOINTS {
                    let oldest = reports.front().map(|report| report.index);
                    reports.remove(usize::from(oldest == pinned));
                }
                reports.push_back(report);
            }
        }
    }

    /// Keeps the reports at this checkpoint from now on, however old they get. Those at the
    /// checkpoint that was held before are kept no longer than others.
    pub const fn pin(&mut self, index: Option<Index>) {
        self.pinned = index;
    }

    /// The checkpoint whose reports are kept, however old they get.
    #[must_use]
    pub const fn pinned(&self) -> Option<Index> {
        self.pinned
    }

    /// Drops the reports of `member`, because its state was replaced or it has left the cluster.
    pub fn remove_member(&mut self, member: Member) {
        self.reports.remove(&member);
    }

    /// What `member` reported at `index`.
    #[must_use]
    pub fn reported_hash(&self, member: Member, index: Index) -> Option<u128> {
        let reports = self.reports.get(&member)?;
        let position = reports.binary_search_by_key(&index, |report| report.index).ok()?;
        Some(reports[position].hash)
    }

    /// Compares the report of `member` at `index` with those of all members of `configuration`. A
    /// majority is one of the voters; while the configuration is joint, it is one of each set of
    /// voters. The verdict may change when others report.
    #[must_use]
    pub fn verdict(
        &self,
        member: Member,
        index: Index,
        configuration: &Configuration,
    ) -> CheckpointVerdict {
        let Some(member_hash) = self.reported_hash(member, index) else {
            return CheckpointVerdict::Undecided;
        };
        let members = configuration.members().iter().filter_map(MemberInfo::identity);
        let hashes: Vec<u128> =
            members.filter_map(|member| self.reported_hash(member, index)).collect();
        match hashes.iter().find(|&&hash| self.has_majority(hash, index, configuration)) {
            Some(&majority) if majority == member_hash => CheckpointVerdict::Agrees,
            Some(&majority) => CheckpointVerdict::Differs { majority },
            None if hashes.iter().all(|&hash| hash == member_hash) => CheckpointVerdict::Undecided,
            None => CheckpointVerdict::Disputed,
        }
    }

    fn has_majority(&self, hash: u128, index: Index, configuration: &Configuration) -> bool {
        let has_reported_hash = |info: &MemberInfo| {
            info.identity().is_some_and(|member| self.reported_hash(member, index) == Some(hash))
        };
        [MemberRole::votes_in_outgoing, MemberRole::votes_in_incoming].into_iter().all(|is_voter| {
            let voters = || configuration.members().iter().filter(|info| is_voter(info.standing));
            2 * voters().filter(|info| has_reported_hash(info)).count() > voters().count()
        })
    }
}
