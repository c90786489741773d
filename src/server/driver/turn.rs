//! What the driver does in each turn, and the budgets that keep a turn short.

use raft_consensus::Input;
use raft_model::Time;

use super::Driver;
use super::capacity::{held_by_replies, reserve_for_replies};
use super::core::{DriverOutput, earliest};
use super::status::Waiting;

/// How many steps the store does in one turn. Entries, steps of transactions, and expired
/// keys and sessions count as steps. A single entry may exceed this.
///
/// While a snapshot of ten million keys is taken, a step can take 8 microseconds, because the first
/// change to a node of the tree copies the node. Even then a turn stays below 5 ms.
const APPLY_STEPS: usize = 512;

/// The most bytes of entries that are applied in one turn. The last batch may exceed this.
const APPLY_BYTES: usize = 4 << 20;

/// The most reads that are answered in one turn.
const ANSWERS: usize = 4096;

/// A query for many keys counts as a further read for each so many bytes.
const QUERY_BYTES_PER_ANSWER: usize = 64;

/// The most bytes of answers to reads in one turn. The last answer may exceed this.
const ANSWER_BYTES: usize = 4 << 20;

/// The same for the parts of long answers. With one budget for both, steady reads would starve them.
const PART_BYTES: usize = 2 << 20;

/// What is left of this turn's budgets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    pub(super) apply_steps: usize,
    pub(super) apply_bytes: usize,
    answers: usize,
    answer_bytes: usize,
    part_bytes: usize,
}

impl Budget {
    const FULL: Budget = Budget {
        apply_steps: APPLY_STEPS,
        apply_bytes: APPLY_BYTES,
        answers: ANSWERS,
        answer_bytes: ANSWER_BYTES,
        part_bytes: PART_BYTES,
    };
}

impl Driver {
    /// The next thing to do. `None` if nothing is left to do in this turn.
    #[must_use]
    pub fn poll(&mut self) -> Option<DriverOutput> {
        while !self.core.has_output() {
            self.follow_core();
            if !self.core.has_output() && !self.step() {
                self.replica.check_backlog(&mut self.core);
                break;
            }
        }
        self.core.outbox().pop_output()
    }

    /// Takes the first step that has work, in the order in which a write travels. Returns false if none has.
    fn step(&mut self) -> bool {
        // Propose. Clients' writes were proposed as they arrived, and these join them.
        self.replica.request_read_index(&mut self.core)
            || self.record_clock_offset()
            // Replicate and store. Frames come first, because they have to cross the network.
            || self.core.flush_peers()
            || self.write_log()
            // Apply, and do what waits for the new state. Meanwhile, the network and the disk work.
            || self.apply_committed()
            || self.renew_leases()
            || self.answer_reads()
            || self.begin_job()
            || self.begin_file_work()
            || self.feed_streams()
            // Reply, once to each client.
            || self.access.note_denials(self.core.outbox(), &mut self.clients, &self.replica)
            || self.clients.flush(self.core.outbox())
    }

    /// When the next turn is due at the latest. This is the present time if this turn has left work.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        if self.replica.has_work_left(&self.log)
            || self.execution.has_work_left(&self.clients)
            || self.relocates_values()
        {
            return Some(self.core.now());
        }
        earliest([
            self.core.deadline(),
            self.log.deadline(),
            self.replica.deadline(&self.core, &self.clients),
            self.access.deadline(),
            self.members.deadline(),
            self.snapshots.deadline(&self.core),
            self.execution.deadline(),
            self.may_propose().then(|| self.replica.checkpoint_deadline(&self.core)).flatten(),
        ])
    }

    /// Whether this node leads, and no job relies on the end of its log.
    fn may_propose(&self) -> bool {
        self.core.is_leader() && !self.execution.holds_log()
    }
}

/// Steps that need several parts.
impl Driver {
    fn record_clock_offset(&mut self) -> bool {
        self.may_propose() && self.log.record_clock_offset(&mut self.core, self.replica.machine())
    }

    fn write_log(&mut self) -> bool {
        let pacing = self.capacity.write_pacing(&self.core, &self.log, &self.snapshots);
        self.log.begin_write(&mut self.core, pacing)
    }

    fn renew_leases(&mut self) -> bool {
        let follows_leader = self.members.follows().is_some();
        let may_propose = self.may_propose();
        self.replica.renew_leases(&mut self.core, follows_leader, may_propose)
    }

    fn answer_reads(&mut self) -> bool {
        let mut answered = false;
        while self.budget.answers > 0
            && self.budget.answer_bytes > 0
            && let Some(read) = self.replica.pop_answerable_read()
        {
            let weight = 1 + read.query.len() / QUERY_BYTES_PER_ANSWER;
            let bytes = self.answer_read(read);
            self.budget.answers = self.budget.answers.saturating_sub(weight);
            self.budget.answer_bytes = self.budget.answer_bytes.saturating_sub(bytes);
            answered = true;
        }
        while self.budget.part_bytes > 0
            && let Some(bytes) =
                self.execution.continue_long_answer(self.core.outbox(), &mut self.clients)
        {
            self.budget.part_bytes = self.budget.part_bytes.saturating_sub(bytes);
            answered = true;
        }
        answered
    }

    fn begin_file_work(&mut self) -> bool {
        self.snapshots.release_undisputed(self.log.files(), &self.replica);
        self.snapshots.write_pending(&self.core, self.log.files(), &self.replica);
        // A job would keep the dropped data in memory.
        if self.execution.is_idle() {
            self.snapshots.begin_load_in_place(&self.core, &mut self.log, &self.replica);
        }
        self.log.begin_file_work(self.core.outbox())
    }

    fn feed_streams(&mut self) -> bool {
        let (streams, mut host) = self.streams();
        streams.work(&mut host)
    }
}

/// What is due by time.
impl Driver {
    /// Follows the inputs of a turn, and precedes its steps.
    pub(super) fn tick(&mut self) {
        self.budget = Budget::FULL;
        // Keepalives wait behind a long script, which must not end their leases.
        let is_blocked =
            self.execution.holds_log_for(self.core.now()) > self.core.election_timeout();
        self.core.note_writes_blocked(is_blocked);
        self.core.handle(Input::Tick);
        self.expire_requests();
        self.tick_streams();
        self.check_resources();
        self.access.log_throttled_refusals(&mut self.core);
        self.members.handle_arrivals(&mut self.core, &self.replica);
        self.continue_shutdown();
        self.members.check_preference(&mut self.core);
        self.replica.report_replay(self.core.outbox());
        if self.may_propose() {
            let is_snapshot_due = self.snapshots.schedule().is_due(self.core.raft().log_time());
            self.replica.propose_checkpoint(&mut self.core, &self.log, is_snapshot_due);
        }
    }

    fn expire_requests(&mut self) {
        let Driver { core, clients, replica, snapshots, execution, .. } = self;
        replica.expire_writes(core, clients);
        replica.expire_reads(core, clients, execution.holds_log());
        snapshots.expire_requests(core, clients);
        execution.expire_requests(core, clients, replica);
        execution.name_suspects(core, clients, replica);
        let reserve_bytes = reserve_for_replies(core);
        execution.end_outdated_long_answers(core, clients, replica, reserve_bytes);
    }

    fn tick_streams(&mut self) {
        let is_cut_off = self.core.is_cut_off();
        let reply_bytes = held_by_replies(&self.clients, &self.replica, &self.execution);
        let spare_memory = self.capacity.memory_for_scans(&self.core, &self.replica, reply_bytes);
        let (streams, mut host) = self.streams();
        streams.tick(&mut host, is_cut_off, spare_memory);
    }

    /// Checks the other threads, the volume and the memory.
    fn check_resources(&mut self) {
        let Driver { core, log, replica, snapshots, execution, capacity, .. } = self;
        log.check_threads(core);
        execution.check_machine(core, replica);
        snapshots.check_thread(core.outbox(), log.files(), replica);
        capacity.check_volume(core, log, replica, snapshots);
        snapshots.release_unneeded(core, log.files());
        capacity.check_memory(core, replica);
        capacity.relocate_some(core, replica, snapshots, execution);
    }

    fn continue_shutdown(&mut self) {
        if self.core.is_stopping() {
            let Waiting { proposals, queries, .. } = self.waiting();
            let is_answered = proposals == 0 && queries == 0 && self.execution.is_idle();
            self.core.continue_shutdown(is_answered, self.log.writes().has_stopped());
        }
    }
}
