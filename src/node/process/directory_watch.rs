//! Stops a node whose data directory was deleted or replaced.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use crate::node::advice::with_advice;
use crate::node::exit::Exit;
use crate::storage::Presence;

/// How often the directory is checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// A thread that checks the directory, since the event loop never waits for a disk.
pub(super) struct DirectoryWatch {
    missing: Receiver<PathBuf>,
    /// The thread exits when this is dropped.
    _keep_running: Sender<()>,
}

impl DirectoryWatch {
    pub(super) fn start(directory: &Path) -> Result<DirectoryWatch, Exit> {
        let mut presence =
            Presence::of(directory).map_err(|error| Exit::Disk(with_advice(&error)))?;
        let (report, missing) = channel();
        let (keep_running, stop) = channel();
        let watch = move || {
            while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Some(path) = presence.find_missing() {
                    // This fails only if the node has stopped already.
                    let _ = report.send(path);
                    return;
                }
            }
        };
        let started = thread::Builder::new().name("raft-directory".to_owned()).spawn(watch);
        started.map_err(|error| Exit::System { what: "a thread", error })?;
        Ok(DirectoryWatch { missing, _keep_running: keep_running })
    }

    /// Fails once a file is missing. systemd doesn't restart the node after this exit: with empty directories,
    /// nodes would form a new cluster.
    pub(super) fn check(&self) -> Result<(), Exit> {
        let Ok(path) = self.missing.try_recv() else { return Ok(()) };
        Err(Exit::Refused(format!(
            "{} was deleted, moved or replaced while the node ran, so a restart wouldn't find what \
             it acknowledges. If the directory was only moved, move it back and start the node. \
             Otherwise start it with an empty directory and --join, and run `raft-ctl members \
             replace`",
            path.display()
        )))
    }
}
