//! Chooses the exit code for a storage error that stops a node.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use raft_storage::{ErrorClass, IoCause, StorageError};
use rustix::process::geteuid;

use super::ExitReason;
use crate::advice::format_with_advice;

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
        ErrorClass::Corrupt => match error {
            StorageError::LostWrites { .. } => ExitReason::LostWrites(message),
            _ => ExitReason::Corrupt(message),
        },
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
