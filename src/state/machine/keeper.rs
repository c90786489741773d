//! Compares the state hashes that the replicas report at checkpoints.

use std::collections::{BTreeMap, VecDeque};

use raft_model::{Configuration, Index, Member, MemberInfo, MemberRole};

use super::checkpoint::CheckpointReport;

/// How many reports are kept for each member.
pub const KEPT_CHECKPOINTS: usize = 64;

/// The last [`KEPT_CHECKPOINTS`] reports of each member.
///
/// It finds members whose state differs. The caller decides what to do about them.
#[derive(Clone, Debug, Default)]
pub struct CheckpointKeeper {
    reports: BTreeMap<Member, VecDeque<CheckpointReport>>,
    held: Option<Index>,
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

impl CheckpointKeeper {
    /// Records what `member`, which may be this node, reports at a committed checkpoint. The report
    /// replaces the member's last one if both are of the same checkpoint, and is dropped if it is
    /// of an earlier one.
    pub fn hear(&mut self, member: Member, report: CheckpointReport) {
        let held = self.held;
        let reports = self.reports.entry(member).or_default();
        match reports.back_mut() {
            Some(last) if last.index == report.index => *last = report,
            Some(last) if last.index > report.index => {}
            _ => {
                if reports.len() == KEPT_CHECKPOINTS {
                    let oldest = reports.front().map(|report| report.index);
                    reports.remove(usize::from(oldest == held));
                }
                reports.push_back(report);
            }
        }
    }

    /// Keeps the reports at this checkpoint from now on, however old they get. Those at the
    /// checkpoint that was held before are kept no longer than others.
    pub const fn hold(&mut self, index: Option<Index>) {
        self.held = index;
    }

    /// The checkpoint whose reports are kept, however old they get.
    #[must_use]
    pub const fn held(&self) -> Option<Index> {
        self.held
    }

    /// Drops the reports of `member`, because its state was replaced or it has left the cluster.
    pub fn forget(&mut self, member: Member) {
        self.reports.remove(&member);
    }

    /// What `member` reported at `index`.
    #[must_use]
    pub fn report(&self, member: Member, index: Index) -> Option<u128> {
        let reports = self.reports.get(&member)?;
        let at = reports.binary_search_by_key(&index, |report| report.index).ok()?;
        Some(reports[at].hash)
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
        let Some(own) = self.report(member, index) else { return CheckpointVerdict::Undecided };
        let members = configuration.members().iter().filter_map(MemberInfo::identity);
        let hashes: Vec<u128> = members.filter_map(|member| self.report(member, index)).collect();
        match hashes.iter().find(|&&hash| self.has_majority(hash, index, configuration)) {
            Some(&majority) if majority == own => CheckpointVerdict::Agrees,
            Some(&majority) => CheckpointVerdict::Differs { majority },
            None if hashes.iter().all(|&hash| hash == own) => CheckpointVerdict::Undecided,
            None => CheckpointVerdict::Disputed,
        }
    }

    fn has_majority(&self, hash: u128, index: Index, configuration: &Configuration) -> bool {
        let reports_it = |info: &MemberInfo| {
            info.identity().is_some_and(|member| self.report(member, index) == Some(hash))
        };
        [MemberRole::votes_in_outgoing, MemberRole::votes_in_incoming].into_iter().all(|votes| {
            let voters = || configuration.members().iter().filter(|info| votes(info.standing));
            2 * voters().filter(|info| reports_it(info)).count() > voters().count()
        })
    }
}
