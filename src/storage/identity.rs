//! The file that names the node and the cluster of a data directory.

use std::path::Path;

use raft_model::{BootstrapEntry, ByteReader, ClusterId, Epoch, Incarnation, NodeId, PutBytes};

use super::disk::if_found;
use super::layout::Layout;
use super::page::{PAGE_BYTES, PageFault, PageKind};
use super::{Access, Disk, DiskFile, StorageError};

pub(super) const PAGE: PageKind = PageKind { magic: "RAFTIDEN", format: 1 };

/// The length of the file: two copies of one page.
pub(super) const FILE_BYTES: usize = 2 * PAGE_BYTES;

/// The flag of a node that is part of a cluster.
pub(super) const FORMED: u16 = 1;

/// The node and the cluster that a data directory belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    pub node: NodeId,
    /// The identity of the data directory itself, drawn when it was formatted.
    pub incarnation: Incarnation,
    /// The cluster and its epoch, once the node is part of one.
    pub cluster: Option<(ClusterId, Epoch)>,
}

impl Identity {
    /// This identity, as a member of the cluster that begins with `bootstrap`.
    pub(super) fn bootstrapped(&self, bootstrap: &BootstrapEntry) -> Identity {
        let bootstrap = bootstrap.bootstrap();
        Identity { cluster: Some((bootstrap.cluster, bootstrap.epoch)), ..*self }
    }

    /// The flags for a page with this identity.
    pub(super) fn flags(&self) -> u16 {
        if self.cluster.is_some() { FORMED } else { 0 }
    }

    /// Appends the fields that the pages of identity, hard state and segments begin with.
    pub(super) fn put(&self, out: &mut impl PutBytes) {
        let (cluster, epoch) = self.cluster.unwrap_or((ClusterId(0), Epoch(0)));
        out.put_u128_le(cluster.0);
        out.put_u64_le(epoch.0);
        out.put_u128_le(self.incarnation.0);
        out.put_u16_le(self.node.number());
        out.put_slice(&[0; 6]);
    }

    /// Reads what [`Identity::put`] wrote.
    pub(super) fn take(flags: u16, reader: &mut ByteReader<'_>) -> Result<Identity, PageFault> {
        let cluster = ClusterId(reader.u128("cluster id")?);
        let epoch = Epoch(reader.u64("epoch")?);
        let incarnation = Incarnation(reader.u128("incarnation")?);
        let number = reader.u16("node")?;
        let node = NodeId::new(number).ok_or_else(|| reader.invalid("node", 2, 0))?;
        reader.take("reserved", 6)?;
        let cluster = (flags & FORMED != 0).then_some((cluster, epoch));
        Ok(Identity { node, incarnation, cluster })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.put(&mut body);
        PAGE.seal(self.flags(), &body).repeat(2)
    }

    fn decode(page: &[u8]) -> Result<Identity, PageFault> {
        let (flags, body) = PAGE.open(page)?;
        Identity::take(flags, &mut ByteReader::new(body))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct IdentityFound {
    pub(super) identity: Identity,
    /// Which copies are good.
    pub(super) copies: [bool; 2],
}

/// Reads the file; `None` if there is none.
pub(super) fn read<D: Disk>(
    disk: &D,
    layout: &Layout,
    access: Access,
) -> Result<Option<IdentityFound>, StorageError> {
    let path = &layout.identity;
    let damaged = |offset, what| Err(layout.damage(path, offset, what).into());
    let file = if_found(disk.open(path, access)).map_err(StorageError::disk("open", path))?;
    let Some(file) = file else { return Ok(None) };
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    if length < FILE_BYTES as u64 {
        return damaged(length, "it is too short".to_owned());
    }
    let mut bytes = vec![0; FILE_BYTES];
    file.read_at(0, &mut bytes).map_err(StorageError::disk("read", path))?;
    let copies = [0, 1].map(|copy| Identity::decode(&bytes[copy * PAGE_BYTES..][..PAGE_BYTES]));
    for copy in &copies {
        if let Err(PageFault::Newer { found, supported }) = *copy {
            let (path, what) = (path.clone(), "the identity");
            return Err(StorageError::Newer { path, what, found, supported });
        }
    }
    let good = copies.map(|copy| copy.is_ok());
    match copies {
        [Ok(first), Ok(second)] if first != second => {
            damaged(PAGE_BYTES as u64, "its two copies differ".to_owned())
        }
        [Ok(identity), _] | [_, Ok(identity)] => Ok(Some(IdentityFound { identity, copies: good })),
        [Err(fault), Err(_)] => damaged(0, format!("both copies are bad: {fault}")),
    }
}

/// Replaces the file durably.
pub(super) fn write<D: Disk>(
    disk: &D,
    layout: &Layout,
    identity: &Identity,
) -> Result<(), StorageError> {
    replace_file(disk, &layout.root, &layout.identity, &identity.encode())
}

/// Replaces the file at `path` in `directory`, durably and in one step.
pub(super) fn replace_file<D: Disk>(
    disk: &D,
    directory: &Path,
    path: &Path,
    contents: &[u8],
) -> Result<(), StorageError> {
    let unfinished = Layout::unfinished(path);
    let bytes = contents.len() as u64;
    let room = |action| StorageError::room(action, &unfinished, bytes);
    let file = disk.open(&unfinished, Access::Create).map_err(room("create"))?;
    file.allocate(bytes).map_err(room("reserve space for"))?;
    file.write_at(0, contents).map_err(StorageError::disk("write", &unfinished))?;
    file.sync().map_err(StorageError::disk("sync", &unfinished))?;
    disk.rename(&unfinished, path).map_err(StorageError::disk("rename", &unfinished))?;
    disk.sync_directory(directory).map_err(StorageError::disk("sync", directory))
}
