//! Identifies the file systems that don't meet the assumptions in docs/specs/file-formats.md.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::directory::layout::DirectoryLayout;

const COPY_ON_WRITE_REASON: &str = "it may copy preallocated blocks on write, so a full disk can \
                                    stop the node in the middle of a write. Use ext4 or XFS";
const NETWORK_REASON: &str =
    "a network file system can't promise that synced data is on the disk. Use a local disk";
const IN_MEMORY_REASON: &str = "it keeps files in memory, and a restart of the host loses them";
const OVERLAY_REASON: &str = "it is usually a container's writable layer, which is deleted with \
                              the container. Mount a volume there";
const FUSE_REASON: &str =
    "the program behind it may report a sync before the data is on a disk. Use ext4 or XFS";

/// A type of file system, by its magic number in `statfs(2)`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileSystemType(pub u32);

impl FileSystemType {
    pub(super) const BTRFS: FileSystemType = FileSystemType(0x9123_683e);
    /// Also ext2 and ext3.
    pub(crate) const EXT4: FileSystemType = FileSystemType(0xef53);
    /// Also virtiofs, with which virtual machines share folders.
    const FUSE: FileSystemType = FileSystemType(0x6573_5546);
    pub(super) const OVERLAY: FileSystemType = FileSystemType(0x794c_7630);
    const RAMFS: FileSystemType = FileSystemType(0x8584_58f6);
    const TMPFS: FileSystemType = FileSystemType(0x0102_1994);
    pub(crate) const XFS: FileSystemType = FileSystemType(0x5846_5342);

    /// The type of the file system that holds `path`.
    pub fn of(path: &Path) -> io::Result<FileSystemType> {
        Ok(FileSystemType(rustix::fs::statfs(path)?.f_type as u32))
    }

    pub(super) fn of_file(file: &File) -> rustix::io::Result<FileSystemType> {
        Ok(FileSystemType(rustix::fs::fstatfs(file)?.f_type as u32))
    }

    /// The worst unsupported file system in a data directory, whose parts may be separate volumes.
    #[must_use]
    pub fn find_unsupported(directory: &Path) -> Option<FileSystemType> {
        let DirectoryLayout { root, log, snapshots, .. } = DirectoryLayout::new(directory);
        let types = [log, root, snapshots].map(|path| FileSystemType::of(&path));
        let unsupported = types.into_iter().flatten().filter(|kind| kind.warning().is_some());
        unsupported.min_by_key(|kind| (!kind.is_in_memory(), kind.depends_on_backing()))
    }

    /// Whether a restart of the host loses all files, even synced ones.
    #[must_use]
    pub fn is_in_memory(self) -> bool {
        [FileSystemType::RAMFS, FileSystemType::TMPFS].contains(&self)
    }

    /// Whether this type only passes files on, so that its safety depends on what is behind it.
    #[must_use]
    pub fn depends_on_backing(self) -> bool {
        [FileSystemType::OVERLAY, FileSystemType::FUSE].contains(&self)
    }

    /// Why a node can't rely on this file system, if it can't.
    #[must_use]
    pub fn warning(self) -> Option<String> {
        let (name, reason) = match self {
            FileSystemType(0xca45_1a4e) => ("bcachefs", COPY_ON_WRITE_REASON),
            FileSystemType::BTRFS => ("btrfs", COPY_ON_WRITE_REASON),
            FileSystemType(0x2fc1_2fc1) => ("ZFS", COPY_ON_WRITE_REASON),
            FileSystemType(0x00c3_6400) => ("Ceph", NETWORK_REASON),
            // CIFS, SMB and SMB2.
            FileSystemType(0xff53_4d42 | 0x517b | 0xfe53_4d42) => ("SMB", NETWORK_REASON),
            FileSystemType(0x6969) => ("NFS", NETWORK_REASON),
            FileSystemType(0x0102_1997) => ("9P", NETWORK_REASON),
            FileSystemType::RAMFS => ("ramfs", IN_MEMORY_REASON),
            FileSystemType::TMPFS => ("tmpfs", IN_MEMORY_REASON),
            FileSystemType::OVERLAY => ("overlayfs", OVERLAY_REASON),
            FileSystemType::FUSE => ("FUSE", FUSE_REASON),
            _ => return None,
        };
        Some(format!("{name} isn't supported: {reason}"))
    }
}
