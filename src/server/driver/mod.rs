//! The driver executes the outputs of the consensus core, and translates between the core and the
//! node's sockets, threads and clocks.
//!
//! Like the core, the driver is sans-I/O. [`Driver::handle`] takes inputs, [`Driver::poll`] returns
//! actions to perform, and [`Driver::deadline`] returns when the driver must run again. So both the
//! event loop and the simulator can run it.
//!
//! In each event loop iteration the caller, called the *shell*, passes any number of inputs, then
//! [`DriverInput::Tick`], and then calls [`Driver::poll`] until it returns `None`. Everything that
//! arrives in one iteration is batched: it results in one write for the log thread, one leadership
//! confirmation for all reads, and one chunk of replies per client.
//!
//! The state is split into *components*, one per directory. A component's fields are private, and
//! it depends only on the components declared above it in [`Driver`]. It receives those as
//! arguments, so a signature shows everything that a function may change. The files next to this
//! one pass values between the components; start with `iteration.rs`. The `service` directory isn't
//! a component, but the interface to state machines.

mod access;
mod capacity;
mod certificates;
mod clients;
mod consensus;
mod execution;
mod flow;
mod log;
mod members;
mod replica;
mod service;
mod snapshots;

mod admission;
mod apply;
mod consensus_outputs;
mod inputs;
mod iteration;
mod reads;
mod requests;
mod shell_api;
mod status;
mod threads;
mod writes;

use raft_consensus::Raft;
use raft_model::{BootstrapEntry, StoredCommit, Time};
use raft_wire::RetainedSnapshot;

use self::access::AccessControl;
pub use self::access::authorize;
use self::capacity::CapacityTracker;
use self::certificates::CertificateTracker;
pub use self::certificates::ClientCertificates;
pub use self::clients::ClientIdentity;
pub use self::clients::{AuthorizeError, ClientRead, Clients, Denial, RequestError, Requester};
use self::consensus::RaftHandle;
pub use self::consensus::{
    AuditedChange, ChangeSubject, ClientId, DownloadKind, DriverOutput, DurabilityRisk, FatalError,
    Job, JobReport, NodeEvent, NodeLimits, NodeMetadata, Overload, PeerMetrics,
};
use self::execution::JobScheduler;
use self::flow::FlowControl;
pub use self::inputs::DriverInput;
use self::iteration::IterationBudget;
pub use self::log::ArchiveMonitor;
use self::log::Log;
pub(crate) use self::log::STALL_TIMEOUT;
use self::members::MembershipManager;
pub(crate) use self::members::{DataLoss, JoiningNode, LinkFailureKind};
use self::replica::Replica;
pub(crate) use self::replica::entries_to_replay;
pub use self::service::{
    AppliedRun, ClientWatch, ExecutionResult, Executor, ExecutorRead, ExecutorRequest,
    ExecutorWrites, MachineInstance, MachineService, MemoryBudget, ReadOutput, ReadReply,
    ResponseParts, SnapshotLoader, StateGrowth, StateUsage, StoreFactory, StreamContext,
    StreamService, StreamingResponse, TryReadError, UnappliedEntries, check_last_applied,
    executor_job,
};
pub use self::service::{LocalReads, MachineState, MachineType};
use self::snapshots::SnapshotManager;
pub use self::snapshots::SnapshotPolicy;
pub use self::status::{Metrics, PendingWork};

/// The driver of one node that is part of a cluster.
#[derive(Debug)]
pub struct Driver {
    consensus: RaftHandle,
    clients: Clients,
    log: Log,
    replica: Replica,
    access: AccessControl,
    certificates: CertificateTracker,
    members: MembershipManager,
    snapshots: SnapshotManager,
    flow: FlowControl,
    execution: JobScheduler,
    capacity: CapacityTracker,
    /// The remaining work budget of this iteration.
    budget: IterationBudget,
    /// Empty between uses, and kept for its allocations.
    spare_run: AppliedRun,
}

/// The parameters of `Driver::new`.
#[derive(Debug)]
pub struct DriverSetup {
    pub metadata: NodeMetadata,
    /// The limits on client requests.
    pub limits: NodeLimits,
    /// The cluster's first entry.
    pub bootstrap: BootstrapEntry,
    /// The consensus core, as restored from disk.
    pub raft: Raft,
    pub stored_commit: StoredCommit,
    /// The state machine, with everything applied that the core regards as applied.
    pub machine: MachineState,
    /// The maximum size of one log block.
    pub max_batch_bytes: u64,
    /// When snapshots are taken.
    pub snapshot_policy: SnapshotPolicy,
    /// The intact snapshots, newest first.
    pub snapshots: Vec<RetainedSnapshot>,
}

impl Driver {
    #[must_use]
    pub fn new(mut setup: DriverSetup, now: Time) -> Driver {
        setup.raft.restore_commit(setup.stored_commit.entry);
        let mut consensus =
            RaftHandle::new(setup.raft, setup.metadata, setup.limits, setup.bootstrap, now);
        let mut replica = Replica::new(&consensus, setup.machine, setup.stored_commit.index);
        // Notify the core if this node starts with too many unapplied entries to serve clients.
        replica.check_backlog(&mut consensus);
        let mut log = Log::new(consensus.metadata(), setup.max_batch_bytes, now);
        if replica.is_machine_on_disk() {
            log.files().request_outlines();
        }
        Driver {
            clients: Clients::default(),
            access: AccessControl::default(),
            members: MembershipManager::new(&consensus),
            snapshots: SnapshotManager::new(
                &consensus,
                &replica,
                setup.snapshot_policy,
                setup.snapshots,
            ),
            flow: FlowControl::new(&replica),
            execution: JobScheduler::default(),
            capacity: CapacityTracker::new(&consensus),
            certificates: CertificateTracker::new(&replica),
            budget: IterationBudget::default(),
            spare_run: AppliedRun::default(),
            consensus,
            log,
            replica,
        }
    }

    /// Borrows the state machine's scans and watches, together with the context in which they run.
    fn streams_and_context(&mut self) -> (&mut dyn StreamService, StreamContext<'_>) {
        // An estimate of what copy-on-write costs while a scan retains an earlier state.
        let copied_bytes = self.replica.copied_bytes();
        let context = StreamContext::new(
            &mut self.consensus,
            &mut self.clients,
            copied_bytes,
            self.access.is_bypassed(),
        );
        (self.replica.streams(), context)
    }

    fn close_streams(&mut self, error: &RequestError) {
        let (streams, mut context) = self.streams_and_context();
        streams.close_all(&mut context, error);
    }
}
