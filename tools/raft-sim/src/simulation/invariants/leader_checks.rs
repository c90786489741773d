//! Liveness checks for leaders. A leader that has lost contact with a quorum, whose disk is
//! stalled, or that is transferring leadership must not block the cluster for long. The checks run
//! twice per election timeout.
//!
//! `recorder::mark` and `mark_regression` only count rare states for coverage; they report no
//! violation.

use std::time::Duration;

use raft_consensus::{Raft, RaftError};
use raft_model::{Member, MemberInfo, SnapshotId, Term};

use super::quorum::is_quorum;
use crate::simulation::event_queue::SimEvent;
use crate::simulation::faults::slow_replays::is_replaying;
use crate::simulation::report::recorder;
use crate::simulation::{Simulation, SimulationPhase};

/// The number of consecutive checks that may find a leader in a state that must end within two
/// election timeouts.
const MAX_STUCK_CHECKS: u32 = 8;

/// The same for a whole leadership transfer, whose target first gets eight election timeouts to
/// catch up.
const MAX_TRANSFER_CHECKS: u32 = 3 * MAX_STUCK_CHECKS;

/// The number of election timeouts for which a leader must keep a snapshot transfer that makes no
/// progress. The real limit is ten, but the leader's clock may run fast.
const SNAPSHOT_STALL_TIMEOUTS: u32 = 8;

/// A snapshot that is being sent to a member.
#[derive(Clone, Copy, Debug)]
struct SnapshotTransfer {
    term: Term,
    to: Member,
    snapshot: SnapshotId,
    received_bytes: u64,
    /// The number of consecutive checks that found no progress.
    stalled_checks: u32,
}

/// The state of a host at its last leader check.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderCheckState {
    snapshot_transfers: Vec<SnapshotTransfer>,
    /// The peak size of the log on disk, sampled before each compaction since the last check.
    peak_log_bytes: u64,
    /// The leader's term and the target of its leadership transfer.
    transferee: Option<(Term, Member)>,
    /// The number of consecutive checks that found the same leadership transfer.
    transferee_checks: u32,
    /// The number of consecutive checks that found writes paused for that transfer.
    handover_checks: u32,
    /// The number of consecutive checks that found the leader's disk stalled while a quorum of
    /// peers had more entries and working disks.
    disk_stall_checks: u32,
}

impl Simulation {
    pub(crate) fn schedule_leader_check(&mut self) {
        let interval = self.faults.election_timeout / 2;
        self.queue.push(self.now + interval, SimEvent::CheckLeaders);
    }

    pub(crate) fn check_leaders(&mut self) {
        if self.phase == SimulationPhase::Finished {
            return;
        }
        self.sample_leadership();
        self.mark_regression_states();
        self.check_availability();
        self.check_leases();
        for host_id in 0..self.hosts.len() {
            let previous = std::mem::take(&mut self.leader_checks[host_id]);
            let snapshot_transfers = self.check_snapshot_transfers(host_id, &previous);
            let state = self.check_leader(host_id, &previous).unwrap_or_default();
            let LeaderCheckState {
                transferee,
                transferee_checks,
                handover_checks,
                disk_stall_checks,
                ..
            } = state;
            self.leader_checks[host_id] = LeaderCheckState { snapshot_transfers, ..state };
            if handover_checks > MAX_STUCK_CHECKS || transferee_checks > MAX_TRANSFER_CHECKS {
                let problem = "doesn't finish its leadership transfer";
                self.report_violation(format!("node {} {problem}: {transferee:?}", host_id + 1));
            }
            if disk_stall_checks > MAX_STUCK_CHECKS {
                self.report_violation(format!(
                    "node {} stays leader while its disk stalls",
                    host_id + 1
                ));
            }
        }
        self.schedule_leader_check();
    }

    /// Records the size of a node's log just before it is compacted.
    pub(crate) fn record_log_size(&mut self, host_id: usize) {
        let log_bytes = self.hosts[host_id].disk.log_bytes();
        let state = &mut self.leader_checks[host_id];
        state.peak_log_bytes = state.peak_log_bytes.max(log_bytes);
    }

    /// Checks a leader and returns its new state. Returns `None` if the node isn't a leader or has
    /// had no chance to run.
    fn check_leader(
        &mut self,
        host_id: usize,
        previous: &LeaderCheckState,
    ) -> Option<LeaderCheckState> {
        let election_timeout = self.scenario.election_timeout;
        let host = &self.hosts[host_id];
        let server = host.server.as_ref()?;
        let raft = server.driver()?.raft();
        let term = raft.leadership_term()?;
        // After a process pause, timeouts fire only in the second event loop iteration, and the
        // next pause may come before that.
        if host.paused_until.max(host.busy_until) > self.now {
            if host.paused_until > self.now + 2 * self.faults.election_timeout {
                recorder::mark_regression("is paused for long as leader");
            }
            return None;
        }
        if let Some(message) = quorum_contact_violation(raft, term, election_timeout) {
            self.report_violation(message);
            return None;
        }
        if server.shutdown_elapsed().is_some() {
            return None;
        }
        let transferee = raft.status().transfer_target.map(|target| (term, target));
        let is_stalled = self.has_stalled_disk(host_id);
        let should_step_down = is_stalled && self.is_quorum_ahead(raft);
        // A leader whose disk is stalled keeps retrying the transfer until another node can store
        // its entries. So does a leader that is replaying its log.
        let may_retry = is_stalled && !should_step_down || is_replaying(host);
        if is_stalled && !should_step_down && transferee.is_some() {
            recorder::mark_regression("hands over while the other disks stall too");
        }
        let is_same_transfer =
            transferee.is_some() && transferee == previous.transferee && !may_retry;
        let is_paused =
            is_same_transfer && raft.proposal_error(0) == Some(RaftError::TransferInProgress);
        let should_end = is_same_transfer && !raft.awaits_declining_target();
        Some(LeaderCheckState {
            snapshot_transfers: Vec::new(),
            peak_log_bytes: 0,
            transferee,
            transferee_checks: if should_end { previous.transferee_checks + 1 } else { 0 },
            handover_checks: if is_paused { previous.handover_checks + 1 } else { 0 },
            disk_stall_checks: if should_step_down { previous.disk_stall_checks + 1 } else { 0 },
        })
    }

    /// Whether a slow or full disk has held up the log thread of a node for an election timeout.
    fn has_stalled_disk(&self, host_id: usize) -> bool {
        self.hosts[host_id]
            .process
            .log_busy_since
            .is_some_and(|since| self.now > since + self.faults.election_timeout)
    }

    /// Whether a quorum of peers with working disks has reported more durable entries than this
    /// leader has.
    fn is_quorum_ahead(&self, raft: &Raft) -> bool {
        let (status, (_, configuration)) = (raft.status(), raft.configuration());
        let has_working_disk = |member: Member| {
            let mut host_ids = 0..self.hosts.len();
            let host_id = host_ids.find(|host_id| self.ledgers.member(*host_id) == Some(member));
            host_id.is_some_and(|host_id| !self.has_stalled_disk(host_id))
        };
        is_quorum(configuration, |info| {
            let mut peers = status.peers.iter();
            let peer = peers.find(|peer| Some(peer.member) == info.identity());
            peer.is_some_and(|peer| {
                peer.match_index > raft.durable_index() && has_working_disk(peer.member)
            })
        })
    }

    /// Checks that a leader doesn't abandon a snapshot transfer that is making progress. If it
    /// compacts the entries after the snapshot during the transfer, the member needs the next
    /// snapshot immediately, and may never catch up. The allowed lag is limited, so this is a
    /// violation only if the log stayed far below the limit and the snapshot wasn't corrupted.
    fn check_snapshot_transfers(
        &mut self,
        host_id: usize,
        previous: &LeaderCheckState,
    ) -> Vec<SnapshotTransfer> {
        let host = &self.hosts[host_id];
        let Some((raft, term)) = host.raft().and_then(|raft| Some((raft, raft.leadership_term()?)))
        else {
            return Vec::new();
        };
        let status = raft.status();
        let mut transfers = Vec::new();
        let mut abandoned = None;
        let check_interval = self.scenario.election_timeout / 2;
        let stall_timeout = SNAPSHOT_STALL_TIMEOUTS * self.scenario.host_election_timeout(host_id);
        for peer in &status.peers {
            let Some((snapshot, received_bytes)) = peer.snapshot else { continue };
            let mut prior_transfers = previous.snapshot_transfers.iter();
            let prior = prior_transfers
                .find(|previous| (previous.term, previous.to) == (term, peer.member));
            let unchanged = prior.filter(|transfer| {
                (transfer.snapshot, transfer.received_bytes) == (snapshot, received_bytes)
            });
            let stalled_checks = unchanged.map_or(0, |transfer| transfer.stalled_checks + 1);
            transfers.push(SnapshotTransfer {
                term,
                to: peer.member,
                snapshot,
                received_bytes,
                stalled_checks,
            });
            if stalled_checks * check_interval >= stall_timeout {
                recorder::mark_regression("has a stalled snapshot transfer");
            }
            abandoned = abandoned.or(prior.copied().filter(|prior| {
                let was_progressing = prior.received_bytes > 0
                    && prior.stalled_checks * check_interval < stall_timeout;
                snapshot.last.index > prior.snapshot.last.index
                    && was_progressing
                    && prior.received_bytes < prior.snapshot.bytes
                    && !self.was_rolled_back(peer.member)
            }));
        }
        let max_lag_bytes = self.scenario.snapshots.max_lag_bytes;
        let margin = 4 * self.scenario.segment_bytes + self.scenario.max_batch_bytes;
        let log_bytes = host.disk.log_bytes().max(previous.peak_log_bytes);
        // A tainted host's directory was wiped, corrupted or copied.
        if host.is_tainted || log_bytes + margin >= max_lag_bytes {
            return transfers;
        }
        // Record coverage if a transfer still uses a snapshot older than the two newest.
        if let Some(fallback) = status.snapshots.get(1)
            && transfers.iter().any(|transfer| transfer.snapshot.last.index < fallback.last.index)
        {
            recorder::mark("world", "a log waits for a transfer");
        }
        if let Some(SnapshotTransfer { to, snapshot, received_bytes, .. }) = abandoned {
            self.report_violation(format!(
                "node {} abandoned snapshot {snapshot}, of which {to:?} has {received_bytes} \
                 bytes; its log starts at {}",
                host_id + 1,
                status.log_base
            ));
        }
        transfers
    }

    /// Whether the member was rolled back. A leader resets a member's progress once it learns of
    /// that.
    fn was_rolled_back(&self, member: Member) -> bool {
        self.hosts.iter().enumerate().any(|(host_id, host)| {
            host.directory.was_in_doubt && self.ledgers.member(host_id) == Some(member)
        })
    }
}

/// Returns a violation if a majority of voters hasn't responded to the leader for two election
/// timeouts.
fn quorum_contact_violation(raft: &Raft, term: Term, election_timeout: Duration) -> Option<String> {
    let status = raft.status();
    let (_, configuration) = raft.configuration();
    let is_silent = |member: &MemberInfo| {
        let mut peers = status.peers.iter();
        let peer = peers.find(|peer| Some(peer.member) == member.identity());
        peer.and_then(|peer| peer.since_last_contact)
            .is_some_and(|elapsed| elapsed > 2 * election_timeout)
    };
    is_quorum(configuration, is_silent).then(|| {
        format!("a majority of voters is silent, but the leader of term {term} hasn't stepped down")
    })
}
