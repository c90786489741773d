//! Starts a node's storage: reads the directory, finishes what a crash interrupted, and begins a
//! new segment.
//!
//! Everything is read and checked before anything is changed. If a crash interrupts one of the
//! changes, the next start makes it again.

use std::cell::RefCell;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use raft_model::{
    Boot, BootstrapEntry, ClusterId, Configuration, Epoch, HardState, Index, LogId, LogTime,
};

use super::disk::if_found;
use super::hard_state::{self, Floor, HardStateFile, Record, RecordFound};
use super::identity::{self, Identity, IdentityFound};
use super::layout::{
    LOST_AND_FOUND, Layout, RECEIPT, RECEIVED, SNAPSHOT, UNFINISHED, parse_segment_name,
};
use super::log_map::LogMap;
use super::open_segment::OpenSegment;
use super::reader::EntryReader;
use super::recover::{LogFound, SegmentRead, read_log_while};
use super::recovered::RecoveredParts;
use super::segment::{FIRST_BLOCK, NewSegment};
use super::shared::{Shared, SharedParts};
use super::snapshot::{self, Chosen, Newest, SnapshotsFound};
use super::{
    Access, Corruption, Disk, DiskFile, ErrorClass, OpenOptions, Opened, RecoveryReport,
    SnapshotSink, StorageError, Unformed,
};

/// See [`super::Directory::open`].
pub(super) fn open<D: Disk>(
    disk: D,
    path: &Path,
    options: OpenOptions,
    sinks: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
) -> Result<Opened<D>, StorageError> {
    let layout = Layout::new(path);
    disk.create_directory(path).map_err(StorageError::disk("create the directory", path))?;
    let lock = lock(&disk, &layout)?;
    let found = prepare(&disk, &layout, &options)?;
    let record = hard_state::read(&disk, &layout, Access::ReadDevice)?;
    check_owner(&layout, &found.identity, &record.record.identity)?;
    let snapshots = snapshot::find(&disk, &layout, Access::ReadDevice)?;
    let newest = RefCell::new(Newest::begin(&disk, &layout, &snapshots, sinks)?);
    let load_on = || newest.borrow_mut().step();
    let log = read_log_while(&disk, &layout, Access::ReadDevice, &record.record, &load_on)?;
    if let Some(damage) = log.damage {
        return Err(damage.into());
    }
    check_cluster(&layout, &found.identity, &record.record, &log)?;
    let restored = find_restored(&disk, &layout, &snapshots, &log)?;
    let cluster = cluster_of(&log).or(restored);
    let newest = newest.into_inner();
    let chosen = snapshot::choose(&disk, &layout, &snapshots, newest, cluster, &log.map, sinks)?;
    check_reach(&layout, &chosen, &log)?;
    let parts = SharedParts {
        disk,
        layout,
        lock,
        segment_bytes: options.segment_bytes.next_multiple_of(FIRST_BLOCK).max(2 * FIRST_BLOCK),
        min_free_bytes: options.min_free_bytes,
        sync: options.sync,
        seed: options.seed,
    };
    finish(parts, Checked { found, record, log, snapshots, chosen })
}

pub(super) fn lock<D: Disk>(disk: &D, layout: &Layout) -> Result<D::Lock, StorageError> {
    disk.lock(&layout.lock).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => StorageError::InUse { path: layout.root.clone() },
        _ => StorageError::disk("lock", &layout.lock)(source),
    })
}

/// What was read and is good enough to continue with.
struct Checked {
    found: IdentityFound,
    record: RecordFound,
    log: LogFound,
    snapshots: SnapshotsFound,
    chosen: Chosen,
}

/// Formats an empty directory, and makes an existing one durable.
fn prepare<D: Disk>(
    disk: &D,
    layout: &Layout,
    options: &OpenOptions,
) -> Result<IdentityFound, StorageError> {
    let root = disk.list(&layout.root).map_err(StorageError::disk("list", &layout.root))?;
    if !root.iter().any(|name| name == "identity") {
        format(disk, layout, options, &root)?;
    }
    make_durable(disk, layout)?;
    let found = identity::read(disk, layout, Access::ReadDevice)?;
    let found = found.ok_or_else(|| StorageError::NoDirectory { path: layout.root.clone() })?;
    if found.identity.node != options.node {
        return Err(StorageError::OtherNode {
            path: layout.root.clone(),
            found: found.identity.node,
            incarnation: found.identity.incarnation,
            expected: options.node,
        });
    }
    Ok(found)
}

/// Syncs everything that a killed process may have left in the cache only. So what is read next is
/// what the disk holds.
pub(super) fn make_durable<D: Disk>(disk: &D, layout: &Layout) -> Result<(), StorageError> {
    // A folder that was deleted is like one whose files were: damage, which the other nodes can repair.
    create_folders(disk, layout)?;
    let mut files = vec![layout.identity.clone(), layout.hard_state.clone()];
    let names = disk.list(&layout.log).map_err(StorageError::disk("list", &layout.log))?;
    let segments = names.iter().filter(|name| parse_segment_name(name).is_some());
    files.extend(segments.map(|name| layout.log.join(name)));
    let names = snapshot_names(disk, layout)?;
    files.extend(names.iter().map(|name| layout.snapshots.join(name)));
    for path in &files {
        let file = match disk.open(path, Access::Write) {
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

fn create_folders<D: Disk>(disk: &D, layout: &Layout) -> Result<(), StorageError> {
    for directory in [&layout.log, &layout.snapshots] {
        disk.create_directory(directory)
            .map_err(StorageError::disk("create the directory", directory))?;
    }
    Ok(())
}

/// The snapshots, finished or being received, that a start may continue with.
fn snapshot_names<D: Disk>(disk: &D, layout: &Layout) -> Result<Vec<String>, StorageError> {
    let directory = &layout.snapshots;
    let names = if_found(disk.list(directory)).map_err(StorageError::disk("list", directory))?;
    let mut names = names.unwrap_or_default();
    names.retain(|name| name == RECEIPT || name.ends_with(SNAPSHOT) || name.ends_with(RECEIVED));
    Ok(names)
}

/// Formats a directory for this node. The identity is written last: without it, nothing else in the
/// directory counts.
fn format<D: Disk>(
    disk: &D,
    layout: &Layout,
    options: &OpenOptions,
    root: &[String],
) -> Result<(), StorageError> {
    // A directory whose data was set aside is a node's, whatever else lies there.
    let was_used = root.iter().any(|name| layout.root.join(name) == layout.set_aside);
    if let Some(name) = root.iter().find(|name| !was_used && !Layout::is_own(name)) {
        let (path, name) = (layout.root.clone(), name.clone());
        return Err(StorageError::Foreign { path, name });
    }
    let lost = |what| layout.damage(&layout.identity, 0, format!("it is missing, but {what}"));
    let log = if_found(disk.list(&layout.log)).map_err(StorageError::disk("list", &layout.log))?;
    if log.iter().flatten().any(|name| !name.ends_with(UNFINISHED) && name != LOST_AND_FOUND) {
        return Err(lost("there is a log").into());
    }
    if !snapshot_names(disk, layout)?.is_empty() {
        return Err(lost("there is a snapshot").into());
    }
    if root.iter().any(|name| name == "hardstate") {
        match hard_state::read(disk, layout, Access::Read) {
            Ok(found) if found.record.boot == Boot(0) => {}
            // A file that can't be read now may still be good.
            Err(error) if error.class() == ErrorClass::Disk => return Err(error),
            _ => return Err(lost("the hard state belongs to a node that has run").into()),
        }
    }
    let identity = Identity { node: options.node, incarnation: options.incarnation, cluster: None };
    create_folders(disk, layout)?;
    hard_state::create(disk, layout, &Record::fresh(identity))?;
    identity::write(disk, layout, &identity)
}

pub(super) fn check_owner(
    layout: &Layout,
    identity: &Identity,
    of_hard_state: &Identity,
) -> Result<(), StorageError> {
    let owner = (identity.node, identity.incarnation);
    if owner == (of_hard_state.node, of_hard_state.incarnation) {
        return Ok(());
    }
    let node = of_hard_state.node;
    let what = format!("it belongs to node {node}, or to another incarnation than the identity");
    Err(layout.damage(&layout.hard_state, 0, what).into())
}

/// Checks that identity, hard state and log belong to the same cluster and epoch. They may differ
/// if a crash has interrupted one of these:
///
/// - a bootstrap: the log then holds the bootstrap entry and nothing else;
/// - a restore: the log is then empty and begins after the restored state;
/// - a change of epoch, which begins with the log.
fn check_cluster(
    layout: &Layout,
    identity: &Identity,
    record: &Record,
    log: &LogFound,
) -> Result<(), StorageError> {
    let of_log = cluster_of(log);
    if of_log == identity.cluster && of_log == record.identity.cluster {
        return Ok(());
    }
    if identity.cluster != of_log && (is_only_bootstrapped(log) || is_only_restored(identity, log))
    {
        return Ok(());
    }
    if let (Some(first), Some(second), Some(third)) =
        (identity.cluster, record.identity.cluster, of_log)
        && (first.0, second.0) == (second.0, third.0)
        && first.1 <= second.1
        && second.1 <= third.1
    {
        return Ok(());
    }
    let what = format!(
        "its cluster is {}, that of the hard state {}, that of the log {}",
        show(identity.cluster),
        show(record.identity.cluster),
        show(of_log)
    );
    Err(layout.damage(&layout.identity, 0, what).into())
}

fn show(cluster: Option<(ClusterId, Epoch)>) -> String {
    cluster.map_or("none".to_owned(), |(cluster, epoch)| format!("{cluster} (epoch {epoch})"))
}

pub(super) fn cluster_of(log: &LogFound) -> Option<(ClusterId, Epoch)> {
    log.segments.last().and_then(|segment| segment.head.identity.cluster)
}

fn is_only_bootstrapped(log: &LogFound) -> bool {
    let bootstrap = log.bootstrap.as_ref().map(BootstrapEntry::bootstrap);
    let (Some(bootstrap), Some((cluster, epoch))) = (bootstrap, cluster_of(log)) else {
        return false;
    };
    // A node that joined after a change of epoch has a bootstrap entry of an earlier epoch.
    bootstrap.cluster == cluster && bootstrap.epoch <= epoch && log.map.last().index == Index(1)
}

fn is_only_restored(identity: &Identity, log: &LogFound) -> bool {
    let base = log.map.base();
    let is_empty = log.segments.len() == 1 && log.map.last() == base;
    identity.cluster.is_none() && base != LogId::ORIGIN && is_empty
}

/// A node outside any cluster has no snapshot, except after an interrupted restore. This returns
/// the cluster that the node was being restored into.
fn find_restored<D: Disk>(
    disk: &D,
    layout: &Layout,
    snapshots: &SnapshotsFound,
    log: &LogFound,
) -> Result<Option<(ClusterId, Epoch)>, StorageError> {
    let Some(last) = snapshots.files.first().filter(|_| log.segments.is_empty()) else {
        return Ok(None);
    };
    if let Ok(file) = snapshot::open(disk, layout, *last, Access::ReadDevice)?
        && file.head().founding.bootstrap().restored.is_some()
    {
        return Ok(Some((file.head().cluster, file.head().epoch)));
    }
    let what = "there is a snapshot but no log, and the node is part of no cluster".to_owned();
    Err(layout.damage(&layout.snapshot(*last), 0, what).into())
}

/// Checks that the log begins at the origin, or at an entry that the loaded snapshot covers.
pub(super) fn check_reach(
    layout: &Layout,
    chosen: &Chosen,
    log: &LogFound,
) -> Result<(), StorageError> {
    let base = log.map.base();
    let Some(first) = log.segments.first() else { return Ok(()) };
    let damage = |what: String, last| {
        let damage = layout.damage(&layout.log.join(&first.name), 0, what);
        Err(Corruption { entries: Some((Index(1), last)), ..damage }.into())
    };
    if base == LogId::ORIGIN && log.bootstrap.is_none() {
        return damage("the bootstrap entry is missing".to_owned(), None);
    }
    let snapshot = chosen.loaded.as_ref().map(|loaded| loaded.id.last.index);
    if base.index > snapshot.unwrap_or(Index(0)) {
        let what = format!("the log begins after {base}, and no snapshot reaches that far");
        return damage(what, Some(base.index));
    }
    Ok(())
}

/// Finishes what a crash has interrupted, and begins a new segment.
fn finish<D: Disk>(parts: SharedParts<D>, checked: Checked) -> Result<Opened<D>, StorageError> {
    let Checked { found, record, log, snapshots, chosen } = checked;
    let mut report = report(&found, &record, &log, &snapshots, &chosen);
    let mut hard_state = HardStateFile::open(&parts.disk, &parts.layout, &record)?;
    remove_unfinished(&parts.disk, &parts.layout, &log.unfinished)?;
    chosen.clean_up(&parts.disk, &parts.layout, &snapshots)?;
    let boot = record.record.boot.next();
    let Some(last) = log.segments.last() else {
        if found.copies != [true, true] {
            identity::write(&parts.disk, &parts.layout, &found.identity)?;
        }
        hard_state.save(|record| {
            record.boot = boot;
            record.clean = false;
        })?;
        let shared = Shared::new(parts, LogMap::new(LogId::ORIGIN));
        let unformed = Unformed { shared, hard_state, report };
        return match chosen.loaded {
            None => Ok(Opened::Unformed(Box::new(unformed))),
            Some(loaded) => Ok(Opened::Formed(Box::new(unformed.continue_after(loaded)?))),
        };
    };
    let identity = last.head.identity;
    if identity != hard_state.record().identity {
        hard_state.save(|record| record.identity = identity)?;
    }
    if identity != found.identity || found.copies != [true, true] {
        identity::write(&parts.disk, &parts.layout, &identity)?;
    }
    raise_term(&mut hard_state, &chosen, &mut report)?;
    let left = last.clone();
    let last_time = last_time(&parts.disk, &parts.layout, &log, &chosen)?;
    let configurations = configurations(&log, &chosen);
    let bootstrap = bootstrap(&log, &chosen);
    let LogFound { map, void, permissions, .. } = log;
    let shared = Shared::new(parts, map);
    let loaded = chosen.loaded.as_ref().map(|loaded| loaded.id.last);
    let reset = loaded.filter(|last| !shared.map().holds(*last));
    if let Some(base) = reset {
        report.notes.push(format!("the log begins anew after the snapshot up to {base}"));
    }
    // This comes before everything that needs space.
    remove_void(&shared, void)?;
    let open = match fresh_segment(&shared, &left, reset, boot) {
        // Votes need no space, so the node starts without it.
        Err(error) if error.class() == ErrorClass::NoSpace && reset.is_none() => {
            report.notes.push(format!("the log takes no entries until there is room: {error}"));
            OpenSegment::full(&shared, &left)?
        }
        opened => opened?,
    };
    hard_state.save(|record| {
        record.boot = boot;
        record.floor = Floor { ordinal: open.head.ordinal, offset: open.end() };
        record.clean = false;
    })?;
    if open.head.ordinal != left.head.ordinal {
        release_rest(&shared, &left)?;
    }
    // If the log begins anew, the new segment has voided all others.
    remove_void(&shared, Vec::new())?;
    chosen.remove_surplus(&shared.disk, &shared.layout)?;
    let receipt = chosen.resumable(&snapshots);
    let Chosen { loaded: snapshot, kept: snapshots, older_time, .. } = chosen;
    let parts = RecoveredParts {
        shared,
        hard_state,
        open,
        bootstrap,
        last_time,
        configurations,
        permissions,
        snapshot,
        snapshots,
        older_time,
        receipt,
        report,
    };
    Ok(Opened::Formed(Box::new(parts.assemble()?)))
}

/// A received snapshot may have become durable before its term did. In that case no vote was given
/// in that term.
fn raise_term<D: Disk>(
    hard_state: &mut HardStateFile<D>,
    chosen: &Chosen,
    report: &mut RecoveryReport,
) -> Result<(), StorageError> {
    let before = hard_state.record().hard_state.term;
    let Some(term) = chosen.loaded.as_ref().map(|loaded| loaded.id.last.term) else {
        return Ok(());
    };
    if term <= before {
        return Ok(());
    }
    report.notes.push(format!("the term was raised from {before} to {term}, the snapshot's"));
    hard_state
        .save(|record| record.hard_state = HardState { term, vote: None, ..record.hard_state })
}

/// The configuration as of the snapshot, and all later ones in the log.
fn configurations(log: &LogFound, chosen: &Chosen) -> Vec<(Index, Configuration)> {
    let Some(loaded) = &chosen.loaded else { return log.configurations.clone() };
    let mut found = vec![loaded.head.configuration.clone()];
    if log.map.holds(loaded.id.last) {
        let later = log.configurations.iter();
        found.extend(later.filter(|(index, _)| *index > loaded.id.last.index).cloned());
    }
    found
}

/// The bootstrap entry, from the log or from the snapshot.
fn bootstrap(log: &LogFound, chosen: &Chosen) -> BootstrapEntry {
    let of_snapshot = || chosen.loaded.as_ref().map(|loaded| loaded.head.founding.clone());
    let found = log.bootstrap.clone().or_else(of_snapshot);
    found.expect("a log begins with it or after a snapshot, as was checked")
}

fn report(
    found: &IdentityFound,
    record: &RecordFound,
    log: &LogFound,
    snapshots: &SnapshotsFound,
    chosen: &Chosen,
) -> RecoveryReport {
    let mut notes = Vec::new();
    for (name, copies) in [("identity", found.copies), ("hard state", record.copies)] {
        for (copy, good) in copies.iter().enumerate() {
            if !good {
                let number = copy + 1;
                notes.push(format!("copy {number} of the {name} was bad and was rewritten"));
            }
        }
    }
    let made = chosen.loaded.as_ref().map(|loaded| (loaded.head.cluster, loaded.head.epoch));
    if let Some((cluster, epoch)) = cluster_of(log).or(made)
        && found.identity.cluster != Some((cluster, epoch))
    {
        notes.push(match found.identity.cluster {
            Some((before, _)) if before == cluster => {
                format!("an interrupted change to epoch {epoch} was finished")
            }
            _ => "an interrupted bootstrap was finished".to_owned(),
        });
    }
    for name in &log.unknown {
        notes.push(format!("log/{name} isn't a file of the log and was left alone"));
    }
    for name in &snapshots.unknown {
        notes.push(format!("snapshots/{name} isn't a snapshot and was left alone"));
    }
    notes.extend(chosen.notes());
    RecoveryReport {
        clean: record.record.clean,
        segments_read: log.segments.len(),
        entries: log.map.last().index.0 - log.map.base().index.0,
        bytes_read: log.bytes_read,
        snapshot: chosen.loaded.as_ref().map(|loaded| loaded.id),
        torn: log.torn.clone(),
        notes,
    }
}

fn remove_unfinished<D: Disk>(
    disk: &D,
    layout: &Layout,
    in_log: &[String],
) -> Result<(), StorageError> {
    remove_unfinished_in(disk, &layout.root)?;
    for path in in_log.iter().map(|name| layout.log.join(name)) {
        disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
    }
    Ok(())
}

/// Removes the temporary files in `directory`.
pub(super) fn remove_unfinished_in<D: Disk>(
    disk: &D,
    directory: &Path,
) -> Result<(), StorageError> {
    let names = disk.list(directory).map_err(StorageError::disk("list", directory))?;
    for name in names.iter().filter(|name| name.ends_with(UNFINISHED)) {
        let path = directory.join(name);
        disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
    }
    Ok(())
}

/// The log time of the last entry, or that of the snapshot if the log begins after it.
fn last_time<D: Disk>(
    disk: &D,
    layout: &Layout,
    log: &LogFound,
    chosen: &Chosen,
) -> Result<LogTime, StorageError> {
    let last = log.map.last().index;
    if let Some(loaded) = &chosen.loaded
        && (last == loaded.id.last.index || !log.map.holds(loaded.id.last))
    {
        return Ok(loaded.head.time);
    }
    if let Some(time) = log.last_time {
        return Ok(time);
    }
    let mut time = LogTime(0);
    for extent in log.map.extents_from(last, last, 1) {
        let head = log.map.head(extent.ordinal).expect("an extent lies in a segment of the map");
        let _ = EntryReader::new().read(disk, layout, &head, &extent, &mut |entry| {
            time = entry.time();
            ControlFlow::Continue(())
        })?;
    }
    Ok(time)
}

/// Begins the segment that this start writes to. It replaces a last segment without blocks.
fn fresh_segment<D: Disk>(
    shared: &Shared<D>,
    left: &SegmentRead,
    reset: Option<LogId>,
    boot: Boot,
) -> Result<OpenSegment<D>, StorageError> {
    let spare = shared.make_spare(shared.segment_bytes_for(0))?;
    let replaces = left.blocks == 0 && reset.is_none();
    let left = &left.head;
    let ordinal = if replaces { left.ordinal } else { left.ordinal + 1 };
    let last = shared.map().last();
    let new = NewSegment {
        identity: left.identity,
        ordinal,
        before: reset.unwrap_or(last),
        reset: reset.is_some() || (replaces && left.reset),
        boot,
    };
    OpenSegment::begin(shared, spare, new, None)
}

/// Releases the reserved space after the last block of the previous segment.
fn release_rest<D: Disk>(shared: &Shared<D>, left: &SegmentRead) -> Result<(), StorageError> {
    if left.file_bytes <= left.end {
        return Ok(());
    }
    let path = shared.layout.log.join(&left.name);
    let file = shared.disk.open(&path, Access::Write).map_err(StorageError::disk("open", &path))?;
    file.cut(left.end).map_err(StorageError::disk("truncate", &path))?;
    file.sync().map_err(StorageError::disk("sync", &path))
}

/// Removes the segments that a reset has voided, in the order of their ordinals.
fn remove_void<D: Disk>(shared: &Shared<D>, void: Vec<String>) -> Result<(), StorageError> {
    let before = void.into_iter().map(|name| shared.layout.log.join(name));
    let paths: Vec<_> = before.chain(shared.void().drain(..)).collect();
    for path in paths {
        shared.disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
        let log = &shared.layout.log;
        shared.disk.sync_directory(log).map_err(StorageError::disk("sync", log))?;
    }
    Ok(())
}
