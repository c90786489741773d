//! Selects the snapshot to load at startup, and the snapshots to retain or remove. Everything is
//! checked before anything is modified.
//!
//! A snapshot is identified by its `last` entry, and its payload is loaded into a *sink*. In a
//! `SnapshotResult`, the outer error is an I/O failure, and the inner error is an invalid file.

use raft_model::{ClusterId, Epoch, LogId, LogTime, SnapshotId};

use super::quarantine::quarantine_snapshot;
use super::reader::{READ_STEP_BYTES, SnapshotFile, SnapshotReader, SnapshotResult};
use super::receiver::{self, PartialSnapshot};
use super::{SnapshotFileError, SnapshotHeader, SnapshotSink};
use crate::directory::layout::{
    CORRUPT_SUFFIX, DirectoryLayout, PARTIAL_SUFFIX, PROGRESS_FILE, SNAPSHOT_SUFFIX,
    parse_snapshot_name, snapshot_name,
};
use crate::disk::durable::{remove_durably, sync_parent};
use crate::disk::ignore_not_found;
use crate::log::map::LogMap;
use crate::{AccessMode, Corruption, Disk, StorageError};

#[derive(Debug, Default)]
pub(crate) struct SnapshotListing {
    /// The last entry of each complete snapshot, newest first.
    pub(crate) complete: Vec<LogId>,
    /// The `.bad` files of snapshots that were previously found to be corrupt.
    pub(crate) quarantined: Vec<String>,
    pub(crate) partial: Option<PartialSnapshot>,
    /// The files of a snapshot that is being received, in the order in which they can be removed.
    transfer_files: Vec<String>,
    pub(super) temp_files: Vec<String>,
    pub(crate) unknown_files: Vec<String>,
}

/// Lists the snapshot directory, and reads the progress of an unfinished transfer.
pub(crate) fn list<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    access: AccessMode,
) -> Result<SnapshotListing, StorageError> {
    let directory = &layout.snapshots;
    let names =
        ignore_not_found(disk.list(directory)).map_err(StorageError::disk("list", directory))?;
    let mut listing = SnapshotListing::default();
    for name in names.unwrap_or_default() {
        if let Some(last) = parse_snapshot_name(&name, SNAPSHOT_SUFFIX) {
            listing.complete.push(last);
        } else if name == PROGRESS_FILE {
            listing.transfer_files.insert(0, name);
        } else if parse_snapshot_name(&name, PARTIAL_SUFFIX).is_some() {
            listing.transfer_files.push(name);
        } else if DirectoryLayout::is_temp_name(&name) {
            listing.temp_files.push(name);
        } else if parse_snapshot_name(&name, CORRUPT_SUFFIX).is_some() {
            listing.quarantined.push(name);
        } else {
            listing.unknown_files.push(name);
        }
    }
    listing.complete.sort_by_key(|last| std::cmp::Reverse((last.index, last.term)));
    listing.partial = receiver::find_partial(disk, layout, access)?;
    Ok(listing)
}

/// The snapshot from which recovery has loaded the state.
#[derive(Debug)]
pub struct LoadedSnapshot {
    pub id: SnapshotId,
    /// The snapshot's header.
    #[doc(alias = "header")]
    pub head: SnapshotHeader,
    pub sink: Box<dyn SnapshotSink>,
}

/// What startup does with each snapshot that it found.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSelection {
    /// The snapshot that was loaded. It was verified completely, if the sink wanted its payload.
    pub(crate) loaded: Option<LoadedSnapshot>,
    /// The loaded snapshot, and an older one as a fallback.
    pub(crate) retained: Vec<SnapshotId>,
    /// The log time of the fallback snapshot's last entry.
    pub(crate) older_snapshot_time: Option<LogTime>,
    corrupt: Vec<(LogId, SnapshotFileError)>,
    /// The snapshots that are no longer needed, oldest first.
    obsolete: Vec<LogId>,
}

/// Loads the newest snapshot. If it is corrupt, falls back to an older one, provided that the log
/// has all entries from there up to at least the corrupt snapshot. No snapshot is needed if the log
/// has all of those entries from index 1.
pub(crate) fn select<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    listing: &SnapshotListing,
    newest: SnapshotPreload<D>,
    cluster: Option<(ClusterId, Epoch)>,
    log: &LogMap,
    make_sink: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
) -> Result<SnapshotSelection, StorageError> {
    let mut preload = newest.0;
    let mut selection = SnapshotSelection::default();
    let mut candidates = listing.complete.iter().copied();
    let mut has_gap = false;
    for last in candidates.by_ref() {
        let is_usable = match selection.corrupt.first() {
            Some((newest, _)) => log.contains(last) && log.last().index >= newest.index,
            None => true,
        };
        if !is_usable {
            has_gap = true;
            break;
        }
        let loader = match preload.take() {
            Some(newest) => newest,
            None => SnapshotLoader::start(disk, layout, last, make_sink)?,
        };
        let loaded = match loader {
            Ok(loader) => loader.finish(layout, cluster)?,
            Err(error) => Err(error),
        };
        match loaded {
            Ok(loaded) => {
                selection.retained.push(loaded.id);
                selection.loaded = Some(loaded);
                break;
            }
            Err(error) => {
                selection.corrupt.push((last, error.into_corruption(&layout.snapshot(last))?))
            }
        }
    }
    if let (None, Some((newest, error))) = (&selection.loaded, selection.corrupt.first()) {
        let log_is_complete = log.base() == LogId::ORIGIN && log.last().index >= newest.index;
        if has_gap || !log_is_complete {
            return Err(no_fallback_error(layout, *newest, error, log).into());
        }
    }
    // Of the older snapshots, retain the first valid one that the log continues, as a fallback.
    if let Some(loaded) = selection.retained.first().map(|id| id.last) {
        for last in candidates {
            let is_fallback =
                selection.retained.len() == 1 && log.contains(loaded) && log.contains(last);
            let file = is_fallback.then(|| open(disk, layout, last, AccessMode::ReadDirect));
            match file.transpose()? {
                Some(Ok(file)) => {
                    selection.retained.push(file.id());
                    selection.older_snapshot_time = Some(file.header().time);
                }
                Some(Err(error)) => selection.corrupt.push((last, error)),
                None => selection.obsolete.insert(0, last),
            }
        }
    }
    Ok(selection)
}

fn no_fallback_error(
    layout: &DirectoryLayout,
    newest: LogId,
    error: &SnapshotFileError,
    log: &LogMap,
) -> Corruption {
    let reason = format!(
        "the newest snapshot is damaged ({error}), and there is no good older one from which the \
         log reaches as far (the log holds the entries after {}, up to {})",
        log.base(),
        log.last()
    );
    layout.corruption(&layout.snapshot(newest), error.offset(), reason)
}

/// Opens the snapshot that ends at `last`. A file whose header doesn't match its name is corrupt.
pub(crate) fn open<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    last: LogId,
    access: AccessMode,
) -> SnapshotResult<SnapshotFile<D>> {
    let file = SnapshotFile::open_with(disk, &layout.snapshot(last), access)?;
    Ok(file.and_then(|file| match file.header().last {
        actual if actual == last => Ok(file),
        actual => {
            let reason = format!("it is the snapshot up to {actual}");
            Err(SnapshotFileError::Damaged { offset: 0, what: reason })
        }
    }))
}

/// Loads the newest snapshot, if any, while the log is being read. The result is used only if it is
/// consistent with the log.
pub(crate) struct SnapshotPreload<D: Disk>(Option<Result<SnapshotLoader<D>, SnapshotFileError>>);

impl<D: Disk> SnapshotPreload<D> {
    /// Reads the header and the footer.
    pub(crate) fn start(
        disk: &D,
        layout: &DirectoryLayout,
        listing: &SnapshotListing,
        make_sink: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
    ) -> Result<SnapshotPreload<D>, StorageError> {
        let last = listing.complete.first().copied();
        let preload = last.map(|last| SnapshotLoader::start(disk, layout, last, make_sink));
        Ok(SnapshotPreload(preload.transpose()?))
    }

    /// Loads roughly another MiB. Does nothing once the end has been reached.
    pub(crate) fn step(&mut self) -> Result<(), StorageError> {
        match &mut self.0 {
            Some(Ok(loader)) => loader.step(),
            _ => Ok(()),
        }
    }
}

/// Loads a snapshot incrementally.
struct SnapshotLoader<D: Disk> {
    reader: SnapshotReader<D>,
    sink: Box<dyn SnapshotSink>,
    /// The result, once reading has ended.
    outcome: Option<Result<(), SnapshotFileError>>,
}

impl<D: Disk> SnapshotLoader<D> {
    fn start(
        disk: &D,
        layout: &DirectoryLayout,
        last: LogId,
        make_sink: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
    ) -> SnapshotResult<SnapshotLoader<D>> {
        let file = open(disk, layout, last, AccessMode::ReadDirect)?;
        Ok(file.map(|file| {
            let sink = make_sink();
            let outcome = (!sink.wants_payload()).then_some(Ok(()));
            SnapshotLoader { reader: file.into_reader(), sink, outcome }
        }))
    }

    fn step(&mut self) -> Result<(), StorageError> {
        if self.outcome.is_none() {
            let sink = &mut self.sink;
            let result = self.reader.step(READ_STEP_BYTES, &mut |payload| sink.take(payload))?;
            // `true` means that the whole file has been read and verified.
            self.outcome = match result {
                Ok(false) => None,
                Ok(true) => Some(Ok(())),
                Err(error) => Some(Err(error)),
            };
        }
        Ok(())
    }

    fn finish(
        mut self,
        layout: &DirectoryLayout,
        cluster: Option<(ClusterId, Epoch)>,
    ) -> SnapshotResult<LoadedSnapshot> {
        let (id, header) = (self.reader.snapshot().id(), self.reader.snapshot().header().clone());
        if !header.belongs_to(cluster) {
            let (cluster, epoch) = (header.cluster, header.epoch);
            let reason = format!("it is a snapshot of another cluster, {cluster} (epoch {epoch})");
            return Err(layout.corruption(&layout.snapshot(id.last), 0, reason).into());
        }
        let result = loop {
            match self.outcome.take() {
                Some(result) => break result,
                None => self.step()?,
            }
        };
        let mut sink = self.sink;
        let outcome = result.and_then(|()| Ok(sink.finish()?));
        Ok(outcome.map(|()| LoadedSnapshot { id, head: header, sink }))
    }
}

impl SnapshotSelection {
    /// Messages for the operator, one per corrupt snapshot.
    pub(crate) fn notes(&self) -> Vec<String> {
        let fallback = match &self.loaded {
            Some(loaded) => format!("the one up to {} was loaded", loaded.id.last),
            None => "the state was rebuilt from the log alone".to_owned(),
        };
        let note = |(last, error): &(LogId, SnapshotFileError)| {
            let quarantined_name = snapshot_name(*last, CORRUPT_SUFFIX);
            format!(
                "the snapshot up to {last} is damaged ({error}); it is now {quarantined_name}, \
                 and {fallback}"
            )
        };
        self.corrupt.iter().map(note).collect()
    }

    /// Returns the unfinished transfer if its snapshot is newer than the retained ones.
    pub(crate) fn resumable_transfer(&self, listing: &SnapshotListing) -> Option<PartialSnapshot> {
        let newest = self.retained.first().map(|id| id.last.index);
        listing.partial.filter(|partial| newest.is_none_or(|newest| partial.id.last.index > newest))
    }

    /// Quarantines corrupt snapshots, and removes temporary and partial files that aren't needed.
    pub(crate) fn clean_up<D: Disk>(
        &self,
        disk: &D,
        layout: &DirectoryLayout,
        listing: &SnapshotListing,
    ) -> Result<(), StorageError> {
        let directory = &layout.snapshots;
        for (last, _) in &self.corrupt {
            quarantine_snapshot(disk, layout, *last)?;
        }
        let partial_name = self
            .resumable_transfer(listing)
            .map(|partial| snapshot_name(partial.id.last, PARTIAL_SUFFIX));
        let should_keep = |name: &str| {
            partial_name.is_some()
                && (name == PROGRESS_FILE || Some(name) == partial_name.as_deref())
        };
        let leftovers = listing
            .temp_files
            .iter()
            .chain(&listing.transfer_files)
            .filter(|name| !should_keep(name));
        for path in leftovers.map(|name| directory.join(name)) {
            disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            // The progress file must be durably removed before the data file that it refers to.
            if path == layout.transfer_progress() {
                sync_parent(disk, &path)?;
            }
        }
        Ok(())
    }

    /// Removes the snapshots that aren't needed, oldest first.
    pub(crate) fn remove_obsolete<D: Disk>(
        &self,
        disk: &D,
        layout: &DirectoryLayout,
    ) -> Result<(), StorageError> {
        self.obsolete.iter().try_for_each(|last| remove_durably(disk, &layout.snapshot(*last)))
    }
}
