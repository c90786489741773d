//! The `identity` file, which records the node and the cluster that a data directory belongs to.

use std::path::{Path, PathBuf};

use raft_model::{BootstrapEntry, ByteReader, ClusterId, Epoch, Incarnation, NodeId, PutBytes};

use crate::directory::layout::DirectoryLayout;
use crate::disk::durable::rename_durably;
use crate::disk::ignore_not_found;
use crate::disk::page::{PAGE_BYTES, PageError, PageKind};
use crate::{AccessMode, Disk, DiskFile, StorageError};

pub(crate) const PAGE_KIND: PageKind = PageKind { magic: "RAFTIDEN", format: 1 };

/// The length of the file: two copies of one page.
pub(crate) const FILE_BYTES: usize = 2 * PAGE_BYTES;

/// Set in the page flags once the node is part of a cluster.
pub(super) const FLAG_BOOTSTRAPPED: u16 = 1;

/// The node and the cluster that a data directory belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DirectoryIdentity {
    pub node: NodeId,
    /// Identifies the data directory itself. Chosen at random when the directory is formatted.
    pub incarnation: Incarnation,
    /// The cluster and its epoch, once the node is part of a cluster.
    pub cluster: Option<(ClusterId, Epoch)>,
}

impl DirectoryIdentity {
    /// Returns this identity with the cluster and epoch of `bootstrap`.
    pub(crate) fn with_bootstrap(&self, bootstrap: &BootstrapEntry) -> DirectoryIdentity {
        let bootstrap = bootstrap.bootstrap();
        DirectoryIdentity { cluster: Some((bootstrap.cluster, bootstrap.epoch)), ..*self }
    }

    /// The flags for a page with this identity.
    pub(crate) fn flags(&self) -> u16 {
        if self.cluster.is_some() { FLAG_BOOTSTRAPPED } else { 0 }
    }

    /// Appends the fields that identity, hard state and segment header pages all start with.
    pub(crate) fn encode_fields(&self, out: &mut impl PutBytes) {
        let (cluster, epoch) = self.cluster.unwrap_or((ClusterId(0), Epoch(0)));
        out.put_u128_le(cluster.0);
        out.put_u64_le(epoch.0);
        out.put_u128_le(self.incarnation.0);
        out.put_u16_le(self.node.number());
        // Reserved bytes.
        out.put_slice(&[0; 6]);
    }

    /// Reads what [`DirectoryIdentity::encode_fields`] wrote.
    pub(crate) fn decode_fields(
        flags: u16,
        reader: &mut ByteReader<'_>,
    ) -> Result<DirectoryIdentity, PageError> {
        let cluster = ClusterId(reader.u128("cluster id")?);
        let epoch = Epoch(reader.u64("epoch")?);
        let incarnation = Incarnation(reader.u128("incarnation")?);
        let raw_id = reader.u16("node")?;
        // 0 is the only invalid value of this 2-byte field.
        let node = NodeId::new(raw_id).ok_or_else(|| reader.invalid("node", 2, 0))?;
        reader.take("reserved", 6)?;
        let cluster = (flags & FLAG_BOOTSTRAPPED != 0).then_some((cluster, epoch));
        Ok(DirectoryIdentity { node, incarnation, cluster })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.encode_fields(&mut body);
        PAGE_KIND.encode(self.flags(), &body).repeat(2)
    }

    fn decode(page: &[u8]) -> Result<DirectoryIdentity, PageError> {
        let (flags, body) = PAGE_KIND.decode(page)?;
        DirectoryIdentity::decode_fields(flags, &mut ByteReader::new(body))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadedIdentity {
    pub(crate) identity: DirectoryIdentity,
    pub(crate) valid_copies: [bool; 2],
}

/// Reads the identity file. Returns `None` if it doesn't exist.
pub(crate) fn read<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    access: AccessMode,
) -> Result<Option<LoadedIdentity>, StorageError> {
    let path = &layout.identity;
    let corrupt = |offset, reason| Err(layout.corruption(path, offset, reason).into());
    let file =
        ignore_not_found(disk.open(path, access)).map_err(StorageError::disk("open", path))?;
    let Some(file) = file else { return Ok(None) };
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    if length < FILE_BYTES as u64 {
        return corrupt(length, "it is too short".to_owned());
    }
    let mut bytes = vec![0; FILE_BYTES];
    file.read_at(0, &mut bytes).map_err(StorageError::disk("read", path))?;
    let copies =
        [0, 1].map(|copy| DirectoryIdentity::decode(&bytes[copy * PAGE_BYTES..][..PAGE_BYTES]));
    for copy in &copies {
        if let Err(PageError::UnsupportedFormat { found, supported }) = *copy {
            let (path, component) = (path.clone(), "the identity");
            return Err(StorageError::UnsupportedFormat { path, component, found, supported });
        }
    }
    let valid_copies = copies.map(|copy| copy.is_ok());
    match copies {
        [Ok(first), Ok(second)] if first != second => {
            corrupt(PAGE_BYTES as u64, "its two copies differ".to_owned())
        }
        [Ok(identity), _] | [_, Ok(identity)] => {
            Ok(Some(LoadedIdentity { identity, valid_copies }))
        }
        [Err(error), Err(_)] => corrupt(0, format!("both copies are bad: {error}")),
    }
}

/// Replaces the file durably.
pub(crate) fn write<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    identity: &DirectoryIdentity,
) -> Result<(), StorageError> {
    replace_file(disk, &layout.identity, &identity.encode())
}

/// Whether the file is missing, or has anything but two copies of `identity`.
pub(crate) fn is_lost<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    identity: &DirectoryIdentity,
    access: AccessMode,
) -> bool {
    match read(disk, layout, access) {
        Ok(Some(loaded)) => loaded.identity != *identity || loaded.valid_copies != [true; 2],
        Ok(None) => true,
        Err(error) => error.blames_file(),
    }
}

/// Atomically and durably replaces the file at `path`.
pub(crate) fn replace_file<D: Disk>(
    disk: &D,
    path: &Path,
    contents: &[u8],
) -> Result<(), StorageError> {
    let (_, temp_path) = write_temp_file(disk, path, contents)?;
    rename_durably(disk, &temp_path, path)
}

/// Durably writes the file that will be renamed to `path`. Returns it with its own path.
pub(super) fn write_temp_file<D: Disk>(
    disk: &D,
    path: &Path,
    contents: &[u8],
) -> Result<(D::File, PathBuf), StorageError> {
    let temp_path = DirectoryLayout::temp_path(path);
    let bytes = contents.len() as u64;
    let map_error = |action| StorageError::disk_or_no_space(action, &temp_path, bytes);
    let file = disk.open(&temp_path, AccessMode::Create).map_err(map_error("create"))?;
    file.allocate(bytes).map_err(map_error("reserve space for"))?;
    file.write_at(0, contents).map_err(StorageError::disk("write", &temp_path))?;
    file.sync().map_err(StorageError::disk("sync", &temp_path))?;
    Ok((file, temp_path))
}
