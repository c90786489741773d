//! The end of a node, for which any number of threads and tasks can wait.

use std::sync::OnceLock;

use raft_server::Exit;

use super::Stopped;

#[derive(Default)]
pub(super) struct End {
    outcome: OnceLock<Result<(), Stopped>>,
    #[cfg(feature = "tokio")]
    tasks: tokio::sync::Notify,
}

impl End {
    pub(super) fn announce(&self, exit: Exit) {
        self.outcome.get_or_init(|| match exit {
            Exit::Clean => Ok(()),
            exit => Err(exit.into()),
        });
        #[cfg(feature = "tokio")]
        self.tasks.notify_waiters();
    }

    pub(super) fn has_come(&self) -> bool {
        self.outcome.get().is_some()
    }

    pub(super) fn wait(&self) -> Result<(), Stopped> {
        self.outcome.wait().clone()
    }

    #[cfg(feature = "tokio")]
    pub(super) async fn wait_async(&self) -> Result<(), Stopped> {
        // This precedes the check, so that no announcement falls between the two.
        let announcement = self.tasks.notified();
        if !self.has_come() {
            announcement.await;
        }
        self.wait()
    }
}
