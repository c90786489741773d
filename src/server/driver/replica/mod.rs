//! The state machine, and the writes and reads that wait until it has applied an entry.
//!
//! It guards linearizability: committed entries are applied once and in order, a write is done only if its own entry
//! was applied, and a read waits for its read index. No other part can change the data.

mod addressee;
mod apply;
mod applying;
mod backlog;
mod checkpoints;
mod heavy_entries;
mod install;
mod lease_renewal;
mod pending_reads;
mod pending_writes;
mod queries;
mod reads;
mod writes;

use std::any::Any;
use std::time::Duration;

use raft_model::{LogId, Time};
use raft_ops::metrics::Histogram;
use raft_state::machine::state::Common;

use self::apply::CopyEstimate;
use self::applying::Applying;
use self::backlog::Backlog;
pub(crate) use self::backlog::{ReplayProgress, entries_to_replay};
use self::checkpoints::Checkpoints;
pub(crate) use self::checkpoints::is_change;
use self::heavy_entries::HeavyEntry;
use self::lease_renewal::LeaseRenewal;
use self::pending_reads::PendingReads;
pub(crate) use self::pending_writes::DecidedWrite;
use self::pending_writes::PendingWrites;
use super::clients::Clients;
use super::core::{Core, Notice, earliest};
use super::log::Log;
use super::service::{MachineState, Service, Streams};

#[derive(Debug)]
pub(crate) struct Replica {
    machine: Box<dyn Service>,
    /// `None` for the key-value store.
    machine_name: Option<&'static str>,
    is_loading_in_place: bool,
    treats_as_large: bool,
    applying: Applying,
    heavy: Option<HeavyEntry>,
    copies: CopyEstimate,
    writes: PendingWrites,
    reads: PendingReads,
    commit_times: Histogram,
    checkpoints: Checkpoints,
    backlog: Backlog,
    lease_renewal: LeaseRenewal,
}

impl Replica {
    pub(crate) fn new(core: &Core, MachineState(machine): MachineState) -> Replica {
        let applied = machine.common().applied().index;
        Replica {
            machine_name: machine.machine_type().name,
            is_loading_in_place: false,
            treats_as_large: false,
            applying: Applying::new(applied, core.raft().last().index),
            heavy: None,
            copies: CopyEstimate::default(),
            writes: PendingWrites::default(),
            reads: PendingReads::default(),
            commit_times: Histogram::default(),
            checkpoints: Checkpoints::new(core.me(), &*machine, core.now()),
            backlog: Backlog::new(applied, core.now()),
            lease_renewal: LeaseRenewal::default(),
            machine,
        }
    }

    pub(crate) fn machine(&self) -> &dyn Service {
        &*self.machine
    }

    /// The part of the replicated state that every machine has.
    pub(crate) fn state(&self) -> &Common {
        self.machine.common()
    }

    /// The machine's scans and watches, which can't change its state.
    pub(crate) fn streams(&mut self) -> &mut dyn Streams {
        &mut *self.machine
    }

    pub(crate) const fn runs_own_machine(&self) -> bool {
        self.machine_name.is_some()
    }

    pub(crate) fn is_machine_on_disk(&self) -> bool {
        self.machine.as_own().is_some_and(|machine| machine.is_on_disk())
    }

    /// The event for a program's own machine that has been `busy` in a method.
    pub(crate) fn slow_machine(&self, method: &'static str, busy: Duration) -> Notice {
        let machine = self.machine_name.expect("only a program's own machine has methods");
        Notice::SlowMachine { machine, busy, method }
    }

    /// Whether the node has dropped its data to load a snapshot. Its sessions, users and applied index
    /// are still those of before.
    pub(crate) const fn is_loading_in_place(&self) -> bool {
        self.is_loading_in_place
    }

    /// Makes the node handle small snapshots and entries as it does large ones.
    pub(crate) const fn treat_as_large(&mut self) {
        self.treats_as_large = true;
    }

    pub(crate) const fn treats_as_large(&self) -> bool {
        self.treats_as_large
    }

    /// See [`Service::prepare`].
    pub(crate) fn prepare(&mut self, entry: LogId, prepared: Box<dyn Any + Send>) {
        self.machine.prepare(entry, prepared);
    }

    /// See [`Service::relocate`].
    pub(crate) fn relocate(&mut self, after: &[u8], bytes: usize) -> Option<Vec<u8>> {
        self.machine.relocate(after, bytes)
    }

    /// Whether a scan or the job of a heavy entry reads a clone of the state.
    pub(crate) fn has_clones(&self) -> bool {
        self.machine.usage().has_views || self.heavy.is_some()
    }

    /// Whether entries or reads are left that exceeded this turn's budgets.
    pub(crate) fn has_work_left(&self, log: &Log) -> bool {
        (self.applying.has_entries(log.recent()) && self.may_apply()) || self.reads.has_answerable()
    }

    pub(crate) fn deadline(&self, core: &Core, clients: &Clients) -> Option<Time> {
        earliest([
            self.writes.deadline(),
            self.reads.deadline(),
            self.machine.deadline(clients, core.now()),
        ])
    }
}
