//! Watches the data directory: stops the node if the directory is deleted or replaced, reports
//! the quarantined data in it, and keeps its preallocated blocks reserved after a copy.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{iter, thread};

use raft_model::Incarnation;
use raft_storage::{DirectoryMonitor, Quarantine, RealDisk, unshare_preallocated_files};

use super::misplaced_data::holds_data;
use crate::advice::format_with_advice;
use crate::exit::ExitReason;

/// How often the directory is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node with a failed disk waits for the last check.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the thread that checks the directory, since the event loop must never block on the
/// disk.
pub(super) struct DirectoryWatcher {
    status_rx: Receiver<DirectoryStatus>,
    /// Asks for a last check. The thread also exits when this is dropped.
    stop_tx: Sender<()>,
}

enum DirectoryStatus {
    /// The directory is in place, and contains this quarantined data.
    Present(Vec<Quarantine>),
    /// `path` is gone. `is_replaced` is set if another data directory has taken its place, as when
    /// a volume is mounted late.
    Missing { path: PathBuf, is_replaced: bool },
}

impl DirectoryWatcher {
    pub(super) fn start(
        directory: &Path,
        incarnation: Incarnation,
    ) -> Result<DirectoryWatcher, ExitReason> {
        let mut monitor = DirectoryMonitor::new(RealDisk, directory, incarnation)
            .map_err(|error| ExitReason::Disk(format_with_advice(&error)))?;
        let (status_tx, status_rx) = channel();
        let (stop_tx, stop_rx) = channel();
        let directory = directory.to_owned();
        let mut check = move || {
            let status = if monitor.check() {
                unshare_preallocated_files(&directory);
                Quarantine::list(&RealDisk, &directory).map(DirectoryStatus::Present)
            } else {
                let (path, is_replaced) = (directory.clone(), holds_data(&directory));
                Ok(DirectoryStatus::Missing { path, is_replaced })
            };
            // Both errors can be ignored: the next write reports a failed disk, and sending fails
            // only if the node has stopped.
            let _ = status.map(|status| status_tx.send(status));
        };
        check();
        let watch = move || {
            loop {
                match stop_rx.recv_timeout(CHECK_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => check(),
                    Ok(()) => return check(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        let spawned = thread::Builder::new().name("raft-directory".to_owned()).spawn(watch);
        spawned.map_err(|error| ExitReason::System { resource: "a thread", error })?;
        Ok(DirectoryWatcher { status_rx, stop_tx })
    }

    /// Returns the quarantined directories if a new listing is available. Fails once the
    /// directory is gone.
    pub(super) fn check(&self, auto_join: bool) -> Result<Option<Vec<Quarantine>>, ExitReason> {
        self.status_rx.try_recv().ok().map(|status| status.into_result(auto_join)).transpose()
    }

    /// Returns the real reason for an exit. A file operation may fail on a lost directory before the
    /// next check has noticed the loss.
    pub(super) fn explain_exit(&self, exit: ExitReason, auto_join: bool) -> ExitReason {
        if !exit.is_file_error() || self.stop_tx.send(()).is_err() {
            return exit;
        }
        let mut statuses = iter::from_fn(|| self.status_rx.recv_timeout(LAST_CHECK_TIMEOUT).ok());
        statuses.find_map(|status| status.into_result(auto_join).err()).unwrap_or(exit)
    }
}

impl DirectoryStatus {
    /// systemd doesn't restart a node that exits as rejected, because nodes with empty directories
    /// would bootstrap a new cluster.
    fn into_result(self, auto_join: bool) -> Result<Vec<Quarantine>, ExitReason> {
        match self {
            DirectoryStatus::Present(quarantines) => Ok(quarantines),
            DirectoryStatus::Missing { path, is_replaced: true } if auto_join => {
                Err(ExitReason::DirectoryReplaced(path.display().to_string()))
            }
            DirectoryStatus::Missing { path, .. } => Err(ExitReason::Rejected(format!(
                "{} was deleted, moved or replaced while the node ran, so a restart wouldn't find \
                 what it acknowledges. If the directory was only moved, move it back and start the \
                 node. Otherwise start it with a new directory and --join, and run `raft-ctl \
                 members replace`",
                path.display()
            ))),
        }
    }
}
