//! Reads the *dates* of an archived log: the leader's wall clock, which the log records as an
//! offset from log time.
//!
//! Each checkpoint repeats the current offset, with the first entry to which it applies. So a search
//! from the end of the log finds all offsets, and skips nearly all files.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::{iter, mem};

use raft_model::{ClockOffset, EntryKind, EntryRef, Index, LogId, LogTime, Term};

use super::error::{ArchiveError, FileErrorKind};
use super::file_name::{FileName, KeySetId};
use super::log_file::LogFile;
use super::reader::{Decrypt, LogFileReader, read_weight};
use super::target::{ArchiveTarget, PARALLEL_REQUESTS};

/// After this many consecutive files that it may not read or can't decrypt, the search skips all
/// files with the same keys.
const MAX_DENIED_FILES: usize = 8;

/// The known clock offsets of one timeline, by the first entry to which each applies.
#[derive(Default, Debug)]
pub(super) struct LogDates(BTreeMap<Index, DatedRange>);

/// The entries to which one clock offset applies.
#[derive(Debug)]
pub(super) struct DatedRange {
    pub(super) offset: ClockOffset,
    term: Term,
    /// The range ends here at the latest. A lost file after this entry may have had another offset.
    last_index: Index,
    /// `None` if the first entry isn't in the archive.
    pub(super) start: Option<RangeStart>,
}

/// Where the first entry of a range is.
#[derive(Clone, Copy, Debug)]
pub(super) struct RangeStart {
    pub(super) id: LogId,
    pub(super) time: LogTime,
    /// The entry before it.
    pub(super) previous_id: Option<LogId>,
    pub(super) file: FileName,
    pub(super) previous_file: Option<FileName>,
}

#[derive(Default)]
struct DateSearch {
    dates: LogDates,
    /// The entries that were read, as ranges `(after, last]`.
    read_ranges: Vec<(Index, Index)>,
    /// The last checkpoint without an offset. The log before it has none either.
    undated_index: Index,
    denied_counts: BTreeMap<Option<KeySetId>, usize>,
}

/// Returns the clock offset that `entry` records.
pub(super) fn clock_offset(entry: EntryRef<'_>) -> Option<ClockOffset> {
    match entry.kind() {
        EntryKind::CLOCK => ClockOffset::decode(entry.payload()).ok(),
        EntryKind::CHECKPOINT => ClockOffset::from_checkpoint(entry.payload()).ok().flatten(),
        _ => None,
    }
}

impl LogDates {
    /// Searches `logs` for clock offsets. Files that are damaged or inaccessible are left out.
    pub(super) fn read(
        target: &ArchiveTarget,
        decryptor: &dyn Decrypt,
        logs: &[FileName],
    ) -> Result<LogDates, ArchiveError> {
        let is_usable =
            |name: &&FileName| name.has_entries() && (decryptor.has_keys() || !name.is_encrypted());
        let mut pending: Vec<&FileName> = logs.iter().filter(is_usable).collect();
        pending.sort_by_key(|name| name.last.index);
        let mut search = DateSearch::default();
        let mut max_weight = 1;
        while !pending.is_empty() {
            let mut batch = Vec::new();
            while batch.iter().map(read_weight).sum::<usize>() < max_weight
                && let Some(name) = pending.pop()
            {
                batch.extend(search.needs(name).then_some(*name));
            }
            let known_count = search.dates.0.len();
            search.read_batch(target, decryptor, batch)?;
            // Read further ahead while the next offset turns out to be far away.
            let has_found = search.dates.0.len() > known_count;
            max_weight = if has_found { 1 } else { PARALLEL_REQUESTS.min(2 * max_weight) };
        }
        Ok(search.finish())
    }

    /// Returns the offset that applies to an entry, if the archive has it.
    pub(super) fn offset_at(&self, id: LogId) -> Option<ClockOffset> {
        let (_, range) = self.0.range(..=id.index).next_back()?;
        (range.term == id.term && id.index <= range.last_index).then_some(range.offset)
    }

    fn insert(&mut self, mut range: DatedRange) {
        let first_index = range.offset.first_index;
        match self.0.get_mut(&first_index) {
            None => _ = self.0.insert(first_index, range),
            Some(known) if known.offset == range.offset => {
                known.last_index = known.last_index.max(range.last_index);
            }
            // A gap hides a rollback, after which the cluster has reused the index. The later offset
            // is certain only from the entry that records it.
            Some(known) => {
                if known.last_index > range.last_index {
                    mem::swap(known, &mut range);
                    range.start = None;
                }
                self.0.entry(range.last_index).or_insert(range);
            }
        }
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = &DatedRange> {
        self.0.values()
    }
}

impl DateSearch {
    /// Whether the file may have an unknown offset, or the start of a range.
    fn needs(&self, name: &FileName) -> bool {
        let earlier_range = self.dates.0.range(..name.after).next_back();
        earlier_range.is_none_or(|(_, range)| range.last_index < name.last.index)
            && name.last.index > self.undated_index
            && self.denied_counts.get(&name.key_set).is_none_or(|count| *count < MAX_DENIED_FILES)
    }

    fn read_batch(
        &mut self,
        target: &ArchiveTarget,
        decryptor: &dyn Decrypt,
        mut names: Vec<FileName>,
    ) -> Result<(), ArchiveError> {
        names.sort_by_key(FileName::sort_key);
        let mut reader = LogFileReader::new(target, decryptor, &names);
        let mut files = Vec::new();
        let mut is_denied = false;
        for result in iter::from_fn(|| reader.next_from(Index::ZERO).transpose()) {
            match result {
                Ok(Ok(file)) => files.push(file),
                Ok(Err(error)) => is_denied |= error.kind == FileErrorKind::Undecryptable,
                Err(error) if error.is_storage_error(ErrorKind::PermissionDenied) => {
                    is_denied = true;
                }
                Err(error) => return Err(error),
            }
        }
        for name in names.iter().filter(|_| is_denied) {
            *self.denied_counts.entry(name.key_set).or_default() += 1;
        }
        // An offset is recorded after the first entry to which it applies.
        files.iter().for_each(|file| self.record_offsets(file));
        files.iter().for_each(|file| self.record_range_starts(file));
        Ok(())
    }

    fn record_offsets(&mut self, file: &LogFile) {
        self.denied_counts.remove(&file.name.key_set);
        self.read_ranges.push((file.name.after, file.name.last.index));
        for entry in file.iter() {
            let LogId { term, index } = entry.id();
            if let Some(offset) = clock_offset(entry) {
                self.dates.insert(DatedRange { offset, term, last_index: index, start: None });
            } else if entry.kind() == EntryKind::CHECKPOINT {
                self.undated_index = self.undated_index.max(index);
            }
        }
    }

    fn record_range_starts(&mut self, file: &LogFile) {
        let LogFile { name, previous_file, .. } = *file;
        let mut previous_id = previous_file.map(|previous| previous.last);
        for entry in file.iter() {
            let (id, time) = (entry.id(), entry.time());
            if let Some(range) = self.dates.0.get_mut(&id.index) {
                range.start = Some(RangeStart { id, time, previous_id, file: name, previous_file });
            }
            previous_id = Some(id);
        }
    }

    /// Extends each range over the entries that were read after it without a break.
    fn finish(mut self) -> LogDates {
        self.read_ranges.sort_unstable();
        self.read_ranges.dedup_by(|(after, last), (_, previous_last)| {
            let is_contiguous = after <= previous_last;
            if is_contiguous {
                *previous_last = (*last).max(*previous_last);
            }
            is_contiguous
        });
        for range in self.dates.0.values_mut() {
            let position = self.read_ranges.partition_point(|(_, last)| *last < range.last_index);
            (_, range.last_index) = self.read_ranges[position];
        }
        self.dates
    }
}
