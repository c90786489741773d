//! Damage to durable data.

use super::file::{PAGE, SECTOR, sectors_of};
use super::marks::DiskMark;
use super::state::State;

impl State {
    /// Flips one bit of a file on the device.
    pub(super) fn rot(&mut self, file: u32, bit: u64) {
        let offset = bit / 8;
        let sector = 1 << (offset as usize % PAGE / SECTOR);
        let page = self.files[file as usize].page(offset as usize / PAGE);
        let hidden = page.resident;
        let mut bytes = *page.held();
        bytes[offset as usize % PAGE] ^= 1 << (bit % 8);
        page.damage(sector, &bytes);
        self.marks.hit(DiskMark::Rotted);
        if hidden {
            self.marks.hit(DiskMark::RotHidden);
        }
        self.note(offset - offset % SECTOR as u64);
    }

    /// The device loses a range of sectors, as if they had never been written.
    pub(super) fn lose_written(&mut self, file: u32, from: u64, to: u64) {
        let end = to.min(self.files[file as usize].device_length) as usize;
        let mut at = from as usize;
        while at < end {
            let (number, begin) = (at / PAGE, at % PAGE);
            let stop = PAGE.min(begin + end - at);
            self.files[file as usize].page(number).damage(sectors_of(begin, stop), &[0; PAGE]);
            at += stop - begin;
        }
        self.marks.hit(DiskMark::WriteLost);
        self.note(from);
    }
}
