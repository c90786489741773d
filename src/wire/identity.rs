//! The tagged fields of a handshake that say whose history a node holds, and what it knows of the other side.

use bytes::{BufMut, BytesMut};
use raft_model::{
    Boot, ByteReader, History, Incarnation, Index, Lineage, LogTime, Malformed, PeerMatch,
    SnapshotId, StartNumber, Term,
};

use super::{Party, PeerState, fields};

const HISTORY: u16 = 9;
const LINEAGE: u16 = 10;
const KNOWN_PROGRESS: u16 = 11;
const SEAT: u16 = 12;
const REGRESSED: u16 = 13;
const ADDRESSES: u16 = 14;
const STATE: u16 = 15;
const ADMITTED_START: u16 = 16;

/// Nodes up to version 0.9 send none of these.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IdentityTags {
    /// The history of the sender's cluster.
    pub history: Option<History>,
    /// The branch of the sender's log.
    pub lineage: Option<Lineage>,
    /// What the sender knows of this incarnation of the addressed node.
    pub known_progress: Option<(Incarnation, KnownMatch)>,
    /// With a guard's refusal, unless no member has the number of the refused node. [`Seat::Free`] needs no refusal.
    pub seat: Option<Seat>,
    /// Whether the sender runs release 0.10, and has withdrawn because it has lost durable state.
    pub is_regressed: bool,
    /// From an empty node: hashes of the addresses in its raft.ini, if that lists other nodes.
    pub addresses: Vec<u64>,
    /// Absent up to release 0.10. A sender of this field also sends and accepts frames with the state.
    pub state: Option<PeerState>,
    /// The process of the addressed node that the sender has admitted under the boot of the known progress.
    pub admitted_start: Option<StartNumber>,
}

/// What leaders have reported about a member's log, and the boot in which it acknowledged that.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KnownMatch {
    /// The latest term in which it acknowledged entries.
    pub term: Term,
    /// The last entry that it acknowledged in that term.
    pub matched: Index,
    /// The last entry that it acknowledged, in any term, and that its leader had committed. Such an
    /// entry is never replaced, so the member must still have it.
    pub floor: Index,
    /// The highest boot number seen.
    pub boot: Boot,
}

impl KnownMatch {
    /// Adds a report of the leader of `term`, which has committed up to `commit`.
    pub fn record(&mut self, term: Term, commit: Index, report: PeerMatch) {
        self.boot = self.boot.max(report.boot);
        self.floor = self.floor.max(report.matched.min(commit));
        // A leader reports zero for a member that it hasn't heard in its term.
        if report.matched > Index::ZERO {
            (self.term, self.matched) = (self.term, self.matched).max((term, report.matched));
        }
    }
}

/// The state of the member that has the number of a refused node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seat {
    /// Another process answers under that number.
    Taken = 1,
    /// None is known to, but the cluster may still need the refused directory.
    Listed = 2,
    /// The sender leads, has long heard no such process, and has a majority without it.
    Free = 3,
}

impl IdentityTags {
    /// The state of the sender, which describes itself as `party`.
    pub fn peer_state(&self, party: &Party) -> PeerState {
        self.state
            .clone()
            .unwrap_or_else(|| PeerState::of_earlier_release(party, self.lineage.as_ref()))
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        if let Some(History { hash, founded, restored }) = self.history {
            put_field(HISTORY, out, |value| {
                value.put_u128_le(hash);
                value.put_u64_le(founded.0);
                if let Some(restored) = restored {
                    restored.encode(value);
                }
            });
        }
        if let Some(lineage) = &self.lineage {
            put_field(LINEAGE, out, |value| lineage.encode(value));
        }
        if let Some((incarnation, known)) = self.known_progress {
            put_field(KNOWN_PROGRESS, out, |value| {
                value.put_u128_le(incarnation.0);
                value.put_u64_le(known.term.0);
                value.put_u64_le(known.matched.0);
                value.put_u64_le(known.floor.0);
                value.put_u64_le(known.boot.0);
            });
        }
        if let Some(seat) = self.seat {
            put_field(SEAT, out, |value| value.put_u8(seat as u8));
        }
        if self.is_regressed {
            put_field(REGRESSED, out, |_| ());
        }
        if !self.addresses.is_empty() {
            put_field(ADDRESSES, out, |value| {
                self.addresses.iter().for_each(|hash| value.put_u64_le(*hash));
            });
        }
        if let Some(state) = &self.state {
            put_field(STATE, out, |value| state.encode_without_lineage(value));
        }
        if let Some(start) = self.admitted_start {
            put_field(ADMITTED_START, out, |value| value.put_u64_le(start.0));
        }
    }

    /// Reads the value of a field, unless its tag is unknown.
    pub(super) fn take(&mut self, tag: u16, mut value: ByteReader<'_>) -> Result<(), Malformed> {
        match tag {
            HISTORY => self.history = Some(read_history(&mut value)?),
            LINEAGE => self.lineage = Some(Lineage::decode(&mut value)?),
            KNOWN_PROGRESS => self.known_progress = Some(read_known_progress(&mut value)?),
            SEAT => {
                let number = value.u8("seat")?;
                let mut seats = [Seat::Taken, Seat::Listed, Seat::Free].into_iter();
                self.seat = seats.find(|seat| *seat as u8 == number);
            }
            REGRESSED => self.is_regressed = true,
            ADDRESSES => {
                while value.left() > 0 {
                    self.addresses.push(value.u64("hash of an address")?);
                }
            }
            STATE => {
                let lineage = self.lineage.clone().unwrap_or_default();
                self.state = Some(PeerState::decode_with(lineage, &mut value)?);
            }
            ADMITTED_START => self.admitted_start = Some(StartNumber(value.u64("admitted start")?)),
            _ => return Ok(()),
        }
        value.finish()
    }
}

fn put_field(tag: u16, out: &mut BytesMut, put_value: impl FnOnce(&mut BytesMut)) {
    let mut value = BytesMut::new();
    put_value(&mut value);
    out.put_u16_le(tag);
    out.put_u16_le(value.len() as u16);
    out.put_slice(&value);
}

fn read_history(value: &mut ByteReader<'_>) -> Result<History, Malformed> {
    let hash = value.u128("history")?;
    let founded = LogTime(value.u64("time of the founding")?);
    let restored = (value.left() > 0).then(|| SnapshotId::decode(value)).transpose()?;
    Ok(History { hash, founded, restored })
}

fn read_known_progress(value: &mut ByteReader<'_>) -> Result<(Incarnation, KnownMatch), Malformed> {
    let incarnation = Incarnation(value.u128("incarnation")?);
    let known = KnownMatch {
        term: fields::term(value, "acknowledged term")?,
        matched: fields::index(value, "acknowledged index")?,
        floor: fields::index(value, "committed index")?,
        boot: Boot(fields::counter(value, "boot")?),
    };
    Ok((incarnation, known))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_value_is_refused_or_survives_a_round_trip(
            tag in HISTORY..=ADMITTED_START,
            words in vec(prop_oneof![0..3_u64, any::<u64>()], 0..9),
            rest in vec(0..4_u8, 0..4),
        ) {
            let value: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).chain(rest).collect();
            let mut tags = IdentityTags::default();
            if tags.take(tag, ByteReader::new(&value)).is_ok() {
                let mut bytes = BytesMut::new();
                tags.encode(&mut bytes);
                let mut again = IdentityTags::default();
                let take = |tag, value: &[u8]| again.take(tag, ByteReader::new(value));
                fields::tagged(&mut ByteReader::new(&bytes), take).unwrap();
                prop_assert_eq!(again, tags);
            }
        }
    }
}
