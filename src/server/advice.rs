//! The exit code and the advice for the operator when a storage error stops a node.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use raft_storage::{ErrorClass, IoCause, REJOIN_ADVICE, StorageError};
use rustix::process::geteuid;

use crate::exit::ExitReason;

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

/// The advice when a file prevents a directory from being created or read.
const NOT_A_DIRECTORY_ADVICE: &str = "nothing was changed: a file has the name of a directory \
                                      that the node needs, or the reverse. Move that file, or \
                                      give the node another DataDirectory";

pub(crate) fn storage_error_to_exit(error: StorageError) -> ExitReason {
    if let StorageError::Disk { action, path, source } = &error {
        match IoCause::of(source) {
            IoCause::PermissionDenied => {
                return ExitReason::Configuration(describe_permission_denied(action, path, source));
            }
            IoCause::WrongFileType => {
                return ExitReason::Configuration(format!("{error}; {NOT_A_DIRECTORY_ADVICE}"));
            }
            _ => {}
        }
    }
    let message = format_with_advice(&error);
    match error.class() {
        ErrorClass::Disk | ErrorClass::NoSpace => ExitReason::Disk(message),
        ErrorClass::InUse => ExitReason::Unavailable(message),
        ErrorClass::Corrupt => ExitReason::Corrupt(message),
        ErrorClass::Identity => ExitReason::Rejected(message),
        ErrorClass::Memory => match error {
            StorageError::SourceFailed(_) => ExitReason::Panic(message),
            _ => ExitReason::MemoryCorrupt(message),
        },
        ErrorClass::Configuration => match error {
            StorageError::UnsupportedFormat { .. } => ExitReason::UpgradeRequired(message),
            _ => ExitReason::Configuration(message),
        },
    }
}

/// Explains a permission error caused by files that belong to another user. The disk is fine;
/// typically raft-ctl was run as root.
fn describe_permission_denied(action: &str, path: &Path, source: &io::Error) -> String {
    // If the file's metadata can't be read, use the nearest ancestor whose metadata can.
    let metadata = path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)));
    let owner = metadata.map_or_else(String::new, |(path, metadata)| {
        format!("{} belongs to user {}, and ", path.display(), metadata.uid())
    });
    format!(
        "can't {action} {}: {source}; {owner}this process runs as user {}. Nothing was lost: give \
         all of the data directory to the user that the node runs as (`chown -R`), and run \
         raft-ctl on it as that user",
        path.display(),
        geteuid().as_raw()
    )
}

#[cfg(test)]
mod tests {
    use raft_storage::{Disk, RealDisk};
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_device_errors_blame_the_disk() {
        let blames_disk = |errno: Errno| {
            let error =
                StorageError::Disk { action: "write", path: "log".into(), source: errno.into() };
            format_with_advice(&error).contains("the disk failed")
        };
        assert!(blames_disk(Errno::IO) && blames_disk(Errno::UCLEAN));
        for errno in [
            Errno::NOSPC,
            Errno::DQUOT,
            Errno::FBIG,
            Errno::NOMEM,
            Errno::OPNOTSUPP,
            Errno::INVAL,
            Errno::NOENT,
            Errno::ROFS,
            Errno::MFILE,
        ] {
            assert!(!blames_disk(errno), "{errno}");
        }
    }

    #[test]
    fn permission_denied_is_a_config_error_that_names_the_owner() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"));
        let source = io::ErrorKind::PermissionDenied.into();
        let missing = path.join("there is no such file");
        let exit =
            storage_error_to_exit(StorageError::Disk { action: "open", path: missing, source });
        assert_eq!(exit.code(), 78);
        let owner = fs::metadata(path).unwrap().uid();
        let expected = format!("{} belongs to user {owner}, and", path.display());
        assert!(exit.to_string().contains(&expected), "{exit}");
    }

    #[test]
    fn file_in_place_of_directory_is_a_config_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for path in [file.path().to_owned(), file.path().join("1")] {
            let source = RealDisk.create_directory(&path).unwrap_err();
            let exit = storage_error_to_exit(StorageError::Disk {
                action: "make the directory",
                path,
                source,
            });
            assert_eq!(exit.code(), 78, "{exit}");
            assert!(!exit.to_string().contains("disk failed"), "{exit}");
        }
    }
}
