//! What a member tells its peers about its log, so that they can detect forks and recover from a rollback.

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, Configuration, Lineage, LogId, Malformed, Term};

use super::{Kind, OpenFrame, Party, fields};

/// An upper bound for the encoding, most of which is the configuration.
pub(super) const MAX_PEER_STATE_BYTES: usize = 34 << 10;

/// A member's state, including what isn't durable yet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerState {
    /// Its current term.
    pub term: Term,
    /// The last entry of its log.
    pub last: LogId,
    /// Whether it is the leader of `term`.
    pub leads: bool,
    /// Whether it is part of a quorum that has committed an entry in `term`, and still has its leader.
    pub serves: bool,
    /// Whether it may have lost state, and hasn't caught up since.
    pub is_in_doubt: bool,
    /// Whether this is only what a hello of release 0.10 or earlier shows.
    pub is_of_earlier_release: bool,
    /// The latest terms of its log.
    pub lineage: Lineage,
    /// Its latest configuration. A handshake has no space for it.
    pub configuration: Option<Configuration>,
}

impl PeerState {
    /// The state of a node of release 0.10 or earlier, as far as its hello shows it.
    pub(crate) fn of_earlier_release(party: &Party, lineage: Option<&Lineage>) -> PeerState {
        let mut lineage = lineage.cloned().unwrap_or_default();
        lineage.committed_in = Some(party.term);
        PeerState {
            term: party.term,
            last: party.last,
            lineage,
            is_of_earlier_release: true,
            ..PeerState::default()
        }
    }

    /// Appends a frame with this state. [`Kind`] is exhaustive and can't grow, so it is a checkpoint report for
    /// index 0, where no checkpoint can be.
    pub fn encode_frame(&self, out: &mut BytesMut) {
        let frame = OpenFrame::begin(Kind::PointReport, out);
        out.put_u64_le(0);
        out.put_u128_le(0);
        self.encode(out);
        frame.seal(out);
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
        out.put_slice(&[self.leads, self.serves, self.is_in_doubt].map(u8::from));
        if let Some(configuration) = &self.configuration {
            configuration.encode(out);
        }
    }

    /// Reads an encoded state.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<PeerState, Malformed> {
        PeerState::decode_with(Lineage::decode(reader)?, reader)
    }

    /// Reads what follows the lineage.
    pub(super) fn decode_with(
        mut lineage: Lineage,
        reader: &mut ByteReader<'_>,
    ) -> Result<PeerState, Malformed> {
        lineage.committed_in = Lineage::decode_commit_term(reader)?;
        Ok(PeerState {
            term: fields::term(reader, "term")?,
            last: LogId::new(
                fields::term(reader, "last term")?,
                fields::index(reader, "last index")?,
            ),
            leads: reader.bool("leads")?,
            serves: reader.bool("serves")?,
            is_in_doubt: reader.bool("in doubt")?,
            is_of_earlier_release: false,
            lineage,
            configuration: (reader.left() > 0)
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
        fn any_state_is_rejected_or_has_one_encoding(
            terms in 0..3_usize,
            mut words in vec(prop_oneof![8 => 0..3_u64, 1 => any::<u64>()], 15),
            rest in vec(0..2_u8, 2..6),
        ) {
            words[2] = terms as u64;
            words.truncate(7 + 4 * terms);
            let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).chain(rest).collect();
            if let Ok(state) = PeerState::decode(&mut ByteReader::new(&bytes)) {
                let mut again = BytesMut::new();
                state.encode(&mut again);
                prop_assert!(bytes.starts_with(&again));
            }
        }
    }
}
