//! The recent entries in memory, like TiKV's entry cache. raft-rs never has to read the disk.

use std::collections::VecDeque;

use raft::prelude::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Result, Storage, StorageError};
use raft_peers::NODE_IDS;

/// An estimate, which avoids computing the encoded size of each entry.
const ENTRY_OVERHEAD_BYTES: u64 = 16;

#[derive(Default)]
pub struct EntryCache {
    compacted_index: u64,
    compacted_term: u64,
    entries: VecDeque<Entry>,
}

impl EntryCache {
    /// Appends the entries, and replaces any that conflict.
    pub fn append(&mut self, entries: Vec<Entry>) {
        if let Some(first) = entries.first() {
            self.entries.truncate((first.index - self.compacted_index - 1) as usize);
        }
        self.entries.extend(entries);
    }

    pub fn compact(&mut self, first_needed: u64) {
        while self.compacted_index + 1 < first_needed
            && let Some(entry) = self.entries.pop_front()
        {
            (self.compacted_index, self.compacted_term) = (entry.index, entry.term);
        }
    }
}

impl Storage for EntryCache {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(HardState::default(), ConfState::from((NODE_IDS, []))))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_bytes: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let first = self.first_index()?;
        if low < first {
            return Err(StorageError::Compacted.into());
        }
        let max_bytes = max_bytes.into().unwrap_or(u64::MAX);
        let range = self.entries.range((low - first) as usize..(high - first) as usize);
        let mut entries = Vec::with_capacity(range.len().min(4096));
        let mut bytes = 0;
        for entry in range {
            bytes += entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES;
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        match index.checked_sub(self.compacted_index) {
            None => Err(StorageError::Compacted.into()),
            Some(0) => Ok(self.compacted_term),
            Some(offset) => {
                Ok(self.entries.get(offset as usize - 1).ok_or(StorageError::Unavailable)?.term)
            }
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.compacted_index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.compacted_index + self.entries.len() as u64)
    }

    fn snapshot(&self, _: u64, _: u64) -> Result<Snapshot> {
        panic!("a follower needs a snapshot, which this server doesn't implement")
    }
}
