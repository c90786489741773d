//! Compares the state hashes that the replicas report at checkpoints.

use std::collections::{BTreeMap, VecDeque};

use raft_model::{Configuration, Index, Member, MemberInfo, MemberRole};

use super::checkpoint::CheckpointReport;

/// The number of reports retained per member.
pub const RETAINED_CHECKPOINTS: usize = 64;

/// Tracks the last [`RETAINED_CHECKPOINTS`] reports of each member.
///
/// It detects members whose state has diverged. The caller decides what to do about them.
#[derive(Clone, Debug, Default)]
pub struct DivergenceDetector {
    reports: BTreeMap<Member, VecDeque<CheckpointReport>>,
    pinned: Option<Index>,
}

/// How a member's state hash compares with the other members' hashes at one checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointVerdict {
    /// Too few members have reported to decide, and no report contradicts this member's.
    Undecided,
    /// The member has the same state as a majority.
    Agrees,
    /// A majority has a different state.
    Differs {
        /// The hash that the majority reports.
        majority: u128,
    },
    /// The members have different states, and no state has a majority. It is impossible to tell
    /// which members are wrong, and the cluster is unhealthy.
    Disputed,
}

impl DivergenceDetector {
    /// Records the report of `member`, which may be the local node, for a committed checkpoint. It
    /// replaces the member's latest report if both are for the same checkpoint, and is ignored if
    /// it is for an earlier one.
    pub fn record_report(&mut self, member: Member, report: CheckpointReport) {
        let pinned = self.pinned;
        let reports = self.reports.entry(member).or_default();
        match reports.back_mut() {
            Some(last) if last.index == report.index => *last = report,
            Some(last) if last.index > report.index => {}
            _ => {
                if reports.len() == RETAINED_CHECKPOINTS {
                    // Drop the oldest report, or the second oldest if the oldest is pinned.
                    let oldest_index = reports.front().map(|report| report.index);
                    reports.remove(usize::from(oldest_index == pinned));
                }
                reports.push_back(report);
            }
        }
    }

    /// Pins the checkpoint at `index`, so that its reports are retained regardless of age. This
    /// unpins the previously pinned checkpoint.
    pub const fn pin(&mut self, index: Option<Index>) {
        self.pinned = index;
    }

    /// The pinned checkpoint, whose reports are retained regardless of age.
    #[must_use]
    pub const fn pinned(&self) -> Option<Index> {
        self.pinned
    }

    /// Drops the reports of `member`, because its state was replaced or it has left the cluster.
    pub fn remove_member(&mut self, member: Member) {
        self.reports.remove(&member);
    }

    /// Returns the hash that `member` reported at `index`.
    #[must_use]
    pub fn reported_hash(&self, member: Member, index: Index) -> Option<u128> {
        let reports = self.reports.get(&member)?;
        let position = reports.binary_search_by_key(&index, |report| report.index).ok()?;
        Some(reports[position].hash)
    }

    /// Compares the report of `member` at `index` with the reports of all members of
    /// `configuration`. Only voters count toward a majority, and a joint configuration needs a
    /// majority of both voter sets. The verdict may change as more reports arrive.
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

    /// Whether a majority of each voter set has reported `hash` at `index`.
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
