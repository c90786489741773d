//! The writes that wait before the log, in weighted fair order.
//!
//! Each client's writes form a *flow*, which is served in arrival order. The first write of a flow
//! has a *tag*: the virtual time at which it would finish if all flows shared the log equally. The
//! lowest tag goes next. So a small write passes the large writes of other clients, however many
//! of them wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, Time};
use raft_state::machine::command::Envelope;

use crate::driver::consensus::{ClientId, Waiter};

/// The limit on the memory of all waiting writes.
const MAX_BYTES: usize = 64 << 20;

/// A flow may hold this much even if other flows have used up `MAX_BYTES`.
const RESERVED_FLOW_BYTES: usize = 16 << 10;

/// The memory that a waiting write needs in addition to its command.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// The work of applying a command, expressed in bytes. Renewing a session doesn't reach the state
/// machine, so it passes even the shortest commands.
const COMMAND_COST: u64 = 256;

/// Where a write goes when it leaves the queue. A busy executor doesn't hold up direct writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Lane {
    Direct,
    Executor,
}

#[derive(Debug)]
pub(crate) struct WaitingWrite {
    pub(crate) waiter: Waiter,
    pub(crate) command: Bytes,
    /// The applied index when the write arrived.
    pub(crate) applied_before: Index,
}

impl WaitingWrite {
    fn cost(&self) -> u64 {
        let is_free = Envelope::is_session_command(&self.command);
        self.command.len() as u64 + if is_free { 0 } else { COMMAND_COST }
    }

    const fn memory_bytes(&self) -> usize {
        self.command.len() + WRITE_OVERHEAD_BYTES
    }

    /// The time to allow for the log, if that usually takes `latency`. The margin shrinks for a
    /// short timeout, such as that of a lock's renewal, which must still be able to wait its turn.
    pub(super) fn time_needed(&self, latency: Duration) -> Duration {
        let timeout = self.waiter.deadline.since(self.waiter.received_at);
        (timeout / 2).clamp(latency, 2 * latency)
    }

    /// A little before the deadline, so that the rejection reaches a client that still waits.
    pub(super) fn expires_at(&self) -> Time {
        let Waiter { received_at, deadline, .. } = self.waiter;
        received_at + deadline.since(received_at) * 15 / 16
    }
}

#[derive(Debug, Default)]
struct Flow {
    writes: VecDeque<WaitingWrite>,
    bytes: usize,
    /// The tag of the first write.
    tag: u64,
}

#[derive(Debug, Default)]
pub(super) struct FairQueue {
    /// No flow is empty.
    flows: BTreeMap<(ClientId, Lane), Flow>,
    /// The tags of the flows, for each lane.
    tags: [BTreeSet<(u64, ClientId)>; 2],
    /// The cost that each flow would have been served so far if it had always been waiting.
    virtual_time: u64,
    bytes: usize,
    len: usize,
}

impl FairQueue {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn has_writes(&self, lane: Lane) -> bool {
        !self.tags[lane as usize].is_empty()
    }

    /// The memory of a client's writes in one lane.
    pub(super) fn flow_bytes(&self, client: ClientId, lane: Lane) -> usize {
        self.flows.get(&(client, lane)).map_or(0, |flow| flow.bytes)
    }

    /// Returns false, and drops the write, if the queue is full.
    pub(super) fn push(&mut self, lane: Lane, write: WaitingWrite) -> bool {
        let (client, bytes) = (write.waiter.client, write.memory_bytes());
        if self.bytes + bytes > MAX_BYTES
            && self.flow_bytes(client, lane) + bytes > RESERVED_FLOW_BYTES
        {
            return false;
        }
        let flow = self.flows.entry((client, lane)).or_default();
        if flow.writes.is_empty() {
            flow.tag = self.virtual_time + write.cost();
            self.tags[lane as usize].insert((flow.tag, client));
        }
        flow.writes.push_back(write);
        flow.bytes += bytes;
        self.bytes += bytes;
        self.len += 1;
        true
    }

    /// The write whose turn it is in these lanes.
    pub(super) fn peek(&self, lanes: &[Lane]) -> Option<(Lane, &WaitingWrite)> {
        self.first(lanes).map(|(_, lane, write)| (lane, write))
    }

    fn first(&self, lanes: &[Lane]) -> Option<(u64, Lane, &WaitingWrite)> {
        let first = |lane: &Lane| Some((self.tags[*lane as usize].first()?, *lane));
        let ((tag, client), lane) = lanes.iter().filter_map(first).min()?;
        Some((*tag, lane, self.flows[&(*client, lane)].writes.front()?))
    }

    /// Takes the first write of a flow.
    pub(super) fn pop(&mut self, client: ClientId, lane: Lane) -> Option<WaitingWrite> {
        let flow_count = self.flows.len() as u64;
        let flow = self.flows.get_mut(&(client, lane))?;
        let write = flow.writes.pop_front()?;
        flow.bytes -= write.memory_bytes();
        self.bytes -= write.memory_bytes();
        self.len -= 1;
        self.tags[lane as usize].remove(&(flow.tag, client));
        if let Some(next) = flow.writes.front() {
            flow.tag = self.virtual_time + next.cost();
            self.tags[lane as usize].insert((flow.tag, client));
        } else {
            self.flows.remove(&(client, lane));
        }
        // Flows that have left would make the time run ahead, and a new small write would then go
        // last. So a write of half the next one's cost always passes it.
        let advanced = self.virtual_time + write.cost().div_ceil(flow_count);
        let limit = self.first(&[lane]).map_or(advanced, |(tag, _, next)| tag - next.cost() / 2);
        self.virtual_time = advanced.min(limit).max(self.virtual_time);
        Some(write)
    }

    /// Takes the first write of a flow for which `is_unwanted` holds, and all writes behind it.
    pub(super) fn take_from(
        &mut self,
        (client, lane): (ClientId, Lane),
        is_unwanted: impl FnMut(&WaitingWrite) -> bool,
    ) -> VecDeque<WaitingWrite> {
        let Some(flow) = self.flows.get_mut(&(client, lane)) else { return VecDeque::new() };
        let Some(start) = flow.writes.iter().position(is_unwanted) else { return VecDeque::new() };
        let taken = flow.writes.split_off(start);
        let bytes: usize = taken.iter().map(WaitingWrite::memory_bytes).sum();
        flow.bytes -= bytes;
        self.bytes -= bytes;
        self.len -= taken.len();
        if flow.writes.is_empty() {
            self.tags[lane as usize].remove(&(flow.tag, client));
            self.flows.remove(&(client, lane));
        }
        taken
    }

    pub(super) fn flow_ids(&self) -> Vec<(ClientId, Lane)> {
        self.flows.keys().copied().collect()
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = &WaitingWrite> {
        self.flows.values().flat_map(|flow| &flow.writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut FairQueue, client: u64, bytes: usize) {
        let (client, at) = (ClientId(client), Time::ZERO);
        let waiter = Waiter { client, request_id: 1, received_at: at, deadline: at };
        let command = vec![1; bytes].into();
        assert!(
            queue.push(Lane::Direct, WaitingWrite { waiter, command, applied_before: Index(0) })
        );
    }

    /// The client and the size of the next write.
    fn pop(queue: &mut FairQueue) -> (u64, usize) {
        let client = queue.peek(&[Lane::Direct]).unwrap().1.waiter.client;
        (client.0, queue.pop(client, Lane::Direct).unwrap().command.len())
    }

    #[test]
    fn small_write_goes_first_until_a_burst_has_drained() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|client| push(&mut queue, client, 100_000));
        for client in 0..100 {
            push(&mut queue, 1000, 100);
            assert_eq!([pop(&mut queue).0, pop(&mut queue).0], [1000, client]);
        }
    }

    #[test]
    fn clients_get_similar_shares_whatever_their_sizes_and_depths() {
        let mut queue = FairQueue::default();
        let clients = [(100_000, 1), (100_000, 50), (10_000, 1), (2000, 500), (2000, 2)];
        for (client, (bytes, depth)) in clients.into_iter().enumerate() {
            (0..depth).for_each(|_| push(&mut queue, client as u64, bytes));
        }
        let mut served = [0; 5];
        for _ in 0..20_000 {
            let (client, bytes) = pop(&mut queue);
            served[client as usize] += bytes;
            push(&mut queue, client, bytes);
        }
        let (least, most) = (served.iter().min().unwrap(), served.iter().max().unwrap());
        assert!(*most < 3 * least, "{served:?}");
    }
}
