//! Corrects error messages about file descriptor exhaustion, which earlier node versions blame on
//! the disk.

use raft_wire::cause_text::up_to_os_error;

/// The Linux error numbers `EMFILE` and `ENFILE`, each with the limit that was reached.
const FD_LIMIT_ERRORS: [(i32, &str); 2] = [
    (24, "its limit of open files (LimitNOFILE)"),
    (23, "the host's limit of open files (fs.file-max)"),
];

/// Replaces the advice in a node's error message if the node ran out of file descriptors.
pub(super) fn rewrite_advice(error: &str) -> String {
    for (errno, limit) in FD_LIMIT_ERRORS {
        if let Some(error) = up_to_os_error(error, errno) {
            return format!(
                "{error}; the node ran out of file descriptors: raise {limit}, and restart it"
            );
        }
    }
    error.to_owned()
}
