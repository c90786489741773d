//! What the driver does in each turn, and the budgets that keep a turn short.

use super::expired_keys::due_at;
use super::{Asked, Driver, DriverOutput};
use crate::raft::Input;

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

impl Driver {
    /// Begins a turn: renews the budgets and does what is due by time.
    pub(super) fn tick(&mut self) {
        self.budget = Budget {
            apply_steps: APPLY_STEPS,
            apply_bytes: APPLY_BYTES,
            answers: ANSWERS,
            answer_bytes: ANSWER_BYTES,
            part_bytes: PART_BYTES,
        };
        // Keepalives wait behind a long script, which must not end their leases.
        let is_blocked = self.execution.holds_log_for(self.now) > self.about.election_timeout;
        self.raft.note_writes_blocked(is_blocked);
        self.core(Input::Tick);
        self.expire_requests();
        self.expire_executions();
        self.name_suspects();
        self.end_outdated_long_answers();
        let is_cut_off = self.is_cut_off();
        let spare_memory = self.memory_for_scans();
        let (machine, mut host) = self.streams();
        machine.tick(&mut host, is_cut_off, spare_memory);
        self.check_log_thread();
        self.check_file_thread();
        self.check_machine();
        self.check_snapshot_thread();
        self.check_volume();
        self.check_catch_up();
        self.check_download();
        self.check_memory();
        self.relocate_some();
        self.log_throttled_refusals();
        self.handle_arrivals();
        self.continue_stopping();
        self.check_preference();
        self.report_replay();
        if self.may_propose() {
            let checkpoint = if self.snapshots.schedule.is_due(self.raft.log_time()) {
                self.replica.checkpoints.propose_for_snapshot()
            } else {
                let next_expiry = || due_at(&*self.replica.machine, &self.raft, self.now);
                self.replica.checkpoints.propose(self.now, next_expiry)
            };
            if let Some(checkpoint) = checkpoint {
                self.propose_checkpoint(checkpoint);
            }
        }
    }

    /// Does the next piece of this turn's work. Returns false if there is none.
    pub(super) fn work(&mut self) -> bool {
        if let Some((number, by_lease)) = self.requests.reads.close_group() {
            self.core(Input::Read { token: Asked::Read(number).token(), by_lease });
            return true;
        }
        // An offset is sent and written together with the first entry that it dates.
        if self.record_clock_offset() {
            return true;
        }
        // Others wait for what is sent and written, and nobody for what this node applies meanwhile.
        // Frames come first, because they have to cross the network.
        if let Some((peer, frames)) = self.peers.take_urgent() {
            self.outputs.push_back(DriverOutput::ToPeer { peer, frames });
            return true;
        }
        if self.peers.have_unsent_frames() {
            self.outputs.push_back(DriverOutput::SendToPeers);
            return true;
        }
        self.log.yielding = self.log_yielding();
        if let Some(work) = self.log.next_work(self.now) {
            self.disk.log_begun(self.now);
            self.outputs.push_back(DriverOutput::Log(work));
            return true;
        }
        if self.apply_some() || self.renew_leases() || self.answer_some() || self.begin_job() {
            return true;
        }
        self.write_pending_snapshot();
        self.begin_load_in_place();
        if let Some(work) = self.files.next_work(self.now) {
            self.outputs.push_back(DriverOutput::File(work));
            return true;
        }
        let (machine, mut host) = self.streams();
        if machine.work(&mut host) {
            return true;
        }
        if self.note_denials() {
            return true;
        }
        if let Some((client, replies)) = self.clients.take_replies() {
            self.outputs.push_back(DriverOutput::ToClient { client, replies });
            return true;
        }
        false
    }

    /// Whether work is left that exceeded this turn's budgets.
    pub(super) fn has_work_left(&self) -> bool {
        (self.replica.applying.has_entries(&self.recent) && self.may_apply())
            || self.requests.reads.has_answerable()
            || self.long_answers.next_due(&self.clients).is_some()
            || self.relocates_values()
    }

    fn answer_some(&mut self) -> bool {
        let mut answered = false;
        while self.budget.answers > 0
            && self.budget.answer_bytes > 0
            && let Some(read) = self.requests.reads.pop_answerable()
        {
            // A query for many keys counts more.
            let weight = 1 + read.query.len() / 64;
            let bytes = self.answer(read);
            self.budget.answers = self.budget.answers.saturating_sub(weight);
            self.budget.answer_bytes = self.budget.answer_bytes.saturating_sub(bytes);
            answered = true;
        }
        while self.budget.part_bytes > 0
            && let Some(bytes) = self.continue_long_answer()
        {
            self.budget.part_bytes = self.budget.part_bytes.saturating_sub(bytes);
            answered = true;
        }
        answered
    }
}
