//! The interface through which an embedding application reads its own node's state machine.

use std::fmt;

use super::MachineType;

/// A queue of *local reads*: functions of the application that look at its state machine. The
/// executor thread runs them wherever it could run a query, so they never see a part of a batch or
/// of a snapshot.
pub trait LocalReads: fmt::Debug + Send + Sync {
    fn is_empty(&self) -> bool;
    /// Runs the reads that are queued now, oldest first, until `has_time` returns false after one of
    /// them. Later arrivals stay queued, or a few looping readers would fill every time slice.
    fn serve_queued(&self, machine: &MachineType, has_time: &mut dyn FnMut() -> bool);
}
