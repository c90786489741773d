//! How much memory the data needs, and what a node does when it has none for more.
//!
//! What counts is the memory that a node needs for its data, not what its process has taken: that
//! includes freed memory, which the allocator keeps for the next values. A node needs as much again
//! when it starts with the same data, and so does every other member. So the leader can tell when
//! the member with the least memory comes to its limit.

use std::collections::BTreeMap;
use std::iter;
use std::time::Duration;

use raft_model::{Member, NodeId, Time};

use super::Capacity;
use super::reply_memory::reserve_for_replies;
use super::reserves::{Baseline, headroom};
use crate::driver::clients::RequestRefusal;
use crate::driver::core::{Core, Notice, Problem};
use crate::driver::execution::Execution;
use crate::driver::log::Log;
use crate::driver::replica::Replica;
use crate::driver::service::SpareBytes;
use crate::driver::snapshots::Snapshots;

/// What a node needs without any data, mostly for buffers.
const EMPTY_BYTES: u64 = 24 << 20;

/// Stands in for an unknown limit, and still allows sums. It is far above the highest `MaxMemory`.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// The part of the limit that must be free again before a notice says so, so that a node at its limit
/// doesn't say it again and again. Scans can always take as much, too.
const FREE_PART: u64 = 16;

/// Each [reserve](super::reserves) exceeds the one before by this part of the limit.
const RESERVED_PART: u64 = 64;

/// The first one has room for three jobs of the default `MaxValueSize`, however small the limit is.
const LEAST_RESERVE_BYTES: u64 = 4 << 20;

/// While a snapshot is written, writes slow down if the process exceeds the estimate by this part of the data,
/// and by so many bytes.
const FREE_COPIES_PART: u64 = 8;
const LEAST_FREE_COPY_BYTES: u64 = 64 << 20;

/// The copies may exceed the limit by this part of the data. In between, writes are slow instead of refused.
const TOLERATED_COPIES_PART: u64 = 16;

/// A process is near its limit if less than this part of it is left.
const NEAR_PART: u64 = 8;

/// How many bytes of values one turn gives another place. That takes a few milliseconds.
const RELOCATED_BYTES: usize = 8 << 20;

/// How long the allocator has to return memory before values are given other places again. If it
/// doesn't, something else takes the memory, and each further pause is twice as long, up to ten minutes.
const RELOCATE_AGAIN: Duration = Duration::from_secs(5);
const MAX_DOUBLINGS: u32 = 7;

/// The other members' limits, and whether this node has reached its own.
#[derive(Debug, Default)]
pub(super) struct Memory {
    others: BTreeMap<Member, MemberMemory>,
    /// The lowest [room](MemberMemory::room) among these, even if its node is no member.
    least_of_others: Option<u64>,
    /// Whether a notice says that this node has no memory for more data.
    pub(super) reported_full: bool,
    baseline: Baseline,
    /// The last key whose value was given another place, while that goes on.
    relocated: Option<Vec<u8>>,
    /// When it goes on again at the earliest.
    relocate_at: Time,
    /// How often all values were given other places without a lasting effect.
    relocations: u32,
    /// How much the process took when the node last looked.
    taken: Option<u64>,
    /// What the process for scripts took at the end of the last job.
    interpreter_bytes: u64,
}

/// The memory of a member. Another one tells it when it connects.
#[derive(Clone, Copy, Debug, Default)]
struct MemberMemory {
    /// The most that it may take. That counts also while the member is away: it needs memory for all
    /// data when it returns.
    limit: Option<u64>,
    /// Whether its process takes more than that.
    has_excess: bool,
}

impl MemberMemory {
    fn own(core: &Core) -> MemberMemory {
        let limit = core.limits().max_memory;
        MemberMemory { limit, has_excess: limit.is_some() && core.limits().excess_memory.is_some() }
    }

    /// The limit, or 0 while the process takes too much.
    const fn room(self) -> Option<u64> {
        if self.has_excess { Some(0) } else { self.limit }
    }
}

impl Memory {
    fn update_least(&mut self) {
        self.least_of_others = self.others.values().filter_map(|memory| memory.room()).min();
    }

    /// Whether every known node has room for so many bytes. That is quicker to tell than who is a member.
    fn fits_everywhere(&self, core: &Core, bytes: u64) -> bool {
        let fits = |room: Option<u64>| room.is_none_or(|room| bytes < room);
        fits(self.least_of_others) && fits(MemberMemory::own(core).room())
    }
}

impl Capacity {
    /// Notes how much memory another member may take; 0 if its process takes more than it may.
    pub(crate) fn note_limit(&mut self, core: &Core, member: Member, max_memory: Option<u64>) {
        let (_, configuration) = core.raft().configuration();
        // A connected node may be about to become a member.
        let is_needed =
            |other| configuration.member(other).is_some() || core.peers().is_connected(other);
        self.memory.others.retain(|other, _| is_needed(*other));
        let told = self.memory.others.entry(member).or_default();
        told.has_excess = max_memory == Some(0);
        if !told.has_excess {
            told.limit = max_memory.map(|limit| limit.min(UNLIMITED_BYTES));
        }
        self.memory.update_least();
    }

    /// Another member has gone, perhaps because the system has killed its process for lack of memory. The
    /// next one begins with what the data needs.
    pub(crate) fn forget_excess(&mut self, member: Member) {
        if let Some(told) = self.memory.others.get_mut(&member) {
            told.has_excess = false;
        }
        self.memory.update_least();
    }

    /// Measures the process for scripts, which is possible only between two jobs.
    pub(crate) fn measure_interpreter(&mut self, replica: &Replica) {
        self.memory.interpreter_bytes =
            replica.machine().executor().map_or(0, |executor| executor.interpreter_bytes());
    }

    /// About how much memory this node needs for its data, the recent entries and the process for scripts.
    pub(crate) fn needed_memory(&self, core: &Core, replica: &Replica) -> u64 {
        let usage = replica.machine().usage();
        // The end of the log and the history are mostly the same entries.
        let entries = core.raft().taken_memory().max(usage.history_bytes);
        memory_for(data_size(replica) + replica.state().answer_bytes() + entries)
            + self.memory.interpreter_bytes
    }

    /// Takes in how much memory the process takes, which may set the pace of writes.
    ///
    /// If it is near the limit and much more than the
    /// data needs, freed memory lies between values that are still used. Then the values move together.
    pub(crate) fn note_memory(
        &mut self,
        core: &Core,
        replica: &Replica,
        snapshots: &mut Snapshots,
        taken: u64,
    ) {
        self.memory.taken = Some(taken);
        let Some(limit) = core.limits().max_memory else { return };
        self.pace_copies(core, replica, snapshots, taken, limit);
        let is_near_limit = taken > limit - limit / NEAR_PART;
        let is_scattered =
            is_near_limit && taken > self.needed_memory(core, replica) + limit / FREE_PART;
        if !is_scattered {
            self.memory.relocations = 0;
        } else if self.memory.relocate_at <= core.now() {
            self.memory.relocated.get_or_insert_default();
        }
    }

    /// Limits what writes copy during a snapshot, for as long as the process takes too much.
    fn pace_copies(
        &self,
        core: &Core,
        replica: &Replica,
        snapshots: &mut Snapshots,
        taken: u64,
        limit: u64,
    ) {
        let free_copies = (data_size(replica) / FREE_COPIES_PART).max(LEAST_FREE_COPY_BYTES);
        let takes_too_much = taken > limit.min(self.needed_memory(core, replica) + free_copies);
        snapshots.limit_copies(takes_too_much.then(|| limit.saturating_sub(taken)));
    }

    /// Whether values are to move. While a snapshot, a scan, a long answer or the job of a heavy entry reads them,
    /// they stay, since it would keep the old ones.
    pub(crate) fn relocates_values(
        &self,
        replica: &Replica,
        snapshots: &Snapshots,
        execution: &Execution,
    ) -> bool {
        self.memory.relocated.is_some()
            && !snapshots.schedule().is_taking()
            && !replica.has_clones()
            && !execution.has_long_answers()
    }

    pub(crate) fn relocate_some(
        &mut self,
        core: &Core,
        replica: &mut Replica,
        snapshots: &Snapshots,
        execution: &Execution,
    ) {
        if !self.relocates_values(replica, snapshots, execution) {
            return;
        }
        let after = self.memory.relocated.take().unwrap_or_default();
        self.memory.relocated = replica.relocate(&after, RELOCATED_BYTES);
        if self.memory.relocated.is_none() {
            let doublings = self.memory.relocations.min(MAX_DOUBLINGS);
            self.memory.relocate_at = core.now() + RELOCATE_AGAIN * (1 << doublings);
            self.memory.relocations += 1;
        }
    }

    /// How much memory scans may take for the states that they read.
    pub(crate) fn memory_for_scans(
        &self,
        core: &Core,
        replica: &Replica,
        reply_bytes: usize,
    ) -> u64 {
        core.limits().max_memory.map_or(u64::MAX, |limit| {
            let taken = self.needed_memory(core, replica) + reply_bytes as u64;
            limit.saturating_sub(taken).max(limit / FREE_PART)
        })
    }

    /// Whether there is no memory for what a snapshot may take in addition: while it is written, all
    /// that changes is there twice.
    pub(crate) fn lacks_memory_for_snapshot(&self, core: &Core, replica: &Replica) -> bool {
        let most = self.needed_memory(core, replica) + replica.machine().usage().bytes;
        core.limits().max_memory.is_some_and(|limit| most > limit)
    }

    /// Whether a snapshot of so many bytes can be loaded while the present state exists. The reserve
    /// that the limit leaves may be used for that.
    pub(crate) fn has_memory_to_load(&self, core: &Core, replica: &Replica, bytes: u64) -> bool {
        // The file doesn't say how many keys it has, so assume as many as there are now.
        let loaded = bytes + replica.machine().usage().overhead_bytes;
        let most = self.needed_memory(core, replica) + loaded + loaded / 4;
        !replica.treats_as_large()
            && core.limits().max_memory.is_none_or(|limit| most <= limit + limit / FREE_PART)
    }

    /// Why this leader refuses a command, if a member has no memory for what it may add.
    pub(super) fn memory_refusal(
        &self,
        core: &Core,
        log: &Log,
        replica: &Replica,
        snapshots: &Snapshots,
        reply_bytes: usize,
        command: &[u8],
    ) -> Option<RequestRefusal> {
        let needed = self.needed_memory(core, replica);
        // Replies that take more than their reserve have borrowed memory that was free for data.
        let borrowed = (reply_bytes as u64).saturating_sub(reserve_for_replies(core));
        let awaited = self.awaited_memory(core, log, replica, snapshots) + borrowed;
        if self.memory.fits_everywhere(core, needed + awaited) {
            return None;
        }
        let (node, limit) = self.least_memory(core)?;
        let growth = (needed + awaited >= limit).then(|| replica.machine().growth(command))??;
        // While a snapshot is written, the values that are replaced are there twice.
        if awaited <= needed / RESERVED_PART && growth.replaces {
            return None;
        }
        let free = match growth.is_for_locks {
            true => {
                with_allocator(self.spare_memory(core, replica).for_locks.max(0).cast_unsigned())
            }
            false => limit.saturating_sub(needed),
        };
        if awaited < free {
            return None;
        }
        if free > 0 {
            return Some(RequestRefusal::MemoryFullForNow);
        }
        let shortage = match limit {
            0 => format!("the process of node {node} takes more than it may"),
            _ => {
                let (needed, limit) = (mebibytes(needed), mebibytes(limit));
                format!("a node needs {needed}, and node {node} may take {limit}")
            }
        };
        Some(RequestRefusal::MemoryFull { shortage })
    }

    pub(super) fn spare_memory(&self, core: &Core, replica: &Replica) -> SpareBytes {
        let data_bytes = data_size(replica);
        let limit = self.lowest_max_memory(core).unwrap_or(UNLIMITED_BYTES);
        let room = without_allocator(self.free_memory(core, replica));
        // Only the data counts here. Recent entries, answers and Lua grow while a queue is emptied, and would take
        // the whole reserve.
        let below_ceiling =
            |reserve: u64| without_allocator(headroom(limit + reserve, memory_for(data_bytes)));
        // Each leader has a baseline of its own, so only the ceiling holds through elections.
        let above_baseline = |reserve: u64| {
            let reserved_data = without_allocator(reserve.cast_signed());
            let left = self.memory.baseline.left_of(reserved_data, data_bytes);
            (room.max(0) + left).min(below_ceiling(reserve))
        };
        let step = limit / RESERVED_PART;
        let records_reserve = step.max(LEAST_RESERVE_BYTES);
        SpareBytes {
            for_all: room,
            for_records: above_baseline(records_reserve),
            for_locks: above_baseline(records_reserve + step),
            for_consumers: below_ceiling(records_reserve + 2 * step),
            is_of_volume: false,
        }
    }

    /// The needed memory, and a limit that it reaches when writes are refused, for whichever reason. So one alert on
    /// their ratio also covers a small volume, and a process that takes too much.
    pub(crate) fn memory_gauge(
        &self,
        core: &Core,
        replica: &Replica,
        snapshots: &Snapshots,
    ) -> (u64, Option<u64>) {
        let needed = self.needed_memory(core, replica);
        let of_memory = self.lowest_max_memory(core);
        let of_volume = self.at_full_volume(snapshots, needed);
        let of_excess = (self.free_memory(core, replica) <= 0).then_some(needed);
        (needed, [of_memory, of_volume, of_excess].into_iter().flatten().min())
    }

    /// What the member with the least memory has left.
    fn free_memory(&self, core: &Core, replica: &Replica) -> i64 {
        let limit = self.least_memory(core).map_or(UNLIMITED_BYTES, |(_, limit)| limit);
        headroom(limit, self.needed_memory(core, replica))
    }

    fn lowest_max_memory(&self, core: &Core) -> Option<u64> {
        self.memories(core).filter_map(|(_, memory)| memory.limit).min()
    }

    /// The lowest limit of all members, and whose it is. That of a process that takes too much is 0.
    fn least_memory(&self, core: &Core) -> Option<(NodeId, u64)> {
        let limits = self.memories(core).filter_map(|(node, memory)| Some((node, memory.room()?)));
        limits.min_by_key(|(_, limit)| *limit)
    }

    /// What this node knows of the memory of each member.
    fn memories(&self, core: &Core) -> impl Iterator<Item = (NodeId, MemberMemory)> {
        let (_, configuration) = core.raft().configuration();
        let own = (core.me().id, MemberMemory::own(core));
        let others = self.memory.others.iter();
        let members = others.filter(|(member, _)| configuration.member(**member).is_some());
        iter::once(own).chain(members.map(|(member, memory)| (member.id, *memory)))
    }

    /// The most memory that may be needed in addition for a while: for what has changed since the
    /// present snapshot was begun, and for the log of before the start.
    fn awaited_memory(
        &self,
        core: &Core,
        log: &Log,
        replica: &Replica,
        snapshots: &Snapshots,
    ) -> u64 {
        let copied = match snapshots.copied_bytes(replica) {
            Some(copied) => {
                // Keys that change again and again are copied only once. The process shows that.
                let taken = self.memory.taken.unwrap_or(u64::MAX);
                let copied = copied.min(taken.saturating_sub(self.needed_memory(core, replica)));
                let bytes = replica.machine().usage().bytes;
                copied.min(bytes).saturating_sub(bytes / TOLERATED_COPIES_PART)
            }
            None => 0,
        };
        // The log may have become shorter since the start. A leader that has applied an entry of its own
        // term has applied all before it.
        let applied = replica.state().applied().term;
        let is_behind = core.leading_term().is_some_and(|term| applied < term);
        if is_behind && replica.is_replaying() { copied + log.disk_bytes() } else { copied }
    }

    pub(crate) fn check_memory(&mut self, core: &mut Core, replica: &Replica) {
        let refuses_data = core.is_leader() && self.free_memory(core, replica) <= 0;
        self.memory.baseline = match refuses_data {
            true => self.memory.baseline.settled(core, replica, data_size(replica)),
            false => Baseline::Unneeded,
        };
        self.report_memory(core, replica);
    }

    /// Reports when the node comes to its limit, and when it has memory again.
    fn report_memory(&mut self, core: &mut Core, replica: &Replica) {
        let Some(limit) = core.limits().max_memory else { return };
        let (needed, excess) = (self.needed_memory(core, replica), core.limits().excess_memory);
        if (needed >= limit || excess.is_some()) && !self.memory.reported_full {
            self.memory.reported_full = true;
            core.notice(Notice::MemoryFull(describe(needed, excess, limit)));
        } else if needed <= limit - limit / FREE_PART
            && excess.is_none()
            && self.memory.reported_full
        {
            self.memory.reported_full = false;
            core.notice(Notice::MemoryHasRoom);
        }
    }

    /// The health problem of a node that has no memory for more data, or soon has none.
    pub(crate) fn memory_problem(&self, core: &Core, replica: &Replica) -> Option<Problem> {
        let (needed, limit) = (self.needed_memory(core, replica), core.limits().max_memory?);
        let excess = core.limits().excess_memory;
        let text = describe(needed, excess, limit);
        match needed {
            _ if needed >= limit || excess.is_some() => Some(("memory_full", text)),
            _ if needed >= limit - limit / 10 => {
                Some(("memory_low", format!("{text}: soon the leader refuses more data")))
            }
            _ => None,
        }
    }
}

/// The bytes of the keys, values and leases.
fn data_size(replica: &Replica) -> u64 {
    let usage = replica.machine().usage();
    usage.bytes + usage.overhead_bytes + replica.state().lease_bytes()
}

/// What a node needs to hold so many bytes.
const fn memory_for(bytes: u64) -> u64 {
    EMPTY_BYTES + with_allocator(bytes)
}

/// The allocator rounds each size up, by a quarter at most.
const fn with_allocator(bytes: u64) -> u64 {
    bytes + bytes / 4
}

const fn without_allocator(bytes: i64) -> i64 {
    bytes / 5 * 4
}

fn describe(needed: u64, excess: Option<u64>, limit: u64) -> String {
    let (needed, limit) = (mebibytes(needed), mebibytes(limit));
    let text =
        format!("the data needs {needed} of memory, and the node may take {limit} (MaxMemory)");
    match excess.map(mebibytes) {
        Some(taken) => format!(
            "{text}; the process takes {taken}: the node moves its values together, in case freed memory \
             is scattered between them; if that doesn't help, clients take the rest"
        ),
        None => text,
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}
