//! What waits to be sent to the cluster for the clients of one user, and which batch a command joins.

use std::collections::VecDeque;

use raft_node::model::Time;

use super::batch::{Batch, Kind};
use super::clients::{ClientId, Stage};
use super::{Gate, Now};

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

    /// The changes that have waited longest. While others of their kind are under way, it pays to wait for
    /// more that can go with them. But scripts take about as long as a commit, so the leader gets a second
    /// batch of them to execute meanwhile.
    ///
    /// Changes also wait for the `unconfirmed` subscriptions that came before them. Celery subscribes to a
    /// result and sends its job on another connection at once, and a new leader might get the job first.
    pub(super) fn next_change(
        &mut self,
        under_way: impl Fn(Kind) -> usize,
        unconfirmed: Option<(u64, u64)>,
    ) -> Option<Batch> {
        if let Some((_, last)) = unconfirmed {
            for batch in self.changes.iter_mut().filter(|batch| batch.follows.is_none()) {
                (batch.follows, batch.is_closed) = (Some(last), true);
            }
        }
        let is_due = |(at, batch): (usize, &Batch)| {
            if unconfirmed.is_some_and(|(first, _)| Some(first) <= batch.follows) {
                return false;
            }
            let is_followed = self.changes.range(at + 1..).any(|next| next.kind == batch.kind);
            let most = if batch.calls.scripts.is_empty() { 1 } else { 2 };
            batch.is_closed || batch.is_half_full() || is_followed || under_way(batch.kind) < most
        };
        self.changes.remove(self.changes.iter().enumerate().position(is_due)?)
    }

    /// Removes what only clients have asked for that have gone.
    pub(super) fn forget(&mut self, is_there: impl Fn(ClientId) -> bool) {
        self.changes.retain(|batch| batch.clients().any(&is_there));
        self.reads.retain(|batch| batch.clients().any(&is_there));
    }

    /// Takes back the only call of a client, unless it was sent. Returns whether it was there.
    pub(super) fn withdraw(&mut self, id: ClientId) -> bool {
        let was_there = self.changes.iter_mut().any(|batch| batch.withdraw(id));
        self.changes.retain(|batch| batch.commands() > 0);
        was_there
    }

    /// When the first batch is given up.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.changes.iter().chain(&self.reads).map(|batch| batch.deadline).min()
    }

    /// Takes a batch whose deadline has come.
    pub(super) fn take_late(&mut self, now: Time) -> Option<Batch> {
        [&mut self.changes, &mut self.reads]
            .into_iter()
            .find_map(|queue| queue.remove(queue.iter().position(|batch| batch.deadline <= now)?))
    }
}

impl Gate {
    /// The batch that has the client's earlier commands, if it wasn't sent yet.
    pub(super) fn open_batch(&mut self, place: usize) -> Option<&mut Batch> {
        let Stage::InBatch(number) = self.clients[place].stage else { return None };
        let Outbox { changes, reads } = &mut self.users[self.clients[place].user].outbox;
        changes.iter_mut().rev().chain(reads.iter_mut().rev()).find(|batch| batch.number == number)
    }

    /// The kind of batch for a command that by itself would go in one of this kind. An executed batch takes
    /// all commands, so the rest of a pipeline that mixes kinds goes there, in one round trip.
    pub(super) fn kind_for(&mut self, place: usize, own: Kind) -> Kind {
        let client = &self.clients[place];
        let is_mixed = client.has_changed_kind && client.input.buffered() > 0;
        let is_executed = self.open_batch(place).map_or(is_mixed, |it| it.kind == Kind::Executed);
        if is_executed { Kind::Executed } else { own }
    }

    /// The batch to which a client adds its next command: that with its earlier commands, or if it has none,
    /// the last one of this kind in which the command `fits`. `None` if the client must wait.
    pub(super) fn join(
        &mut self,
        place: usize,
        kind: Kind,
        fits: impl Fn(&Batch) -> bool,
        now: Now,
    ) -> Option<&mut Batch> {
        if let Stage::InBatch(_) = self.clients[place].stage {
            let (open, has_room) = self.open_batch(place).map(|it| (it.kind, fits(it)))?;
            self.clients[place].has_changed_kind = open != kind;
            return self.open_batch(place).filter(|_| open == kind && has_room);
        }
        let client = &mut self.clients[place];
        client.has_changed_kind = false;
        let (user, has_more) = (client.user, client.input.buffered() > 0);
        let is_alone = kind == Kind::Direct && client.was_denied;
        let queue = self.users[user].outbox.queue(kind);
        let last = queue.iter().rposition(|batch| batch.kind == kind && !batch.is_closed);
        let is_fitting = |batch: &Batch| fits(batch) && !(has_more && batch.is_half_full());
        let Some(at) = last.filter(|at| !is_alone && is_fitting(&queue[*at])) else {
            let batch = self.new_batch(place, kind, now);
            batch.is_closed = is_alone;
            return Some(batch);
        };
        let batch = &mut self.users[user].outbox.queue(kind)[at];
        self.clients[place].stage = Stage::InBatch(batch.number);
        Some(batch)
    }

    /// Begins a batch with the next command of this client.
    pub(super) fn new_batch(&mut self, place: usize, kind: Kind, now: Now) -> &mut Batch {
        let timeout = self.settings.timeout / if kind == Kind::Info { 4 } else { 1 };
        let number = self.number_batch();
        let client = &mut self.clients[place];
        client.stage = Stage::InBatch(number);
        let queue = self.users[client.user].outbox.queue(kind);
        queue.push_back(Batch::new(number, client.user, kind, now.time + timeout));
        queue.back_mut().expect("it was just added")
    }
}
