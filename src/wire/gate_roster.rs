//! How gates with a Sentinel port find each other: each announces itself to the leader, and gets the roster.

use bytes::BufMut;
use raft_model::{ByteReader, DecodeError, PutBytes};

/// Where clients reach one port of a gate.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateEndpoint {
    /// Empty if the gate listens at a wildcard address, and its host isn't known.
    pub host: String,
    pub port: u16,
}

/// A gate in a [`GateRoster`].
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateInfo {
    /// A random number of this start.
    pub id: u64,
    pub data: GateEndpoint,
    pub sentinel: GateEndpoint,
}

/// What a gate tells the leader.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateAnnouncement {
    /// Gates see only those with the same number.
    pub group: u64,
    /// Its index in the last roster, or [`GateAnnouncement::UNRANKED`]. A new leader restores the order from it.
    pub rank: u8,
    pub gate: GateInfo,
}

/// The gates of a group that reach the leader.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateRoster {
    /// Whether every gate has had the time to announce itself to this leader.
    pub is_complete: bool,
    /// The one that has been present longest comes first.
    pub gates: Vec<GateInfo>,
}

impl GateEndpoint {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_short_bytes(self.host.as_bytes());
        out.put_u16_le(self.port);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<GateEndpoint, DecodeError> {
        let host = reader.short_text("host of a gate", u8::MAX)?.to_owned();
        Ok(GateEndpoint { host, port: reader.u16("port of a gate")? })
    }
}

impl GateInfo {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.id);
        self.data.encode(out);
        self.sentinel.encode(out);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<GateInfo, DecodeError> {
        Ok(GateInfo {
            id: reader.u64("id of a gate")?,
            data: GateEndpoint::decode(reader)?,
            sentinel: GateEndpoint::decode(reader)?,
        })
    }
}

impl GateAnnouncement {
    pub const UNRANKED: u8 = u8::MAX;

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.group);
        out.put_u8(self.rank);
        self.gate.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<GateAnnouncement, DecodeError> {
        Ok(GateAnnouncement {
            group: reader.u64("group")?,
            rank: reader.u8("rank")?,
            gate: GateInfo::decode(reader)?,
        })
    }
}

impl GateRoster {
    /// The most gates that are listed. Some clients connect to each.
    pub const MAX_GATES: usize = 32;

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let gates = self.gates.iter().take(GateRoster::MAX_GATES);
        let mut out = Vec::new();
        out.put_bool(self.is_complete);
        out.put_u8(gates.len() as u8);
        gates.for_each(|gate| gate.encode(&mut out));
        out
    }

    /// Ignores what a later version may append.
    pub fn decode(bytes: &[u8]) -> Result<GateRoster, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let is_complete = reader.bool("whether complete")?;
        let gates = (0..reader.u8("gates")?).map(|_| GateInfo::decode(&mut reader));
        Ok(GateRoster { is_complete, gates: gates.collect::<Result<_, _>>()? })
    }
}
