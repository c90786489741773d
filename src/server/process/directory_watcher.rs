//! Watches the data directory: stops the node if the directory is deleted or replaced, reports
//! the quarantined data in it, and keeps its preallocated blocks reserved after a copy.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use raft_model::Incarnation;
use raft_storage::{DirectoryMonitor, Quarantine, RealDisk, unshare_preallocated_files};

use super::misplaced_data::holds_data;
use crate::advice::format_with_advice;
use crate::exit::ExitReason;

/// How often the directory is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the thread that checks the directory, since the event loop must never block on the
/// disk.
pub(super) struct DirectoryWatcher {
    status_rx: Receiver<DirectoryStatus>,
    /// The thread exits when this is dropped.
    _stop_tx: Sender<()>,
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
            while stop_rx.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                check();
            }
        };
        let spawned = thread::Builder::new().name("raft-directory".to_owned()).spawn(watch);
        spawned.map_err(|error| ExitReason::System { resource: "a thread", error })?;
        Ok(DirectoryWatcher { status_rx, _stop_tx: stop_tx })
    }

    /// Returns the quarantined directories if a new listing is available. Fails once the
    /// directory is gone. systemd doesn't restart a node that exits as rejected, because nodes with empty
    /// directories would bootstrap a new cluster.
    pub(super) fn check(&self, auto_join: bool) -> Result<Option<Vec<Quarantine>>, ExitReason> {
        let path = match self.status_rx.try_recv() {
            Err(_) => return Ok(None),
            Ok(DirectoryStatus::Present(quarantines)) => return Ok(Some(quarantines)),
            Ok(DirectoryStatus::Missing { path, is_replaced: true }) if auto_join => {
                return Err(ExitReason::DirectoryReplaced(path.display().to_string()));
            }
            Ok(DirectoryStatus::Missing { path, .. }) => path,
        };
        Err(ExitReason::Rejected(format!(
            "{} was deleted, moved or replaced while the node ran, so a restart wouldn't find what \
             it acknowledges. If the directory was only moved, move it back and start the node. \
             Otherwise start it with a new directory and --join, and run `raft-ctl members \
             replace`",
            path.display()
        )))
    }
}
