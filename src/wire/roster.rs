//! How gates with a Sentinel port find each other: each announces itself to the leader, and gets the roster.

use bytes::BufMut;
use raft_model::{ByteReader, Malformed, PutBytes};

/// Where clients reach one port of a gate.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GatePort {
    /// Empty if the gate listens at a wildcard address, and its host isn't known.
    pub host: String,
    pub port: u16,
}

/// A gate in a [`Roster`].
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListedGate {
    /// A random number of this start.
    pub id: u64,
    pub data: GatePort,
    pub sentinel: GatePort,
}

/// What a gate tells the leader.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Announcement {
    /// Gates see only those with the same number.
    pub group: u64,
    /// Its index in the last roster, or [`Announcement::NEWCOMER`]. A new leader restores the order from it.
    pub rank: u8,
    pub gate: ListedGate,
}

/// The gates of a group that reach the leader.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Roster {
    /// Whether every gate has had the time to announce itself to this leader.
    pub is_complete: bool,
    /// The one that has been present longest comes first.
    pub gates: Vec<ListedGate>,
}

impl GatePort {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_short_bytes(self.host.as_bytes());
        out.put_u16_le(self.port);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<GatePort, Malformed> {
        let host = reader.short_text("host of a gate", u8::MAX)?.to_owned();
        Ok(GatePort { host, port: reader.u16("port of a gate")? })
    }
}

impl ListedGate {
    fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.id);
        self.data.encode(out);
        self.sentinel.encode(out);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<ListedGate, Malformed> {
        Ok(ListedGate {
            id: reader.u64("id of a gate")?,
            data: GatePort::decode(reader)?,
            sentinel: GatePort::decode(reader)?,
        })
    }
}

impl Announcement {
    pub const NEWCOMER: u8 = u8::MAX;

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        out.put_u64_le(self.group);
        out.put_u8(self.rank);
        self.gate.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<Announcement, Malformed> {
        Ok(Announcement {
            group: reader.u64("group")?,
            rank: reader.u8("rank")?,
            gate: ListedGate::decode(reader)?,
        })
    }
}

impl Roster {
    /// The most gates that are listed. Some clients connect to each.
    pub const MAX_GATES: usize = 32;

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let listed = self.gates.iter().take(Roster::MAX_GATES);
        let mut out = Vec::new();
        out.put_bool(self.is_complete);
        out.put_u8(listed.len() as u8);
        listed.for_each(|gate| gate.encode(&mut out));
        out
    }

    /// Ignores what a later version may append.
    pub fn decode(bytes: &[u8]) -> Result<Roster, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let is_complete = reader.bool("whether complete")?;
        let gates = (0..reader.u8("gates")?).map(|_| ListedGate::decode(&mut reader));
        Ok(Roster { is_complete, gates: gates.collect::<Result<_, _>>()? })
    }
}
