//! The driver's work in each event loop iteration, and the budgets that keep an iteration short.
//!
//! The driver handles requests without doing I/O. In each iteration the shell passes it the inputs
//! and a tick, and then calls `poll` until no output remains.

use raft_consensus::Input;
use raft_model::Time;

use super::Driver;
use super::capacity::{held_reply_bytes, reply_reserve_bytes};
use super::consensus::{DriverOutput, earliest};
use super::members::has_lowest_level;
use super::status::PendingWork;

/// The maximum number of apply steps per iteration. Each entry, transaction step, expired key and
/// expired session counts as one step. A single entry may exceed the limit.
const MAX_APPLY_STEPS: usize = 1024;

/// How many times a step counts while the state has a clone, so that the first write to a tree node
/// copies it. With ten million keys such a step can take 8 microseconds, and an iteration still
/// stays below 5 ms.
pub(super) const SHARED_STEP_WEIGHT: usize = 2;

/// The maximum size of the entries applied per iteration. The last batch may exceed it.
const MAX_APPLY_BYTES: usize = 4 << 20;

/// The maximum number of reads served per iteration.
const MAX_READS_PER_ITERATION: usize = 4096;

/// A read counts as `1 + query_len / QUERY_BYTES_PER_READ` reads, to account for multi-key queries.
const QUERY_BYTES_PER_READ: usize = 64;

/// The maximum size of the read responses per iteration. The last response may exceed it.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The corresponding limit for large responses, which are streamed in parts. With a shared budget,
/// a steady flow of reads would starve them.
const MAX_STREAMED_BYTES: usize = 2 << 20;

/// The work that the current iteration may still do.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IterationBudget {
    pub(super) apply_steps: usize,
    pub(super) apply_bytes: usize,
    read_count: usize,
    response_bytes: usize,
    streamed_bytes: usize,
}

impl IterationBudget {
    const FULL: IterationBudget = IterationBudget {
        apply_steps: MAX_APPLY_STEPS,
        apply_bytes: MAX_APPLY_BYTES,
        read_count: MAX_READS_PER_ITERATION,
        response_bytes: MAX_RESPONSE_BYTES,
        streamed_bytes: MAX_STREAMED_BYTES,
    };
}

impl Driver {
    /// Returns the next action for the shell, or `None` if this iteration is finished.
    #[must_use]
    pub fn poll(&mut self) -> Option<DriverOutput> {
        while !self.consensus.has_output() {
            self.process_consensus_outputs();
            if !self.consensus.has_output() && !self.step() {
                self.replica.check_backlog(&mut self.consensus);
                self.log.load_archiver_record(&self.consensus, self.replica.common_state());
                break;
            }
        }
        self.consensus.outbox().pop_output()
    }

    /// Runs the first stage of the write pipeline that has work. Returns false if no stage has any.
    fn step(&mut self) -> bool {
        // Propose. Most client writes were proposed on arrival. Those that had to wait, the read
        // index request and the clock offset are batched with them.
        self.admit_waiting_writes()
            || self.replica.request_read_index(&mut self.consensus)
            || self.propose_clock_offset()
            || self.enable_required_permissions()
            // Replicate and persist. Frames go first, because they have to cross the network.
            || self.consensus.flush_peers()
            || self.write_log()
            // Apply, and run whatever waits for the new state. This overlaps with network and disk
            // I/O.
            || self.apply_committed()
            || self.renew_leases()
            || self.serve_reads()
            || self.start_job()
            || self.start_file_work()
            || self.log.start_lineage_work(self.consensus.outbox())
            || self.advance_streams()
            // Reply, once to each client.
            || self.access.record_denials(self.consensus.outbox(), &mut self.clients, &self.replica)
            || self.clients.flush(self.consensus.outbox())
    }

    /// The latest time at which the next iteration must run. This is the current time if work
    /// remains.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        if self.replica.has_pending_work(&self.log)
            || self.execution.has_ready_stream(&self.clients)
            || self.is_defragmenting()
        {
            return Some(self.consensus.now());
        }
        earliest([
            self.consensus.deadline(),
            self.log.deadline(),
            self.replica.deadline(&self.consensus, &self.clients),
            self.access.deadline(),
            self.members.deadline(),
            self.snapshots.deadline(&self.consensus),
            self.flow.deadline(self.consensus.now()),
            self.execution.deadline(),
            self.can_propose().then(|| self.replica.checkpoint_deadline(&self.consensus)).flatten(),
        ])
    }

    /// Whether this node is the leader of a cluster that has the lowest feature level, and no
    /// executor job depends on the log's tail staying unchanged.
    fn can_propose(&self) -> bool {
        self.consensus.is_leader()
            && has_lowest_level(&self.consensus, &self.replica)
            && !self.execution.blocks_proposals()
    }
}

/// Stages that involve several components.
impl Driver {
    /// Proposes an entry that records the offset between log time and the wall clock, if one is
    /// pending.
    fn propose_clock_offset(&mut self) -> bool {
        self.can_propose() && self.log.propose_clock_offset(&mut self.consensus)
    }

    fn enable_required_permissions(&mut self) -> bool {
        self.access.is_closed(&self.replica)
            && self.can_propose()
            && self.access.enable_permissions(&mut self.consensus, &mut self.log, &self.replica)
    }

    fn write_log(&mut self) -> bool {
        let pacing = self.capacity.write_pacing(&self.consensus, &self.log, &self.snapshots);
        self.log.start_write(&mut self.consensus, pacing)
    }

    /// Proposes the etcd lease renewals that are due after a cluster restart.
    fn renew_leases(&mut self) -> bool {
        let follows_leader = self.members.followed_leader().is_some();
        let can_propose = self.can_propose();
        self.replica.renew_leases(&mut self.consensus, &mut self.log, follows_leader, can_propose)
    }

    fn serve_reads(&mut self) -> bool {
        let mut made_progress = false;
        while self.budget.read_count > 0
            && self.budget.response_bytes > 0
            && let Some(read) = self.replica.pop_ready_read()
        {
            let weight = 1 + read.query.len() / QUERY_BYTES_PER_READ;
            let bytes = self.serve_read(read);
            self.budget.read_count = self.budget.read_count.saturating_sub(weight);
            self.budget.response_bytes = self.budget.response_bytes.saturating_sub(bytes);
            made_progress = true;
        }
        while self.budget.streamed_bytes > 0
            && let Some(bytes) =
                self.execution.stream_next_part(self.consensus.outbox(), &mut self.clients)
        {
            self.budget.streamed_bytes = self.budget.streamed_bytes.saturating_sub(bytes);
            made_progress = true;
        }
        made_progress
    }

    fn start_file_work(&mut self) -> bool {
        self.snapshots.resume_deferred_reads(self.log.files(), &self.replica);
        self.snapshots.write_pending(&mut self.consensus, self.log.files(), &self.replica);
        // A running job would keep the dropped data in memory.
        if self.execution.is_idle() {
            self.snapshots.maybe_start_in_place_load(&self.consensus, &mut self.log, &self.replica);
        }
        self.log.start_file_work(self.consensus.outbox())
    }

    /// Sends the next replies of scans and watches.
    fn advance_streams(&mut self) -> bool {
        let (streams, mut context) = self.streams_and_context();
        streams.produce_replies(&mut context)
    }
}

/// Timer-driven work.
impl Driver {
    /// Runs after an iteration's inputs, and before its pipeline stages.
    pub(super) fn tick(&mut self) {
        self.budget = IterationBudget::FULL;
        // Keepalives queue up behind a long script or a stalled log, and that must not make their
        // leases expire.
        let is_blocked = self.flow.is_stalled()
            || self.execution.proposals_blocked_for(self.consensus.now())
                > self.consensus.election_timeout();
        self.consensus.set_writes_blocked(is_blocked);
        self.consensus.handle(Input::Tick);
        self.replica.confirm_commit(&mut self.consensus);
        self.expire_requests();
        self.tick_streams();
        self.check_resources();
        self.repair_files();
        self.access.flush_throttled_rejections(&mut self.consensus);
        self.reconcile_members();
        self.continue_shutdown();
        self.members.check_preferred_leader(&mut self.consensus);
        self.replica.report_replay(self.consensus.outbox());
        self.replica.report_replayed_checkpoint(&mut self.consensus);
        if let Some((checkpoint, hash)) = self.snapshots.take_skipped_checkpoint(&self.consensus) {
            self.start_snapshot(checkpoint, hash);
        }
        if self.can_propose() {
            self.prepare_to_append();
            let is_snapshot_due =
                self.snapshots.schedule().is_due(self.consensus.raft().log_time());
            self.replica.propose_checkpoint(&mut self.consensus, &mut self.log, is_snapshot_due);
            if self.capacity.check_log_space(&self.consensus, &self.log, &self.snapshots).is_ok() {
                self.log.propose_archiver_record(&mut self.consensus, self.replica.common_state());
                self.replica.record_idle_time(&mut self.consensus);
            }
        }
    }

    fn reconcile_members(&mut self) {
        if self.members.take_due_reconciliation(&self.consensus) {
            self.members.reconcile_configuration(&mut self.consensus);
            self.prepare_to_append();
            self.members.raise_feature_level(&mut self.consensus, &mut self.log, &self.replica);
        }
    }

    fn expire_requests(&mut self) {
        let Driver { consensus, clients, replica, snapshots, flow, execution, .. } = self;
        replica.expire_writes(consensus, clients);
        let executing_for = execution.proposals_blocked_for(consensus.now());
        flow.tick(consensus, clients, execution.has_writes().then_some(executing_for));
        replica.reject_timed_out_reads(consensus, clients, execution.blocks_proposals());
        snapshots.expire_requests(consensus, clients);
        execution.expire_requests(consensus, clients, replica);
        // A request becomes a *suspect* if its job has run for too long.
        execution.check_suspect(consensus, clients, replica);
        let reserve_bytes = reply_reserve_bytes(consensus);
        execution.abort_responses_pinning_memory(consensus, clients, replica, reserve_bytes);
    }

    fn tick_streams(&mut self) {
        let is_isolated = self.consensus.is_isolated();
        let reply_bytes = held_reply_bytes(&self.clients, &self.replica, &self.execution);
        let spare_memory =
            self.capacity.memory_for_scans(&self.consensus, &self.replica, reply_bytes);
        let (streams, mut context) = self.streams_and_context();
        streams.tick(&mut context, is_isolated, spare_memory);
    }

    /// Checks the worker threads, disk space and memory.
    fn check_resources(&mut self) {
        let Driver { consensus, log, replica, snapshots, execution, capacity, .. } = self;
        log.check_threads(consensus, self.flow.usual_latency());
        execution.check_machine_stall(consensus, replica);
        snapshots.check_slow_job(consensus.outbox(), log.files(), replica);
        capacity.check_volume(consensus, log, replica, snapshots);
        snapshots.release_unneeded(consensus, log.files());
        capacity.check_memory(consensus, replica);
        capacity.defragment_step(consensus, replica, execution);
    }

    fn repair_files(&mut self) {
        let Driver { consensus, log, replica, snapshots, execution, .. } = self;
        let (applied, is_custom) = (replica.common_state().applied(), replica.has_custom_machine());
        // A job may be applying entries to a custom state machine. Another job will hash it.
        let is_state_known =
            !(replica.is_loading_in_place() || is_custom && execution.is_running());
        if snapshots.repair(consensus, log, applied.index) && is_state_known {
            let hash = if is_custom { 0 } else { replica.machine().state_hash() };
            self.start_snapshot(applied, hash);
        }
    }

    fn continue_shutdown(&mut self) {
        if self.consensus.is_stopping() {
            let PendingWork { proposal_count, read_count, .. } = self.pending_work();
            let is_drained = proposal_count == 0 && read_count == 0 && self.execution.is_idle();
            if let Some(error) = self.snapshots.unrepaired_at_stop(&self.consensus, &self.log) {
                return self.consensus.fail(error);
            }
            self.consensus.advance_shutdown(is_drained, self.log.writes().is_stopped());
        }
    }
}
