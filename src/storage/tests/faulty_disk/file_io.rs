//! Reads, writes and syncs on the files and mapped regions of the simulated disk.

use std::io;

use super::{FaultyFile, FaultyRegion};
use crate::{DiskFile, MappedRegion};

impl DiskFile for FaultyFile {
    type Region = FaultyRegion;

    fn length(&self) -> io::Result<u64> {
        let file = &self.disk.state().files[self.file_index];
        Ok(file.cached.len() as u64 + file.phantom_bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let file = &mut self.disk.state().files[self.file_index];
        let bytes = if self.bypass_cache { &file.device } else { &file.cached };
        let end = offset as usize + buffer.len();
        match bytes.get(offset as usize..end) {
            Some(source) => buffer.copy_from_slice(source),
            None => {
                file.phantom_bytes = 0;
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.try_operation()?;
        let length = state.files[self.file_index].cached.len();
        if (offset as usize + bytes.len()).saturating_sub(length) > state.free_bytes() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.files[self.file_index].write(offset as usize, bytes);
        Ok(())
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.try_operation()?;
        if length as usize > state.free_bytes() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = &mut state.files[self.file_index];
        file.cached.resize(length as usize, 0);
        file.is_length_dirty = true;
        Ok(())
    }

    fn cut(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.try_operation()?;
        let file = &mut state.files[self.file_index];
        file.cached.truncate(length as usize);
        file.is_length_dirty = true;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        let should_fail = state.count_operation()?;
        let file = &mut state.files[self.file_index];
        file.sync(0, usize::MAX / 2, should_fail)
    }

    fn drop_cache(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        // Mapped pages can't be evicted. Simulate that for every second file.
        let is_mapped = self.file_index.is_multiple_of(2);
        let file = &mut state.files[self.file_index];
        if !is_mapped && file.dirty_sectors.is_empty() && !file.is_length_dirty {
            file.cached = file.device.clone();
        }
        Ok(())
    }

    fn map(&self, length: usize) -> io::Result<FaultyRegion> {
        assert!(self.disk.state().files[self.file_index].cached.len() >= length);
        Ok(FaultyRegion { disk: self.disk.clone(), file_index: self.file_index, length })
    }

    fn is_reusable(&self) -> io::Result<bool> {
        Ok(true)
    }
}

impl MappedRegion for FaultyRegion {
    fn store(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        assert!(offset + bytes.len() <= self.length);
        let mut state = self.disk.state();
        state.try_operation()?;
        state.files[self.file_index].write(offset, bytes);
        Ok(())
    }

    fn sync(&mut self, offset: usize, length: usize) -> io::Result<()> {
        let mut state = self.disk.state();
        let should_fail = state.count_operation()?;
        // The kernel syncs whole pages.
        let (from, to) = (offset / 4096 * 4096, (offset + length).next_multiple_of(4096));
        state.files[self.file_index].sync(from, to, should_fail)
    }
}
