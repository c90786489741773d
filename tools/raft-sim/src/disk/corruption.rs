//! Corrupts durable data on a simulated disk, by bit rot and lost writes.

use super::file::{PAGE_SIZE, SECTOR_SIZE, sector_mask};
use super::markers::DiskMarker;
use super::state::DiskState;

impl DiskState {
    /// Flips one bit of a file on the device.
    pub(super) fn flip_bit(&mut self, file_id: u32, bit_offset: u64) {
        let offset = bit_offset / 8;
        let sector_mask = 1 << (offset as usize % PAGE_SIZE / SECTOR_SIZE);
        let page = self.files[file_id as usize].page_mut(offset as usize / PAGE_SIZE);
        let is_hidden_by_cache = page.is_resident;
        let mut bytes = *page.device_bytes();
        bytes[offset as usize % PAGE_SIZE] ^= 1 << (bit_offset % 8);
        page.corrupt_sectors(sector_mask, &bytes);
        self.markers.hit(DiskMarker::Rotted);
        if is_hidden_by_cache {
            self.markers.hit(DiskMarker::RotHidden);
        }
        self.update_trace_hash(offset - offset % SECTOR_SIZE as u64);
    }

    /// Zeroes the sectors of a byte range on the device, as if they had never been written.
    pub(super) fn lose_range(&mut self, file_id: u32, range_start: u64, range_end: u64) {
        let end = range_end.min(self.files[file_id as usize].device_len) as usize;
        let mut offset = range_start as usize;
        while offset < end {
            let (page_index, start_in_page) = (offset / PAGE_SIZE, offset % PAGE_SIZE);
            let end_in_page = PAGE_SIZE.min(start_in_page + end - offset);
            self.files[file_id as usize]
                .page_mut(page_index)
                .corrupt_sectors(sector_mask(start_in_page, end_in_page), &[0; PAGE_SIZE]);
            offset += end_in_page - start_in_page;
        }
        self.markers.hit(DiskMarker::WriteLost);
        self.update_trace_hash(range_start);
    }
}
