//! Corrects error messages about file descriptor exhaustion, which earlier node versions blame on
//! the disk.

/// The message suffixes of `EMFILE` and `ENFILE`, each with the limit that was reached.
const FD_LIMIT_ERRORS: [(&str, &str); 2] = [
    ("(os error 24)", "its limit of open files (LimitNOFILE)"),
    ("(os error 23)", "the host's limit of open files (fs.file-max)"),
];

/// Replaces the advice in a node's error message if the node ran out of file descriptors.
pub(super) fn rewrite_advice(error: &str) -> String {
    for (errno_text, limit) in FD_LIMIT_ERRORS {
        if let Some((prefix, _advice)) = error.split_once(errno_text) {
            return format!(
                "{prefix}{errno_text}; the node ran out of file descriptors: raise {limit}, and \
                 restart it"
            );
        }
    }
    error.to_owned()
}
