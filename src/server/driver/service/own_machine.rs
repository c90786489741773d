//! Adapts a program's own [`Machine`] to the [`Service`] that the driver runs.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use raft_model::{Batch, EntryRef, Index, LogTime};
use raft_ops::daemon;
use raft_state::machine::apply::Applied;
use raft_state::machine::checkpoint::CheckpointReport;
use raft_state::machine::command::{Envelope, bounded};
use raft_state::machine::fields::MAX_COMMAND_BYTES;
use raft_state::machine::own::{MachineFailure, Own, Shared, guarded};
use raft_state::machine::snapshot::{Image, Seal};
use raft_state::machine::state::{Common, Replicated};
use raft_state::machine::users::Right;
use raft_state::machine::{Commit, Error, Machine, Native};
use raft_wire::RequestBody;

use super::machine_type::MachineType;
use super::streams::Streams;
use super::{Growth, Service, Usage};
use crate::driver::clients::{AuthorizeError, RequestRefusal, Requester};
use crate::driver::core::{Halt, Limits};

/// What only the service of a program's own machine has. The event loop must leave `apply`, `commit`, `image` and
/// the machine's queries to the executor thread.
pub trait OwnMachine: Service {
    /// A copy of the sessions, users and settings that refers to the same machine. Once it has applied an entry, it
    /// must replace the original.
    fn handle(&self) -> Box<dyn OwnMachine>;
    fn is_on_disk(&self) -> bool;
    fn is_hashing(&self) -> bool;
    fn needs_commit(&self) -> bool;
    /// Ends the batch, if one is open.
    fn commit(&mut self) -> Result<(), Halt>;
    fn check_failure(&self) -> Result<(), Halt>;
}

pub(super) struct OwnService<M> {
    state: Replicated<Own<M>>,
    /// What the machine's bookmark holds: the state at the last commit, or the default after a `clear`.
    committed: Common,
    last_checkpoint: Option<CheckpointReport>,
    /// The answer to the last entry.
    answer: BytesMut,
}

impl<M: Machine> OwnService<M> {
    pub(super) fn new(state: Replicated<Own<M>>) -> OwnService<M> {
        let committed = Common::default();
        OwnService { state, committed, last_checkpoint: None, answer: BytesMut::new() }
    }

    /// For the state of a snapshot.
    pub(super) fn restored(mut state: Replicated<Own<M>>) -> Result<OwnService<M>, Error> {
        state.machine.measure()?;
        let report = CheckpointReport { index: state.applied.index, hash: state.try_state_hash()? };
        Ok(OwnService { last_checkpoint: Some(report), ..OwnService::new(state) })
    }

    /// For the state of a bookmark.
    pub(super) fn resumed(
        mut state: Replicated<Own<M>>,
        last_checkpoint: Option<CheckpointReport>,
    ) -> Result<OwnService<M>, Error> {
        state.machine.measure()?;
        let committed = state.common.clone();
        Ok(OwnService { committed, last_checkpoint, ..OwnService::new(state) })
    }

    fn shared(&self) -> &Arc<Shared<M>> {
        &self.state.machine.shared
    }

    fn end_batch(&mut self) -> Result<(), Error> {
        let mut commit = Commit { index: self.state.applied.index, changes: Vec::new() };
        if let Some(&owner) = self.shared().owner.get() {
            let state_hash = self.state.try_state_hash()?;
            let seal = Seal::new(owner, &self.state, state_hash, self.last_checkpoint);
            commit.changes = self.state.bookmark_changes(&self.committed, &seal);
        }
        self.shared().call("commit", |machine| machine.commit(&commit))?;
        self.committed = self.state.common.clone();
        Ok(self.state.machine.measure()?)
    }
}

impl<M: Machine> OwnMachine for OwnService<M> {
    fn handle(&self) -> Box<dyn OwnMachine> {
        Box::new(OwnService {
            committed: self.committed.clone(),
            last_checkpoint: self.last_checkpoint,
            ..OwnService::new(self.state.clone())
        })
    }

    fn is_on_disk(&self) -> bool {
        self.shared().owner.get().is_some()
    }

    fn is_hashing(&self) -> bool {
        self.shared().is_hashing.load(Ordering::Relaxed)
    }

    fn needs_commit(&self) -> bool {
        self.committed.applied != self.state.applied
    }

    fn commit(&mut self) -> Result<(), Halt> {
        if !self.needs_commit() {
            return Ok(());
        }
        self.end_batch().map_err(|error| Halt::Panic(error.to_string()))
    }

    fn check_failure(&self) -> Result<(), Halt> {
        self.shared().check().map_err(|failure| Halt::Panic(failure.to_string()))
    }
}

/// Such a machine has neither scans nor watches.
impl<M> Streams for OwnService<M> {}

impl<M: Machine> Service for OwnService<M> {
    fn machine_type(&self) -> MachineType {
        MachineType::shared(Arc::clone(self.shared()))
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_own(&self) -> Option<&dyn OwnMachine> {
        Some(self)
    }

    fn first_report(&self) -> Option<CheckpointReport> {
        self.last_checkpoint
    }

    fn common(&self) -> &Common {
        &self.state
    }

    fn state_hash(&self) -> u128 {
        self.state.state_hash()
    }

    fn try_state_hash(&mut self) -> Result<u128, Error> {
        self.state.try_state_hash()
    }

    fn image(&self, hash: u128) -> Image {
        // Before the node serves, a restore may be uncommitted, and a snapshot must not begin within a batch.
        // The first job repeats this commit, which does no harm. A failure shows in the image's chunks.
        let _ = self.handle().commit();
        self.state.image_of(hash)
    }

    fn due(&self) -> Option<LogTime> {
        self.state.due()
    }

    fn usage(&self) -> Usage {
        let machine = &self.state.machine;
        Usage { bytes: machine.bytes(), disk_bytes: machine.disk_bytes, ..Usage::default() }
    }

    fn check(&self, command: &[u8], _: &Limits) -> Result<u32, RequestRefusal> {
        bounded("the command", command.len(), MAX_COMMAND_BYTES as u64)?;
        match Replicated::<Own<M>>::decode(command) {
            Ok(decoded) => Ok(decoded.envelope.feature_level()),
            Err(error) => Err(RequestRefusal::CommandFailed(error.to_string())),
        }
    }

    fn growth(&self, command: &[u8]) -> Option<Growth> {
        Own::<M>::may_grow(command).then(Growth::default)
    }

    /// For permissions, the whole machine counts as one key, which is its name.
    fn authorize(
        &self,
        requester: &Requester,
        request: &RequestBody,
    ) -> Result<(), AuthorizeError> {
        let RequestBody::Write(command) = request else {
            return requester.key(Right::Read, M::NAME.as_bytes());
        };
        // Even a command that only closes a session needs this right, since that can change the
        // machine.
        requester.key(Right::Write, M::NAME.as_bytes())?;
        match Envelope::of(command)?.session_name() {
            Some(name) => requester.session_name(name, &self.state),
            None => Ok(()),
        }
    }

    fn apply(&mut self, entry: EntryRef<'_>) -> Result<(Applied, usize), Halt> {
        self.answer.clear();
        let id = entry.id();
        // `decode` takes no machine, so it needs a guard of its own. If panics abort, nothing is caught, and
        // `applying` lets the panic hook name the entry.
        let apply =
            || guarded("decode a command", || Ok(self.state.apply(entry, &mut self.answer)));
        let outcome = daemon::applying(id, apply);
        let halt = match self.shared().check().and(outcome) {
            Ok(Ok(applied)) => {
                if let Applied::Point { report, .. } = applied {
                    self.last_checkpoint = Some(report);
                }
                return Ok((applied, self.state.steps));
            }
            // The entry needs a newer version of the program.
            Ok(Err(error)) => Halt::Newer(error.to_string()),
            Err(MachineFailure::Panic { message, .. }) => {
                Halt::Panic(format!("{message}; {}", daemon::panicked_at(id)))
            }
            Err(failure) => Halt::Panic(format!("entry {id}: {failure}")),
        };
        // The machine has got the earlier entries of this batch. Another job would give them to it again.
        self.shared().retire();
        Err(halt)
    }

    fn replay(&mut self, entries: &Batch) -> Result<(), Halt> {
        self.commit()?;
        for entry in entries.iter() {
            self.apply(entry)?;
        }
        self.commit()
    }

    fn answer(&self) -> &[u8] {
        &self.answer
    }

    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        self.state.query_as(user, query, out)
    }

    fn install(&mut self, loaded: &mut dyn Any) {
        std::mem::swap(self, loaded.downcast_mut().expect("it is of the same type"));
    }

    fn continue_at(mut self: Box<Self>, index: Index, time: LogTime) -> Box<dyn Service> {
        self.state.common.applied.index = index;
        self.state.common.log_time = time;
        // A snapshot is written at the new index. If the hash fails, so does that.
        let hash = self.state.try_state_hash().ok();
        self.last_checkpoint = hash.map(|hash| CheckpointReport { index, hash });
        self
    }
}
