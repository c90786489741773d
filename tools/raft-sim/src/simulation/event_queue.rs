//! The planned events, in the order of their times.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use raft_model::Member;

use super::drills::LinkOutage;
use super::network::NetworkEvent;
use super::process::CrashKind;

#[derive(Debug)]
pub(crate) enum SimEvent {
    /// An event in the network.
    Transit(NetworkEvent),
    /// A process has a turn. It is cancelled if another one was planned since.
    Iteration { host_id: usize, iteration: u64 },
    /// The log thread has finished its work.
    LogDone { host_id: usize, generation: u64 },
    /// The file thread has finished its work.
    FileDone { host_id: usize, generation: u64 },
    /// The executor thread has finished its job.
    JobDone { host_id: usize, generation: u64 },
    /// The snapshot thread has finished its job.
    SnapshotJobDone { host_id: usize, generation: u64 },
    /// A process starts, unless the machine has one.
    Start { host_id: usize },
    /// A machine is emptied if it has this member's directory.
    Reprovision { host_id: usize, member: Member },
    /// A process has read its disk.
    Started { host_id: usize, generation: u64 },
    /// A client is due to run. This is cancelled if another time was planned since.
    ClientTimer { client: usize, timer_generation: u64 },
    /// The same for a dispatcher.
    DispatcherTimer { index: usize, timer_generation: u64 },
    /// The same for a gate and its clients.
    GateTimer { index: usize, timer_generation: u64 },
    /// The next fault begins.
    Fault,
    /// A further fault begins.
    FollowUpFault,
    /// The leader is to be replaced.
    DisruptLeader,
    /// The next drill begins.
    Drill,
    /// A link fails for a while.
    Outage(LinkOutage),
    /// The next fault begins while a cluster forms.
    BootstrapFault,
    /// A node of an earlier version is upgraded.
    Upgrade { host_id: usize },
    /// A process ends at a chosen moment.
    Kill { host_id: usize, generation: u64, crash_kind: CrashKind },
    /// One cut of a link ends.
    RestoreLink { from: usize, to: usize },
    /// The duties of leaders are checked.
    CheckLeaders,
    /// All faults end.
    Heal,
    /// The recovery of the cluster is checked.
    CheckRecovery,
}

/// The time of an event, and where it is stored. The earliest comes first; among events at the same
/// time, the one that was planned first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct HeapEntry {
    at: u64,
    seq: u64,
    slot: u32,
}

/// Events by time. Only small values are moved to keep the order; the events themselves stay in
/// place.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    heap: BinaryHeap<Reverse<HeapEntry>>,
    events: Vec<Option<SimEvent>>,
    /// Unused places in `events`.
    free_slots: Vec<u32>,
    last_seq: u64,
}

impl EventQueue {
    pub(crate) fn push(&mut self, at: u64, event: SimEvent) {
        self.last_seq += 1;
        let slot = match self.free_slots.pop() {
            Some(slot) => {
                self.events[slot as usize] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                self.events.len() as u32 - 1
            }
        };
        self.heap.push(Reverse(HeapEntry { at, seq: self.last_seq, slot }));
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, SimEvent)> {
        while let Some(Reverse(HeapEntry { at, slot, .. })) = self.heap.pop() {
            self.free_slots.push(slot);
            if let Some(event) = self.events[slot as usize].take() {
                return Some((at, event));
            }
        }
        None
    }

    /// Removes network events that never happen.
    pub(crate) fn retain_transits(&mut self, mut keep: impl FnMut(&NetworkEvent) -> bool) {
        for event in &mut self.events {
            if let Some(SimEvent::Transit(transit)) = event
                && !keep(transit)
            {
                *event = None;
            }
        }
    }
}
