//! Whether a client can write through this gate now, and whether it should look for another.
//!
//! A thread probes the leader regularly, and notes each success or [`Obstacle`] in [`Health`]. The threads that
//! serve clients read one of three verdicts:
//!
//! | Verdict | For | Ignores |
//! |---|---|---|
//! | [`Health::check`] | monitoring | |
//! | [`Health::check_ready`] | load balancers | a passing stall of the leader |
//! | [`Health::check_contact`] | Sentinel | all that the leader itself reports |

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_client::{Client, Failure, Reason};
use raft_wire::{HealthReason, StatusReply};

use crate::metrics::Metric;

/// How long a node may take to name its leader, after a request to the leader has failed.
const DIAGNOSIS_TIME: Duration = Duration::from_millis(500);

/// How long a stall of the leader counts as passing. A script gets as much time beyond the timeout.
const PASSING_STALL: Duration = Duration::from_secs(60);

/// Why writes through this gate fail.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("the gate can't reach any node")]
    CutOff,
    #[error("the gate finds no leader that a majority follows")]
    NoLeader,
    #[error("the gate reaches a follower, but not its leader at {0}")]
    LeaderUnreachable(String),
    #[error("the leader's disk is full")]
    DiskFull,
    #[error("on the leader, {0}")]
    LeaderStalled(String),
    /// In the words of a node, or of the client library.
    #[error("{0}")]
    Other(String),
}

impl Obstacle {
    /// Whether the leader itself has reported it, so that no other gate can write either.
    const fn affects_all_gates(&self) -> bool {
        matches!(self, Obstacle::DiskFull | Obstacle::LeaderStalled(_))
    }

    /// Finds out why a request to the leader has failed.
    pub(super) fn of_failure(failure: &Failure, client: &mut Client) -> Obstacle {
        let Failure::Refused(refused) = failure else {
            return Obstacle::Other(failure.to_string());
        };
        match refused.reason {
            Reason::CannotConnect => Obstacle::CutOff,
            Reason::NoLeader => {
                // If a node still names a leader, the fault lies between the gate and that leader.
                let status = client.within(DIAGNOSIS_TIME, Client::status).ok();
                let leader = status.and_then(|status| followed_address(&status));
                leader.map_or(Obstacle::NoLeader, Obstacle::LeaderUnreachable)
            }
            _ => Obstacle::Other(failure.to_string()),
        }
    }

    /// Why a leader that answers reads can't commit writes, if it can't.
    ///
    /// Full memory is no obstacle: clients must still reach the gate, to delete keys and to drain queues.
    pub(super) fn of_leader(leader: &StatusReply) -> Option<Obstacle> {
        let obstacle = |reason: &HealthReason| match reason.code.as_str() {
            "disk_full" => Some(Obstacle::DiskFull),
            "disk_still" | "commit_stalled" | "writes_blocked" => {
                Some(Obstacle::LeaderStalled(reason.message.clone()))
            }
            _ => None,
        };
        leader.reasons.iter().find_map(obstacle)
    }
}

/// The address of the leader that this node follows.
fn followed_address(status: &StatusReply) -> Option<String> {
    let leader = status.leader.filter(|leader| *leader != status.node.id)?;
    let member = status.configuration.members().iter().find(|member| member.id == leader)?;
    Some(member.address.clone())
}

/// The result of the gate's regular probes of the leader.
#[derive(Debug, Default)]
pub(crate) struct Health(Mutex<Probes>);

#[derive(Debug, Default)]
struct Probes {
    has_succeeded: bool,
    /// `None` unless the last probe has failed.
    outage: Option<Outage>,
}

/// A series of failed probes.
#[derive(Debug)]
struct Outage {
    /// Why the last one has failed.
    obstacle: Obstacle,
    /// Health checks fail from this time on. The first failed probe sets it.
    report_at: Instant,
    /// The same, but set by the first probe since the leader last answered.
    lost_at: Option<Instant>,
}

impl Health {
    /// Succeeds if a client can write through this gate now.
    pub(crate) fn check(&self) -> Result<(), Obstacle> {
        self.verdict(|outage| Some(outage.report_at))
    }

    /// Succeeds if a load balancer should keep this gate. One that drops all gates during a long script closes
    /// every connection, and the script's client sends it again.
    pub(crate) fn check_ready(&self) -> Result<(), Obstacle> {
        self.check_contact()?;
        self.verdict(|outage| match outage.obstacle {
            Obstacle::DiskFull => Some(outage.report_at),
            _ => Some(outage.report_at + PASSING_STALL),
        })
    }

    /// Succeeds if the gate reaches the leader, so that no other gate would serve a client better.
    pub(crate) fn check_contact(&self) -> Result<(), Obstacle> {
        self.verdict(|outage| outage.lost_at)
    }

    fn verdict(&self, fails_at: impl Fn(&Outage) -> Option<Instant>) -> Result<(), Obstacle> {
        let is_due = |outage: &Outage| fails_at(outage).is_some_and(|time| time <= Instant::now());
        match &self.probes().outage {
            Some(outage) if is_due(outage) => Err(outage.obstacle.clone()),
            _ => Ok(()),
        }
    }

    /// Whether the gate has found a working leader since its start.
    pub(crate) fn has_succeeded(&self) -> bool {
        self.probes().has_succeeded
    }

    pub(crate) fn metric(&self) -> Metric {
        let is_writable = self.check().is_ok();
        ("writable", "Whether a client can write through the gate.", u64::from(is_writable))
    }

    pub(super) fn note_success(&self) {
        *self.probes() = Probes { has_succeeded: true, outage: None };
    }

    /// Notes a failed probe. `deadline` is when a command that began together with the probe times out.
    ///
    /// Commands wait for a leader until they time out. So health checks fail only after the deadline of the
    /// first failed probe, and an ordinary election never makes the gate look unhealthy.
    pub(super) fn note_failure(&self, obstacle: Obstacle, deadline: Instant) {
        let mut probes = self.probes();
        let report_at = probes.outage.as_ref().map_or(deadline, |outage| outage.report_at);
        let lost_at = probes.outage.as_ref().and_then(|outage| outage.lost_at).unwrap_or(deadline);
        let lost_at = (!obstacle.affects_all_gates()).then_some(lost_at);
        probes.outage = Some(Outage { obstacle, report_at, lost_at });
    }

    fn probes(&self) -> MutexGuard<'_, Probes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_monitoring_sees_a_passing_stall_even_if_it_ends_in_an_election() {
        let health = Health::default();
        let verdicts = || {
            [health.check(), health.check_ready(), health.check_contact()]
                .map(|verdict| verdict.is_ok())
        };
        let stall = || Obstacle::LeaderStalled(String::new());
        health.note_failure(stall(), Instant::now());
        assert_eq!(verdicts(), [false, true, true]);
        health.note_failure(Obstacle::NoLeader, Instant::now() + PASSING_STALL);
        assert_eq!(verdicts(), [false, true, true]);

        health.note_success();
        health.note_failure(Obstacle::CutOff, Instant::now() - PASSING_STALL);
        assert_eq!(verdicts(), [false, false, false]);
        health.note_failure(stall(), Instant::now());
        assert_eq!(verdicts(), [false, false, true]);
    }

    #[test]
    fn an_obstacle_counts_from_the_deadline_of_the_first_failed_probe_until_one_succeeds() {
        let health = Health::default();
        let far_ahead = Instant::now() + Duration::from_secs(3600);
        health.note_failure(Obstacle::NoLeader, far_ahead);
        assert_eq!(health.check(), Ok(()));

        health.note_success();
        health.note_failure(Obstacle::NoLeader, Instant::now());
        health.note_failure(Obstacle::CutOff, far_ahead);
        assert_eq!(health.check(), Err(Obstacle::CutOff));

        health.note_success();
        assert_eq!(health.check(), Ok(()));
    }
}
