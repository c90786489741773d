//! The fault `SlowReplays`: a restarted node takes many election timeouts to apply its log.
//! Meanwhile it stores entries and votes, so it may be elected.
//!
//! In a *calm* scenario, only crashes and shutdowns disturb the cluster. That bounds how long
//! clients may have to wait while some node could serve them. The bound is checked twice per
//! election timeout.

use raft_consensus::Raft;
use raft_model::{Index, Term};
use raft_server::driver::Driver;
use raft_storage::FileWork;

use crate::simulation::host::SimHost;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Scenario, Simulation};

/// The minimum and maximum duration of a slow replay, in election timeouts. The maximum is below
/// the time after which a node considers its disk stalled.
const REPLAY_DURATION_IN_TIMEOUTS: (u64, u64) = (4, 20);

/// The share of replays that are slow, in permille.
const SLOW_REPLAY_PERMILLE: u64 = 700;

/// The number of consecutive checks that may find no serving node. It allows for a lease and
/// several split votes.
const MAX_UNAVAILABLE_CHECKS: u32 = 14;

/// The number of consecutive checks that may find the same leader still replaying its log.
const MAX_REPLAYING_LEADER_CHECKS: u32 = 3;

#[derive(Debug)]
pub(crate) struct SlowReplayState {
    rng: Random,
    /// `None` if the last check found a serving node, or no node that could serve.
    outage: Option<ServiceOutage>,
}

/// A period in which no node serves clients, although one could.
#[derive(Clone, Copy, Debug)]
struct ServiceOutage {
    /// The number of process exits before the outage started. Another exit is a new fault, and
    /// starts a new outage.
    exit_count: u64,
    /// The number of consecutive checks that found no serving node.
    unavailable_checks: u32,
    /// The leader's term at the last check, if the leader was replaying its log.
    replaying_term: Option<Term>,
    /// The number of consecutive checks that found that leader.
    replaying_leader_checks: u32,
}

impl SlowReplayState {
    pub(crate) fn new(scenario: &Scenario) -> SlowReplayState {
        SlowReplayState { rng: Random::stream(scenario.seed, "replays"), outage: None }
    }
}

impl Simulation {
    /// Returns the extra time that the file thread takes for this work, if it is the first read of
    /// a replay.
    pub(crate) fn choose_replay_delay(&mut self, host_id: usize, work: &FileWork) -> u64 {
        let FileWork::ReadEntries { first, .. } = work else { return 0 };
        let is_active = self.is_fault_active(Fault::SlowReplays);
        let host = &mut self.hosts[host_id];
        let is_replay = is_replaying(host) && *first == applied_index(host).next();
        if !is_active || !is_replay || host.process.replay_delayed_until.is_some() {
            return 0;
        }
        if !self.replays.rng.permille(SLOW_REPLAY_PERMILLE) {
            host.process.replay_delayed_until = Some(self.now);
            return 0;
        }
        let (min, max) = REPLAY_DURATION_IN_TIMEOUTS;
        let delay = self.replays.rng.between(min, max) * self.faults.election_timeout;
        host.process.replay_delayed_until = Some(self.now + delay);
        recorder::mark("world", "slow replay");
        self.log_event(Some(host_id), || format!("takes {delay} ns to replay its log"));
        delay
    }

    /// In a calm scenario, checks that clients don't wait long while a node could serve them.
    pub(crate) fn check_availability(&mut self) {
        let previous = self.replays.outage.take();
        if !self.scenario.is_calm || !self.is_bootstrapped() || self.is_leader_serving() {
            return;
        }
        let Some(ready_host) = self.find_ready_node() else { return };
        // A host's generation increases whenever its process dies.
        let exit_count = self.hosts.iter().map(|host| host.generation).sum();
        let previous = previous.filter(|outage| outage.exit_count == exit_count);
        let leader = self.leader_host().map(|host_id| &self.hosts[host_id]);
        let replaying_term = leader
            .filter(|host| is_replaying(host))
            .and_then(|host| host.raft()?.leadership_term());
        let with_same_leader = previous
            .filter(|outage| replaying_term.is_some() && outage.replaying_term == replaying_term);
        let unavailable_checks = previous.map_or(0, |outage| outage.unavailable_checks + 1);
        let replaying_leader_checks =
            with_same_leader.map_or(0, |outage| outage.replaying_leader_checks + 1);
        self.replays.outage = Some(ServiceOutage {
            exit_count,
            unavailable_checks,
            replaying_term,
            replaying_leader_checks,
        });
        let problem = if replaying_leader_checks > MAX_REPLAYING_LEADER_CHECKS {
            "for a leader that replays its log"
        } else if unavailable_checks > MAX_UNAVAILABLE_CHECKS {
            "too long for a leader"
        } else {
            return;
        };
        self.report_violation(format!(
            "clients wait {problem}, although node {} could serve",
            ready_host + 1
        ));
    }

    /// Whether there is a leader that has applied an entry of its own term.
    fn is_leader_serving(&self) -> bool {
        let driver = self.leader_host().and_then(|host_id| self.hosts[host_id].driver());
        driver.is_some_and(|driver| {
            driver.raft().leadership_term() == Some(driver.state().applied().term)
        })
    }

    /// Returns a node that could serve clients, provided that a majority is running. It must have
    /// applied everything that any running node has to replay, and need no entry from a disk that
    /// is busy with a replay. Returns `None` while a node is shutting down, since a leader may then
    /// delay its responses.
    fn find_ready_node(&self) -> Option<usize> {
        let running = || self.hosts.iter().filter(|host| host.driver().is_some());
        let is_stopping = |host: &SimHost| {
            host.server.as_ref().is_some_and(|server| server.shutdown_elapsed().is_some())
        };
        let responsive_count = running().filter(|host| !self.is_snapshot_blocked(host)).count();
        if responsive_count <= self.scenario.initial_nodes / 2 || running().any(is_stopping) {
            return None;
        }
        let replay_end = running().map(|host| host.process.last_index_at_start).max()?;
        self.hosts.iter().position(|host| {
            // A long executor job, such as one that applies a heavy entry, gives a node a backlog
            // of its own.
            let has_long_job = host.process.job.as_ref().is_some_and(|job| job.is_long);
            let is_free = host.driver().is_some() && !has_long_job;
            if has_long_job {
                recorder::mark_regression("can't take over because of a long job");
            }
            is_free
                && applied_index(host) >= replay_end
                && !self.needs_disk_of_replaying_leader(host)
        })
    }

    /// Whether a node can't acknowledge entries, because it must first store a snapshot while the
    /// injected read blocks its file thread. A real replay consists of short reads, which alternate
    /// with the snapshot's chunks.
    fn is_snapshot_blocked(&self, host: &SimHost) -> bool {
        host.process.replay_delayed_until.is_some_and(|until| self.now < until)
            && host.raft().is_some_and(Raft::is_receiving_snapshot)
    }

    /// Whether a node lacks an entry that the replaying leader received after its start but has
    /// since evicted from memory.
    fn needs_disk_of_replaying_leader(&self, host: &SimHost) -> bool {
        let leader = self.leader_host().map(|host_id| &self.hosts[host_id]);
        let replaying = leader.filter(|leader| is_replaying(leader)).and_then(SimHost::raft);
        let Some((leader, node)) = replaying.zip(host.raft()) else { return false };
        let needs_disk = node.last_log_id().index.next() < leader.first_in_memory();
        if needs_disk {
            recorder::mark_regression("needs an entry from the disk of a leader that replays");
        }
        needs_disk
    }
}

/// Whether a node has yet to apply the log that it had at startup. The bootstrap entry alone needs
/// no replay.
pub(crate) fn is_replaying(host: &SimHost) -> bool {
    let last_index = host.process.last_index_at_start;
    last_index > Index(1) && applied_index(host) < last_index
}

fn applied_index(host: &SimHost) -> Index {
    host.driver().map(Driver::state).map_or(Index::ZERO, |state| state.applied().index)
}
