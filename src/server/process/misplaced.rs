//! Looks for a node's data in the directories next to its own.
//!
//! A data directory is named after the node's number. If a generated raft.ini gives the host
//! another number than before, the node starts with an empty directory, and the others refuse it as
//! a node that has lost its data.

use std::fs;
use std::path::{Path, PathBuf};

use raft_model::NodeId;
use raft_ops::config::{Config, Node, StorageClass};
use raft_storage::{Inspection, RealDisk, StorageError};

use super::start::Start;
use crate::bootstrap::Begin;
use crate::exit::Exit;
use crate::monitoring::journal::Journal;

/// How many entries of the parent directory are searched at most. One with more than this is hardly
/// meant for data directories.
const MAX_ENTRIES: usize = 1000;

/// Whether `directory` holds a node's data. If it can't be read, the answer is yes.
#[must_use]
pub fn holds_data(directory: &Path) -> bool {
    let opened = Inspection::open(RealDisk, directory);
    !matches!(opened, Err(StorageError::NoDirectory { .. }))
}

/// A search for the data of a node whose directory is empty.
pub(super) struct Search {
    config: Config,
    node: Node,
}

impl Search {
    /// Returns `None` if the directory is meant to be empty: the node joins a cluster, restores
    /// one, or keeps its data in memory.
    pub(super) fn new(start: &Start) -> Option<Search> {
        let node = start.config.node_by_id(start.me)?.clone();
        let is_kept = start.config.cluster.storage_class == StorageClass::File;
        let may_have_data = !matches!(start.begin, Begin::Join(_)) && start.restore.is_none();
        (is_kept && may_have_data).then(|| Search { config: start.config.clone(), node })
    }

    /// Warns before the start if the data that was found isn't where another node of this host
    /// keeps its own. Without the warning, a whole cluster might form again without its data, and
    /// nobody would notice.
    pub(super) fn warn(&self) {
        if let Some(found) = self.find(|found| !self.is_in_place(found)) {
            Journal::new().error("data_elsewhere", &self.describe(&found));
        }
    }

    /// Adds to a refusal where the node's data may be.
    pub(super) fn explain(&self, exit: Exit) -> Exit {
        // After any other exit the disk isn't searched, because it may be stalled.
        let Exit::Refused(text) = exit else { return exit };
        Exit::Refused(match self.find(|_| true) {
            Some(found) => format!("{text}. But {}", self.describe(&found)),
            None => text,
        })
    }

    fn find(&self, is_wanted: impl Fn(&Found) -> bool) -> Option<Found> {
        let own = self.config.data_directory(&self.node);
        if formed(&own).is_some() {
            return None;
        }
        let parent = own.parent().filter(|parent| *parent != Path::new(""));
        let entries = fs::read_dir(parent.unwrap_or(Path::new("."))).ok()?;
        let directories = entries.take(MAX_ENTRIES).filter_map(|entry| Some(entry.ok()?.path()));
        let found = directories.filter_map(|directory| {
            let holds = formed(&directory)?;
            Some(Found { directory, holds })
        });
        // A directory with this node's own number is the likeliest.
        found
            .filter(is_wanted)
            .min_by_key(|found| (found.holds != self.node.id, found.holds, found.directory.clone()))
    }

    /// Whether the data is where another node of this host keeps it.
    fn is_in_place(&self, found: &Found) -> bool {
        let Some(other) = self.config.node_by_id(found.holds) else { return false };
        let directory = self.config.data_directory(other);
        other.host == self.node.host && directory.file_name() == found.directory.file_name()
    }

    /// Says what was found, and what to do if it is this node's data.
    fn describe(&self, Found { directory, holds }: &Found) -> String {
        let (directory, me, label) = (directory.display(), self.node.id, &self.node.label);
        if *holds == me {
            return format!(
                "{directory} holds data of node {me}: if it is the latest, stop the node and set \
                 DataDirectory to that path"
            );
        }
        format!(
            "{directory} holds the data of node {holds}, and no process uses it. If this host was \
             node {holds}, raft.ini now gives it another number (Node{me} = {label}): correct \
             [Nodes], and the node continues with its data"
        )
    }
}

/// A data directory of a node in a cluster, which no process uses.
struct Found {
    directory: PathBuf,
    holds: NodeId,
}

/// The node whose log is in `directory`, if it is in a cluster and no process uses the directory.
fn formed(directory: &Path) -> Option<NodeId> {
    let inspection = Inspection::open(RealDisk, directory).ok()?;
    let identity = inspection.meta().ok()?.identity;
    (!inspection.is_live() && identity.cluster.is_some()).then_some(identity.node)
}
