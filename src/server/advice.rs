//! Advice for the operator when a storage error stops a node.

use std::io;

use raft_storage::{IoCause, REJOIN_ADVICE, StorageError};

/// Formats a fatal storage error, followed by its consequences and the remedy.
pub(super) fn format_with_advice(error: &StorageError) -> String {
    let advice = match error {
        StorageError::Disk { source, .. } => {
            let (cause, remedy) = cause_and_remedy(IoCause::of(source));
            format!(
                "; {cause}, and the node stops: everything that it acknowledged was synced before. \
                 {remedy}, then start the node again"
            )
        }
        StorageError::UnsupportedFormat { .. } => {
            ": start the node with the newer version that wrote it".to_owned()
        }
        StorageError::Corrupt(corruption) if corruption.is_repairable_from_peers() => format!(
            ". `{}` shows the damage. A node that starts without --no-repair, while the others are \
             up, repairs itself from their copies. If it can't, {REJOIN_ADVICE}",
            corruption.verify_command()
        ),
        StorageError::Corrupt(corruption) => {
            format!(". `{}` shows the damage; then {REJOIN_ADVICE}", corruption.verify_command())
        }
        _ => String::new(),
    };
    format!("{error}{advice}")
}

const fn cause_and_remedy(cause: IoCause) -> (&'static str, &'static str) {
    match cause {
        IoCause::Device => {
            ("the disk failed", "Look at the kernel's log, repair or replace the disk")
        }
        IoCause::NoSpace => (
            "the file system is full",
            "Free some space (one that copies on write needs it even to overwrite a file)",
        ),
        IoCause::ReadOnly => (
            "the file system is read-only",
            "Look at the kernel's log: after disk errors, repair or replace the disk. Otherwise \
             mount it writable",
        ),
        IoCause::FileSizeLimit => {
            ("a file reached the size limit", "Raise that limit (`ulimit -f`, or LimitFSIZE)")
        }
        IoCause::OpenFileLimit => (
            "the process ran out of file descriptors",
            "Raise the limit of open files (LimitNOFILE, or the host's fs.file-max)",
        ),
        IoCause::OutOfMemory => (
            "the kernel denied the process more memory",
            "Free some memory, or raise the limit (`ulimit -v`, or vm.max_map_count)",
        ),
        IoCause::Unsupported => {
            ("the file system lacks this operation", "Move the data directory to ext4 or XFS")
        }
        IoCause::NotFound => {
            ("a file or directory has disappeared", "Check that the volume is still mounted")
        }
        _ => ("a file operation failed", "Remove the cause of this error"),
    }
}

/// Whether an operation failed because of the path that it was given, rather than a disk fault.
pub(super) fn is_path_error(error: &io::Error) -> bool {
    matches!(
        IoCause::of(error),
        IoCause::NotFound | IoCause::PermissionDenied | IoCause::WrongFileType
    )
}
