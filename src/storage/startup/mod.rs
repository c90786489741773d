//! Startup recovery: reads the data directory, completes operations that a crash interrupted, and
//! starts a new segment.
//!
//! Everything is read and verified before anything is modified. If a crash interrupts a
//! modification, the next startup repeats it.
//!
//! The identity file and the hard state file each hold two copies of their record. Besides the term
//! and vote, the hard state has the boot count and the *floor* up to which the log is known to be
//! durable. A log that lacks its snapshot's last entry is *reset*: it starts again after that
//! entry.

mod consistency;
pub(super) mod log_recovery;
pub(super) mod recovered;
pub(super) mod report;

use std::cell::RefCell;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use raft_model::{Boot, BootstrapEntry, Configuration, HardState, Index, LogId, LogTime};

use self::consistency::{check_cluster, find_interrupted_restore, find_lost_commit};
pub(super) use self::consistency::{check_owner, check_snapshot_coverage, log_cluster};
use self::log_recovery::{ScannedLog, ScannedSegment, read_log_at_startup};
use self::recovered::RecoveredParts;
use self::report::build_report;
use super::directory::layout::{
    DirectoryLayout, LOST_AND_FOUND, PARTIAL_SUFFIX, PROGRESS_FILE, SNAPSHOT_SUFFIX,
    parse_segment_name,
};
use super::disk::durable::remove_durably;
use super::disk::ignore_not_found;
use super::log::map::LogMap;
use super::log::open_segment::OpenSegment;
use super::log::reader::EntryReader;
use super::log::segment::{FIRST_BLOCK_OFFSET, SegmentSpec};
use super::metadata::hard_state::{
    self, DurableFloor, HardStateFile, HardStateRecord, LoadedHardState,
};
use super::metadata::identity::{self, DirectoryIdentity, LoadedIdentity};
use super::metadata::lineage::load_provenance;
use super::snapshot::{self, SnapshotListing, SnapshotPreload, SnapshotSelection};
use super::threads::shared::{SharedStorage, SharedStorageParts};
use super::{
    AccessMode, Disk, DiskFile, EmptyDirectory, ErrorClass, OpenOptions, OpenOutcome,
    RecoveryReport, SnapshotSink, StorageError,
};

/// See [`super::StorageDirectory::open`].
pub(super) fn open<D: Disk>(
    disk: D,
    path: &Path,
    options: OpenOptions,
    make_sink: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
) -> Result<OpenOutcome<D>, StorageError> {
    let layout = DirectoryLayout::new(path);
    disk.create_directory(path).map_err(StorageError::disk("create the directory", path))?;
    let lock = lock_directory(&disk, &layout)?;
    let identity_file = prepare_directory(&disk, &layout, &options)?;
    let hard_state_file = hard_state::read(&disk, &layout, AccessMode::ReadDirect)?;
    check_owner(&layout, &identity_file.identity, &hard_state_file.record.identity)?;
    let snapshots = snapshot::list(&disk, &layout, AccessMode::ReadDirect)?;
    // The newest snapshot is loaded in steps between the reads of the log.
    let preload = RefCell::new(SnapshotPreload::start(&disk, &layout, &snapshots, make_sink)?);
    let load_step = || preload.borrow_mut().step();
    let log = read_log_at_startup(
        &disk,
        &layout,
        AccessMode::ReadDirect,
        &hard_state_file.record,
        &load_step,
    )?;
    if let Some(corruption) = log.corruption {
        return Err(corruption.into());
    }
    check_cluster(&layout, &identity_file.identity, &hard_state_file.record, &log)?;
    let restored_cluster = find_interrupted_restore(&disk, &layout, &snapshots, &log)?;
    let cluster = log_cluster(&log).or(restored_cluster);
    let preload = preload.into_inner();
    let selection =
        snapshot::select(&disk, &layout, &snapshots, preload, cluster, &log.map, make_sink)?;
    check_snapshot_coverage(&layout, &selection, &log)?;
    let lost_commit = find_lost_commit(&disk, &layout, &hard_state_file.record, &selection, &log)?;
    let parts = SharedStorageParts {
        disk,
        layout,
        lock,
        segment_bytes: options
            .segment_bytes
            .next_multiple_of(FIRST_BLOCK_OFFSET)
            .max(2 * FIRST_BLOCK_OFFSET),
        min_free_bytes: options.min_free_bytes,
        sync: options.sync,
        maps_all_appends: options.maps_all_appends,
        seed: options.seed,
    };
    finish_recovery(
        parts,
        VerifiedDirectory {
            identity_file,
            hard_state_file,
            log,
            snapshots,
            selection,
            lost_commit,
        },
    )
}

pub(super) fn lock_directory<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
) -> Result<D::Lock, StorageError> {
    disk.lock(&layout.lock).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => StorageError::InUse { path: layout.root.clone() },
        _ => StorageError::disk("lock", &layout.lock)(source),
    })
}

/// The contents of a directory that has passed all startup checks.
struct VerifiedDirectory {
    identity_file: LoadedIdentity,
    hard_state_file: LoadedHardState,
    log: ScannedLog,
    snapshots: SnapshotListing,
    selection: SnapshotSelection,
    /// A committed entry that the log has lost.
    lost_commit: Option<LogId>,
}

/// Formats an empty directory, and makes an existing one durable.
fn prepare_directory<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    options: &OpenOptions,
) -> Result<LoadedIdentity, StorageError> {
    let root_names = disk.list(&layout.root).map_err(StorageError::disk("list", &layout.root))?;
    if !root_names.iter().any(|name| name == "identity") {
        format_directory(disk, layout, options, &root_names)?;
    }
    sync_all_files(disk, layout)?;
    let identity_file = identity::read(disk, layout, AccessMode::ReadDirect)?;
    let identity_file =
        identity_file.ok_or_else(|| StorageError::NoDirectory { path: layout.root.clone() })?;
    if identity_file.identity.node != options.node {
        return Err(StorageError::WrongNode {
            path: layout.root.clone(),
            found: identity_file.identity.node,
            incarnation: identity_file.identity.incarnation,
            expected: options.node,
        });
    }
    Ok(identity_file)
}

/// Syncs everything that a killed process may have left only in the page cache, so that later reads
/// return what is on disk.
pub(super) fn sync_all_files<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
) -> Result<(), StorageError> {
    // Treat a deleted subdirectory like deleted files: as corruption that can be repaired from
    // other nodes.
    create_subdirectories(disk, layout)?;
    let mut files = vec![layout.identity.clone(), layout.hard_state.clone()];
    let names = disk.list(&layout.log).map_err(StorageError::disk("list", &layout.log))?;
    let segments = names.iter().filter(|name| parse_segment_name(name).is_some());
    files.extend(segments.map(|name| layout.log.join(name)));
    let names = snapshot_names(disk, layout)?;
    files.extend(names.iter().map(|name| layout.snapshots.join(name)));
    for path in &files {
        let file = match disk.open(path, AccessMode::Write) {
            Ok(file) => file,
            // If the file is missing, the function that reads it decides what that means.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(source) => return Err(StorageError::disk("open", path)(source)),
        };
        file.sync().map_err(StorageError::disk("sync", path))?;
        file.drop_cache().map_err(StorageError::disk("drop the cache of", path))?;
    }
    for directory in [&layout.log, &layout.snapshots, &layout.root] {
        disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))?;
    }
    Ok(())
}

fn create_subdirectories<D: Disk>(disk: &D, layout: &DirectoryLayout) -> Result<(), StorageError> {
    for directory in [&layout.log, &layout.snapshots] {
        disk.create_directory(directory)
            .map_err(StorageError::disk("create the directory", directory))?;
    }
    Ok(())
}

/// Lists the complete and partially received snapshot files that recovery may use.
fn snapshot_names<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
) -> Result<Vec<String>, StorageError> {
    let directory = &layout.snapshots;
    let names =
        ignore_not_found(disk.list(directory)).map_err(StorageError::disk("list", directory))?;
    let mut names = names.unwrap_or_default();
    names.retain(|name| {
        name == PROGRESS_FILE || name.ends_with(SNAPSHOT_SUFFIX) || name.ends_with(PARTIAL_SUFFIX)
    });
    Ok(names)
}

/// Formats a directory for this node. The identity is written last, because the directory isn't
/// considered formatted without it.
fn format_directory<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    options: &OpenOptions,
    root_names: &[String],
) -> Result<(), StorageError> {
    // A directory with quarantined data belongs to a node, whatever else it contains.
    let was_used = root_names.iter().any(|name| layout.root.join(name) == layout.quarantine);
    if let Some(name) =
        root_names.iter().find(|name| !was_used && !DirectoryLayout::is_known_name(name))
    {
        let (path, name) = (layout.root.clone(), name.clone());
        return Err(StorageError::ForeignFile { path, name });
    }
    let missing_identity =
        |evidence| layout.corruption(&layout.identity, 0, format!("it is missing, but {evidence}"));
    let log_names = ignore_not_found(disk.list(&layout.log))
        .map_err(StorageError::disk("list", &layout.log))?;
    let is_log_file =
        |name: &String| !DirectoryLayout::is_temp_name(name) && name != LOST_AND_FOUND;
    if log_names.iter().flatten().any(is_log_file) {
        return Err(missing_identity("there is a log").into());
    }
    if !snapshot_names(disk, layout)?.is_empty() {
        return Err(missing_identity("there is a snapshot").into());
    }
    if root_names.iter().any(|name| name == "hardstate") {
        match hard_state::read(disk, layout, AccessMode::Read) {
            Ok(loaded) if loaded.record.boot == Boot(0) => {}
            // After an I/O error, the file may still be intact.
            Err(error) if error.class() == ErrorClass::Disk => return Err(error),
            _ => {
                return Err(
                    missing_identity("the hard state belongs to a node that has run").into()
                );
            }
        }
    }
    let identity =
        DirectoryIdentity { node: options.node, incarnation: options.incarnation, cluster: None };
    create_subdirectories(disk, layout)?;
    hard_state::create(disk, layout, &HardStateRecord::new(identity))?;
    identity::write(disk, layout, &identity)
}

/// Finishes what a crash has interrupted, and starts a new segment.
fn finish_recovery<D: Disk>(
    parts: SharedStorageParts<D>,
    verified: VerifiedDirectory,
) -> Result<OpenOutcome<D>, StorageError> {
    let mut report = build_report(&verified);
    let VerifiedDirectory {
        identity_file,
        hard_state_file: loaded_hard_state,
        log,
        snapshots,
        selection,
        lost_commit,
    } = verified;
    let mut hard_state = HardStateFile::open(&parts.disk, &parts.layout, &loaded_hard_state)?;
    remove_temp_files(&parts.disk, &parts.layout, &log.temp_files)?;
    selection.clean_up(&parts.disk, &parts.layout, &snapshots)?;
    let boot = loaded_hard_state.record.boot.next();
    let Some(last) = log.segments.last() else {
        return finish_without_log(parts, &identity_file, selection, report, hard_state, boot);
    };
    let identity = last.header.identity;
    if identity != hard_state.record().identity {
        hard_state.update(|record| record.identity = identity)?;
    }
    if identity != identity_file.identity || identity_file.valid_copies != [true, true] {
        identity::write(&parts.disk, &parts.layout, &identity)?;
    }
    raise_term(&mut hard_state, &selection, &mut report)?;
    let last_segment = last.clone();
    let last_time = last_entry_time(&parts.disk, &parts.layout, &log, &selection)?;
    let configurations = collect_configurations(&log, &selection);
    let bootstrap = find_bootstrap_entry(&log, &selection);
    let ScannedLog { map, obsolete_segments, surplus_segments, permissions, .. } = log;
    let shared = SharedStorage::new(parts, map);
    let snapshot_last = selection.loaded.as_ref().map(|loaded| loaded.id.last);
    let reset_base = snapshot_last.filter(|last| !shared.log_map().contains(*last));
    if let Some(base) = reset_base {
        report.notes.push(format!("the log was reset after the snapshot up to {base}"));
    }
    // Free disk space before anything tries to allocate it.
    remove_obsolete_segments(&shared, [obsolete_segments, surplus_segments].concat())?;
    let open_segment =
        start_or_reopen_segment(&shared, &last_segment, reset_base, boot, &mut report)?;
    hard_state.update(|record| {
        record.boot = boot;
        // The node is about to serve this commit index, which the last process may not have synced.
        record.provenance = load_provenance(&shared.disk, &shared.layout, record);
        record.provenance.record_lost_commit(lost_commit.unwrap_or(LogId::ORIGIN));
        // The provenance forgets a commit that the log lacks.
        let stop_index = &mut record.last_stop.commit_index;
        *stop_index = record.provenance.committed.index.max(*stop_index);
        record.floor =
            DurableFloor { ordinal: open_segment.header.ordinal, offset: open_segment.end() };
        record.clean_shutdown = false;
    })?;
    if open_segment.header.ordinal != last_segment.header.ordinal {
        trim_segment(&shared, &last_segment)?;
    }
    // If the log was reset, the new segment has made all earlier ones obsolete.
    remove_obsolete_segments(&shared, Vec::new())?;
    selection.remove_obsolete(&shared.disk, &shared.layout)?;
    let partial_snapshot = selection.resumable_transfer(&snapshots);
    let SnapshotSelection { loaded: snapshot, retained: snapshots, older_snapshot_time, .. } =
        selection;
    let parts = RecoveredParts {
        shared,
        hard_state,
        open_segment,
        bootstrap,
        last_time,
        configurations,
        permissions,
        snapshot,
        snapshots,
        older_snapshot_time,
        partial_snapshot,
        report,
    };
    Ok(OpenOutcome::Recovered(Box::new(parts.assemble()?)))
}

/// Finishes the recovery of a directory that has no log segments. If a restore has left a snapshot,
/// creates the log after it.
fn finish_without_log<D: Disk>(
    parts: SharedStorageParts<D>,
    identity_file: &LoadedIdentity,
    selection: SnapshotSelection,
    report: RecoveryReport,
    mut hard_state: HardStateFile<D>,
    boot: Boot,
) -> Result<OpenOutcome<D>, StorageError> {
    if identity_file.valid_copies != [true, true] {
        identity::write(&parts.disk, &parts.layout, &identity_file.identity)?;
    }
    hard_state.update(|record| {
        record.boot = boot;
        record.clean_shutdown = false;
    })?;
    let shared = SharedStorage::new(parts, LogMap::new(LogId::ORIGIN));
    let empty = EmptyDirectory { shared, hard_state, report };
    match selection.loaded {
        None => Ok(OpenOutcome::Empty(Box::new(empty))),
        Some(loaded) => Ok(OpenOutcome::Recovered(Box::new(empty.create_log_after(loaded)?))),
    }
}

/// Raises the term to the snapshot's. A received snapshot may have become durable before its term
/// did, in which case no vote was cast in that term.
fn raise_term<D: Disk>(
    hard_state: &mut HardStateFile<D>,
    selection: &SnapshotSelection,
    report: &mut RecoveryReport,
) -> Result<(), StorageError> {
    let old_term = hard_state.record().hard_state.term;
    let Some(term) = selection.loaded.as_ref().map(|loaded| loaded.id.last.term) else {
        return Ok(());
    };
    if term <= old_term {
        return Ok(());
    }
    report.notes.push(format!("the term was raised from {old_term} to {term}, the snapshot's"));
    hard_state
        .update(|record| record.hard_state = HardState { term, vote: None, ..record.hard_state })
}

/// The configuration as of the snapshot, and all later ones in the log.
fn collect_configurations(
    log: &ScannedLog,
    selection: &SnapshotSelection,
) -> Vec<(Index, Configuration)> {
    let Some(loaded) = &selection.loaded else { return log.configurations.clone() };
    let mut configurations = vec![loaded.head.configuration.clone()];
    if log.map.contains(loaded.id.last) {
        let later = log.configurations.iter();
        configurations.extend(later.filter(|(index, _)| *index > loaded.id.last.index).cloned());
    }
    configurations
}

/// The bootstrap entry, from the log or from the snapshot.
fn find_bootstrap_entry(log: &ScannedLog, selection: &SnapshotSelection) -> BootstrapEntry {
    let from_snapshot = || selection.loaded.as_ref().map(|loaded| loaded.head.founding.clone());
    let entry = log.bootstrap.clone().or_else(from_snapshot);
    entry.expect("a verified log starts with the bootstrap entry or after a snapshot")
}

fn remove_temp_files<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    log_temp_files: &[String],
) -> Result<(), StorageError> {
    remove_temp_files_in(disk, &layout.root)?;
    for path in log_temp_files.iter().map(|name| layout.log.join(name)) {
        disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
    }
    Ok(())
}

pub(super) fn remove_temp_files_in<D: Disk>(
    disk: &D,
    directory: &Path,
) -> Result<(), StorageError> {
    let names = disk.list(directory).map_err(StorageError::disk("list", directory))?;
    for name in names.iter().filter(|name| DirectoryLayout::is_temp_name(name)) {
        let path = directory.join(name);
        disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
    }
    Ok(())
}

/// The log time of the last entry, or that of the snapshot if the log starts after it.
fn last_entry_time<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    log: &ScannedLog,
    selection: &SnapshotSelection,
) -> Result<LogTime, StorageError> {
    let last = log.map.last().index;
    if let Some(loaded) = &selection.loaded
        && (last == loaded.id.last.index || !log.map.contains(loaded.id.last))
    {
        return Ok(loaded.head.time);
    }
    if let Some(time) = log.last_time {
        return Ok(time);
    }
    let mut time = LogTime(0);
    for extent in log.map.extents_from(last, last, 1) {
        let header =
            log.map.segment_header(extent.ordinal).expect("an extent lies in a segment of the map");
        let _ = EntryReader::new().read(disk, layout, &header, &extent, &mut |entry| {
            time = entry.time();
            ControlFlow::Continue(())
        })?;
    }
    Ok(time)
}

/// Starts a new segment. If the disk is full and the log needs no reset, reopens the last segment.
fn start_or_reopen_segment<D: Disk>(
    shared: &SharedStorage<D>,
    last_segment: &ScannedSegment,
    reset_base: Option<LogId>,
    boot: Boot,
    report: &mut RecoveryReport,
) -> Result<OpenSegment<D>, StorageError> {
    match start_segment(shared, last_segment, reset_base, boot) {
        // Voting needs no disk space, so the node starts without a new segment.
        Err(error) if error.class() == ErrorClass::NoSpace && reset_base.is_none() => {
            report.is_log_full = true;
            report.notes.push(format!("the log accepts no entries until space is freed: {error}"));
            OpenSegment::reopen_as_full(shared, last_segment)
        }
        result => result,
    }
}

/// Starts the segment that this run writes to. It replaces the last segment if that has no blocks.
/// With `reset_base`, the log is reset to start after that entry instead.
fn start_segment<D: Disk>(
    shared: &SharedStorage<D>,
    last_segment: &ScannedSegment,
    reset_base: Option<LogId>,
    boot: Boot,
) -> Result<OpenSegment<D>, StorageError> {
    let spare = shared.create_first_spare(0)?;
    let replaces_last = last_segment.block_count == 0 && reset_base.is_none();
    let last_header = &last_segment.header;
    let ordinal = if replaces_last { last_header.ordinal } else { last_header.ordinal + 1 };
    let last = shared.log_map().last();
    let spec = SegmentSpec {
        identity: last_header.identity,
        ordinal,
        prev: reset_base.unwrap_or(last),
        reset: reset_base.is_some() || (replaces_last && last_header.reset),
        boot,
    };
    OpenSegment::create(shared, spare, spec, None)
}

/// Releases the preallocated space after the last block of the previous segment.
fn trim_segment<D: Disk>(
    shared: &SharedStorage<D>,
    last_segment: &ScannedSegment,
) -> Result<(), StorageError> {
    if last_segment.file_bytes <= last_segment.end {
        return Ok(());
    }
    let path = shared.layout.log.join(&last_segment.name);
    let file =
        shared.disk.open(&path, AccessMode::Write).map_err(StorageError::disk("open", &path))?;
    file.cut(last_segment.end).map_err(StorageError::disk("truncate", &path))?;
    file.sync().map_err(StorageError::disk("sync", &path))
}

/// Removes the segments that are no longer part of the log, oldest first: those named in
/// `obsolete`, and then those that `shared` has recorded.
fn remove_obsolete_segments<D: Disk>(
    shared: &SharedStorage<D>,
    obsolete: Vec<String>,
) -> Result<(), StorageError> {
    let listed_paths = obsolete.into_iter().map(|name| shared.layout.log.join(name));
    let paths: Vec<_> = listed_paths.chain(shared.obsolete_segments().drain(..)).collect();
    paths.iter().try_for_each(|path| remove_durably(&shared.disk, path))
}
