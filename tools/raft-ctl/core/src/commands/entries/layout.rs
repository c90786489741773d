//! The columns of a listing of entries.

use raft_storage::PlacedEntry;

use super::selected::Selected;
use crate::output::{self, Output};

/// At least this many columns of data are shown, even if the line is too long then.
const MIN_DATA_COLUMNS: usize = 24;

/// The width of the column `type`. A longer name takes its space from the data.
const TYPE_COLUMNS: usize = 5;

/// A narrower terminal gets no size, checksum and position, to make room for the data.
const MIN_COLUMNS_FOR_ALL: usize = 160;

/// How many of the last digits of a segment's name are shown.
const SEGMENT_DIGITS: usize = 6;

#[derive(Clone, Copy)]
pub(in crate::commands) struct Layout {
    /// The width of a line; `None` for all columns and whole values.
    width: Option<usize>,
}

impl Layout {
    pub(in crate::commands) fn of(out: &Output, full: bool) -> Layout {
        Layout { width: (out.is_terminal() && !full).then(|| out.width()) }
    }

    pub(in crate::commands) fn header(self) -> String {
        self.join(["index", "term", "date", "bytes", "crc", "segment:offset", "type"]) + "data"
    }

    /// The columns before the data. An archived entry has no place.
    pub(super) fn head(
        self,
        selected: &Selected<'_>,
        placed: Option<PlacedEntry<'_>>,
        type_name: &str,
    ) -> String {
        let entry = selected.decoded.entry;
        let index = entry.id().index.to_string();
        let date = selected.date.to_string();
        let Some(placed) = placed else {
            return format!("{index:<8} {date} {type_name:<TYPE_COLUMNS$} ");
        };
        let term = entry.id().term.to_string();
        let bytes = entry.bytes().len().to_string();
        let crc = format!("{:08x}", entry.checksum());
        self.join([&index, &term, &date, &bytes, &crc, &place(placed), type_name])
    }

    /// How many columns the data after `head` may take.
    pub(super) fn room_after(self, head: &str) -> Option<usize> {
        self.width.map(|width| width.saturating_sub(output::columns(head)).max(MIN_DATA_COLUMNS))
    }

    fn join(self, [index, term, date, bytes, crc, place, type_name]: [&str; 7]) -> String {
        let storage = match self.width {
            Some(..MIN_COLUMNS_FOR_ALL) => String::new(),
            _ => format!("{bytes:>7}  {crc:<8}  {place:<19}  "),
        };
        format!("{index:<8} {term:<5} {date:<25} {storage}{type_name:<TYPE_COLUMNS$} ")
    }
}

/// `...880001:0x00ffe10`: the end of the segment's first index, and the offset in it.
fn place(placed: PlacedEntry<'_>) -> String {
    let name = placed.segment.strip_suffix(".seg").unwrap_or(placed.segment);
    let hidden_digits = name.chars().count().saturating_sub(SEGMENT_DIGITS);
    let tail: String = name.chars().skip(hidden_digits).collect();
    format!("...{tail}:{:#09x}", placed.offset)
}
