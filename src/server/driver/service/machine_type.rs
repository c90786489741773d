//! Where a node gets its state from: an empty machine, a snapshot, or the bookmark of a machine on disk.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use raft_model::Incarnation;
use raft_state::machine::own::{FromDefault, MachineFailure, Own, Shared};
use raft_state::machine::snapshot::{Loader, Seal};
use raft_state::machine::state::{Common, Replicated};
use raft_state::machine::users::is_name;
use raft_state::machine::{self, Bookmark, Commit, Error, Native, StateMachine};
use raft_wire::Describe;

use super::own_machine::OwnService;
use super::{Load, MachineState, Served, StoreLoader};

/// Which state machine a node runs. For a program's own one, this holds the machine itself.
#[derive(Clone)]
pub struct MachineType {
    /// `None` for the key-value store.
    pub name: Option<&'static str>,
    /// What the trace shows of its commands and queries.
    pub(crate) describe: Describe,
    source: Source,
}

#[derive(Clone)]
enum Source {
    /// The node makes as many stores as it needs.
    Store { without_data: fn(Common) -> MachineState, loader: fn() -> Box<dyn Load> },
    /// The program has given it one machine.
    Own(Arc<dyn Instance>),
}

impl MachineType {
    pub const fn store<S: Served>(describe: Describe) -> MachineType {
        let source = Source::Store {
            without_data: |common| {
                MachineState(S::serve(Replicated { common, ..Replicated::default() }))
            },
            loader: || Box::new(StoreLoader::<S>(Loader::default())),
        };
        MachineType { name: None, describe, source }
    }

    /// A program's own machine, for one node.
    ///
    /// # Panics
    ///
    /// If it has a name that no machine can have.
    #[must_use]
    pub fn own<M: machine::Machine>(machine: M) -> MachineType {
        let name = M::NAME;
        assert!(is_name(name), "a machine's NAME has 1 to 58 of a-z, 0-9, - and _: {name:?}");
        MachineType::shared(Arc::new(Shared::new(machine)))
    }

    /// The same for a machine that `Default` makes.
    #[must_use]
    pub fn of<M: StateMachine>() -> MachineType {
        MachineType::own(FromDefault::<M>::default())
    }

    pub(super) fn shared<M: machine::Machine>(shared: Arc<Shared<M>>) -> MachineType {
        MachineType {
            name: Some(M::NAME),
            describe: |summary, _| summary,
            source: Source::Own(shared),
        }
    }

    /// The state before the first entry. A program's own machine must be empty already.
    #[must_use]
    pub fn empty(&self) -> MachineState {
        self.without_data(Common::default())
    }

    /// A state with only these sessions, users and settings. It doesn't call a program's own machine.
    pub(crate) fn without_data(&self, common: Common) -> MachineState {
        match &self.source {
            Source::Store { without_data, .. } => without_data(common),
            Source::Own(instance) => Arc::clone(instance).without_data(common),
        }
    }

    /// Loads a snapshot: into a new store, or in place of the state of a program's own machine.
    pub(super) fn loader(&self) -> Box<dyn Load> {
        match &self.source {
            Source::Store { loader, .. } => loader(),
            Source::Own(instance) => Arc::clone(instance).loader(),
        }
    }

    /// `None` for the key-value store.
    pub(crate) fn instance(&self) -> Option<Arc<dyn Instance>> {
        match &self.source {
            Source::Store { .. } => None,
            Source::Own(instance) => Some(Arc::clone(instance)),
        }
    }

    /// Shows a program's own machine to a test, while no job works on it.
    pub fn inspect<M: machine::Machine, T>(&self, look: impl FnOnce(&M) -> T) -> Result<T, Error> {
        let instance: Arc<dyn Any> = self.instance().ok_or("the node runs the store")?;
        let shared: &Shared<M> = instance.downcast_ref().ok_or("the node runs another machine")?;
        Ok(shared.call("be inspected", |machine| Ok(look(machine)))?)
    }
}

impl fmt::Debug for MachineType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MachineType").field(&self.name).finish()
    }
}

/// A program's own machine, without its type.
pub trait Instance: Any + Send + Sync {
    fn without_data(self: Arc<Self>, common: Common) -> MachineState;
    fn loader(self: Arc<Self>) -> Box<dyn Load>;
    /// Empties the machine, and returns its hash.
    fn clear(self: Arc<Self>) -> Result<u128, Error>;
    /// `None` for a machine in memory.
    fn bookmark(&self) -> Result<Option<Bookmark>, MachineFailure>;
    /// From now on, each commit updates a bookmark for this data directory.
    fn keep_bookmark(&self, owner: Incarnation);
    /// The state that the machine has on disk.
    fn resume(self: Arc<Self>, bookmark: Bookmark, seal: &Seal) -> Result<MachineState, Error>;
    /// Makes the next start rebuild the machine. It can't be used any more.
    fn revoke_bookmark(&self) -> Result<(), MachineFailure>;
}

const CLEAR: &str = "delete its state";

impl<M: machine::Machine> Instance for Shared<M> {
    fn without_data(self: Arc<Self>, common: Common) -> MachineState {
        let state = Replicated { common, ..Replicated::new(Own::new(self)) };
        MachineState(Box::new(OwnService::new(state)))
    }

    fn loader(self: Arc<Self>) -> Box<dyn Load> {
        let loader = Loader::new(Own::for_restore(Arc::clone(&self)));
        Box::new(LoadInPlace { to_clear: Some(self), loader })
    }

    fn clear(self: Arc<Self>) -> Result<u128, Error> {
        self.call(CLEAR, M::clear)?;
        Own::new(self).try_hash()
    }

    fn bookmark(&self) -> Result<Option<Bookmark>, MachineFailure> {
        self.call("read its bookmark", |machine| machine.bookmark())
    }

    fn keep_bookmark(&self, owner: Incarnation) {
        self.owner.get_or_init(|| owner);
    }

    fn resume(self: Arc<Self>, bookmark: Bookmark, seal: &Seal) -> Result<MachineState, Error> {
        let state = Replicated::from_bookmark(Own::new(self), bookmark, seal)?;
        Ok(MachineState(Box::new(OwnService::resumed(state, seal.checkpoint)?)))
    }

    fn revoke_bookmark(&self) -> Result<(), MachineFailure> {
        if self.owner.get().is_none() {
            return Ok(());
        }
        self.call("commit", |machine| {
            // A job may still be running. Its commit would write a new seal.
            self.retire();
            machine.commit(&Commit { changes: Seal::removal(), ..Commit::default() })
        })
    }
}

/// Loads a snapshot into a program's own machine.
struct LoadInPlace<M> {
    /// The machine, until the first bytes arrive. The event loop makes the loader, and must not wait for `clear`.
    to_clear: Option<Arc<Shared<M>>>,
    loader: Loader<Own<M>>,
}

impl<M: machine::Machine> Load for LoadInPlace<M> {
    fn take(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if let Some(shared) = self.to_clear.take() {
            shared.call(CLEAR, M::clear)?;
        }
        self.loader.take(bytes)
    }

    fn finish(self: Box<Self>) -> Result<MachineState, Error> {
        let state = self.loader.finish()?;
        Ok(MachineState(Box::new(OwnService::restored(state)?)))
    }
}
