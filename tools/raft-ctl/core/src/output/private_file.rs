//! Keeps a backup or a token private if the shell has redirected it to a file.

use std::io;

use rustix::fs::{FileType, Mode, fchmod, fstat};

/// If standard output is an empty file, takes away the access of all but its owner. Call this before
/// printing anything.
pub fn make_stdout_private() {
    let Ok(file) = fstat(io::stdout()) else { return };
    // Root may have prepared the file for a service's group.
    let allowed_mode = if file.st_uid == 0 && file.st_gid != 0 { 0o740 } else { 0o700 };
    let mode = Mode::from_raw_mode(file.st_mode);
    let private_mode = mode & Mode::from_raw_mode(allowed_mode);
    if FileType::from_raw_mode(file.st_mode).is_file()
        && file.st_size == 0
        && private_mode != mode
        && let Err(error) = fchmod(io::stdout(), private_mode)
    {
        log::warn!("others may read the output file, and its mode can't be changed: {error}");
    }
}
