//! Loads the store from a snapshot file, and goes through its keys.

use std::path::Path;

use bytes::BytesMut;
use raft_commands::redis::typed_scan::{Detail, Resume, TypedPage, TypedRecord, TypedScan};
use raft_state::kv::{LoadError, Loader, Machine, Scan, State};
use raft_state::machine::own;
use raft_storage::{RealDisk, Refusal, SnapshotFile};

use crate::codes::Code;
use crate::error::CliError;
use crate::progress::Progress;

const PAGE_BYTES: u32 = 1 << 20;

/// Reads the head and the foot.
pub(super) fn open(path: &Path) -> Result<SnapshotFile<RealDisk>, CliError> {
    SnapshotFile::open(&RealDisk, path)?.map_err(|fault| damaged(path, &fault))
}

pub(in crate::commands) fn load(path: &Path) -> Result<Machine, CliError> {
    let file = open(path)?;
    let (_, content_bytes) = file.contents();
    let mut progress = Progress::bytes(content_bytes);
    let mut loader = Loader::new();
    let mut loaded_bytes = 0;
    let mut failure = None;
    let read = file.read(&mut |payload| {
        failure = match own::split_name(payload) {
            Ok((Some(machine), _)) if loaded_bytes == 0 => Some(not_the_store(machine)),
            _ => loader.take(payload).err().map(|error| unloadable(path, &error)),
        };
        loaded_bytes += payload.len() as u64;
        progress.set(loaded_bytes);
        failure.as_ref().map_or(Ok(()), |failure| Err(Refusal::Unreadable(failure.summary())))
    })?;
    read.map_err(|fault| failure.unwrap_or_else(|| damaged(path, &fault)))?;
    loader.finish().map_err(|error| unloadable(path, &error))
}

/// Calls `each` for the keys of a scan, in order.
pub(in crate::commands) fn each_record(
    state: &State,
    scan: Scan<'_>,
    detail: Detail,
    mut each: impl FnMut(&TypedRecord) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut next_query = Some(TypedScan { scan, detail, resume: Resume::default() }.encode());
    while let Some(query) = next_query {
        let scan = TypedScan::decode(&query).expect("it was just encoded");
        let mut page = BytesMut::new();
        next_query = scan.put_page(state, PAGE_BYTES, &mut page);
        let page = TypedPage::decode(&page.freeze()).expect("it was just encoded");
        page.records.iter().try_for_each(&mut each)?;
    }
    Ok(())
}

pub(in crate::commands) fn not_the_store(machine: &str) -> CliError {
    CliError::usage(format!("this data belongs to {}", own::describe(Some(machine))))
        .hint("raft-ctl can replay and list only the key-value store")
}

fn unloadable(path: &Path, error: &LoadError) -> CliError {
    match error {
        LoadError::UnknownLayout { .. } | LoadError::NewerLevel { .. } => {
            CliError::usage(error.to_string()).hint("use the raft-ctl of that version")
        }
        _ => damaged(path, error),
    }
}

fn damaged(path: &Path, fault: &dyn std::error::Error) -> CliError {
    CliError::new(Code::Corrupt, format!("{}: {fault}", path.display()))
        .hint("use the snapshot of the same entry from another node; nothing was changed")
}
