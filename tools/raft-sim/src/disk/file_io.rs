//! Reads, writes and syncs of simulated files, and the faults that are injected into them.
//!
//! Each operation runs at once, and records how to undo it in case of a crash before the end of its
//! `span`, the simulated time that it takes. Fault rates (`_ppm`) are in parts per million.
//!
//! A page has one copy in the page cache and one on the device, and three masks with a bit per
//! sector:
//!
//! - A *dirty* sector was written, and may not be on the device.
//! - A *stale* sector is marked as clean although the cache and the device differ.
//! - A *corrupt* sector was reported as durable, but is wrong on the device.

use std::io;

use super::file::{PAGE_SIZE, Page, sector_ranges};
use super::markers::DiskMarker;
use super::state::{DiskState, IoKind, TimeSpan, io_error, no_space_error};
use super::undo_log::UndoAction;

impl DiskState {
    /// Changes the length of a file as programs see it.
    pub(super) fn resize(&mut self, file_id: u32, span: TimeSpan, len: u64) {
        let file = &mut self.files[file_id as usize];
        let before = Box::new(file.clone());
        file.set_len(len);
        self.record_undo(span, UndoAction::FileUpdate { file_id, before });
    }

    pub(super) fn write(&mut self, file_id: u32, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset.checked_add(bytes.len() as u64).ok_or(io::ErrorKind::FileTooLarge)?;
        let len = self.files[file_id as usize].len;
        self.wait_for_throughput(bytes);
        let (span, bytes, result) = match self.simulate_file_io(IoKind::Write, file_id) {
            Ok(span) => (span, bytes, Ok(())),
            Err(error) if self.is_read_only || bytes.is_empty() => return Err(error),
            Err(error) => {
                // A failed write may still store a prefix of its bytes.
                let partial_len = self.rng.below(bytes.len() as u64) as usize;
                (TimeSpan { start: self.now - 1, end: self.now }, &bytes[..partial_len], Err(error))
            }
        };
        let extends_file = result.is_ok() && end > len;
        if extends_file {
            if self.is_out_of_space(end - len) {
                return Err(no_space_error());
            }
            self.resize(file_id, span, end);
        } else if result.is_err() && end > len {
            return result;
        }
        self.write_to_cache(file_id, span, offset, bytes, extends_file);
        if self.rng.per_million(self.faults.writeback_ppm) {
            self.write_back_random_page(file_id, span);
        }
        if self.rng.per_million(self.faults.writeback_error_ppm) {
            self.fail_writeback(file_id, span);
        }
        result
    }

    fn write_to_cache(
        &mut self,
        file_id: u32,
        span: TimeSpan,
        offset: u64,
        bytes: &[u8],
        extends_file: bool,
    ) {
        if bytes.is_empty() {
            return;
        }
        let file = &mut self.files[file_id as usize];
        let (start, end) = (offset as usize, offset as usize + bytes.len());
        let mut old_bytes = vec![0; bytes.len()];
        file.read_at(offset, &mut old_bytes, false);
        let pages = start / PAGE_SIZE..end.div_ceil(PAGE_SIZE);
        let masks = pages.map(|page_index| {
            let page = file.page_mut(page_index);
            (page.dirty_mask, page.stale_mask)
        });
        let masks = masks.collect();
        file.write_at(offset, bytes);
        self.record_undo(
            span,
            UndoAction::Write { file_id, offset, old_bytes, masks, extends_file },
        );
    }

    fn pick_dirty_page(&mut self, file_id: u32) -> Option<u32> {
        let file = &self.files[file_id as usize];
        let device_page_count = file.device_len.div_ceil(PAGE_SIZE as u64);
        let dirty_pages = file.dirty_pages_in(0, device_page_count * PAGE_SIZE as u64);
        if dirty_pages.is_empty() {
            return None;
        }
        Some(dirty_pages[self.rng.below(dirty_pages.len() as u64) as usize])
    }

    fn save_pages_for_undo(&mut self, file_id: u32, span: TimeSpan, page_indexes: &[u32]) {
        let file = &mut self.files[file_id as usize];
        let had_writeback_error = file.has_writeback_error;
        let before = page_indexes
            .iter()
            .map(|page_index| (*page_index, file.page_mut(*page_index as usize).clone()))
            .collect();
        self.record_undo(span, UndoAction::PageUpdate { file_id, before, had_writeback_error });
    }

    /// Writes a dirty page to the device without a sync.
    fn write_back_random_page(&mut self, file_id: u32, span: TimeSpan) {
        let Some(page_index) = self.pick_dirty_page(file_id) else { return };
        self.save_pages_for_undo(file_id, span, &[page_index]);
        let page = self.files[file_id as usize].page_mut(page_index as usize);
        page.write_back(page.dirty_mask);
        self.markers.hit(DiskMarker::Writeback);
    }

    /// Fails to write a dirty page to the device, but still marks it as clean.
    fn fail_writeback(&mut self, file_id: u32, span: TimeSpan) {
        let Some(page_index) = self.pick_dirty_page(file_id) else { return };
        self.save_pages_for_undo(file_id, span, &[page_index]);
        let file = &mut self.files[file_id as usize];
        file.has_writeback_error = true;
        let page = file.page_mut(page_index as usize);
        page.stale_mask |= std::mem::take(&mut page.dirty_mask);
        self.markers.hit(DiskMarker::WritebackFailed);
    }

    /// Makes the dirty pages in a range durable.
    pub(super) fn sync(&mut self, file_id: u32, start: u64, end: u64) -> io::Result<()> {
        let span = self.simulate_file_io(IoKind::Sync, file_id)?;
        let keeps_cache = self.rng.per_million(self.faults.sync_error_keeps_cache_ppm);
        if keeps_cache || self.rng.per_million(self.faults.sync_error_reverts_cache_ppm) {
            self.fail_sync(file_id, span, start, end, keeps_cache);
            return Err(io_error());
        }
        let page_indexes = self.files[file_id as usize].dirty_pages_in(start, end);
        let misdirected_page = self.pick_misdirected_page(file_id, &page_indexes);
        self.make_durable(file_id, span, &page_indexes, misdirected_page);
        if self.files[file_id as usize].has_writeback_error {
            self.markers.hit(DiskMarker::LateErrorReported);
            // No page changes, so this saves only the error flag.
            self.save_pages_for_undo(file_id, span, &[]);
            self.files[file_id as usize].has_writeback_error = false;
            return Err(io_error());
        }
        Ok(())
    }

    fn make_durable(
        &mut self,
        file_id: u32,
        span: TimeSpan,
        page_indexes: &[u32],
        misdirected_page: Option<u32>,
    ) {
        let file = &mut self.files[file_id as usize];
        let misdirected_page = misdirected_page
            .map(|page_index| (page_index, file.pages[page_index as usize].clone()));
        if !file.pending_lengths.is_empty() || misdirected_page.is_some() {
            let before = Box::new(file.clone());
            file.apply_pending_lengths(file.pending_lengths.len());
            self.record_undo(span, UndoAction::FileUpdate { file_id, before });
        } else {
            let mut old_device_bytes = Vec::new();
            let mut masks = Vec::with_capacity(page_indexes.len());
            for page_index in page_indexes {
                let page = &file.pages[*page_index as usize];
                masks.push((*page_index, [page.dirty_mask, page.corrupt_mask]));
                let device_bytes = page.device_bytes();
                sector_ranges(page.dirty_mask)
                    .for_each(|range| old_device_bytes.extend_from_slice(&device_bytes[range]));
            }
            self.record_undo(
                span,
                UndoAction::FileSync { file_id, masks, device_bytes: old_device_bytes },
            );
        }
        let file = &mut self.files[file_id as usize];
        let mut overwrote_corruption = false;
        for page_index in page_indexes {
            let page = &mut file.pages[*page_index as usize];
            overwrote_corruption |= page.corrupt_mask & page.dirty_mask != 0;
            page.write_back(page.dirty_mask);
        }
        file.prune_dirty_pages();
        if overwrote_corruption {
            self.markers.hit(DiskMarker::DamageHealed);
        }
        if let Some((page_index, before)) = misdirected_page {
            self.misdirect(file_id, page_index, &before);
        }
    }

    /// Applies a failed sync, in which only some dirty pages reach the device. The other pages
    /// become stale if `keeps_cache` is set, and otherwise revert to their contents on the device.
    fn fail_sync(&mut self, file_id: u32, span: TimeSpan, start: u64, end: u64, keeps_cache: bool) {
        let page_indexes = self.files[file_id as usize].dirty_pages_in(start, end);
        self.save_pages_for_undo(file_id, span, &page_indexes);
        for page_index in page_indexes {
            let reaches_device = self.rng.flip_coin();
            let file = &mut self.files[file_id as usize];
            let is_within_device_len = u64::from(page_index) * (PAGE_SIZE as u64) < file.device_len;
            let page = file.page_mut(page_index as usize);
            if reaches_device && is_within_device_len {
                page.write_back(page.dirty_mask);
            } else if keeps_cache {
                page.stale_mask |= std::mem::take(&mut page.dirty_mask);
            } else {
                revert_dirty_sectors(page);
            }
        }
        self.files[file_id as usize].prune_dirty_pages();
        let marker =
            if keeps_cache { DiskMarker::SyncKeptCache } else { DiskMarker::SyncRevertedCache };
        self.markers.hit(marker);
        self.maybe_become_read_only();
    }

    pub(super) fn maybe_become_read_only(&mut self) {
        if self.rng.per_million(self.faults.read_only_after_error_ppm) {
            self.is_read_only = true;
            self.markers.hit(DiskMarker::BecameReadOnly);
        }
    }

    /// Picks the page to misdirect, if a misdirected write is scheduled for this file.
    fn pick_misdirected_page(&mut self, file_id: u32, page_indexes: &[u32]) -> Option<u32> {
        self.misdirect_target
            .take_if(|target_id| *target_id == file_id && !page_indexes.is_empty())?;
        self.rng.pick(page_indexes).copied()
    }

    /// Writes a page to the wrong location. `before` is the page's state before the sync.
    fn misdirect(&mut self, file_id: u32, page_index: u32, before: &Page) {
        let page_count = self.files[file_id as usize].device_len / PAGE_SIZE as u64;
        let victim_page = if page_count > 1 { self.rng.below(page_count) } else { 0 };
        if page_count < 2 || victim_page == u64::from(page_index) {
            return;
        }
        let file = &mut self.files[file_id as usize];
        let page = file.page_mut(page_index as usize);
        let written_bytes = *page.device_bytes();
        page.corrupt_sectors(before.dirty_mask, before.device_bytes());
        file.page_mut(victim_page as usize).corrupt_sectors(before.dirty_mask, &written_bytes);
        self.markers.hit(DiskMarker::Misdirected);
        self.misdirected_files.push(file_id);
    }

    pub(super) fn read(
        &mut self,
        file_id: u32,
        offset: u64,
        buffer: &mut [u8],
        bypass_cache: bool,
    ) -> io::Result<()> {
        let span = self.simulate_file_io(IoKind::Read, file_id)?;
        let file = &self.files[file_id as usize];
        let end = offset.checked_add(buffer.len() as u64);
        let Some(end) = end.filter(|end| *end <= file.len) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        let mut from_device = bypass_cache && self.faults.supports_direct_reads;
        if from_device && file.has_unsynced_changes() {
            // A direct read first writes back the dirty pages in its range. If a length change
            // hasn't reached the device yet, the read uses the cache instead.
            from_device = file.pending_lengths.is_empty();
            if from_device {
                let page_indexes = file.dirty_pages_in(offset, end);
                self.save_pages_for_undo(file_id, span, &page_indexes);
                let file = &mut self.files[file_id as usize];
                for page_index in page_indexes {
                    let page = file.page_mut(page_index as usize);
                    page.write_back(page.dirty_mask);
                }
                file.prune_dirty_pages();
            }
        }
        self.touch_pages(file_id, offset, end, from_device);
        self.files[file_id as usize].read_at(offset, buffer, from_device);
        Ok(())
    }

    /// Marks the pages of a byte range as cached, unless the read bypasses the cache, and records
    /// whether corrupt sectors were read from the device.
    fn touch_pages(&mut self, file_id: u32, start: u64, end: u64, from_device: bool) {
        let (first_page, end_page) =
            (start as usize / PAGE_SIZE, (end as usize).div_ceil(PAGE_SIZE));
        let mut read_corruption = false;
        for page in self.files[file_id as usize].pages.iter_mut().take(end_page).skip(first_page) {
            read_corruption |= (from_device || !page.is_resident) && page.corrupt_mask != 0;
            page.is_resident |= !from_device;
        }
        if read_corruption {
            self.markers.hit(DiskMarker::DamageRead);
        }
    }

    pub(super) fn drop_cache(&mut self, file_id: u32) -> io::Result<()> {
        let span = self.simulate_file_io(IoKind::ReadMetadata, file_id)?;
        let file = &self.files[file_id as usize];
        // Mapped pages stay in the cache, and so does data that hasn't reached the device.
        if file.map_count > 0 || !file.pending_lengths.is_empty() {
            return Ok(());
        }
        let stale_pages: Vec<u32> = (0..file.pages.len() as u32)
            .filter(|page_index| file.pages[*page_index as usize].stale_mask != 0)
            .collect();
        if !stale_pages.is_empty() {
            self.save_pages_for_undo(file_id, span, &stale_pages);
            self.markers.hit(DiskMarker::StalePageDropped);
        }
        for page in &mut self.files[file_id as usize].pages {
            if page.dirty_mask == 0 {
                page.drop_cache();
            }
        }
        Ok(())
    }
}

/// Replaces the dirty sectors in the cache with their contents on the device.
fn revert_dirty_sectors(page: &mut Page) {
    let sectors = std::mem::take(&mut page.dirty_mask);
    if let Some(mut cache) = page.cache.take() {
        let device_bytes = page.device_bytes();
        sector_ranges(sectors)
            .for_each(|range| cache[range.clone()].copy_from_slice(&device_bytes[range]));
        page.cache = Some(cache);
    }
}
