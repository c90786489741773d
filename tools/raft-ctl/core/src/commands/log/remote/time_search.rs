//! Finds the entries of a period by bisection, so that the others needn't be downloaded.

use std::ops::RangeInclusive;

use raft_model::{EntryHeader, Index};

use super::RemoteLog;
use super::pages::{Page, PageCursor};
use crate::archive::WallTime;
use crate::commands::entries::EntryFilter;
use crate::error::CliError;

impl RemoteLog {
    /// Narrows the filter's indexes to those that can be within its times.
    pub(in crate::commands::log) fn narrow(
        &mut self,
        filter: &mut EntryFilter,
    ) -> Result<(), CliError> {
        let offsets = self.node.clock_offsets();
        let (mut first, mut last) = filter.indexes.clone().into_inner();
        // The node doesn't know the offsets of entries that it hasn't applied.
        let end = last.min(self.end.index).min(self.status.applied);
        let range = first.max(self.base.index.next())..=end;
        if *filter.times.start() > WallTime(0) {
            let is_early = |entry| {
                let time = offsets.latest_up_to(entry).map(WallTime::from_nanos);
                time.is_some_and(|time| time < *filter.times.start())
            };
            let found = self.partition_point(range.clone(), is_early)?;
            // A listing that may begin with compacted entries says so.
            first = found.filter(|index| index > range.start()).unwrap_or(first);
        }
        if *filter.times.end() < WallTime(u64::MAX) {
            let is_in_time = |entry| {
                let time = offsets.earliest_from(entry).map(WallTime::from_nanos);
                time.is_none_or(|time| time <= *filter.times.end())
            };
            let found = self.partition_point(range, is_in_time)?;
            last = found.filter(|index| *index <= end).map_or(last, Index::previous);
        }
        filter.indexes = first..=last;
        Ok(())
    }

    /// The index after the leading entries for which `predicate` holds. `None` if the node has
    /// compacted or replaced an entry meanwhile.
    fn partition_point(
        &mut self,
        range: RangeInclusive<Index>,
        predicate: impl Fn(EntryHeader) -> bool,
    ) -> Result<Option<Index>, CliError> {
        let (mut low, mut high) = (*range.start(), range.end().next());
        while low < high {
            let middle = Index(low.0.midpoint(high.0));
            let Some(entry) = self.read_header(middle)? else { return Ok(None) };
            if predicate(entry) { low = middle.next() } else { high = middle }
        }
        Ok(Some(low))
    }

    fn read_header(&mut self, index: Index) -> Result<Option<EntryHeader>, CliError> {
        let Some(id) = self.node.find_id(index)? else { return Ok(None) };
        Ok(match PageCursor::new(index, id).next_page(&mut self.node)? {
            Some(Page::Entries(batch)) => batch.iter().next().map(|entry| entry.header()),
            _ => None,
        })
    }
}
