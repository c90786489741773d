//! Searches the siblings of an empty data directory for the node's data.
//!
//! A data directory is named after the node id. If a generated raft.ini assigns the host a
//! different id than before, the node starts with an empty directory, and its peers reject it for
//! having lost its data.

use std::fs;
use std::path::{Path, PathBuf};

use raft_model::NodeId;
use raft_model::events::LogEvent;
use raft_ops::config::{Config, NodeConfig, StorageClass};
use raft_storage::{Inspector, RealDisk, StorageError};

use super::startup::StartOptions;
use crate::bootstrap::BootstrapMode;
use crate::exit::ExitReason;
use crate::monitoring::event_log::EventLogger;

/// The maximum number of entries searched in the parent directory. A larger directory is unlikely
/// to be meant for data directories.
const MAX_SEARCHED_ENTRIES: usize = 1000;

/// Returns whether `directory` holds a node's data. An unreadable directory is assumed to.
#[must_use]
pub fn holds_data(directory: &Path) -> bool {
    let opened = Inspector::open(RealDisk, directory);
    !matches!(opened, Err(StorageError::NoDirectory { .. }))
}

/// A search for the data of a node whose directory is empty.
pub(super) struct MisplacedDataSearch {
    config: Config,
    node: NodeConfig,
}

impl MisplacedDataSearch {
    /// Returns `None` if the directory is meant to be empty: the node joins a cluster, restores
    /// one, or keeps its data in memory.
    pub(super) fn new(options: &StartOptions) -> Option<MisplacedDataSearch> {
        let config = options.settings.config();
        let node = config.node_by_id(options.local_id)?.clone();
        let is_persistent = config.cluster.storage_class == StorageClass::File;
        let may_have_data = !matches!(options.bootstrap_mode, BootstrapMode::Join(_))
            && options.restore_path.is_none();
        (is_persistent && may_have_data)
            .then(|| MisplacedDataSearch { config: config.clone(), node })
    }

    /// Warns at startup if data is found anywhere but in the directory of another node on this
    /// host.
    pub(super) fn warn_if_found(&self) {
        if let Some(candidate) = self.find(|candidate| !self.belongs_to_colocated_node(candidate)) {
            EventLogger::new().log(LogEvent::DataElsewhere, &self.describe(&candidate));
        }
    }

    /// Returns the node that raft.ini places on another host, although its directory is here. If all
    /// hosts were renumbered like this, they would bootstrap an empty cluster.
    pub(super) fn previous_id(&self) -> Option<NodeId> {
        let candidate = self.find(|candidate| {
            self.configured_owner(candidate).is_some_and(|owner| owner.host != self.node.host)
        });
        candidate.map(|candidate| candidate.owner)
    }

    /// If the node exits because it was rejected, appends the likely location of its data to the
    /// message.
    pub(super) fn annotate_exit(&self, exit: ExitReason) -> ExitReason {
        // After any other exit the disk isn't searched, because it may be stalled.
        let ExitReason::Rejected(text) = exit else { return exit };
        ExitReason::Rejected(match self.find(|_| true) {
            Some(candidate) => format!("{text}. But {}", self.describe(&candidate)),
            None => text,
        })
    }

    fn find(&self, predicate: impl Fn(&CandidateDirectory) -> bool) -> Option<CandidateDirectory> {
        let data_directory = self.config.data_directory(&self.node);
        // The node's own directory has data, so nothing is misplaced.
        if unused_directory_owner(&data_directory).is_some() {
            return None;
        }
        let parent = data_directory.parent().filter(|parent| *parent != Path::new(""));
        let entries = fs::read_dir(parent.unwrap_or(Path::new("."))).ok()?;
        let directories =
            entries.take(MAX_SEARCHED_ENTRIES).filter_map(|entry| Some(entry.ok()?.path()));
        let candidates = directories.filter_map(|directory| {
            let owner = unused_directory_owner(&directory)?;
            Some(CandidateDirectory { directory, owner })
        });
        // Prefer a directory that holds data for this node's id.
        candidates.filter(predicate).min_by_key(|candidate| {
            (candidate.owner != self.node.id, candidate.owner, candidate.directory.clone())
        })
    }

    /// Returns whether `candidate` is the configured directory of another node on this host.
    fn belongs_to_colocated_node(&self, candidate: &CandidateDirectory) -> bool {
        self.configured_owner(candidate).is_some_and(|owner| owner.host == self.node.host)
    }

    /// Returns the node whose data is in `candidate`, if that is its configured directory.
    fn configured_owner(&self, candidate: &CandidateDirectory) -> Option<&NodeConfig> {
        self.config.node_by_id(candidate.owner).filter(|owner| {
            self.config.data_directory(owner).file_name() == candidate.directory.file_name()
        })
    }

    /// Describes the directory that was found, and what to do if it holds this node's data.
    fn describe(&self, CandidateDirectory { directory, owner }: &CandidateDirectory) -> String {
        let (directory, local_id, label) = (directory.display(), self.node.id, &self.node.label);
        if *owner == local_id {
            return format!(
                "{directory} holds data of node {local_id}: if it is the latest, stop the node \
                 and set DataDirectory to that path"
            );
        }
        format!(
            "{directory} holds the data of node {owner}, and no process uses it. If this host \
             was node {owner}, raft.ini now gives it another id (Node{local_id} = {label}): \
             correct [Nodes], and the node continues with its data"
        )
    }
}

/// A cluster member's data directory that no process is using.
struct CandidateDirectory {
    directory: PathBuf,
    owner: NodeId,
}

/// Returns the node whose log is in `directory`, provided that the node has a cluster and no
/// process is using the directory.
fn unused_directory_owner(directory: &Path) -> Option<NodeId> {
    let inspector = Inspector::open(RealDisk, directory).ok()?;
    let identity = inspector.metadata().ok()?.identity;
    (!inspector.is_live() && identity.cluster.is_some()).then_some(identity.node)
}
