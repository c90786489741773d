//! Classifies I/O errors by what an operator has to fix.

use std::io::{self, ErrorKind};

use rustix::io::Errno;

/// The payload of an `ENOSPC` that isn't caused by a lack of free blocks.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the file system has no free inodes")]
#[non_exhaustive]
pub struct NoFreeInodesError;

/// The errors with which Linux reports a failed device (`blk_errors` in its block layer), or a file
/// system that is corrupt or has shut down.
const DEVICE_ERRNOS: [Errno; 11] = [
    Errno::IO,
    Errno::NXIO,
    Errno::NODEV,
    Errno::NOLINK,
    Errno::REMOTEIO,
    Errno::NODATA,
    Errno::ILSEQ,
    Errno::TIMEDOUT,
    Errno::UCLEAN,
    Errno::BADMSG,
    Errno::SHUTDOWN,
];

/// Why a file system operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum IoCause {
    /// The device or its file system has failed.
    Device,
    /// The blocks, the inodes or a quota are used up.
    NoSpace,
    ReadOnly,
    PermissionDenied,
    NotFound,
    /// A file has the name of a directory that is needed, or the reverse.
    WrongFileType,
    FileSizeLimit,
    OpenFileLimit,
    OutOfMemory,
    /// The file system doesn't implement the operation.
    Unsupported,
    Unknown,
}

impl IoCause {
    #[must_use]
    pub fn of(error: &io::Error) -> IoCause {
        match (error.kind(), Errno::from_io_error(error)) {
            (ErrorKind::StorageFull | ErrorKind::QuotaExceeded, _) => IoCause::NoSpace,
            (ErrorKind::ReadOnlyFilesystem, _) => IoCause::ReadOnly,
            (ErrorKind::PermissionDenied, _) => IoCause::PermissionDenied,
            (ErrorKind::NotFound, _) => IoCause::NotFound,
            (ErrorKind::AlreadyExists | ErrorKind::NotADirectory | ErrorKind::IsADirectory, _) => {
                IoCause::WrongFileType
            }
            (ErrorKind::FileTooLarge, _) => IoCause::FileSizeLimit,
            (ErrorKind::OutOfMemory, _) => IoCause::OutOfMemory,
            (_, Some(Errno::MFILE | Errno::NFILE)) => IoCause::OpenFileLimit,
            (_, Some(Errno::OPNOTSUPP | Errno::NOSYS)) => IoCause::Unsupported,
            (_, Some(errno)) if DEVICE_ERRNOS.contains(&errno) => IoCause::Device,
            _ => IoCause::Unknown,
        }
    }
}
