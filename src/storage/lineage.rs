//! The file with the log's [`Lineage`]. It is a hint: it is written without a sync, and ignored if it is damaged.

use super::disk::read_small_file;
use super::identity::{Identity, replace_file};
use super::layout::Layout;
use super::page::{PAGE_BYTES, PageKind};
use super::{Access, Disk, DiskFile, StorageError};
use crate::model::{ByteReader, Lineage};

const PAGE: PageKind = PageKind { magic: "RAFTLINE", format: 1 };

/// `None` unless the file is intact, and of this node, cluster and epoch.
pub(super) fn read<D: Disk>(disk: &D, layout: &Layout, owner: Identity) -> Option<Lineage> {
    let page = read_small_file(disk, &layout.lineage, PAGE_BYTES as u64).ok()?;
    let (flags, body) = PAGE.open(page.get(..PAGE_BYTES)?).ok()?;
    let mut reader = ByteReader::new(body);
    let found = Identity::take(flags, &mut reader).ok()?;
    Lineage::decode(&mut reader).ok().filter(|_| found == owner)
}

/// Opens the file for writing. The caller keeps it open: a volume that is mounted later has its own at this path.
pub(super) fn open<D: Disk>(disk: &D, layout: &Layout) -> Option<D::File> {
    let open = |access| disk.open(&layout.lineage, access);
    open(Access::Write).or_else(|_| open(Access::Create)).ok()
}

/// Overwrites the file. A failure leaves an older hint or none, which is no reason to stop the node.
pub(super) fn write(file: &impl DiskFile, owner: Identity, lineage: &Lineage) {
    let _ = file.write_at(0, &encode(owner, lineage));
}

/// Replaces the file durably, for a lineage that doesn't continue the stored one.
pub(super) fn replace<D: Disk>(
    disk: &D,
    layout: &Layout,
    owner: Identity,
    lineage: &Lineage,
) -> Result<(), StorageError> {
    replace_file(disk, &layout.root, &layout.lineage, &encode(owner, lineage))
}

fn encode(owner: Identity, lineage: &Lineage) -> Vec<u8> {
    let mut body = Vec::new();
    owner.put(&mut body);
    lineage.encode(&mut body);
    PAGE.seal(owner.flags(), &body)
}
