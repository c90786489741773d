//! Compares the state hashes that the replicas report at points.

use std::collections::{BTreeMap, VecDeque};

use super::point::PointReport;
use crate::model::{Configuration, Index, Member, Seat, Standing};

/// How many reports are kept for each member.
pub const KEPT_POINTS: usize = 64;

/// The last [`KEPT_POINTS`] reports of each member.
///
/// It finds members whose state differs. The caller decides what to do about them.
#[derive(Clone, Debug, Default)]
pub struct PointKeeper {
    reports: BTreeMap<Member, VecDeque<PointReport>>,
    held: Option<Index>,
}

/// How the state of a member compares with that of the others, by their reports at one point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PointVerdict {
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

impl PointKeeper {
    /// Records what `member`, which may be this node, reports at a committed point. The report
    /// replaces the member's last one if both are of the same point, and is dropped if it is of an
    /// earlier one.
    pub fn hear(&mut self, member: Member, report: PointReport) {
        let held = self.held;
        let reports = self.reports.entry(member).or_default();
        match reports.back_mut() {
            Some(last) if last.index == report.index => *last = report,
            Some(last) if last.index > report.index => {}
            _ => {
                if reports.len() == KEPT_POINTS {
                    let oldest = reports.front().map(|report| report.index);
                    reports.remove(usize::from(oldest == held));
                }
                reports.push_back(report);
            }
        }
    }

    /// Keeps the reports at this point from now on, however old they get. Those at the point that
    /// was held before are kept no longer than others.
    pub const fn hold(&mut self, index: Option<Index>) {
        self.held = index;
    }

    /// The point whose reports are kept, however old they get.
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
    ) -> PointVerdict {
        let Some(own) = self.report(member, index) else { return PointVerdict::Undecided };
        let members = configuration.seats().iter().filter_map(Seat::member);
        let hashes: Vec<u128> = members.filter_map(|member| self.report(member, index)).collect();
        match hashes.iter().find(|&&hash| self.has_majority(hash, index, configuration)) {
            Some(&majority) if majority == own => PointVerdict::Agrees,
            Some(&majority) => PointVerdict::Differs { majority },
            None if hashes.iter().all(|&hash| hash == own) => PointVerdict::Undecided,
            None => PointVerdict::Disputed,
        }
    }

    fn has_majority(&self, hash: u128, index: Index, configuration: &Configuration) -> bool {
        let reports_it = |seat: &Seat| {
            seat.member().is_some_and(|member| self.report(member, index) == Some(hash))
        };
        [Standing::votes_in_outgoing, Standing::votes_in_incoming].into_iter().all(|votes| {
            let voters = || configuration.seats().iter().filter(|seat| votes(seat.standing));
            2 * voters().filter(|seat| reports_it(seat)).count() > voters().count()
        })
    }
}
