//! Quotes and truncates the parts of an entry to fit a line.

use super::filter::EntryFilter;
use crate::output;

const SEPARATOR: &str = "; ";
const ELLIPSIS: &str = "...";

#[derive(Clone, Copy)]
pub(super) struct LineStyle<'a> {
    /// The approximate width available, or `None` for untruncated keys and values.
    pub(super) max_width: Option<usize>,
    /// An entry from a gate batches the writes of many clients. Only writes to matching keys are
    /// displayed.
    pub(super) filter: &'a EntryFilter,
}

impl LineStyle<'_> {
    /// Returns a style whose width is reduced by the width of `text`.
    pub(super) fn reserve_for(self, text: &str) -> Self {
        LineStyle {
            max_width: self
                .max_width
                .map(|width| width.saturating_sub(output::display_width(text))),
            ..self
        }
    }

    pub(super) fn half_width(self) -> Self {
        LineStyle { max_width: self.max_width.map(|width| width / 2), ..self }
    }

    pub(super) fn quote(self, bytes: &[u8]) -> String {
        self.max_width
            .map_or_else(|| output::quote(bytes), |width| output::quote_truncated(bytes, width))
    }

    /// Formats an argument of a Redis command, quoting it only if necessary.
    pub(super) fn truncate_for_error(self, bytes: &[u8]) -> String {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\;[".contains(byte);
        let fits = !bytes.is_empty() && self.max_width.is_none_or(|width| bytes.len() <= width);
        if fits && bytes.iter().all(is_plain) {
            output::escape_bytes(bytes)
        } else {
            self.quote(bytes)
        }
    }

    /// Joins parts until the maximum width is exceeded.
    pub(super) fn join(self, parts: impl Iterator<Item = String>) -> String {
        let mut text = String::new();
        for part in parts {
            if !text.is_empty() {
                text += SEPARATOR;
            }
            text += &part;
            if self.max_width.is_some_and(|width| output::display_width(&text) > width) {
                break;
            }
        }
        text
    }

    /// Truncates `text` with an ellipsis if it exceeds the maximum width.
    pub(super) fn truncate(self, text: String) -> String {
        let Some(width) = self.max_width.filter(|width| output::display_width(&text) > *width)
        else {
            return text;
        };
        let mut truncated = String::new();
        for ch in text.chars() {
            truncated.push(ch);
            if output::display_width(&truncated) + ELLIPSIS.len() > width {
                truncated.pop();
                break;
            }
        }
        truncated + ELLIPSIS
    }
}
