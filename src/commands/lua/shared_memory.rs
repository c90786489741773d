//! Memory that the node shares with its Lua interpreter process.
//!
//! The other process can write to it at any time, so it is only accessed as atomic integers.
//! Casting the mapping to atomics needs `unsafe`.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::sync::atomic::AtomicU64;

use memmap2::MmapRaw;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

/// A mapping of a file from [`create_file`].
#[derive(Debug)]
pub(super) struct SharedMemory(MmapRaw);

/// Creates a zero-filled in-memory file of `len` bytes. Its size is sealed, so accessing a mapping
/// can't raise `SIGBUS`.
pub(super) fn create_file(name: &str, len: usize) -> io::Result<File> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    // A hardened kernel may require `NOEXEC_SEAL`, while kernels before 6.3 reject it.
    let memfd =
        memfd_create(name, flags | MemfdFlags::NOEXEC_SEAL).or_else(|_| memfd_create(name, flags));
    let mut file = File::from(memfd?);
    file.set_len(len as u64)?;
    fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
    // The interpreter inherits the file as its standard error. With the offset at the end, a panic
    // message can't overwrite the contents.
    file.seek(SeekFrom::End(0))?;
    Ok(file)
}

impl SharedMemory {
    pub(super) fn map(file: &File) -> io::Result<SharedMemory> {
        MmapRaw::map_raw(file).map(SharedMemory)
    }

    pub(super) fn cells(&self) -> &[AtomicU64] {
        let SharedMemory(mapping) = self;
        let count = mapping.len() / size_of::<AtomicU64>();
        // SAFETY: The mapping is writable, aligned to a page, has room for `count` integers, and lives as long as
        // `self`. Any bits are a valid `AtomicU64`, which may change under a shared reference. This process makes no
        // other kind of access to it.
        unsafe { std::slice::from_raw_parts(mapping.as_mut_ptr().cast(), count) }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn file_rejects_resizing_and_writes() {
        let mut file = create_file("test", 4096).unwrap();
        assert!(file.set_len(0).is_err());
        assert!(file.set_len(8192).is_err());
        assert!(file.write_all(b"panicked").is_err());
    }
}
