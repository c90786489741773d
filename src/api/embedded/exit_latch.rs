//! A one-shot latch that holds an embedded node's exit result. Any number of threads and tasks can
//! wait for it.

use std::sync::OnceLock;

use raft_server::ExitReason;

use super::NodeStoppedError;

#[derive(Default)]
pub(super) struct ExitLatch {
    result: OnceLock<Result<(), NodeStoppedError>>,
    #[cfg(feature = "tokio")]
    notify: tokio::sync::Notify,
}

impl ExitLatch {
    pub(super) fn set(&self, exit: ExitReason) {
        self.result.get_or_init(|| match exit {
            ExitReason::Clean => Ok(()),
            exit => Err(exit.into()),
        });
        #[cfg(feature = "tokio")]
        self.notify.notify_waiters();
    }

    pub(super) fn is_set(&self) -> bool {
        self.result.get().is_some()
    }

    pub(super) fn wait(&self) -> Result<(), NodeStoppedError> {
        self.result.wait().clone()
    }

    #[cfg(feature = "tokio")]
    pub(super) async fn wait_async(&self) -> Result<(), NodeStoppedError> {
        // Register before checking, so that a notification between the two steps isn't missed.
        let notified = self.notify.notified();
        if !self.is_set() {
            notified.await;
        }
        self.wait()
    }
}
