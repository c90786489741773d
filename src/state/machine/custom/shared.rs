//! The single instance of a custom (application-supplied) state machine, which the node's threads
//! use one at a time.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use raft_model::Incarnation;

use crate::machine::Error;

/// A fatal failure of a custom state machine.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MachineError {
    #[error(
        "the state machine can't {action}: {cause}; all acknowledged writes are on disk: remove \
         the cause, then start the node again"
    )]
    Failed { action: &'static str, cause: String },
    #[error(
        "the state machine panicked while trying to {action}: {message}; all acknowledged \
         writes are on disk: fix the state machine, then start the node again"
    )]
    Panicked { action: &'static str, message: String },
    #[error("the node has stopped using its state machine")]
    Retired,
}

/// A custom state machine shared between threads. The mutex is uncontended, because the node lets
/// only one thread at a time use the state machine.
pub struct SharedMachine<M> {
    /// `None` only while the holder of the lock has moved the state machine out for a run of calls.
    machine: Mutex<Option<Box<M>>>,
    /// The first failure. It may have left a partial update, so the state machine is never called
    /// again.
    failure: OnceLock<MachineError>,
    /// The random id of the data directory that the bookmark belongs to. Set only for a persistent
    /// state machine.
    pub incarnation: OnceLock<Incarnation>,
    /// Whether the state machine's `hash` method is running. The event loop can't otherwise
    /// distinguish hashing from the rest of a batch.
    pub is_hashing: AtomicBool,
}

impl<M> SharedMachine<M> {
    pub fn new(machine: M) -> SharedMachine<M> {
        SharedMachine {
            machine: Mutex::new(Some(Box::new(machine))),
            failure: OnceLock::new(),
            incarnation: OnceLock::new(),
            is_hashing: AtomicBool::new(false),
        }
    }

    /// Calls the state machine, unless it has failed. `action` completes the message "the state
    /// machine can't ...".
    pub fn call<T>(
        &self,
        action: &'static str,
        method: impl FnOnce(&mut M) -> Result<T, Error>,
    ) -> Result<T, MachineError> {
        // A run that panics doesn't return the state machine.
        self.call_locked(self.lock().as_mut().ok_or(MachineError::Retired)?, action, method)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<Box<M>>> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`SharedMachine::call`], for a caller that holds the lock.
    #[inline(always)]
    pub(super) fn call_locked<T>(
        &self,
        machine: &mut M,
        action: &'static str,
        method: impl FnOnce(&mut M) -> Result<T, Error>,
    ) -> Result<T, MachineError> {
        self.check_failure()?;
        catch_panic(action, || method(machine))
            .inspect_err(|failure| self.record_failure(failure.clone()))
    }

    /// Makes all later calls fail.
    pub fn retire(&self) {
        self.record_failure(MachineError::Retired);
    }

    fn record_failure(&self, failure: MachineError) {
        self.failure.get_or_init(|| failure);
    }

    /// Returns the first failure, if there was one.
    pub fn check_failure(&self) -> Result<(), MachineError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// Runs application code, and converts an error or a panic into a `MachineError`.
pub fn catch_panic<T>(
    action: &'static str,
    operation: impl FnOnce() -> Result<T, Error>,
) -> Result<T, MachineError> {
    match catch_unwind(AssertUnwindSafe(operation)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(MachineError::Failed { action, cause: error.to_string() }),
        Err(payload) => Err(MachineError::Panicked { action, message: panic_message(&*payload) }),
    }
}

/// Extracts the message from a panic payload, which `panic!` makes a `String` or a `&str`.
fn panic_message(payload: &(dyn Any + Send)) -> String {
    if let Some(message) = payload.downcast_ref::<String>() {
        return message.clone();
    }
    payload.downcast_ref::<&str>().copied().unwrap_or("no message").to_owned()
}
