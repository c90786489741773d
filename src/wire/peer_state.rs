//! The log state that a member reports to its peers, so that they can detect forks and recover from
//! a rolled-back disk. See docs/internals/rollback-protocol.md.

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, Configuration, DecodeError, Lineage, LogId, Term};

use super::{FrameBuilder, FrameKind, fields};

/// An upper bound on the encoded size, which is dominated by the configuration.
pub(super) const MAX_PEER_STATE_BYTES: usize = 34 << 10;

/// A member's state, including changes that aren't durable yet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerState {
    /// The current term.
    pub term: Term,
    /// The last log entry.
    pub last: LogId,
    /// Whether the member is the leader of `term`.
    pub is_leader: bool,
    /// Whether the member is part of a quorum that has committed an entry in `term`, and still has
    /// its leader.
    pub is_serving: bool,
    /// Whether the member may have lost state, and hasn't caught up since.
    pub is_in_doubt: bool,
    /// The most recent terms in the log.
    pub lineage: Lineage,
    /// The latest configuration. Omitted in the handshake, where it wouldn't fit.
    pub configuration: Option<Configuration>,
}

impl PeerState {
    /// Appends this state to `out` as a frame: a checkpoint report for index 0, which is never a
    /// checkpoint.
    pub fn encode_frame(&self, out: &mut BytesMut) {
        let frame = FrameBuilder::start(FrameKind::PointReport, out);
        // The report's index and hash.
        out.put_u64_le(0);
        out.put_u128_le(0);
        self.encode(out);
        frame.finish(out);
    }

    /// Appends the state to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        self.lineage.encode(out);
        self.encode_without_lineage(out);
    }

    pub(super) fn encode_without_lineage(&self, out: &mut BytesMut) {
        self.lineage.encode_commit_term(out);
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.last.term.0);
        out.put_u64_le(self.last.index.0);
        out.put_slice(&[self.is_leader, self.is_serving, self.is_in_doubt].map(u8::from));
        if let Some(configuration) = &self.configuration {
            configuration.encode(out);
        }
    }

    /// Decodes the output of `encode`.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<PeerState, DecodeError> {
        PeerState::decode_after_lineage(Lineage::decode(reader)?, reader)
    }

    /// Decodes the fields that follow the lineage.
    pub(super) fn decode_after_lineage(
        mut lineage: Lineage,
        reader: &mut ByteReader<'_>,
    ) -> Result<PeerState, DecodeError> {
        lineage.commit_term = Lineage::decode_commit_term(reader)?;
        Ok(PeerState {
            term: fields::read_term(reader, "term")?,
            last: LogId::new(
                fields::read_term(reader, "last term")?,
                fields::read_index(reader, "last index")?,
            ),
            is_leader: reader.bool("is leader")?,
            is_serving: reader.bool("is serving")?,
            is_in_doubt: reader.bool("in doubt")?,
            lineage,
            configuration: (reader.remaining() > 0)
                .then(|| Configuration::decode(reader))
                .transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn peer_state_is_rejected_or_has_canonical_encoding(
            term_count in 0..3_usize,
            mut words in vec(prop_oneof![8 => 0..3_u64, 1 => any::<u64>()], 15),
            tail in vec(0..2_u8, 2..6),
        ) {
            // The third word is the number of terms. There are 7 fixed words, and 4 for each term.
            words[2] = term_count as u64;
            words.truncate(7 + 4 * term_count);
            let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).chain(tail).collect();
            if let Ok(state) = PeerState::decode(&mut ByteReader::new(&bytes)) {
                let mut reencoded = BytesMut::new();
                state.encode(&mut reencoded);
                prop_assert!(bytes.starts_with(&reencoded));
            }
        }
    }
}
