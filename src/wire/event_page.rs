//! The response to [`AdminRequest::Events`](super::AdminRequest::Events).

use bytes::Bytes;
use raft_model::{ByteReader, DecodeError, PutBytes};

/// One page of a node's event log, oldest event first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventPage {
    /// The sequence number of the first event. If it differs from the requested number, the node
    /// has restarted or has discarded that event, and the page starts with the oldest retained
    /// event.
    pub first: u64,
    /// The sequence number at which the next page starts.
    pub next: u64,
    /// The events, as log lines in JSON format.
    pub lines: Bytes,
}

impl EventPage {
    /// Appends the encoding to `out`. docs/specs/wire-protocol.md describes it.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.first);
        out.put_u64_le(self.next);
        out.put_slice(&self.lines);
    }

    /// Decodes the output of [`EventPage::encode`].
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
        // Only the 16-byte header has a fixed length.
        for length in 0..16 {
            assert!(EventPage::decode(&bytes.slice(..length)).is_err(), "{length}");
        }
    }
}
