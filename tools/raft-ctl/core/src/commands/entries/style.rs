//! How much of an entry a line shows.

use super::filter::Filter;
use crate::output;

const SEPARATOR: &str = "; ";
const ELLIPSIS: &str = "...";

#[derive(Clone, Copy)]
pub(super) struct Style<'a> {
    /// About how many columns the text may take; `None` for whole keys and values.
    pub(super) room: Option<usize>,
    /// An entry of a gate has the writes of many clients. Only those of the wanted keys are shown.
    pub(super) filter: &'a Filter,
}

impl Style<'_> {
    /// The style for what is left beside `text`.
    pub(super) fn beside(self, text: &str) -> Self {
        Style { room: self.room.map(|room| room.saturating_sub(output::columns(text))), ..self }
    }

    pub(super) fn half(self) -> Self {
        Style { room: self.room.map(|room| room / 2), ..self }
    }

    pub(super) fn quoted(self, bytes: &[u8]) -> String {
        self.room.map_or_else(|| output::quoted(bytes), |room| output::quoted_within(bytes, room))
    }

    /// A word of a Redis command, in quotation marks only if it needs them.
    pub(super) fn word(self, bytes: &[u8]) -> String {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\;[".contains(byte);
        let fits = !bytes.is_empty() && self.room.is_none_or(|room| bytes.len() <= room);
        match fits && bytes.iter().all(is_plain) {
            true => output::escaped(bytes),
            false => self.quoted(bytes),
        }
    }

    /// Joins parts until they fill the room.
    pub(super) fn joined(self, parts: impl Iterator<Item = String>) -> String {
        let mut text = String::new();
        for part in parts {
            if !text.is_empty() {
                text += SEPARATOR;
            }
            text += &part;
            if self.room.is_some_and(|room| output::columns(&text) > room) {
                break;
            }
        }
        text
    }

    /// Cuts a text that is longer than the room.
    pub(super) fn shortened(self, text: String) -> String {
        let Some(room) = self.room.filter(|room| output::columns(&text) > *room) else {
            return text;
        };
        let mut cut = String::new();
        for letter in text.chars() {
            cut.push(letter);
            if output::columns(&cut) + ELLIPSIS.len() > room {
                cut.pop();
                break;
            }
        }
        cut + ELLIPSIS
    }
}
