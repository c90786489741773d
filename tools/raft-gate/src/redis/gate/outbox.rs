//! One user's unsent batches: which batch a command joins, and when a batch is sent.
//!
//! A client's command joins a batch through [`Gate::join_batch`]. Its later commands can only join
//! the same batch, which keeps them in order. The batch is sent when a cluster connection is idle.
//! However, a small write batch *lingers* briefly while another one is in flight, so that more
//! commands share its log entry.
//!
//! A *direct* batch is a store transaction, and accepts only simple writes. In an *executed* batch,
//! the leader runs arbitrary commands. A client's *slot* is its index in `Gate::clients`.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::Time;

use super::batch::{Batch, BatchKind};
use super::clients::{ClientId, ClientState};
use super::lookahead::{SMALL_PIPELINE_BYTES, needs_other_kind};
use super::registry::UnconfirmedRange;
use super::{ClockReading, Gate};

/// While this many batches of its kind are in flight, a small batch waits for more commands.
const TARGET_IN_FLIGHT: usize = 1;

/// Replaces [`TARGET_IN_FLIGHT`] for a batch with scripts. Executing them takes about as long as a commit,
/// so the leader executes the second batch while the first one commits.
const SCRIPT_TARGET_IN_FLIGHT: usize = 2;

/// A batch lingers no longer than this, unless [`MAX_SMALL_BATCHES_IN_FLIGHT`] are in flight. Without this
/// limit, on slow networks or disks each command would wait for two commits: the previous batch's
/// and its own.
const LINGER_TIME: Duration = Duration::from_millis(2);
const MAX_SMALL_BATCHES_IN_FLIGHT: usize = 8;

/// A [`BatchKind::Info`] batch times out after `timeout / INFO_TIMEOUT_DIVISOR`, since its commands
/// can proceed without a response.
const INFO_TIMEOUT_DIVISOR: u32 = 4;

/// One user's unsent batches, oldest first.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The batches that need a log entry.
    pub(super) writes: VecDeque<Batch>,
    pub(super) reads: VecDeque<Batch>,
}

impl Outbox {
    pub(super) const fn queue_mut(&mut self, kind: BatchKind) -> &mut VecDeque<Batch> {
        match kind {
            BatchKind::Direct | BatchKind::Executed => &mut self.writes,
            BatchKind::Read | BatchKind::Info => &mut self.reads,
        }
    }

    /// Takes the oldest write batch that should be sent now. `in_flight` returns the number of
    /// in-flight batches of a given kind. While there are any, a batch that can still grow waits
    /// for more commands.
    ///
    /// Writes also wait for the subscription changes that preceded them. `unconfirmed` holds the
    /// sequence numbers of the changes that the leader hasn't confirmed yet. For example, Celery
    /// subscribes to a result and immediately sends its job on another connection, and a new leader
    /// might receive the job first.
    pub(super) fn poll_write(
        &mut self,
        in_flight: impl Fn(BatchKind) -> usize,
        unconfirmed: Option<UnconfirmedRange>,
        now: Time,
    ) -> Option<Batch> {
        if let Some(unconfirmed) = unconfirmed {
            self.hold_until_confirmed(unconfirmed.last);
        }
        let is_ready = |(index, batch): (usize, &Batch)| {
            if let Some(unconfirmed) = unconfirmed
                && let Some(awaited_seq) = batch.awaited_confirmation
                && unconfirmed.first <= awaited_seq
            {
                // A subscription that the batch waits for isn't confirmed yet.
                return false;
            }
            // New commands join only the last batch of their kind.
            let has_successor = self.writes.range(index + 1..).any(|next| next.kind == batch.kind);
            let is_worth_sending =
                batch.is_closed || batch.is_exclusive || batch.is_half_full() || has_successor;
            let has_scripts = !batch.calls.scripts.is_empty();
            let max_in_flight = if batch.linger_deadline <= now {
                MAX_SMALL_BATCHES_IN_FLIGHT
            } else if has_scripts {
                SCRIPT_TARGET_IN_FLIGHT
            } else {
                TARGET_IN_FLIGHT
            };
            is_worth_sending || in_flight(batch.kind) < max_in_flight
        };
        let index = self.writes.iter().enumerate().position(is_ready)?;
        self.writes.remove(index)
    }

    /// Makes each write batch wait for the subscription changes up to `seq`, unless the batch
    /// already waits for a confirmation.
    fn hold_until_confirmed(&mut self, seq: u64) {
        for batch in &mut self.writes {
            if batch.awaited_confirmation.is_none() {
                batch.awaited_confirmation = Some(seq);
                // A command that joined later might have to wait for later subscriptions.
                batch.is_closed = true;
            }
        }
    }

    /// Removes the batches whose clients have all disconnected.
    pub(super) fn drop_abandoned(&mut self, is_connected: impl Fn(ClientId) -> bool) {
        self.writes.retain(|batch| batch.clients().any(&is_connected));
        self.reads.retain(|batch| batch.clients().any(&is_connected));
    }

    /// Withdraws the retry of a client's blocking command, which is the client's only call. Returns
    /// false if the retry was already sent.
    pub(super) fn withdraw(&mut self, id: ClientId) -> bool {
        let mut was_removed = false;
        for batch in &mut self.writes {
            was_removed = batch.remove_last_call(id);
            if was_removed {
                break;
            }
        }
        self.writes.retain(|batch| batch.command_count() > 0);
        was_removed
    }

    /// The earliest deadline of the batches.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.writes.iter().chain(&self.reads).map(|batch| batch.deadline).min()
    }

    /// When the next batch stops waiting for more commands.
    pub(super) fn linger_deadline(&self, now: Time) -> Option<Time> {
        self.writes
            .iter()
            .map(|batch| batch.linger_deadline)
            .filter(|deadline| *deadline > now)
            .min()
    }

    /// Removes and returns a batch whose deadline has passed.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<Batch> {
        for queue in [&mut self.writes, &mut self.reads] {
            if let Some(index) = queue.iter().position(|batch| batch.deadline <= now) {
                return queue.remove(index);
            }
        }
        None
    }
}

impl Gate {
    /// The batch that has the client's earlier commands, if it wasn't sent yet.
    pub(super) fn unsent_batch(&mut self, slot: usize) -> Option<&mut Batch> {
        let ClientState::InBatch(batch_id) = self.clients[slot].state else { return None };
        let Outbox { writes, reads } = &mut self.users[self.clients[slot].user].outbox;
        writes.iter_mut().rev().chain(reads.iter_mut().rev()).find(|batch| batch.id == batch_id)
    }

    /// Chooses the batch kind for a command that would use `preferred` on its own. An executed
    /// batch accepts all commands, so the rest of a pipeline of mixed kinds goes there, in one
    /// round trip.
    pub(super) fn choose_batch_kind(&mut self, slot: usize, preferred: BatchKind) -> BatchKind {
        let batch_kind = self.unsent_batch(slot).map(|batch| batch.kind);
        let client = &self.clients[slot];
        let is_executed = match (batch_kind, client.input.buffered()) {
            (Some(kind), _) => kind == BatchKind::Executed,
            (None, []) => false,
            // A long pipeline shows that it is mixed when a command has to wait for another kind.
            (None, rest) => {
                preferred == BatchKind::Executed
                    || client.needs_other_batch_kind
                    || needs_other_kind(rest, preferred)
            }
        };
        if is_executed { BatchKind::Executed } else { preferred }
    }

    /// Returns the batch for a client's next command: the batch with its earlier commands or, if
    /// there are none, the last batch of this kind if the command `fits`, or else a new one.
    /// Returns `None` if the client must wait.
    pub(super) fn join_batch(
        &mut self,
        slot: usize,
        kind: BatchKind,
        fits: impl Fn(&Batch) -> bool,
        now: ClockReading,
    ) -> Option<&mut Batch> {
        if let ClientState::InBatch(_) = self.clients[slot].state {
            let batch = self.unsent_batch(slot)?;
            let is_same_kind = batch.kind == kind;
            let has_capacity = fits(batch);
            self.clients[slot].needs_other_batch_kind = !is_same_kind;
            // The batch is looked up again, because the line above has ended its borrow.
            return self.unsent_batch(slot).filter(|_| is_same_kind && has_capacity);
        }
        let client = &mut self.clients[slot];
        client.needs_other_batch_kind = false;
        let user = client.user;
        let has_more_input = client.input.buffered_len() > 0;
        // A client with `CLIENT TRACKING NOLOOP` gets no invalidations for its own writes. A change
        // notification identifies only the log entry, so that client needs an *exclusive* batch,
        // which no other client joins.
        if client.skips_own_writes() && matches!(kind, BatchKind::Direct | BatchKind::Executed) {
            let batch = self.new_batch(slot, kind, now);
            batch.is_exclusive = true;
            return Some(batch);
        }
        let queue = self.users[user].outbox.queue_mut(kind);
        let last_open = queue
            .iter()
            .rposition(|batch| batch.kind == kind && !batch.is_closed && !batch.is_exclusive);
        // A pipelining client needs space for its next commands too.
        let fits_pipeline = |batch: &Batch| {
            !batch.is_half_full() && batch.has_capacity_for_call(4 * SMALL_PIPELINE_BYTES)
        };
        let can_join = |batch: &Batch| fits(batch) && (!has_more_input || fits_pipeline(batch));
        let Some(index) = last_open.filter(|index| can_join(&queue[*index])) else {
            return Some(self.new_batch(slot, kind, now));
        };
        let batch = &mut self.users[user].outbox.queue_mut(kind)[index];
        self.clients[slot].state = ClientState::InBatch(batch.id);
        Some(batch)
    }

    /// Starts a new batch for this client's next command.
    pub(super) fn new_batch(
        &mut self,
        slot: usize,
        kind: BatchKind,
        now: ClockReading,
    ) -> &mut Batch {
        let timeout = match kind {
            BatchKind::Info => self.settings.timeout / INFO_TIMEOUT_DIVISOR,
            BatchKind::Direct | BatchKind::Executed | BatchKind::Read => self.settings.timeout,
        };
        let batch_id = self.allocate_batch_id();
        let client = &mut self.clients[slot];
        client.state = ClientState::InBatch(batch_id);
        let queue = self.users[client.user].outbox.queue_mut(kind);
        let mut batch = Batch::new(batch_id, client.user, kind, now.time + timeout);
        batch.linger_deadline = now.time + LINGER_TIME;
        queue.push_back(batch);
        queue.back_mut().expect("the batch was just pushed")
    }
}
