//! The one instance of a program's machine, which the node's threads use in turn.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, OnceLock, PoisonError};

use raft_model::Incarnation;

use crate::machine::Error;

/// Why a program's machine can't go on.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MachineFailure {
    #[error(
        "the state machine can't {action}: {cause}; what was acknowledged is on disk: remove the \
         cause, then start the node again"
    )]
    Error { action: &'static str, cause: String },
    #[error(
        "the state machine has panicked when it was to {action}: {message}; what was acknowledged is on \
         disk: mend the machine, then start the node again"
    )]
    Panic { action: &'static str, message: String },
    #[error("the node has stopped using its state machine")]
    Retired,
}

/// Nobody waits for the mutex: the driver lets only one thread at a time work on the machine.
pub struct Shared<M> {
    machine: Mutex<M>,
    /// The first failure. It may have left half a change, so the machine is never called again.
    failure: OnceLock<MachineFailure>,
    /// The data directory to which the bookmark belongs. It is set only for a machine on disk.
    pub owner: OnceLock<Incarnation>,
    /// Whether `hash` is running. The event loop can't otherwise tell it from the rest of a batch.
    pub is_hashing: AtomicBool,
}

impl<M> Shared<M> {
    pub const fn new(machine: M) -> Shared<M> {
        Shared {
            machine: Mutex::new(machine),
            failure: OnceLock::new(),
            owner: OnceLock::new(),
            is_hashing: AtomicBool::new(false),
        }
    }

    /// Calls the machine, unless it has failed. `action` completes "the state machine can't".
    pub fn call<T>(
        &self,
        action: &'static str,
        method: impl FnOnce(&mut M) -> Result<T, Error>,
    ) -> Result<T, MachineFailure> {
        let mut machine = self.machine.lock().unwrap_or_else(PoisonError::into_inner);
        self.check()?;
        guarded(action, || method(&mut machine)).inspect_err(|failure| self.fail(failure.clone()))
    }

    /// Refuses all later calls.
    pub fn retire(&self) {
        self.fail(MachineFailure::Retired);
    }

    fn fail(&self, failure: MachineFailure) {
        self.failure.get_or_init(|| failure);
    }

    /// Returns the first failure, if there was one.
    pub fn check(&self) -> Result<(), MachineFailure> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// Runs code of the program, and catches its panic.
pub fn guarded<T>(
    action: &'static str,
    code: impl FnOnce() -> Result<T, Error>,
) -> Result<T, MachineFailure> {
    match catch_unwind(AssertUnwindSafe(code)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(MachineFailure::Error { action, cause: error.to_string() }),
        Err(payload) => Err(MachineFailure::Panic { action, message: panic_message(&*payload) }),
    }
}

/// `panic!` gives a `String` or a `&str`.
fn panic_message(payload: &(dyn Any + Send)) -> String {
    if let Some(message) = payload.downcast_ref::<String>() {
        return message.clone();
    }
    payload.downcast_ref::<&str>().copied().unwrap_or("no message").to_owned()
}
