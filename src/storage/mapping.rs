//! Mapped files. Only this module, `allocator.rs` and `lua/shared_memory.rs` have `unsafe`.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use memmap2::{Advice, MmapOptions, MmapRaw};
use rustix::event::{PollFd, PollFlags, Timespec};
use signal_hook::consts::SIGBUS;

use super::MappedRegion;

/// The bytes of a file, mapped shared and for writing.
///
/// The mapping is only written to. There is never a reference to the mapped bytes, so the kernel
/// and readers of the file may access them without breaking the rules of Rust.
#[derive(Debug)]
pub struct FileMapping {
    map: MmapRaw,
    /// The same open file. It reports an error of a sync once, and to this process.
    file: File,
}

/// Stores of at least this many bytes write to the file instead of the mapping. Both fill the page
/// cache, but a write fills it in larger pieces, which are synced faster than single pages. The
/// measurements are in docs/performance.md.
const PWRITE_THRESHOLD: usize = 16_384;

/// Zeros are written in pieces of one page, so that each page is a folio of its own in the cache. A
/// longer write makes longer folios, and a small store then makes all of one dirty.
const ZERO_PAGE: [u8; 4096] = [0; 4096];

impl FileMapping {
    /// Maps the first `length` bytes of `file`.
    pub(super) fn new(file: File, length: usize) -> io::Result<FileMapping> {
        let map = MmapOptions::new().len(length).map_raw(&file)?;
        // Otherwise a page that is touched brings its neighbours into the cache, in folios of up to
        // 2 MiB. One store then makes a whole folio dirty, and each sync writes all of it.
        map.advise(Advice::Random)?;
        Ok(FileMapping { map, file })
    }
}

impl MappedRegion for FileMapping {
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let end = offset.checked_add(bytes.len()).expect("a region is far smaller than memory");
        assert!(end <= self.map.len(), "{offset}..{end} of {}", self.map.len());
        if bytes.len() >= PWRITE_THRESHOLD {
            return self.file.write_all_at(bytes, offset as u64);
        }
        // SAFETY: the range lies within the mapping, as was just asserted, and the mapping lives
        // as long as `self`. Source and target can't overlap: `bytes` is a Rust slice, and no
        // slice of the mapping is ever made. `&mut self` keeps other stores of this process out.
        // The pages are backed: the file was allocated to its whole length before it was mapped
        // and is never cut while it is.
        unsafe {
            std::ptr::copy_nonoverlapping(
                bytes.as_ptr(),
                self.map.as_mut_ptr().add(offset),
                bytes.len(),
            );
        }
        Ok(())
    }

    fn zero_fill(&self, offset: usize, length: usize) -> io::Result<()> {
        let end = offset + length;
        assert!(end <= self.map.len(), "{offset}..{end} of {}", self.map.len());
        for page_offset in (offset..end).step_by(ZERO_PAGE.len()) {
            self.file.write_all_at(
                &ZERO_PAGE[..ZERO_PAGE.len().min(end - page_offset)],
                page_offset as u64,
            )?;
        }
        self.file.sync_data()
    }

    fn sync(&self, offset: usize, length: usize) -> io::Result<()> {
        self.map.flush_range(offset, length)
    }
}

/// The message when the disk can't back a mapped page.
const SIGBUS_MESSAGE: &[u8] =
    b"error: SIGBUS: the disk can't back a mapped page of the log; what was \
acknowledged is on disk, nothing later is: look at the kernel's log; exit 74\n";

/// How long the message may wait for standard error to accept it.
const STDERR_TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

const EXIT_DISK: i32 = 74;

/// Makes the process exit with code 74 and one line on standard error if a store into a mapping
/// finds that the disk can't back it. Without this, only the signal would end the process.
///
/// No such signal is expected: space is reserved for every mapped page, the pages are only written,
/// and a file is never cut while it is mapped. It can only happen if the device fails while a page
/// is read back because a part of it is to be overwritten.
pub fn exit_on_sigbus() -> io::Result<()> {
    let stderr = io::stderr().as_fd().try_clone_to_owned()?;
    let action = move || {
        // The process exits even if a stuck terminal doesn't accept the line.
        let mut poll_fds = [PollFd::new(&stderr, PollFlags::OUT)];
        if rustix::event::poll(&mut poll_fds, Some(&STDERR_TIMEOUT)).is_ok_and(|ready| ready > 0) {
            let _ = rustix::io::write(&stderr, SIGBUS_MESSAGE);
        }
        signal_hook::low_level::exit(EXIT_DISK);
    };
    // SAFETY: the action runs in a signal handler, so it may only do what is safe there. It makes
    // three system calls: poll(2), write(2) of a constant, and exit_group(2) through _exit(3). It
    // touches no memory that can change, takes no lock and allocates nothing. It never returns, so
    // the failed store isn't resumed.
    unsafe { signal_hook::low_level::register(SIGBUS, action) }?;
    Ok(())
}
