//! One file: the bytes that programs see, the bytes on the device, and the differences between
//! them.

pub(super) const PAGE: usize = 4096;
pub(super) const SECTOR: usize = 512;

type Bytes = Box<[u8; PAGE]>;

const ZEROS: [u8; PAGE] = [0; PAGE];

/// A page of a file. The masks have one bit for each sector.
#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    /// The content in the cache, if it may differ from the device.
    pub(super) cache: Option<Bytes>,
    /// The content on the device; `None` means zeros.
    pub(super) device: Option<Bytes>,
    /// Sectors that were written and may not be on the device.
    pub(super) dirty: u8,
    /// Sectors that count as clean although cache and device differ.
    pub(super) stale: u8,
    /// Sectors that were reported as durable and aren't on the device.
    pub(super) bad: u8,
    /// Whether the cache holds the page.
    pub(super) resident: bool,
}

impl Page {
    pub(super) fn seen(&self) -> &[u8; PAGE] {
        self.cache.as_deref().unwrap_or_else(|| self.held())
    }

    pub(super) fn held(&self) -> &[u8; PAGE] {
        self.device.as_deref().unwrap_or(&ZEROS)
    }

    /// Gives write access to the bytes in the cache.
    pub(super) fn cache_mut(&mut self) -> &mut [u8; PAGE] {
        self.resident = true;
        self.cache.get_or_insert_with(|| self.device.clone().unwrap_or_else(|| Box::new(ZEROS)))
    }

    pub(super) fn device_mut(&mut self) -> &mut [u8; PAGE] {
        self.device.get_or_insert_with(|| Box::new(ZEROS))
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
        self.dirty &= !sectors;
        self.stale &= !sectors;
        self.bad &= !sectors;
    }

    /// Removes the page from the cache.
    pub(super) fn drop_cache(&mut self) {
        self.cache = None;
        self.dirty = 0;
        self.stale = 0;
        self.resident = false;
    }

    /// Replaces these sectors on the device, and not in the cache.
    pub(super) fn damage(&mut self, sectors: u8, bytes: &[u8; PAGE]) {
        if self.resident {
            self.cache_mut();
            self.stale |= sectors & !self.dirty;
        }
        let device = self.device_mut();
        sector_ranges(sectors).for_each(|at| device[at.clone()].copy_from_slice(&bytes[at]));
        self.bad |= sectors;
    }
}

/// The byte ranges of runs of sectors.
pub(super) fn sector_ranges(sectors: u8) -> impl Iterator<Item = std::ops::Range<usize>> {
    (0..8).filter(move |at| sectors >> at & 1 == 1).map(|at| at * SECTOR..(at + 1) * SECTOR)
}

/// The sectors that a part of a page touches.
pub(super) fn sectors_of(from: usize, to: usize) -> u8 {
    let (first, end) = (from / SECTOR, to.div_ceil(SECTOR));
    ((1_u16 << end) - (1_u16 << first)) as u8
}

#[derive(Clone, Debug, Default)]
pub(super) struct FileState {
    pub(super) pages: Vec<Page>,
    pub(super) length: u64,
    /// The length as the device knows it.
    pub(super) device_length: u64,
    /// Changes of the length that may not have reached the device, in order.
    pub(super) lengths: Vec<u64>,
    /// The numbers of the dirty pages. Some may have become clean.
    pub(super) dirty: Vec<u32>,
    /// Whether a writeback has failed and no sync has reported it.
    pub(super) late_error: bool,
    pub(super) mapped: u32,
    pub(super) handles: u32,
    /// Until when earlier operations keep the file busy.
    pub(super) busy_until: u64,
}

impl FileState {
    pub(super) fn page(&mut self, number: usize) -> &mut Page {
        if self.pages.len() <= number {
            self.pages.resize_with(number + 1, Page::default);
        }
        &mut self.pages[number]
    }

    /// Stores bytes within the length.
    pub(super) fn store(&mut self, offset: u64, bytes: &[u8]) {
        let mut at = offset as usize;
        let mut left = bytes;
        while !left.is_empty() {
            let (number, from) = (at / PAGE, at % PAGE);
            let count = left.len().min(PAGE - from);
            let page = self.page(number);
            let was_dirty = page.dirty != 0;
            page.cache_mut()[from..from + count].copy_from_slice(&left[..count]);
            // The kernel writes whole pages, so sectors that wrongly count as clean are written
            // too.
            page.dirty |= sectors_of(from, from + count) | page.stale;
            page.stale = 0;
            if !was_dirty {
                self.dirty.push(number as u32);
            }
            at += count;
            left = &left[count..];
        }
    }

    /// Reads what programs see, or what the device holds, within the length.
    pub(super) fn load(&self, offset: u64, buffer: &mut [u8], device: bool) {
        let mut at = offset as usize;
        let mut left = buffer;
        while !left.is_empty() {
            let (number, from) = (at / PAGE, at % PAGE);
            let count = left.len().min(PAGE - from);
            let page = self.pages.get(number);
            let bytes = match page {
                Some(page) if device => page.held(),
                Some(page) => page.seen(),
                None => &ZEROS,
            };
            let (now, later) = left.split_at_mut(count);
            now.copy_from_slice(&bytes[from..from + count]);
            left = later;
            at += count;
        }
    }

    /// Changes the length as programs see it.
    pub(super) fn set_length(&mut self, length: u64) {
        if length < self.length {
            self.hide_after(length);
        }
        self.length = length;
        self.lengths.push(length);
    }

    /// Makes programs see zeros after `length` if the file grows again.
    fn hide_after(&mut self, length: u64) {
        let (first, part) = (length as usize / PAGE, length as usize % PAGE);
        for (at, page) in self.pages.iter_mut().enumerate().skip(first) {
            let from = if at == first { part } else { 0 };
            page.cache_mut()[from..].fill(0);
            let gone = sectors_of(from.next_multiple_of(SECTOR), PAGE);
            page.dirty &= !gone;
            page.stale &= !gone;
        }
    }

    /// Applies the first `count` changes of the length to the device.
    pub(super) fn apply_lengths(&mut self, count: usize) {
        for at in 0..count {
            let length = self.lengths[at];
            if length < self.device_length {
                self.cut_device(length);
            }
            self.device_length = length;
        }
        self.lengths.clear();
    }

    /// The device forgets the bytes after `length`.
    pub(super) fn cut_device(&mut self, length: u64) {
        let (first, part) = (length as usize / PAGE, length as usize % PAGE);
        for (at, page) in self.pages.iter_mut().enumerate().skip(first) {
            let from = if at == first { part } else { 0 };
            if from == 0 {
                page.device = None;
            } else if let Some(device) = &mut page.device {
                device[from..].fill(0);
            }
            page.bad &= !sectors_of(from.next_multiple_of(SECTOR), PAGE);
        }
    }

    /// The numbers of the dirty pages in a range of bytes.
    pub(super) fn dirty_in(&self, from: u64, to: u64) -> Vec<u32> {
        let (first, end) = (from / PAGE as u64, to.div_ceil(PAGE as u64));
        let mut found: Vec<u32> = self
            .dirty
            .iter()
            .copied()
            .filter(|number| (first..end).contains(&u64::from(*number)))
            .filter(|number| self.pages[*number as usize].dirty != 0)
            .collect();
        found.sort_unstable();
        found.dedup();
        found
    }

    /// Removes the numbers of pages that are now clean.
    pub(super) fn prune_dirty(&mut self) {
        let pages = &self.pages;
        self.dirty.retain(|number| pages[*number as usize].dirty != 0);
    }

    pub(super) fn has_unsynced(&self) -> bool {
        !self.lengths.is_empty() || self.has_dirty_pages()
    }

    pub(super) fn has_dirty_pages(&self) -> bool {
        self.dirty.iter().any(|at| self.pages[*at as usize].dirty != 0)
    }
}
