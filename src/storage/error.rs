//! Storage errors.
//!
//! The messages state what failed and what that means for the data. The remedy differs between a
//! node, which has to stop, and a read-only tool, so each caller adds its own advice.

use std::io;
use std::path::{Path, PathBuf};

use raft_model::quoting::shell_quote_path;
use raft_model::{Incarnation, Index, LogId, NodeId};

use super::{IoCause, NoFreeInodesError};

/// An error from the storage layer.
///
/// Any error other than [`StorageError::NoSpace`] poisons the worker: it accepts no more work, and
/// writes that it hasn't reported as complete may not be on disk.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A file system operation failed.
    #[error("can't {action} {}: {source}", path.display())]
    Disk {
        /// What was attempted, as a verb that takes the path as its object.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// There isn't enough free space for another segment or snapshot. Nothing is lost, and the work
    /// can be retried once space is available.
    #[error(
        "{}: no space for {bytes} bytes ({source}); nothing is lost: free some space on this \
         file system",
        path.display()
    )]
    NoSpace {
        /// The file that couldn't be written.
        path: PathBuf,
        /// The number of bytes that were needed.
        bytes: u64,
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "{}: another process uses this directory; nothing was changed: stop that process first",
        path.display()
    )]
    InUse { path: PathBuf },
    /// Durable data is corrupt.
    #[error(transparent)]
    Corrupt(Box<Corruption>),
    /// A newer version of this program wrote the file.
    #[error(
        "{}: {component} has format {found}, and this program reads formats up to {supported}; \
         nothing was changed",
        path.display()
    )]
    UnsupportedFormat {
        path: PathBuf,
        /// The part of the file that has the newer format.
        component: &'static str,
        /// The format version that was found.
        found: u16,
        /// The newest format version that this program can read.
        supported: u16,
    },
    /// A snapshot is intact, but the state machine can't use it.
    #[error("{}: {reason}; nothing was changed: start the program that wrote it", path.display())]
    IncompatibleSnapshot {
        /// The file.
        path: PathBuf,
        /// The state machine's error message.
        reason: String,
    },
    /// The directory belongs to another node.
    #[error(
        "{}: this directory belongs to node {found} (incarnation {incarnation}), not to node \
         {expected}; nothing was changed: start each node with its own directory",
        path.display()
    )]
    WrongNode {
        path: PathBuf,
        /// The node that owns the directory.
        found: NodeId,
        /// The directory's incarnation.
        incarnation: Incarnation,
        /// The node that tried to open the directory.
        expected: NodeId,
    },
    /// The directory holds files that don't belong to a node.
    #[error(
        "{}: holds {name:?}, which isn't a node's file, and has no identity file; nothing was \
         changed: give the node a directory of its own",
        path.display()
    )]
    ForeignFile {
        path: PathBuf,
        /// The name of one of the unexpected files.
        name: String,
    },
    /// There is no data directory at this path.
    #[error("{}: not the data directory of a node: it has no identity file", path.display())]
    NoDirectory { path: PathBuf },
    /// The directory has changed since a new epoch was planned.
    #[error("{}: {reason}; nothing was changed here", path.display())]
    Changed {
        path: PathBuf,
        /// How the directory differs from the plan.
        reason: String,
    },
    /// Data must be quarantined, but the limit on quarantine directories has been reached.
    #[error(
        "{}: the node must quarantine data again, but already has {directories} quarantine \
         directories; nothing was changed: move them off this volume, and start the node again. \
         Keep each `entries-from-*` and `unverified-*` until you have read it with `raft-ctl log \
         dump`: it may have the only copy of acknowledged writes",
        path.display()
    )]
    QuarantineFull { path: PathBuf, directories: usize },
    /// The log of a cluster's only voter has lost entries, so no node can bring them back.
    #[error(
        "{}: the log ends at entry {last}, but it had the committed entry {committed}, so \
         acknowledged writes are lost, and no other voter has them; nothing was changed: check the \
         disk, and restore a backup. To go on without those writes instead, run `raft-ctl recover \
         plan {}`, and then the `recover apply` that it shows",
        path.display(),
        shell_quote_path(path)
    )]
    LostWrites { path: PathBuf, last: LogId, committed: LogId },
    /// The in-memory state turned out to be corrupt while a snapshot of it was being taken.
    #[error(
        "the state in memory after entry {last} isn't the one that its entries produce: it was \
         corrupted in this host's memory. The files on disk are good, and the snapshot that was \
         being taken of this state is discarded: start the node again, and it rebuilds its state \
         from the previous snapshot and the log. Have the memory of this host checked"
    )]
    StateCorrupt {
        /// The last entry of the snapshot.
        last: LogId,
    },
    /// The snapshot source failed with the given message. The snapshot is discarded.
    #[error("{0}")]
    SourceFailed(String),
    /// The worker was used after an error.
    #[error("the log rejects writes because of an earlier error; restart the node")]
    Poisoned,
}

/// Operator advice for a directory that can't be repaired. Restoring an older copy is unsafe,
/// because it lacks the votes and acknowledgements that the node has sent since.
pub const REJOIN_ADVICE: &str = "start the node with --join and a new, empty data directory, and \
                                 run `raft-ctl members replace` for it; never restore an older \
                                 copy of this directory";

/// The location of corrupt data, and the entries that it affects.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct Corruption {
    pub directory: PathBuf,
    /// The corrupt file, relative to the directory.
    pub file: PathBuf,
    /// The file offset at which the corruption starts.
    pub offset: u64,
    /// A description of the corruption.
    #[doc(alias = "reason")]
    pub what: String,
    /// The unreadable entries, if known: the first index, and the last index if it can be
    /// determined.
    pub entries: Option<(Index, Option<Index>)>,
}

/// The kind of an error. It decides whether a node stops, and with which exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorClass {
    /// A file system operation failed.
    Disk,
    /// The disk is full. Unless that keeps the node from starting, the work can be retried.
    NoSpace,
    /// The directory is in use.
    InUse,
    /// Durable data is corrupt.
    Corrupt,
    /// A newer program version is needed, or the path isn't a data directory.
    Configuration,
    /// A safety check failed, for example because the directory belongs to another node.
    Identity,
    /// The failure is in memory or in the state machine, not on disk.
    Memory,
}

impl StorageError {
    #[must_use]
    pub const fn class(&self) -> ErrorClass {
        match self {
            StorageError::Disk { .. } | StorageError::Poisoned => ErrorClass::Disk,
            StorageError::NoSpace { .. } => ErrorClass::NoSpace,
            StorageError::InUse { .. } => ErrorClass::InUse,
            StorageError::Corrupt(_) | StorageError::LostWrites { .. } => ErrorClass::Corrupt,
            StorageError::UnsupportedFormat { .. }
            | StorageError::IncompatibleSnapshot { .. }
            | StorageError::ForeignFile { .. }
            | StorageError::NoDirectory { .. } => ErrorClass::Configuration,
            StorageError::WrongNode { .. }
            | StorageError::Changed { .. }
            | StorageError::QuarantineFull { .. } => ErrorClass::Identity,
            StorageError::StateCorrupt { .. } | StorageError::SourceFailed(_) => ErrorClass::Memory,
        }
    }

    /// Returns a `map_err` adapter that adds the attempted action and the path to an I/O error.
    pub(super) fn disk(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| StorageError::Disk { action, path, source }
    }

    /// Why a file system operation failed, if this is such an error.
    pub(crate) fn io_cause(&self) -> Option<IoCause> {
        let StorageError::Disk { source, .. } = self else { return None };
        Some(IoCause::of(source))
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.io_cause() == Some(IoCause::NotFound)
    }

    /// Whether a read has failed because of the file, and not because the process lacks something.
    pub(crate) fn blames_file(&self) -> bool {
        !matches!(self.io_cause(), Some(IoCause::OpenFileLimit | IoCause::OutOfMemory))
    }

    /// The cause of a [`StorageError::NoSpace`], if the file system lacks inodes rather than blocks.
    #[must_use]
    pub fn inode_shortage(&self) -> Option<NoFreeInodesError> {
        let StorageError::NoSpace { source, .. } = self else { return None };
        source.get_ref()?.downcast_ref().copied()
    }

    /// Like `disk`, but reports a full disk or an exceeded quota as `NoSpace` for `bytes`.
    pub(super) fn disk_or_no_space(
        action: &'static str,
        path: &Path,
        bytes: u64,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| match IoCause::of(&source) {
            IoCause::NoSpace => StorageError::NoSpace { path, bytes, source },
            _ => StorageError::Disk { action, path, source },
        }
    }
}

impl From<Corruption> for StorageError {
    fn from(corruption: Corruption) -> Self {
        StorageError::Corrupt(Box::new(corruption))
    }
}

impl Corruption {
    /// The `raft-ctl` command that lists all corruption in the file.
    #[must_use]
    pub fn verify_command(&self) -> String {
        if self.is_in("snapshots") {
            format!("raft-ctl snapshot verify {}", shell_quote_path(&self.path()))
        } else {
            format!("raft-ctl log verify {}", shell_quote_path(&self.directory))
        }
    }

    /// The last entry before the corruption.
    #[must_use]
    pub fn last_intact_index(&self) -> Index {
        self.entries.map_or(Index::ZERO, |(first, _)| first.previous())
    }

    /// Returns whether the corrupt data is replicated on other nodes. The hard state, for example,
    /// exists only locally.
    #[must_use]
    pub fn is_repairable_from_peers(&self) -> bool {
        self.is_in("log") || self.is_in("snapshots")
    }

    fn is_in(&self, subdirectory: &str) -> bool {
        self.file.starts_with(subdirectory)
    }

    fn path(&self) -> PathBuf {
        self.directory.join(&self.file)
    }
}

impl std::fmt::Display for Corruption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: offset {:#x}: {}", self.path().display(), self.offset, self.what)?;
        match self.entries {
            Some((first, Some(last))) => write!(f, "; damaged: entries {first}..{last}")?,
            Some((first, None)) => write!(f, "; damaged: entries from {first} on")?,
            None => {}
        }
        write!(
            f,
            ". These bytes were durable, so this is damage and not an incomplete write left by a \
             crash. Nothing was changed"
        )
    }
}
