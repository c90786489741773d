//! Stops a node whose data directory was deleted or replaced, and tells it what is set aside there.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use raft_storage::{Presence, RealDisk, SetAside};

use super::misplaced::holds_data;
use crate::advice::with_advice;
use crate::exit::Exit;

/// How often the directory is checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// A thread that checks the directory, since the event loop never waits for a disk.
pub(super) struct DirectoryWatch {
    findings: Receiver<Finding>,
    /// The thread exits when this is dropped.
    _keep_running: Sender<()>,
}

enum Finding {
    SetAside(Vec<SetAside>),
    /// `is_replaced` if another data directory has taken its place, as when a volume is mounted late.
    Missing {
        path: PathBuf,
        is_replaced: bool,
    },
}

impl DirectoryWatch {
    pub(super) fn start(directory: &Path) -> Result<DirectoryWatch, Exit> {
        let mut presence =
            Presence::of(directory).map_err(|error| Exit::Disk(with_advice(&error)))?;
        let (report, findings) = channel();
        let (keep_running, stop) = channel();
        let directory = directory.to_owned();
        let mut check = move || {
            let finding = match presence.find_missing() {
                Some(path) => Ok(Finding::Missing { path, is_replaced: holds_data(&directory) }),
                None => SetAside::list(&RealDisk, &directory).map(Finding::SetAside),
            };
            // The next write reports a disk that has failed, and sending fails only if the node has stopped.
            let _ = finding.map(|finding| report.send(finding));
        };
        check();
        let watch = move || {
            while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                check();
            }
        };
        let started = thread::Builder::new().name("raft-directory".to_owned()).spawn(watch);
        started.map_err(|error| Exit::System { what: "a thread", error })?;
        Ok(DirectoryWatch { findings, _keep_running: keep_running })
    }

    /// Returns the folders that are set aside, if they were listed again. Fails once a file is missing. systemd doesn't
    /// restart a refused node: with empty directories, nodes would form a new cluster.
    pub(super) fn check(&self, auto_join: bool) -> Result<Option<Vec<SetAside>>, Exit> {
        let path = match self.findings.try_recv() {
            Err(_) => return Ok(None),
            Ok(Finding::SetAside(folders)) => return Ok(Some(folders)),
            Ok(Finding::Missing { path, is_replaced: true }) if auto_join => {
                return Err(Exit::Replaced(path.display().to_string()));
            }
            Ok(Finding::Missing { path, .. }) => path,
        };
        Err(Exit::Refused(format!(
            "{} was deleted, moved or replaced while the node ran, so a restart wouldn't find what \
             it acknowledges. If the directory was only moved, move it back and start the node. \
             Otherwise start it with an empty directory and --join, and run `raft-ctl members \
             replace`",
            path.display()
        )))
    }
}
