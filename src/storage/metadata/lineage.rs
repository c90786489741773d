//! The `lineage` file, which stores the log's recent terms and commit index (its [`Lineage`]). This
//! commit index is more recent than the hard state's. The file has a thread of its own, so that
//! commits don't wait for its syncs, and its syncs don't wait for the file thread.
//!
//! The file has three copies of one page, and a corrupt copy is ignored. The first is overwritten
//! often and without a sync, so a power loss may tear it. The others take turns in being written
//! and synced, so one of them is always intact.

use std::io;
use std::sync::Arc;

use raft_model::{ByteReader, Lineage, Provenance};

use super::hard_state::HardStateRecord;
use super::identity::DirectoryIdentity;
use crate::directory::layout::DirectoryLayout;
use crate::disk::ignore_not_found;
use crate::disk::page::{PAGE_BYTES, PageKind};
use crate::threads::shared::SharedStorage;
use crate::{
    AccessMode, Disk, DiskFile, ErrorClass, IoCause, LineageReport, LineageWork, StorageError,
};

const PAGE_KIND: PageKind = PageKind { magic: "RAFTLINE", format: 1 };

/// The offset of the only copy that releases up to 0.11 know.
const UNSYNCED_OFFSET: u64 = 0;

/// The copies are far enough apart that they don't share a device block.
const SYNCED_OFFSETS: [u64; 2] = [32_768, 65_536];

/// Returns the provenance in `record` (see docs/internals/rollback-protocol.md), updated from the
/// lineage file.
pub(crate) fn load_provenance<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
) -> Provenance {
    let mut provenance = record.provenance.clone();
    if let Ok(file) = disk.open(&layout.lineage, AccessMode::Read) {
        [UNSYNCED_OFFSET]
            .into_iter()
            .chain(SYNCED_OFFSETS)
            .filter_map(|offset| read_copy(&file, offset, record.identity))
            .for_each(|lineage| provenance.merge_hint(&lineage));
    }
    provenance
}

/// Returns `None` unless the copy is intact and belongs to the node, cluster and epoch of `owner`.
fn read_copy(file: &impl DiskFile, offset: u64, owner: DirectoryIdentity) -> Option<Lineage> {
    let mut page = [0; PAGE_BYTES];
    file.read_at(offset, &mut page).ok()?;
    let (flags, body) = PAGE_KIND.decode(&page).ok()?;
    let mut reader = ByteReader::new(body);
    let identity = DirectoryIdentity::decode_fields(flags, &mut reader).ok()?;
    Lineage::from_bytes(reader.rest()).ok().filter(|_| identity == owner)
}

fn encode(owner: DirectoryIdentity, lineage: &Lineage) -> Vec<u8> {
    let mut body = Vec::new();
    owner.encode_fields(&mut body);
    body.extend(lineage.to_bytes());
    PAGE_KIND.encode(owner.flags(), &body)
}

/// Writes the lineage file on the calling thread. It spawns no threads.
#[derive(Debug)]
pub struct LineageWriter<D: Disk> {
    shared: Arc<SharedStorage<D>>,
    /// Opened on first use, and kept open, because the path would refer to a different file if
    /// another volume were mounted there later.
    file: Option<D::File>,
    /// Which of the synced copies is overwritten next. `None` before the first sync.
    next_copy: Option<usize>,
}

impl<D: Disk> LineageWriter<D> {
    pub(crate) const fn new(shared: Arc<SharedStorage<D>>) -> LineageWriter<D> {
        LineageWriter { shared, file: None, next_copy: None }
    }

    /// Performs `work`. Only a failed sync is an error, after which the process must exit: a full
    /// disk or a lack of file descriptors is no reason to stop the node.
    pub fn perform(&mut self, work: &LineageWork) -> Result<LineageReport, StorageError> {
        let owner = self.shared.identity();
        let page = encode(owner, &work.lineage);
        if self.file.is_none() {
            self.file = self.open().ok();
        }
        if let Some(file) = &self.file {
            // A failure leaves an older copy or none.
            let _ = file.write_at(UNSYNCED_OFFSET, &page);
        }
        if !work.needs_sync {
            return Ok(LineageReport::Done);
        }
        match self.write_synced_copy(owner, &page) {
            Err(error) if error.class() == ErrorClass::NoSpace => Ok(LineageReport::NotDurable),
            result => result,
        }
    }

    fn open(&self) -> io::Result<D::File> {
        let open_with = |access| self.shared.disk.open(&self.shared.layout.lineage, access);
        // Creating the file would truncate one that exists.
        ignore_not_found(open_with(AccessMode::Write))?
            .map_or_else(|| open_with(AccessMode::Create), Ok)
    }

    fn write_synced_copy(
        &mut self,
        owner: DirectoryIdentity,
        page: &[u8],
    ) -> Result<LineageReport, StorageError> {
        let Some(file) = &self.file else { return Ok(LineageReport::NotDurable) };
        let (disk, layout) = (&self.shared.disk, &self.shared.layout);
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
            let [first, second] = SYNCED_OFFSETS
                .map(|offset| read_copy(file, offset, owner).map(|lineage| lineage.committed()));
            usize::from(second < first)
        };
        if file.write_at(SYNCED_OFFSETS[copy], page).is_err() {
            return Ok(LineageReport::NotDurable);
        }
        file.sync().map_err(sync_error(&layout.lineage))?;
        self.next_copy = Some(1 - copy);
        Ok(LineageReport::Done)
    }
}
