//! The bounds that real time imposes on log indexes: an operation that is called after another one
//! has returned comes after it in the log.
//!
//! A stale read may have an arbitrarily low index. But the state that it observed existed, so later
//! operations, other than stale reads, can't have a lower index.

use super::history::History;
use super::records::{ReadRecord, WriteAck, WriteRecord};
use super::{CheckKind, CheckReport};

/// A completed operation with a known log index.
#[derive(Clone, Copy, Debug)]
struct IndexedOperation {
    called_us: u64,
    returned_us: u64,
    index: u64,
    is_write: bool,
    is_stale: bool,
    call_id: usize,
}

/// The index bounds derived from all operations whose responses name an index.
pub(super) struct IndexBounds {
    operations: Vec<IndexedOperation>,
    /// Sorted by return time: that time, the highest index returned by then, and the call that
    /// returned it.
    floors: Vec<(u64, u64, usize)>,
    /// Sorted by call time: that time, and the highest possible index of any operation that
    /// returned earlier.
    ceilings: Vec<(u64, u64)>,
}

impl IndexBounds {
    pub(super) fn new(writes: &[WriteRecord], reads: &[ReadRecord]) -> IndexBounds {
        let from_write = |write: &WriteRecord| {
            let WriteAck { returned_us, entry_id, .. } = write.ack?;
            let (called_us, call_id) = (write.called_us, write.call_id);
            let (index, is_write, is_stale) = (entry_id?.index.0, true, false);
            Some(IndexedOperation { called_us, returned_us, index, is_write, is_stale, call_id })
        };
        let from_read = |read: &ReadRecord| IndexedOperation {
            called_us: read.called_us,
            returned_us: read.returned_us,
            index: read.index.0,
            is_write: false,
            is_stale: !read.is_fresh,
            call_id: read.call_id,
        };
        let operations: Vec<IndexedOperation> =
            writes.iter().filter_map(from_write).chain(reads.iter().map(from_read)).collect();
        let mut floors: Vec<(u64, u64, usize)> = operations
            .iter()
            .map(|operation| (operation.returned_us, operation.index, operation.call_id))
            .collect();
        floors.sort_unstable();
        let mut highest = (0, 0);
        for (_, index, call_id) in &mut floors {
            highest = highest.max((*index, *call_id));
            (*index, *call_id) = highest;
        }
        // A write has an entry to itself, so earlier operations are strictly below its index.
        let ceiling = |operation: &IndexedOperation| {
            (operation.called_us, operation.index.saturating_sub(u64::from(operation.is_write)))
        };
        let fresh_operations = operations.iter().filter(|operation| !operation.is_stale);
        let mut ceilings: Vec<(u64, u64)> = fresh_operations.map(ceiling).collect();
        ceilings.sort_unstable();
        let mut lowest = u64::MAX;
        for (_, index) in ceilings.iter_mut().rev() {
            lowest = lowest.min(*index);
            *index = lowest;
        }
        IndexBounds { operations, floors, ceilings }
    }

    /// Returns the highest index of any operation that returned before `called_us`, or 0.
    pub(super) fn floor(&self, called_us: u64) -> u64 {
        self.floor_with_call_id(called_us).map_or(0, |(index, _)| index)
    }

    fn floor_with_call_id(&self, called_us: u64) -> Option<(u64, usize)> {
        let earlier_count =
            self.floors.partition_point(|(returned_us, ..)| *returned_us < called_us);
        let (_, index, call_id) = self.floors.get(earlier_count.checked_sub(1)?)?;
        Some((*index, *call_id))
    }

    /// Returns the highest possible index of a write that returned at `returned_us`.
    pub(super) fn ceiling(&self, returned_us: u64) -> u64 {
        let earlier_count =
            self.ceilings.partition_point(|(called_us, _)| *called_us <= returned_us);
        self.ceilings.get(earlier_count).map_or(u64::MAX, |(_, index)| *index)
    }

    /// Checks that later operations have higher indexes.
    pub(super) fn check(&self, history: &History, report: &mut CheckReport) {
        for operation in self.operations.iter().filter(|operation| !operation.is_stale) {
            let Some((floor, earlier_call_id)) = self.floor_with_call_id(operation.called_us)
            else {
                continue;
            };
            if operation.index < floor || operation.is_write && operation.index == floor {
                let message = "an operation that was called later has a lower index";
                report.add_violation(
                    history,
                    CheckKind::Indexes,
                    None,
                    message,
                    &[earlier_call_id, operation.call_id],
                );
            }
        }
    }
}
