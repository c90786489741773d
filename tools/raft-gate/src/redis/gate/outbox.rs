//! What waits to be sent to the cluster for the clients of one user.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use raft_node::model::Time;

use super::batch::{Changes, Class, Lookups};
use super::clients::ClientId;
use super::commit::Commit;
use super::once::Once;
use super::{Work, pop_if};
use crate::redis::command::ReadSet;

/// While programs have written so much that the cluster hasn't answered, the next ones wait. A short
/// script can write megabytes, so the size of the requests doesn't bound this.
const MAX_WRITTEN_BYTES: usize = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Changes that wait to be sent. More may be added to the last one.
    pub(super) changes: VecDeque<Changes>,
    /// Keys that are looked up. More may be added to the last ones.
    pub(super) lookups: VecDeque<Lookups>,
    /// The changes that were sent and contain what programs have done.
    under_way: Vec<Sent>,
    /// The programs that wait for the outcome of earlier ones with the same keys.
    waiting: Vec<Waiting>,
    /// The connections that need a page of keys, and since when.
    pub(super) pages: VecDeque<(ClientId, Time)>,
    pub(super) once: VecDeque<Once>,
}

/// Changes that were sent and contain what programs have done.
#[derive(Debug)]
struct Sent {
    number: u64,
    /// The keys of these programs.
    keys: BTreeSet<Bytes>,
    class: Class,
    /// About how much the programs have written.
    bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    client: ClientId,
    deadline: Time,
    /// The number of the changes whose outcome it needs.
    changes: u64,
}

impl Outbox {
    /// The next changes for the cluster: those that have waited longest.
    pub(super) fn next_change(&mut self) -> Option<Work> {
        let since = self.changes.front().map(|batch| batch.since);
        let is_once = |once: &Once| since.is_none_or(|since| once.since < since);
        let once = pop_if(&mut self.once, is_once).map(Work::Once);
        once.or_else(|| self.changes.pop_front().map(|batch| Work::Changes(self.seal(batch))))
    }

    /// As [`Outbox::next_change`], unless it pays to wait for more changes that can go with them.
    pub(super) fn next_full_change(&mut self) -> Option<Work> {
        let is_full = self.changes.len() > 1
            || !self.once.is_empty()
            || self.changes.front().is_some_and(Changes::is_half_full);
        if is_full { self.next_change() } else { None }
    }

    /// Notes which keys are about to change.
    fn seal(&mut self, mut batch: Changes) -> Changes {
        let bytes = batch.commit.bytes();
        let keys = batch.seal();
        if !keys.is_empty() {
            let Changes { number, class, .. } = batch;
            self.under_way.push(Sent { number, keys, class, bytes });
        }
        batch
    }

    /// What programs have done that the next one of this class can follow.
    pub(super) fn open_commit(&self, class: Class) -> Commit {
        let last = self.changes.back().filter(|batch| batch.takes(class));
        last.map(|batch| batch.commit.clone()).unwrap_or_default()
    }

    /// The number of the changes whose outcome a program with these keys must know first, unless it
    /// `follows` the other programs there.
    pub(super) fn awaited(&self, read_set: &ReadSet, class: Class, follows: bool) -> Option<u64> {
        let sent = self.under_way.iter().filter(|sent| sent.class <= class);
        let mut sent = sent.filter(|sent| read_set.keys().any(|key| sent.keys.contains(key)));
        let is_last = |at| at + 1 == self.changes.len();
        let others = self.changes.iter().enumerate().filter(|(at, batch)| {
            batch.class <= class && !(follows && is_last(*at) && batch.takes(class))
        });
        let uses_any = |commit: &Commit| read_set.keys().any(|key| commit.uses(key));
        let mut others = others.filter(|(_, batch)| uses_any(&batch.commit));
        let number = sent.next().map(|it| it.number);
        number.or_else(|| others.next().map(|(_, batch)| batch.number)).or_else(|| self.jammed())
    }

    /// The number of the oldest changes of programs, if these have written too much that isn't answered.
    fn jammed(&self) -> Option<u64> {
        let sent = self.under_way.iter().map(|sent| (sent.number, sent.bytes));
        let unsent = self.changes.iter().map(|batch| (batch.number, batch.commit.bytes()));
        let mut all = sent.chain(unsent).filter(|(_, bytes)| *bytes > 0);
        let bytes: usize = all.clone().map(|(_, bytes)| bytes).sum();
        all.next().filter(|_| bytes > MAX_WRITTEN_BYTES).map(|(number, _)| number)
    }

    /// The program of this client must wait for the outcome of these changes.
    pub(super) fn wait(&mut self, client: ClientId, deadline: Time, changes: u64) {
        self.waiting.push(Waiting { client, deadline, changes });
    }

    /// When the first of the programs that wait must end.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.waiting.iter().map(|waiting| waiting.deadline).min()
    }

    /// The clients whose programs have waited until their deadline.
    pub(super) fn give_up(&mut self, now: Time) -> impl Iterator<Item = ClientId> {
        self.waiting.extract_if(.., move |it| it.deadline <= now).map(|it| it.client)
    }

    /// The changes of this number were answered. Returns the clients whose programs have waited for that, and
    /// the keys that programs have used there.
    pub(super) fn settle(&mut self, number: u64) -> (Vec<ClientId>, BTreeSet<Bytes>) {
        let mut sent = self.under_way.extract_if(.., |sent| sent.number == number);
        let keys = sent.next().map(|sent| sent.keys).unwrap_or_default();
        drop(sent);
        let waiting = self.waiting.extract_if(.., |it| it.changes == number);
        (waiting.map(|it| it.client).collect(), keys)
    }

    /// Removes changes that were begun for a command that then needed none.
    pub(super) fn drop_empty_changes(&mut self) {
        if self.changes.back().is_some_and(Changes::is_empty) {
            self.changes.pop_back();
        }
    }

    /// Removes what only clients have asked for that have gone.
    pub(super) fn forget(&mut self, is_there: impl Fn(ClientId) -> bool) {
        // Programs may wait for the outcome of others.
        let is_awaited = |batch: &Changes| {
            !batch.commit.clients.is_empty()
                || self.under_way.iter().any(|sent| sent.number == batch.number)
        };
        self.changes.retain(|batch| is_awaited(batch) || batch.clients().any(&is_there));
        self.lookups.retain_mut(|batch| {
            if batch.slots.front().is_some_and(|slot| !is_there(slot.client)) {
                // What was found for it so far is freed.
                batch.skip_first();
            }
            batch.slots.iter().any(|slot| is_there(slot.client))
        });
        self.once.retain(|once| is_there(once.client));
    }

    /// Since when the first of the commands waits.
    pub(super) fn waits_since(&self) -> Option<Time> {
        // What belongs to late programs comes after what is younger.
        let changes = self.changes.iter().map(|batch| batch.since).min();
        let lookups = self.lookups.iter().map(|batch| batch.since).min();
        let once = self.once.front().map(|once| once.since);
        let page = self.pages.front().map(|(_, since)| *since);
        [changes, lookups, once, page].into_iter().flatten().min()
    }
}
