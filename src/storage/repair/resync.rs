//! Full resync: replaces the entire log with a copy of the leader's.
//!
//! The caller chooses a starting point (`valid_snapshots` or `store_snapshot`), calls
//! `start_resync`, adds the entries with `Resync::push`, and calls `Resync::finish`.

use bytes::Bytes;
use raft_model::{Batch, HardState, LogId, SnapshotId, Term};

use super::segment_writer::SegmentWriter;
use super::{LogRepair, RepairReport, backup};
use crate::directory::layout::{DirectoryLayout, parse_segment_name};
use crate::disk::durable::rename_durably;
use crate::log::segment::{SegmentHeader, SegmentSpec};
use crate::metadata::hard_state::HardStateFile;
use crate::{AccessMode, DirectoryIdentity, Disk, DiskFile, SnapshotFile, StorageError, snapshot};

/// A new log that is copied from a leader. It starts after a snapshot or at index 1.
///
/// This is safe if the leader's term is at least this node's, and the leader was queried after this
/// node stopped. The leader's log then contains every entry that this node helped to commit: it had
/// all entries committed in earlier terms when it was elected, and in its own term this node has
/// only acknowledged entries that the leader sent. The log must therefore be copied up to the
/// leader's last index at the time of the query.
#[derive(Debug)]
pub struct Resync<D: Disk> {
    repair: LogRepair<D>,
    writer: SegmentWriter<D>,
    header: SegmentHeader,
    term: Term,
    last: LogId,
    fetched_entries: u64,
}

impl<D: Disk> LogRepair<D> {
    /// Returns the last entry of each valid snapshot, newest first. All of these entries are
    /// committed.
    pub fn valid_snapshots(&self) -> Result<Vec<LogId>, StorageError> {
        let listing = snapshot::list(&self.disk, &self.layout, AccessMode::ReadDirect)?;
        let mut valid = Vec::new();
        for last in listing.complete {
            let Ok(file) = snapshot::open(&self.disk, &self.layout, last, AccessMode::ReadDirect)?
            else {
                continue;
            };
            let is_same_cluster = file.header().belongs_to(Some(self.cluster()));
            let mut sink = (self.sink_factory.0)();
            if is_same_cluster
                && file.read(&mut |payload| sink.take(payload))?.is_ok()
                && sink.finish().is_ok()
            {
                valid.push(last);
            }
        }
        Ok(valid)
    }

    /// Downloads and verifies a snapshot from the leader. `fetch_chunk` returns the bytes at a
    /// given offset. The snapshot is kept even if the repair doesn't finish. The next startup
    /// determines whether it can be loaded.
    ///
    /// # Errors
    ///
    /// Returns the inner error if a chunk can't be fetched or the snapshot is invalid.
    pub fn store_snapshot(
        &self,
        id: SnapshotId,
        fetch_chunk: &mut dyn FnMut(u64) -> Result<Bytes, String>,
    ) -> Result<Result<(), String>, StorageError> {
        let path = self.layout.snapshot(id.last);
        let temp_path = DirectoryLayout::temp_path(&path);
        let map_error = || StorageError::disk_or_no_space("write", &temp_path, id.bytes);
        let file = self.disk.open(&temp_path, AccessMode::Create).map_err(map_error())?;
        let mut offset = 0;
        while offset < id.bytes {
            let bytes = match fetch_chunk(offset) {
                Ok(bytes) if !bytes.is_empty() => bytes,
                Ok(_) => return Ok(Err("an empty chunk arrived".to_owned())),
                Err(reason) => return Ok(Err(reason)),
            };
            file.write_at(offset, &bytes).map_err(map_error())?;
            offset += bytes.len() as u64;
        }
        file.sync().map_err(StorageError::disk("sync", &temp_path))?;
        file.drop_cache().map_err(StorageError::disk("drop the cache of", &temp_path))?;
        match SnapshotFile::open_with(&self.disk, &temp_path, AccessMode::ReadDirect)? {
            Ok(file) if file.id() == id && file.header().belongs_to(Some(self.cluster())) => {
                if let Err(error) = file.read(&mut |_| Ok(()))? {
                    return Ok(Err(error.to_string()));
                }
            }
            Ok(_) => return Ok(Err("the leader sent another snapshot".to_owned())),
            Err(error) => return Ok(Err(error.to_string())),
        }
        rename_durably(&self.disk, &temp_path, &path)?;
        Ok(Ok(()))
    }

    /// Starts a new log after `base`, which is the last entry of a valid snapshot or
    /// `LogId::ORIGIN`. It will be filled with entries from the leader of `term`, and takes effect
    /// only on [`Resync::finish`].
    ///
    /// # Panics
    ///
    /// Panics if `term` is lower than the node's.
    pub fn start_resync(self, base: LogId, term: Term) -> Result<Resync<D>, StorageError> {
        assert!(
            term >= self.term(),
            "the leader's term {term} is below the local term {}",
            self.term()
        );
        let record = &self.hard_state.record;
        let log_dir = &self.layout.log;
        let names = self.disk.list(log_dir).map_err(StorageError::disk("list", log_dir))?;
        let ordinals = names.iter().filter_map(|name| parse_segment_name(name));
        let max_ordinal = ordinals.map(|(ordinal, _)| ordinal).max().unwrap_or(0);
        // The new log is a single *reset* segment, which makes all segments with a lower ordinal
        // obsolete. `floor` is the durable position in the hard state.
        let ordinal = max_ordinal.max(record.floor.ordinal) + 1;
        let log_cluster = self.map.segments().back().and_then(|last| last.header.identity.cluster);
        let identity = DirectoryIdentity {
            cluster: log_cluster.max(record.identity.cluster),
            ..record.identity
        };
        let spec = SegmentSpec { identity, ordinal, prev: base, reset: true, boot: record.boot };
        let header = spec.into_header(self.seed, 0, false);
        let writer = SegmentWriter::create(&self.disk, &self.layout, header)?;
        Ok(Resync { repair: self, writer, header, term, last: base, fetched_entries: 0 })
    }
}

impl<D: Disk> Resync<D> {
    /// The last entry that was copied so far.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.last
    }

    /// The term of the leader that the entries come from.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Adds the next entries.
    ///
    /// # Errors
    ///
    /// Returns the inner error if the entries can't follow those already copied.
    pub fn push(&mut self, batch: &Batch) -> Result<Result<(), String>, StorageError> {
        let (first, last) = (batch.first(), batch.last());
        if first.index != self.last.index + 1 || first.term < self.last.term {
            return Ok(Err(format!("entry {first} can't follow {}", self.last)));
        }
        if last.term > self.term {
            return Ok(Err(format!("entry {last} is of a later term than {}", self.term)));
        }
        let count = u32::try_from(batch.len()).expect("a batch is smaller than 4 GiB");
        self.writer.append_block(self.last, count, &batch.bytes())?;
        self.last = last;
        self.fetched_entries += u64::from(count);
        Ok(Ok(()))
    }

    /// Durably replaces the log and adopts the leader's term. A backup of the corrupt segment is
    /// kept.
    pub fn finish(self) -> Result<RepairReport, StorageError> {
        let Resync { repair, mut writer, header, term, last, fetched_entries } = self;
        // With a minimum offset of 0, this appends exactly one mark.
        writer.pad_to(last, 0)?;
        let verified = writer.finish(last)?;
        let LogRepair { disk, layout, hard_state: loaded, .. } = &repair;
        let name = repair.corruption.file.file_name().and_then(|name| name.to_str());
        let is_segment = |name: &&str| parse_segment_name(name).is_some();
        let backup_name =
            name.filter(is_segment).map(|name| backup::back_up_segment(disk, layout, name));
        let backup_name = backup_name.transpose()?;
        // The term of an entry must be durable before the log contains the entry.
        if term > repair.term() {
            let mut hard_state = HardStateFile::open(disk, layout, loaded)?;
            hard_state.update(|record| {
                record.hard_state = HardState { term, vote: None, ..record.hard_state }
            })?;
        }
        verified.publish(layout)?;
        Ok(RepairReport {
            segment: header.file_name(),
            kept: backup_name,
            fetched: fetched_entries,
        })
    }
}
