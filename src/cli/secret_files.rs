//! The part of `--check-config` that concerns the token and password files of this host's gate and
//! clients. A node doesn't read them, so their problems are only warnings.

use std::env;
use std::path::PathBuf;

use log::Level;
use raft_ops::config::LoadedConfig;
use raft_ops::daemon::LineQueue;
use raft_ops::secrets::check_file_mode;

/// Warns about each such file that other users may read.
pub(super) fn warn_if_exposed(loaded: &LoadedConfig, output: &LineQueue) {
    let files = [
        (env::var_os("RAFT_TOKEN_FILE").map(PathBuf::from), "token"),
        (loaded.gate().sentinel_password_file.clone(), "password"),
    ];
    for (path, secret) in files {
        if let Some(path) = path
            && let Ok(metadata) = path.metadata()
            && let Err(problem) = check_file_mode(&path, &metadata, secret)
        {
            let warning = format!("warning: {}: {problem}\n", path.display());
            output.print_with_level(Level::Warn, &warning);
        }
    }
}
