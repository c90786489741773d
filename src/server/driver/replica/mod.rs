//! The local replica: the state machine, and the writes and reads that are waiting for it to apply
//! an entry.
//!
//! This module ensures linearizability: committed entries are applied exactly once and in order, a
//! write succeeds only if its own entry was applied, and a read waits for its read index. No other
//! driver component can modify the data.

mod apply;
mod apply_queue;
mod backlog;
mod checkpoints;
mod heavy_entries;
mod idle_time;
mod install;
mod lease_renewal;
mod pending_reads;
mod pending_writes;
mod queries;
mod reads;
mod request_target;
mod stale_reads;
mod writes;

use std::any::Any;
use std::ops::ControlFlow;
use std::time::Duration;

use raft_model::{ClockOffsets, Index, LogId, Time};
use raft_ops::metrics::Histogram;
use raft_state::machine::state::CommonState;

use self::apply::CopyEstimate;
use self::apply_queue::ApplyQueue;
use self::backlog::BacklogTracker;
pub(crate) use self::backlog::{ReplayProgress, entries_to_replay};
use self::checkpoints::CheckpointTracker;
pub(crate) use self::checkpoints::is_state_change;
use self::heavy_entries::HeavyEntry;
use self::idle_time::IdleTimer;
use self::lease_renewal::LeaseRenewal;
use self::pending_reads::PendingReads;
pub(crate) use self::pending_writes::DecidedWrite;
use self::pending_writes::PendingWrites;
use self::stale_reads::StaleReads;
pub(crate) use self::writes::{LEADERSHIP_LOST, TIMED_OUT};
use super::clients::Clients;
use super::consensus::{NodeEvent, RaftHandle, earliest};
use super::log::Log;
use super::service::{MachineService, MachineState, StreamService};

#[derive(Debug)]
pub(crate) struct Replica {
    machine: Box<dyn MachineService>,
    /// `None` for the key-value store.
    machine_name: Option<&'static str>,
    is_loading_in_place: bool,
    treats_data_as_large: bool,
    apply_queue: ApplyQueue,
    /// The next entry, if it has so many effects that a job on the executor thread applies it.
    heavy_entry: Option<HeavyEntry>,
    /// Estimates the bytes that copy-on-write copies while a snapshot or scan retains an earlier
    /// state.
    copy_estimate: CopyEstimate,
    writes: PendingWrites,
    reads: PendingReads,
    stale_reads: StaleReads,
    commit_latency: Histogram,
    /// Schedules checkpoints.
    checkpoints: CheckpointTracker,
    backlog: BacklogTracker,
    lease_renewal: LeaseRenewal,
    idle_timer: IdleTimer,
    /// Those of the entries that were applied since the start, or since the last installed snapshot.
    clock_offsets: ClockOffsets,
}

impl Replica {
    pub(crate) fn new(
        consensus: &RaftHandle,
        MachineState(machine): MachineState,
        stored_commit: Index,
    ) -> Replica {
        let applied = machine.common().applied().index;
        let last = consensus.raft().last_log_id().index;
        Replica {
            machine_name: machine.machine_type().name,
            is_loading_in_place: false,
            treats_data_as_large: false,
            apply_queue: ApplyQueue::new(applied, last),
            heavy_entry: None,
            copy_estimate: CopyEstimate::default(),
            writes: PendingWrites::default(),
            reads: PendingReads::default(),
            stale_reads: StaleReads::new(stored_commit, applied, last),
            commit_latency: Histogram::default(),
            checkpoints: CheckpointTracker::new(
                consensus.local_member(),
                &*machine,
                consensus.now(),
            ),
            backlog: BacklogTracker::new(applied, consensus.now()),
            lease_renewal: LeaseRenewal::default(),
            idle_timer: IdleTimer::default(),
            clock_offsets: ClockOffsets::default(),
            machine,
        }
    }

    pub(crate) fn machine(&self) -> &dyn MachineService {
        &*self.machine
    }

    /// The part of the replicated state that is common to all state machines.
    pub(crate) fn common_state(&self) -> &CommonState {
        self.machine.common()
    }

    /// The state machine's scans and watches, which can't modify its state.
    pub(crate) fn streams(&mut self) -> &mut dyn StreamService {
        &mut *self.machine
    }

    pub(crate) const fn has_custom_machine(&self) -> bool {
        self.machine_name.is_some()
    }

    pub(crate) fn is_machine_on_disk(&self) -> bool {
        self.machine.as_custom().is_some_and(|machine| machine.is_on_disk())
    }

    /// Builds the event for a custom state machine that has been busy in `method`.
    pub(crate) fn slow_machine_event(&self, method: &'static str, busy_for: Duration) -> NodeEvent {
        let machine = self.machine_name.expect("only a custom state machine has methods to report");
        NodeEvent::SlowStateMachine { machine, busy_for, method }
    }

    /// Whether the node has dropped its data to load a snapshot. Its sessions, users and applied
    /// index keep their previous values until the load completes.
    pub(crate) const fn is_loading_in_place(&self) -> bool {
        self.is_loading_in_place
    }

    /// Makes the node handle small snapshots and entries as it does large ones, for the simulator.
    pub(crate) const fn treat_data_as_large(&mut self) {
        self.treats_data_as_large = true;
    }

    pub(crate) const fn treats_data_as_large(&self) -> bool {
        self.treats_data_as_large
    }

    /// See [`MachineService::set_prepared`].
    pub(crate) fn set_prepared(&mut self, entry: LogId, prepared: Box<dyn Any + Send>) {
        self.machine.set_prepared(entry, prepared);
    }

    /// See [`MachineService::defragment`].
    pub(crate) fn defragment(&mut self, max_bytes: usize) -> ControlFlow<()> {
        self.machine.defragment(max_bytes)
    }

    /// Whether a scan or the job for a heavy entry is reading a clone of the state.
    pub(crate) fn has_state_clones(&self) -> bool {
        self.machine.usage().has_scan_views || self.has_heavy_entry()
    }

    /// Whether entries or reads remain that exceeded the budgets of this event loop iteration.
    pub(crate) fn has_pending_work(&self, log: &Log) -> bool {
        (self.apply_queue.has_pending_work(log.cache()) && self.can_apply())
            || self.reads.has_ready()
    }

    pub(crate) fn deadline(&self, consensus: &RaftHandle, clients: &Clients) -> Option<Time> {
        earliest([
            self.writes.deadline(),
            self.reads.deadline(),
            self.machine.deadline(clients, consensus.now()),
        ])
    }
}
