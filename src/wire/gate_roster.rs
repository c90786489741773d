//! Discovery messages for gates that emulate Redis Sentinel. Each gate announces itself to the
//! leader, and receives the *roster*: the list of gates in its group.

use bytes::BufMut;
use raft_model::{ByteReader, DecodeError, PutBytes};

/// An address at which clients reach a gate.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateEndpoint {
    /// Empty if the gate listens on a wildcard address and its host is unknown.
    pub host: String,
    pub port: u16,
}

/// A gate in a [`GateRoster`].
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateInfo {
    /// A random id that the gate picks at each start. A master keeps it across a graceful restart.
    pub id: u64,
    /// The endpoint for Redis commands.
    pub data: GateEndpoint,
    /// The endpoint for Sentinel commands.
    pub sentinel: GateEndpoint,
}

/// The message with which a gate registers at the leader.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateAnnouncement {
    /// The group id. A gate only sees the gates in its own group.
    pub group: u64,
    /// The gate's position in the last roster, or [`GateAnnouncement::UNRANKED`]. A new leader
    /// restores the order from the ranks.
    pub rank: u8,
    pub gate: GateInfo,
}

/// The gates of one group that can reach the leader.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GateRoster {
    /// Whether every gate has had time to announce itself to this leader.
    pub is_complete: bool,
    /// The gates, starting with the one that has been present longest.
    pub gates: Vec<GateInfo>,
}

impl GateEndpoint {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_short_bytes(self.host.as_bytes());
        out.put_u16_le(self.port);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<GateEndpoint, DecodeError> {
        let host = reader.short_text("gate host", u8::MAX)?.to_owned();
        Ok(GateEndpoint { host, port: reader.u16("gate port")? })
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
            id: reader.u64("gate id")?,
            data: GateEndpoint::decode(reader)?,
            sentinel: GateEndpoint::decode(reader)?,
        })
    }
}

impl GateAnnouncement {
    /// The rank of a gate that has no position in a roster yet. It sorts last.
    pub const UNRANKED: u8 = u8::MAX;
    /// Replaces rank 0 while the master restarts. It keeps its position when its connection ends.
    pub const RESTARTING_MASTER: u8 = 128;
    /// Replaces rank 0 while the master finishes its last commands. No other gate takes over yet,
    /// but clients should no longer be sent to it.
    pub const STOPPING_MASTER: u8 = 129;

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
    /// The maximum number of gates in a roster. Some clients connect to every listed gate.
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

    /// Decodes a roster, ignoring trailing fields that a later version may add.
    pub fn decode(bytes: &[u8]) -> Result<GateRoster, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let is_complete = reader.bool("is complete")?;
        let gates = (0..reader.u8("gates")?).map(|_| GateInfo::decode(&mut reader));
        Ok(GateRoster { is_complete, gates: gates.collect::<Result<_, _>>()? })
    }
}
