//! The tagged handshake fields with which nodes detect a rolled-back or cloned data directory; see
//! docs/internals/rollback-protocol.md. They identify the sender's log, and report what the sender knows
//! about the recipient.
//!
//! An *incarnation* identifies a data directory, the *boot count* is the number of starts on that
//! directory, and a *start number* is a random nonce that identifies one process.

use bytes::{BufMut, BytesMut};
use raft_model::{
    Boot, ByteReader, DecodeError, HistoryId, Incarnation, Index, Lineage, LogTime, PeerMatch,
    SnapshotId, StartNumber, Term,
};

use super::{PeerState, fields};

const TAG_HISTORY: u16 = 9;
const TAG_LINEAGE: u16 = 10;
const TAG_KNOWN_PROGRESS: u16 = 11;
const TAG_MEMBER_STATE: u16 = 12;
// Tag 13 is reserved.
const TAG_ADDRESS_HASHES: u16 = 14;
const TAG_PEER_STATE: u16 = 15;
const TAG_ADMITTED_START: u16 = 16;

/// The handshake fields of the rollback protocol.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IdentityTags {
    /// The history id of the sender's cluster, which is derived from its first log entry.
    pub history: Option<HistoryId>,
    /// The recent terms of the sender's log, used to detect forks.
    pub lineage: Option<Lineage>,
    /// The replication progress that the sender has recorded for this incarnation of the recipient.
    pub known_progress: Option<(Incarnation, KnownProgress)>,
    /// The state of the member with the recipient's node id, if there is such a member. Sent when
    /// the recipient is rejected because it could break an earlier promise, such as a vote.
    /// `MemberState::Replaceable` may also be sent without a rejection.
    pub member_state: Option<MemberState>,
    /// Sent by a node with an empty data directory: the hashes of the addresses in its raft.ini, if
    /// that file lists other nodes.
    pub address_hashes: Vec<u64>,
    /// The sender's state. Every node that belongs to a cluster sends it to its peers.
    pub state: Option<PeerState>,
    /// The start number of the recipient's process that the sender admitted under the boot count in
    /// `known_progress`.
    pub admitted_start: Option<StartNumber>,
}

/// A member's replication progress as reported by leaders, and the boot count at which the member
/// acknowledged it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KnownProgress {
    /// The latest term in which the member acknowledged entries.
    pub term: Term,
    /// The last entry that the member acknowledged in `term`.
    pub matched: Index,
    /// The last entry, in any term, that the member acknowledged and its leader had committed. Such
    /// an entry is never replaced, so the member must still have it.
    pub committed_floor: Index,
    /// The highest boot count seen.
    pub boot: Boot,
}

impl KnownProgress {
    /// Records a report from the leader of `term`, which has committed up to `commit_index`.
    pub fn record(&mut self, term: Term, commit_index: Index, report: PeerMatch) {
        self.boot = self.boot.max(report.boot);
        self.committed_floor = self.committed_floor.max(report.matched.min(commit_index));
        // A leader reports zero for a member that hasn't responded in its term.
        if report.matched > Index::ZERO {
            (self.term, self.matched) = (self.term, self.matched).max((term, report.matched));
        }
    }
}

/// The state of the cluster member that has the same node id as a rejected node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberState {
    /// Another process is responding under that node id.
    InUse = 1,
    /// No such process is known, but the cluster may still need the rejected node's data directory.
    Reserved = 2,
    /// The sender is the leader, has had no contact with such a process for a long time, and has a
    /// majority without it.
    Replaceable = 3,
}

impl IdentityTags {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        if let Some(HistoryId { hash, created_at, restored }) = self.history {
            put_tagged_field(TAG_HISTORY, out, |value| {
                value.put_u128_le(hash);
                value.put_u64_le(created_at.0);
                if let Some(restored) = restored {
                    restored.encode(value);
                }
            });
        }
        if let Some(lineage) = &self.lineage {
            put_tagged_field(TAG_LINEAGE, out, |value| lineage.encode(value));
        }
        if let Some((incarnation, progress)) = self.known_progress {
            put_tagged_field(TAG_KNOWN_PROGRESS, out, |value| {
                value.put_u128_le(incarnation.0);
                value.put_u64_le(progress.term.0);
                value.put_u64_le(progress.matched.0);
                value.put_u64_le(progress.committed_floor.0);
                value.put_u64_le(progress.boot.0);
            });
        }
        if let Some(member_state) = self.member_state {
            put_tagged_field(TAG_MEMBER_STATE, out, |value| value.put_u8(member_state as u8));
        }
        if !self.address_hashes.is_empty() {
            put_tagged_field(TAG_ADDRESS_HASHES, out, |value| {
                self.address_hashes.iter().for_each(|hash| value.put_u64_le(*hash));
            });
        }
        if let Some(state) = &self.state {
            put_tagged_field(TAG_PEER_STATE, out, |value| state.encode_without_lineage(value));
        }
        if let Some(start) = self.admitted_start {
            put_tagged_field(TAG_ADMITTED_START, out, |value| value.put_u64_le(start.0));
        }
    }

    /// Decodes one tagged field into `self`. Unknown tags are ignored.
    pub(super) fn decode_field(
        &mut self,
        tag: u16,
        mut reader: ByteReader<'_>,
    ) -> Result<(), DecodeError> {
        match tag {
            TAG_HISTORY => self.history = Some(read_history_id(&mut reader)?),
            TAG_LINEAGE => self.lineage = Some(Lineage::decode(&mut reader)?),
            TAG_KNOWN_PROGRESS => self.known_progress = Some(read_known_progress(&mut reader)?),
            TAG_MEMBER_STATE => {
                let code = reader.u8("member state")?;
                let mut member_states =
                    [MemberState::InUse, MemberState::Reserved, MemberState::Replaceable]
                        .into_iter();
                self.member_state = member_states.find(|member_state| *member_state as u8 == code);
            }
            TAG_ADDRESS_HASHES => {
                while reader.remaining() > 0 {
                    self.address_hashes.push(reader.u64("address hash")?);
                }
            }
            TAG_PEER_STATE => {
                // The state's lineage is sent in its own field, which precedes this one.
                let lineage = self.lineage.clone().unwrap_or_default();
                self.state = Some(PeerState::decode_after_lineage(lineage, &mut reader)?);
            }
            TAG_ADMITTED_START => {
                self.admitted_start = Some(StartNumber(reader.u64("admitted start")?))
            }
            _ => return Ok(()),
        }
        reader.finish()
    }
}

fn put_tagged_field(tag: u16, out: &mut BytesMut, put_value: impl FnOnce(&mut BytesMut)) {
    let mut value = BytesMut::new();
    put_value(&mut value);
    out.put_u16_le(tag);
    out.put_u16_le(value.len() as u16);
    out.put_slice(&value);
}

fn read_history_id(reader: &mut ByteReader<'_>) -> Result<HistoryId, DecodeError> {
    let hash = reader.u128("history")?;
    let created_at = LogTime(reader.u64("bootstrap time")?);
    let restored = (reader.remaining() > 0).then(|| SnapshotId::decode(reader)).transpose()?;
    Ok(HistoryId { hash, created_at, restored })
}

fn read_known_progress(
    reader: &mut ByteReader<'_>,
) -> Result<(Incarnation, KnownProgress), DecodeError> {
    let incarnation = Incarnation(reader.u128("incarnation")?);
    let progress = KnownProgress {
        term: fields::read_term(reader, "acknowledged term")?,
        matched: fields::read_index(reader, "acknowledged index")?,
        committed_floor: fields::read_index(reader, "committed index")?,
        boot: Boot(fields::read_counter(reader, "boot")?),
    };
    Ok((incarnation, progress))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn tagged_field_is_rejected_or_round_trips(
            tag in TAG_HISTORY..=TAG_ADMITTED_START,
            words in vec(prop_oneof![0..3_u64, any::<u64>()], 0..9),
            tail in vec(0..4_u8, 0..4),
        ) {
            let value: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).chain(tail).collect();
            let mut tags = IdentityTags::default();
            if tags.decode_field(tag, ByteReader::new(&value)).is_ok() {
                let mut bytes = BytesMut::new();
                tags.encode(&mut bytes);
                let mut decoded = IdentityTags::default();
                let on_field = |tag, value: &[u8]| decoded.decode_field(tag, ByteReader::new(value));
                fields::read_tagged_fields(&mut ByteReader::new(&bytes), on_field).unwrap();
                prop_assert_eq!(decoded, tags);
            }
        }
    }
}
