//! The final phases of a simulation: all faults stop, the cluster must recover, and the final
//! checks run.
//!
//! 1. `Healed`: a leader must emerge, every client must be served again, and the *operators*
//!    (clients that change the membership) must repair members with a lost directory or a stale
//!    address.
//! 2. `Draining`: clients send no new requests, and the nodes must converge.
//! 3. `Finished`: the final states and the clients' history are checked.
//!
//! `self.now` is the simulated time in nanoseconds.

use std::time::Duration;

use raft_model::LogId;
use raft_server::driver::Driver;
use raft_state::kv::FEATURE_LEVEL;

use super::clients::SimClient;
use super::event_queue::SimEvent;
use super::host::process::CrashKind;
use super::host::{HostState, SimHost};
use super::invariants::ObservedState;
use super::network::NetworkConditions;
use super::report::recorder;
use super::{Fault, Simulation, SimulationPhase};

/// The number of election timeouts allowed for electing a leader.
const LEADER_ELECTION_TIMEOUTS: u32 = 10;

/// The number of election timeouts allowed for all nodes to converge and all calls to complete.
const CONVERGENCE_TIMEOUTS: u32 = 100;

/// How long the effects of earlier faults may last, such as connections that have to time out and
/// backoff after failed dials.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// A process whose disk operations would take longer than this is restarted instead of awaited.
const MAX_DISK_WAIT_NANOS: u64 = 500_000_000;

/// How long the effects of earlier faults may delay the first leader. A failed dial is retried
/// within two seconds.
const RECONNECT_ALLOWANCE: Duration = Duration::from_secs(4);

/// Extra time for dialing each stale address of a node that has moved.
const STALE_ADDRESS_ALLOWANCE: Duration = Duration::from_secs(6);

/// How often the recovery is checked.
const CHECK_INTERVAL_NANOS: u64 = 20_000_000;

impl Simulation {
    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.phase = SimulationPhase::Healed;
        self.healed_at = self.now;
        self.log_event(None, || "all faults end".to_owned());
        let mut network = self.network.borrow_mut();
        network.heal();
        network.conditions = NetworkConditions {
            window_bytes: network.conditions.window_bytes,
            ..NetworkConditions::BASELINE
        };
        drop(network);
        self.stop_clones();
        let lost_hosts = self.choose_lost_hosts();
        for host_id in 0..self.hosts.len() {
            // Upgrade every host. A process that still runs an earlier version is restarted below.
            self.hosts[host_id].feature_level = FEATURE_LEVEL;
            let is_old_version = self.runs_earlier_version(host_id);
            if lost_hosts.contains(&host_id) {
                self.kill_if_alive(host_id, CrashKind::PowerLoss);
                self.hosts[host_id].state = HostState::Retired("it never comes back".to_owned());
                self.log_event(Some(host_id), || "never comes back".to_owned());
                continue;
            }
            let host = &self.hosts[host_id];
            let is_stuck =
                host.disk_busy_until.max(host.busy_until) > self.now + MAX_DISK_WAIT_NANOS;
            if host.disk.is_read_only() {
                self.kill_if_alive(host_id, CrashKind::PowerLoss);
            } else if is_stuck || is_old_version {
                self.kill_if_alive(host_id, CrashKind::ProcessKill);
            }
            let host = &mut self.hosts[host_id];
            host.disk.heal(self.now);
            host.paused_until = host.paused_until.min(self.now);
            if host.state == HostState::Stopped {
                // The start is delayed while the disk is still busy with operations of the previous
                // process.
                let at = host.disk_busy_until.max(self.now);
                self.healed_at = self.healed_at.max(at);
                self.queue.push(at, SimEvent::StartProcess { host_id });
            } else if host.state == HostState::Running {
                self.hosts[host_id].process.next_iteration_at = None;
                self.schedule_iteration(host_id, self.now);
            }
        }
        self.operators().for_each(|operator| operator.repairs_first = true);
        self.queue.push(self.now + CHECK_INTERVAL_NANOS, SimEvent::CheckRecovery);
    }

    /// Kills the process on a host, if there is one. A power loss hits the disk even without a
    /// process.
    pub(super) fn kill_if_alive(&mut self, host_id: usize, crash_kind: CrashKind) {
        if self.hosts[host_id].is_alive() {
            self.kill(host_id, crash_kind);
        } else if crash_kind == CrashKind::PowerLoss {
            self.hosts[host_id].disk.lose_power(self.now);
            self.hosts[host_id].read_floor.lose_power();
        }
    }

    /// Checks whether the cluster has recovered in time. A *joiner* is a running node that must
    /// join the cluster automatically.
    pub(super) fn check_recovery(&mut self) {
        let elapsed = Duration::from_nanos(self.now.saturating_sub(self.healed_at));
        let election_timeout = self.scenario.election_timeout;
        let has_leader = self.has_ready_leader();
        let reconnect_time = if self.scenario.has_fault(Fault::Moves) {
            RECONNECT_ALLOWANCE + STALE_ADDRESS_ALLOWANCE
        } else {
            RECONNECT_ALLOWANCE
        };
        // A slow client may be between calls, and a call that started before the faults ended may
        // fail.
        let max_think_time =
            self.clients.iter().map(SimClient::max_think_time).max().unwrap_or_default();
        if !self.scenario.limits_data_loss {
            // Too much data may be lost for the cluster to recover, so only safety is checked.
            if elapsed > SETTLE_TIME {
                self.phase = SimulationPhase::Finished;
                return self.check_history();
            }
            return self.queue.push(self.now + CHECK_INTERVAL_NANOS, SimEvent::CheckRecovery);
        }
        match self.phase {
            SimulationPhase::Healed => {
                self.has_had_leader |= has_leader;
                if has_leader && self.has_waiting_joiner() {
                    self.unblock_joiners();
                }
                let is_repaired =
                    has_leader && !self.needs_membership_repair() && !self.has_waiting_joiner();
                let all_served = self
                    .clients
                    .iter()
                    .all(|sim_client| sim_client.last_response_at > self.healed_at)
                    && self.gates.all_served_after(self.healed_at);
                if is_repaired && all_served {
                    self.log_event(None, || format!("serves again after {elapsed:?}"));
                    self.phase = SimulationPhase::Draining;
                    self.clients.iter_mut().for_each(|client| client.is_done = true);
                    self.auth_clients.iter_mut().for_each(|auth_client| auth_client.is_done = true);
                } else if elapsed > LEADER_ELECTION_TIMEOUTS * election_timeout + reconnect_time
                    && !self.has_had_leader
                {
                    return self.report_liveness_violation("there is no leader", elapsed);
                } else if elapsed
                    > CONVERGENCE_TIMEOUTS * election_timeout + 3 * SETTLE_TIME + 2 * max_think_time
                {
                    let message = if all_served {
                        "the membership isn't repaired"
                    } else {
                        "not every client is served"
                    };
                    return self.report_liveness_violation(message, elapsed);
                }
            }
            SimulationPhase::Draining => {
                let pending_work = self.gates.pending_work();
                let all_idle = self.clients.iter().all(SimClient::is_idle)
                    && self.load.history.is_idle()
                    && pending_work.is_none();
                if self.has_converged() && all_idle {
                    return self.run_final_checks();
                }
                if elapsed
                    > 2 * CONVERGENCE_TIMEOUTS * election_timeout
                        + 6 * SETTLE_TIME
                        + 2 * max_think_time
                {
                    let message =
                        pending_work.as_deref().unwrap_or("the nodes don't reach the same state");
                    return self.report_liveness_violation(message, elapsed);
                }
            }
            SimulationPhase::Faulty | SimulationPhase::Finished => return,
        }
        self.queue.push(self.now + CHECK_INTERVAL_NANOS, SimEvent::CheckRecovery);
    }

    /// Restarts the stopped clients, and so the operators, to replace a node that has just exited. A
    /// node can find earlier damage after the faults have ended.
    pub(super) fn resume_operators(&mut self) {
        if self.phase != SimulationPhase::Draining {
            return;
        }
        recorder::mark_regression("loses a member after the operators have stopped");
        self.phase = SimulationPhase::Healed;
        for client in 0..self.clients.len() {
            self.clients[client].is_done = false;
            if self.clients[client].is_idle() {
                self.run_client(client, None);
            }
        }
    }

    fn unblock_joiners(&mut self) {
        self.fix_joiner_configs();
        if self.clients.iter().any(|client| client.transfers_leadership) {
            recorder::mark_regression("has transfers while an applicant waits");
        }
        // A leader replaces a member only after it has seen no sign of that member for
        // several seconds, so leadership must stay put.
        self.clients.iter_mut().for_each(|client| client.transfers_leadership = false);
    }

    fn report_liveness_violation(&mut self, message: &str, elapsed: Duration) {
        let state = |(host, observed): (&SimHost, &ObservedState)| {
            let (state, ObservedState { term, last_id, commit, applied, .. }) =
                (&host.state, observed);
            format!(
                "{state:?} term {term} last {last_id} commit {commit} applied {}",
                applied.index
            )
        };
        let states =
            self.hosts.iter().zip(&self.observed).map(state).collect::<Vec<_>>().join("; ");
        self.report_violation(format!(
            "liveness: {message} {elapsed:?} after the faults ended: {states}"
        ));
    }

    /// Whether there is a leader that has committed an entry of its own term.
    pub(super) fn has_ready_leader(&self) -> bool {
        let Some(raft) = self.leader_raft() else { return false };
        raft.log_id_at(raft.commit_index()).map(|id| id.term) == raft.leadership_term()
    }

    /// Whether all running members have committed and applied the leader's whole log.
    fn has_converged(&self) -> bool {
        let (Some(leader), Some(raft)) = (self.leader_host(), self.leader_raft()) else {
            return false;
        };
        let (last, (_, configuration)) = (raft.last_log_id(), raft.configuration());
        // A membership change in progress must complete.
        !configuration.is_joint()
            && !configuration.is_prepared()
            && self.has_newest_feature_level(leader)
            && (0..self.hosts.len()).filter(|host_id| self.must_converge(*host_id)).all(|host_id| {
                let observed = &self.observed[host_id];
                self.is_running(host_id)
                    && observed.last_id == last
                    && observed.commit == last.index
                    && observed.applied == last
            })
    }

    /// Whether a host must have the same state as the rest of the cluster at the end. That includes
    /// a host with a vacancy.
    fn must_converge(&self, host_id: usize) -> bool {
        let host = &self.hosts[host_id];
        !host.is_retired() && (self.is_member(host_id) || self.has_vacancy_for(host_id))
    }

    fn run_final_checks(&mut self) {
        self.phase = SimulationPhase::Finished;
        let hashes: Vec<u128> = self.member_drivers().map(Driver::state_hash).collect();
        if hashes.iter().any(|hash| *hash != hashes[0]) {
            return self.report_violation(format!("the final states differ: {hashes:x?}"));
        }
        if let Err(message) = self.check_load_outcomes() {
            return self.report_violation(message);
        }
        #[cfg(feature = "store")]
        if self.scenario.runs_store()
            && let Err(message) = self.check_store()
        {
            return self.report_violation(message);
        }
        self.check_history();
    }

    fn member_drivers(&self) -> impl Iterator<Item = &Driver> {
        let host_ids = (0..self.hosts.len()).filter(|host_id| self.must_converge(*host_id));
        host_ids.filter_map(|host_id| self.hosts[host_id].driver())
    }

    /// Records the final contents of the store, and checks against them the responses that the
    /// Redis and etcd workers and the clients of the gates have received.
    #[cfg(feature = "store")]
    fn check_store(&mut self) -> Result<(), String> {
        let Some(driver) = self.member_drivers().next() else { return Ok(()) };
        let view = raft_kv_server::kv_state_machine(driver).view();
        let time_us = self.now / 1000;
        // Keys from "t" on, such as those of payments, have checkers of their own.
        let checked_items = view.range(b"").filter(|(key, _)| key < &&b"t"[..]);
        self.history.record_final_state(time_us, view.applied().index, checked_items);
        self.check_workers(&view)?;
        self.check_gates(&view)
    }

    fn check_history(&mut self) {
        let verdict = self.history.check();
        self.undecided_checks = verdict.undecided.iter().map(ToString::to_string).collect();
        if !verdict.violations.is_empty() {
            self.report_violation(verdict.to_string());
        }
        let checker = &self.checker;
        let is_committed = |index, term| checker.committed_term(index) == Some(term);
        let violation = self
            .auth_history
            .find_violation(is_committed)
            .or_else(|| self.history.payments.check());
        let violation = violation.or_else(|| self.history.leader_key.check());
        let check_expiry = || {
            let is_committed = |id: LogId| is_committed(id.index, id.term);
            self.history.expiry.check(is_committed, self.scenario.max_drift_ppm()).err()
        };
        if let Some(violation) = violation.or_else(check_expiry) {
            self.report_violation(violation);
        }
    }
}
