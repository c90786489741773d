//! The column layout of an entry listing.

use raft_storage::LocatedEntry;

use super::selected::SelectedEntry;
use crate::output::{self, Output};

/// The minimum width of the `data` column, even if the line then overflows.
const MIN_DATA_WIDTH: usize = 24;

/// The width of the `type` column. A longer name takes space from the `data` column.
const TYPE_WIDTH: usize = 5;

/// A narrower terminal omits the size, checksum and location, to leave more space for the data.
const WIDE_LAYOUT_MIN_WIDTH: usize = 160;

/// How many trailing digits of a segment's name are displayed.
const SEGMENT_DIGITS: usize = 6;

#[derive(Clone, Copy)]
pub(in crate::commands) struct ColumnLayout {
    /// The line width, or `None` to print all columns and untruncated values.
    width: Option<usize>,
}

impl ColumnLayout {
    pub(in crate::commands) fn new(out: &Output, full: bool) -> ColumnLayout {
        ColumnLayout { width: (out.is_terminal() && !full).then(|| out.width()) }
    }

    pub(in crate::commands) fn header(self) -> String {
        self.join_columns(["index", "term", "date", "bytes", "crc", "segment:offset", "type"])
            + "data"
    }

    /// Formats the columns before `data`. `located` is `None` for an archived entry.
    pub(super) fn line_prefix(
        self,
        selected: &SelectedEntry<'_>,
        located: Option<LocatedEntry<'_>>,
        type_name: &str,
    ) -> String {
        let entry = selected.decoded.entry;
        let index = entry.id().index.to_string();
        let date = selected.date.to_string();
        let Some(located) = located else {
            return format!("{index:<8} {date} {type_name:<TYPE_WIDTH$} ");
        };
        let term = entry.id().term.to_string();
        let bytes = entry.bytes().len().to_string();
        let crc = format!("{:08x}", entry.checksum());
        self.join_columns([
            &index,
            &term,
            &date,
            &bytes,
            &crc,
            &format_location(located),
            type_name,
        ])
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
        let storage_columns = match self.width {
            Some(..WIDE_LAYOUT_MIN_WIDTH) => String::new(),
            _ => format!("{bytes:>7}  {crc:<8}  {location:<19}  "),
        };
        format!("{index:<8} {term:<5} {date:<25} {storage_columns}{type_name:<TYPE_WIDTH$} ")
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
