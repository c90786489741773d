//! The queue of scheduled simulation events, ordered by simulated time in nanoseconds.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use raft_model::Member;

use super::faults::drills::LinkOutage;
use super::host::process::CrashKind;
use super::network::NetworkEvent;

/// A scheduled event. `generation` identifies one process on the host, so that the event is ignored
/// if that process has died since.
#[derive(Debug)]
pub(crate) enum SimEvent {
    /// An event in the network.
    Network(NetworkEvent),
    /// A process runs an event loop iteration, unless another one has been scheduled since.
    Iteration { host_id: usize, iteration: u64 },
    /// The log thread has finished its work.
    LogWorkDone { host_id: usize, generation: u64 },
    /// The file thread has finished its work.
    FileWorkDone { host_id: usize, generation: u64 },
    /// The lineage thread has finished its work.
    LineageWorkDone { host_id: usize, generation: u64 },
    /// The executor thread has finished its job.
    JobDone { host_id: usize, generation: u64 },
    /// The time that a slow state machine takes for a job has passed.
    SlowJobDone { host_id: usize, generation: u64 },
    /// The snapshot thread has finished its job.
    SnapshotJobDone { host_id: usize, generation: u64 },
    /// A process starts, unless the host already has one.
    StartProcess { host_id: usize },
    /// A host is wiped and restarted if it still has this member's directory.
    Reprovision { host_id: usize, member: Member },
    /// A process has read its disk.
    ProcessStarted { host_id: usize, generation: u64 },
    /// A client's timer fires, unless it has been reset since.
    ClientTimer { client: usize, timer_generation: u64 },
    /// A dispatcher's timer fires, unless it has been reset since.
    DispatcherTimer { index: usize, timer_generation: u64 },
    /// The timer of a gate and its clients fires, unless it has been reset since.
    GateTimer { index: usize, timer_generation: u64 },
    /// The timer of a source of load fires, unless it has been reset since.
    LoadTimer { index: usize, timer_generation: u64 },
    /// The timer of a program with guards fires, unless it has been reset since.
    ProgramTimer { index: usize, timer_generation: u64 },
    /// An overload starts among other faults.
    StartOverload,
    /// That overload ends.
    EndOverload,
    /// The next periodic fault is injected.
    Fault,
    /// A random fault is injected, without scheduling the next periodic one.
    FollowUpFault,
    /// A fault that may cause a leader change is injected.
    DisruptLeader,
    /// The next failover drill starts: a single fault hits the leader of a healthy cluster.
    Drill,
    /// A link fails for a while.
    Outage(LinkOutage),
    /// A fault is injected during the bootstrap.
    BootstrapFault,
    /// A node of an earlier version is upgraded.
    Upgrade { host_id: usize },
    /// A process is killed.
    Kill { host_id: usize, generation: u64, crash_kind: CrashKind },
    /// One cut of a link ends.
    RestoreLink { from: usize, to: usize },
    /// The periodic leader checks run.
    CheckLeaders,
    /// All faults end.
    Heal,
    /// The examiner may send its requests to another node.
    ExaminerTimer,
    /// The recovery of the cluster is checked.
    CheckRecovery,
}

/// The time and storage slot of an event. Entries are ordered by time, then by insertion order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct HeapEntry {
    at: u64,
    seq: u64,
    slot: u32,
}

/// A priority queue of events. The heap moves only small entries, while the events stay in their
/// slots.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    heap: BinaryHeap<Reverse<HeapEntry>>,
    events: Vec<Option<SimEvent>>,
    /// The unused slots in `events`.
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

    /// Cancels the network events for which `keep` returns false.
    pub(crate) fn retain_network_events(&mut self, mut keep: impl FnMut(&NetworkEvent) -> bool) {
        for event in &mut self.events {
            if let Some(SimEvent::Network(network_event)) = event
                && !keep(network_event)
            {
                *event = None;
            }
        }
    }
}
