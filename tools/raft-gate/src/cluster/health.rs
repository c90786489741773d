//! Tracks whether clients can currently write through this gate, and whether they should switch to
//! another one.
//!
//! A thread probes the leader periodically, and records each success or [`HealthError`] in
//! [`ClusterHealth`]. The threads that serve clients call one of three checks:
//!
//! | Check | Used by | Ignores |
//! |---|---|---|
//! | [`ClusterHealth::check_writable`] | monitoring | |
//! | [`ClusterHealth::check_ready`] | load balancers | a transient leader stall |
//! | [`ClusterHealth::check_leader_contact`] | Sentinel | errors that the leader reports |

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_client::{
    Attempt, ClientAuth, ClientError, Endpoint, Options, RejectionReason,
    UNREACHABLE_LEADER_ADVICE, survey_with,
};
use raft_model::NodeId;
use raft_model::events::HealthCode;
use raft_model::feature_level::UPGRADE_ADVICE;
use raft_ops::metrics::Metric;
use raft_wire::{HealthReason, StatusReply};

/// How long a node may take to report its leader after a request to the leader has failed.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a leader stall counts as transient. A Lua script may exceed the timeout by the same
/// amount.
const STALL_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// Why writes through this gate fail.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum HealthError {
    #[error("the gate can't reach any node")]
    NodesUnreachable,
    /// Like `NodesUnreachable`, with the error of a node's host name.
    #[error("the gate can't reach any node: {0}")]
    LookupFailed(String),
    /// Nodes respond, and none of them knows a leader.
    #[error("the gate finds no leader that a majority follows")]
    NoLeader,
    /// The probe has found no leader, but the nodes don't confirm that there is none.
    #[error("{}", HealthError::NoLeader)]
    LeaderUnconfirmed,
    #[error("{0}")]
    LeaderUnreachable(UnreachableLeader),
    #[error("the cluster is too old for this gate. {}", UPGRADE_ADVICE)]
    Outdated,
    #[error("the leader's disk is full")]
    DiskFull,
    #[error("on the leader, {0}")]
    LeaderStalled(String),
    /// The probe timed out. This is the message of the client library.
    #[error("{0}")]
    NoResponse(String),
    /// An error message from a node or from the client library.
    #[error("{0}")]
    Other(String),
}

/// A leader that other nodes follow, but that the gate can't reach.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the gate reaches a follower, but not its leader, node {id} at {address}; {}",
    UNREACHABLE_LEADER_ADVICE
)]
pub(crate) struct UnreachableLeader {
    id: NodeId,
    address: String,
}

impl UnreachableLeader {
    /// Returns the newest leader that these nodes report, unless it is one of them.
    fn from_statuses(statuses: &[StatusReply]) -> Option<UnreachableLeader> {
        let followers = statuses.iter().filter(|status| status.leader.is_some());
        let follower = followers.max_by_key(|status| status.term)?;
        let id = follower.leader.filter(|id| statuses.iter().all(|node| node.node.id != *id))?;
        let member = follower.configuration.members().iter().find(|member| member.id == id)?;
        Some(UnreachableLeader { id, address: member.address.clone() })
    }
}

impl HealthError {
    /// Whether the leader itself reported the error, in which case no other gate can write either.
    const fn affects_all_gates(&self) -> bool {
        matches!(self, HealthError::DiskFull | HealthError::LeaderStalled(_))
    }

    /// Finds out why a request to the leader has failed.
    pub(super) fn diagnose(
        error: &ClientError,
        options: &Options,
        auth: &ClientAuth,
    ) -> HealthError {
        use RejectionReason::{CannotConnect, NoLeader, TimedOut};
        let ClientError::Refused(rejection) = error else {
            return HealthError::NoResponse(error.to_string());
        };
        if !matches!(rejection.reason, CannotConnect | NoLeader | TimedOut(_)) {
            return HealthError::Other(error.to_string());
        }
        // One node's view isn't enough: the node on this host may have lost the same link.
        let statuses = query_statuses(&rejection.tried, options, auth);
        if let Some(leader) = UnreachableLeader::from_statuses(&statuses) {
            return HealthError::LeaderUnreachable(leader);
        }
        if !statuses.is_empty() && statuses.iter().all(|status| status.leader.is_none()) {
            return HealthError::NoLeader;
        }
        match rejection.reason {
            CannotConnect if statuses.is_empty() => {
                let mut results = rejection.tried.iter().map(|attempt| &attempt.result);
                match results.find(|result| result.is_lookup_failure()) {
                    Some(result) => HealthError::LookupFailed(result.to_string()),
                    None => HealthError::NodesUnreachable,
                }
            }
            TimedOut(_) => HealthError::NoResponse(error.to_string()),
            _ => HealthError::LeaderUnconfirmed,
        }
    }

    /// Returns the reason why a leader that serves reads can't commit writes, if any.
    ///
    /// Full memory doesn't count: clients must still reach the gate to delete keys and drain
    /// queues.
    pub(super) fn from_leader_status(leader: &StatusReply) -> Option<HealthError> {
        let to_error = |reason: &HealthReason| match HealthCode::parse(&reason.code)? {
            HealthCode::DiskFull => Some(HealthError::DiskFull),
            HealthCode::DiskStill | HealthCode::CommitStalled | HealthCode::WritesBlocked => {
                Some(HealthError::LeaderStalled(reason.message.clone()))
            }
            _ => None,
        };
        leader.reasons.iter().find_map(to_error)
    }
}

/// The statuses of the nodes that respond. Skips those to which one of `attempts` couldn't connect,
/// since waiting for them again would delay the next probe.
fn query_statuses(attempts: &[Attempt], options: &Options, auth: &ClientAuth) -> Vec<StatusReply> {
    let has_failed = |endpoint: &Endpoint| {
        attempts.iter().any(|attempt| {
            attempt.endpoint.address == endpoint.address && attempt.result.is_connect_failure()
        })
    };
    let mut options = Options { timeout: DIAGNOSIS_TIMEOUT, ..options.clone() };
    options.endpoints.retain(|endpoint| !has_failed(endpoint));
    let responses = survey_with(&options, auth).into_iter();
    responses.filter_map(|(_, response)| Some(*response.ok()?)).collect()
}

/// The result of the gate's periodic probes of the leader.
#[derive(Debug, Default)]
pub(crate) struct ClusterHealth(Mutex<ProbeState>);

#[derive(Debug, Default)]
struct ProbeState {
    has_reached_leader: bool,
    /// `None` unless the last probe has failed.
    outage: Option<Outage>,
}

/// A series of failed probes.
#[derive(Debug)]
struct Outage {
    /// Why the latest probe failed.
    error: HealthError,
    /// Health checks fail from this time on. The first failed probe sets it.
    unhealthy_at: Instant,
    /// Like `unhealthy_at`, but set by the first failed probe since the leader last responded.
    contact_lost_at: Option<Instant>,
}

impl ClusterHealth {
    /// Succeeds if a client can write through this gate now.
    pub(crate) fn check_writable(&self) -> Result<(), HealthError> {
        self.check_outage(|outage| Some(outage.unhealthy_at))
    }

    /// Succeeds if a load balancer should keep using this gate. A leader stall, for example during
    /// a long script, is tolerated for `STALL_GRACE_PERIOD`. Otherwise the load balancer would drop
    /// all gates and close every connection, and the client would then resend the script.
    pub(crate) fn check_ready(&self) -> Result<(), HealthError> {
        self.check_leader_contact()?;
        self.check_outage(|outage| match outage.error {
            HealthError::DiskFull => Some(outage.unhealthy_at),
            _ => Some(outage.unhealthy_at + STALL_GRACE_PERIOD),
        })
    }

    /// Succeeds if the gate reaches the leader, so that no other gate would serve a client better.
    pub(crate) fn check_leader_contact(&self) -> Result<(), HealthError> {
        self.check_outage(|outage| outage.contact_lost_at)
    }

    /// Whether a request would only wait for its timeout. A follower can serve a read, even if the
    /// gate can't reach its leader.
    pub(crate) fn is_isolated(&self, is_write: bool) -> bool {
        use HealthError::{
            LeaderUnconfirmed, LeaderUnreachable, LookupFailed, NoLeader, NoResponse,
            NodesUnreachable,
        };
        match self.check_leader_contact() {
            Err(
                NodesUnreachable | LookupFailed(_) | NoLeader | LeaderUnconfirmed | NoResponse(_),
            ) => true,
            Err(LeaderUnreachable(_)) => is_write,
            _ => false,
        }
    }

    /// The error of the latest probe, even if the outage is too short to fail a check.
    fn last_error(&self) -> Option<HealthError> {
        self.lock_state().outage.as_ref().map(|outage| outage.error.clone())
    }

    /// Whether the latest probe has failed, and none of the nodes that then responded knew a leader.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.last_error() == Some(HealthError::NoLeader)
    }

    /// The leader that the latest probe has learned of, but couldn't reach.
    pub(crate) fn unreachable_leader(&self) -> Option<UnreachableLeader> {
        let HealthError::LeaderUnreachable(leader) = self.last_error()? else { return None };
        Some(leader)
    }

    /// Returns the error of the current outage once the time that `fails_at` picks for it has
    /// passed.
    fn check_outage(
        &self,
        fails_at: impl Fn(&Outage) -> Option<Instant>,
    ) -> Result<(), HealthError> {
        let is_past_deadline =
            |outage: &Outage| fails_at(outage).is_some_and(|time| time <= Instant::now());
        match &self.lock_state().outage {
            Some(outage) if is_past_deadline(outage) => Err(outage.error.clone()),
            _ => Ok(()),
        }
    }

    /// Whether the latest probe has found a leader that accepts writes.
    pub(crate) fn has_working_leader(&self) -> bool {
        self.has_reached_leader() && self.last_error().is_none()
    }

    /// Whether the gate has found a working leader since its start.
    pub(crate) fn has_reached_leader(&self) -> bool {
        self.lock_state().has_reached_leader
    }

    pub(crate) fn writable_metric(&self) -> (Metric, u64) {
        let is_writable = self.check_writable().is_ok();
        (Metric::GATE_WRITABLE, u64::from(is_writable))
    }

    pub(crate) fn record_success(&self) {
        *self.lock_state() = ProbeState { has_reached_leader: true, outage: None };
    }

    /// Records a failed probe. `deadline` is when a command that started together with the probe
    /// times out.
    ///
    /// Commands wait for a leader until they time out. So health checks fail only after the deadline of the
    /// first failed probe, and an ordinary election never makes the gate look unhealthy.
    pub(crate) fn record_failure(&self, error: HealthError, deadline: Instant) {
        let mut state = self.lock_state();
        let unhealthy_at = state.outage.as_ref().map_or(deadline, |outage| outage.unhealthy_at);
        let contact_lost_at =
            state.outage.as_ref().and_then(|outage| outage.contact_lost_at).unwrap_or(deadline);
        let contact_lost_at = (!error.affects_all_gates()).then_some(contact_lost_at);
        state.outage = Some(Outage { error, unhealthy_at, contact_lost_at });
    }

    fn lock_state(&self) -> MutexGuard<'_, ProbeState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_stall_fails_only_writable_check_even_after_election() {
        let health = ClusterHealth::default();
        let run_checks = || {
            [health.check_writable(), health.check_ready(), health.check_leader_contact()]
                .map(|result| result.is_ok())
        };
        let stall = || HealthError::LeaderStalled(String::new());
        health.record_failure(stall(), Instant::now());
        assert_eq!(run_checks(), [false, true, true]);
        health.record_failure(HealthError::NoLeader, Instant::now() + STALL_GRACE_PERIOD);
        assert_eq!(run_checks(), [false, true, true]);

        health.record_success();
        health.record_failure(HealthError::NodesUnreachable, Instant::now() - STALL_GRACE_PERIOD);
        assert_eq!(run_checks(), [false, false, false]);
        health.record_failure(stall(), Instant::now());
        assert_eq!(run_checks(), [false, false, true]);
    }

    #[test]
    fn check_fails_from_first_probe_deadline_until_next_success() {
        let health = ClusterHealth::default();
        let far_future = Instant::now() + Duration::from_secs(3600);
        health.record_failure(HealthError::NoLeader, far_future);
        assert_eq!(health.check_writable(), Ok(()));

        health.record_success();
        health.record_failure(HealthError::NoLeader, Instant::now());
        health.record_failure(HealthError::NodesUnreachable, far_future);
        assert_eq!(health.check_writable(), Err(HealthError::NodesUnreachable));

        health.record_success();
        assert_eq!(health.check_writable(), Ok(()));
    }
}
