//! Round-trip tests: every encoded message decodes to the original value. The `arb_*` functions are
//! proptest strategies.

use super::*;

#[test]
fn sample_messages_round_trip() {
    for (name, traffic, bytes, expected) in sample_frames() {
        assert_eq!(decode_frame(traffic, &bytes), Ok(Some(expected)), "{name}");
    }
    for (name, hello) in sample_hellos() {
        assert_eq!(
            read_hello(&encode_to_bytes(|out| hello.encode(out))),
            Ok(Some(hello)),
            "{name}"
        );
    }
    for (name, reply) in sample_hello_replies() {
        let bytes = encode_to_bytes(|out| reply.encode(out));
        assert_eq!(read_hello_reply(reply.purpose, &bytes), Ok(Some(reply)), "{name}");
    }
}

fn arb_counter() -> impl Strategy<Value = u64> {
    prop_oneof![0..100_u64, 0..=MAX_COUNTER]
}

fn arb_index() -> impl Strategy<Value = Index> {
    arb_counter().prop_map(Index)
}

fn arb_node_id() -> impl Strategy<Value = NodeId> {
    (1..=u16::MAX).prop_map(|id| NodeId::new(id).unwrap())
}

fn arb_member() -> impl Strategy<Value = Member> {
    (arb_node_id(), 1..=u128::MAX)
        .prop_map(|(id, incarnation)| Member { id, incarnation: Incarnation(incarnation) })
}

/// Generates a term, and a log id whose term doesn't exceed it.
fn arb_term_and_log_id() -> impl Strategy<Value = (Term, LogId)> {
    (arb_counter(), arb_counter(), arb_counter())
        .prop_map(|(a, b, index)| (Term(a.max(b)), LogId::new(Term(a.min(b)), Index(index))))
}

/// Generates `(matched, durable)` indexes with `durable <= matched`.
fn arb_progress() -> impl Strategy<Value = (Index, Index)> {
    (arb_counter(), arb_counter()).prop_map(|(a, b)| (Index(a.max(b)), Index(a.min(b))))
}

fn arb_text() -> impl Strategy<Value = String> {
    "\\PC{0,40}"
}

fn arb_optional_duration() -> impl Strategy<Value = Option<Duration>> {
    prop::option::of(any::<u64>().prop_map(Duration::from_nanos))
}

fn arb_payload() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from)
}

fn arb_peer_match() -> impl Strategy<Value = PeerMatch> {
    (arb_member(), arb_index(), arb_counter()).prop_map(|(member, matched, boot)| PeerMatch {
        member,
        matched,
        boot: Boot(boot),
    })
}

fn arb_append_reply(last: LogId) -> impl Strategy<Value = AppendEntriesReply> {
    prop_oneof![
        arb_progress()
            .prop_map(|(matched, durable)| AppendEntriesReply::Accepted { matched, durable }),
        arb_progress().prop_map(|(matched, durable)| AppendEntriesReply::Busy { matched, durable }),
        arb_index().prop_map(move |rejected| AppendEntriesReply::Conflict { rejected, hint: last }),
    ]
}

fn make_append(prev: LogId, entry_count: usize) -> AppendEntries {
    let ids: Vec<(u64, u64)> =
        (1..=entry_count as u64).map(|offset| (prev.term.0, prev.index.0 + offset)).collect();
    let batch = (entry_count > 0).then(|| build_batch(&ids));
    AppendEntries { prev, commit: Index(prev.index.0 / 2), batch }
}

/// Generates the id of a snapshot of at least `min_bytes` bytes.
fn arb_snapshot_id(last: LogId, min_bytes: u64) -> impl Strategy<Value = SnapshotId> {
    (min_bytes..=MAX_COUNTER, any::<u128>()).prop_map(move |(bytes, hash)| SnapshotId {
        last,
        bytes,
        hash,
    })
}

fn arb_retained_snapshot() -> impl Strategy<Value = RetainedSnapshot> {
    (arb_term_and_log_id(), any::<u64>()).prop_flat_map(|((_, last), time)| {
        arb_snapshot_id(last, 0)
            .prop_map(move |id| RetainedSnapshot { id, log_time: LogTime(time) })
    })
}

fn arb_chunk(last: LogId) -> impl Strategy<Value = InstallSnapshot> {
    (arb_payload(), any::<u32>()).prop_flat_map(move |(bytes, offset)| {
        let offset = u64::from(offset);
        arb_snapshot_id(last, offset + bytes.len() as u64)
            .prop_map(move |snapshot| InstallSnapshot { snapshot, offset, bytes: bytes.clone() })
    })
}

fn arb_chunk_reply(last: LogId) -> impl Strategy<Value = InstallSnapshotReply> {
    prop_oneof![
        any::<u32>().prop_flat_map(move |received_bytes| {
            let received_bytes = u64::from(received_bytes);
            arb_snapshot_id(last, received_bytes).prop_map(move |snapshot| InstallSnapshotReply {
                snapshot,
                receipt: SnapshotProgress::Has(received_bytes),
            })
        }),
        arb_snapshot_id(last, 0).prop_map(|snapshot| InstallSnapshotReply {
            snapshot,
            receipt: SnapshotProgress::Done
        }),
    ]
}

fn arb_read_index_id() -> impl Strategy<Value = ReadIndexId> {
    (arb_counter(), arb_counter())
        .prop_map(|(boot, number)| ReadIndexId { boot: Boot(boot), number })
}

fn arb_message() -> impl Strategy<Value = (Term, MessageBody)> {
    arb_term_and_log_id().prop_flat_map(|(term, last)| {
        let peer_matches = prop::collection::vec(arb_peer_match(), 0..=64);
        let heartbeat = (arb_counter(), arb_index(), any::<u64>(), peer_matches);
        let body = prop_oneof![
            arb_counter().prop_map(move |raw_term| MessageBody::PreVote {
                candidate_term: Term(raw_term),
                last
            }),
            (arb_counter(), any::<bool>()).prop_map(|(raw_term, granted)| {
                MessageBody::PreVoteReply { candidate_term: Term(raw_term), granted }
            }),
            any::<bool>().prop_map(move |transfer| MessageBody::Vote { last, transfer }),
            any::<bool>().prop_map(|granted| MessageBody::VoteReply { granted }),
            (0..20_usize)
                .prop_map(move |entry_count| MessageBody::Append(make_append(last, entry_count))),
            arb_append_reply(last).prop_map(MessageBody::AppendReply),
            heartbeat.prop_map(|(round, commit, log_time, levels)| MessageBody::Heartbeat {
                round: Round(round),
                commit,
                log_time: LogTime(log_time),
                levels
            }),
            (arb_counter(), arb_progress(), any::<u64>()).prop_map(
                |(round, (matched, durable), pledge)| {
                    let pledge = Duration::from_nanos(pledge);
                    MessageBody::HeartbeatReply { round: Round(round), matched, durable, pledge }
                }
            ),
            Just(MessageBody::TimeoutNow),
            arb_chunk(last).prop_map(MessageBody::Piece),
            arb_chunk_reply(last).prop_map(MessageBody::PieceReply),
            arb_read_index_id().prop_map(MessageBody::ReadIndex),
            (arb_read_index_id(), prop::option::of((arb_index(), any::<u64>()))).prop_map(
                |(question, confirmed)| MessageBody::ReadIndexReply {
                    question,
                    confirmed: confirmed.map(|(index, time)| (index, LogTime(time))),
                }
            ),
        ];
        (Just(term), body)
    })
}

fn arb_log_id() -> impl Strategy<Value = LogId> {
    (arb_counter(), arb_counter()).prop_map(|(term, index)| log_id(term, index))
}

fn arb_request() -> impl Strategy<Value = Request> {
    let consistency = prop::sample::select(
        &[Consistency::Linearizable, Consistency::Lease, Consistency::Stale][..],
    );
    let body = prop_oneof![
        arb_payload().prop_map(RequestBody::Write),
        (consistency.clone(), arb_payload())
            .prop_map(|(consistency, query)| RequestBody::Read { consistency, query }),
        (consistency, arb_payload())
            .prop_map(|(consistency, query)| RequestBody::Scan { consistency, query }),
        (prop::option::of(1..=MAX_COUNTER), arb_payload())
            .prop_map(|(from, keys)| RequestBody::Watch { from: from.map(Index), keys }),
        Just(RequestBody::Status),
        prop::option::of(arb_node_id()).prop_map(RequestBody::Transfer),
        Just(RequestBody::Ping),
        Just(RequestBody::TakeSnapshot),
        Just(RequestBody::Snapshots),
        (prop::collection::vec(arb_log_id(), 0..=128), prop::option::of(arb_log_id()))
            .prop_map(|(behind, until)| RequestBody::Log(LogRequest { behind, until })),
        arb_index().prop_map(|expected| RequestBody::ChangeMembers {
            expected,
            members: sample_configuration()
        }),
        (any::<u32>(), arb_term_and_log_id()).prop_flat_map(|(offset, (_, last))| {
            arb_snapshot_id(last, u64::from(offset) + 1).prop_map(move |snapshot| {
                RequestBody::SnapshotPiece { snapshot, offset: u64::from(offset) }
            })
        }),
    ];
    (any::<u64>(), any::<u32>(), body).prop_map(|(id, timeout_ms, body)| Request {
        id,
        timeout_ms,
        body,
    })
}

fn arb_reply() -> impl Strategy<Value = Reply> {
    let hint = (arb_node_id(), arb_counter(), arb_text())
        .prop_map(|(id, term, address)| LeaderHint { id, term: Term(term), address });
    let code = prop::sample::select(RejectionCode::ALL);
    let body = prop_oneof![
        (arb_counter(), arb_counter(), arb_payload()).prop_map(
            |(entry_term, entry_index, answer)| ReplyBody::Done {
                at: log_id(entry_term, entry_index),
                answer
            }
        ),
        (arb_index(), any::<u64>(), arb_optional_duration(), arb_payload()).prop_map(
            |(read_index, time, heard_ago, answer)| ReplyBody::Answer {
                read_index,
                log_time: LogTime(time),
                heard_ago,
                answer
            }
        ),
        (arb_index(), any::<u64>(), arb_optional_duration(), arb_payload()).prop_map(
            |(read_index, time, heard_ago, answer)| ReplyBody::Part {
                read_index,
                log_time: LogTime(time),
                heard_ago,
                answer
            }
        ),
        (arb_index(), arb_payload())
            .prop_map(|(through, events)| ReplyBody::Events { through, events }),
        arb_index().prop_map(|first| ReplyBody::Gone { first }),
        (code, prop::option::of(hint), arb_text())
            .prop_map(|(code, leader, text)| ReplyBody::Refused { code, leader, text }),
        arb_text().prop_map(|text| ReplyBody::Unknown { text }),
        arb_status_reply().prop_map(|status| ReplyBody::Status(Box::new(status))),
        (arb_node_id(), arb_counter())
            .prop_map(|(leader, term)| ReplyBody::Transferred { leader, term: Term(term) }),
        Just(ReplyBody::Pong),
        (
            arb_counter(),
            any::<bool>(),
            arb_log_id(),
            arb_log_id(),
            prop::option::of(arb_log_id()),
            arb_payload()
        )
            .prop_map(|(term, leads, base, last, behind, entries)| ReplyBody::Log(
                LogPage { term: Term(term), leads, base, last, behind, entries }
            )),
        arb_index().prop_map(|index| ReplyBody::Members { index }),
        prop::collection::vec(arb_retained_snapshot(), 0..=64).prop_map(ReplyBody::Snapshots),
        arb_payload().prop_map(ReplyBody::Piece),
    ];
    (any::<u64>(), body).prop_map(|(id, body)| Reply { id, body })
}

fn arb_peer_report() -> impl Strategy<Value = PeerReport> {
    let durations = (arb_optional_duration(), arb_optional_duration());
    (arb_member(), any::<bool>(), arb_progress(), any::<u64>(), durations).prop_map(
        |(member, connected, (next, matched), inflight_bytes, (round_trip, heard_ago))| {
            PeerReport { member, connected, matched, next, inflight_bytes, round_trip, heard_ago }
        },
    )
}

fn arb_status_reply() -> impl Strategy<Value = StatusReply> {
    let role = prop::sample::select(
        &[
            StatusRole::Forming,
            StatusRole::Follower,
            StatusRole::PreCandidate,
            StatusRole::Candidate,
            StatusRole::Leader,
            StatusRole::Learner,
        ][..],
    );
    let storage = prop::sample::select(
        &[StorageKind::Synced, StorageKind::Unsynced, StorageKind::Memory][..],
    );
    let identity = (arb_member(), arb_text(), arb_text(), prop::option::of(1..=u128::MAX));
    let missing_node = (arb_node_id(), arb_text(), arb_text())
        .prop_map(|(id, address, why)| MissingNode { id, address, why });
    let reason = (arb_text(), prop::option::of(arb_node_id()), arb_text())
        .prop_map(|(code, node, message)| HealthReason { code, node, message });
    let lists = (
        prop::collection::vec(arb_peer_report(), 0..5),
        prop::collection::vec(missing_node, 0..5),
        prop::collection::vec(reason, 0..5),
    );
    let numbers = (
        arb_progress(),
        any::<u64>(),
        any::<u128>(),
        arb_optional_duration(),
        arb_optional_duration(),
    );
    let flags = (any::<bool>(), any::<bool>(), prop::option::of(arb_node_id()));
    (identity, role, storage, lists, numbers, flags).prop_map(
        |(identity, role, storage, lists, numbers, (voter, disk_ok, leader))| {
            let (node, label, address, cluster) = identity;
            let (peers, waits_for, reasons) = lists;
            let ((last, applied), log_bytes, state_hash, sync_p99, heard_ago) = numbers;
            let cluster = cluster.map(ClusterId);
            StatusReply {
                node,
                label,
                address,
                cluster,
                role,
                storage,
                peers,
                waits_for,
                reasons,
                last,
                applied,
                log_bytes,
                state_hash,
                sync_p99,
                heard_ago,
                voter,
                disk_ok,
                leader,
                ..sample_status()
            }
        },
    )
}

fn arb_peer_info() -> impl Strategy<Value = PeerInfo> {
    let range = (any::<u32>(), any::<u32>())
        .prop_map(|(a, b)| VersionRange { lowest: a.min(b), highest: a.max(b) });
    let cluster_fields = (prop::option::of(1..=u128::MAX), arb_counter(), arb_text(), arb_text());
    let restores = prop::option::of(arb_snapshot_id(LogId::new(Term(3), Index(5)), 0));
    let node_fields = (arb_counter(), any::<u64>(), arb_term_and_log_id(), restores);
    (
        range.clone(),
        range,
        cluster_fields,
        prop::option::of(arb_member()),
        node_fields,
        any::<u64>(),
    )
        .prop_map(
            |(
                protocol,
                features,
                (cluster, epoch, cluster_name, address),
                member,
                node_fields,
                hash,
            )| {
                let (boot, start, (term, last), restores) = node_fields;
                PeerInfo {
                    protocol,
                    features,
                    cluster: cluster.map(ClusterId),
                    epoch: Epoch(epoch),
                    member,
                    boot: Boot(boot),
                    start: StartNumber(start),
                    term,
                    last,
                    nodes_hash: hash,
                    cluster_name,
                    address,
                    restores,
                }
            },
        )
}

fn arb_recipient() -> impl Strategy<Value = Recipient> {
    prop_oneof![
        Just(Recipient::default()),
        arb_node_id().prop_map(|id| Recipient { id: Some(id), incarnation: None }),
        arb_member()
            .prop_map(|to| Recipient { id: Some(to.id), incarnation: Some(to.incarnation) }),
    ]
}

fn arb_hello_result() -> impl Strategy<Value = HelloResult> {
    prop_oneof![
        (any::<u32>(), any::<u32>()).prop_map(|(protocol, feature_level)| HelloResult::Accepted {
            protocol,
            feature_level
        }),
        (1..=u16::MAX, arb_index(), arb_text()).prop_map(|(code, index, text)| {
            HelloResult::Refused { code: HelloRejection(code), index, text }
        }),
    ]
}

fn connection_kind(tag: u8) -> ConnectionKind {
    match tag {
        1 => ConnectionKind::Peer,
        2 => ConnectionKind::Client,
        other => ConnectionKind::Unknown(other),
    }
}

fn assert_round_trip(traffic: TrafficKind, frame: DecodedFrame) {
    let bytes = encode_frame(&frame);
    assert_eq!(decode_frame(traffic, &bytes), Ok(Some(frame)));
}

proptest! {
    #[test]
    fn raft_messages_round_trip((term, body) in arb_message()) {
        assert_round_trip(TrafficKind::Peers, DecodedFrame::Message { term, body });
    }

    #[test]
    fn requests_round_trip(request in arb_request()) {
        assert_round_trip(TrafficKind::Requests, DecodedFrame::Request(request));
    }

    #[test]
    fn replies_round_trip(reply in arb_reply()) {
        assert_round_trip(TrafficKind::Replies, DecodedFrame::Reply(reply));
    }

    #[test]
    fn goodbyes_round_trip(text in arb_text()) {
        assert_round_trip(TrafficKind::Requests, DecodedFrame::Goodbye(text));
    }

    #[test]
    fn hellos_round_trip(
        party in arb_peer_info(),
        to in arb_recipient(),
        kind_tag in 2..=u8::MAX,
        method in any::<u8>(),
        proof in prop::collection::vec(any::<u8>(), 0..100),
    ) {
        // Only a sender with a node id may open a peer connection (tag 1).
        let kind_tag = if party.member.is_some() { kind_tag - 1 } else { kind_tag };
        let authentication = Authentication { method, proof };
        let hello = Hello { party, to, purpose: connection_kind(kind_tag), authentication };
        prop_assert_eq!(read_hello(&encode_to_bytes(|out| hello.encode(out))), Ok(Some(hello)));
    }

    #[test]
    fn hello_replies_round_trip(party in arb_peer_info(), to in arb_recipient(), verdict in arb_hello_result()) {
        let hello_reply = HelloReply { party, to, purpose: ConnectionKind::Peer, verdict };
        let bytes = encode_to_bytes(|out| hello_reply.encode(out));
        prop_assert_eq!(read_hello_reply(ConnectionKind::Peer, &bytes), Ok(Some(hello_reply)));
    }
}

#[test]
fn encoding_into_a_shared_buffer_leaves_earlier_frames_intact() {
    let shared_buffer = encode_to_bytes(|out| {
        for (_, _, bytes, frame) in sample_frames() {
            let start = out.len();
            match &frame {
                DecodedFrame::Request(request) => request.encode(out),
                DecodedFrame::Reply(reply) => reply.encode(out),
                _ => out.extend_from_slice(&bytes),
            }
            assert_eq!(out[start..], bytes[..]);
        }
    });
    let concatenated: Vec<u8> =
        sample_frames().iter().flat_map(|(_, _, bytes, _)| bytes.to_vec()).collect();
    assert_eq!(shared_buffer[..], concatenated[..]);
}
