//! A worker whose `BLPOP` has found nothing. It makes its connection a link, registers with the leader,
//! and pops when it is woken.
//!
//! Its last key is a mailbox, a list that nobody else ever waits for. So a job there must wake it.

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

#[derive(Debug)]
pub(super) struct Waiting {
    waiter: Waiter,
    mailbox: Bytes,
    /// The request that opens the link. The next one registers.
    opening: u64,
    is_registered: bool,
}

impl Client {
    /// Begins to wait if one of these outcomes, which the entry `attempt` has given, says so.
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
        self.update_link(&Update::Open(Index(u64::MAX)));
        self.waiting =
            Some(Waiting { waiter, mailbox, opening: self.request, is_registered: false });
        let patience = self.worker().random.spread(PATIENCE.0, PATIENCE.1);
        self.alarm.set(now + patience);
    }

    /// Closes the link, if there is one, and plans to pop from the keys.
    pub(super) fn end_waiting(&mut self, batches: &mut Batches) {
        let Some(Waiting { waiter, mailbox, .. }) = self.waiting.take() else { return };
        batches.mailboxes.retain(|it| *it != mailbox);
        self.line = None;
        let pop = |key| Call::one(Database::default(), vec![Bytes::from("LPOP"), key]);
        self.worker().next_calls.extend(waiter.keys.into_iter().map(pop));
    }

    pub(super) fn told_on_link(&mut self, now: u64, reply: Reply, batches: &mut Batches) {
        let Some(waiting) = self.waiting.as_mut().filter(|it| reply.id >= it.opening) else {
            return;
        };
        match reply.body {
            ReplyBody::Answer { .. } if reply.id == waiting.opening => {
                let update = Update::Change(vec![Change::Wait(waiting.waiter.clone())]);
                return self.update_link(&update);
            }
            ReplyBody::Answer { .. } => return waiting.is_registered = true,
            ReplyBody::Events { through, events } => match Notice::decode_all(&events).as_deref() {
                Ok([]) if !waiting.is_registered => return,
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
        let (consistency, query) = (Consistency::Lease, update.encode().into());
        let body = RequestBody::Scan { consistency, query };
        line.channel.request(self.request, Duration::from_nanos(PATIENCE.1), body);
        if line.flush().is_some() {
            self.line = None;
        }
    }
}
