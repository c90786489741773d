//! A sample message of each kind, named as in tests/data/wire-vectors.md, and helpers to encode and
//! decode messages.

use super::*;

pub(super) const CLUSTER_ID: ClusterId = ClusterId(0x6f1d_2c00_0000_0000_0000_0000_0000_0001);

pub(super) fn node(id: u16) -> NodeId {
    NodeId::new(id).unwrap()
}

pub(super) fn member(id: u16) -> Member {
    Member { id: node(id), incarnation: Incarnation(0xa0 + u128::from(id)) }
}

fn member_info(id: u16, role: MemberRole) -> MemberInfo {
    let (incarnation, address) = (Some(member(id).incarnation), format!("10.0.0.{id}:3111"));
    MemberInfo { id: node(id), incarnation, standing: role, address }
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

/// Builds a batch of entries with the given `(term, index)` ids, each with the payload "x".
pub(super) fn build_batch(ids: &[(u64, u64)]) -> Batch {
    let mut builder = BatchBuilder::default();
    for &(term, index) in ids {
        let id = log_id(term, index);
        builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(9) }, b"x");
    }
    builder.take().unwrap()
}

pub(super) fn bootstrap_entry() -> BootstrapEntry {
    let bootstrap = Bootstrap {
        cluster: CLUSTER_ID,
        epoch: Epoch(0),
        founder: node(1),
        name: "raft".to_owned(),
        configuration: Configuration::new(vec![member_info(1, MemberRole::Voter)]),
        settings: vec![1, 2, 3],
        restored: None,
    };
    BootstrapEntry::make(bootstrap, LogTime(1_000))
}

pub(super) fn node_peer_info() -> PeerInfo {
    PeerInfo {
        protocol: VersionRange { lowest: 1, highest: 1 },
        features: VersionRange { lowest: 1, highest: 1 },
        cluster: Some(CLUSTER_ID),
        epoch: Epoch(0),
        member: Some(member(1)),
        boot: Boot(4),
        start: StartNumber(0x1122_3344_5566_7788),
        term: Term(7),
        last: log_id(7, 812),
        nodes_hash: 0xfeed_beef,
        cluster_name: "raft".to_owned(),
        address: "10.0.0.1:3111".to_owned(),
        restores: None,
    }
}

pub(super) fn client_peer_info() -> PeerInfo {
    PeerInfo {
        cluster: None,
        member: None,
        boot: Boot(0),
        start: StartNumber(0),
        term: Term(0),
        last: LogId::ORIGIN,
        nodes_hash: 0,
        cluster_name: String::new(),
        address: String::new(),
        ..node_peer_info()
    }
}

/// The named handshake requests: first a peer's, then a client's.
pub(super) fn sample_hellos() -> Vec<(&'static str, Hello)> {
    let to = Recipient { id: Some(node(2)), incarnation: Some(member(2).incarnation) };
    let credentials = Authentication { method: 1, proof: b"secret".to_vec() };
    vec![
        (
            "hello of a peer",
            Hello {
                party: node_peer_info(),
                to,
                purpose: ConnectionKind::Peer,
                authentication: credentials,
            },
        ),
        (
            "hello of a client",
            Hello {
                party: client_peer_info(),
                to: Recipient::default(),
                purpose: ConnectionKind::Client,
                authentication: Authentication::default(),
            },
        ),
    ]
}

/// The named handshake replies: first one that accepts a client, then one that rejects a peer.
pub(super) fn sample_hello_replies() -> Vec<(&'static str, HelloReply)> {
    let reply = |to, purpose, verdict| HelloReply { party: node_peer_info(), to, purpose, verdict };
    let peer = Recipient { id: Some(node(3)), incarnation: Some(member(3).incarnation) };
    let rejected = HelloResult::Refused {
        code: HelloRejection::REMOVED,
        index: Index(700),
        text: "node 3 was removed".to_owned(),
    };
    let accepted = HelloResult::Accepted { protocol: 1, feature_level: 1 };
    vec![
        ("answer that accepts", reply(Recipient::default(), ConnectionKind::Client, accepted)),
        ("answer that refuses", reply(peer, ConnectionKind::Peer, rejected)),
    ]
}

fn snapshot_id() -> SnapshotId {
    SnapshotId { last: log_id(6, 700), bytes: 4_096, hash: 0xabcd }
}

pub(super) fn raft_messages() -> Vec<(&'static str, MessageBody)> {
    let (matched, durable) = (Index(812), Index(810));
    let append_reply = MessageBody::AppendReply;
    let append =
        |prev, batch| MessageBody::Append(AppendEntries { prev, commit: Index(811), batch });
    let peer_matches = vec![
        PeerMatch { member: member(1), matched: Index(812), boot: Boot(4) },
        PeerMatch { member: member(2), matched: Index(811), boot: Boot(2) },
    ];
    let log_time = LogTime(1_700_000_000_000_000_000);
    let heartbeat = MessageBody::Heartbeat {
        round: Round(31),
        commit: Index(811),
        log_time,
        levels: peer_matches,
    };
    let lease_grant = Duration::from_millis(500);
    let request_id = ReadIndexId { boot: Boot(4), number: 90 };
    let confirmed = Some((Index(812), log_time));
    let snapshot = snapshot_id();
    vec![
        ("pre_vote", MessageBody::PreVote { candidate_term: Term(8), last: log_id(7, 812) }),
        ("pre_vote_reply", MessageBody::PreVoteReply { candidate_term: Term(8), granted: true }),
        ("vote", MessageBody::Vote { last: log_id(7, 812), transfer: false }),
        ("vote_reply", MessageBody::VoteReply { granted: true }),
        ("append", append(log_id(6, 810), Some(build_batch(&[(6, 811), (7, 812)])))),
        ("append without entries", append(log_id(7, 812), None)),
        ("append_reply accepted", append_reply(AppendEntriesReply::Accepted { matched, durable })),
        (
            "append_reply conflict",
            append_reply(AppendEntriesReply::Conflict {
                rejected: Index(810),
                hint: log_id(5, 799),
            }),
        ),
        ("append_reply busy", append_reply(AppendEntriesReply::Busy { matched, durable })),
        ("heartbeat", heartbeat),
        (
            "heartbeat_reply",
            MessageBody::HeartbeatReply { round: Round(31), matched, durable, pledge: lease_grant },
        ),
        ("timeout_now", MessageBody::TimeoutNow),
        (
            "piece",
            MessageBody::Piece(InstallSnapshot {
                snapshot,
                offset: 90,
                bytes: Bytes::from_static(b"state"),
            }),
        ),
        (
            "piece_reply has",
            MessageBody::PieceReply(InstallSnapshotReply {
                snapshot,
                receipt: SnapshotProgress::Has(95),
            }),
        ),
        (
            "piece_reply done",
            MessageBody::PieceReply(InstallSnapshotReply {
                snapshot,
                receipt: SnapshotProgress::Done,
            }),
        ),
        ("read_index", MessageBody::ReadIndex(request_id)),
        ("read_index_reply", MessageBody::ReadIndexReply { question: request_id, confirmed }),
        (
            "read_index_reply refused",
            MessageBody::ReadIndexReply { question: request_id, confirmed: None },
        ),
    ]
}

pub(super) fn bootstrap_replies() -> Vec<(&'static str, BootstrapReply)> {
    let entry = bootstrap_entry();
    let text = "the log holds more than a founding entry".to_owned();
    vec![
        ("founding_reply stored", BootstrapReply::Stored { cluster: CLUSTER_ID }),
        ("founding_reply prefers", BootstrapReply::Prefers(entry)),
        ("founding_reply refused", BootstrapReply::Refused { text }),
    ]
}

fn requests() -> Vec<(&'static str, RequestBody)> {
    // The payloads use the key-value store's encoding, which is opaque to this crate.
    let command = Bytes::from_static(b"\x01\x00\x06\0\0\0user:1\x03\0\0\0ann");
    let query = Bytes::from_static(b"\x01\x01\0\0\0\x06\0\0\0user:1");
    let scan =
        Bytes::from_static(b"\x02\0\x05\0\0\0user:\0\0\0\0\0\0\0\0\xff\xff\xff\xff\0\0\x10\0");
    let keys = Bytes::from_static(b"\x05\0\0\0user:\x05\0\0\0user;");
    let all_keys = Bytes::from_static(b"\0\0\0\0\0\0\0\0");
    vec![
        ("request write", RequestBody::Write(command)),
        ("request read", RequestBody::Read { consistency: Consistency::Linearizable, query }),
        ("request status", RequestBody::Status),
        ("request transfer", RequestBody::Transfer(Some(node(3)))),
        ("request ping", RequestBody::Ping),
        ("request take_snapshot", RequestBody::TakeSnapshot),
        ("request snapshots", RequestBody::Snapshots),
        (
            "request snapshot_piece",
            RequestBody::SnapshotPiece { snapshot: snapshot_id(), offset: 90 },
        ),
        (
            "request change_members",
            RequestBody::ChangeMembers { expected: Index(812), members: sample_configuration() },
        ),
        (
            "request log",
            RequestBody::Log(LogRequest {
                behind: vec![log_id(7, 805), log_id(6, 700)],
                until: Some(log_id(7, 811)),
            }),
        ),
        ("request scan", RequestBody::Scan { consistency: Consistency::Linearizable, query: scan }),
        ("request watch", RequestBody::Watch { from: Some(Index(901)), keys }),
        ("request watch from now on", RequestBody::Watch { from: None, keys: all_keys }),
    ]
}

/// A configuration with a voter and a learner.
pub(super) fn sample_configuration() -> Configuration {
    Configuration::new(vec![member_info(1, MemberRole::Voter), member_info(4, MemberRole::Learner)])
}

fn replies() -> Vec<(&'static str, ReplyBody)> {
    let put_response = Bytes::from_static(b"\x01\x03\0\0\0\0\0\0\0");
    let get_response = Bytes::from_static(b"\x20\x01\0\0\0\0");
    let page = Bytes::from_static(
        b"\x21\x01\x06\0\0\0user:1\x03\0\0\0\0\0\0\0\x2c\x03\0\0\0\0\0\0\x03\x06\0\0\0user:2",
    );
    let events = Bytes::from_static(
        b"\x01\x85\x03\0\0\0\0\0\0\x06\0\0\0user:1\x04\0\0\0\0\0\0\0\x03\0\0\0ben\
          \x02\x87\x03\0\0\0\0\0\0\x06\0\0\0user:2",
    );
    let leader = LeaderHint { id: node(2), term: Term(7), address: "10.0.0.2:3111".to_owned() };
    let (read_index, log_time) = (Index(900), LogTime(1_700_000_000_000_000_000));
    let heard_ago = Some(Duration::from_millis(3));
    let rejection =
        |code, leader, text: &str| ReplyBody::Refused { code, leader, text: text.into() };
    vec![
        ("reply done", ReplyBody::Done { at: log_id(7, 812), answer: put_response }),
        (
            "reply answer",
            ReplyBody::Answer { read_index, log_time, heard_ago, answer: get_response },
        ),
        (
            "reply refused",
            rejection(RejectionCode::NotLeader, Some(leader), "node 2 leads in term 7"),
        ),
        ("reply refused without leader", rejection(RejectionCode::Busy, None, "busy")),
        ("reply unknown", ReplyBody::Unknown { text: "leadership was lost".to_owned() }),
        ("reply status", ReplyBody::Status(Box::new(sample_status()))),
        ("reply transferred", ReplyBody::Transferred { leader: node(3), term: Term(8) }),
        ("reply pong", ReplyBody::Pong),
        (
            "reply snapshots",
            ReplyBody::Snapshots(vec![RetainedSnapshot { id: snapshot_id(), log_time }]),
        ),
        ("reply piece", ReplyBody::Piece(Bytes::from_static(b"state"))),
        ("reply members", ReplyBody::Members { index: Index(813) }),
        (
            "reply log",
            ReplyBody::Log(LogPage {
                term: Term(7),
                leads: true,
                base: log_id(6, 700),
                last: log_id(7, 812),
                behind: Some(log_id(6, 810)),
                entries: build_batch(&[(6, 811)]).bytes(),
            }),
        ),
        ("reply part", ReplyBody::Part { read_index, log_time, heard_ago, answer: page }),
        ("reply events", ReplyBody::Events { through: Index(903), events }),
        ("reply gone", ReplyBody::Gone { first: Index(880) }),
    ]
}

pub(crate) fn sample_status() -> StatusReply {
    let entry = bootstrap_entry();
    let peer = PeerReport {
        member: member(2),
        connected: true,
        matched: Index(811),
        next: Index(813),
        inflight_bytes: 37,
        round_trip: Some(Duration::from_micros(180)),
        heard_ago: Some(Duration::from_millis(4)),
    };
    let missing_node = MissingNode {
        id: node(3),
        address: "10.0.0.3:3111".to_owned(),
        why: "no answer".to_owned(),
    };
    let reason = HealthReason {
        code: "peer_down".to_owned(),
        node: Some(node(3)),
        message: "node 3 isn't heard".to_owned(),
    };
    StatusReply {
        node: member(1),
        label: "A".to_owned(),
        address: "10.0.0.1:3111".to_owned(),
        version: "0.1.0".to_owned(),
        boot: Boot(4),
        uptime: Duration::from_secs(86_400),
        cluster_name: "raft".to_owned(),
        cluster: Some(CLUSTER_ID),
        epoch: Epoch(0),
        role: StatusRole::Leader,
        role_for: Duration::from_secs(3_600),
        term: Term(7),
        leader: Some(node(1)),
        heard_ago: Some(Duration::ZERO),
        voter: true,
        first: Index(1),
        last: Index(812),
        durable: Index(812),
        commit: Index(811),
        applied: Index(811),
        applied_time: LogTime(1_700_000_000_000_000_000),
        log_time: LogTime(1_700_000_000_500_000_000),
        snapshot: Index(0),
        snapshot_time: LogTime(0),
        log_bytes: 33_554_432,
        segments: 1,
        writes: 40,
        storage: StorageKind::Synced,
        disk_ok: true,
        sync_p99: Some(Duration::from_micros(450)),
        feature_level: 1,
        state_hash: 0x0123_4567_89ab_cdef,
        state_hash_index: Index(800),
        keys: 60_000,
        state_bytes: 71_000_000,
        clients: 12,
        configuration_index: Index(1),
        configuration: entry.bootstrap().configuration.clone(),
        peers: vec![peer],
        waits_for: vec![missing_node],
        reasons: vec![reason],
    }
}

/// Returns a sample frame of each kind, as (name, traffic kind that allows it, encoding, decoded
/// frame).
pub(super) fn sample_frames() -> Vec<(&'static str, TrafficKind, Bytes, DecodedFrame)> {
    let mut frames = Vec::new();
    let mut add = |name, traffic, frame| frames.push((name, traffic, encode_frame(&frame), frame));
    for (name, body) in raft_messages() {
        add(name, TrafficKind::Peers, DecodedFrame::Message { term: Term(7), body });
    }
    let (index, hash) = (Index(800), 0x0123_4567_89ab_cdef);
    add("point_report", TrafficKind::Peers, DecodedFrame::PointReport { index, hash });
    let leader = Member { id: node(2), incarnation: Incarnation(0x0f0e_0d0c) };
    let address = "10.0.0.2:3111".to_owned();
    add("follows", TrafficKind::Peers, DecodedFrame::Follows { leader, address });
    add("founding", TrafficKind::Peers, DecodedFrame::Founding(bootstrap_entry()));
    for (name, reply) in bootstrap_replies() {
        add(name, TrafficKind::Peers, DecodedFrame::FoundingReply(reply));
    }
    for (name, body) in requests() {
        add(
            name,
            TrafficKind::Requests,
            DecodedFrame::Request(Request { id: 1, timeout_ms: 5_000, body }),
        );
    }
    for (name, body) in replies() {
        add(name, TrafficKind::Replies, DecodedFrame::Reply(Reply { id: 1, body }));
    }
    add(
        "goodbye",
        TrafficKind::Peers,
        DecodedFrame::Goodbye("frame at offset 312: ...".to_owned()),
    );
    frames
}

/// Encodes the whole frame of a Raft message, including any entries.
pub(super) fn message_bytes(term: Term, body: &MessageBody) -> Bytes {
    encode_to_bytes(|out| {
        encode_message(term, body, out);
        if let MessageBody::Append(AppendEntries { batch: Some(batch), .. }) = body {
            out.extend_from_slice(&batch.bytes());
        }
    })
}

pub(super) fn encode_to_bytes(encode: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    encode(&mut out);
    out.freeze()
}

/// The inverse of `decode_frame`.
pub(super) fn encode_frame(frame: &DecodedFrame) -> Bytes {
    match frame {
        DecodedFrame::Message { term, body } => message_bytes(*term, body),
        DecodedFrame::PointReport { index, hash } => {
            encode_to_bytes(|out| encode_checkpoint_report(*index, *hash, out))
        }
        DecodedFrame::Follows { leader, address } => {
            encode_to_bytes(|out| encode_leader_hint(*leader, address, out))
        }
        DecodedFrame::Founding(entry) => encode_to_bytes(|out| encode_bootstrap(entry, out)),
        DecodedFrame::FoundingReply(reply) => encode_to_bytes(|out| reply.encode(out)),
        DecodedFrame::Request(request) => encode_to_bytes(|out| request.encode(out)),
        DecodedFrame::Reply(reply) => encode_to_bytes(|out| reply.encode(out)),
        DecodedFrame::Goodbye(text) => encode_to_bytes(|out| encode_goodbye(text, out)),
    }
}

/// Builds a frame as docs/specs/wire-protocol.md specifies it, independently of the code under test.
pub(super) fn build_raw_frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = (10 + body.len() as u32).to_le_bytes().to_vec();
    // For AppendEntries (kind 5), the checksum covers only the 32 bytes before the entries.
    let checksummed_len = if kind == 5 { body.len().min(32) } else { body.len() };
    let mut checksum_input = frame.clone();
    checksum_input.extend([kind, 0]);
    checksum_input.extend(&body[..checksummed_len]);
    frame.extend(crc32fast::hash(&checksum_input).to_le_bytes());
    frame.extend([kind, 0]);
    frame.extend(body);
    frame
}

/// Decodes the only frame in `stream`. Returns `Ok(None)` if the frame is incomplete.
pub(super) fn decode_frame(
    traffic: TrafficKind,
    stream: &[u8],
) -> Result<Option<DecodedFrame>, WireError> {
    let mut reader = fill_reader(FrameReader::after_handshake(traffic), stream);
    reader.next_frame()?.map(|frame| frame.decode()).transpose()
}

pub(super) fn read_hello(stream: &[u8]) -> Result<Option<Hello>, WireError> {
    fill_reader(FrameReader::inbound(), stream).read_hello()
}

pub(super) fn read_hello_reply(
    kind: ConnectionKind,
    stream: &[u8],
) -> Result<Option<HelloReply>, WireError> {
    fill_reader(FrameReader::outbound(kind), stream).read_hello_reply()
}

/// Feeds all of `stream` to `reader`, and returns the reader.
pub(super) fn fill_reader(mut reader: FrameReader, mut stream: &[u8]) -> FrameReader {
    reader.fill(&mut stream, usize::MAX).unwrap();
    reader
}
