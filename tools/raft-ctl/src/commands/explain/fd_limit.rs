//! Errors that come from a lack of file descriptors. Nodes of earlier versions blame their disk for them.

/// How the texts of `EMFILE` and `ENFILE` end, and the limit that each has reached.
const LIMITS: [(&str, &str); 2] = [
    ("(os error 24)", "its limit of open files (LimitNOFILE)"),
    ("(os error 23)", "the host's limit of open files (fs.file-max)"),
];

/// A node's error, with the right advice if it has run out of descriptors.
pub(super) fn correct_advice(error: &str) -> String {
    for (code, limit) in LIMITS {
        if let Some((prefix, _advice)) = error.split_once(code) {
            return format!(
                "{prefix}{code}; the node ran out of file descriptors: raise {limit}, and \
                 restart it"
            );
        }
    }
    error.to_owned()
}
