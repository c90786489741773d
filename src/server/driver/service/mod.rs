//! The interface between the driver and a state machine. This module contains only traits and
//! adapters, and no driver state.
//!
//! The key-value store implements the whole interface in `kv_server`. [`custom_machine`] adapts a
//! custom state machine to it.

mod applied;
mod budget;
mod custom_machine;
mod executor;
mod local_reads;
mod machine_type;
mod snapshot_loader;
mod streams;

use std::any::Any;
use std::fmt;
use std::ops::ControlFlow;

use bytes::BytesMut;
use raft_model::{Batch, Index, LogId, LogTime};
use raft_state::machine::checkpoint::CheckpointReport;
use raft_state::machine::snapshot::{ImageLoader, SnapshotImage};
use raft_state::machine::state::{CommonState, ReplicatedState};
use raft_state::machine::{Error, RawMachine};
use raft_wire::RequestBody;

pub use self::applied::AppliedRun;
pub(crate) use self::applied::MAX_RESPONSE_BYTES;
pub use self::budget::MemoryBudget;
pub(crate) use self::budget::WriteHeadroom;
pub(crate) use self::custom_machine::CustomMachineService;
pub use self::executor::{
    ExecutionResult, Executor, ExecutorRead, ExecutorRequest, ExecutorWrites, ReadOutput,
    ReadReply, ResponseParts, StreamingResponse, TryReadError, executor_job,
};
pub use self::local_reads::LocalReads;
pub use self::machine_type::MachineInstance;
pub use self::machine_type::MachineType;
pub use self::snapshot_loader::{SnapshotLoader, check_last_applied};
pub use self::streams::{ClientWatch, StreamContext, StreamService};
use super::clients::{AuthorizeError, RequestError, Requester};
use super::consensus::{FatalError, NodeLimits};

/// Given the last applied entry and an index that is no lower, returns the leader's entries after
/// that index. The result is `None` unless they are in memory, and the applied entry is its own.
pub type UnappliedEntries<'a> = &'a mut dyn FnMut(LogId, Index) -> Option<Vec<Batch>>;

/// A state machine with its sessions and users.
pub trait MachineService: StreamService + Any + Send {
    fn machine_type(&self) -> MachineType;
    /// The store itself, for a caller that downcasts it.
    fn as_any(&self) -> &dyn Any;
    /// `None` for the key-value store.
    fn as_custom(&self) -> Option<&dyn CustomMachineService> {
        None
    }
    /// The last checkpoint of the state that a node starts with. The end of a snapshot counts as one.
    fn initial_checkpoint(&self) -> Option<CheckpointReport> {
        let index = self.common().applied().index;
        (index > Index::ZERO).then(|| CheckpointReport { index, hash: self.state_hash() })
    }
    /// The state common to all state machines: sessions, users, settings, and the last applied
    /// entry.
    fn common(&self) -> &CommonState;
    /// The state hash. A custom state machine may panic here, unless it was just loaded or is at a
    /// checkpoint.
    fn state_hash(&self) -> u128;
    /// Like `state_hash`, but can be called after any entry.
    fn try_state_hash(&mut self) -> Result<u128, Error> {
        Ok(self.state_hash())
    }
    /// Returns the content for a snapshot. `hash` is the current state hash, which may be slow to
    /// compute.
    fn snapshot_image(&self, hash: u128) -> SnapshotImage;
    /// The earliest log time at which a key or session expires.
    fn earliest_expiry(&self) -> Option<LogTime>;
    /// Whether anything expires, other than sessions that only detect retries.
    fn has_ttls(&self) -> bool;
    fn usage(&self) -> StateUsage;

    /// Validates a command before it is proposed. Returns the feature level that it requires, or 0
    /// if the lowest level has it.
    fn validate_command(&self, command: &[u8], limits: &NodeLimits) -> Result<u32, RequestError>;
    /// Rejects a valid command because of the data that it would meet as the leader's next entry.
    fn check_against_data(
        &mut self,
        _command: &[u8],
        _: UnappliedEntries<'_>,
    ) -> Result<(), RequestError> {
        Ok(())
    }
    /// Whether `later` is certainly no retry of `first`, whose session and sequence number it has.
    /// Different bytes don't prove that: a client may encode each attempt anew.
    fn are_different_writes(&self, _first: &[u8], _later: &[u8]) -> bool {
        false
    }
    /// How a command may grow the state, or `None` if it can't.
    fn growth(&self, command: &[u8]) -> Option<StateGrowth>;
    /// Checks that a user may send a command, apart from the session in its envelope.
    fn authorize_command(
        &self,
        requester: &Requester,
        command: &[u8],
    ) -> Result<(), AuthorizeError>;
    /// Checks that a user may send commands in the named session, or open or close it.
    fn authorize_session(&self, requester: &Requester, name: &[u8]) -> Result<(), AuthorizeError>;
    /// Checks that a user may make a query or a watch.
    fn authorize_read(
        &self,
        requester: &Requester,
        request: &RequestBody,
    ) -> Result<(), AuthorizeError>;

    /// Applies the next entries, and adds their results to `run`. Checks `has_budget` after each
    /// entry. Returns whether the run may continue.
    fn apply(
        &mut self,
        entries: &Batch,
        run: &mut AppliedRun,
        has_budget: &mut dyn FnMut(&AppliedRun) -> bool,
    ) -> Result<bool, FatalError>;
    /// Runs a query as `user`, and appends the response to `out`.
    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error>;
    /// Swaps states with `loaded`, a service of the same type that was loaded from a snapshot.
    fn install(&mut self, loaded: &mut dyn Any);
    /// Returns a service with the same state, as if the entries up to this index and log time had
    /// changed nothing. It keeps no watch history.
    fn advance_to(self: Box<Self>, index: Index, time: LogTime) -> Box<dyn MachineService>;

    /// Applies entries before the node starts serving.
    fn replay(&mut self, entries: &Batch) -> Result<(), FatalError>;

    /// Applies all of `entries`, and discards their results.
    fn apply_all(&mut self, entries: &Batch) -> Result<(), FatalError> {
        let mut run = AppliedRun::default();
        let mut remaining = Some(entries.clone());
        while let Some(batch) = remaining {
            self.apply(&batch, &mut run, &mut |_| true)?;
            remaining = batch.slice(self.common().applied().index.next(), batch.last().index);
            run.clear();
        }
        Ok(())
    }

    /// The executor, if the leader runs some requests itself and replicates only their effects, as
    /// for Redis and etcd requests.
    fn executor(&self) -> Option<&dyn Executor> {
        None
    }

    /// Stores the state that the executor thread precomputed for an entry, which is either the last
    /// in the log or the next to apply.
    fn set_prepared(&mut self, _: LogId, _prepared: Box<dyn Any + Send>) {}

    /// The log time at which the next key expires. From then on, reads may have to wait for the
    /// entry that deletes the key.
    fn next_key_expiry(&self) -> Option<LogTime> {
        None
    }

    /// Whether a query might observe something that had expired by `now`.
    fn might_read_expired(&self, _query: &[u8], _now: LogTime) -> bool {
        false
    }

    /// The feature level that a client needs to decode a response.
    fn response_feature_level(&self, _response: &[u8]) -> u32 {
        0
    }

    /// Continues a defragmentation pass, or starts one, for about as long as copying `max_bytes`
    /// takes. Breaks unless the pass is complete.
    fn defragment(&mut self, _max_bytes: usize) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    /// How much of what defragmentation has copied may still be held by clones of the state.
    fn duplicated_bytes(&self) -> usize {
        0
    }
}

/// The memory and disk usage of a state.
#[derive(Clone, Copy, Default)]
pub struct StateUsage {
    pub key_count: u64,
    /// The size of the data itself.
    pub bytes: u64,
    /// The overhead of the data structures.
    pub overhead_bytes: u64,
    /// The size of a custom state machine's data on disk. It counts towards the snapshot size, but
    /// uses no memory.
    pub disk_bytes: u64,
    /// The size of the applied entries that are retained for watches.
    pub history_bytes: u64,
    /// Whether scans are retaining earlier states.
    pub has_scan_views: bool,
}

impl StateUsage {
    pub(crate) const fn total_bytes(self) -> u64 {
        self.bytes + self.overhead_bytes + self.disk_bytes
    }
}

/// How a command may grow the state.
#[derive(Clone, Copy, Default)]
pub struct StateGrowth {
    /// The command only replaces values with values of the same size.
    pub is_same_size: bool,
    /// The command may use the memory that is reserved for locks and leases.
    pub uses_lock_reserve: bool,
}

/// Creates the service for the key-value store, which is implemented outside this crate.
pub trait StoreFactory: 'static {
    type Store: RawMachine + Default;

    fn new_service(state: ReplicatedState<Self::Store>) -> Box<dyn MachineService>;
}

/// A type-erased snapshot [`ImageLoader`].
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
    /// Returns the same state as of a later index, without any watch history before that index.
    pub(crate) fn advance_to(self, index: Index) -> MachineState {
        assert!(index > self.0.common().applied().index, "the applied index must increase");
        let time = self.0.common().log_time();
        MachineState(self.0.advance_to(index, time))
    }

    /// Returns the same state at a later log time. The time stops short of the next expiry, since
    /// expiry requires an entry.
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
        f.write_str("DynLoader")
    }
}

impl fmt::Debug for dyn MachineService {
    /// Omits the state, which may be large.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.machine_type().name, self.common().applied())
    }
}
