//! The handshake messages: the *hello*, sent by the side that dials, and the reply to it.
//!
//! Their layout is the same in all versions. Optional fields are appended as *tagged fields* (tag,
//! length, value), which a receiver skips if it doesn't know the tag.

mod tagged_fields;

use std::fmt;

use bytes::{BufMut, BytesMut};
use raft_model::{
    Boot, ByteReader, CertificateId, ClusterId, DecodeError, Epoch, Incarnation, Index, LogId,
    Member, NodeId, SnapshotId, StartNumber, Term,
};

use self::tagged_fields::{put_tagged_fields, read_tagged_fields};
use super::handshake::{HANDSHAKE_HEADER_BYTES, body_reader, finish_message, start_message};
use super::identity::IdentityTags;
use super::{HelloRejection, ObservedAddress, SourceAddresses, fields};

/// The magic bytes that start a hello. The first byte is neither ASCII nor the start of a TLS
/// record. The CRLF reveals whether the stream was mangled as text.
pub const HELLO_MAGIC: [u8; 8] = *b"\xf7RAFT\r\nH";

/// The magic bytes that start a hello reply.
pub const HELLO_REPLY_MAGIC: [u8; 8] = *b"\xf7RAFT\r\nA";

/// The maximum size of a hello or hello reply, in bytes.
pub const MAX_HELLO_BYTES: usize = 8192;

/// The maximum size of an authentication proof, in bytes.
const MAX_PROOF_BYTES: usize = 4096;

/// A request to join the cluster, from a node with an empty data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JoinRequest {
    /// Whether the node's raft.ini configures it as a voter.
    pub is_voter: bool,
    /// The only cluster that the node may join, if its raft.ini names one.
    pub cluster: Option<ClusterId>,
}

/// The tagged fields of a handshake message that aren't part of [`PeerInfo`].
#[derive(Clone, Debug, Default)]
pub struct HelloTags {
    /// The sender's memory limit, in bytes.
    pub max_memory: Option<u64>,
    /// The name of the sender's state machine; `None` for the key-value store.
    pub state_machine: Option<String>,
    /// Set by a gate that sends the requests of clients that haven't logged in.
    pub anonymous_clients: Option<raft_model::AnonymousClients>,
    /// The sender's leader priority.
    pub priority: u16,
    /// The sender's cap on the cluster's feature level.
    pub max_feature_level: Option<u32>,
    /// The sender's request to become a member.
    pub join_request: Option<JoinRequest>,
    /// The leader that the sender follows, and its address.
    pub leader: Option<(NodeId, String)>,
    /// The addresses at which the sender has observed other members.
    pub observed_addresses: Vec<ObservedAddress>,
    /// The fields with which nodes detect copied or rolled-back data directories; see
    /// docs/internals/rollback-protocol.md.
    pub identity: IdentityTags,
    /// How many bytes of snapshot chunks the sender accepts beyond what it has stored.
    pub snapshot_window: Option<u64>,
    /// The `statfs` type of the sender's file system, if it is unsupported.
    pub unsupported_file_system: Option<u32>,
    /// The certificate of the user on whose behalf the sender acts.
    pub user_certificate: Option<CertificateId>,
    /// Whether the sender serves every host without TLS. `None` if it requires TLS.
    pub serves_strangers: Option<bool>,
    /// The addresses from which the sender's host reaches the receiver.
    pub source_addresses: Option<SourceAddresses>,
}

// Wire tags of the `ConnectionKind` variants.
const KIND_PEER: u8 = 1;
const KIND_CLIENT: u8 = 2;

/// An inclusive range of protocol versions or feature levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRange {
    /// The lowest version in the range.
    pub lowest: u32,
    /// The highest version in the range.
    pub highest: u32,
}

impl VersionRange {
    /// Returns the highest version in both ranges, which is the one to use.
    ///
    /// ```
    /// # mod raft_node { pub use raft_wire as wire; }
    /// use raft_node::wire::VersionRange;
    /// let old = VersionRange { lowest: 1, highest: 2 };
    /// let new = VersionRange { lowest: 2, highest: 5 };
    /// assert_eq!(old.highest_common(new), Some(2));
    /// assert_eq!(old.highest_common(VersionRange { lowest: 3, highest: 5 }), None);
    /// ```
    #[must_use]
    pub fn highest_common(self, other: VersionRange) -> Option<u32> {
        let highest = self.highest.min(other.highest);
        (highest >= self.lowest.max(other.lowest)).then_some(highest)
    }

    /// Whether `version` is in the range.
    #[must_use]
    pub const fn contains(self, version: u32) -> bool {
        self.lowest <= version && version <= self.highest
    }
}

/// The kind of a connection. docs/specs/wire-protocol.md calls this field the role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionKind {
    /// Messages between members.
    Peer,
    /// Client requests and their replies.
    Client,
    /// A kind that a newer version added. Such a connection is rejected.
    Unknown(u8),
}

/// The information that each side of a connection sends about itself in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerInfo {
    /// The supported protocol versions.
    pub protocol: VersionRange,
    /// The supported feature levels; see docs/guide/how-to/upgrade.md.
    pub features: VersionRange,
    /// The cluster id. `None` if the sender isn't in a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The cluster's generation, which increases when an operator abandons a lost quorum.
    pub epoch: Epoch,
    /// The node id and incarnation. `None` for a client.
    pub member: Option<Member>,
    /// The boot count: how many times a node has started on this data directory.
    pub boot: Boot,
    /// A random number that the process picked at startup.
    pub start: StartNumber,
    /// The durable term.
    pub term: Term,
    /// The last durable log entry.
    pub last: LogId,
    /// A hash of the node list in the sender's raft.ini.
    pub nodes_hash: u64,
    /// The cluster name in the sender's raft.ini.
    pub cluster_name: String,
    /// The advertised address, as `host:port`. This is a hint and doesn't identify the node. Empty
    /// for a client.
    pub address: String,
    /// The snapshot being restored, if the sender is bootstrapping a new cluster from a backup.
    pub restores: Option<SnapshotId>,
}

/// The intended recipient of a handshake message, as far as the sender knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Recipient {
    /// The id of the node.
    pub id: Option<NodeId>,
    /// The incarnation of the node.
    pub incarnation: Option<Incarnation>,
}

/// The authentication method of a client that sends a token. The proof is the token's text.
pub const AUTH_TOKEN: u8 = 1;

/// The authentication method of an admin that impersonates another user. The proof is that user's
/// name with a one-byte length prefix, followed by the admin's token unless a certificate
/// identifies the admin.
const AUTH_ON_BEHALF: u8 = 2;

/// The sender's proof of its identity.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Authentication {
    /// The authentication method. 0 means none, [`AUTH_TOKEN`] a token, 2 acting as another user.
    pub method: u8,
    /// The proof, in an encoding that depends on the method.
    pub proof: Vec<u8>,
}

/// The identity that a client claims in its hello, before verification.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientClaim<'a> {
    /// The token that authenticates the client.
    pub token: Option<&'a [u8]>,
    /// The user that the client wants to impersonate.
    pub on_behalf_of: Option<&'a str>,
}

impl ClientClaim<'_> {
    /// Encodes the claim as an authentication method and proof.
    ///
    /// # Panics
    ///
    /// If the user name is longer than 255 bytes.
    pub fn encode(self) -> Authentication {
        let token = self.token.unwrap_or_default();
        match self.on_behalf_of {
            Some(user) => {
                let length = u8::try_from(user.len())
                    .expect("the caller checks the length of the user name");
                let proof = [&[length], user.as_bytes(), token].concat();
                Authentication { method: AUTH_ON_BEHALF, proof }
            }
            None if self.token.is_some() => {
                Authentication { method: AUTH_TOKEN, proof: token.to_vec() }
            }
            None => Authentication::default(),
        }
    }
}

impl Authentication {
    /// Decodes the client's claim. Returns `None` if the method is unknown or the proof is
    /// malformed.
    pub fn claim(&self) -> Option<ClientClaim<'_>> {
        match self.method {
            0 => Some(ClientClaim::default()),
            AUTH_TOKEN => Some(ClientClaim { token: Some(&self.proof), on_behalf_of: None }),
            AUTH_ON_BEHALF => {
                let (length, rest) = self.proof.split_first()?;
                let (user, token) = rest.split_at_checked((*length).into())?;
                let token = Some(token).filter(|token| !token.is_empty());
                Some(ClientClaim { token, on_behalf_of: Some(str::from_utf8(user).ok()?) })
            }
            _ => None,
        }
    }
}

impl fmt::Debug for Authentication {
    /// Omits the proof, which is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authentication").field("method", &self.method).finish_non_exhaustive()
    }
}

/// The first message on a connection, from the side that opened it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// Information about the sender.
    #[doc(alias = "peer_info")]
    pub party: PeerInfo,
    /// The node that the sender wants to reach.
    pub to: Recipient,
    /// The connection kind.
    #[doc(alias = "connection_kind")]
    pub purpose: ConnectionKind,
    /// The sender's proof of its identity.
    pub authentication: Authentication,
}

/// The reply to a [`Hello`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HelloReply {
    /// Information about the replying node.
    #[doc(alias = "peer_info")]
    pub party: PeerInfo,
    /// The sender of the hello.
    pub to: Recipient,
    /// The connection kind, echoed from the hello.
    #[doc(alias = "connection_kind")]
    pub purpose: ConnectionKind,
    /// The result: whether the connection is accepted.
    #[doc(alias = "result")]
    pub verdict: HelloResult,
}

/// Whether a connection is accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HelloResult {
    /// The connection is accepted, and frames follow.
    Accepted {
        /// The protocol version that both sides use from here on.
        protocol: u32,
        /// The cluster's feature level. Before bootstrap, the highest level that both sides
        /// support.
        feature_level: u32,
    },
    /// The connection is rejected, and the replying side closes it.
    #[doc(alias = "Rejected")]
    Refused {
        /// The reason.
        code: HelloRejection,
        /// The index of the log entry that causes the rejection, or 0.
        index: Index,
        /// A human-readable reason.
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
        self.encode_with_max_memory(None, out);
    }

    /// Appends the hello to `out`, with the sender's memory limit in bytes. The receiver gets the
    /// limit from [`FrameReader::max_memory`](super::FrameReader::max_memory).
    ///
    /// # Panics
    ///
    /// If the proof is longer than 4,096 bytes.
    pub fn encode_with_max_memory(&self, max_memory: Option<u64>, out: &mut BytesMut) {
        self.encode_with_tags(&HelloTags { max_memory, ..HelloTags::default() }, out);
    }

    #[doc(hidden)]
    pub fn encode_with_tags(&self, tags: &HelloTags, out: &mut BytesMut) {
        let start = start_message(HELLO_MAGIC, out);
        put_peer_info(&self.party, self.to, self.purpose, out);
        let proof = &self.authentication.proof;
        assert!(
            proof.len() <= MAX_PROOF_BYTES,
            "authentication proof is too long: {} bytes",
            proof.len()
        );
        out.put_u8(self.authentication.method);
        out.put_u16_le(proof.len() as u16);
        out.put_slice(proof);
        put_tagged_fields(&self.party, tags, out);
        finish_message(start, out);
    }

    /// Decodes a complete hello whose magic bytes, length and checksum have been verified.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Hello, HelloTags), DecodeError> {
        let mut reader = body_reader(bytes);
        let (mut peer_info, recipient, kind) = read_peer_info(&mut reader)?;
        if kind == ConnectionKind::Peer && peer_info.member.is_none() {
            return Err(DecodeError::Invalid { field: "sender", offset: SENDER_OFFSET, found: 0 });
        }
        let method = reader.u8("authentication method")?;
        let proof =
            fields::read_bytes(&mut reader, "authentication proof", MAX_PROOF_BYTES)?.to_vec();
        let tags = read_tagged_fields(&mut peer_info, &mut reader)?;
        let authentication = Authentication { method, proof };
        Ok((Hello { party: peer_info, to: recipient, purpose: kind, authentication }, tags))
    }
}

impl HelloReply {
    /// Appends the reply to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_with_max_memory(None, out);
    }

    /// Appends the reply to `out`, with the sender's memory limit in bytes.
    pub fn encode_with_max_memory(&self, max_memory: Option<u64>, out: &mut BytesMut) {
        self.encode_with_tags(&HelloTags { max_memory, ..HelloTags::default() }, out);
    }

    #[doc(hidden)]
    pub fn encode_with_tags(&self, tags: &HelloTags, out: &mut BytesMut) {
        let start = start_message(HELLO_REPLY_MAGIC, out);
        put_peer_info(&self.party, self.to, self.purpose, out);
        match &self.verdict {
            HelloResult::Accepted { protocol, feature_level } => {
                put_result(HelloRejection(0), *protocol, *feature_level, Index::ZERO, "", out);
            }
            HelloResult::Refused { code, index, text } => {
                put_result(*code, 0, 0, *index, text, out)
            }
        }
        put_tagged_fields(&self.party, tags, out);
        finish_message(start, out);
    }

    /// Decodes a complete, verified reply, like [`Hello::decode`].
    pub(super) fn decode(bytes: &[u8]) -> Result<(HelloReply, HelloTags), DecodeError> {
        let mut reader = body_reader(bytes);
        let (mut peer_info, recipient, kind) = read_peer_info(&mut reader)?;
        let code = HelloRejection(reader.u16("verdict")?);
        let protocol = reader.u32("protocol version")?;
        let feature_level = reader.u32("feature level")?;
        let index = fields::read_index(&mut reader, "verdict index")?;
        let text = fields::read_text(&mut reader, "verdict text")?;
        let tags = read_tagged_fields(&mut peer_info, &mut reader)?;
        let result = match code.0 {
            0 => HelloResult::Accepted { protocol, feature_level },
            _ => HelloResult::Refused { code, index, text },
        };
        Ok((HelloReply { party: peer_info, to: recipient, purpose: kind, verdict: result }, tags))
    }
}

/// Writes the result fields of a hello reply. Code 0 means that the connection is accepted.
fn put_result(
    code: HelloRejection,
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

/// The offset of the sender's node id in a hello, after the version ranges, cluster id and epoch.
const SENDER_OFFSET: usize = HANDSHAKE_HEADER_BYTES + 16 + 16 + 8;

fn put_peer_info(
    peer_info: &PeerInfo,
    recipient: Recipient,
    kind: ConnectionKind,
    out: &mut BytesMut,
) {
    for range in [peer_info.protocol, peer_info.features] {
        out.put_u32_le(range.lowest);
        out.put_u32_le(range.highest);
    }
    put_optional_cluster(peer_info.cluster, out);
    out.put_u64_le(peer_info.epoch.0);
    put_optional_member(
        peer_info.member.map(|member| member.id),
        peer_info.member.map(|m| m.incarnation),
        out,
    );
    out.put_u64_le(peer_info.boot.0);
    out.put_u64_le(peer_info.start.0);
    out.put_u64_le(peer_info.term.0);
    fields::put_log_id(peer_info.last, out);
    put_optional_member(recipient.id, recipient.incarnation, out);
    out.put_u8(match kind {
        ConnectionKind::Peer => KIND_PEER,
        ConnectionKind::Client => KIND_CLIENT,
        ConnectionKind::Unknown(number) => number,
    });
    out.put_u64_le(peer_info.nodes_hash);
    fields::put_short_text(&peer_info.cluster_name, out);
    fields::put_short_text(&peer_info.address, out);
}

fn put_optional_cluster(cluster: Option<ClusterId>, out: &mut BytesMut) {
    out.put_u128_le(cluster.map_or(0, |cluster| cluster.0));
}

fn read_optional_cluster(reader: &mut ByteReader<'_>) -> Result<Option<ClusterId>, DecodeError> {
    let raw_id = reader.u128("cluster id")?;
    Ok((raw_id != 0).then_some(ClusterId(raw_id)))
}

fn put_optional_member(id: Option<NodeId>, incarnation: Option<Incarnation>, out: &mut BytesMut) {
    fields::put_optional_node_id(id, out);
    out.put_u128_le(incarnation.map_or(0, |incarnation| incarnation.0));
}

fn read_peer_info(
    reader: &mut ByteReader<'_>,
) -> Result<(PeerInfo, Recipient, ConnectionKind), DecodeError> {
    let protocol =
        read_version_range(reader, ["lowest protocol version", "highest protocol version"])?;
    let features = read_version_range(reader, ["lowest feature level", "highest feature level"])?;
    let cluster = read_optional_cluster(reader)?;
    let epoch = Epoch(fields::read_counter(reader, "epoch")?);
    let sender = read_optional_member(reader, ["sender", "sender incarnation"])?;
    let member = sender.id.zip(sender.incarnation);
    let member = member.map(|(id, incarnation)| Member { id, incarnation });
    let boot = Boot(fields::read_counter(reader, "boot")?);
    let start = StartNumber(reader.u64("start number")?);
    let term = fields::read_term(reader, "term")?;
    let last = fields::read_log_id(reader, ["last term", "last index"])?;
    let recipient = read_optional_member(reader, ["addressed node", "addressed incarnation"])?;
    let kind = match reader.u8("role")? {
        KIND_PEER => ConnectionKind::Peer,
        KIND_CLIENT => ConnectionKind::Client,
        other => ConnectionKind::Unknown(other),
    };
    let nodes_hash = reader.u64("node list hash")?;
    let cluster_name = fields::read_short_text(reader, "cluster name")?;
    let address = fields::read_short_text(reader, "address")?;
    let peer_info = PeerInfo {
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
        // `read_tagged_fields` fills this in.
        restores: None,
    };
    Ok((peer_info, recipient, kind))
}

fn read_version_range(
    reader: &mut ByteReader<'_>,
    [lowest_field, highest_field]: [&'static str; 2],
) -> Result<VersionRange, DecodeError> {
    let lowest = reader.u32(lowest_field)?;
    let highest = reader.u32(highest_field)?;
    if highest < lowest {
        return Err(reader.invalid(highest_field, 4, u64::from(highest)));
    }
    Ok(VersionRange { lowest, highest })
}

/// Reads the node id and incarnation of the sender or the recipient, each 0 if unknown. An
/// incarnation without a node id is an error.
fn read_optional_member(
    reader: &mut ByteReader<'_>,
    [node_field, incarnation_field]: [&'static str; 2],
) -> Result<Recipient, DecodeError> {
    let id = fields::read_optional_node_id(reader, node_field)?;
    let raw_incarnation = reader.u128(incarnation_field)?;
    if id.is_none() && raw_incarnation != 0 {
        return Err(reader.invalid(incarnation_field, 16, raw_incarnation as u64));
    }
    let incarnation = Some(Incarnation(raw_incarnation)).filter(|incarnation| incarnation.0 != 0);
    Ok(Recipient { id, incarnation })
}
