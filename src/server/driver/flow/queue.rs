//! The writes that wait before the log, in weighted fair order.
//!
//! Each client's writes form a *flow*, which is served in arrival order. The first write of a flow
//! has a *tag*: the virtual time at which it would finish if all flows shared the log equally. The
//! lowest tag goes next. So a small write passes the large writes of other clients, however many
//! of them wait.
//!
//! Beside hundreds of flows, a large write's equal share would come after its deadline. So a part of
//! the log is for the flow that has waited longest for its turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, Time};
use raft_state::machine::command::Envelope;

use super::Load;
use crate::driver::clients::MAX_PENDING_REQUESTS;
use crate::driver::consensus::{ClientId, Waiter, earliest};

/// The limit on the memory of all waiting writes.
const MAX_BYTES: usize = 64 << 20;

/// A flow may hold this much even if other flows have used up `MAX_BYTES`.
const RESERVED_FLOW_BYTES: usize = 16 << 10;

/// The node stops reading from a client whose flow takes this much memory.
const MAX_FLOW_BYTES: usize = 8 << 20;

/// It also stops at this many writes once the queue is half full. Rejecting a small write costs a
/// good part of applying it, so the retries of deep pipelines would use up the CPU.
const DEEP_FLOW_WRITES: usize = 2 * MAX_RUN_WRITES;

/// The most writes that enter or leave a flow together.
const MAX_RUN_WRITES: usize = 128;

/// The memory that a waiting write needs in addition to its command.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// The work of applying a command, expressed in bytes. Renewing a session doesn't reach the state
/// machine, so it passes even the shortest commands.
const COMMAND_COST: u64 = 256;

/// How far a flow may run ahead of the virtual time, which flows in a blocked lane hold back. A new
/// flow has the log to itself for this cost.
const MAX_LEAD: u64 = 1 << 20;

/// The flow that has waited longest goes first once others have been served this multiple of its
/// next write's cost.
const COST_PER_PROMOTION: u64 = 3;

/// Where a write goes when it leaves the queue. A busy executor doesn't hold up direct writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Lane {
    Direct,
    Executor,
}

impl Lane {
    pub(crate) const ALL: [Lane; 2] = [Lane::Direct, Lane::Executor];

    /// Only gates send writes for the executor, and they expect no order among them.
    pub(crate) fn is_ordered(self) -> bool {
        self == Lane::Direct
    }
}

#[derive(Debug)]
pub(crate) struct WaitingWrite {
    pub(crate) waiter: Waiter,
    pub(crate) command: Bytes,
    /// The applied index when the write arrived.
    pub(crate) applied_before: Index,
    /// A little before the deadline, so that the rejection reaches a client that still waits.
    pub(super) expires_at: Time,
}

impl WaitingWrite {
    #[inline]
    pub(crate) fn new(waiter: Waiter, command: Bytes, applied_before: Index) -> WaitingWrite {
        let expires_at = waiter.received_at + waiter.deadline.since(waiter.received_at) * 15 / 16;
        WaitingWrite { waiter, command, applied_before, expires_at }
    }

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
}

#[derive(Debug, Default)]
struct Flow {
    writes: VecDeque<WaitingWrite>,
    bytes: usize,
    /// The tag of the first write.
    tag: u64,
    /// The `served_cost` when the first write became the first.
    waits_since: u64,
    backlog: Option<SocketBacklog>,
}

/// The node has paused a client, and hasn't caught up with its requests since.
#[derive(Clone, Copy, Debug)]
struct SocketBacklog {
    since: Time,
    read_count: u64,
}

impl SocketBacklog {
    /// Estimates when the next write was sent, for the deepest pipeline that a client may have.
    fn sent_at(self, now: Time) -> Time {
        let depth = MAX_PENDING_REQUESTS as u64;
        let share = self.read_count.saturating_sub(depth) as f64 / self.read_count.max(1) as f64;
        self.since + now.since(self.since).mul_f64(share)
    }
}

#[derive(Debug, Default)]
pub(super) struct FairQueue {
    /// No flow is empty.
    flows: BTreeMap<(ClientId, Lane), Flow>,
    /// The tags of the flows, for each lane.
    tags: [BTreeSet<(u64, ClientId)>; 2],
    /// The cost that each flow would have been served so far if it had always been waiting.
    virtual_time: u64,
    /// The cost of all writes that have been served.
    served_cost: u64,
    /// For each lane, the `served_cost` when a flow last went first for its waiting time.
    promoted_at: [u64; 2],
    /// The `served_cost` at which the search for such flows is due again.
    next_promotion_at: u64,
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

    pub(super) fn flow_count(&self) -> usize {
        self.flows.len()
    }

    pub(super) fn flows_in_order(
        &self,
        lane: Lane,
    ) -> impl Iterator<Item = &VecDeque<WaitingWrite>> {
        self.tags[lane as usize].iter().map(move |(_, client)| &self.flows[&(*client, lane)].writes)
    }

    /// Whether the client's next requests should stay in its socket.
    pub(super) fn is_paused(&self, client: ClientId, lane: Lane) -> bool {
        self.has_writes(lane)
            && self.flows.get(&(client, lane)).is_some_and(|flow| {
                flow.bytes >= MAX_FLOW_BYTES
                    || (flow.writes.len() >= DEEP_FLOW_WRITES && self.bytes >= MAX_BYTES / 2)
            })
    }

    /// Like `push`, for direct writes that were read together. Their time in the socket counts
    /// against their deadlines.
    pub(super) fn push_run(
        &mut self,
        mut writes: Vec<WaitingWrite>,
        has_unread_requests: bool,
    ) -> Option<Time> {
        let Waiter { client, received_at: now, .. } = writes.first()?.waiter;
        let mut backlog = self.flows.get(&(client, Lane::Direct)).and_then(|flow| flow.backlog);
        if let Some(backlog) = &mut backlog {
            // Pipelines that began together mustn't expire together, or their rejections would
            // fill the link for longer than an election timeout. Each gets 1/4 to all of its time.
            let (sent_at, share) = (backlog.sent_at(now), 64 - (client.0 % 47) as u32);
            for write in &mut writes {
                write.expires_at = sent_at + write.expires_at.since(now) * share / 64;
            }
            backlog.read_count += writes.len() as u64;
        }
        let earliest_expiry = self.push(Lane::Direct, writes);
        let new_backlog = SocketBacklog { since: now, read_count: 0 };
        self.flow_mut(client, Lane::Direct).backlog = backlog
            .filter(|_| has_unread_requests)
            .or(self.is_paused(client, Lane::Direct).then_some(new_backlog));
        earliest_expiry
    }

    pub(super) fn has_room_for(&self, lane: Lane, write: &WaitingWrite) -> bool {
        let flow_bytes =
            || self.flows.get(&(write.waiter.client, lane)).map_or(0, |flow| flow.bytes);
        self.bytes + write.memory_bytes() <= MAX_BYTES
            || flow_bytes() + write.memory_bytes() <= RESERVED_FLOW_BYTES
    }

    /// How many writes certainly have room, if their frames have this total size.
    pub(super) fn run_allowance(&self, frame_bytes: usize) -> usize {
        MAX_RUN_WRITES
            .min(MAX_BYTES.saturating_sub(self.bytes + frame_bytes) / WRITE_OVERHEAD_BYTES)
    }

    /// Adds writes of one client, and returns the earliest time at which one expires.
    pub(super) fn push(
        &mut self,
        lane: Lane,
        writes: impl IntoIterator<Item = WaitingWrite>,
    ) -> Option<Time> {
        let mut writes = writes.into_iter().peekable();
        let first = writes.peek()?;
        let flow = self.flows.entry((first.waiter.client, lane)).or_default();
        if flow.writes.is_empty() {
            (flow.tag, flow.waits_since) = (self.virtual_time + first.cost(), self.served_cost);
            self.tags[lane as usize].insert((flow.tag, first.waiter.client));
        }
        let mut earliest_expiry = None;
        for write in writes {
            earliest_expiry = earliest([earliest_expiry, Some(write.expires_at)]);
            flow.bytes += write.memory_bytes();
            self.bytes += write.memory_bytes();
            self.len += 1;
            flow.writes.push_back(write);
        }
        earliest_expiry
    }

    fn flow_mut(&mut self, client: ClientId, lane: Lane) -> &mut Flow {
        self.flows.get_mut(&(client, lane)).expect("the client has waiting writes")
    }

    /// The write whose turn it is in these lanes.
    pub(super) fn peek(
        &self,
        lanes: impl IntoIterator<Item = Lane>,
    ) -> Option<(Lane, &WaitingWrite)> {
        self.first(lanes).map(|(_, lane, write)| (lane, write))
    }

    fn first(&self, lanes: impl IntoIterator<Item = Lane>) -> Option<(u64, Lane, &WaitingWrite)> {
        let first = |lane: Lane| Some((self.tags[lane as usize].first()?, lane));
        let ((tag, client), lane) = lanes.into_iter().filter_map(first).min()?;
        Some((*tag, lane, self.flows[&(*client, lane)].writes.front()?))
    }

    /// Lends a flow's writes to the caller, until `finish_turn`. Also returns the memory of the
    /// first one and of those that fit into `share` with it.
    pub(super) fn start_turn(
        &mut self,
        client: ClientId,
        lane: Lane,
        share: Load,
    ) -> (Load, VecDeque<WaitingWrite>) {
        let writes = std::mem::take(&mut self.flow_mut(client, lane).writes);
        let mut turn = Load::default();
        for write in writes.iter().take(MAX_RUN_WRITES) {
            let mut longer = turn;
            longer.add_entry(write.memory_bytes() as u64);
            if turn.entries > 0 && !longer.is_below(share) {
                break;
            }
            turn = longer;
        }
        (turn, writes)
    }

    /// Takes the writes back, except for the first `served_count`.
    pub(super) fn finish_turn(
        &mut self,
        client: ClientId,
        lane: Lane,
        mut writes: VecDeque<WaitingWrite>,
        served_count: usize,
    ) {
        let first_cost = writes[0].cost();
        let (bytes, cost) = writes.drain(..served_count).fold((0, 0), |(bytes, cost), write| {
            (bytes + write.memory_bytes(), cost + write.cost())
        });
        self.flow_mut(client, lane).writes = writes;
        self.len -= served_count;
        if served_count > 0 {
            self.record_served(client, lane, bytes, cost, cost - first_cost);
        }
    }

    /// Accounts for writes that have left a flow. `debt` is the part of their cost that the flow's
    /// tag didn't include, and delays its next turn.
    fn record_served(&mut self, client: ClientId, lane: Lane, bytes: usize, cost: u64, debt: u64) {
        let flow_count = self.flows.len() as u64;
        self.served_cost += cost;
        let flow = self.flows.get_mut(&(client, lane)).expect("the flow was just served");
        flow.bytes -= bytes;
        self.bytes -= bytes;
        self.tags[lane as usize].remove(&(flow.tag, client));
        if let Some(next) = flow.writes.front() {
            // The time hardly advances while many flows wait, so a flow continues from its own tag.
            let start = flow.tag.clamp(self.virtual_time, self.virtual_time + MAX_LEAD);
            (flow.tag, flow.waits_since) = (start + debt + next.cost(), self.served_cost);
            self.tags[lane as usize].insert((flow.tag, client));
        } else {
            self.flows.remove(&(client, lane));
        }
        // Flows that have left would make the time run ahead, and a new small write would then go
        // last. So a write of half the next one's cost always passes it.
        let advanced = self.virtual_time + cost.div_ceil(flow_count);
        let limit = self
            .first([lane])
            .map_or(advanced, |(tag, _, next)| tag.saturating_sub(next.cost() / 2));
        self.virtual_time = advanced.min(limit).max(self.virtual_time);
        if self.served_cost >= self.next_promotion_at {
            // The search costs no more than the turns before the next one.
            self.next_promotion_at = self.served_cost + COMMAND_COST * self.flows.len() as u64;
            Lane::ALL.into_iter().for_each(|lane| self.promote_longest_waiting(lane));
        }
    }

    fn promote_longest_waiting(&mut self, lane: Lane) {
        let flows = self.flows.iter_mut().filter(|((_, other), _)| *other == lane);
        let Some((&(client, _), flow)) = flows.min_by_key(|(_, flow)| flow.waits_since) else {
            return;
        };
        let waited = self.served_cost - flow.waits_since.max(self.promoted_at[lane as usize]);
        if waited >= COST_PER_PROMOTION * flow.writes[0].cost() {
            self.tags[lane as usize].remove(&(flow.tag, client));
            // New small writes still pass it.
            flow.tag = flow.tag.min(self.virtual_time + 2 * COMMAND_COST);
            self.tags[lane as usize].insert((flow.tag, client));
            self.promoted_at[lane as usize] = self.served_cost;
        }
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
        push_to(queue, Lane::Direct, client, bytes);
    }

    fn push_to(queue: &mut FairQueue, lane: Lane, client: u64, bytes: usize) {
        let (client, at) = (ClientId(client), Time::ZERO);
        let waiter = Waiter { client, request_id: 1, received_at: at, deadline: at };
        let command = vec![1; bytes].into();
        queue.push(lane, [WaitingWrite::new(waiter, command, Index(0))]);
    }

    /// The client and the size of the next write.
    fn pop(queue: &mut FairQueue) -> (u64, usize) {
        let client = queue.peek([Lane::Direct]).unwrap().1.waiter.client;
        (client.0, pop_from(queue, client))
    }

    fn pop_from(queue: &mut FairQueue, client: ClientId) -> usize {
        let (_, writes) = queue.start_turn(client, Lane::Direct, Load::default());
        let bytes = writes[0].command.len();
        queue.finish_turn(client, Lane::Direct, writes, 1);
        bytes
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
    fn large_writes_get_their_turns_beside_many_busy_clients_in_any_lane() {
        let lanes = Lane::ALL.into_iter().flat_map(|lane| Lane::ALL.map(|other| (lane, other)));
        for (small_lane, large_lane) in lanes {
            let mut queue = FairQueue::default();
            (0..1024).for_each(|number| push_to(&mut queue, small_lane, number % 256, 1000));
            push_to(&mut queue, large_lane, 1000, 1 << 20);
            push_to(&mut queue, large_lane, 1001, 1 << 19);
            let served_counts = Vec::from_iter((0..5000).filter(|_| {
                let (lane, write) = queue.peek(Lane::ALL).unwrap();
                let client = write.waiter.client;
                let (_, writes) = queue.start_turn(client, lane, Load::default());
                queue.finish_turn(client, lane, writes, 1);
                if client.0 < 1000 {
                    push_to(&mut queue, lane, client.0, 1000);
                }
                client.0 >= 1000
            }));
            assert!(served_counts.len() == 2 && served_counts[0] > 1000, "{served_counts:?}");
        }
    }

    #[test]
    fn time_in_the_socket_counts_from_a_pause_until_the_node_has_caught_up() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let read = |queue: &mut FairQueue, now, count, has_unread_requests| {
            let waiter = Waiter {
                client: ClientId(0),
                request_id: 1,
                received_at: at(now),
                deadline: at(now + 16),
            };
            let writes = (0..count).map(|_| WaitingWrite::new(waiter, Bytes::new(), Index(0)));
            queue
                .push_run(writes.collect(), has_unread_requests)
                .unwrap()
                .since(Time::ZERO)
                .as_secs()
        };
        let queue = &mut FairQueue::default();
        push(queue, 2, MAX_BYTES / 2);
        assert_eq!(read(queue, 0, 1, true), 15);
        assert_eq!(read(queue, 1, DEEP_FLOW_WRITES, true), 16);
        assert_eq!(read(queue, 2, 4 * MAX_PENDING_REQUESTS, true), 16);
        // At four pipelines in 8 s, a write has waited for 2 s.
        pop_from(queue, ClientId(2));
        assert_eq!(read(queue, 9, 1, false), 22);
        assert_eq!(read(queue, 10, 1, true), 25);
        // A client whose requests have all been read starts afresh, even if it stays paused.
        push(queue, 2, MAX_BYTES / 2);
        assert_eq!([11, 13].map(|now| read(queue, now, 1, false)), [26, 26]);
        assert_eq!(read(queue, 14, 1, false), 28);
    }

    #[test]
    fn small_pipeline_does_not_hold_back_many_large_writes() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|client| push(&mut queue, client, 50_000));
        (0..5000).for_each(|_| push(&mut queue, 1000, 2000));
        let passed_count = std::iter::repeat_with(|| pop(&mut queue).0)
            .take_while(|client| *client != 99)
            .filter(|client| *client == 1000)
            .count();
        assert!(passed_count * 2000 <= 50_000, "{passed_count}");
    }

    #[test]
    fn pipeline_owes_little_for_the_time_in_which_the_other_lane_was_blocked() {
        let mut queue = FairQueue::default();
        push_to(&mut queue, Lane::Executor, 3, 2000);
        (0..10_000).for_each(|_| push(&mut queue, 1, 2000));
        (0..9000).for_each(|_| assert_eq!(pop(&mut queue).0, 1));
        (0..9000).for_each(|_| push(&mut queue, 2, 2000));
        let count = (0..1500).filter(|_| pop(&mut queue).0 == 1).count();
        assert!(count >= 500, "{count}");
    }

    #[test]
    fn clients_get_similar_shares_whatever_their_sizes_and_depths() {
        let mut queue = FairQueue::default();
        let clients = [(100_000, 1), (100_000, 50), (10_000, 1), (2000, 500), (2000, 2)];
        for (client, (bytes, depth)) in clients.into_iter().enumerate() {
            (0..depth).for_each(|_| push(&mut queue, client as u64, bytes));
        }
        let (mut served, mut in_log) = ([0; 5], None);
        for _ in 0..20_000 {
            let (client, bytes) = pop(&mut queue);
            served[client as usize] += bytes;
            // A client sends its next write only once it has the response.
            if let Some((client, bytes)) = in_log.replace((client, bytes)) {
                push(&mut queue, client, bytes);
            }
        }
        let (least, most) = (served.iter().min().unwrap(), served.iter().max().unwrap());
        assert!(*most < 3 * least, "{served:?}");
    }
}
