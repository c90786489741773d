//! The effects of process crashes and power losses on a simulated disk.
//!
//! An operation takes effect when it is issued, but completes later in simulated time. `undo_log`
//! lets a crash revert the operations that haven't completed.
//!
//! Each page has a cached copy and a copy on the device. Its masks have one bit per sector: a
//! *dirty* sector awaits writeback, and a *stale* one is marked clean although the two copies
//! differ. `pending_lengths` are a file's unsynced length changes. `markers` records which rare
//! states were reached.

use super::directory::linked_files;
use super::file::{FileState, PAGE_SIZE, Page, TO_END_OF_FILE, sector_ranges};
use super::markers::DiskMarker;
use super::state::DiskState;
use super::undo_log::UndoAction;

/// Which of the unsynced changes survive a power loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SurvivalMode {
    LoseAll,
    KeepAll,
    Random,
}

impl DiskState {
    /// Crashes the process at `now`. Operations that would complete later are undone.
    pub(super) fn crash_process(&mut self, now: u64) {
        self.undo_after(now);
        self.process_generation += 1;
        self.locks.clear();
        self.now = now;
        self.stalled_until = self.stalled_until.min(now);
        self.writing_until = self.writing_until.min(now);
        for directory in &mut self.directories {
            directory.busy_until = directory.busy_until.min(now);
        }
        let mut has_unsynced = false;
        let mut dropped_stale_page = false;
        for file in &mut self.files {
            file.busy_until = file.busy_until.min(now);
            (file.map_count, file.handle_count) = (0, 0);
            has_unsynced |= file.has_unsynced_changes();
            for page in
                file.pages.iter_mut().filter(|page| page.stale_mask != 0 && page.dirty_mask == 0)
            {
                // A cache may drop clean pages at any time, even stale ones, which differ from the
                // device.
                if file.pending_lengths.is_empty() && self.rng.below(4) == 0 {
                    page.drop_cache();
                    dropped_stale_page = true;
                }
            }
        }
        if has_unsynced {
            self.markers.hit(DiskMarker::CacheSurvivedProcess);
        }
        if dropped_stale_page {
            self.markers.hit(DiskMarker::StalePageDropped);
        }
        self.collect_garbage();
        self.update_trace_hash(now);
    }

    /// Reverts the operations that complete after `now`. Of an overwrite in progress, a random
    /// prefix survives.
    fn undo_after(&mut self, now: u64) {
        let mut any_undone = false;
        while let Some(entry) = self.undo_log.pop_back() {
            if entry.end <= now {
                // An earlier entry in the undo log, from the other thread, may still have to be
                // undone. It concerns other files, so the two operations don't affect each other.
                continue;
            }
            let mut keep_len = 0;
            if entry.start <= now {
                match &entry.undo {
                    UndoAction::Write { old_bytes, extends_file: false, .. } => {
                        keep_len = self.rng.below(old_bytes.len() as u64 + 1) as usize;
                        self.markers.hit(DiskMarker::CrashInWrite);
                    }
                    undo if undo.is_sync() => self.markers.hit(DiskMarker::CrashInSync),
                    _ => {}
                }
            }
            any_undone |= entry.start > now;
            entry.undo.apply(&mut self.files, &mut self.directories, keep_len);
        }
        if any_undone {
            self.markers.hit(DiskMarker::OperationsUndone);
        }
    }

    /// Simulates a power loss at `now`. The page cache is lost, and any part of the unsynced data
    /// may survive.
    pub(super) fn lose_power(&mut self, now: u64) {
        self.crash_process(now);
        let (data_mode, directory_mode) = match self.rng.below(8) {
            0 => (SurvivalMode::LoseAll, SurvivalMode::LoseAll),
            1 => (SurvivalMode::KeepAll, SurvivalMode::KeepAll),
            2 => (SurvivalMode::LoseAll, SurvivalMode::KeepAll),
            3 => (SurvivalMode::KeepAll, SurvivalMode::LoseAll),
            _ => (SurvivalMode::Random, SurvivalMode::Random),
        };
        let mut files_with_loss = Vec::new();
        for index in 0..self.files.len() {
            let mut file = std::mem::take(&mut self.files[index]);
            if self.apply_power_loss_to_file(&mut file, data_mode) {
                files_with_loss.push(index as u32);
            }
            self.files[index] = file;
        }
        for index in 0..self.directories.len() {
            self.apply_power_loss_to_directory(index, directory_mode, &files_with_loss);
        }
        self.is_read_only = false;
        self.misdirect_target = None;
        self.collect_garbage();
    }

    fn survives(&mut self, mode: SurvivalMode) -> bool {
        match mode {
            SurvivalMode::LoseAll => false,
            SurvivalMode::KeepAll => true,
            SurvivalMode::Random => self.rng.flip_coin(),
        }
    }

    /// Reduces a file to what survives on the device. Returns whether anything was lost.
    fn apply_power_loss_to_file(&mut self, file: &mut FileState, mode: SurvivalMode) -> bool {
        let mut has_loss = false;
        let pending_count = file.pending_lengths.len() as u64;
        let surviving_count = match mode {
            SurvivalMode::LoseAll => 0,
            SurvivalMode::KeepAll => pending_count,
            SurvivalMode::Random => self.rng.below(pending_count + 1),
        };
        if surviving_count < pending_count {
            self.markers.hit(DiskMarker::LengthLost);
            has_loss = true;
        }
        file.apply_pending_lengths(surviving_count as usize);
        file.len = file.device_len;
        let page_count = file.len.div_ceil(PAGE_SIZE as u64);
        for page_index in file.dirty_pages_in(0, TO_END_OF_FILE) {
            if u64::from(page_index) >= page_count {
                continue;
            }
            let dirty_sectors = file.pages[page_index as usize].dirty_mask;
            let surviving_sectors = match mode {
                SurvivalMode::LoseAll => 0,
                SurvivalMode::KeepAll => dirty_sectors,
                SurvivalMode::Random => match self.rng.below(4) {
                    0 => 0,
                    1 => dirty_sectors,
                    _ => dirty_sectors & self.rng.next_u64() as u8,
                },
            };
            self.markers.hit(match surviving_sectors {
                0 => DiskMarker::PageLost,
                sectors if sectors == dirty_sectors => DiskMarker::PageKept,
                _ => DiskMarker::PageTorn,
            });
            has_loss |= surviving_sectors != dirty_sectors;
            let page = &mut file.pages[page_index as usize];
            page.write_back(surviving_sectors);
            self.maybe_garble_sector(page, dirty_sectors & !surviving_sectors);
        }
        for page in &mut file.pages {
            page.drop_cache();
        }
        file.dirty_pages.clear();
        file.has_writeback_error = false;
        // Bytes after the end of a file don't belong to it.
        file.pages.truncate(page_count as usize);
        file.truncate_device(file.len);
        has_loss
    }

    /// Randomly simulates that the power failed while the device was writing the first of
    /// `unwritten_sectors`, which then has neither the old nor the new content.
    fn maybe_garble_sector(&mut self, page: &mut Page, unwritten_sectors: u8) {
        if unwritten_sectors == 0 || !self.rng.per_million(self.faults.garble_ppm) {
            return;
        }
        self.markers.hit(DiskMarker::SectorGarbled);
        // The lowest set bit of the mask.
        let first_sector = unwritten_sectors & unwritten_sectors.wrapping_neg();
        for range in sector_ranges(first_sector) {
            for byte in &mut page.device_mut()[range] {
                *byte = self.rng.next_u64() as u8;
            }
        }
    }

    fn apply_power_loss_to_directory(
        &mut self,
        index: usize,
        mode: SurvivalMode,
        files_with_loss: &[u32],
    ) {
        let mut directory = std::mem::take(&mut self.directories[index]);
        let (lost_count, surviving_changes) = directory.lose_power(&mut || self.survives(mode));
        self.directories[index] = directory;
        for _ in 0..lost_count {
            self.markers.hit(DiskMarker::NameLost);
        }
        for change in surviving_changes {
            self.markers.hit(DiskMarker::NameKept);
            if linked_files(&change).any(|file_id| files_with_loss.contains(file_id)) {
                self.markers.hit(DiskMarker::NameBeforeData);
            }
        }
    }
}
