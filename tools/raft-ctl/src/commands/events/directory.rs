//! Reads the event log from a node's data directory.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use raft_ctl_core::commands::log;
use raft_ctl_core::error::CliError;
use raft_storage::EVENT_FILES;

use super::{Event, MissingEvents};

/// Reads the events in a data directory. The inner error means that the directory has no event
/// files.
pub(super) fn read_events(directory: &Path) -> Result<Result<Vec<Event>, MissingEvents>, CliError> {
    let mut files = Vec::new();
    // Read the newer file first, because a running node may rotate it concurrently. In this order,
    // its events are read twice rather than lost.
    for name in EVENT_FILES.iter().rev() {
        let path = directory.join(name);
        match fs::read(&path) {
            Ok(bytes) => files.push(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(CliError::file_io(&path, "read", &error)),
        }
    }
    if files.is_empty() {
        // This fails if the path isn't a node's data directory.
        log::open_directory(directory)?;
        let reason = "its node was last run by a version that didn't record them".to_owned();
        let name = directory.display().to_string();
        return Ok(Err(MissingEvents { node: None, name, reason, is_port_closed: false }));
    }
    Ok(Ok(files.iter().rev().flat_map(|bytes| Event::parse_all(bytes)).collect()))
}
