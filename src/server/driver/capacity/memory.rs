//! Estimates the memory that the data needs, and enforces the memory limit.
//!
//! The limit applies to this estimate rather than to the process's measured usage, which includes
//! freed memory that the allocator keeps for reuse. The estimate is the same after a restart with
//! the same data, and on every other member. So the leader can determine when the member with the
//! least memory reaches its limit.
//!
//! A full store can only be drained if an application's workers can still record their jobs, take
//! locks and consume queues. Each of these three kinds of write therefore has a *reserve* above the
//! limit. *Copies* are the data that copy-on-write duplicates while a snapshot is being written.

use std::collections::BTreeMap;
use std::iter;

use raft_model::events::{HealthCode, LogEvent};
use raft_model::{Member, NodeId};

use super::defragmentation::DefragSchedule;
use super::reply_memory::reply_reserve_bytes;
use super::reserves::{ReserveBaseline, headroom};
use super::{CapacityTracker, HAS_ROOM};
use crate::driver::clients::RequestError;
use crate::driver::consensus::{HealthProblem, NodeEvent, RaftHandle};
use crate::driver::execution::JobScheduler;
use crate::driver::log::Log;
use crate::driver::replica::Replica;
use crate::driver::service::WriteHeadroom;
use crate::driver::snapshots::SnapshotManager;

/// The memory that a node needs without any data, mostly for buffers.
const BASE_USAGE_BYTES: u64 = 24 << 20;

/// Stands in for an unknown limit. It is far above the highest `MaxMemory`, but sums don't
/// overflow.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// `limit / MARGIN_DIVISOR` must be free before a full node reports that it has recovered, so that
/// the events don't flap. Scans may always use this much, too.
const MARGIN_DIVISOR: u64 = 16;

/// Each [reserve](super::reserves) exceeds the previous one by `limit / RESERVE_STEP_DIVISOR`.
const RESERVE_STEP_DIVISOR: u64 = 64;

/// The minimum size of the first reserve: enough for three application job records of the default
/// `MaxValueSize`.
const MIN_RESERVE_BYTES: u64 = 4 << 20;

/// While a snapshot is being written, writes are throttled if the process exceeds the estimate by
/// more than `max(data_size / COPY_ALLOWANCE_DIVISOR, MIN_COPY_ALLOWANCE_BYTES)`.
const COPY_ALLOWANCE_DIVISOR: u64 = 8;
const MIN_COPY_ALLOWANCE_BYTES: u64 = 64 << 20;

/// Copy-on-write copies may exceed the limit by `data_size / COPY_TOLERANCE_DIVISOR`. Up to that
/// point, writes are throttled instead of rejected.
const COPY_TOLERANCE_DIVISOR: u64 = 16;

/// The peers' memory limits, and this node's memory and defragmentation state.
#[derive(Debug, Default)]
pub(super) struct MemoryState {
    peers: BTreeMap<Member, MemberMemory>,
    /// The lowest [effective limit](MemberMemory::effective_limit) in `peers`, including
    /// non-members.
    min_peer_limit: Option<u64>,
    /// Whether this node has reported that its memory is full.
    pub(super) has_reported_full: bool,
    baseline: ReserveBaseline,
    defrag: DefragSchedule,
    /// The latest sample of the process's memory usage.
    process_usage: Option<u64>,
    /// The memory usage of the script interpreter process at the end of the last job.
    interpreter_bytes: u64,
}

/// A member's memory limit. Peers advertise theirs when they connect.
#[derive(Clone, Copy, Debug, Default)]
struct MemberMemory {
    /// The limit applies even while the member is down, because the member must hold all the data
    /// when it returns.
    limit: Option<u64>,
    /// Whether the member's process exceeds `limit`.
    is_over_limit: bool,
}

impl MemberMemory {
    fn local(consensus: &RaftHandle) -> MemberMemory {
        let limit = consensus.limits().max_memory;
        MemberMemory {
            limit,
            is_over_limit: limit.is_some() && consensus.limits().over_limit_usage.is_some(),
        }
    }

    /// The limit, or 0 while the process exceeds it.
    const fn effective_limit(self) -> Option<u64> {
        if self.is_over_limit { Some(0) } else { self.limit }
    }
}

impl MemoryState {
    fn update_min_peer_limit(&mut self) {
        self.min_peer_limit =
            self.peers.values().filter_map(|memory| memory.effective_limit()).min();
    }

    /// Whether `bytes` is below the limit of every known node. This fast path avoids membership
    /// lookups.
    pub(super) fn fits_on_all_nodes(&self, consensus: &RaftHandle, bytes: u64) -> bool {
        let fits = |limit: Option<u64>| limit.is_none_or(|limit| bytes < limit);
        fits(self.min_peer_limit) && fits(MemberMemory::local(consensus).effective_limit())
    }
}

impl CapacityTracker {
    /// Records a peer's advertised memory limit. A value of 0 means that its process exceeds the
    /// limit.
    pub(crate) fn set_peer_limit(
        &mut self,
        consensus: &RaftHandle,
        member: Member,
        max_memory: Option<u64>,
    ) {
        let (_, configuration) = consensus.raft().configuration();
        // A connected node may be about to become a member.
        let is_needed =
            |other| configuration.member(other).is_some() || consensus.peers().is_connected(other);
        self.memory.peers.retain(|other, _| is_needed(*other));
        let peer = self.memory.peers.entry(member).or_default();
        peer.is_over_limit = max_memory == Some(0);
        if !peer.is_over_limit {
            peer.limit = max_memory.map(|limit| limit.min(UNLIMITED_BYTES));
        }
        self.memory.update_min_peer_limit();
    }

    /// Clears the over-limit flag of a peer that has disconnected, perhaps because of an OOM kill.
    /// Its next process starts with only the memory that the data needs.
    pub(crate) fn clear_over_limit(&mut self, member: Member) {
        if let Some(peer) = self.memory.peers.get_mut(&member) {
            peer.is_over_limit = false;
        }
        self.memory.update_min_peer_limit();
    }

    /// Measures the script interpreter process, which is only possible between jobs.
    pub(crate) fn measure_interpreter(&mut self, replica: &Replica) {
        self.memory.interpreter_bytes =
            replica.machine().executor().map_or(0, |executor| executor.interpreter_bytes());
    }

    /// Estimates the memory that this node needs for its data, the recent entries and the script
    /// interpreter.
    pub(crate) fn estimated_memory(&self, consensus: &RaftHandle, replica: &Replica) -> u64 {
        let usage = replica.machine().usage();
        // The entry cache and the store's watch history mostly share the same entries.
        let entry_bytes = consensus.raft().estimated_cache_bytes().max(usage.history_bytes);
        estimate_for_data(
            data_size(replica) + replica.common_state().cached_response_bytes() + entry_bytes,
        ) + self.memory.interpreter_bytes
    }

    /// Records the memory usage of the process, which may throttle writes or start defragmentation.
    pub(crate) fn record_memory_usage(
        &mut self,
        consensus: &RaftHandle,
        replica: &Replica,
        snapshots: &mut SnapshotManager,
        usage: u64,
    ) {
        self.memory.process_usage = Some(usage);
        let Some(limit) = consensus.limits().max_memory else { return };
        self.throttle_copies(consensus, replica, snapshots, usage, limit);
        let estimate = self.estimated_memory(consensus, replica);
        self.memory.defrag.record_usage(consensus.now(), usage, estimate, limit);
    }

    /// Limits copy-on-write during a snapshot for as long as the process uses too much memory.
    fn throttle_copies(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
        snapshots: &mut SnapshotManager,
        usage: u64,
        limit: u64,
    ) {
        let copy_allowance =
            (data_size(replica) / COPY_ALLOWANCE_DIVISOR).max(MIN_COPY_ALLOWANCE_BYTES);
        let should_throttle =
            usage > limit.min(self.estimated_memory(consensus, replica) + copy_allowance);
        snapshots.limit_copies(should_throttle.then(|| limit.saturating_sub(usage)));
    }

    /// Whether a defragmentation pass is active and can proceed. It pauses during a streamed
    /// response, which would keep the old copies of its values alive, and before a heavy entry,
    /// whose job it would invalidate.
    pub(crate) fn is_defragmenting(&self, replica: &Replica, execution: &JobScheduler) -> bool {
        self.memory.defrag.can_step(replica)
            && !execution.has_streaming_responses()
            && !replica.has_heavy_entry()
    }

    pub(crate) fn defragment_step(
        &mut self,
        consensus: &RaftHandle,
        replica: &mut Replica,
        execution: &JobScheduler,
    ) {
        if self.is_defragmenting(replica, execution) {
            self.memory.defrag.step(consensus.now(), replica);
        }
    }

    /// How much memory scans may use to retain the states that they read.
    pub(crate) fn memory_for_scans(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
        reply_bytes: usize,
    ) -> u64 {
        consensus.limits().max_memory.map_or(u64::MAX, |limit| {
            let usage = self.estimated_memory(consensus, replica) + reply_bytes as u64;
            limit.saturating_sub(usage).max(limit / MARGIN_DIVISOR)
        })
    }

    /// Whether a snapshot could push the node over its limit: all data that changes while the
    /// snapshot is being written is held twice.
    pub(crate) fn lacks_memory_for_snapshot(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
    ) -> bool {
        let peak = self.estimated_memory(consensus, replica) + replica.machine().usage().bytes;
        consensus.limits().max_memory.is_some_and(|limit| peak > limit)
    }

    /// Whether a snapshot of size `bytes` can be loaded without dropping the current state first.
    /// This may use the reserve above the limit.
    pub(crate) fn has_memory_to_load(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
        bytes: u64,
    ) -> bool {
        // The file doesn't record its key count, so assume the current one.
        let loaded_bytes = bytes + replica.machine().usage().overhead_bytes;
        // The extra quarter is the allocator's overhead.
        let peak = self.estimated_memory(consensus, replica) + loaded_bytes + loaded_bytes / 4;
        !replica.treats_data_as_large()
            && consensus
                .limits()
                .max_memory
                .is_none_or(|limit| peak <= limit + limit / MARGIN_DIVISOR)
    }

    /// Returns an error if some member has no memory for the data that `command` may add.
    /// `reply_bytes` is the memory that pending replies use.
    pub(super) fn memory_rejection(
        &self,
        consensus: &RaftHandle,
        log: &Log,
        replica: &Replica,
        snapshots: &SnapshotManager,
        reply_bytes: usize,
        command: &[u8],
    ) -> Option<RequestError> {
        let estimate = self.estimated_memory(consensus, replica);
        // Replies that exceed their reserve have borrowed memory that would be available for data.
        let borrowed_bytes = (reply_bytes as u64).saturating_sub(reply_reserve_bytes(consensus));
        let transient_bytes =
            self.transient_memory(consensus, log, replica, snapshots) + borrowed_bytes;
        if self.memory.fits_on_all_nodes(consensus, estimate + transient_bytes) {
            return None;
        }
        let (node, limit) = self.min_effective_limit(consensus)?;
        let growth =
            (estimate + transient_bytes >= limit).then(|| replica.machine().growth(command))??;
        // Overwrites need no extra memory, except while a snapshot retains the old values.
        if transient_bytes <= estimate / RESERVE_STEP_DIVISOR && growth.is_same_size {
            return None;
        }
        let free_bytes = if growth.uses_lock_reserve {
            with_allocator_overhead(
                self.memory_headroom(consensus, replica).for_locks.max(0).cast_unsigned(),
            )
        } else {
            limit.saturating_sub(estimate)
        };
        if transient_bytes < free_bytes {
            return None;
        }
        if free_bytes > 0 {
            return Some(RequestError::MemoryTemporarilyFull);
        }
        let shortage = match limit {
            0 => format!("the process of node {node} exceeds its memory limit"),
            _ => {
                let (estimate, limit) = (format_mib(estimate), format_mib(limit));
                format!("a node needs {estimate}, and node {node} is limited to {limit}")
            }
        };
        Some(RequestError::MemoryFull { shortage })
    }

    /// How much data each kind of write may still add. A reserve is measured from the *baseline*,
    /// the data size at which this leader began to reject data. It is capped by a *ceiling* of
    /// `limit + reserve`.
    pub(super) fn memory_headroom(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
    ) -> WriteHeadroom {
        let data_bytes = data_size(replica);
        let limit = self.min_configured_limit(consensus).unwrap_or(UNLIMITED_BYTES);
        let free = without_allocator_overhead(self.free_memory(consensus, replica));
        // Only the data counts here. Recent entries, responses and Lua grow while a queue is being
        // drained, and would use up the whole reserve.
        let below_ceiling = |reserve: u64| {
            without_allocator_overhead(headroom(limit + reserve, estimate_for_data(data_bytes)))
        };
        // Each leader has its own baseline, so only the ceiling holds across elections.
        let above_baseline = |reserve: u64| {
            let reserved_data = without_allocator_overhead(reserve.cast_signed());
            let remaining = self.memory.baseline.remaining_reserve(reserved_data, data_bytes);
            (free.max(0) + remaining).min(below_ceiling(reserve))
        };
        let step = limit / RESERVE_STEP_DIVISOR;
        let records_reserve = step.max(MIN_RESERVE_BYTES);
        WriteHeadroom {
            for_all: free,
            for_records: above_baseline(records_reserve),
            for_locks: above_baseline(records_reserve + step),
            for_consumers: below_ceiling(records_reserve + 2 * step),
            is_volume_limited: false,
        }
    }

    /// Returns the estimated memory, and the value at which writes are rejected for any reason. A
    /// single alert on their ratio therefore also covers a small volume, and a process that exceeds
    /// its limit.
    pub(crate) fn memory_gauge(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
        snapshots: &SnapshotManager,
    ) -> (u64, Option<u64>) {
        let estimate = self.estimated_memory(consensus, replica);
        let memory_limit = self.min_configured_limit(consensus);
        let volume_limit = self.scale_to_full_volume(snapshots, estimate);
        let exhausted_limit = (self.free_memory(consensus, replica) <= 0).then_some(estimate);
        (estimate, [memory_limit, volume_limit, exhausted_limit].into_iter().flatten().min())
    }

    /// The remaining memory of the member with the lowest limit.
    fn free_memory(&self, consensus: &RaftHandle, replica: &Replica) -> i64 {
        let limit = self.min_effective_limit(consensus).map_or(UNLIMITED_BYTES, |(_, limit)| limit);
        headroom(limit, self.estimated_memory(consensus, replica))
    }

    fn min_configured_limit(&self, consensus: &RaftHandle) -> Option<u64> {
        self.member_limits(consensus).filter_map(|(_, memory)| memory.limit).min()
    }

    /// The member with the lowest effective limit, and that limit.
    fn min_effective_limit(&self, consensus: &RaftHandle) -> Option<(NodeId, u64)> {
        let limits = self
            .member_limits(consensus)
            .filter_map(|(node, memory)| Some((node, memory.effective_limit()?)));
        limits.min_by_key(|(_, limit)| *limit)
    }

    /// The known memory limit of each member, including this node.
    fn member_limits(
        &self,
        consensus: &RaftHandle,
    ) -> impl Iterator<Item = (NodeId, MemberMemory)> {
        let (_, configuration) = consensus.raft().configuration();
        let local = (consensus.local_member().id, MemberMemory::local(consensus));
        let peers = self.memory.peers.iter();
        let members = peers.filter(|(member, _)| configuration.member(**member).is_some());
        iter::once(local).chain(members.map(|(member, memory)| (member.id, *memory)))
    }

    /// An upper bound on the extra memory that is needed temporarily: for data that has changed
    /// since the current snapshot started, and for replaying the log after a restart.
    pub(super) fn transient_memory(
        &self,
        consensus: &RaftHandle,
        log: &Log,
        replica: &Replica,
        snapshots: &SnapshotManager,
    ) -> u64 {
        let copied = match snapshots.copied_bytes(replica) {
            Some(copied) => {
                // A key that changes repeatedly is copied only once, so cap the count by the
                // measured usage.
                let usage = self.memory.process_usage.unwrap_or(u64::MAX);
                let copied =
                    copied.min(usage.saturating_sub(self.estimated_memory(consensus, replica)));
                copied.saturating_sub(replica.machine().usage().bytes / COPY_TOLERANCE_DIVISOR)
            }
            None => 0,
        };
        // `is_replaying` alone isn't conclusive, since the log may have been truncated since
        // startup. A leader that has applied an entry from its own term has applied all earlier
        // entries.
        let applied_term = replica.common_state().applied().term;
        let is_behind = consensus.leader_term().is_some_and(|term| applied_term < term);
        if is_behind && replica.is_replaying() { copied + log.disk_bytes() } else { copied }
    }

    /// Updates the baseline of the reserves, and reports when memory becomes full or available.
    pub(crate) fn check_memory(&mut self, consensus: &mut RaftHandle, replica: &Replica) {
        let is_rejecting_data = consensus.is_leader() && self.free_memory(consensus, replica) <= 0;
        self.memory.baseline = if is_rejecting_data {
            self.memory.baseline.advance(consensus, replica, data_size(replica))
        } else {
            ReserveBaseline::Inactive
        };
        self.report_memory(consensus, replica);
    }

    /// Emits an event when the node reaches its memory limit, and when it recovers.
    fn report_memory(&mut self, consensus: &mut RaftHandle, replica: &Replica) {
        let Some(limit) = consensus.limits().max_memory else { return };
        let (estimate, over_limit_usage) =
            (self.estimated_memory(consensus, replica), consensus.limits().over_limit_usage);
        if (estimate >= limit || over_limit_usage.is_some()) && !self.memory.has_reported_full {
            self.memory.has_reported_full = true;
            let usage = describe_usage(estimate, over_limit_usage, limit);
            consensus.emit_event(NodeEvent::Plain(LogEvent::MemoryFull, usage));
        } else if estimate <= limit - limit / MARGIN_DIVISOR
            && over_limit_usage.is_none()
            && self.memory.has_reported_full
        {
            self.memory.has_reported_full = false;
            consensus.emit_event(NodeEvent::Plain(LogEvent::MemoryHasRoom, HAS_ROOM.to_owned()));
        }
    }

    /// The health problem, if any, of a node whose memory is full or nearly full.
    pub(crate) fn memory_problem(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
    ) -> Option<HealthProblem> {
        let (estimate, limit) =
            (self.estimated_memory(consensus, replica), consensus.limits().max_memory?);
        let over_limit_usage = consensus.limits().over_limit_usage;
        let message = describe_usage(estimate, over_limit_usage, limit);
        match estimate {
            _ if estimate >= limit || over_limit_usage.is_some() => {
                Some((HealthCode::MemoryFull, message))
            }
            _ if estimate >= limit - limit / 10 => Some((
                HealthCode::MemoryLow,
                format!("{message}: the leader will soon reject new data"),
            )),
            _ => None,
        }
    }
}

/// The total size of the keys, values and leases.
fn data_size(replica: &Replica) -> u64 {
    let usage = replica.machine().usage();
    usage.bytes + usage.overhead_bytes + replica.common_state().pinned_session_bytes()
}

/// The estimated memory of a node that holds `bytes` of data.
const fn estimate_for_data(bytes: u64) -> u64 {
    BASE_USAGE_BYTES + with_allocator_overhead(bytes)
}

/// The allocator rounds each allocation up by at most 25%.
const fn with_allocator_overhead(bytes: u64) -> u64 {
    bytes + bytes / 4
}

const fn without_allocator_overhead(bytes: i64) -> i64 {
    bytes / 5 * 4
}

fn describe_usage(estimate: u64, over_limit_usage: Option<u64>, limit: u64) -> String {
    let (estimate, limit) = (format_mib(estimate), format_mib(limit));
    let message = format!(
        "the data needs {estimate} of memory, and the node is limited to {limit} (MaxMemory)"
    );
    match over_limit_usage.map(format_mib) {
        Some(usage) => format!(
            "{message}; the process takes {usage}: the node is defragmenting its memory; if \
             that doesn't help, the excess is used by clients"
        ),
        None => message,
    }
}

fn format_mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}
