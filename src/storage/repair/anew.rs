//! Replaces a whole log with that of a leader.

use bytes::Bytes;
use raft_model::{Batch, HardState, LogId, SnapshotId, Term};

use super::written::Written;
use super::{Repair, Repaired, kept};
use crate::hard_state::HardStateFile;
use crate::layout::{Layout, parse_segment_name};
use crate::segment::{NewSegment, SegmentHead};
use crate::{Access, Disk, DiskFile, Identity, SnapshotFile, StorageError, snapshot};

/// A new log that is copied from a leader. It begins after a snapshot or at the origin.
///
/// This is safe if the leader's term is this node's or a later one, and if the leader was asked
/// after this node had stopped. Its log then holds everything that was committed with this node's
/// help: it held what was committed in earlier terms when it was elected, and in its own term this
/// node has only acknowledged entries that came from it. So the log must be copied up to where it
/// ended when the leader was asked.
#[derive(Debug)]
pub struct Anew<D: Disk> {
    repair: Repair<D>,
    segment: Written<D>,
    head: SegmentHead,
    term: Term,
    last: LogId,
    entries: u64,
}

impl<D: Disk> Repair<D> {
    /// The last entries of the good snapshots, the newest first. Each of these entries is
    /// committed.
    pub fn snapshots(&self) -> Result<Vec<LogId>, StorageError> {
        let found = snapshot::find(&self.disk, &self.layout, Access::ReadDevice)?;
        let mut good = Vec::new();
        for last in found.files {
            let Ok(file) = snapshot::open(&self.disk, &self.layout, last, Access::ReadDevice)?
            else {
                continue;
            };
            let is_own = file.head().is_of(Some(self.cluster()));
            let mut sink = (self.sinks.0)();
            if is_own
                && file.read(&mut |payload| sink.take(payload))?.is_ok()
                && sink.finish().is_ok()
            {
                good.push(last);
            }
        }
        Ok(good)
    }

    /// Stores and verifies a snapshot of the leader. `chunk` returns its bytes from an offset on.
    /// The snapshot stays even if the repair doesn't finish. Whether it can be loaded is decided by
    /// the next start.
    ///
    /// # Errors
    ///
    /// The inner one if no more chunks come, or if the snapshot isn't good.
    pub fn store_snapshot(
        &self,
        id: SnapshotId,
        chunk: &mut dyn FnMut(u64) -> Result<Bytes, String>,
    ) -> Result<Result<(), String>, StorageError> {
        let path = self.layout.snapshot(id.last);
        let unfinished = Layout::unfinished(&path);
        let full = || StorageError::room("write", &unfinished, id.bytes);
        let file = self.disk.open(&unfinished, Access::Create).map_err(full())?;
        let mut at = 0;
        while at < id.bytes {
            let bytes = match chunk(at) {
                Ok(bytes) if !bytes.is_empty() => bytes,
                Ok(_) => return Ok(Err("an empty chunk arrived".to_owned())),
                Err(why) => return Ok(Err(why)),
            };
            file.write_at(at, &bytes).map_err(full())?;
            at += bytes.len() as u64;
        }
        file.sync().map_err(StorageError::disk("sync", &unfinished))?;
        file.drop_cache().map_err(StorageError::disk("drop the cache of", &unfinished))?;
        match SnapshotFile::open_with(&self.disk, &unfinished, Access::ReadDevice)? {
            Ok(file) if file.id() == id && file.head().is_of(Some(self.cluster())) => {
                if let Err(fault) = file.read(&mut |_| Ok(()))? {
                    return Ok(Err(fault.to_string()));
                }
            }
            Ok(_) => return Ok(Err("the leader sent another snapshot".to_owned())),
            Err(fault) => return Ok(Err(fault.to_string())),
        }
        self.disk.rename(&unfinished, &path).map_err(StorageError::disk("rename", &unfinished))?;
        let snapshots = &self.layout.snapshots;
        self.disk.sync_directory(snapshots).map_err(StorageError::disk("sync", snapshots))?;
        Ok(Ok(()))
    }

    /// Begins a new log after `base`, which is the last entry of a good snapshot or the origin. It
    /// will be filled with the entries of the leader of `term`. It doesn't count before
    /// [`Anew::finish`].
    ///
    /// # Panics
    ///
    /// If `term` is lower than the node's.
    pub fn begin_anew(self, base: LogId, term: Term) -> Result<Anew<D>, StorageError> {
        assert!(term >= self.term(), "a leader of term {term}, and the node's is {}", self.term());
        let record = &self.record.record;
        let log = &self.layout.log;
        let names = self.disk.list(log).map_err(StorageError::disk("list", log))?;
        let ordinals = names.iter().filter_map(|name| parse_segment_name(name));
        let highest = ordinals.map(|(ordinal, _)| ordinal).max().unwrap_or(0);
        let ordinal = highest.max(record.floor.ordinal) + 1;
        let of_log = self.map.segments().back().and_then(|last| last.head.identity.cluster);
        let identity = Identity { cluster: of_log.max(record.identity.cluster), ..record.identity };
        let new = NewSegment { identity, ordinal, before: base, reset: true, boot: record.boot };
        let head = new.head(self.seed, 0);
        let segment = Written::create(&self.disk, &self.layout, head)?;
        Ok(Anew { repair: self, segment, head, term, last: base, entries: 0 })
    }
}

impl<D: Disk> Anew<D> {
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
    /// The inner one if they can't follow the previous ones.
    pub fn push(&mut self, batch: &Batch) -> Result<Result<(), String>, StorageError> {
        let (first, last) = (batch.first(), batch.last());
        if first.index != self.last.index + 1 || first.term < self.last.term {
            return Ok(Err(format!("entry {first} can't follow {}", self.last)));
        }
        if last.term > self.term {
            return Ok(Err(format!("entry {last} is of a later term than {}", self.term)));
        }
        let count = u32::try_from(batch.len()).expect("a batch has less than 4 GiB");
        self.segment.push(self.last, count, &batch.bytes())?;
        self.last = last;
        self.entries += u64::from(count);
        Ok(Ok(()))
    }

    /// Durably replaces the log and adopts the leader's term. The damaged segment is kept.
    pub fn finish(self) -> Result<Repaired, StorageError> {
        let Anew { repair, mut segment, head, term, last, entries } = self;
        segment.fill_up(last, 0)?;
        let finished = segment.finish(last)?;
        let Repair { disk, layout, record, .. } = &repair;
        let name = repair.damage.file.file_name().and_then(|name| name.to_str());
        let is_segment = |name: &&str| parse_segment_name(name).is_some();
        let kept = name.filter(is_segment).map(|name| kept::keep(disk, layout, name));
        let kept = kept.transpose()?;
        // The term of an entry must be durable before the log contains the entry.
        if term > repair.term() {
            let mut hard_state = HardStateFile::open(disk, layout, record)?;
            hard_state.save(|record| {
                record.hard_state = HardState { term, vote: None, ..record.hard_state }
            })?;
        }
        finished.publish(layout)?;
        Ok(Repaired { segment: head.file_name(), kept, fetched: entries })
    }
}
