//! A worker whose `BLPOP` has found nothing waits as a gate does. It turns its connection into a *link*, on
//! which the leader sends notices. Then it registers as a waiter, and pops when it is woken.
//!
//! The last key of its `BLPOP` is its *mailbox*, a list for which no other client ever waits. So a job
//! there must wake this worker, and the check at the end reports it if the leader hasn't done so.

use std::time::Duration;

use bytes::Bytes;
use raft_node::model::Index;
use raft_node::redis::link::{Awaited, Change, Notice, Ticket, Update, Waiter};
use raft_node::redis::{Call, Database, Outcome};
use raft_node::wire::{Consistency, Reply, ReplyBody, RequestBody};

use super::Client;
use crate::check::batches::{Batches, Told};
use crate::world::journal;

/// The shortest and the longest time that a worker waits, in nanoseconds.
const PATIENCE: (u64, u64) = (20_000_000, 1_000_000_000);

/// A link that is opened at a future entry begins at the present one.
const FROM_NOW: Index = Index(u64::MAX);

#[derive(Debug)]
pub(super) struct Waiting {
    waiter: Waiter,
    mailbox: Bytes,
    /// The id of the request that opens the link. The next request registers the waiter.
    opening: u64,
    is_registered: bool,
}

impl Client {
    /// Begins to wait if a command of a batch has blocked. `attempt` is the entry that executed the batch.
    pub(super) fn begin_waiting(
        &mut self,
        now: u64,
        attempt: Index,
        outcomes: &[Outcome],
        batches: &mut Batches,
    ) {
        let wait = outcomes.iter().zip(0..).find_map(|(outcome, position)| match outcome {
            Outcome::Wait(wait) => Some((wait.keys.clone(), wait.keys.last()?.clone(), position)),
            Outcome::Reply(_) => None,
        });
        let Some((keys, mailbox, position)) = wait else { return };
        let ticket = Ticket(attempt, position);
        let waiter = Waiter { ticket, awaited: Awaited::List, attempt, keys };
        batches.mailboxes.push(mailbox.clone());
        self.update_link(&Update::Open(FROM_NOW));
        self.waiting =
            Some(Waiting { waiter, mailbox, opening: self.request, is_registered: false });
        let patience = self.worker().random.spread(PATIENCE.0, PATIENCE.1);
        self.alarm.set(now + patience);
    }

    /// Closes the link, if there is one, and plans to pop from the keys.
    pub(super) fn end_waiting(&mut self, batches: &mut Batches) {
        let Some(Waiting { waiter, mailbox, .. }) = self.waiting.take() else { return };
        batches.mailboxes.retain(|other| *other != mailbox);
        self.line = None;
        let pop = |key| Call::one(Database::default(), vec![Bytes::from("LPOP"), key]);
        self.worker().next_calls.extend(waiter.keys.into_iter().map(pop));
    }

    /// Takes a reply on the link. Replies to requests from before the link was opened are ignored.
    pub(super) fn told_on_link(&mut self, now: u64, reply: Reply, batches: &mut Batches) {
        let Some(waiting) = self.waiting.as_mut().filter(|waiting| reply.id >= waiting.opening)
        else {
            return;
        };
        match reply.body {
            ReplyBody::Answer { .. } if reply.id == waiting.opening => {
                let update = Update::Change(vec![Change::Wait(waiting.waiter.clone())]);
                return self.update_link(&update);
            }
            ReplyBody::Answer { .. } => {
                waiting.is_registered = true;
                return;
            }
            ReplyBody::Events { through, events } => match Notice::decode_all(&events).as_deref() {
                Ok([]) if !waiting.is_registered => return,
                // The leader has applied `through`, and wakes nobody: the mailbox must be empty there.
                Ok([]) => return batches.tell(through, Told::NotWoken(waiting.mailbox.clone())),
                Ok([Notice::Wake(ticket)]) if *ticket == waiting.waiter.ticket => {
                    journal::mark("world", "a worker is woken");
                }
                other => self.wrong = Some(format!("a waiting worker is told {other:?}")),
            },
            // The node doesn't lead any more.
            _ => {}
        }
        self.end_waiting(batches);
        self.alarm.set(now);
    }

    fn update_link(&mut self, update: &Update) {
        self.request += 1;
        let Some(line) = &mut self.line else { return };
        // On the wire, the updates of a link travel as scans.
        let query = update.encode().into();
        let body = RequestBody::Scan { consistency: Consistency::Lease, query };
        line.channel.request(self.request, Duration::from_nanos(PATIENCE.1), body);
        let failure = line.flush();
        if failure.is_some() {
            self.line = None;
        }
    }
}
