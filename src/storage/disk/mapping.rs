//! Memory-mapped files. Only this module, `allocator.rs` and `lua/shared_memory.rs` contain
//! `unsafe` code.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsFd;

use memmap2::{Advice, MmapOptions, MmapRaw};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::{Errno, pwritev, retry_on_intr};
use signal_hook::consts::SIGBUS;

use super::preallocation::{ZERO_PAGE, write_zeros};
use super::sync::{check_file_system, sync_data};
use crate::MappedRegion;

/// A shared, writable memory mapping of a file.
///
/// The mapping is write-only. No reference to the mapped bytes is ever created, so the kernel and
/// readers of the file can access them without violating Rust's aliasing rules.
#[derive(Debug)]
pub struct FileMapping {
    map: MmapRaw,
    /// The open file behind the mapping. It reports a sync error only once, and to this process.
    file: File,
    /// Whether the file has old bytes, which Linux reads before it lets part of a page change.
    has_old_bytes: bool,
}

/// Blocks of at least this many bytes are normally written with a system call. Like the mapping, it
/// goes through the page cache, but fills that in larger units, which sync faster.
const PWRITE_THRESHOLD: usize = 16_384;

impl FileMapping {
    /// Maps the first `length` bytes of `file`.
    pub(crate) fn new(file: File, length: usize) -> io::Result<FileMapping> {
        let map = MmapOptions::new().len(length).map_raw(&file).map_err(|error| {
            match Errno::from_io_error(&error) {
                // `mmap` uses this code for a file system that has no shared mappings.
                Some(Errno::NODEV) => Errno::OPNOTSUPP.into(),
                _ => error,
            }
        })?;
        // Disable readahead. Otherwise touching a page loads its neighbours into the page cache, in
        // folios of up to 2 MiB. One store then dirties an entire folio, and each sync writes all
        // of it.
        map.advise(Advice::Random)?;
        Ok(FileMapping { map, file, has_old_bytes: false })
    }

    pub(super) fn with_old_bytes(self) -> FileMapping {
        FileMapping { has_old_bytes: true, ..self }
    }

    /// Writes `parts` with system calls. Storing the short ones through the mapping would cost a
    /// page fault for each page, and a TLB flush on all cores when the sync write-protects the page
    /// again.
    fn write_all(&self, mut offset: usize, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        while !parts.is_empty() {
            let written = retry_on_intr(|| pwritev(&self.file, parts, offset as u64))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut parts, written);
            offset += written;
        }
        Ok(())
    }
}

impl MappedRegion for FileMapping {
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let end = offset.checked_add(bytes.len()).expect("the end offset doesn't overflow");
        assert!(end <= self.map.len(), "{offset}..{end} of {}", self.map.len());
        // SAFETY: the range lies within the mapping, as asserted above, and the mapping lives as
        // long as `self`. Source and destination can't overlap: `bytes` is a Rust slice, and no
        // slice of the mapping is ever created. `&mut self` excludes other stores from this
        // process. The pages are backed: the file was fully allocated before it was mapped, and is
        // never truncated while mapped.
        unsafe {
            std::ptr::copy_nonoverlapping(
                bytes.as_ptr(),
                self.map.as_mut_ptr().add(offset),
                bytes.len(),
            );
        }
        Ok(())
    }

    fn store_all<'a>(
        &mut self,
        mut offset: usize,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
        must_map: bool,
    ) -> io::Result<()> {
        let length: usize = parts.clone().map(<[u8]>::len).sum();
        let end = offset + length;
        assert!(end <= self.map.len(), "{offset}..{end} of {}", self.map.len());
        let is_large = length >= PWRITE_THRESHOLD;
        // A system call can replace a whole page of old bytes without reading it.
        let enters_old_page = self.has_old_bytes && end > offset.next_multiple_of(ZERO_PAGE.len());
        if !must_map && (is_large || enters_old_page) {
            let mut slices: Vec<IoSlice<'_>> = parts.map(IoSlice::new).collect();
            let page_end = end.next_multiple_of(ZERO_PAGE.len()).min(self.map.len());
            if enters_old_page && page_end > end {
                slices.push(IoSlice::new(&ZERO_PAGE[..page_end - end]));
            }
            return self.write_all(offset, &mut slices);
        }
        if is_large {
            // These save a read and a fault for each page. If they fail, as the second does before
            // Linux 5.14, the stores fault as usual.
            if self.has_old_bytes {
                let _ = self.map.advise_range(Advice::WillNeed, offset, length);
            }
            let _ = self.map.advise_range(Advice::PopulateWrite, offset, length);
        }
        for part in parts {
            self.store(offset, part)?;
            offset += part.len();
        }
        Ok(())
    }

    fn zero_fill(&self, offset: usize, length: usize) -> io::Result<()> {
        let end = offset + length;
        assert!(end <= self.map.len(), "{offset}..{end} of {}", self.map.len());
        write_zeros(&self.file, offset as u64..end as u64)?;
        sync_data(&self.file)
    }

    fn sync(&self, offset: usize, length: usize) -> io::Result<()> {
        self.map.flush_range(offset, length)?;
        check_file_system(&self.file)
    }
}

/// The message when the disk can't back a mapped page.
const SIGBUS_MESSAGE: &[u8] =
    b"error: SIGBUS: the disk can't back a mapped page of the log; what was \
acknowledged is on disk, unless another program has truncated the file: free some space if the \
file system is full and copies on write, and otherwise look at the kernel's log; exit 74\n";

/// How long the signal handler waits for standard error to become writable.
const STDERR_TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

const DISK_ERROR_EXIT_CODE: i32 = 74;

/// Installs a SIGBUS handler that prints one line to standard error and exits with code 74. Without
/// it, a store to a mapped page that the disk can't back would kill the process without an
/// explanation.
///
/// The signal isn't expected: every mapped page has disk space reserved, pages are only written,
/// and the node truncates no mapped file. It occurs if the device fails while a page is read in
/// for a partial overwrite, if a full file system has to copy the page's block, or if another
/// program truncates the file.
pub fn exit_on_sigbus() -> io::Result<()> {
    let stderr = io::stderr().as_fd().try_clone_to_owned()?;
    let action = move || {
        // The process exits even if a stuck terminal doesn't accept the line.
        let mut poll_fds = [PollFd::new(&stderr, PollFlags::OUT)];
        if rustix::event::poll(&mut poll_fds, Some(&STDERR_TIMEOUT)).is_ok_and(|ready| ready > 0) {
            let _ = rustix::io::write(&stderr, SIGBUS_MESSAGE);
        }
        signal_hook::low_level::exit(DISK_ERROR_EXIT_CODE);
    };
    // SAFETY: the action runs in a signal handler, so it may only do what is safe there. It makes
    // three system calls: poll(2), write(2) of a constant, and exit_group(2) through _exit(3). It
    // touches no memory that can change, takes no lock and allocates nothing. It never returns, so
    // the failed store isn't resumed.
    unsafe { signal_hook::low_level::register(SIGBUS, action) }?;
    Ok(())
}
