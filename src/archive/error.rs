//! What can go wrong. A bad file is a [`Finding`], and other files may make up for it. Everything else is an
//! [`Error`].

use std::fmt;
use std::io::{self, ErrorKind};

use raft_model::Index;

use super::catalog::Period;
use super::moment::{Point, WallTime};
use super::name::Name;

pub type Checked<T> = Result<Result<T, Finding>, Error>;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// `action` is a participle, such as "read".
    #[error("{path} can't be {action}: {source}")]
    Target { path: String, action: &'static str, source: io::Error },
    /// An error from behind one of the other traits.
    #[error("{source}")]
    Outside { source: Box<dyn std::error::Error + Send + Sync>, is_fatal: bool },
    #[error("the cluster has no leader, or is changing it")]
    NoLeader,
    /// A later attempt may succeed.
    #[error("{0}")]
    NotYet(&'static str),
    #[error("{0} is the archive of another cluster")]
    OtherCluster(String),
    #[error("{0} is encrypted, and this archiver has no public key")]
    Encrypted(String),
    /// A later version has written a file.
    #[error("{0}")]
    Newer(String),
    #[error("{0} has no snapshot, so nothing can be restored")]
    Empty(String),
    #[error("the archive doesn't have {point}")]
    NotArchived { point: Point, periods: Vec<Period> },
    #[error("the nodes were rolled back, so timelines {} and {} both have {point}", .timelines[0], .timelines[1])]
    TwoTimelines { point: Point, timelines: [u32; 2] },
    #[error(
        "the archiver's clock was changed: it had passed {time} at entry {first}, and was before that \
         time again at entry {again}"
    )]
    TimePassedTwice { time: WallTime, first: Index, again: Index },
    /// `reached` is the last entry that can be restored on the way there.
    #[error("{point} can't be restored")]
    Unrestorable { point: Point, findings: Vec<Finding>, reached: Option<(Index, WallTime)> },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Flaw {
    Missing,
    Damaged,
    /// None of the private keys fits, unless its header is damaged.
    Locked,
    /// It has the content of another file of this archive.
    Swapped,
    /// It is from another cluster.
    Foreign,
    /// Its replay gives another state than the cluster had.
    Differs,
    /// It says that the archiver fails to store a base.
    Overdue,
}

/// What is wrong with a file.
#[derive(Debug)]
pub struct Finding {
    pub kind: Flaw,
    pub file: String,
    pub message: String,
}

impl Error {
    /// Whether only an operator or a restart can help.
    pub fn is_fatal(&self) -> bool {
        match self {
            Error::Outside { is_fatal, .. } => *is_fatal,
            Error::OtherCluster(_) | Error::Encrypted(_) => true,
            _ => self.is_of_target(ErrorKind::InvalidInput),
        }
    }

    /// [`Storage`](super::Storage) says what the kinds mean.
    pub fn is_of_target(&self, kind: ErrorKind) -> bool {
        matches!(self, Error::Target { source, .. } if source.kind() == kind)
    }

    pub(super) fn is_of_full_target(&self) -> bool {
        self.is_of_target(ErrorKind::StorageFull) || self.is_of_target(ErrorKind::QuotaExceeded)
    }
}

impl Flaw {
    /// As JSON has it.
    pub const fn name(self) -> &'static str {
        match self {
            Flaw::Missing => "missing",
            Flaw::Damaged | Flaw::Locked => "damaged",
            Flaw::Swapped => "swapped",
            Flaw::Foreign => "foreign",
            Flaw::Differs => "differs",
            Flaw::Overdue => "overdue",
        }
    }
}

impl Finding {
    pub fn new(kind: Flaw, name: &Name, message: impl fmt::Display) -> Finding {
        Finding { kind, file: name.path(), message: message.to_string() }
    }

    pub fn foreign(name: &Name) -> Finding {
        Finding::new(Flaw::Foreign, name, "its content is from another cluster")
    }

    pub fn deleted(name: &Name) -> Finding {
        Finding::new(Flaw::Missing, name, "it has just been deleted")
    }

    /// For one of the [holes](super::Catalog::holes).
    pub fn hole(first: Index, next: &Name) -> Finding {
        let message = format!("entries {first} to {} are missing before it", next.after);
        Finding::new(Flaw::Missing, next, message)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.escape_debug(), self.message)
    }
}
