//! Chooses the snapshots for a start: one to load, others to keep or remove. Everything is checked
//! before anything is changed.

use raft_model::{ClusterId, Epoch, LogId, LogTime, SnapshotId};

use super::aside::set_one_aside;
use super::read::{Judged, READ_BYTES, SnapshotFile, SnapshotReader};
use super::receipt::{self, ReceiptFound};
use super::{SnapshotFault, SnapshotHead, SnapshotSink};
use crate::disk::if_found;
use crate::layout::{
    BAD, Layout, RECEIPT, RECEIVED, SNAPSHOT, UNFINISHED, parse_snapshot_name, snapshot_name,
};
use crate::log_map::LogMap;
use crate::{Access, Corruption, Disk, StorageError};

#[derive(Debug, Default)]
pub(crate) struct SnapshotsFound {
    /// The complete ones, the newest first.
    pub(crate) files: Vec<LogId>,
    /// Those that an earlier start found damaged.
    pub(crate) bad: Vec<String>,
    pub(crate) receipt: Option<ReceiptFound>,
    /// The files of a snapshot that is being received, in the order in which they can be removed.
    receiving: Vec<String>,
    pub(super) unfinished: Vec<String>,
    pub(crate) unknown: Vec<String>,
}

/// Lists the files, and reads the record of a snapshot that is being received.
pub(crate) fn find<D: Disk>(
    disk: &D,
    layout: &Layout,
    access: Access,
) -> Result<SnapshotsFound, StorageError> {
    let directory = &layout.snapshots;
    let names = if_found(disk.list(directory)).map_err(StorageError::disk("list", directory))?;
    let mut found = SnapshotsFound::default();
    for name in names.unwrap_or_default() {
        if let Some(last) = parse_snapshot_name(&name, SNAPSHOT) {
            found.files.push(last);
        } else if name == RECEIPT {
            found.receiving.insert(0, name);
        } else if parse_snapshot_name(&name, RECEIVED).is_some() {
            found.receiving.push(name);
        } else if name.ends_with(UNFINISHED) {
            found.unfinished.push(name);
        } else if parse_snapshot_name(&name, BAD).is_some() {
            found.bad.push(name);
        } else {
            found.unknown.push(name);
        }
    }
    found.files.sort_by_key(|last| std::cmp::Reverse((last.index, last.term)));
    found.receipt = receipt::find(disk, layout, access)?;
    Ok(found)
}

/// The snapshot from which recovery has loaded the state.
#[derive(Debug)]
pub struct LoadedSnapshot {
    pub id: SnapshotId,
    pub head: SnapshotHead,
    pub sink: Box<dyn SnapshotSink>,
}

/// The decisions about the snapshots that were found.
#[derive(Debug, Default)]
pub(crate) struct Chosen {
    /// The snapshot that was loaded. It was verified completely, if the sink wanted its payload.
    pub(crate) loaded: Option<LoadedSnapshot>,
    /// The loaded one, and an older one as a fallback.
    pub(crate) kept: Vec<SnapshotId>,
    /// The log time of the last entry of the older one.
    pub(crate) older_time: Option<LogTime>,
    damaged: Vec<(LogId, SnapshotFault)>,
    /// Those that aren't needed any more, the oldest first.
    surplus: Vec<LogId>,
}

/// Loads the newest snapshot. If that is damaged, an older one is enough if the log holds
/// everything from there up to the damaged one at least. None is needed if the log begins at the
/// origin and reaches at least to the damaged one.
pub(crate) fn choose<D: Disk>(
    disk: &D,
    layout: &Layout,
    found: &SnapshotsFound,
    newest: Newest<D>,
    cluster: Option<(ClusterId, Epoch)>,
    log: &LogMap,
    sinks: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
) -> Result<Chosen, StorageError> {
    let mut begun = newest.0;
    let mut chosen = Chosen::default();
    let mut files = found.files.iter().copied();
    let mut skips = false;
    for last in files.by_ref() {
        let reaches = match chosen.damaged.first() {
            Some((newest, _)) => log.holds(last) && log.last().index >= newest.index,
            None => true,
        };
        if !reaches {
            skips = true;
            break;
        }
        let loading = match begun.take() {
            Some(newest) => newest,
            None => Loading::begin(disk, layout, last, sinks)?,
        };
        let loaded = match loading {
            Ok(loading) => loading.finish(layout, cluster)?,
            Err(fault) => Err(fault),
        };
        match loaded {
            Ok(loaded) => {
                chosen.kept.push(loaded.id);
                chosen.loaded = Some(loaded);
                break;
            }
            Err(fault) => chosen.damaged.push((last, fault.into_damage(&layout.snapshot(last))?)),
        }
    }
    if let (None, Some((newest, fault))) = (&chosen.loaded, chosen.damaged.first()) {
        let is_whole = log.base() == LogId::ORIGIN && log.last().index >= newest.index;
        if skips || !is_whole {
            return Err(damage(layout, *newest, fault, log).into());
        }
    }
    if let Some(loaded) = chosen.kept.first().map(|id| id.last) {
        for last in files {
            let serves = chosen.kept.len() == 1 && log.holds(loaded) && log.holds(last);
            let file = serves.then(|| open(disk, layout, last, Access::ReadDevice));
            match file.transpose()? {
                Some(Ok(file)) => {
                    chosen.kept.push(file.id());
                    chosen.older_time = Some(file.head().time);
                }
                Some(Err(fault)) => chosen.damaged.push((last, fault)),
                None => chosen.surplus.insert(0, last),
            }
        }
    }
    Ok(chosen)
}

fn damage(layout: &Layout, newest: LogId, fault: &SnapshotFault, log: &LogMap) -> Corruption {
    let what = format!(
        "the newest snapshot is damaged ({fault}), and there is no good older one from which the \
         log reaches as far (the log holds the entries after {}, up to {})",
        log.base(),
        log.last()
    );
    layout.damage(&layout.snapshot(newest), fault.offset(), what)
}

/// Opens the snapshot with this name. A file that contains another snapshot is damaged.
pub(crate) fn open<D: Disk>(
    disk: &D,
    layout: &Layout,
    last: LogId,
    access: Access,
) -> Judged<SnapshotFile<D>> {
    let file = SnapshotFile::open_with(disk, &layout.snapshot(last), access)?;
    Ok(file.and_then(|file| match file.head().last {
        found if found == last => Ok(file),
        found => {
            let what = format!("it is the snapshot up to {found}");
            Err(SnapshotFault::Damaged { offset: 0, what })
        }
    }))
}

/// The newest snapshot, if there is one. It is loaded while the log is read, and used only if the
/// log allows it.
pub(crate) struct Newest<D: Disk>(Option<Result<Loading<D>, SnapshotFault>>);

impl<D: Disk> Newest<D> {
    /// Reads the head and the foot.
    pub(crate) fn begin(
        disk: &D,
        layout: &Layout,
        found: &SnapshotsFound,
        sinks: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
    ) -> Result<Newest<D>, StorageError> {
        let last = found.files.first().copied();
        let begun = last.map(|last| Loading::begin(disk, layout, last, sinks));
        Ok(Newest(begun.transpose()?))
    }

    /// Reads another MiB or a little more, until the end.
    pub(crate) fn step(&mut self) -> Result<(), StorageError> {
        match &mut self.0 {
            Some(Ok(loading)) => loading.step(),
            _ => Ok(()),
        }
    }
}

/// A snapshot that is being loaded step by step.
struct Loading<D: Disk> {
    reader: SnapshotReader<D>,
    sink: Box<dyn SnapshotSink>,
    /// The result, once reading has ended.
    end: Option<Result<(), SnapshotFault>>,
}

impl<D: Disk> Loading<D> {
    fn begin(
        disk: &D,
        layout: &Layout,
        last: LogId,
        sinks: &mut dyn FnMut() -> Box<dyn SnapshotSink>,
    ) -> Judged<Loading<D>> {
        let file = open(disk, layout, last, Access::ReadDevice)?;
        Ok(file.map(|file| {
            let sink = sinks();
            let end = (!sink.wants_payload()).then_some(Ok(()));
            Loading { reader: file.reader(), sink, end }
        }))
    }

    fn step(&mut self) -> Result<(), StorageError> {
        if self.end.is_none() {
            let sink = &mut self.sink;
            let read = self.reader.step(READ_BYTES, &mut |payload| sink.take(payload))?;
            self.end = match read {
                Ok(false) => None,
                Ok(true) => Some(Ok(())),
                Err(fault) => Some(Err(fault)),
            };
        }
        Ok(())
    }

    fn finish(
        mut self,
        layout: &Layout,
        cluster: Option<(ClusterId, Epoch)>,
    ) -> Judged<LoadedSnapshot> {
        let (id, head) = (self.reader.snapshot().id(), self.reader.snapshot().head().clone());
        if !head.is_of(cluster) {
            let (cluster, epoch) = (head.cluster, head.epoch);
            let what = format!("it is a snapshot of another cluster, {cluster} (epoch {epoch})");
            return Err(layout.damage(&layout.snapshot(id.last), 0, what).into());
        }
        let read = loop {
            match self.end.take() {
                Some(read) => break read,
                None => self.step()?,
            }
        };
        let mut sink = self.sink;
        let finished = read.and_then(|()| Ok(sink.finish()?));
        Ok(finished.map(|()| LoadedSnapshot { id, head, sink }))
    }
}

impl Chosen {
    /// What the operator should know, one sentence each.
    pub(crate) fn notes(&self) -> Vec<String> {
        let instead = match &self.loaded {
            Some(loaded) => format!("the one up to {} was loaded", loaded.id.last),
            None => "the state was rebuilt from the log alone".to_owned(),
        };
        let note = |(last, fault): &(LogId, SnapshotFault)| {
            let bad = snapshot_name(*last, BAD);
            format!(
                "the snapshot up to {last} is damaged ({fault}); it is now {bad}, and {instead}"
            )
        };
        self.damaged.iter().map(note).collect()
    }

    /// The unfinished transfer that the node can continue: that of a snapshot newer than its own.
    pub(crate) fn resumable(&self, found: &SnapshotsFound) -> Option<ReceiptFound> {
        let newest = self.kept.first().map(|id| id.last.index);
        found.receipt.filter(|receipt| newest.is_none_or(|newest| receipt.id.last.index > newest))
    }

    /// Sets damaged snapshots aside, and removes unfinished files that aren't needed.
    pub(crate) fn clean_up<D: Disk>(
        &self,
        disk: &D,
        layout: &Layout,
        found: &SnapshotsFound,
    ) -> Result<(), StorageError> {
        let directory = &layout.snapshots;
        let sync = || disk.sync_directory(directory).map_err(StorageError::disk("sync", directory));
        for (last, _) in &self.damaged {
            set_one_aside(disk, layout, *last)?;
        }
        let part = self.resumable(found).map(|going| snapshot_name(going.id.last, RECEIVED));
        let stays =
            |name: &str| part.is_some() && (name == RECEIPT || Some(name) == part.as_deref());
        let over = found.unfinished.iter().chain(&found.receiving).filter(|name| !stays(name));
        for path in over.map(|name| directory.join(name)) {
            disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            // The record must be gone durably before the file that it names.
            if path == layout.receipt() {
                sync()?;
            }
        }
        Ok(())
    }

    /// Removes the snapshots that aren't needed, the oldest first.
    pub(crate) fn remove_surplus<D: Disk>(
        &self,
        disk: &D,
        layout: &Layout,
    ) -> Result<(), StorageError> {
        let directory = &layout.snapshots;
        for path in self.surplus.iter().map(|last| layout.snapshot(*last)) {
            disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
            disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))?;
        }
        Ok(())
    }
}
