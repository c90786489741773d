//! The answer to [`AdminRequest::Events`](super::AdminRequest::Events).

use bytes::Bytes;
use raft_model::{ByteReader, DecodeError, PutBytes};

/// Some of the events that a node has recorded, in their order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventPage {
    /// The number of the first event. If it isn't the one that was asked for, the node has been
    /// started again since, or no longer keeps that event: the page then begins with the oldest one.
    pub first: u64,
    /// The number of the event after the last one: where the next page begins.
    pub next: u64,
    /// The events, each a line of the log in its JSON format.
    pub lines: Bytes,
}

impl EventPage {
    /// Appends the encoding to `out`. docs/wire-protocol.md describes it.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.first);
        out.put_u64_le(self.next);
        out.put_slice(&self.lines);
    }

    /// Reads what [`EventPage::encode`] wrote.
    pub fn decode(bytes: &Bytes) -> Result<EventPage, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let (first, next) = (reader.u64("first event")?, reader.u64("next page")?);
        Ok(EventPage { first, next, lines: bytes.slice(reader.offset()..) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_round_trips_and_truncated_page_is_rejected() {
        let page = EventPage { first: 7, next: 9, lines: Bytes::from_static(b"{}\n{}\n") };
        let mut bytes = Vec::new();
        page.encode(&mut bytes);
        let bytes = Bytes::from(bytes);
        assert_eq!(EventPage::decode(&bytes), Ok(page));
        for length in 0..16 {
            assert!(EventPage::decode(&bytes.slice(..length)).is_err(), "{length}");
        }
    }
}
