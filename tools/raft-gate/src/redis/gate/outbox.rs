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

use super::batch::{Batch, Kind};
use super::clients::{Activity, ClientId};
use super::registry::Unconfirmed;
use super::{Gate, Now};

/// While this many batches of its kind are in flight, a small batch waits for more commands.
const BATCHES_UNDER_WAY: usize = 1;

/// Replaces [`BATCHES_UNDER_WAY`] for a batch with scripts. Executing them takes about as long as a commit,
/// so the leader executes the second batch while the first one commits.
const SCRIPT_BATCHES_UNDER_WAY: usize = 2;

/// It waits no longer than this, unless [`MAX_SMALL_BATCHES`] are in flight. Otherwise, with slow links or disks, each
/// command would wait for two commits: that of the batch before it, and its own.
const LINGER_TIME: Duration = Duration::from_millis(2);
const MAX_SMALL_BATCHES: usize = 8;

/// A batch of [`Kind::Info`] gets `timeout / INFO_TIMEOUT_DIVISOR`, since its commands can do without it.
const INFO_TIMEOUT_DIVISOR: u32 = 4;

/// The batches of one user that aren't sent yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The batches that need an entry of the log.
    pub(super) changes: VecDeque<Batch>,
    pub(super) reads: VecDeque<Batch>,
}

impl Outbox {
    pub(super) const fn queue(&mut self, kind: Kind) -> &mut VecDeque<Batch> {
        match kind {
            Kind::Direct | Kind::Executed => &mut self.changes,
            Kind::Read | Kind::Info => &mut self.reads,
        }
    }

    /// Takes the oldest batch of changes that should be sent now. `under_way` counts the batches of a kind
    /// that are in flight. While there are any, a batch that can still grow waits for more commands.
    ///
    /// Changes also wait for the `unconfirmed` subscriptions that came before them. Celery subscribes to a
    /// result and sends its job on another connection at once, and a new leader might get the job first.
    pub(super) fn next_change(
        &mut self,
        under_way: impl Fn(Kind) -> usize,
        unconfirmed: Option<Unconfirmed>,
        now: Time,
    ) -> Option<Batch> {
        if let Some(unconfirmed) = unconfirmed {
            self.await_confirmation(unconfirmed.last);
        }
        let is_due = |(at, batch): (usize, &Batch)| {
            if let Some(unconfirmed) = unconfirmed
                && let Some(awaited) = batch.awaited_confirmation
                && unconfirmed.first <= awaited
            {
                // A subscription that the batch waits for isn't confirmed yet.
                return false;
            }
            // New commands join only the last batch of their kind.
            let is_followed = self.changes.range(at + 1..).any(|next| next.kind == batch.kind);
            let is_worth_sending =
                batch.is_closed || batch.is_private || batch.is_half_full() || is_followed;
            let has_scripts = !batch.calls.scripts.is_empty();
            let max_under_way = if batch.lingers_until <= now {
                MAX_SMALL_BATCHES
            } else if has_scripts {
                SCRIPT_BATCHES_UNDER_WAY
            } else {
                BATCHES_UNDER_WAY
            };
            is_worth_sending || under_way(batch.kind) < max_under_way
        };
        let at = self.changes.iter().enumerate().position(is_due)?;
        self.changes.remove(at)
    }

    /// Lets each batch of changes wait for the subscriptions up to this number, unless it has a number
    /// already.
    fn await_confirmation(&mut self, number: u64) {
        for batch in &mut self.changes {
            if batch.awaited_confirmation.is_none() {
                batch.awaited_confirmation = Some(number);
                // A command that joined later might have to wait for later subscriptions.
                batch.is_closed = true;
            }
        }
    }

    /// Removes the batches whose clients have all disconnected.
    pub(super) fn drop_abandoned(&mut self, is_connected: impl Fn(ClientId) -> bool) {
        self.changes.retain(|batch| batch.clients().any(&is_connected));
        self.reads.retain(|batch| batch.clients().any(&is_connected));
    }

    /// Takes back the retry of a client's blocking command, which is its only call. Returns false if that
    /// was sent already.
    pub(super) fn withdraw(&mut self, id: ClientId) -> bool {
        let mut was_there = false;
        for batch in &mut self.changes {
            was_there = batch.withdraw(id);
            if was_there {
                break;
            }
        }
        self.changes.retain(|batch| batch.commands() > 0);
        was_there
    }

    /// The earliest deadline of the batches.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.changes.iter().chain(&self.reads).map(|batch| batch.deadline).min()
    }

    /// When the next batch stops waiting for more commands.
    pub(super) fn linger_deadline(&self, now: Time) -> Option<Time> {
        self.changes.iter().map(|batch| batch.lingers_until).filter(|end| *end > now).min()
    }

    /// Takes a batch whose deadline has come.
    pub(super) fn take_late(&mut self, now: Time) -> Option<Batch> {
        for queue in [&mut self.changes, &mut self.reads] {
            if let Some(at) = queue.iter().position(|batch| batch.deadline <= now) {
                return queue.remove(at);
            }
        }
        None
    }
}

impl Gate {
    /// The batch that has the client's earlier commands, if it wasn't sent yet.
    pub(super) fn unsent_batch(&mut self, place: usize) -> Option<&mut Batch> {
        let Activity::InBatch(number) = self.clients[place].activity else { return None };
        let Outbox { changes, reads } = &mut self.users[self.clients[place].user].outbox;
        changes.iter_mut().rev().chain(reads.iter_mut().rev()).find(|batch| batch.number == number)
    }

    /// Chooses the kind of batch for a command whose `own` kind would do if it came alone. An executed batch
    /// takes all commands, so the rest of a pipeline that mixes kinds goes there, in one round trip.
    pub(super) fn kind_for(&mut self, place: usize, own: Kind) -> Kind {
        let client = &self.clients[place];
        // The client's last command had to wait for another kind of batch, and more commands follow.
        let is_mixed = client.has_changed_kind && client.input.buffered() > 0;
        let is_executed =
            self.unsent_batch(place).map_or(is_mixed, |batch| batch.kind == Kind::Executed);
        if is_executed { Kind::Executed } else { own }
    }

    /// The batch to which a client adds its next command: that with its earlier commands, or if it has none,
    /// the last one of this kind in which the command `fits`. `None` if the client must wait.
    pub(super) fn join_batch(
        &mut self,
        place: usize,
        kind: Kind,
        fits: impl Fn(&Batch) -> bool,
        now: Now,
    ) -> Option<&mut Batch> {
        if let Activity::InBatch(_) = self.clients[place].activity {
            let batch = self.unsent_batch(place)?;
            let is_same_kind = batch.kind == kind;
            let has_room = fits(batch);
            self.clients[place].has_changed_kind = !is_same_kind;
            // The batch is looked up again, because the line above has ended its borrow.
            return self.unsent_batch(place).filter(|_| is_same_kind && has_room);
        }
        let client = &mut self.clients[place];
        client.has_changed_kind = false;
        let user = client.user;
        let has_more_input = client.input.buffered() > 0;
        // A change names only its entry. So for `NOLOOP`, all writes of that entry must be the client's own.
        if client.skips_own_writes() && matches!(kind, Kind::Direct | Kind::Executed) {
            let batch = self.new_batch(place, kind, now);
            batch.is_private = true;
            return Some(batch);
        }
        let queue = self.users[user].outbox.queue(kind);
        let last = queue
            .iter()
            .rposition(|batch| batch.kind == kind && !batch.is_closed && !batch.is_private);
        // A client with a pipeline needs room for its next commands, too.
        let is_fitting = |batch: &Batch| fits(batch) && !(has_more_input && batch.is_half_full());
        let Some(at) = last.filter(|at| is_fitting(&queue[*at])) else {
            return Some(self.new_batch(place, kind, now));
        };
        let batch = &mut self.users[user].outbox.queue(kind)[at];
        self.clients[place].activity = Activity::InBatch(batch.number);
        Some(batch)
    }

    /// Begins a batch with the next command of this client.
    pub(super) fn new_batch(&mut self, place: usize, kind: Kind, now: Now) -> &mut Batch {
        let timeout = match kind {
            Kind::Info => self.settings.timeout / INFO_TIMEOUT_DIVISOR,
            Kind::Direct | Kind::Executed | Kind::Read => self.settings.timeout,
        };
        let number = self.number_batch();
        let client = &mut self.clients[place];
        client.activity = Activity::InBatch(number);
        let queue = self.users[client.user].outbox.queue(kind);
        let mut batch = Batch::new(number, client.user, kind, now.time + timeout);
        batch.lingers_until = now.time + LINGER_TIME;
        queue.push_back(batch);
        queue.back_mut().expect("it was just added")
    }
}
