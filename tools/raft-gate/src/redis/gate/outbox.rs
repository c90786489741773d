//! The batches of one user that aren't sent yet: which batch a command joins, and when a batch leaves.
//!
//! A client's command joins a batch with [`Gate::join_batch`]. Its further commands can only join the same
//! batch, which keeps them in order. The batch leaves when a connection to the cluster is idle. But a small
//! batch of *changes*, commands that need a log entry, waits a little while another one is in flight, so that
//! more commands share its entry.
//!
//! A *direct* batch is a transaction of the store, and takes only simple writes. In an *executed* batch the
//! leader runs any commands. A client's *place* is its index in `Gate::clients`.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::Time;

use super::batch::{Batch, BatchKind};
use super::clients::{ClientId, ClientState};
use super::registry::UnconfirmedRange;
use super::{ClockReading, Gate};

/// While this many batches of its kind are in flight, a small batch waits for more commands.
const TARGET_IN_FLIGHT: usize = 1;

/// Replaces [`TARGET_IN_FLIGHT`] for a batch with scripts. Executing them takes about as long as a commit,
/// so the leader executes the second batch while the first one commits.
const SCRIPT_TARGET_IN_FLIGHT: usize = 2;

/// It waits no longer than this, unless [`MAX_SMALL_BATCHES`] are in flight. Otherwise, with slow links or disks, each
/// command would wait for two commits: that of the batch before it, and its own.
const LINGER_TIME: Duration = Duration::from_millis(2);
const MAX_SMALL_BATCHES: usize = 8;

/// A batch of [`BatchKind::Info`] gets `timeout / INFO_TIMEOUT_DIVISOR`, since its commands can do without it.
const INFO_TIMEOUT_DIVISOR: u32 = 4;

/// The batches of one user that aren't sent yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The batches that need an entry of the log.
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

    /// Takes the oldest batch of changes that should be sent now. `in_flight` counts the batches of a kind
    /// that are in flight. While there are any, a batch that can still grow waits for more commands.
    ///
    /// Changes also wait for the `unconfirmed` subscriptions that came before them. Celery subscribes to a
    /// result and sends its job on another connection at once, and a new leader might get the job first.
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
                && let Some(awaited) = batch.awaited_confirmation
                && unconfirmed.first <= awaited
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
                MAX_SMALL_BATCHES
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

    /// Lets each batch of changes wait for the subscriptions up to this number, unless it has a number
    /// already.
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

    /// Takes back the retry of a client's blocking command, which is its only call. Returns false if that
    /// was sent already.
    pub(super) fn withdraw(&mut self, id: ClientId) -> bool {
        let mut was_removed = false;
        for batch in &mut self.writes {
            was_removed = batch.withdraw(id);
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

    /// Takes a batch whose deadline has come.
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

    /// Chooses the kind of batch for a command whose `preferred` kind would do if it came alone. An executed batch
    /// takes all commands, so the rest of a pipeline that mixes kinds goes there, in one round trip.
    pub(super) fn choose_batch_kind(&mut self, slot: usize, preferred: BatchKind) -> BatchKind {
        let client = &self.clients[slot];
        // The client's last command had to wait for another kind of batch, and more commands follow.
        let is_mixed = client.needs_other_batch_kind && client.input.buffered() > 0;
        let is_executed =
            self.unsent_batch(slot).map_or(is_mixed, |batch| batch.kind == BatchKind::Executed);
        if is_executed { BatchKind::Executed } else { preferred }
    }

    /// The batch to which a client adds its next command: that with its earlier commands, or if it has none,
    /// the last one of this kind in which the command `fits`. `None` if the client must wait.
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
        let has_more_input = client.input.buffered() > 0;
        // A change names only its entry. So for `NOLOOP`, all writes of that entry must be the client's own.
        if client.skips_own_writes() && matches!(kind, BatchKind::Direct | BatchKind::Executed) {
            let batch = self.new_batch(slot, kind, now);
            batch.is_exclusive = true;
            return Some(batch);
        }
        let queue = self.users[user].outbox.queue_mut(kind);
        let last_open = queue
            .iter()
            .rposition(|batch| batch.kind == kind && !batch.is_closed && !batch.is_exclusive);
        // A client with a pipeline needs room for its next commands, too.
        let can_join = |batch: &Batch| fits(batch) && !(has_more_input && batch.is_half_full());
        let Some(index) = last_open.filter(|index| can_join(&queue[*index])) else {
            return Some(self.new_batch(slot, kind, now));
        };
        let batch = &mut self.users[user].outbox.queue_mut(kind)[index];
        self.clients[slot].state = ClientState::InBatch(batch.id);
        Some(batch)
    }

    /// Begins a batch with the next command of this client.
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
        queue.back_mut().expect("it was just added")
    }
}
