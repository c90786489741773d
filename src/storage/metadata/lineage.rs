//! The `lineage` file, which stores the log's recent terms and commit index (its [`Lineage`]). This
//! commit index is more recent than the hard state's. The file has a thread of its own, so that
//! commits don't wait for its syncs, and its syncs don't wait for the file thread.
//!
//! The file has three copies of one page, and a corrupt copy is ignored. The first is overwritten
//! often and without a sync, so a power loss may tear it. The others take turns in being written
//! and synced, so one of them is always intact.

use std::io;
use std::sync::{Arc, TryLockError};

use raft_model::{ByteReader, Lineage, LogId, Provenance};

use super::hard_state::HardStateRecord;
use super::identity::DirectoryIdentity;
use crate::directory::layout::DirectoryLayout;
use crate::disk::page::{PAGE_BYTES, PageKind};
use crate::disk::{differs, ignore_not_found};
use crate::threads::shared::SharedStorage;
use crate::{
    AccessMode, Disk, DiskFile, ErrorClass, Inode, IoCause, LineageReport, LineageWork,
    StorageError, SyncMode,
};

const PAGE_KIND: PageKind = PageKind { magic: "RAFTLINE", format: 1 };

/// The offset of the only copy that releases up to 0.11 know.
const UNSYNCED_OFFSET: u64 = 0;

/// The copies are far enough apart that they don't share a device block.
const SYNCED_OFFSETS: [u64; 2] = [32_768, 65_536];

/// Set if the log was synced up to the committed entry. A synced copy implies that too.
const FLAG_LOG_SYNCED: u16 = 2;

/// Returns the provenance in `record` (see docs/internals/rollback-protocol.md), updated from the
/// lineage file.
pub(crate) fn load_provenance<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
) -> Provenance {
    let mut provenance = record.provenance.clone();
    read_copies(disk, layout, record.identity)
        .for_each(|copy| provenance.merge_hint(&copy.lineage));
    provenance
}

/// The last entry that was both committed and synced, so that no crash can have taken it from the
/// log. Read this before the log of a running node.
pub(crate) fn durable_commit<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
) -> LogId {
    let copies = read_copies(disk, layout, record.identity).filter(|copy| copy.is_log_synced);
    copies.map(|copy| copy.lineage.committed()).fold(record.provenance.lost_commit, Ord::max)
}

struct LineageCopy {
    lineage: Lineage,
    is_log_synced: bool,
}

fn read_copies<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    owner: DirectoryIdentity,
) -> impl Iterator<Item = LineageCopy> {
    let file = disk.open(&layout.lineage, AccessMode::Read).ok();
    let offsets = [UNSYNCED_OFFSET].into_iter().chain(SYNCED_OFFSETS);
    offsets.filter_map(move |offset| read_copy(file.as_ref()?, offset, owner))
}

/// Returns `None` unless the copy is intact and belongs to the node, cluster and epoch of `owner`.
fn read_copy(file: &impl DiskFile, offset: u64, owner: DirectoryIdentity) -> Option<LineageCopy> {
    let mut page = [0; PAGE_BYTES];
    file.read_at(offset, &mut page).ok()?;
    let (flags, body) = PAGE_KIND.decode(&page).ok()?;
    let mut reader = ByteReader::new(body);
    let identity = DirectoryIdentity::decode_fields(flags, &mut reader).ok()?;
    let lineage = Lineage::from_bytes(reader.rest()).ok().filter(|_| identity == owner)?;
    let is_log_synced = flags & FLAG_LOG_SYNCED != 0 || offset != UNSYNCED_OFFSET;
    Some(LineageCopy { lineage, is_log_synced })
}

fn encode(owner: DirectoryIdentity, lineage: &Lineage, sync: SyncMode) -> Vec<u8> {
    let mut body = Vec::new();
    owner.encode_fields(&mut body);
    body.extend(lineage.to_bytes());
    let synced_flag = if sync == SyncMode::Always { FLAG_LOG_SYNCED } else { 0 };
    PAGE_KIND.encode(owner.flags() | synced_flag, &body)
}

/// Writes the lineage file on the calling thread. It spawns no threads.
#[derive(Debug)]
pub struct LineageWriter<D: Disk> {
    shared: Arc<SharedStorage<D>>,
}

impl<D: Disk> LineageWriter<D> {
    pub(crate) const fn new(shared: Arc<SharedStorage<D>>) -> LineageWriter<D> {
        LineageWriter { shared }
    }

    /// Performs `work`. Only a failed sync is an error, after which the process must exit: a full
    /// disk or a lack of file descriptors is no reason to stop the node.
    pub fn perform(&mut self, work: &LineageWork) -> Result<LineageReport, StorageError> {
        let page = encode(self.shared.identity(), &work.lineage, self.shared.sync);
        let mut file = self.shared.lineage.lock().expect(EXPECT_LOCK);
        file.write(&self.shared, page, work.needs_sync)
    }
}

const EXPECT_LOCK: &str = "the lineage lock isn't poisoned";

/// The open file, and what this process has written to it.
#[derive(Debug)]
pub(crate) struct LineageFile<D: Disk> {
    /// Opened on first use, and kept open, because the path would refer to a different file if
    /// another volume were mounted there later.
    file: Option<(D::File, Inode)>,
    /// Which of the synced copies is overwritten next. `None` before the first sync.
    next_copy: Option<usize>,
    /// The contents of the unsynced copy and of the newer synced one. Empty until they are written.
    unsynced_page: Vec<u8>,
    synced_page: Vec<u8>,
}

impl<D: Disk> Default for LineageFile<D> {
    fn default() -> LineageFile<D> {
        let (unsynced_page, synced_page) = (Vec::new(), Vec::new());
        LineageFile { file: None, next_copy: None, unsynced_page, synced_page }
    }
}

/// Writes the file again if it was deleted or replaced, and returns whether it did. `is_thorough`
/// looks for damage too.
pub(crate) fn rewrite_if_lost<D: Disk>(
    shared: &SharedStorage<D>,
    is_thorough: bool,
) -> Result<bool, StorageError> {
    let mut file = match shared.lineage.try_lock() {
        // The lineage thread may be waiting for the disk, which only the rarer checks sit out.
        Err(TryLockError::WouldBlock) if is_thorough => shared.lineage.lock().expect(EXPECT_LOCK),
        Err(TryLockError::WouldBlock) => return Ok(false),
        result => result.expect(EXPECT_LOCK),
    };
    if file.unsynced_page.is_empty() || !file.is_lost(shared, is_thorough) {
        return Ok(false);
    }
    let path = &shared.layout.lineage;
    let reopened = open(shared).map_err(StorageError::disk("open", path))?;
    let mut new_file = LineageFile { file: Some(reopened), ..LineageFile::default() };
    let report =
        new_file.write(shared, file.unsynced_page.clone(), shared.sync == SyncMode::Always)?;
    if report == LineageReport::NotDurable || new_file.unsynced_page.is_empty() {
        return Err(StorageError::disk("write", path)(io::Error::other("the disk may be full")));
    }
    // The old file stays in use until now, so that a failed attempt is repeated.
    *file = new_file;
    Ok(true)
}

fn open<D: Disk>(shared: &SharedStorage<D>) -> io::Result<(D::File, Inode)> {
    let open_with = |access| shared.disk.open(&shared.layout.lineage, access);
    // Creating the file would truncate one that exists.
    let file = ignore_not_found(open_with(AccessMode::Write))?
        .map_or_else(|| open_with(AccessMode::Create), Ok)?;
    Ok((file, shared.disk.status(&shared.layout.lineage)?.inode))
}

impl<D: Disk> LineageFile<D> {
    fn is_lost(&self, shared: &SharedStorage<D>, is_thorough: bool) -> bool {
        let (Some((_, inode)), path) = (&self.file, &shared.layout.lineage) else { return false };
        let Ok(status) = ignore_not_found(shared.disk.status(path)) else { return false };
        let is_damaged = || {
            let synced = self.next_copy.map(|next| (SYNCED_OFFSETS[1 - next], &self.synced_page));
            differs(
                &shared.disk,
                path,
                synced.into_iter().chain([(UNSYNCED_OFFSET, &self.unsynced_page)]),
            )
        };
        status.is_none_or(|status| status.inode != *inode) || is_thorough && is_damaged()
    }

    fn write(
        &mut self,
        shared: &SharedStorage<D>,
        page: Vec<u8>,
        needs_sync: bool,
    ) -> Result<LineageReport, StorageError> {
        if self.file.is_none() {
            self.file = open(shared).ok();
        }
        // A failure leaves an older copy or none.
        let written = self.file.as_ref().map(|(file, _)| file.write_at(UNSYNCED_OFFSET, &page));
        self.unsynced_page =
            if matches!(written, Some(Ok(()))) { page.clone() } else { Vec::new() };
        if !needs_sync {
            return Ok(LineageReport::Done);
        }
        match self.write_synced_copy(shared, page) {
            Err(error) if error.class() == ErrorClass::NoSpace => Ok(LineageReport::NotDurable),
            result => result,
        }
    }

    fn write_synced_copy(
        &mut self,
        shared: &SharedStorage<D>,
        page: Vec<u8>,
    ) -> Result<LineageReport, StorageError> {
        let Some((file, _)) = &self.file else { return Ok(LineageReport::NotDurable) };
        let (disk, layout) = (&shared.disk, &shared.layout);
        let sync_error = |path| StorageError::disk_or_no_space("sync", path, PAGE_BYTES as u64);
        let copy = if let Some(copy) = self.next_copy {
            copy
        } else {
            // An earlier process may have exited before it synced the newer copy.
            file.sync().map_err(sync_error(&layout.lineage))?;
            if let Err(error) = disk.sync_directory(&layout.root) {
                // Unlike the sync itself, opening the directory can fail on a healthy disk.
                return match IoCause::of(&error) {
                    IoCause::Device | IoCause::Unknown => Err(sync_error(&layout.root)(error)),
                    _ => Ok(LineageReport::NotDurable),
                };
            }
            let [first, second] = SYNCED_OFFSETS.map(|offset| {
                read_copy(file, offset, shared.identity()).map(|copy| copy.lineage.committed())
            });
            usize::from(second < first)
        };
        if file.write_at(SYNCED_OFFSETS[copy], &page).is_err() {
            return Ok(LineageReport::NotDurable);
        }
        file.sync().map_err(sync_error(&layout.lineage))?;
        (self.next_copy, self.synced_page) = (Some(1 - copy), page);
        Ok(LineageReport::Done)
    }
}
