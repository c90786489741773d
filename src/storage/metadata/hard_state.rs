//! The `hardstate` file: term, vote, boot count, the position up to which the log is durable, the
//! commit index and log time of the last clean shutdown, and the log's provenance (see
//! docs/internals/rollback-protocol.md).
//!
//! The file holds two copies of the record. An update is written and synced to the first copy, then
//! to the second. One copy is therefore intact at all times, and later bit rot in a single copy
//! loses nothing.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::BufMut;
use raft_model::{
    Boot, ByteReader, HardState, Incarnation, Index, LogTime, Member, NodeId, Provenance, Term,
};

use super::identity::{self, DirectoryIdentity, replace_file, write_temp_file};
use crate::directory::layout::DirectoryLayout;
use crate::disk::durable::sync_parent;
use crate::disk::page::{
    MAX_COUNTER, PAGE_BODY_OFFSET, PAGE_BYTES, PageError, PageKind, read_counter,
};
use crate::disk::{differs, ignore_not_found};
use crate::{AccessMode, Disk, DiskFile, Inode, StorageError};

pub(crate) const PAGE_KIND: PageKind = PageKind { magic: "RAFTHARD", format: 1 };

pub(crate) const FILE_BYTES: usize = 65_536;

/// The offsets of the two copies, far enough apart that they don't share a device block.
pub(super) const COPY_OFFSETS: [usize; 2] = [0, 32_768];

const FLAG_CLEAN_SHUTDOWN: u16 = 2;

/// Where the [`LastStop`] is in the page's body: at its end, because the provenance varies in length.
const LAST_STOP_OFFSET: usize = PAGE_BYTES - PAGE_BODY_OFFSET - 24;

/// Stored in the quarantine field while the node is in doubt. Release 0.10 marked a regressed node
/// with the same code.
const IN_DOUBT_CODE: u64 = 1;

/// The maximum for counters that increase on every startup. It is far below [`MAX_COUNTER`], so
/// they remain decodable after any number of restarts.
pub(super) const MAX_STARTUP_COUNTER: u64 = MAX_COUNTER / 2;

/// A position in the log files before which everything is known to be durable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct DurableFloor {
    /// The segment's ordinal (sequence number), or 0 if there is no segment yet.
    pub ordinal: u64,
    pub offset: u64,
}

/// Why the next startup must quarantine data (move it to `set-aside/`), unless the epoch changes
/// first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuarantineReason {
    /// The cluster has moved on without this directory, so all of it is quarantined.
    Superseded,
    /// The log forked from the leader's at this index, so the log is quarantined.
    Forked(Index),
}

impl QuarantineReason {
    /// The value of the quarantine field, in which 0 means none and 1 is `IN_DOUBT_CODE`. A log
    /// can't fork before index 2, so codes above 2 encode the fork index plus one.
    fn to_code(self) -> u64 {
        match self {
            QuarantineReason::Superseded => 2,
            QuarantineReason::Forked(first) => first.0.max(2) + 1,
        }
    }

    const fn from_code(code: u64) -> Option<QuarantineReason> {
        match code {
            0 | IN_DOUBT_CODE => None,
            2 => Some(QuarantineReason::Superseded),
            _ => Some(QuarantineReason::Forked(Index(code - 1))),
        }
    }
}

/// What the node knew at its last clean shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LastStop {
    /// Startup raises it to the provenance's commit index. Unlike that, it remains if it is beyond
    /// the end of the log.
    pub(crate) commit_index: Index,
    /// The log time, and the term whose leader had reached that time.
    pub(crate) time: (Term, LogTime),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HardStateRecord {
    /// Incremented on every update.
    pub(crate) sequence: u64,
    /// The node and the cluster that the file belongs to.
    pub(crate) identity: DirectoryIdentity,
    pub(crate) boot: Boot,
    pub(crate) hard_state: HardState,
    pub(crate) floor: DurableFloor,
    pub(crate) clean_shutdown: bool,
    pub(crate) pending_quarantine: Option<QuarantineReason>,
    pub(crate) provenance: Provenance,
    pub(crate) last_stop: LastStop,
}

impl HardStateRecord {
    /// The hard state of a new directory.
    pub(crate) fn new(identity: DirectoryIdentity) -> HardStateRecord {
        HardStateRecord {
            sequence: 1,
            identity,
            boot: Boot(0),
            hard_state: HardState::default(),
            floor: DurableFloor::default(),
            clean_shutdown: true,
            pending_quarantine: None,
            provenance: Provenance::default(),
            last_stop: LastStop::default(),
        }
    }

    /// The log time from which a node continues if its last entry has this term and time. The times
    /// of different terms aren't comparable, so a stop time from another term could expire keys
    /// early.
    pub(crate) fn resumed_log_time(&self, last_term: Term, last_time: LogTime) -> LogTime {
        let (term, time) = self.last_stop.time;
        if term == last_term { time.max(last_time) } else { last_time }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.identity.encode_fields(&mut body);
        body.put_u64_le(self.sequence);
        body.put_u64_le(self.boot.0);
        body.put_u64_le(self.hard_state.term.0);
        let vote = self.hard_state.vote;
        body.put_u128_le(vote.map_or(0, |vote| vote.incarnation.0));
        body.put_u16_le(vote.map_or(0, |vote| vote.id.number()));
        // `pledge` is the duration of the lease granted to the leader. Two reserved bytes follow.
        body.put_u32_le(millis_rounded_up(self.hard_state.pledge));
        body.put_slice(&[0; 2]);
        body.put_u64_le(self.floor.ordinal);
        body.put_u64_le(self.floor.offset);
        let doubt_code = self.provenance.doubt.map_or(0, |_| IN_DOUBT_CODE);
        body.put_u64_le(self.pending_quarantine.map_or(doubt_code, QuarantineReason::to_code));
        self.provenance.encode(&mut body);
        let padding = LAST_STOP_OFFSET.checked_sub(body.len());
        body.put_bytes(0, padding.expect("the provenance ends before the last stop"));
        let LastStop { commit_index, time: (stop_term, stop_time) } = self.last_stop;
        body.put_u64_le(commit_index.0);
        body.put_u64_le(stop_term.0);
        body.put_u64_le(stop_time.0);
        let clean_flag = if self.clean_shutdown { FLAG_CLEAN_SHUTDOWN } else { 0 };
        PAGE_KIND.encode(self.identity.flags() | clean_flag, &body)
    }

    pub(crate) fn decode(page: &[u8]) -> Result<HardStateRecord, PageError> {
        let (flags, body) = PAGE_KIND.decode(page)?;
        let mut reader = ByteReader::new(body);
        let identity = DirectoryIdentity::decode_fields(flags, &mut reader)?;
        let sequence = reader.bounded_u64("sequence", MAX_STARTUP_COUNTER)?;
        let boot = Boot(reader.bounded_u64("boot", MAX_STARTUP_COUNTER)?);
        let term = Term(read_counter(&mut reader, "term")?);
        let incarnation = Incarnation(reader.u128("vote's incarnation")?);
        let vote = NodeId::new(reader.u16("vote's node")?).map(|id| Member { id, incarnation });
        let pledge = Duration::from_millis(u64::from(reader.u32("pledge")?));
        reader.take("reserved", 2)?;
        let ordinal = read_counter(&mut reader, "floor's ordinal")?;
        let floor = DurableFloor { ordinal, offset: reader.u64("floor's offset")? };
        let hard_state = HardState { term, vote, pledge };
        let quarantine_code = reader.u64("judgement")?;
        let pending_quarantine = QuarantineReason::from_code(quarantine_code);
        let provenance = Provenance::decode(&mut reader, quarantine_code == IN_DOUBT_CODE)?;
        let mut reader = ByteReader::new(&body[LAST_STOP_OFFSET..]);
        let last_stop = LastStop {
            commit_index: Index(reader.u64("stop index")?),
            time: (Term(reader.u64("stop time's term")?), LogTime(reader.u64("stop time")?)),
        };
        let clean_shutdown = flags & FLAG_CLEAN_SHUTDOWN != 0;
        Ok(HardStateRecord {
            sequence,
            identity,
            boot,
            hard_state,
            floor,
            clean_shutdown,
            pending_quarantine,
            provenance,
            last_stop,
        })
    }
}

fn millis_rounded_up(duration: Duration) -> u32 {
    // Round up, so that a restarted node honours a lease grant for at least as long as it promised.
    u32::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

#[derive(Clone, Debug)]
pub(crate) struct LoadedHardState {
    /// The copy with the higher sequence number.
    pub(crate) record: HardStateRecord,
    pub(crate) valid_copies: [bool; 2],
    /// The index of the copy that is corrupt or stale, if any.
    pub(crate) outdated_copy: Option<usize>,
}

/// Reads both copies and chooses the newer one.
pub(crate) fn read<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    access: AccessMode,
) -> Result<LoadedHardState, StorageError> {
    let path = &layout.hard_state;
    let file =
        ignore_not_found(disk.open(path, access)).map_err(StorageError::disk("open", path))?;
    let file = file.ok_or_else(|| corruption_error(layout, 0, "it is missing".to_owned()))?;
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    if length < FILE_BYTES as u64 {
        return Err(corruption_error(layout, length, "it is too short".to_owned()));
    }
    let mut copies = COPY_OFFSETS.map(|_| Err(PageError::Empty));
    for (copy, offset) in copies.iter_mut().zip(COPY_OFFSETS) {
        let mut page = vec![0; PAGE_BYTES];
        file.read_at(offset as u64, &mut page).map_err(StorageError::disk("read", path))?;
        *copy = HardStateRecord::decode(&page);
        if let Err(PageError::UnsupportedFormat { found, supported }) = *copy {
            let (path, component) = (path.clone(), "the hard state");
            return Err(StorageError::UnsupportedFormat { path, component, found, supported });
        }
    }
    choose_copy(layout, copies)
}

fn choose_copy(
    layout: &DirectoryLayout,
    copies: [Result<HardStateRecord, PageError>; 2],
) -> Result<LoadedHardState, StorageError> {
    let valid_copies = copies.each_ref().map(Result::is_ok);
    let (record, outdated_copy) = match copies {
        [Ok(first), Ok(second)] if first == second => (first, None),
        [Ok(first), Ok(second)] if first.sequence == second.sequence => {
            let reason = "its two copies have the same sequence but differ".to_owned();
            return Err(corruption_error(layout, COPY_OFFSETS[1] as u64, reason));
        }
        [Ok(first), Ok(second)] if first.sequence < second.sequence => (second, Some(0)),
        [Ok(first), _] => (first, Some(1)),
        [_, Ok(second)] => (second, Some(0)),
        [Err(error), Err(_)] => {
            let reason = format!("both copies are bad ({error}): term and vote are lost");
            return Err(corruption_error(layout, 0, reason));
        }
    };
    Ok(LoadedHardState { record, valid_copies, outdated_copy })
}

fn corruption_error(layout: &DirectoryLayout, offset: u64, reason: String) -> StorageError {
    layout.corruption(&layout.hard_state, offset, reason).into()
}

/// Creates the file with two equal copies, durably.
pub(crate) fn create<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
) -> Result<(), StorageError> {
    replace_file(disk, &layout.hard_state, &encode_file(record))
}

fn encode_file(record: &HardStateRecord) -> Vec<u8> {
    let mut contents = vec![0; FILE_BYTES];
    for offset in COPY_OFFSETS {
        contents[offset..offset + PAGE_BYTES].copy_from_slice(&record.encode());
    }
    contents
}

/// The open file and its current contents.
#[derive(Debug)]
pub(crate) struct HardStateFile<D: Disk> {
    file: D::File,
    inode: Inode,
    layout: DirectoryLayout,
    record: HardStateRecord,
}

impl<D: Disk> HardStateFile<D> {
    /// Opens the file for writing. An outdated copy is rewritten first, because the next update
    /// could otherwise tear the only valid copy.
    pub(crate) fn open(
        disk: &D,
        layout: &DirectoryLayout,
        loaded: &LoadedHardState,
    ) -> Result<HardStateFile<D>, StorageError> {
        let path = &layout.hard_state;
        let file = disk.open(path, AccessMode::Write).map_err(StorageError::disk("open", path))?;
        let inode = disk.status(path).map_err(StorageError::disk("find", path))?.inode;
        let hard_state_file =
            HardStateFile { file, inode, layout: layout.clone(), record: loaded.record.clone() };
        if let Some(copy) = loaded.outdated_copy {
            hard_state_file.write_copy(copy)?;
        }
        Ok(hard_state_file)
    }

    /// The current contents, which are durable.
    pub(crate) fn record(&self) -> &HardStateRecord {
        &self.record
    }

    /// Applies `modify` to the record and durably writes both copies. A change of cluster or epoch
    /// clears the pending quarantine, the provenance and the last stop.
    pub(crate) fn update(
        &mut self,
        modify: impl FnOnce(&mut HardStateRecord),
    ) -> Result<(), StorageError> {
        let cluster_and_epoch = self.record.identity.cluster;
        modify(&mut self.record);
        if self.record.identity.cluster != cluster_and_epoch {
            self.record.pending_quarantine = None;
            self.record.provenance = Provenance::default();
            self.record.last_stop = LastStop::default();
        }
        self.record.sequence += 1;
        self.write_copy(0)?;
        self.write_copy(1)
    }

    fn write_copy(&self, copy: usize) -> Result<(), StorageError> {
        let path = &self.layout.hard_state;
        let page = self.record.encode();
        self.file
            .write_at(COPY_OFFSETS[copy] as u64, &page)
            .map_err(StorageError::disk("write", path))?;
        self.file.sync().map_err(StorageError::disk("sync", path))
    }
}

/// The file of a running node. The log thread updates it, and the file thread checks it.
#[derive(Clone, Debug)]
pub(crate) struct SharedHardState<D: Disk>(Arc<Mutex<HardStateFile<D>>>);

impl<D: Disk> SharedHardState<D> {
    pub(crate) fn new(file: HardStateFile<D>) -> SharedHardState<D> {
        SharedHardState(Arc::new(Mutex::new(file)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, HardStateFile<D>> {
        self.0.lock().expect("the hard state lock isn't poisoned")
    }

    /// Writes the file again if it was deleted, truncated or replaced, and returns whether it did.
    /// `is_thorough` looks for damage too. After the outer error, the process must exit.
    pub(crate) fn rewrite_if_lost(
        &self,
        disk: &D,
        is_thorough: bool,
    ) -> Result<Result<bool, StorageError>, StorageError> {
        let is_lost = |(layout, inode, record): &Expectation| {
            let Ok(status) = ignore_not_found(disk.status(&layout.hard_state)) else {
                return false;
            };
            // Decoding wouldn't give the same record, because the encoding rounds.
            let is_damaged = || {
                differs(
                    disk,
                    &layout.hard_state,
                    COPY_OFFSETS.map(|at| (at as u64, record.encode())),
                )
            };
            status.is_none_or(|status| status.inode != *inode || status.bytes < FILE_BYTES as u64)
                || is_thorough && is_damaged()
        };
        let Some(mut file) = self.lock_if(is_lost) else { return Ok(Ok(false)) };
        let path = file.layout.hard_state.clone();
        let replace = || {
            let (new_file, temp_path) = write_temp_file(disk, &path, &encode_file(&file.record))?;
            let status = disk.status(&temp_path).map_err(StorageError::disk("find", &temp_path))?;
            disk.rename(&temp_path, &path).map_err(StorageError::disk("rename", &temp_path))?;
            Ok((new_file, status.inode))
        };
        match replace() {
            Ok(replaced) => (file.file, file.inode) = replaced,
            Err(error) => return Ok(Err(error)),
        }
        // Without this, a power loss could bring back the old file, which lacks the next votes.
        sync_parent(disk, &path).map(|()| Ok(true))
    }

    /// The same for the identity file, which the log thread writes under the same lock.
    pub(crate) fn rewrite_identity_if_lost(
        &self,
        disk: &D,
        is_thorough: bool,
    ) -> Result<bool, StorageError> {
        let access = if is_thorough { AccessMode::Scrub } else { AccessMode::Read };
        let is_lost = |(layout, _, record): &Expectation| {
            identity::is_lost(disk, layout, &record.identity, access)
        };
        let Some(file) = self.lock_if(is_lost) else { return Ok(false) };
        identity::write(disk, &file.layout, &file.record.identity).map(|()| true)
    }

    /// Every write of the log takes the lock, so the first look at the disk does without it. An
    /// update can mislead that look, but not the second.
    fn lock_if(
        &self,
        is_lost: impl Fn(&Expectation) -> bool,
    ) -> Option<MutexGuard<'_, HardStateFile<D>>> {
        let expectation =
            |file: &HardStateFile<D>| (file.layout.clone(), file.inode, file.record.clone());
        let first = expectation(&self.lock());
        is_lost(&first).then(|| self.lock()).filter(|file| is_lost(&expectation(file)))
    }
}

/// Where the file should be, which file it should be, and what it should hold.
type Expectation = (DirectoryLayout, Inode, HardStateRecord);

#[cfg(test)]
mod tests {
    use raft_model::{ClusterId, DoubtReason, Epoch};

    use super::*;

    #[test]
    fn node_that_release_0_10_marked_as_regressed_is_in_doubt() {
        let (node, cluster) = (NodeId::new(3).unwrap(), Some((ClusterId(7), Epoch(1))));
        let identity = DirectoryIdentity { node, incarnation: Incarnation(9), cluster };
        let page = HardStateRecord::new(identity).encode();
        let (flags, body) = PAGE_KIND.decode(&page).unwrap();
        // That release wrote 1 at offset 128, and only zeros after it.
        let mut body = body[..128 - PAGE_BODY_OFFSET].to_vec();
        body.put_u64_le(1);
        let record = HardStateRecord::decode(&PAGE_KIND.encode(flags, &body)).unwrap();
        assert_eq!(record.provenance.doubt, Some(DoubtReason::Regressed));
        assert_eq!(record.pending_quarantine, None);
    }
}
