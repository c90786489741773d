//! The state of one simulated file: the bytes that programs see through the page cache, the bytes
//! on the device, and the differences between them.

pub(super) const PAGE_SIZE: usize = 4096;
pub(super) const SECTOR_SIZE: usize = 512;

/// A length that reaches past the end of any file, and can be added to an offset without overflow.
pub(super) const TO_END_OF_FILE: u64 = u64::MAX / 2;

type PageBuffer = Box<[u8; PAGE_SIZE]>;

const ZERO_PAGE: [u8; PAGE_SIZE] = [0; PAGE_SIZE];

/// A page of a file. The masks have one bit for each sector.
#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    /// The content in the cache, if it may differ from the device.
    pub(super) cache: Option<PageBuffer>,
    /// The content on the device; `None` means zeros.
    pub(super) device: Option<PageBuffer>,
    /// Sectors that were written and may not be on the device.
    pub(super) dirty_mask: u8,
    /// Sectors that are marked as clean although the cache and the device differ.
    pub(super) stale_mask: u8,
    /// Sectors that were reported as durable, but whose data on the device is wrong.
    pub(super) corrupt_mask: u8,
    /// Whether the cache holds the page.
    pub(super) is_resident: bool,
}

impl Page {
    pub(super) fn visible_bytes(&self) -> &[u8; PAGE_SIZE] {
        self.cache.as_deref().unwrap_or_else(|| self.device_bytes())
    }

    pub(super) fn device_bytes(&self) -> &[u8; PAGE_SIZE] {
        self.device.as_deref().unwrap_or(&ZERO_PAGE)
    }

    /// Gives write access to the bytes in the cache.
    pub(super) fn cache_mut(&mut self) -> &mut [u8; PAGE_SIZE] {
        self.is_resident = true;
        self.cache.get_or_insert_with(|| self.device.clone().unwrap_or_else(|| Box::new(ZERO_PAGE)))
    }

    pub(super) fn device_mut(&mut self) -> &mut [u8; PAGE_SIZE] {
        self.device.get_or_insert_with(|| Box::new(ZERO_PAGE))
    }

    /// Copies these sectors from the cache to the device.
    pub(super) fn write_back(&mut self, sectors: u8) {
        if let Some(cache) = self.cache.take() {
            let device = self.device_mut();
            for range in sector_ranges(sectors) {
                device[range.clone()].copy_from_slice(&cache[range]);
            }
            self.cache = Some(cache);
        }
        self.dirty_mask &= !sectors;
        self.stale_mask &= !sectors;
        self.corrupt_mask &= !sectors;
    }

    /// Removes the page from the cache.
    pub(super) fn drop_cache(&mut self) {
        self.cache = None;
        self.dirty_mask = 0;
        self.stale_mask = 0;
        self.is_resident = false;
    }

    /// Overwrites these sectors on the device, but not in the cache.
    pub(super) fn corrupt_sectors(&mut self, sectors: u8, bytes: &[u8; PAGE_SIZE]) {
        if self.is_resident {
            // Copy the old bytes into the cache first, so that programs still see them.
            self.cache_mut();
            self.stale_mask |= sectors & !self.dirty_mask;
        }
        let device = self.device_mut();
        sector_ranges(sectors)
            .for_each(|range| device[range.clone()].copy_from_slice(&bytes[range]));
        self.corrupt_mask |= sectors;
    }
}

/// Returns the byte range within the page of each sector in the mask.
pub(super) fn sector_ranges(sectors: u8) -> impl Iterator<Item = std::ops::Range<usize>> {
    (0..8)
        .filter(move |sector| sectors >> sector & 1 == 1)
        .map(|sector| sector * SECTOR_SIZE..(sector + 1) * SECTOR_SIZE)
}

/// Returns the mask of the sectors that the bytes `start..end` of a page touch.
pub(super) fn sector_mask(start: usize, end: usize) -> u8 {
    let (first_sector, end_sector) = (start / SECTOR_SIZE, end.div_ceil(SECTOR_SIZE));
    ((1_u16 << end_sector) - (1_u16 << first_sector)) as u8
}

#[derive(Clone, Debug, Default)]
pub(super) struct FileState {
    pub(super) pages: Vec<Page>,
    pub(super) len: u64,
    /// The length on the device.
    pub(super) device_len: u64,
    /// Length changes that may not have reached the device, oldest first.
    pub(super) pending_lengths: Vec<u64>,
    /// The indexes of the dirty pages. Some of them may have become clean since.
    pub(super) dirty_pages: Vec<u32>,
    /// Whether a writeback has failed and no sync has reported it.
    pub(super) has_writeback_error: bool,
    /// The number of memory mappings of the file.
    pub(super) map_count: u32,
    pub(super) handle_count: u32,
    /// The time until which earlier operations keep the file busy.
    pub(super) busy_until: u64,
}

impl FileState {
    pub(super) fn page_mut(&mut self, page_index: usize) -> &mut Page {
        if self.pages.len() <= page_index {
            self.pages.resize_with(page_index + 1, Page::default);
        }
        &mut self.pages[page_index]
    }

    /// Writes bytes to the cache. They must lie within the file's length.
    pub(super) fn write_at(&mut self, offset: u64, bytes: &[u8]) {
        let mut position = offset as usize;
        let mut remaining = bytes;
        while !remaining.is_empty() {
            let (page_index, start) = (position / PAGE_SIZE, position % PAGE_SIZE);
            let chunk_len = remaining.len().min(PAGE_SIZE - start);
            let page = self.page_mut(page_index);
            let was_dirty = page.dirty_mask != 0;
            page.cache_mut()[start..start + chunk_len].copy_from_slice(&remaining[..chunk_len]);
            // The kernel writes whole pages, so sectors that are wrongly marked as clean are
            // written too.
            page.dirty_mask |= sector_mask(start, start + chunk_len) | page.stale_mask;
            page.stale_mask = 0;
            if !was_dirty {
                self.dirty_pages.push(page_index as u32);
            }
            position += chunk_len;
            remaining = &remaining[chunk_len..];
        }
    }

    /// Reads the bytes that programs see, or the bytes on the device. They must lie within the
    /// file's length.
    pub(super) fn read_at(&self, offset: u64, buffer: &mut [u8], from_device: bool) {
        let mut position = offset as usize;
        let mut remaining = buffer;
        while !remaining.is_empty() {
            let (page_index, start) = (position / PAGE_SIZE, position % PAGE_SIZE);
            let chunk_len = remaining.len().min(PAGE_SIZE - start);
            let page = self.pages.get(page_index);
            let bytes = match page {
                Some(page) if from_device => page.device_bytes(),
                Some(page) => page.visible_bytes(),
                None => &ZERO_PAGE,
            };
            let (chunk, rest) = remaining.split_at_mut(chunk_len);
            chunk.copy_from_slice(&bytes[start..start + chunk_len]);
            remaining = rest;
            position += chunk_len;
        }
    }

    /// Changes the length as programs see it.
    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            self.zero_cache_after(len);
        }
        self.len = len;
        self.pending_lengths.push(len);
    }

    /// Zeroes the cached bytes after `len`, so that programs see zeros there if the file grows
    /// again.
    fn zero_cache_after(&mut self, len: u64) {
        let (first_page, offset_in_page) = (len as usize / PAGE_SIZE, len as usize % PAGE_SIZE);
        for (page_index, page) in self.pages.iter_mut().enumerate().skip(first_page) {
            let start = if page_index == first_page { offset_in_page } else { 0 };
            page.cache_mut()[start..].fill(0);
            let truncated_sectors = sector_mask(start.next_multiple_of(SECTOR_SIZE), PAGE_SIZE);
            page.dirty_mask &= !truncated_sectors;
            page.stale_mask &= !truncated_sectors;
        }
    }

    /// Applies the first `count` pending length changes to the device, and discards the rest.
    pub(super) fn apply_pending_lengths(&mut self, count: usize) {
        for index in 0..count {
            let len = self.pending_lengths[index];
            if len < self.device_len {
                self.truncate_device(len);
            }
            self.device_len = len;
        }
        self.pending_lengths.clear();
    }

    /// Discards the bytes after `len` on the device.
    pub(super) fn truncate_device(&mut self, len: u64) {
        let (first_page, offset_in_page) = (len as usize / PAGE_SIZE, len as usize % PAGE_SIZE);
        for (page_index, page) in self.pages.iter_mut().enumerate().skip(first_page) {
            let start = if page_index == first_page { offset_in_page } else { 0 };
            if start == 0 {
                page.device = None;
            } else if let Some(device) = &mut page.device {
                device[start..].fill(0);
            }
            page.corrupt_mask &= !sector_mask(start.next_multiple_of(SECTOR_SIZE), PAGE_SIZE);
        }
    }

    /// Returns the sorted indexes of the dirty pages in a byte range.
    pub(super) fn dirty_pages_in(&self, start: u64, end: u64) -> Vec<u32> {
        let (first_page, end_page) = (start / PAGE_SIZE as u64, end.div_ceil(PAGE_SIZE as u64));
        let mut page_indexes: Vec<u32> = self
            .dirty_pages
            .iter()
            .copied()
            .filter(|page_index| (first_page..end_page).contains(&u64::from(*page_index)))
            .filter(|page_index| self.pages[*page_index as usize].dirty_mask != 0)
            .collect();
        page_indexes.sort_unstable();
        page_indexes.dedup();
        page_indexes
    }

    /// Removes the pages that have become clean from `dirty_pages`.
    pub(super) fn prune_dirty_pages(&mut self) {
        let pages = &self.pages;
        self.dirty_pages.retain(|page_index| pages[*page_index as usize].dirty_mask != 0);
    }

    pub(super) fn has_unsynced_changes(&self) -> bool {
        !self.pending_lengths.is_empty() || self.has_dirty_pages()
    }

    pub(super) fn has_dirty_pages(&self) -> bool {
        self.dirty_pages.iter().any(|page_index| self.pages[*page_index as usize].dirty_mask != 0)
    }
}
