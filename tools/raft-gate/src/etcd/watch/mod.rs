//! Watches.

use super::api::{Call, Messages};
use super::messages::*;

/// All watches of the gate.
#[derive(Default)]
pub(super) struct Watches {}

impl Watches {
    /// How many are open.
    pub(super) fn count(&self) -> usize {
        todo!()
    }
}

impl Call {
    /// Serves a stream of watches. They go on after the last request, until the answer is dropped.
    pub(super) fn watch(self, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
        todo!()
    }
}
