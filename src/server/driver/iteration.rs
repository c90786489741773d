//! What the driver does in each turn, and the budgets that keep a turn short.

use raft_consensus::Input;
use raft_model::Time;

use super::Driver;
use super::capacity::{held_reply_bytes, reply_reserve_bytes};
use super::consensus::{DriverOutput, earliest};
use super::status::PendingWork;

/// How many steps the store does in one turn. Entries, steps of transactions, and expired
/// keys and sessions count as steps. A single entry may exceed this.
///
/// While a snapshot of ten million keys is taken, a step can take 8 microseconds, because the first
/// change to a node of the tree copies the node. Even then a turn stays below 5 ms.
const MAX_APPLY_STEPS: usize = 512;

/// The most bytes of entries that are applied in one turn. The last batch may exceed this.
const MAX_APPLY_BYTES: usize = 4 << 20;

/// The most reads that are answered in one turn.
const MAX_READS: usize = 4096;

/// A query for many keys counts as a further read for each so many bytes.
const QUERY_BYTES_PER_READ: usize = 64;

/// The most bytes of answers to reads in one turn. The last answer may exceed this.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The same for the parts of long answers. With one budget for both, steady reads would starve them.
const MAX_STREAMED_BYTES: usize = 2 << 20;

/// What is left of this turn's budgets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IterationBudget {
    pub(super) apply_steps: usize,
    pub(super) apply_bytes: usize,
    reads: usize,
    response_bytes: usize,
    streamed_bytes: usize,
}

impl IterationBudget {
    const FULL: IterationBudget = IterationBudget {
        apply_steps: MAX_APPLY_STEPS,
        apply_bytes: MAX_APPLY_BYTES,
        reads: MAX_READS,
        response_bytes: MAX_RESPONSE_BYTES,
        streamed_bytes: MAX_STREAMED_BYTES,
    };
}

impl Driver {
    /// The next thing to do. `None` if nothing is left to do in this turn.
    #[must_use]
    pub fn poll(&mut self) -> Option<DriverOutput> {
        while !self.consensus.has_output() {
            self.process_consensus_outputs();
            if !self.consensus.has_output() && !self.step() {
                self.replica.check_backlog(&mut self.consensus);
                break;
            }
        }
        self.consensus.outbox().pop_output()
    }

    /// Takes the first step that has work, in the order in which a write travels. Returns false if none has.
    fn step(&mut self) -> bool {
        // Propose. Clients' writes were proposed as they arrived, and these join them.
        self.replica.request_read_index(&mut self.consensus)
            || self.record_clock_offset()
            // Replicate and store. Frames come first, because they have to cross the network.
            || self.consensus.flush_peers()
            || self.write_log()
            // Apply, and do what waits for the new state. Meanwhile, the network and the disk work.
            || self.apply_committed()
            || self.renew_leases()
            || self.serve_reads()
            || self.start_job()
            || self.start_file_work()
            || self.advance_streams()
            // Reply, once to each client.
            || self.access.record_denials(self.consensus.outbox(), &mut self.clients, &self.replica)
            || self.clients.flush(self.consensus.outbox())
    }

    /// When the next turn is due at the latest. This is the present time if this turn has left work.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        if self.replica.has_pending_work(&self.log)
            || self.execution.has_pending_work(&self.clients)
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
            self.execution.deadline(),
            self.can_propose().then(|| self.replica.checkpoint_deadline(&self.consensus)).flatten(),
        ])
    }

    /// Whether this node leads, and no job relies on the end of its log.
    fn can_propose(&self) -> bool {
        self.consensus.is_leader() && !self.execution.blocks_proposals()
    }
}

/// Steps that need several parts.
impl Driver {
    fn record_clock_offset(&mut self) -> bool {
        self.can_propose()
            && self.log.propose_clock_offset(&mut self.consensus, self.replica.machine())
    }

    fn write_log(&mut self) -> bool {
        let pacing = self.capacity.write_pacing(&self.consensus, &self.log, &self.snapshots);
        self.log.start_write(&mut self.consensus, pacing)
    }

    fn renew_leases(&mut self) -> bool {
        let follows_leader = self.members.followed_leader().is_some();
        let can_propose = self.can_propose();
        self.replica.renew_leases(&mut self.consensus, follows_leader, can_propose)
    }

    fn serve_reads(&mut self) -> bool {
        let mut made_progress = false;
        while self.budget.reads > 0
            && self.budget.response_bytes > 0
            && let Some(read) = self.replica.pop_ready_read()
        {
            let weight = 1 + read.query.len() / QUERY_BYTES_PER_READ;
            let bytes = self.serve_read(read);
            self.budget.reads = self.budget.reads.saturating_sub(weight);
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
        self.snapshots.write_pending(&self.consensus, self.log.files(), &self.replica);
        // A job would keep the dropped data in memory.
        if self.execution.is_idle() {
            self.snapshots.start_in_place_load(&self.consensus, &mut self.log, &self.replica);
        }
        self.log.start_file_work(self.consensus.outbox())
    }

    fn advance_streams(&mut self) -> bool {
        let (streams, mut host) = self.streams_and_host();
        streams.produce_replies(&mut host)
    }
}

/// What is due by time.
impl Driver {
    /// Follows the inputs of a turn, and precedes its steps.
    pub(super) fn tick(&mut self) {
        self.budget = IterationBudget::FULL;
        // Keepalives wait behind a long script, which must not end their leases.
        let is_blocked = self.execution.proposals_blocked_for(self.consensus.now())
            > self.consensus.election_timeout();
        self.consensus.set_writes_blocked(is_blocked);
        self.consensus.handle(Input::Tick);
        self.expire_requests();
        self.tick_streams();
        self.check_resources();
        self.access.flush_throttled_rejections(&mut self.consensus);
        self.members.reconcile_if_due(&mut self.consensus, &self.replica);
        self.continue_shutdown();
        self.members.check_preferred_leader(&mut self.consensus);
        self.replica.report_replay(self.consensus.outbox());
        if self.can_propose() {
            let is_snapshot_due =
                self.snapshots.schedule().is_due(self.consensus.raft().log_time());
            self.replica.propose_checkpoint(&mut self.consensus, &self.log, is_snapshot_due);
        }
    }

    fn expire_requests(&mut self) {
        let Driver { consensus, clients, replica, snapshots, execution, .. } = self;
        replica.expire_writes(consensus, clients);
        replica.expire_reads(consensus, clients, execution.blocks_proposals());
        snapshots.expire_requests(consensus, clients);
        execution.expire_requests(consensus, clients, replica);
        execution.check_suspect(consensus, clients, replica);
        let reserve_bytes = reply_reserve_bytes(consensus);
        execution.abort_stale_responses(consensus, clients, replica, reserve_bytes);
    }

    fn tick_streams(&mut self) {
        let is_isolated = self.consensus.is_isolated();
        let reply_bytes = held_reply_bytes(&self.clients, &self.replica, &self.execution);
        let spare_memory =
            self.capacity.memory_for_scans(&self.consensus, &self.replica, reply_bytes);
        let (streams, mut host) = self.streams_and_host();
        streams.tick(&mut host, is_isolated, spare_memory);
    }

    /// Checks the other threads, the volume and the memory.
    fn check_resources(&mut self) {
        let Driver { consensus, log, replica, snapshots, execution, capacity, .. } = self;
        log.check_threads(consensus);
        execution.check_machine_stall(consensus, replica);
        snapshots.check_slow_job(consensus.outbox(), log.files(), replica);
        capacity.check_volume(consensus, log, replica, snapshots);
        snapshots.release_unneeded(consensus, log.files());
        capacity.check_memory(consensus, replica);
        capacity.defragment_step(consensus, replica, snapshots, execution);
    }

    fn continue_shutdown(&mut self) {
        if self.consensus.is_stopping() {
            let PendingWork { proposals, queries, .. } = self.pending_work();
            let is_drained = proposals == 0 && queries == 0 && self.execution.is_idle();
            self.consensus.advance_shutdown(is_drained, self.log.writes().is_stopped());
        }
    }
}
