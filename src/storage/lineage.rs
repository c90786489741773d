//! The `lineage` file, which stores the log's recent terms and commit index (its [`Lineage`]). This
//! commit index is more recent than the hard state's, but only a hint: the file isn't synced, and
//! is ignored if it is corrupt.

use raft_model::{ByteReader, Lineage, Provenance};

use super::disk::read_small_file;
use super::hard_state::HardStateRecord;
use super::identity::DirectoryIdentity;
use super::layout::DirectoryLayout;
use super::page::{PAGE_BYTES, PageKind};
use super::{AccessMode, Disk, DiskFile};

const PAGE_KIND: PageKind = PageKind { magic: "RAFTLINE", format: 1 };

/// Returns the provenance in `record` (the rollback protocol's persistent state; see
/// docs/internals/rollback-protocol.md), updated with the hint from the lineage file.
pub(super) fn load_provenance<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
) -> Provenance {
    let mut provenance = record.provenance.clone();
    if let Some(hint) = read(disk, layout, record.identity) {
        provenance.merge_hint(&hint);
    }
    provenance
}

/// Returns `None` unless the file is intact and belongs to the node, cluster and epoch of `owner`.
fn read<D: Disk>(disk: &D, layout: &DirectoryLayout, owner: DirectoryIdentity) -> Option<Lineage> {
    let page = read_small_file(disk, &layout.lineage, PAGE_BYTES as u64).ok()?;
    let (flags, body) = PAGE_KIND.decode(page.get(..PAGE_BYTES)?).ok()?;
    let mut reader = ByteReader::new(body);
    let identity = DirectoryIdentity::decode_fields(flags, &mut reader).ok()?;
    Lineage::from_bytes(reader.rest()).ok().filter(|_| identity == owner)
}

/// Opens the file for writing. The caller keeps it open, because the path would refer to a
/// different file if another volume were mounted there later.
pub(super) fn open<D: Disk>(disk: &D, layout: &DirectoryLayout) -> Option<D::File> {
    let open_with = |access| disk.open(&layout.lineage, access);
    open_with(AccessMode::Write).or_else(|_| open_with(AccessMode::Create)).ok()
}

/// Overwrites the file. A failure leaves an older hint or none, which is no reason to stop the node.
pub(super) fn write(file: &impl DiskFile, owner: DirectoryIdentity, lineage: &Lineage) {
    let _ = file.write_at(0, &encode(owner, lineage));
}

fn encode(owner: DirectoryIdentity, lineage: &Lineage) -> Vec<u8> {
    let mut body = Vec::new();
    owner.encode_fields(&mut body);
    body.extend(lineage.to_bytes());
    PAGE_KIND.encode(owner.flags(), &body)
}
