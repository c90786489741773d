//! Loads the store from a snapshot file, and iterates over its keys.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use raft_commands::redis::typed_scan::{ScanDetail, TypedRecord};
use raft_state::kv::{LoadError, Loader, Machine, Scan, State};
use raft_state::machine::custom;
use raft_storage::{FileFormat, PayloadError, RealDisk, SnapshotFile};

use crate::codes::ErrorCode;
use crate::commands::scanner::local_pages;
use crate::error::CliError;
use crate::progress::Progress;

/// Opens a snapshot file, reading only its header and footer.
pub(super) fn open_snapshot(path: &Path) -> Result<SnapshotFile<RealDisk>, CliError> {
    reject_other_input(path)?;
    SnapshotFile::open(&RealDisk, path)?.map_err(|error| corruption_error(path, &error))
}

/// Rejects what would look like a corrupt snapshot: a pipe, whose size is 0, and a file of another
/// format.
pub(super) fn reject_other_input(path: &Path) -> Result<(), CliError> {
    let is_pipe = path.metadata().map_or(path == Path::new("-"), |file| file.file_type().is_fifo());
    if is_pipe {
        let message = "a snapshot can't be read from a pipe, because it is read from both ends";
        return Err(CliError::new(ErrorCode::LocalIo, message).hint("save it to a file first"));
    }
    match FileFormat::of_file(&RealDisk, path) {
        None | Some(FileFormat::Snapshot) => Ok(()),
        Some(format) => {
            let message = format!("{} isn't a snapshot: it is {format}", path.display());
            Err(CliError::usage(message).hint(format.advice()))
        }
    }
}

pub(in crate::commands) fn load_store(path: &Path) -> Result<Machine, CliError> {
    let file = open_snapshot(path)?;
    let (_, content_bytes) = file.chunk_stats();
    let mut progress = Progress::bytes(content_bytes);
    let mut loader = Loader::new();
    let mut loaded_bytes = 0;
    let mut last_error = None;
    let result = file.read(&mut |payload| {
        last_error = match custom::split_machine_name(payload) {
            // The snapshot of a custom state machine starts with that state machine's name.
            Ok((Some(machine_name), _)) if loaded_bytes == 0 => {
                Some(custom_machine_error(machine_name))
            }
            _ => loader.feed(payload).err().map(|error| load_error(path, &error)),
        };
        loaded_bytes += payload.len() as u64;
        progress.set_position(loaded_bytes);
        last_error
            .as_ref()
            .map_or(Ok(()), |last_error| Err(PayloadError::Incompatible(last_error.summary())))
    })?;
    result
        .map_err(|corruption| last_error.unwrap_or_else(|| corruption_error(path, &corruption)))?;
    loader.finish().map_err(|error| load_error(path, &error))
}

/// Calls `visit` for each record of a scan, in key order.
pub(in crate::commands) fn for_each_record(
    state: &State,
    scan: Scan<'_>,
    detail: ScanDetail,
    mut visit: impl FnMut(&TypedRecord) -> Result<(), CliError>,
) -> Result<(), CliError> {
    local_pages(state, scan, detail)
        .try_for_each(|page| page.records.iter().try_for_each(&mut visit))
}

pub(in crate::commands) fn custom_machine_error(machine_name: &str) -> CliError {
    CliError::usage(format!(
        "this data belongs to {}",
        custom::describe_machine(Some(machine_name))
    ))
    .hint("raft-ctl can replay and list only the key-value store")
}

fn load_error(path: &Path, error: &LoadError) -> CliError {
    match error {
        LoadError::UnknownLayout { .. } | LoadError::NewerLevel { .. } => {
            CliError::usage(error.to_string()).hint("use the raft-ctl of that version")
        }
        _ => corruption_error(path, error),
    }
}

fn corruption_error(path: &Path, error: &dyn std::error::Error) -> CliError {
    CliError::new(ErrorCode::Corrupt, format!("{}: {error}", path.display()))
        .hint("use the snapshot of the same entry from another node; nothing was changed")
}
