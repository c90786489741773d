//! Decides which of the clients that are blocked in `XREADGROUP` the leader should wake.
//!
//! The leader wakes all waiters of a stream when it changes, but an entry goes to only one consumer
//! of a group. If one consumer finds nothing, so would the others. So normally only the oldest is
//! *active*: registered with the leader, or making an attempt. The others are on *standby*.
//!
//! A consumer that was woken and is done activates two more, since there may be further entries.
//! A burst thus reaches n consumers in log n rounds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_commands::redis::link::{WaitTicket, Waiter};
use raft_model::Index;

/// Consumers with the same group and streams get the same entries.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct GroupId {
    name: Bytes,
    keys: BTreeSet<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct ConsumerQueues {
    /// Each queue has an active consumer.
    queues: BTreeMap<GroupId, ConsumerQueue>,
    group_by_ticket: BTreeMap<WaitTicket, GroupId>,
}

#[derive(Debug, Default)]
struct ConsumerQueue {
    active: BTreeSet<WaitTicket>,
    standby: BTreeSet<WaitTicket>,
    /// The [`Waiter::attempt_index`] of the consumer that was parked last.
    attempt_index: Index,
}

/// A consumer to register with the leader, and the attempt index to give it.
pub(super) type Activation = (WaitTicket, Index);

impl ConsumerQueues {
    pub(super) fn is_on_standby(&self, ticket: WaitTicket) -> bool {
        let queue = self.group_by_ticket.get(&ticket).map(|group| &self.queues[group]);
        queue.is_some_and(|queue| queue.standby.contains(&ticket))
    }

    /// Adds a consumer whose attempt has found nothing.
    pub(super) fn park(&mut self, waiter: &Waiter, name: Bytes) -> Option<Activation> {
        let new_group = || GroupId { name, keys: waiter.keys.iter().cloned().collect() };
        let group = self.group_by_ticket.entry(waiter.ticket).or_insert_with(new_group);
        let queue = self.queues.entry(group.clone()).or_default();
        queue.attempt_index = waiter.attempt_index;
        queue.active.remove(&waiter.ticket);
        queue.standby.insert(waiter.ticket);
        if queue.active.is_empty() { queue.activate_oldest() } else { None }
    }

    pub(super) fn forget_attempts(&mut self) {
        self.queues.values_mut().for_each(|queue| queue.attempt_index = Index::ZERO);
    }

    /// Removes a client, if it is a consumer.
    pub(super) fn remove(&mut self, ticket: WaitTicket, was_woken: bool) -> Vec<Activation> {
        let Some(group) = self.group_by_ticket.remove(&ticket) else { return Vec::new() };
        let queue = self.queues.get_mut(&group).expect("each consumer is in a queue");
        queue.active.remove(&ticket);
        queue.standby.remove(&ticket);
        let count = if was_woken { 2 } else { usize::from(queue.active.is_empty()) };
        let activations = (0..count).map_while(|_| queue.activate_oldest()).collect();
        if queue.active.is_empty() {
            self.queues.remove(&group);
        }
        activations
    }
}

impl ConsumerQueue {
    fn activate_oldest(&mut self) -> Option<Activation> {
        let ticket = self.standby.pop_first()?;
        self.active.insert(ticket);
        Some((ticket, self.attempt_index))
    }
}
