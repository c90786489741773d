//! Flow control for writes, which keeps an overloaded leader's throughput up and its latency down.
//!
//! An entry can't be withdrawn from the log, and everything behind it waits. So only a short
//! [`window`] of writes is in the log at a time. The others wait in a fair [`queue`] before the log,
//! where they can still be *shed*: rejected without effect. A write is shed if the queue is full, or
//! if it could no longer be applied by its deadline.

mod groups;
mod load;
mod overload;
mod queue;
mod retries;
mod runs;
mod sizing;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_model::events::OverloadedResource;
use raft_model::{Index, LogId, Time};

use self::groups::CommitGroups;
pub(crate) use self::load::{Load, Room};
use self::overload::OverloadMonitor;
use self::queue::FairQueue;
pub(crate) use self::queue::{Lane, WaitingWrite};
pub(crate) use self::retries::WriteId;
use self::retries::{JoinedRetries, NumberedWrites};
pub(crate) use self::runs::Run;
use self::sizing::QUEUEING_DELAY;
pub(crate) use self::window::Quota;
use self::window::{LogProgress, Window};
use super::clients::{Clients, RequestError};
use super::consensus::{ClientId, HealthProblem, RaftHandle, Waiter, earliest};
use super::replica::{LEADERSHIP_LOST, Replica, TIMED_OUT};

/// The minimum time between two searches of the whole queue for expired writes. It grows with the
/// queue, so that the searches take a small share of the time.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(10);
const EXPIRY_INTERVAL_PER_WRITE: Duration = Duration::from_nanos(400);

/// How long after a write was shed the writes that follow it may still be on their way.
const SHEDDING_PERIOD: Duration = Duration::from_secs(1);

/// The largest write that may use the window's headroom.
const MAX_HEADROOM_WRITE_BYTES: usize = 1024;

/// The search for such a write ends after this many flows. The fair order puts it near the front.
const HEADROOM_SEARCH_FLOWS: usize = 32;

/// So many rejections in one `SHEDDING_PERIOD` have the full text.
const EXPLAINED_REJECTIONS: usize = 16;

#[derive(Debug)]
pub(crate) struct FlowControl {
    window: Window,
    groups: CommitGroups,
    queue: FairQueue,
    /// A lower bound on the times at which the waiting writes expire.
    earliest_expiry: Option<Time>,
    next_search_at: Time,
    /// The clients that have lost a direct write to shedding. Their next writes are shed too, so
    /// that none overtakes the retry. That ends when a client repeats a request id, or at the time.
    shedding: BTreeMap<ClientId, SheddingPeriod>,
    numbered_writes: NumberedWrites,
    retries: JoinedRetries,
    monitor: OverloadMonitor,
}

#[derive(Debug)]
struct SheddingPeriod {
    last_request_id: u64,
    until: Time,
    shed_count: usize,
    /// Whether the first write was rejected for an overload, and not for a lack of memory.
    is_overload: bool,
}

impl SheddingPeriod {
    fn new(now: Time, is_overload: bool) -> SheddingPeriod {
        SheddingPeriod {
            last_request_id: 0,
            until: now + SHEDDING_PERIOD,
            shed_count: 0,
            is_overload,
        }
    }
}

impl FlowControl {
    pub(crate) fn new(replica: &Replica) -> FlowControl {
        FlowControl {
            window: Window::new(replica.has_custom_machine()),
            groups: CommitGroups::default(),
            queue: FairQueue::default(),
            earliest_expiry: None,
            next_search_at: Time::ZERO,
            shedding: BTreeMap::new(),
            numbered_writes: NumberedWrites::default(),
            retries: JoinedRetries::default(),
            monitor: OverloadMonitor::default(),
        }
    }

    pub(crate) const fn fix_window(&mut self, limit: Load) {
        self.window.fixed_limit = Some(limit);
    }

    pub(crate) const fn disable_gathering(&mut self) {
        self.groups.is_disabled = true;
    }

    pub(crate) fn deadline(&self, now: Time) -> Option<Time> {
        let FlowControl { window, groups, retries, .. } = self;
        earliest([
            self.expiry_deadline(now),
            retries.deadline(),
            window.rest_end,
            groups.deadline(),
        ])
    }

    /// Forgets the entries of the term in which this node was the leader.
    pub(crate) fn on_leadership_changed(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
    ) {
        self.window.clear();
        self.shedding.clear();
        self.numbered_writes = NumberedWrites::default();
        self.monitor.end(consensus);
        for waiter in self.retries.take_if(|_| true) {
            clients.reply_unknown_outcome(waiter, LEADERSHIP_LOST);
        }
    }

    pub(crate) fn health_problem(&self) -> Option<HealthProblem> {
        self.monitor.health_problem()
    }

    pub(crate) fn overloaded_resource(&self) -> Option<OverloadedResource> {
        self.monitor.overloaded_resource()
    }

    pub(crate) const fn shed_write_count(&self) -> u64 {
        self.monitor.rejected_writes
    }

    pub(crate) const fn waiting_write_count(&self) -> usize {
        self.queue.len()
    }
}

/// The writes in the log.
impl FlowControl {
    /// How much more the log takes, besides the `admitted` writes that the executor has yet to run.
    /// If those `may_wait` for long, they keep only half of the window from others.
    #[inline]
    pub(crate) fn room(&self, quota: Quota, admitted: Load, may_wait: bool) -> Room {
        let half = self.window.capacity(quota).part(2);
        let reserved = match quota {
            Quota::Headroom => Load::default(),
            Quota::Window if may_wait => admitted.min(half),
            Quota::Window => admitted,
        };
        Room {
            free: self.window.room(quota).saturating_sub(reserved),
            max_needed_bytes: half.bytes,
        }
    }

    /// Whether the log takes no write, because its oldest one is overdue.
    pub(crate) const fn is_stalled(&self) -> bool {
        self.window.is_stalled()
    }

    pub(crate) const fn unapplied_bytes(&self) -> u64 {
        self.window.in_flight().bytes
    }

    pub(crate) fn usual_latency(&self) -> Duration {
        self.window.usual_latency()
    }

    /// Records the index of a write, for its retries.
    #[inline(always)]
    pub(crate) fn on_write_appended(
        &mut self,
        replica: &Replica,
        write: Option<WriteId<'_>>,
        index: Index,
    ) {
        if let Some(write) = write {
            self.numbered_writes.insert(write, index, replica.applied_index());
        }
    }

    /// Records that the log thread has made this many bytes of entries durable.
    pub(crate) fn record_sync(&mut self, bytes: u64, elapsed: Duration) {
        self.groups.record_sync(bytes, elapsed);
    }

    /// Decides whether the newest writes wait for others, to form a commit group with them.
    /// `admitted` is as for [`FlowControl::room`].
    #[inline]
    pub(crate) fn gather_writes(
        &mut self,
        consensus: &mut RaftHandle,
        replica: &Replica,
        admitted: impl FnOnce() -> Load,
    ) {
        let is_full = self.queue.len() > 0
            && !self.room(Quota::Window, admitted(), false).takes(Load::default(), usize::MAX);
        self.groups.gather(consensus, replica.applied_index(), is_full);
    }

    /// Takes note of the entries that have become durable, committed or applied. No write is
    /// appended between the entry at `barrier` and the moment when that is applied.
    pub(crate) fn observe_log(
        &mut self,
        consensus: &mut RaftHandle,
        replica: &Replica,
        barrier: Index,
    ) {
        let progress = LogProgress {
            durable: consensus.raft().durable_index(),
            committed: consensus.raft().commit_index(),
            applied: replica.applied_index(),
        };
        self.window.barrier = barrier;
        self.window.is_transferring = consensus.raft().is_transferring();
        if let Some(sample) = self.window.on_progress(consensus.now(), progress) {
            self.monitor.on_applied(consensus, &sample);
        }
    }

    /// The unapplied entry in which this leader has appended an earlier attempt of the write.
    #[inline]
    pub(crate) fn find_earlier_attempt(
        &mut self,
        replica: &Replica,
        write: WriteId<'_>,
    ) -> Option<Index> {
        self.numbered_writes.find(write, replica.applied_index())
    }

    /// Gives a retry the outcome of `entry`.
    pub(crate) fn join(&mut self, entry: LogId, waiter: Waiter) {
        self.retries.push(entry, waiter);
    }

    /// Takes the retries that have joined an entry.
    #[inline(always)]
    pub(crate) fn take_retries(&mut self, entry: LogId) -> Option<Vec<Waiter>> {
        self.retries.take(entry)
    }
}

/// The writes before the log.
impl FlowControl {
    #[inline]
    pub(crate) fn has_waiting(&self, lane: Lane) -> bool {
        self.queue.has_writes(lane)
    }

    /// Whether the client's next direct write needs `check_order`.
    #[inline]
    pub(crate) fn awaits_retry(&self, client: ClientId) -> bool {
        self.shedding.contains_key(&client)
    }

    pub(crate) fn can_accept_requests(&self, client: ClientId) -> bool {
        // The rest of a shed pipeline must be rejected before its `SheddingPeriod` ends.
        (!self.queue.is_paused(client, Lane::Direct) || self.awaits_retry(client))
            && !self.queue.is_paused(client, Lane::Executor)
    }

    pub(crate) fn enqueue(&mut self, lane: Lane, write: WaitingWrite) -> Result<(), RequestError> {
        if !self.queue.has_room_for(lane, &write) {
            return Err(self.shed(write.waiter.received_at, lane, &write.waiter));
        }
        self.earliest_expiry = earliest([self.earliest_expiry, self.queue.push(lane, [write])]);
        Ok(())
    }

    /// How many direct writes `enqueue_run` takes, if their frames have this total size.
    pub(crate) fn run_allowance(&self, frame_bytes: usize) -> usize {
        self.queue.run_allowance(frame_bytes)
    }

    pub(crate) fn enqueue_run(&mut self, writes: Vec<WaitingWrite>, has_unread_requests: bool) {
        let expires_at = self.queue.push_run(writes, has_unread_requests);
        self.earliest_expiry = earliest([self.earliest_expiry, expires_at]);
    }

    /// Sheds a new write if it would overtake the retry of one that was shed, unless it `may_pass`.
    #[inline]
    pub(crate) fn check_order(
        &mut self,
        lane: Lane,
        waiter: &Waiter,
        may_pass: bool,
    ) -> Result<(), RequestError> {
        let Some(shedding) = self.shedding.get(&waiter.client).filter(|_| lane.is_ordered()) else {
            return Ok(());
        };
        if waiter.request_id > shedding.last_request_id && waiter.received_at < shedding.until {
            return if may_pass {
                Ok(())
            } else {
                Err(self.shed(waiter.received_at, lane, waiter))
            };
        }
        self.shedding.remove(&waiter.client);
        Ok(())
    }

    /// A write with a later deadline passes `check_deadline`, even behind others of its run.
    #[inline]
    pub(crate) fn safe_deadline(&self, now: Time) -> Time {
        now + self.window.expected_latency(now).max(self.window.latest_latency)
    }

    /// Sheds a new write that would time out in the log.
    pub(crate) fn check_deadline(
        &mut self,
        lane: Lane,
        waiter: &Waiter,
    ) -> Result<(), RequestError> {
        let now = waiter.received_at;
        if waiter.deadline > now + self.window.expected_latency(now) {
            Ok(())
        } else {
            Err(self.shed(now, lane, waiter))
        }
    }

    /// Records that a write is shed, and returns its rejection.
    fn shed(&mut self, now: Time, lane: Lane, waiter: &Waiter) -> RequestError {
        let mut error = RequestError::Overloaded;
        if lane.is_ordered() {
            let period =
                self.shedding.entry(waiter.client).or_insert(SheddingPeriod::new(now, true));
            period.last_request_id = waiter.request_id;
            period.shed_count += 1;
            if !period.is_overload {
                return RequestError::BehindRejectedWrite;
            }
            if period.shed_count > EXPLAINED_REJECTIONS {
                error = RequestError::PipelineOverloaded;
            }
        }
        self.monitor.rejected_writes += 1;
        error
    }

    /// Keeps the client's later writes from overtaking the retry of one that was rejected as `busy`.
    pub(crate) fn keep_order_after(&mut self, now: Time, waiter: &Waiter) {
        let period = self.shedding.entry(waiter.client).or_insert(SheddingPeriod::new(now, false));
        period.last_request_id = waiter.request_id;
    }

    /// Rejects a client's waiting direct writes, which are behind such a write.
    pub(crate) fn shed_waiting(&mut self, now: Time, clients: &mut Clients, client: ClientId) {
        for WaitingWrite { waiter, .. } in self.queue.take_from((client, Lane::Direct), |_| true) {
            let error = self.shed(now, Lane::Direct, &waiter);
            clients.reject(waiter.client, waiter.request_id, &error);
        }
    }

    /// The write whose turn it is in these lanes.
    pub(crate) fn next_waiting(
        &self,
        lanes: impl IntoIterator<Item = Lane>,
    ) -> Option<(Lane, &WaitingWrite)> {
        self.queue.peek(lanes)
    }

    /// The next write in this lane that may use the headroom: it is small, and the only one that its
    /// client has waiting. It may pass others, unless it would take what they are waiting for: a
    /// place in the executor's job, or most of a narrow window.
    pub(crate) fn next_small(&self, lane: Lane) -> Option<(Lane, &WaitingWrite)> {
        let is_small = |write: &WaitingWrite| write.command.len() <= MAX_HEADROOM_WRITE_BYTES;
        let may_pass = lane == Lane::Direct && !self.window.is_transferring;
        let count = if may_pass { HEADROOM_SEARCH_FLOWS } else { 1 };
        let mut flows = self.queue.flows_in_order(lane).take(count);
        flows.find(|writes| writes.len() == 1 && is_small(&writes[0])).map(|it| (lane, &it[0]))
    }

    /// Lends a client's writes to the caller, until `finish_turn`. Also returns the size of those
    /// that it may admit now. One window's worth of such turns serves every client.
    pub(crate) fn start_turn(
        &mut self,
        client: ClientId,
        lane: Lane,
    ) -> (Load, VecDeque<WaitingWrite>) {
        let share = match lane {
            Lane::Direct => self.window.share(self.queue.flow_count()),
            // Each write may be the last one for which the next job has room.
            Lane::Executor => Load::default(),
        };
        self.queue.start_turn(client, lane, share)
    }

    /// Takes the writes back, except for the first `served_count`.
    pub(crate) fn finish_turn(
        &mut self,
        client: ClientId,
        lane: Lane,
        writes: VecDeque<WaitingWrite>,
        served_count: usize,
    ) {
        self.queue.finish_turn(client, lane, writes, served_count);
    }

    /// Drops the writes of a client that has probably left because they took too long. A client
    /// that has just sent its writes may have left because it needs no responses.
    pub(crate) fn on_client_disconnected(&mut self, now: Time, client: ClientId) {
        self.shedding.remove(&client);
        for lane in Lane::ALL {
            self.queue.take_from((client, lane), |write| {
                now.since(write.waiter.received_at) >= QUEUEING_DELAY
            });
        }
    }

    pub(crate) fn drop_waiting_writes(&mut self, client: ClientId) {
        for lane in Lane::ALL {
            self.queue.take_from((client, lane), |_| true);
        }
    }

    fn expiry_deadline(&self, now: Time) -> Option<Time> {
        let max_time_needed = 2 * self.window.expected_latency(now);
        let remaining = self.earliest_expiry?.since(now).saturating_sub(max_time_needed);
        Some(self.next_search_at.max(now + remaining))
    }

    /// Fails the requests that have run out of time. `executing_for` is the age of the executor's
    /// write job, or zero if one is about to start.
    pub(crate) fn tick(
        &mut self,
        consensus: &mut RaftHandle,
        clients: &mut Clients,
        executing_for: Option<Duration>,
    ) {
        let now = consensus.now();
        if self.retries.deadline().is_some_and(|deadline| deadline <= now) {
            for waiter in self.retries.take_if(|waiter| waiter.deadline <= now) {
                clients.reply_unknown_outcome(waiter, TIMED_OUT);
            }
        }
        if self.queue.len() == 0 {
            self.earliest_expiry = None;
            if self.window.is_empty() && executing_for.is_none() {
                self.monitor.relax(consensus, now);
            }
        } else if self.expiry_deadline(now).is_some_and(|deadline| deadline <= now) {
            self.shed_expired(
                now,
                clients,
                executing_for.is_some_and(|age| age > 2 * QUEUEING_DELAY),
            );
        }
    }

    fn shed_expired(&mut self, now: Time, clients: &mut Clients, is_executor_stuck: bool) {
        let latency = self.window.expected_latency(now);
        for (client, lane) in self.queue.flow_ids() {
            let is_expired =
                |write: &WaitingWrite| write.expires_at <= now + write.time_needed(latency);
            for WaitingWrite { waiter, .. } in self.queue.take_from((client, lane), is_expired) {
                if clients.is_connected(client) {
                    let error = self.shed(now, lane, &waiter);
                    let error =
                        if is_executor_stuck { RequestError::WriteNotExecuted } else { error };
                    clients.reject(client, waiter.request_id, &error);
                }
            }
        }
        self.earliest_expiry = self.queue.writes().map(|write| write.expires_at).min();
        self.next_search_at =
            now + EXPIRY_INTERVAL + EXPIRY_INTERVAL_PER_WRITE * self.queue.len() as u32;
    }
}
