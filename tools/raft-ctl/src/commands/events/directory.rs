//! The events in the data directory of a node.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use raft_ctl_core::commands::log;
use raft_ctl_core::error::CliError;
use raft_storage::EVENT_FILES;

use super::{Event, MissingEvents};

/// Reads the events in a data directory, or says why there are none.
pub(super) fn read_events(directory: &Path) -> Result<Result<Vec<Event>, MissingEvents>, CliError> {
    let mut files = Vec::new();
    // The newer file comes first: while this reads, a running node may rename it to the older one.
    // Then its events are found twice, not lost.
    for name in EVENT_FILES.iter().rev() {
        let path = directory.join(name);
        match fs::read(&path) {
            Ok(bytes) => files.push(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(CliError::file_io(&path, "read", &error)),
        }
    }
    if files.is_empty() {
        // This fails if it isn't the directory of a node.
        log::open_directory(directory)?;
        let reason = "its node was last run by a version that didn't record them".to_owned();
        let name = directory.display().to_string();
        return Ok(Err(MissingEvents { node: None, name, reason, is_port_closed: false }));
    }
    Ok(Ok(files.iter().rev().flat_map(|bytes| Event::parse_all(bytes)).collect()))
}
