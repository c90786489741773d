//! The driver: it carries out what the core asks for, and translates between the core and the
//! node's sockets, threads and clocks.
//!
//! Like the core, it is plain data without sockets, threads or clocks. [`Driver::handle`] takes
//! what has happened, [`Driver::poll`] returns what to do, and [`Driver::deadline`] says when the
//! next turn is due. So the event loop and a simulator can both run it.
//!
//! In each turn that caller, the *shell*, passes any number of inputs, then [`DriverInput::Tick`], and then calls
//! [`Driver::poll`] until it returns nothing. Everything that arrives in one turn is handled
//! together: it becomes one write for the log thread, one confirmation for all reads, and one piece
//! of replies for each client.
//!
//! The state is in the *parts*, a folder each. A part's fields are private, and it uses only the parts above it in
//! [`Driver`]. It gets those as arguments, so a signature shows all that a function may change. The files beside this
//! one pass values between the parts; `turn.rs` is the one to read first. The folder `service` is no part: it has the
//! interface to state machines.

mod access;
mod capacity;
mod clients;
mod core;
mod execution;
mod log;
mod members;
mod replica;
mod service;
mod snapshots;

mod apply;
mod core_outputs;
mod inputs;
mod reads;
mod requests;
mod shell_calls;
mod status;
mod threads;
mod turn;
mod writes;

use raft_consensus::Raft;
use raft_model::{BootstrapEntry, Time};
use raft_wire::KeptSnapshot;

use self::access::Access;
pub use self::access::authorize;
use self::capacity::Capacity;
pub use self::clients::Identity;
pub use self::clients::{AuthorizeError, ClientRead, Clients, Denial, RequestRefusal, Requester};
use self::core::Core;
pub use self::core::{
    About, AuditedChange, ChangeSubject, ClientId, Download, DriverOutput, Halt, Job, JobReport,
    Limits, Notice, PeerFigures,
};
use self::execution::Execution;
pub use self::inputs::DriverInput;
pub use self::log::ArchiveWatch;
use self::log::Log;
use self::members::Members;
pub(crate) use self::members::{Applicant, Loss};
use self::replica::Replica;
pub(crate) use self::replica::entries_to_replay;
pub use self::service::{
    Allowance, AnswerParts, Answered, Executed, Executor, Growth, Host, Instance, Loading,
    LongAnswer, Read, ReadReply, Served, Service, Streams, Submitted, Unread, Usage, Watch, Writes,
    check_end, executor_job,
};
pub use self::service::{MachineState, MachineType};
pub use self::snapshots::SnapshotRules;
use self::snapshots::Snapshots;
pub use self::status::{Figures, Waiting};
use self::turn::Budget;

/// The driver of one node that is part of a cluster.
#[derive(Debug)]
pub struct Driver {
    core: Core,
    clients: Clients,
    log: Log,
    replica: Replica,
    access: Access,
    members: Members,
    snapshots: Snapshots,
    execution: Execution,
    capacity: Capacity,
    /// What is left for this turn.
    budget: Budget,
}

/// What a driver is made from.
#[derive(Debug)]
pub struct Setup {
    pub about: About,
    /// What clients may ask.
    pub limits: Limits,
    /// The cluster's first entry.
    pub bootstrap: BootstrapEntry,
    /// The core, as restored from disk.
    pub raft: Raft,
    /// The state machine, with everything applied that the core regards as applied.
    pub machine: MachineState,
    /// The most bytes of one block of the log.
    pub max_batch_bytes: u64,
    /// When snapshots are taken.
    pub snapshot_rules: SnapshotRules,
    /// The undamaged snapshots, the newest first.
    pub snapshots: Vec<KeptSnapshot>,
}

impl Driver {
    #[must_use]
    pub fn new(setup: Setup, now: Time) -> Driver {
        let mut core = Core::new(setup.raft, setup.about, setup.limits, setup.bootstrap, now);
        let mut replica = Replica::new(&core, setup.machine);
        replica.check_backlog(&mut core);
        let mut log = Log::new(core.about(), setup.max_batch_bytes);
        if replica.is_machine_on_disk() {
            log.files().want_outlines();
        }
        Driver {
            clients: Clients::default(),
            access: Access::default(),
            members: Members::new(&core),
            snapshots: Snapshots::new(&core, &replica, setup.snapshot_rules, setup.snapshots),
            execution: Execution::default(),
            capacity: Capacity::new(&core),
            budget: Budget::default(),
            core,
            log,
            replica,
        }
    }

    /// Borrows the machine's scans and watches, together with what they need.
    fn streams(&mut self) -> (&mut dyn Streams, Host<'_>) {
        let copied_bytes = self.replica.copied_bytes();
        let host =
            Host::new(&mut self.core, &mut self.clients, copied_bytes, self.access.is_ignored());
        (self.replica.streams(), host)
    }

    fn end_streams(&mut self, refusal: &RequestRefusal) {
        let (streams, mut host) = self.streams();
        streams.end_all(&mut host, refusal);
    }
}
