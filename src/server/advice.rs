//! Advice for the operator when a storage error stops a node.

use std::io;

use raft_storage::{REJOIN_ADVICE, StorageError};
use rustix::io::Errno;

/// Formats a fatal storage error, followed by its consequences and the remedy.
pub(super) fn format_with_advice(error: &StorageError) -> String {
    let advice = match error {
        StorageError::Disk { source, .. } if source.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            "; everything that the node acknowledged was synced before. Look at the kernel's log: \
             if the disk failed, the kernel may have mounted it read-only, so repair or replace \
             it. Otherwise mount it writable. Then start the node again"
                .to_owned()
        }
        StorageError::Disk { source, .. } if is_out_of_descriptors(source) => {
            "; the node ran out of file descriptors, and stops: everything that it acknowledged \
             was synced before. Raise the limit of open files (LimitNOFILE, or the host's \
             fs.file-max), then start the node again"
                .to_owned()
        }
        StorageError::Disk { .. } => {
            "; the disk failed, and the node stops: everything that it acknowledged was synced \
             before. Look at the kernel's log, repair or replace the disk, then start the node again"
                .to_owned()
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

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Whether an operation failed because of the path that it was given, rather than a disk fault.
pub(super) fn is_path_error(error: &io::Error) -> bool {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | PermissionDenied | IsADirectory | NotADirectory)
}
