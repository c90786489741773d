//! Adapts an application's custom [`Machine`] to the [`MachineService`] that the driver runs.
//!
//! Entries are applied in *batches*, each of which ends with a call of the state machine's `commit`
//! (unrelated to the Raft commit). With each commit, an on-disk state machine stores a *bookmark*:
//! the node's sessions, users and last applied entry, from which it resumes after a restart.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use raft_model::{Batch, EntryRef, Index, LogTime};
use raft_ops::daemon;
use raft_state::machine::apply::ApplyResult;
use raft_state::machine::checkpoint::CheckpointReport;
use raft_state::machine::command::check_size;
use raft_state::machine::custom::{CustomMachine, MachineError, SharedMachine, catch_panic};
use raft_state::machine::fields::MAX_COMMAND_BYTES;
use raft_state::machine::snapshot::{BookmarkManifest, SnapshotImage};
use raft_state::machine::state::{CommonState, ReplicatedState};
use raft_state::machine::users::AccessRight;
use raft_state::machine::{Commit, Error, Machine, RawMachine};
use raft_wire::RequestBody;

use super::machine_type::MachineType;
use super::streams::StreamService;
use super::{AppliedRun, MachineService, StateGrowth, StateUsage};
use crate::driver::clients::{AuthorizeError, RequestError, Requester};
use crate::driver::consensus::{FatalError, NodeLimits};

/// The additional operations of a custom state machine. The event loop must leave `apply`,
/// `commit`, `snapshot_image` and the state machine's queries to the executor thread.
pub trait CustomMachineService: MachineService {
    /// Returns a copy of the sessions, users and settings that refers to the same state machine.
    /// Once the copy has applied an entry, it must replace the original.
    fn clone_handle(&self) -> Box<dyn CustomMachineService>;
    fn is_on_disk(&self) -> bool;
    /// Whether the state machine's `hash` method is running.
    fn is_hashing(&self) -> bool;
    fn needs_commit(&self) -> bool;
    /// Commits the open batch, if there is one.
    fn commit(&mut self) -> Result<(), FatalError>;
    /// Returns the state machine's first failure, if there was one.
    fn check_failure(&self) -> Result<(), FatalError>;
}

pub(super) struct MachineAdapter<M> {
    state: ReplicatedState<CustomMachine<M>>,
    /// The content of the state machine's bookmark: the state at the last commit, or the default
    /// after a `clear`.
    committed: CommonState,
    /// The state hash at the last checkpoint.
    last_checkpoint: Option<CheckpointReport>,
}

impl<M: Machine> MachineAdapter<M> {
    pub(super) fn new(state: ReplicatedState<CustomMachine<M>>) -> MachineAdapter<M> {
        let committed = CommonState::default();
        MachineAdapter { state, committed, last_checkpoint: None }
    }

    pub(super) fn from_snapshot(
        mut state: ReplicatedState<CustomMachine<M>>,
    ) -> Result<MachineAdapter<M>, Error> {
        state.machine.refresh_stats()?;
        let report = CheckpointReport { index: state.applied.index, hash: state.try_state_hash()? };
        Ok(MachineAdapter { last_checkpoint: Some(report), ..MachineAdapter::new(state) })
    }

    pub(super) fn from_bookmark(
        mut state: ReplicatedState<CustomMachine<M>>,
        last_checkpoint: Option<CheckpointReport>,
    ) -> Result<MachineAdapter<M>, Error> {
        state.machine.refresh_stats()?;
        let committed = state.common.clone();
        Ok(MachineAdapter { committed, last_checkpoint, ..MachineAdapter::new(state) })
    }

    fn shared(&self) -> &Arc<SharedMachine<M>> {
        &self.state.machine.shared
    }

    fn apply_entry(
        state: &mut ReplicatedState<CustomMachine<M>>,
        entry: EntryRef<'_>,
        out: &mut BytesMut,
    ) -> Result<ApplyResult, FatalError> {
        let id = entry.id();
        // `decode` doesn't go through the state machine instance, so it needs its own panic guard.
        // If panics abort, nothing is caught, and `daemon::with_apply_context` lets the panic hook
        // name the entry.
        let apply = || catch_panic("decode a command", || Ok(state.apply(entry, out)));
        let outcome = daemon::with_apply_context(id, apply);
        let fatal_error = match state.machine.shared.check_failure().and(outcome) {
            Ok(Ok(applied)) => return Ok(applied),
            // The entry needs a newer version of the program.
            Ok(Err(error)) => FatalError::UpgradeRequired(error.to_string()),
            Err(MachineError::Panicked { message, .. }) => {
                FatalError::Panic(format!("{message}; {}", daemon::explain_apply_panic(id)))
            }
            Err(machine_error) => FatalError::Panic(format!("entry {id}: {machine_error}")),
        };
        // The state machine has already received the earlier entries of this batch. Another job
        // would apply them again, so make all later calls fail.
        state.machine.shared.retire();
        Err(fatal_error)
    }

    fn commit_batch(&mut self) -> Result<(), Error> {
        let mut commit = Commit { index: self.state.applied.index, changes: Vec::new() };
        if let Some(&incarnation) = self.shared().incarnation.get() {
            let state_hash = self.state.try_state_hash()?;
            let manifest =
                BookmarkManifest::new(incarnation, &self.state, state_hash, self.last_checkpoint);
            commit.changes = self.state.bookmark_changes(&self.committed, &manifest);
        }
        self.shared().call("commit", |machine| machine.commit(&commit))?;
        self.committed = self.state.common.clone();
        Ok(self.state.machine.refresh_stats()?)
    }
}

impl<M: Machine> CustomMachineService for MachineAdapter<M> {
    fn clone_handle(&self) -> Box<dyn CustomMachineService> {
        Box::new(MachineAdapter {
            committed: self.committed.clone(),
            last_checkpoint: self.last_checkpoint,
            ..MachineAdapter::new(self.state.clone())
        })
    }

    fn is_on_disk(&self) -> bool {
        // The incarnation is set only if the state machine stores a bookmark.
        self.shared().incarnation.get().is_some()
    }

    fn is_hashing(&self) -> bool {
        self.shared().is_hashing.load(Ordering::Relaxed)
    }

    fn needs_commit(&self) -> bool {
        self.committed.applied != self.state.applied
    }

    fn commit(&mut self) -> Result<(), FatalError> {
        if !self.needs_commit() {
            return Ok(());
        }
        self.commit_batch().map_err(|error| FatalError::Panic(error.to_string()))
    }

    fn check_failure(&self) -> Result<(), FatalError> {
        self.shared()
            .check_failure()
            .map_err(|machine_error| FatalError::Panic(machine_error.to_string()))
    }
}

/// A custom state machine has neither scans nor watches.
impl<M> StreamService for MachineAdapter<M> {}

impl<M: Machine> MachineService for MachineAdapter<M> {
    fn machine_type(&self) -> MachineType {
        MachineType::from_shared(Arc::clone(self.shared()))
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_custom(&self) -> Option<&dyn CustomMachineService> {
        Some(self)
    }

    fn initial_checkpoint(&self) -> Option<CheckpointReport> {
        self.last_checkpoint
    }

    fn common(&self) -> &CommonState {
        &self.state
    }

    fn state_hash(&self) -> u128 {
        self.state.state_hash()
    }

    fn try_state_hash(&mut self) -> Result<u128, Error> {
        self.state.try_state_hash()
    }

    fn snapshot_image(&self, hash: u128) -> SnapshotImage {
        // Before the node starts serving, a restore may be uncommitted, and a snapshot must not
        // start within a batch. Only the temporary handle records this commit, so the executor's
        // first job repeats it, which is harmless. A failure surfaces in the image's chunks.
        let _ = self.clone_handle().commit();
        self.state.image_with_hash(hash)
    }

    fn earliest_expiry(&self) -> Option<LogTime> {
        self.state.next_deadline()
    }

    fn has_ttls(&self) -> bool {
        self.state.has_ttls()
    }

    fn usage(&self) -> StateUsage {
        let machine = &self.state.machine;
        StateUsage {
            bytes: machine.bytes(),
            disk_bytes: machine.disk_bytes,
            ..StateUsage::default()
        }
    }

    fn validate_command(&self, command: &[u8], _: &NodeLimits) -> Result<u32, RequestError> {
        check_size("the command", command.len(), MAX_COMMAND_BYTES as u64)?;
        match ReplicatedState::<CustomMachine<M>>::decode_command(command) {
            Ok(_) => Ok(0),
            Err(error) => Err(RequestError::CommandFailed(error.to_string())),
        }
    }

    fn growth(&self, command: &[u8]) -> Option<StateGrowth> {
        CustomMachine::<M>::may_grow(command).then(StateGrowth::default)
    }

    /// For authorization, the whole state machine counts as a single key: its name.
    fn authorize_command(&self, requester: &Requester, _: &[u8]) -> Result<(), AuthorizeError> {
        // Even a command that only closes a session needs write permission, since it can modify the
        // state machine.
        requester.check_key(AccessRight::Write, M::NAME.as_bytes())
    }

    fn authorize_session(&self, requester: &Requester, name: &[u8]) -> Result<(), AuthorizeError> {
        requester.check_session_name(name, &self.state)
    }

    fn authorize_read(&self, requester: &Requester, _: &RequestBody) -> Result<(), AuthorizeError> {
        requester.check_key(AccessRight::Read, M::NAME.as_bytes())
    }

    fn apply(
        &mut self,
        entries: &Batch,
        run: &mut AppliedRun,
        has_budget: &mut dyn FnMut(&AppliedRun) -> bool,
    ) -> Result<bool, FatalError> {
        self.state.with_machine_locked(|state| {
            for entry in entries.iter() {
                let result = Self::apply_entry(state, entry, &mut run.responses)?;
                if let ApplyResult::Point { report, .. } = result {
                    self.last_checkpoint = Some(report);
                }
                if !run.push(&result, state.last_apply_steps) || !has_budget(run) {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    fn replay(&mut self, entries: &Batch) -> Result<(), FatalError> {
        self.commit()?;
        self.apply_all(entries)?;
        self.commit()
    }

    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        self.state.query_as(user, query, out)
    }

    fn install(&mut self, loaded: &mut dyn Any) {
        std::mem::swap(self, loaded.downcast_mut().expect("the loaded service has the same type"));
    }

    fn advance_to(mut self: Box<Self>, index: Index, time: LogTime) -> Box<dyn MachineService> {
        self.state.common.applied.index = index;
        self.state.common.log_time = time;
        // A snapshot is written at the new index. If hashing fails, that snapshot fails too.
        let hash = self.state.try_state_hash().ok();
        self.last_checkpoint = hash.map(|hash| CheckpointReport { index, hash });
        self
    }
}
