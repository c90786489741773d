//! A state machine as the driver sees it. This folder has only interfaces and adapters, and no state of the driver.
//!
//! The key-value store implements all of it, in `kv_server`. A program's own machine gets it from [`custom_machine`].

mod budget;
mod custom_machine;
mod executor;
mod machine_type;
mod snapshot_loader;
mod streams;

use std::any::Any;
use std::fmt;

use bytes::BytesMut;
use raft_model::{Batch, EntryRef, Index, LogId, LogTime};
use raft_state::machine::apply::ApplyResult;
use raft_state::machine::checkpoint::CheckpointReport;
use raft_state::machine::snapshot::{ImageLoader, SnapshotImage};
use raft_state::machine::state::{CommonState, ReplicatedState};
use raft_state::machine::{Error, NativeMachine};
use raft_wire::RequestBody;

pub use self::budget::MemoryBudget;
pub(crate) use self::budget::WriteHeadroom;
pub(crate) use self::custom_machine::CustomMachineService;
pub use self::executor::{
    ExecutionResult, Executor, ExecutorRead, ExecutorRequest, ExecutorWrites, ReadOutput,
    ReadReply, ResponseParts, StreamingResponse, TryReadError, executor_job,
};
pub use self::machine_type::MachineInstance;
pub use self::machine_type::MachineType;
pub use self::snapshot_loader::{SnapshotLoader, check_last_applied};
pub use self::streams::{ClientWatch, StreamContext, StreamService};
use super::clients::{AuthorizeError, RequestError, Requester};
use super::consensus::{FatalError, NodeLimits};

/// A state machine with its sessions and users.
pub trait MachineService: StreamService + Any + Send {
    fn machine_type(&self) -> MachineType;
    /// The store itself, for a caller that knows its type.
    fn as_any(&self) -> &dyn Any;
    /// `None` for the store.
    fn as_custom(&self) -> Option<&dyn CustomMachineService> {
        None
    }
    /// The last checkpoint of the state that a node starts with. A snapshot ends with one.
    fn initial_checkpoint(&self) -> Option<CheckpointReport> {
        let index = self.common().applied().index;
        (index > Index::ZERO).then(|| CheckpointReport { index, hash: self.state_hash() })
    }
    /// The state that every machine has: sessions, users, settings, and the last applied entry.
    fn common(&self) -> &CommonState;
    /// The state hash. A program's own machine may panic here, unless it was just loaded or is at a checkpoint.
    fn state_hash(&self) -> u128;
    /// The state hash after any entry.
    fn try_state_hash(&mut self) -> Result<u128, Error> {
        Ok(self.state_hash())
    }
    /// The content of a snapshot. `hash` is the present state hash, which may be slow to compute.
    fn snapshot_image(&self, hash: u128) -> SnapshotImage;
    /// The earliest log time at which something expires.
    fn earliest_expiry(&self) -> Option<LogTime>;
    fn usage(&self) -> StateUsage;

    /// Checks a command before it is proposed. Returns the feature level that it needs.
    fn validate_command(&self, command: &[u8], limits: &NodeLimits) -> Result<u32, RequestError>;
    /// How a command may make the state larger; `None` if it can't.
    fn growth(&self, command: &[u8]) -> Option<StateGrowth>;
    /// Checks that a user may make a request: a command, a query or a watch.
    fn authorize(&self, requester: &Requester, request: &RequestBody)
    -> Result<(), AuthorizeError>;

    /// Applies the next entry. Also returns how many steps that took.
    fn apply(&mut self, entry: EntryRef<'_>) -> Result<(ApplyResult, usize), FatalError>;
    /// The answer to the last entry. Empty if it wasn't a command.
    fn last_response(&self) -> &[u8];
    /// Appends the answer to a query of this user to `out`.
    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error>;
    /// Swaps states with `loaded`, a service of the same type that was loaded from a snapshot.
    fn install(&mut self, loaded: &mut dyn Any);
    /// A service with the same state, as if the entries up to this index and log time had changed nothing.
    /// It keeps no history.
    fn advance_to(self: Box<Self>, index: Index, time: LogTime) -> Box<dyn MachineService>;

    /// Applies entries before the node serves.
    fn replay(&mut self, entries: &Batch) -> Result<(), FatalError> {
        for entry in entries.iter() {
            self.apply(entry)?;
        }
        Ok(())
    }

    /// What executes requests before they become entries, if the machine has such requests.
    fn executor(&self) -> Option<&dyn Executor> {
        None
    }

    /// Takes what a job has prepared for its entry: the last one of the log, or the next to apply.
    fn set_prepared(&mut self, _: LogId, _prepared: Box<dyn Any + Send>) {}

    /// The earliest log time from which reads may have to wait for an entry.
    fn next_key_expiry(&self) -> Option<LogTime> {
        None
    }

    /// Whether the answer to a query might show something that had expired by `now`.
    fn might_read_expired(&self, _query: &[u8], _now: LogTime) -> bool {
        false
    }

    /// The feature level that a client needs to read an answer.
    fn response_feature_level(&self, _response: &[u8]) -> u32 {
        0
    }

    /// Defragments about `bytes` of memory after this position. Returns where to go on.
    fn defragment(&mut self, _after: &[u8], _bytes: usize) -> Option<Vec<u8>> {
        None
    }
}

/// How large a state is.
#[derive(Clone, Copy, Default)]
pub struct StateUsage {
    pub keys: u64,
    /// The bytes of the data itself.
    pub bytes: u64,
    /// What the structures around the data take.
    pub overhead_bytes: u64,
    /// What a program's own machine keeps on disk. It counts for snapshots, but takes no memory.
    pub disk_bytes: u64,
    /// What the applied entries take that are kept for watches.
    pub history_bytes: u64,
    /// Whether scans keep earlier states.
    pub has_views: bool,
}

impl StateUsage {
    pub(crate) const fn total_bytes(self) -> u64 {
        self.bytes + self.overhead_bytes + self.disk_bytes
    }
}

/// How a command may make the state larger.
#[derive(Clone, Copy, Default)]
pub struct StateGrowth {
    /// It only replaces values by others of the same length.
    pub is_same_size: bool,
    /// It may use the memory that is reserved for locks and leases.
    pub uses_lock_reserve: bool,
}

/// The service of the key-value store, which this crate doesn't know.
pub trait StoreFactory: 'static {
    type Store: NativeMachine + Default;

    fn new_service(state: ReplicatedState<Self::Store>) -> Box<dyn MachineService>;
}

/// A [`ImageLoader`] of snapshots without its type parameter.
pub trait DynLoader: Send {
    fn load_chunk(&mut self, bytes: &[u8]) -> Result<(), Error>;
    fn finish(self: Box<Self>) -> Result<MachineState, Error>;
}

struct StoreLoader<S: StoreFactory>(ImageLoader<S::Store>);

impl<S: StoreFactory> DynLoader for StoreLoader<S> {
    fn load_chunk(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.0.feed(bytes)
    }

    fn finish(self: Box<Self>) -> Result<MachineState, Error> {
        let state = self.0.finish()?;
        Ok(MachineState(S::new_service(state)))
    }
}

/// A state machine of any type, with its state.
pub struct MachineState(pub(crate) Box<dyn MachineService>);

impl MachineState {
    /// The same state as of a later index. It has no history before that.
    pub(crate) fn advance_to(self, index: Index) -> MachineState {
        assert!(index > self.0.common().applied().index, "the state never goes back");
        let time = self.0.common().log_time();
        MachineState(self.0.advance_to(index, time))
    }

    /// The same state at a later log time. That stops where something expires, which takes an entry.
    pub(crate) fn advance_time_to(self, time: LogTime) -> MachineState {
        let common = self.0.common();
        let index = common.applied().index;
        let limit =
            self.0.earliest_expiry().map_or(time, |expiry| LogTime(expiry.0.saturating_sub(1)));
        let time = time.min(limit).max(common.log_time());
        MachineState(self.0.advance_to(index, time))
    }
}

impl fmt::Debug for MachineState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for dyn DynLoader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Load")
    }
}

impl fmt::Debug for dyn MachineService {
    /// Leaves out the state, which may be large.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.machine_type().name, self.common().applied())
    }
}
