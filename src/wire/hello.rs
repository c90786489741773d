//! The handshake: the hello and its answer. Their layout is the same in all versions.

use std::fmt;

use bytes::{BufMut, BytesMut};
use raft_model::{
    Boot, ByteReader, ClusterId, Epoch, Incarnation, Index, LogId, Malformed, Member, NodeId,
    SnapshotId, StartNumber, Term,
};

use super::chunk::SNAPSHOT_BYTES;
use super::handshake::{HEADER_BYTES, after_header, begin, seal};
use super::identity::IdentityTags;
use super::{HelloRefusal, Sighting, fields};

/// The first bytes of the side that opened the connection. The first byte is neither ASCII nor the
/// start of TLS. The line break shows whether something treated the stream as text.
pub const HELLO_MAGIC: [u8; 8] = *b"\xf7RAFT\r\nH";

/// The first bytes of the side that accepted the connection.
pub const ANSWER_MAGIC: [u8; 8] = *b"\xf7RAFT\r\nA";

/// The longest hello or answer in bytes.
pub const MAX_HELLO_BYTES: usize = 8192;

/// The longest authentication proof in bytes.
const MAX_PROOF_BYTES: usize = 4096;

/// The tag of the field with the snapshot to restore.
const RESTORES: u16 = 1;

/// The tag of the field with the most memory that the sender may take.
const MAX_MEMORY: u16 = 2;

/// The tag of the field with the name of the sender's state machine.
const MACHINE: u16 = 3;

/// The tag of the field with the sender's priority as a leader.
const PRIORITY: u16 = 4;

/// The tag of the field with the feature level at which the sender holds the cluster.
const MAX_FEATURE_LEVEL: u16 = 5;

/// The tag of the field with which the sender asks to become a member.
const APPLICATION: u16 = 6;

/// The tag of the field that tells an applicant where the leader is.
const LEADER: u16 = 7;

/// The tag of the field that tells where the sender sees the other members.
const SIGHTINGS: u16 = 8;

/// A node with an empty directory asks to become a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Application {
    /// Whether its raft.ini makes it a voter.
    pub votes: bool,
    /// The only cluster that it would join, if its raft.ini names one.
    pub cluster: Option<ClusterId>,
}

/// The tagged fields that [`Party`] lacks.
#[derive(Clone, Debug, Default)]
pub struct Tags {
    /// The most memory that the sender may take, in bytes.
    pub max_memory: Option<u64>,
    /// The sender's state machine; `None` for the key-value store.
    pub machine: Option<String>,
    /// The sender's priority as a leader.
    pub priority: u16,
    /// The feature level at which the sender holds the cluster.
    pub max_feature_level: Option<u32>,
    /// The sender's request to become a member.
    pub application: Option<Application>,
    /// The leader that the sender follows, and its address.
    pub leader: Option<(NodeId, String)>,
    /// Where the sender has seen other members.
    pub sightings: Vec<Sighting>,
    /// The fields of the rollback protocol.
    pub identity: IdentityTags,
}

const PEER: u8 = 1;
const CLIENT: u8 = 2;

/// A range of versions or feature levels, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRange {
    /// The lowest version in the range.
    pub lowest: u32,
    /// The highest version in the range.
    pub highest: u32,
}

impl VersionRange {
    /// The highest version that is in both ranges, which is the one to use.
    ///
    /// ```
    /// # mod raft_node { pub use raft_wire as wire; }
    /// use raft_node::wire::VersionRange;
    /// let old = VersionRange { lowest: 1, highest: 2 };
    /// let new = VersionRange { lowest: 2, highest: 5 };
    /// assert_eq!(old.common(new), Some(2));
    /// assert_eq!(old.common(VersionRange { lowest: 3, highest: 5 }), None);
    /// ```
    #[must_use]
    pub fn common(self, other: VersionRange) -> Option<u32> {
        let highest = self.highest.min(other.highest);
        (highest >= self.lowest.max(other.lowest)).then_some(highest)
    }

    /// Whether `version` is in the range.
    #[must_use]
    pub const fn contains(self, version: u32) -> bool {
        self.lowest <= version && version <= self.highest
    }
}

/// The purpose of a connection. In the hello it is called the role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Messages between members.
    Peer,
    /// Requests of a client.
    Client,
    /// A purpose that a newer version added. Such a connection is refused.
    Unknown(u8),
}

/// What each side tells about itself in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Party {
    /// The protocol versions that it supports.
    pub protocol: VersionRange,
    /// The feature levels that it supports.
    pub features: VersionRange,
    /// The id of its cluster. `None` if it isn't in a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The epoch of its cluster.
    pub epoch: Epoch,
    /// Its node number and incarnation. `None` for a client.
    pub member: Option<Member>,
    /// How many times its data directory was started.
    pub boot: Boot,
    /// The random number that it chose at this start.
    pub start: StartNumber,
    /// The term that is durable on its disk.
    pub term: Term,
    /// The last durable entry of its log.
    pub last: LogId,
    /// A hash of the nodes in its raft.ini.
    pub nodes_hash: u64,
    /// The name of the cluster in its raft.ini.
    pub cluster_name: String,
    /// Where it is reached, as `host:port`. This is a hint and doesn't identify the node. Empty for
    /// a client.
    pub address: String,
    /// The snapshot that it restores into a new cluster, if it is forming one from a backup.
    pub restores: Option<SnapshotId>,
}

/// The node that a hello or its answer is for, as far as its sender knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Addressed {
    /// The number of the node.
    pub id: Option<NodeId>,
    /// The incarnation of the node.
    pub incarnation: Option<Incarnation>,
}

/// The authentication method of a client that sends a token. The proof is the token's text.
pub const TOKEN: u8 = 1;

/// The authentication method of an admin that acts as another user. The proof is the length of that user's
/// name in one byte, the name, and the admin's token unless its certificate counts.
const ON_BEHALF: u8 = 2;

/// The sender's proof of its identity.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Authentication {
    /// The authentication method. 0 means none, [`TOKEN`] a token, 2 acting as another user.
    pub method: u8,
    /// The proof, in an encoding that depends on the method.
    pub proof: Vec<u8>,
}

/// What a client says of itself.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Claim<'a> {
    /// The token that authenticates the client.
    pub token: Option<&'a [u8]>,
    /// The user as whom it wants to act.
    pub on_behalf_of: Option<&'a str>,
}

impl Claim<'_> {
    /// # Panics
    ///
    /// If the name has more than 255 bytes.
    pub fn encode(self) -> Authentication {
        let token = self.token.unwrap_or_default();
        match self.on_behalf_of {
            Some(user) => {
                let length = u8::try_from(user.len()).expect("the caller has checked it");
                let proof = [&[length], user.as_bytes(), token].concat();
                Authentication { method: ON_BEHALF, proof }
            }
            None if self.token.is_some() => Authentication { method: TOKEN, proof: token.to_vec() },
            None => Authentication::default(),
        }
    }
}

impl Authentication {
    /// What a client claims with it. `None` if the method is unknown, or the proof is malformed.
    pub fn claim(&self) -> Option<Claim<'_>> {
        match self.method {
            0 => Some(Claim::default()),
            TOKEN => Some(Claim { token: Some(&self.proof), on_behalf_of: None }),
            ON_BEHALF => {
                let (length, rest) = self.proof.split_first()?;
                let (user, token) = rest.split_at_checked((*length).into())?;
                let token = Some(token).filter(|token| !token.is_empty());
                Some(Claim { token, on_behalf_of: Some(str::from_utf8(user).ok()?) })
            }
            _ => None,
        }
    }
}

impl fmt::Debug for Authentication {
    /// Leaves out the proof, which is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authentication").field("method", &self.method).finish_non_exhaustive()
    }
}

/// The first message on a connection, from the side that opened it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender.
    pub party: Party,
    /// The node that the sender wants to reach.
    pub to: Addressed,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// The sender's proof of its identity.
    pub authentication: Authentication,
}

/// The answer to a [`Hello`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HelloAnswer {
    /// The node that answers.
    pub party: Party,
    /// The sender of the hello.
    pub to: Addressed,
    /// The purpose of the connection, as in the hello.
    pub purpose: Purpose,
    /// Whether the connection is accepted.
    pub verdict: HelloVerdict,
}

/// Whether a connection is accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HelloVerdict {
    /// It is accepted, and frames follow.
    Accepted {
        /// The protocol version that both sides use from here on.
        protocol: u32,
        /// The feature level of the cluster. If the cluster hasn't formed, the highest level that
        /// both sides support.
        feature_level: u32,
    },
    /// It is refused. The answering side then closes the connection.
    Refused {
        /// The reason.
        code: HelloRefusal,
        /// The index of the log entry that is the reason, or 0.
        index: Index,
        /// The reason, for people.
        text: String,
    },
}

impl Hello {
    /// Appends the hello to `out`.
    ///
    /// # Panics
    ///
    /// If the proof is longer than 4,096 bytes.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_with(None, out);
    }

    /// Appends the hello of a node that may take so many bytes of memory. The other side finds them
    /// in [`FrameReader::max_memory`](super::FrameReader::max_memory).
    ///
    /// # Panics
    ///
    /// If the proof is longer than 4,096 bytes.
    pub fn encode_with(&self, max_memory: Option<u64>, out: &mut BytesMut) {
        self.encode_tagged(&Tags { max_memory, ..Tags::default() }, out);
    }

    #[doc(hidden)]
    pub fn encode_tagged(&self, tags: &Tags, out: &mut BytesMut) {
        let start = begin(HELLO_MAGIC, out);
        put_party(&self.party, self.to, self.purpose, out);
        let proof = &self.authentication.proof;
        assert!(proof.len() <= MAX_PROOF_BYTES, "a proof of {} bytes", proof.len());
        out.put_u8(self.authentication.method);
        out.put_u16_le(proof.len() as u16);
        out.put_slice(proof);
        put_tagged(&self.party, tags, out);
        seal(start, out);
    }

    /// Reads a complete hello, whose magic bytes, length and checksum were verified.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Hello, Tags), Malformed> {
        let mut reader = after_header(bytes);
        let (mut party, to, purpose) = read_party(&mut reader)?;
        if purpose == Purpose::Peer && party.member.is_none() {
            return Err(Malformed::Invalid { field: "sender", offset: SENDER_AT, found: 0 });
        }
        let method = reader.u8("authentication method")?;
        let proof = fields::bytes(&mut reader, "authentication proof", MAX_PROOF_BYTES)?.to_vec();
        let tags = take_tagged(&mut party, &mut reader)?;
        let authentication = Authentication { method, proof };
        Ok((Hello { party, to, purpose, authentication }, tags))
    }
}

impl HelloAnswer {
    /// Appends the answer to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_with(None, out);
    }

    /// Appends the answer of a node that may take so many bytes of memory.
    pub fn encode_with(&self, max_memory: Option<u64>, out: &mut BytesMut) {
        self.encode_tagged(&Tags { max_memory, ..Tags::default() }, out);
    }

    #[doc(hidden)]
    pub fn encode_tagged(&self, tags: &Tags, out: &mut BytesMut) {
        let start = begin(ANSWER_MAGIC, out);
        put_party(&self.party, self.to, self.purpose, out);
        match &self.verdict {
            HelloVerdict::Accepted { protocol, feature_level } => {
                put_verdict(HelloRefusal(0), *protocol, *feature_level, Index::ZERO, "", out);
            }
            HelloVerdict::Refused { code, index, text } => {
                put_verdict(*code, 0, 0, *index, text, out)
            }
        }
        put_tagged(&self.party, tags, out);
        seal(start, out);
    }

    /// Reads a complete answer, as [`Hello::decode`] does.
    pub(super) fn decode(bytes: &[u8]) -> Result<(HelloAnswer, Tags), Malformed> {
        let mut reader = after_header(bytes);
        let (mut party, to, purpose) = read_party(&mut reader)?;
        let code = HelloRefusal(reader.u16("verdict")?);
        let protocol = reader.u32("protocol version")?;
        let feature_level = reader.u32("feature level")?;
        let index = fields::index(&mut reader, "verdict index")?;
        let text = fields::text(&mut reader, "verdict text")?;
        let tags = take_tagged(&mut party, &mut reader)?;
        let verdict = match code.0 {
            0 => HelloVerdict::Accepted { protocol, feature_level },
            _ => HelloVerdict::Refused { code, index, text },
        };
        Ok((HelloAnswer { party, to, purpose, verdict }, tags))
    }
}

fn put_verdict(
    code: HelloRefusal,
    protocol: u32,
    feature_level: u32,
    index: Index,
    text: &str,
    out: &mut BytesMut,
) {
    out.put_u16_le(code.0);
    out.put_u32_le(protocol);
    out.put_u32_le(feature_level);
    out.put_u64_le(index.0);
    fields::put_text(text, out);
}

/// The offset of the sender's node number.
const SENDER_AT: usize = HEADER_BYTES + 16 + 16 + 8;

fn put_party(party: &Party, to: Addressed, purpose: Purpose, out: &mut BytesMut) {
    for range in [party.protocol, party.features] {
        out.put_u32_le(range.lowest);
        out.put_u32_le(range.highest);
    }
    put_optional_cluster(party.cluster, out);
    out.put_u64_le(party.epoch.0);
    put_optional_member(
        party.member.map(|member| member.id),
        party.member.map(|m| m.incarnation),
        out,
    );
    out.put_u64_le(party.boot.0);
    out.put_u64_le(party.start.0);
    out.put_u64_le(party.term.0);
    fields::put_log_id(party.last, out);
    put_optional_member(to.id, to.incarnation, out);
    out.put_u8(match purpose {
        Purpose::Peer => PEER,
        Purpose::Client => CLIENT,
        Purpose::Unknown(number) => number,
    });
    out.put_u64_le(party.nodes_hash);
    fields::put_short_text(&party.cluster_name, out);
    fields::put_short_text(&party.address, out);
}

/// Appends the tagged fields, which are at the end of both the hello and the answer.
fn put_tagged(party: &Party, tags: &Tags, out: &mut BytesMut) {
    if let Some(restores) = &party.restores {
        out.put_u16_le(RESTORES);
        out.put_u16_le(SNAPSHOT_BYTES as u16);
        restores.encode(out);
    }
    if let Some(bytes) = tags.max_memory {
        out.put_u16_le(MAX_MEMORY);
        out.put_u16_le(8);
        out.put_u64_le(bytes);
    }
    if let Some(name) = &tags.machine {
        out.put_u16_le(MACHINE);
        out.put_u16_le(1 + name.len() as u16);
        fields::put_short_text(name, out);
    }
    if tags.priority > 0 {
        out.put_u16_le(PRIORITY);
        out.put_u16_le(2);
        out.put_u16_le(tags.priority);
    }
    if let Some(level) = tags.max_feature_level {
        out.put_u16_le(MAX_FEATURE_LEVEL);
        out.put_u16_le(4);
        out.put_u32_le(level);
    }
    if let Some(Application { votes, cluster }) = tags.application {
        out.put_u16_le(APPLICATION);
        out.put_u16_le(1 + 16);
        out.put_u8(votes.into());
        put_optional_cluster(cluster, out);
    }
    if let Some((leader, address)) = &tags.leader {
        out.put_u16_le(LEADER);
        out.put_u16_le(2 + 1 + address.len() as u16);
        out.put_u16_le(leader.number());
        fields::put_short_text(address, out);
    }
    if !tags.sightings.is_empty() {
        let list = Sighting::encode_list(&tags.sightings);
        out.put_u16_le(SIGHTINGS);
        out.put_u16_le(list.len() as u16);
        out.put_slice(&list);
    }
    tags.identity.encode(out);
}

/// Reads the tagged fields.
fn take_tagged(party: &mut Party, reader: &mut ByteReader<'_>) -> Result<Tags, Malformed> {
    let mut tags = Tags::default();
    fields::tagged(reader, |tag, value| {
        let mut value = ByteReader::new(value);
        match tag {
            RESTORES => party.restores = Some(SnapshotId::decode(&mut value)?),
            MAX_MEMORY => tags.max_memory = Some(value.u64("memory")?),
            MACHINE => tags.machine = Some(fields::short_text(&mut value, "state machine")?),
            PRIORITY => tags.priority = value.u16("priority")?,
            MAX_FEATURE_LEVEL => tags.max_feature_level = Some(value.u32("feature level")?),
            APPLICATION => {
                let votes = value.bool("voter")?;
                let cluster = read_optional_cluster(&mut value)?;
                tags.application = Some(Application { votes, cluster });
            }
            LEADER => {
                let leader = fields::node_or_none(&mut value, "leader")?;
                let address = fields::short_text(&mut value, "address of the leader")?;
                tags.leader = leader.zip(Some(address));
            }
            SIGHTINGS => tags.sightings = Sighting::decode_list(&mut value)?,
            _ => return tags.identity.take(tag, value),
        }
        value.finish()
    })?;
    Ok(tags)
}

fn put_optional_cluster(cluster: Option<ClusterId>, out: &mut BytesMut) {
    out.put_u128_le(cluster.map_or(0, |cluster| cluster.0));
}

fn read_optional_cluster(reader: &mut ByteReader<'_>) -> Result<Option<ClusterId>, Malformed> {
    let number = reader.u128("cluster id")?;
    Ok((number != 0).then_some(ClusterId(number)))
}

fn put_optional_member(id: Option<NodeId>, incarnation: Option<Incarnation>, out: &mut BytesMut) {
    fields::put_node_or_none(id, out);
    out.put_u128_le(incarnation.map_or(0, |incarnation| incarnation.0));
}

fn read_party(reader: &mut ByteReader<'_>) -> Result<(Party, Addressed, Purpose), Malformed> {
    let protocol = read_range(reader, ["lowest protocol version", "highest protocol version"])?;
    let features = read_range(reader, ["lowest feature level", "highest feature level"])?;
    let cluster = read_optional_cluster(reader)?;
    let epoch = Epoch(fields::counter(reader, "epoch")?);
    let sender = read_optional_member(reader, ["sender", "sender incarnation"])?;
    let member = sender.id.zip(sender.incarnation);
    let member = member.map(|(id, incarnation)| Member { id, incarnation });
    let boot = Boot(fields::counter(reader, "boot")?);
    let start = StartNumber(reader.u64("start number")?);
    let term = fields::term(reader, "term")?;
    let last = fields::log_id(reader, ["last term", "last index"])?;
    let to = read_optional_member(reader, ["addressed node", "addressed incarnation"])?;
    let purpose = match reader.u8("role")? {
        PEER => Purpose::Peer,
        CLIENT => Purpose::Client,
        other => Purpose::Unknown(other),
    };
    let nodes_hash = reader.u64("hash of the nodes")?;
    let cluster_name = fields::short_text(reader, "cluster name")?;
    let address = fields::short_text(reader, "address")?;
    let party = Party {
        protocol,
        features,
        cluster,
        epoch,
        member,
        boot,
        start,
        term,
        last,
        nodes_hash,
        cluster_name,
        address,
        restores: None,
    };
    Ok((party, to, purpose))
}

fn read_range(
    reader: &mut ByteReader<'_>,
    [lowest_field, highest_field]: [&'static str; 2],
) -> Result<VersionRange, Malformed> {
    let lowest = reader.u32(lowest_field)?;
    let highest = reader.u32(highest_field)?;
    if highest < lowest {
        return Err(reader.invalid(highest_field, 4, u64::from(highest)));
    }
    Ok(VersionRange { lowest, highest })
}

/// Reads a node number and an incarnation, each 0 if it isn't known. An incarnation without a node
/// is an error.
fn read_optional_member(
    reader: &mut ByteReader<'_>,
    [node_field, incarnation_field]: [&'static str; 2],
) -> Result<Addressed, Malformed> {
    let id = fields::node_or_none(reader, node_field)?;
    let number = reader.u128(incarnation_field)?;
    if id.is_none() && number != 0 {
        return Err(reader.invalid(incarnation_field, 16, number as u64));
    }
    let incarnation = Some(Incarnation(number)).filter(|incarnation| incarnation.0 != 0);
    Ok(Addressed { id, incarnation })
}
