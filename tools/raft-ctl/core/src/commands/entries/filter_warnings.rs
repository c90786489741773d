//! Warns when a filter selects by user or date, but the log lacks that information.

use super::decoded::DecodedEntry;
use super::filter::{EntryDate, EntryFilter};

#[derive(Default)]
pub(in crate::commands) struct FilterWarnings {
    has_seen_user: bool,
    has_seen_undated_entry: bool,
}

impl FilterWarnings {
    pub(in crate::commands) const fn observe(
        &mut self,
        decoded: &DecodedEntry<'_>,
        date: EntryDate,
    ) {
        self.has_seen_user |= decoded.user.is_some();
        self.has_seen_undated_entry |= date.wall_clock().is_none();
    }

    /// Prints why the filter may have missed entries.
    pub(in crate::commands) fn print(&self, filter: &EntryFilter) {
        if filter.filters_by_time() && self.has_seen_undated_entry {
            log::warn!(
                "some entries have no date, so their log time was compared, which may be much earlier"
            );
        }
        if filter.filters_by_user() && !self.has_seen_user {
            log::warn!(
                "no entry names a user in the range that was read; entries have one only while permissions are on"
            );
        }
    }
}
