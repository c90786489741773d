//! The column layout of an entry listing.

use raft_model::Index;
use raft_storage::LocatedEntry;

use super::filter::EntryDate;
use super::selected::{NodeEntry, SelectedEntry};
use crate::output::{self, Output};

/// The minimum width of the `data` column, even if the line then overflows.
const MIN_DATA_WIDTH: usize = 24;

/// The width of the `type` column. A longer name takes space from the `data` column.
const TYPE_WIDTH: usize = 5;

/// A narrower terminal gets only the time of day in each line, and the date in a line of its own.
const FULL_DATE_MIN_WIDTH: usize = 120;

/// Precedes the data of an entry that isn't known to be committed.
const UNCOMMITTED_MARKER: &str = "UNCOMMITTED? ";

/// How many trailing digits of a segment's name are displayed.
const SEGMENT_DIGITS: usize = 6;

#[derive(Clone, Copy)]
pub(in crate::commands) struct ColumnLayout {
    /// The line width, or `None` to print untruncated values.
    width: Option<usize>,
    index_width: usize,
    is_narrow: bool,
    /// Whether to print each entry's size, checksum and location.
    has_offsets: bool,
}

impl ColumnLayout {
    pub(in crate::commands) fn new(out: &Output, full: bool, last_index: Index) -> ColumnLayout {
        let width = (out.is_terminal() && !full).then(|| out.width());
        let is_narrow = width.is_some_and(|width| width < FULL_DATE_MIN_WIDTH);
        let index_width = last_index.to_string().len().max(if is_narrow { 5 } else { 8 });
        ColumnLayout { width, index_width, is_narrow, has_offsets: full }
    }

    pub(in crate::commands) const fn with_offsets(self, offsets: bool) -> ColumnLayout {
        ColumnLayout { has_offsets: self.has_offsets || offsets, ..self }
    }

    pub(in crate::commands) fn header(self) -> String {
        let date = if self.is_narrow { "time" } else { "date" };
        self.join_columns(["index", "term", date, "bytes", "crc", "segment:offset", "type"])
            + "data"
    }

    /// Returns the line that names an entry's day, unless the entry's own line does.
    pub(super) fn day_heading(self, date: EntryDate) -> Option<String> {
        self.is_narrow.then(|| format!("# {:.10} UTC", date.to_string()))
    }

    fn format_date(self, date: EntryDate) -> String {
        let text = date.to_string();
        let Some((_, time)) = text.split_once('T').filter(|_| self.is_narrow) else { return text };
        format!("{time:.8}{}", if date.wall_clock().is_some() { "" } else { "~" })
    }

    /// Formats the columns before `data`. `stored` is `None` for an archived entry.
    pub(super) fn line_prefix(
        self,
        selected: &SelectedEntry<'_>,
        stored: Option<NodeEntry<'_>>,
        type_name: &str,
    ) -> String {
        let entry = selected.decoded.entry;
        let index = entry.id().index.to_string();
        let date = self.format_date(selected.date);
        let Some(stored) = stored else {
            let index_width = self.index_width;
            return format!("{index:<index_width$} {date} {type_name:<TYPE_WIDTH$} ");
        };
        let term = entry.id().term.to_string();
        let bytes = entry.bytes().len().to_string();
        let crc = format!("{:08x}", entry.checksum());
        let marker = if selected.is_committed { "" } else { UNCOMMITTED_MARKER };
        self.join_columns([
            &index,
            &term,
            &date,
            &bytes,
            &crc,
            &output::or_dash(stored.location, format_location),
            type_name,
        ]) + marker
    }

    /// Returns the width that remains for the data after `prefix`.
    pub(super) fn data_width(self, prefix: &str) -> Option<usize> {
        self.width
            .map(|width| width.saturating_sub(output::display_width(prefix)).max(MIN_DATA_WIDTH))
    }

    fn join_columns(
        self,
        [index, term, date, bytes, crc, location, type_name]: [&str; 7],
    ) -> String {
        let storage_columns = if self.has_offsets {
            format!("{bytes:>7}  {crc:<8}  {location:<19}  ")
        } else {
            String::new()
        };
        let index_width = self.index_width;
        let (term_width, date_width) = if self.is_narrow { (4, 9) } else { (5, 25) };
        format!(
            "{index:<index_width$} {term:<term_width$} {date:<date_width$} \
             {storage_columns}{type_name:<TYPE_WIDTH$} "
        )
    }
}

/// Formats a location as `...880001:0x00ffe10`: the last digits of the segment's first index, and
/// the offset in the segment.
fn format_location(located: LocatedEntry<'_>) -> String {
    let name = located.segment.strip_suffix(".seg").unwrap_or(located.segment);
    let hidden_digits = name.chars().count().saturating_sub(SEGMENT_DIGITS);
    let tail: String = name.chars().skip(hidden_digits).collect();
    format!("...{tail}:{:#09x}", located.offset)
}
