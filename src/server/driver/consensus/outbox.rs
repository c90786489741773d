//! Collects the effects of an event loop iteration. A function that receives only the [`Outbox`]
//! can neither read nor change Raft state.

use std::any::Any;
use std::collections::VecDeque;

use raft_model::Time;

use super::{DriverOutput, FatalError, NodeEvent};

#[derive(Debug)]
pub(crate) struct Outbox {
    /// The time of this loop iteration.
    pub(super) now: Time,
    outputs: VecDeque<DriverOutput>,
    /// Values that are expensive to drop, waiting to be passed to the file thread.
    garbage: VecDeque<Box<dyn Any + Send>>,
}

impl Outbox {
    pub(super) const fn new(now: Time) -> Outbox {
        Outbox { now, outputs: VecDeque::new(), garbage: VecDeque::new() }
    }

    pub(crate) const fn now(&self) -> Time {
        self.now
    }

    pub(crate) fn push_output(&mut self, output: DriverOutput) {
        self.outputs.push_back(output);
    }

    pub(crate) fn emit_event(&mut self, event: NodeEvent) {
        self.push_output(DriverOutput::Event(event));
    }

    /// Makes the process exit immediately. [`RaftHandle::fail`](super::RaftHandle::fail) transfers
    /// leadership first.
    pub(crate) fn halt(&mut self, error: FatalError) {
        self.push_output(DriverOutput::Halt(error));
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(crate) fn pop_output(&mut self) -> Option<DriverOutput> {
        self.outputs.pop_front()
    }

    /// The number of admin requests that are waiting for the shell.
    pub(crate) fn admin_request_count(&self) -> usize {
        let is_admin_request =
            |output: &&DriverOutput| matches!(output, DriverOutput::AdminRequest { .. });
        self.outputs.iter().filter(is_admin_request).count()
    }

    /// Drops a large value on the file thread instead of the event loop.
    pub(crate) fn defer_drop(&mut self, value: Box<dyn Any + Send>) {
        self.garbage.push_back(value);
    }

    pub(crate) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    pub(crate) fn pop_garbage(&mut self) -> Option<Box<dyn Any + Send>> {
        self.garbage.pop_front()
    }
}
