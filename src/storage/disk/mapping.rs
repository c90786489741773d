//! Memory-mapped files. Only this module, `allocator.rs` and `lua/shared_memory.rs` contain
//! `unsafe` code.

use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};
use nix::sys::resource::{UsageWho, getrusage};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::{Errno, pwritev, retry_on_intr};
use signal_hook::consts::SIGBUS;

use super::preallocation::{ZERO_PAGE, write_zeros};
use super::sync::check_file_system;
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
    /// The least that a store can dirty: a page, or a block of the file system if that is larger.
    unit_bytes: usize,
    /// The pages before this offset have been requested from the disk.
    prefetched_end: usize,
    /// The offset of a store that has dirtied a large folio, until that is evicted.
    large_folio_at: Option<usize>,
}

/// From this size on, a block's pages are faulted in together. With `Append = auto`, it is written
/// with a system call instead.
const LARGE_BLOCK_BYTES: usize = 16_384;

/// Linux reads no more for one piece of advice than the device's readahead, which is at least this
/// by default.
const PREFETCH_STEP_BYTES: usize = 128 << 10;

/// No folio crosses a multiple of this, if pages have 4 KiB.
const MAX_FOLIO_BYTES: usize = 2 << 20;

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
        let unit_bytes = rustix::param::page_size().max(file.metadata()?.blksize() as usize);
        let (has_old_bytes, prefetched_end, large_folio_at) = (false, 0, None);
        Ok(FileMapping { map, file, has_old_bytes, unit_bytes, prefetched_end, large_folio_at })
    }

    pub(super) fn with_old_bytes(mut self, must_map: bool) -> FileMapping {
        if must_map {
            // The first blocks have no earlier ones that would request their pages.
            self.prefetch(&(0..PREFETCH_STEP_BYTES));
        }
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

    /// Has the kernel read the pages of this block and the next ones in the background, unless they
    /// are cached. Otherwise each store to a new page would wait for the disk.
    fn prefetch(&mut self, block: &Range<usize>) {
        let end = (block.end + 2 * block.len() + PREFETCH_STEP_BYTES).min(self.map.len());
        self.prefetched_end = self.prefetched_end.max(block.start);
        while self.prefetched_end < end {
            let length = PREFETCH_STEP_BYTES.min(self.map.len() - self.prefetched_end);
            // Without it, the stores fault as usual.
            let _ = self.map.advise_range(Advice::WillNeed, self.prefetched_end, length);
            self.prefetched_end += length;
        }
    }

    /// Copies the parts of `block` into the mapping.
    fn store_parts<'a>(
        &mut self,
        block: Range<usize>,
        parts: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<()> {
        let dirtied_before = dirtied_bytes();
        // This saves a fault for each page, and needs Linux 5.14.
        if block.len() >= LARGE_BLOCK_BYTES
            && let Err(error) =
                self.map.advise_range(Advice::PopulateWrite, block.start, block.len())
            && Errno::from_io_error(&error) == Some(Errno::FAULT)
        {
            // A store would raise SIGBUS, whereas a system call names the cause.
            return self.write_all(block.start, &mut Vec::from_iter(parts.map(IoSlice::new)));
        }
        let mut offset = block.start;
        for part in parts {
            self.store(offset, part)?;
            offset += part.len();
        }
        let unit_count = block.end.div_ceil(self.unit_bytes) - block.start / self.unit_bytes;
        if dirtied_bytes().saturating_sub(dirtied_before) > (2 * unit_count + 1) * self.unit_bytes {
            self.large_folio_at = Some(block.start);
        }
        Ok(())
    }

    /// Evicts the rest of the file from the page cache, if a store has met a large folio. Any
    /// program that reads the file can create those, and each sync would write a whole one.
    fn evict_large_folios(&mut self) {
        let Some(offset) = self.large_folio_at.take() else { return };
        let start = offset - offset % MAX_FOLIO_BYTES;
        self.unmap_pages(start..self.map.len());
        // If this fails, the next store meets the folio again.
        let _ = rustix::fs::fadvise(&self.file, start as u64, None, rustix::fs::Advice::DontNeed);
        self.prefetched_end = 0;
    }

    /// Removes pages from the page tables. They stay in the page cache.
    fn unmap_pages(&self, range: Range<usize>) {
        assert!(range.end <= self.map.len(), "{range:?} of {}", self.map.len());
        // SAFETY: the range lies within the mapping, as asserted above. The mapping is shared, so
        // this advice discards no data (madvise(2)), and no reference to the mapped bytes exists.
        // It fails only for locked memory, whose pages may as well stay.
        let _ = unsafe {
            self.map.unchecked_advise_range(UncheckedAdvice::DontNeed, range.start, range.len())
        };
    }
}

/// How much of the page cache this thread has dirtied, in whole folios.
fn dirtied_bytes() -> usize {
    getrusage(UsageWho::RUSAGE_THREAD).map_or(0, |usage| usage.block_writes() as usize * 512)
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
        offset: usize,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
        must_map: bool,
    ) -> io::Result<()> {
        let length: usize = parts.clone().map(<[u8]>::len).sum();
        let end = offset + length;
        assert!(end <= self.map.len(), "{offset}..{end} of {}", self.map.len());
        // A system call can replace a whole page of old bytes without reading it.
        let enters_old_page = self.has_old_bytes && end > offset.next_multiple_of(ZERO_PAGE.len());
        if !must_map && (length >= LARGE_BLOCK_BYTES || enters_old_page) {
            let mut slices: Vec<IoSlice<'_>> = parts.map(IoSlice::new).collect();
            let page_end = end.next_multiple_of(ZERO_PAGE.len()).min(self.map.len());
            if enters_old_page && page_end > end {
                slices.push(IoSlice::new(&ZERO_PAGE[..page_end - end]));
            }
            return self.write_all(offset, &mut slices);
        }
        if must_map {
            self.prefetch(&(offset..end));
        }
        self.store_parts(offset..end, parts)
    }

    fn zero_fill(&self, offset: usize, length: usize) -> io::Result<()> {
        let end = offset + length;
        assert!(end <= self.map.len(), "{offset}..{end} of {}", self.map.len());
        write_zeros(&self.file, offset as u64..end as u64)
    }

    fn sync(&mut self, offset: usize, length: usize) -> io::Result<()> {
        // The sync would write-protect each mapped page, and interrupt the other cores every time.
        self.unmap_pages(offset..offset + length);
        self.map.flush_range(offset, length)?;
        // Only clean folios can be evicted.
        self.evict_large_folios();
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
