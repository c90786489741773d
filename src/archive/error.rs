//! The error types of the archive. A problem with a single file is a [`FileError`], which other
//! files may compensate for. Any other failure is an [`ArchiveError`].

use std::fmt;
use std::io::{self, ErrorKind};

use raft_model::Index;
use raft_storage::{FileFormat, IoCause};

use super::chronology::RestorablePeriod;
use super::clock_step::ClockStep;
use super::file_name::FileName;
use super::timestamp::{RestorePoint, WallTime};

/// The result of reading one file. The outer error aborts the operation; the inner error only
/// affects that file.
pub type FileReadResult<T> = Result<Result<T, FileError>, ArchiveError>;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// A storage operation failed. `action` is a past participle, such as "read".
    #[error("{path} can't be {action}: {source}")]
    Storage { path: String, action: &'static str, source: io::Error },
    /// An error from the implementation of one of this crate's other traits.
    #[error("{source}")]
    External { source: Box<dyn std::error::Error + Send + Sync>, is_fatal: bool },
    #[error("the cluster has no leader, or is changing it")]
    NoLeader,
    /// A later attempt may succeed.
    #[error("{0}")]
    Transient(&'static str),
    #[error("{0} is the archive of another cluster")]
    ClusterMismatch(String),
    #[error("{0} is encrypted, and this archiver has no public key")]
    EncryptionRequired(String),
    /// A file was written by a newer version.
    #[error("{0}")]
    UnsupportedVersion(String),
    #[error("{0} has no snapshot, so nothing can be restored")]
    Empty(String),
    /// The archive looks empty, because a tool has packed and renamed its files.
    #[error("the archive's file {path} is {format}")]
    Packed { path: String, format: FileFormat },
    #[error("the archive doesn't have {point}")]
    NotArchived { point: RestorePoint, periods: Vec<RestorablePeriod> },
    #[error("the nodes were rolled back, so timelines {} and {} both have {point}", .timelines[0], .timelines[1])]
    AmbiguousTimeline { point: RestorePoint, timelines: [u32; 2] },
    /// The clock has skipped or repeated `time`.
    #[error("{time} identifies no single state, because {step}")]
    AmbiguousTime { time: WallTime, step: ClockStep },
    /// `last_restorable` is the index and time of the last entry before `point` that can be
    /// restored.
    #[error("{point} can't be restored")]
    Unrestorable {
        point: RestorePoint,
        file_errors: Vec<FileError>,
        last_restorable: Option<(Index, WallTime)>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FileErrorKind {
    Missing,
    Corrupt,
    /// A tool has compressed the file, or wrapped it in a container.
    Packed,
    /// No private key can decrypt the file, or its encryption header is corrupt.
    Undecryptable,
    /// The file has the content of another file in this archive.
    Swapped,
    /// The file is from another cluster.
    ForeignCluster,
    /// Replaying the file yields a different state than the cluster had.
    StateMismatch,
    /// The file is a marker that the archiver is failing to store a full backup.
    Overdue,
}

/// A problem with one archive file.
#[derive(Debug)]
pub struct FileError {
    pub kind: FileErrorKind,
    pub file: String,
    pub message: String,
}

impl ArchiveError {
    /// Whether the error needs an operator or a restart, so that retrying is pointless.
    pub fn is_fatal(&self) -> bool {
        match self {
            ArchiveError::External { is_fatal, .. } => *is_fatal,
            ArchiveError::ClusterMismatch(_) | ArchiveError::EncryptionRequired(_) => true,
            _ => self.is_storage_error(ErrorKind::InvalidInput),
        }
    }

    /// Whether this is a storage error of `kind`. [`ObjectStore`](super::ObjectStore) documents the
    /// kinds.
    pub fn is_storage_error(&self, kind: ErrorKind) -> bool {
        matches!(self, ArchiveError::Storage { source, .. } if source.kind() == kind)
    }

    pub(super) fn is_storage_full(&self) -> bool {
        matches!(self, ArchiveError::Storage { source, .. } if IoCause::of(source) == IoCause::NoSpace)
    }
}

impl FileErrorKind {
    /// The name used in JSON output.
    pub const fn name(self) -> &'static str {
        match self {
            FileErrorKind::Missing => "missing",
            FileErrorKind::Corrupt | FileErrorKind::Undecryptable => "damaged",
            FileErrorKind::Packed => "packed",
            FileErrorKind::Swapped => "swapped",
            FileErrorKind::ForeignCluster => "foreign",
            FileErrorKind::StateMismatch => "differs",
            FileErrorKind::Overdue => "overdue",
        }
    }
}

impl FileError {
    pub fn new(kind: FileErrorKind, name: &FileName, message: impl fmt::Display) -> FileError {
        FileError { kind, file: name.path(), message: message.to_string() }
    }

    pub fn foreign_cluster(name: &FileName) -> FileError {
        FileError::new(FileErrorKind::ForeignCluster, name, "its content is from another cluster")
    }

    /// Returns an error if the file's first bytes show that it is packed.
    pub fn packed(name: &FileName, prefix: &[u8]) -> Option<FileError> {
        let format = FileFormat::detect(prefix).filter(|format| format.is_packed())?;
        Some(FileError::new(FileErrorKind::Packed, name, format_args!("it is {format}")))
    }

    pub fn deleted(name: &FileName) -> FileError {
        FileError::new(FileErrorKind::Missing, name, "it has just been deleted")
    }

    /// Creates the error for one of the catalog's [holes](super::Catalog::holes): the entries from
    /// `first_missing` up to the start of `next_file` are in no file.
    pub fn hole(first_missing: Index, next_file: &FileName) -> FileError {
        let message =
            format!("entries {first_missing} to {} are missing before it", next_file.after);
        FileError::new(FileErrorKind::Missing, next_file, message)
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.escape_debug(), self.message)
    }
}
