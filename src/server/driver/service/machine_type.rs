//! Creates a node's state from an empty state machine, from a snapshot, or from the bookmark of an
//! on-disk state machine.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use raft_model::Incarnation;
use raft_state::machine::custom::{
    CustomMachine, MachineError, SharedMachine, StateMachineAdapter,
};
use raft_state::machine::snapshot::{BookmarkManifest, ImageLoader};
use raft_state::machine::state::{CommonState, ReplicatedState};
use raft_state::machine::users::is_valid_name;
use raft_state::machine::{self, Bookmark, Commit, Error, RawMachine, StateMachine};
use raft_wire::DescribeFn;

use super::custom_machine::MachineAdapter;
use super::{DynLoader, MachineState, StoreFactory, StoreLoader};

/// The state machine that a node runs. For a custom state machine, this also holds the instance.
#[derive(Clone)]
pub struct MachineType {
    /// `None` for the key-value store.
    pub name: Option<&'static str>,
    /// Formats the state machine's commands and queries for the trace.
    pub(crate) describe: DescribeFn,
    source: MachineSource,
}

#[derive(Clone)]
enum MachineSource {
    /// The key-value store. The node creates as many instances as it needs.
    Store { without_data: fn(CommonState) -> MachineState, loader: fn() -> Box<dyn DynLoader> },
    /// A custom state machine. The application provides a single instance.
    Custom(Arc<dyn MachineInstance>),
}

impl MachineType {
    pub const fn store<S: StoreFactory>(describe: DescribeFn) -> MachineType {
        let source = MachineSource::Store {
            without_data: |common| {
                MachineState(S::new_service(ReplicatedState {
                    common,
                    ..ReplicatedState::default()
                }))
            },
            loader: || Box::new(StoreLoader::<S>(ImageLoader::default())),
        };
        MachineType { name: None, describe, source }
    }

    /// Wraps a custom state machine for use by one node.
    ///
    /// # Panics
    ///
    /// Panics if the state machine's name is invalid.
    #[must_use]
    pub fn custom<M: machine::Machine>(machine: M) -> MachineType {
        let name = M::NAME;
        assert!(
            is_valid_name(name),
            "a state machine's NAME must have 1 to 58 characters from a-z, 0-9, - and _: {name:?}"
        );
        MachineType::from_shared(Arc::new(SharedMachine::new(machine)))
    }

    /// Like `custom`, for a state machine that is created with `Default`.
    #[must_use]
    pub fn of<M: StateMachine>() -> MachineType {
        MachineType::custom(StateMachineAdapter::<M>::default())
    }

    pub(super) fn from_shared<M: machine::Machine>(shared: Arc<SharedMachine<M>>) -> MachineType {
        MachineType {
            name: Some(M::NAME),
            describe: |summary, _| summary,
            source: MachineSource::Custom(shared),
        }
    }

    /// The state before the first entry. A custom state machine must already be empty.
    #[must_use]
    pub fn empty(&self) -> MachineState {
        self.without_data(CommonState::default())
    }

    /// Returns a state with only the given sessions, users and settings, without calling a custom
    /// state machine.
    pub(crate) fn without_data(&self, common: CommonState) -> MachineState {
        match &self.source {
            MachineSource::Store { without_data, .. } => without_data(common),
            MachineSource::Custom(instance) => Arc::clone(instance).without_data(common),
        }
    }

    /// Returns a snapshot loader, which fills a new store or replaces a custom state machine's
    /// state in place.
    pub(super) fn loader(&self) -> Box<dyn DynLoader> {
        match &self.source {
            MachineSource::Store { loader, .. } => loader(),
            MachineSource::Custom(instance) => Arc::clone(instance).loader(),
        }
    }

    /// The application's state machine, or `None` for the key-value store.
    pub(crate) fn custom_machine(&self) -> Option<Arc<dyn MachineInstance>> {
        match &self.source {
            MachineSource::Store { .. } => None,
            MachineSource::Custom(instance) => Some(Arc::clone(instance)),
        }
    }

    /// If the state machine verifies its snapshots, returns a second instance of it, which a
    /// snapshot can be loaded into without consequences.
    pub(crate) fn trial_instance(&self) -> Option<MachineType> {
        self.custom_machine()?.trial_instance()
    }

    /// Looks at a custom state machine. Only a job, or a test while no job runs, may call this.
    pub fn inspect<M: machine::Machine, T>(&self, f: impl FnOnce(&M) -> T) -> Result<T, Error> {
        let instance: Arc<dyn Any> = self.custom_machine().ok_or("the node runs the store")?;
        let shared: &SharedMachine<M> =
            instance.downcast_ref().ok_or("the node runs another machine")?;
        Ok(shared.call("be inspected", |machine| Ok(f(machine)))?)
    }
}

impl fmt::Debug for MachineType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MachineType").field(&self.name).finish()
    }
}

/// A type-erased custom state machine.
pub trait MachineInstance: Any + Send + Sync {
    fn without_data(self: Arc<Self>, common: CommonState) -> MachineState;
    fn loader(self: Arc<Self>) -> Box<dyn DynLoader>;
    fn trial_instance(&self) -> Option<MachineType>;
    fn is_empty(&self) -> Result<bool, MachineError>;
    /// Clears the state machine, and returns its hash.
    fn clear(self: Arc<Self>) -> Result<u128, Error>;
    /// `None` for an in-memory state machine.
    fn bookmark(&self) -> Result<Option<Bookmark>, MachineError>;
    /// From now on, each commit of the state machine updates a bookmark for the data directory with
    /// the id `incarnation`.
    fn enable_bookmark(&self, incarnation: Incarnation);
    /// Resumes from the state that the state machine has on disk.
    fn resume(
        self: Arc<Self>,
        bookmark: Bookmark,
        manifest: &BookmarkManifest,
    ) -> Result<MachineState, Error>;
    /// Forces a rebuild of the state machine at the next start. The instance is unusable
    /// afterwards.
    fn revoke_bookmark(&self) -> Result<(), MachineError>;
}

/// Describes `clear` in error messages.
const CLEAR_ACTION: &str = "delete its state";

impl<M: machine::Machine> MachineInstance for SharedMachine<M> {
    fn without_data(self: Arc<Self>, common: CommonState) -> MachineState {
        let state = ReplicatedState { common, ..ReplicatedState::new(CustomMachine::new(self)) };
        MachineState(Box::new(MachineAdapter::new(state)))
    }

    fn loader(self: Arc<Self>) -> Box<dyn DynLoader> {
        let loader = ImageLoader::new(CustomMachine::for_restore(Arc::clone(&self)));
        Box::new(InPlaceLoader { pending_clear: Some(self), loader })
    }

    fn trial_instance(&self) -> Option<MachineType> {
        M::trial_instance().map(MachineType::custom)
    }

    fn is_empty(&self) -> Result<bool, MachineError> {
        self.call("tell whether it is empty", M::is_empty)
    }

    fn clear(self: Arc<Self>) -> Result<u128, Error> {
        self.call(CLEAR_ACTION, M::clear)?;
        CustomMachine::new(self).try_hash()
    }

    fn bookmark(&self) -> Result<Option<Bookmark>, MachineError> {
        self.call("read its bookmark", |machine| machine.bookmark())
    }

    fn enable_bookmark(&self, incarnation: Incarnation) {
        self.incarnation.get_or_init(|| incarnation);
    }

    fn resume(
        self: Arc<Self>,
        bookmark: Bookmark,
        manifest: &BookmarkManifest,
    ) -> Result<MachineState, Error> {
        let state = ReplicatedState::from_bookmark(CustomMachine::new(self), bookmark, manifest)?;
        Ok(MachineState(Box::new(MachineAdapter::from_bookmark(state, manifest.checkpoint)?)))
    }

    fn revoke_bookmark(&self) -> Result<(), MachineError> {
        // Without an incarnation, `enable_bookmark` was never called.
        if self.incarnation.get().is_none() {
            return Ok(());
        }
        self.call("commit", |machine| {
            // A job may still be running. Its commit would write a new manifest, and so undo the
            // revocation.
            self.retire();
            machine
                .commit(&Commit { changes: BookmarkManifest::invalidation(), ..Commit::default() })
        })
    }
}

/// Loads a snapshot into a custom state machine.
struct InPlaceLoader<M> {
    /// The state machine to clear when the first bytes arrive. The event loop creates the loader,
    /// and must not block on `clear`.
    pending_clear: Option<Arc<SharedMachine<M>>>,
    loader: ImageLoader<CustomMachine<M>>,
}

impl<M: machine::Machine> DynLoader for InPlaceLoader<M> {
    fn load_chunk(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if let Some(shared) = self.pending_clear.take() {
            shared.call(CLEAR_ACTION, M::clear)?;
        }
        self.loader.feed(bytes)
    }

    fn finish(self: Box<Self>) -> Result<MachineState, Error> {
        let state = self.loader.finish()?;
        Ok(MachineState(Box::new(MachineAdapter::from_snapshot(state)?)))
    }
}
