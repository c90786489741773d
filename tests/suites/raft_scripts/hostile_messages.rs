//! Feeds the Raft core arbitrary messages. A peer can send anything that decodes, and no such
//! message may cause a panic.

use std::time::Duration;

use raft_consensus::{Config, Event, Input, Output, RequestToken, RoleKind};
use raft_model::events::RoleChangeReason;
use raft_model::{
    AppendEntries, AppendEntriesReply, Boot, Configuration, EntryHeader, EntryKind, Incarnation,
    Index, InstallSnapshot, InstallSnapshotReply, LogId, LogTime, MAX_CHUNK_BYTES, Member,
    MemberRole, Message, MessageBody, PeerMatch, ReadIndexId, Round, SnapshotId, SnapshotProgress,
    Term,
};
use raft_sim_script::{
    ScriptDisk, ScriptHost, StoredEntry, bootstrapped_disk, build_batch, encode_configuration,
    member, member_info, test_config, voters,
};

use super::fuzz::TestRng;

/// Generates random messages for `host`, biased towards values that are meaningful in its current
/// state.
struct MessageGenerator<'a> {
    rng: &'a mut TestRng,
    host: &'a ScriptHost,
}

impl MessageGenerator<'_> {
    /// Returns a number close to `target`, or at either end of the `u64` range.
    fn number_near(&mut self, target: u64) -> u64 {
        let near = target.saturating_add(self.rng.below(4)).saturating_sub(2);
        self.rng.pick(&[0, 1, near, near, near, target, target, u64::MAX - 1, u64::MAX])
    }

    fn index(&mut self) -> Index {
        let status = self.host.raft().status();
        let target =
            self.rng.pick(&[status.last_log_id.index, status.commit_index, status.durable_index]);
        Index(self.number_near(target.0))
    }

    /// Usually returns the node's current term, so that its role in that term matters.
    fn term(&mut self) -> Term {
        let current = self.host.raft().status().term.0;
        match self.rng.below(80) {
            0..=1 => Term(self.number_near(current)),
            2 => Term(current + (1 << 20)),
            _ => Term(current),
        }
    }

    fn log_id(&mut self) -> LogId {
        let index = self.index();
        match self.host.entry(index) {
            Some(entry) if !self.rng.one_in(4) => entry.header.id,
            _ => LogId::new(self.term(), index),
        }
    }

    fn member(&mut self) -> Member {
        let known = member(self.rng.pick(&[1, 2, 2, 2, 3, 3, 9]));
        if self.rng.one_in(20) {
            return Member { incarnation: Incarnation(self.number_near(1).into()), ..known };
        }
        known
    }

    fn entries(&mut self, prev: LogId, term: Term) -> Vec<StoredEntry> {
        let prev_index = if self.rng.one_in(20) { self.index() } else { prev.index };
        let count = self.rng.below(4);
        let indexes = (1..=count).map_while(|offset| prev_index.0.checked_add(offset));
        let entry_term = if self.rng.one_in(2) { prev.term } else { term };
        indexes.map(|index| self.entry(LogId::new(entry_term, Index(index)))).collect()
    }

    fn entry(&mut self, id: LogId) -> StoredEntry {
        let kind = self.rng.pick(&[
            EntryKind::NOOP,
            EntryKind::BOOTSTRAP,
            EntryKind::CONFIGURATION,
            EntryKind::CONFIGURATION,
            EntryKind::COMMAND,
            EntryKind(99),
        ]);
        let payload = match self.rng.below(4) {
            0 => vec![7; self.rng.below(40) as usize],
            _ => encode_configuration(&self.configuration()),
        };
        StoredEntry {
            header: EntryHeader { kind, id, time: LogTime(self.number_near(5)) },
            payload,
        }
    }

    fn append_reply(&mut self) -> AppendEntriesReply {
        let (matched, durable) = (self.index(), self.index());
        match self.rng.below(3) {
            0 => AppendEntriesReply::Accepted { matched, durable },
            1 => AppendEntriesReply::Busy { matched, durable },
            _ => AppendEntriesReply::Conflict { rejected: matched, hint: self.log_id() },
        }
    }

    fn configuration(&mut self) -> Configuration {
        let members = (1..=self.rng.below(5) as u16)
            .map(|id| member_info(id, self.rng.pick(&MemberRole::ALL)))
            .collect();
        Configuration::new(members)
    }

    /// Usually returns a snapshot that the node knows, so that several messages refer to the same
    /// one. Otherwise makes one up.
    fn snapshot(&mut self) -> SnapshotId {
        let status = self.host.raft().status();
        let peers = status.peers.iter().filter_map(|peer| peer.snapshot);
        let in_progress =
            status.incoming_snapshot.into_iter().chain(peers).map(|(snapshot, _)| snapshot);
        let known: Vec<SnapshotId> = status.snapshots.iter().copied().chain(in_progress).collect();
        if !known.is_empty() && !self.rng.one_in(4) {
            return self.rng.pick(&known);
        }
        let bytes = self.rng.pick(&[0, 1, 50, 50, 90, u64::MAX]);
        SnapshotId { last: self.log_id(), bytes, hash: self.rng.below(2).into() }
    }

    fn chunk(&mut self) -> InstallSnapshot {
        let snapshot = self.snapshot();
        let incoming = self.host.raft().status().incoming_snapshot;
        let received_bytes = incoming
            .filter(|(known, _)| *known == snapshot)
            .map_or(0, |(_, received_bytes)| received_bytes);
        let offset =
            if self.rng.one_in(8) { self.number_near(received_bytes) } else { received_bytes };
        let remaining = snapshot.bytes.saturating_sub(offset).min(60);
        let chunk_len = match self.rng.below(4) {
            0 => 0,
            1 => self.rng.below(60),
            _ => remaining,
        };
        InstallSnapshot { snapshot, offset, bytes: vec![7; chunk_len as usize].into() }
    }

    fn chunk_reply(&mut self) -> InstallSnapshotReply {
        let progress = match self.rng.below(8) {
            0 => SnapshotProgress::Done,
            _ => SnapshotProgress::Has(self.number_near(50)),
        };
        InstallSnapshotReply { snapshot: self.snapshot(), receipt: progress }
    }

    fn read_index_id(&mut self) -> ReadIndexId {
        let boot = Boot(self.number_near(self.host.disk.boot.0));
        ReadIndexId { boot, number: self.number_near(3) }
    }

    fn body(&mut self, term: Term) -> MessageBody {
        let (last, granted) = (self.log_id(), !self.rng.one_in(4));
        let candidate_term = Term(self.number_near(term.0.saturating_add(1)));
        let round = Round(self.number_near(2));
        match self.rng.below(15) {
            0 => MessageBody::PreVote { candidate_term, last },
            1 => MessageBody::PreVoteReply { candidate_term, granted },
            2 => MessageBody::Vote { last, transfer: self.rng.one_in(2) },
            3 => MessageBody::VoteReply { granted },
            4 => {
                let entries = self.entries(last, term);
                let batch = (!entries.is_empty()).then(|| build_batch(&entries));
                MessageBody::Append(AppendEntries { prev: last, commit: self.index(), batch })
            }
            5 => MessageBody::AppendReply(self.append_reply()),
            6 => {
                let boot = Boot(self.number_near(1));
                let peer = PeerMatch { member: self.member(), matched: self.index(), boot };
                let log_time = LogTime(self.number_near(5));
                MessageBody::Heartbeat { round, commit: self.index(), log_time, levels: vec![peer] }
            }
            7 => {
                let (matched, durable) = (self.index(), self.index());
                let lease_grant = Duration::from_nanos(self.number_near(1000));
                MessageBody::HeartbeatReply { round, matched, durable, pledge: lease_grant }
            }
            8..=9 => MessageBody::Piece(self.chunk()),
            10..=11 => MessageBody::PieceReply(self.chunk_reply()),
            12 => MessageBody::ReadIndex(self.read_index_id()),
            13 => {
                let confirmed = (self.index(), LogTime(self.number_near(5)));
                let confirmed = (!self.rng.one_in(4)).then_some(confirmed);
                MessageBody::ReadIndexReply { question: self.read_index_id(), confirmed }
            }
            _ => MessageBody::TimeoutNow,
        }
    }

    fn message(&mut self) -> Message {
        let term = self.term();
        let to = if self.rng.one_in(30) { self.member() } else { self.host.local_member() };
        Message { from: self.member(), to, term, body: self.body(term) }
    }
}

fn random_step(rng: &mut TestRng, host: &mut ScriptHost, token: RequestToken) {
    match rng.below(24) {
        0..=8 => {
            let message = MessageGenerator { rng, host }.message();
            host.handle(Input::Message(message));
        }
        9..=10 => host.persist(1 + rng.below(3) as usize),
        11 => host.advance(Duration::from_millis(rng.below(60))),
        12 => {
            // Without this, the core must reject the run if it has queued outputs.
            if !rng.one_in(4) {
                host.prepare_to_append(|_, _| {});
            }
            host.append_run((0..=rng.below(3)).map(|_| vec![0; rng.below(60) as usize]).collect());
        }
        13 => host.handle(Input::Read { token, allow_lease: rng.one_in(2) }),
        14 => {
            let peer = MessageGenerator { rng, host }.member();
            let boot = Boot(rng.pick(&[0, 1, u64::MAX]));
            host.handle(match rng.below(4) {
                0 => Input::Connected { peer, boot },
                1 if rng.one_in(2) => Input::PortClosed(peer.id),
                1 => Input::Disconnected(peer),
                2 => Input::TransferLeadership {
                    token,
                    to: None,
                    reason: RoleChangeReason::ClientRequest,
                },
                3 if rng.one_in(2) => {
                    let expected_index = host.raft().status().configuration.0;
                    let members = MessageGenerator { rng, host }.configuration().members().to_vec();
                    Input::ChangeMembership { token, expected_index, members, author: None }
                }
                _ => Input::FillVacancy { token, member: peer, address: "there:1".to_owned() },
            });
        }
        15 => host.read_log(),
        16 => host.read_chunk(rng.one_in(8)),
        17 => host.store_chunk(),
        18 if rng.one_in(4) => host.load_snapshot(Some(rng.below(100))),
        18..=19 => {
            let mut generator = MessageGenerator { rng, host };
            let configuration = (generator.index(), generator.configuration());
            host.load_snapshot_unchecked(configuration);
        }
        20..=22 => {
            host.drain_outputs(|_, _| {});
            host.take_snapshot();
            host.compact(None);
        }
        _ if rng.one_in(4) => host.handle(Input::Campaign),
        _ => host.handle(Input::Tick),
    }
}

#[test]
fn arbitrary_messages_never_cause_a_panic() {
    let mut role_counts = [0_usize; 4];
    let mut install_count = 0;
    for seed in 0..150 {
        let mut rng = TestRng::new(seed);
        let disk = if rng.one_in(2) { disk_with_snapshot() } else { bootstrapped_disk(&voters(3)) };
        let mut config = test_config(member(1));
        config.pre_vote = rng.one_in(2);
        config.lease_reads = rng.one_in(2);
        config.max_inflight_messages = rng.pick(&[1, 16]);
        config.max_unpersisted_bytes = rng.pick(&[100, 1 << 20]);
        config.max_cache_bytes = rng.pick(&[100, 1 << 20]);
        let mut host = ScriptHost::new(config, disk);
        host.start(seed);
        for step in 0..600 {
            random_step(&mut rng, &mut host, RequestToken(step));
            if rng.one_in(2) {
                host.drain_outputs(|_, output| {
                    install_count += usize::from(matches!(output, Output::RestoreSnapshot { .. }));
                });
                host.outbox.clear();
            }
            role_counts[host.raft().status().role as usize] += 1;
        }
    }
    for role in [RoleKind::Follower, RoleKind::PreCandidate, RoleKind::Candidate, RoleKind::Leader]
    {
        assert!(
            role_counts[role as usize] > 1000,
            "{role:?} was reached too rarely: {role_counts:?}"
        );
    }
    assert!(install_count > 5, "only {install_count} installs");
}

fn disk_with_snapshot() -> ScriptDisk {
    let mut disk = ScriptDisk::default();
    disk.reset_to_snapshot(LogId::new(Term(2), Index(7)), voters(3));
    disk.hard_state.term = disk.base.term;
    disk
}

/// Returns a leader whose log starts after a snapshot.
fn leader_with_snapshot(seed: u64) -> ScriptHost {
    let mut host = ScriptHost::new(
        Config { max_inflight_bytes: 160, ..test_config(member(1)) },
        disk_with_snapshot(),
    );
    host.start(seed);
    host.handle(Input::Campaign);
    let from_node_2 = |term, body| {
        Input::Message(Message { from: member(2), to: member(1), term: Term(term), body })
    };
    let body = MessageBody::PreVoteReply { candidate_term: Term(3), granted: true };
    host.handle(from_node_2(2, body));
    host.drain_outputs(|_, _| {});
    host.persist(usize::MAX);
    host.handle(from_node_2(3, MessageBody::VoteReply { granted: true }));
    host.drain_outputs(|_, _| {});
    assert_eq!(host.raft().leadership_term(), Some(Term(3)));
    host
}

#[test]
fn arbitrary_snapshot_replies_neither_panic_nor_stop_transfers() {
    let (mut sent_chunks, mut lost_snapshots) = (0, 0);
    for seed in 0..100 {
        let mut rng = TestRng::new(seed);
        let mut host = leader_with_snapshot(seed);
        for _ in 0..300 {
            let mut generator = MessageGenerator { rng: &mut rng, host: &host };
            let body = match generator.rng.below(8) {
                0..=1 => MessageBody::AppendReply(generator.append_reply()),
                _ => MessageBody::PieceReply(generator.chunk_reply()),
            };
            let from = member(generator.rng.pick(&[2, 3]));
            host.handle(Input::Message(Message { from, to: member(1), term: Term(3), body }));
            let mut count_output = |_: &ScriptHost, output: &Output| {
                sent_chunks += usize::from(matches!(output, Output::SendChunk { .. }));
                lost_snapshots +=
                    usize::from(matches!(output, Output::Event(Event::SnapshotLost(_))));
            };
            match rng.below(6) {
                0 => {
                    host.prepare_to_append(&mut count_output);
                    host.append_run(vec![vec![0; 20]]);
                }
                1 => host.advance(Duration::from_millis(rng.below(30))),
                2 => host.persist(usize::MAX),
                3 if rng.one_in(20) => {
                    host.drain_outputs(|_, _| {});
                    host.take_snapshot();
                    host.compact(Some(Index(u64::MAX)));
                }
                _ => host.read_chunk(rng.one_in(15)),
            }
            host.drain_outputs(count_output);
            host.outbox.clear();
        }
    }
    assert!(
        sent_chunks > 100 && lost_snapshots > 5,
        "{sent_chunks} chunks were sent, {lost_snapshots} snapshots lost"
    );
}

#[test]
fn messages_that_wait_for_a_durable_term_are_bounded() {
    let mut host = ScriptHost::new(test_config(member(1)), bootstrapped_disk(&voters(3)));
    host.start(1);
    let pre_vote = |term, candidate_term| Message {
        from: member(2),
        to: member(1),
        term: Term(term),
        body: MessageBody::PreVote { candidate_term: Term(candidate_term), last: LogId::ORIGIN },
    };
    // This message raises the node's term to 5. Every reply must wait until that term is durable.
    let body = MessageBody::VoteReply { granted: false };
    host.handle(Input::Message(Message { body, ..pre_vote(5, 6) }));
    for _ in 0..10_000 {
        host.handle(Input::Message(pre_vote(1, 2)));
        host.drain_outputs(|_, _| {});
    }
    assert_eq!(host.outbox.len(), 0, "term 5 isn't durable");
    host.persist(1);
    host.drain_outputs(|_, _| {});
    assert!((1..1000).contains(&host.outbox.len()), "{} replies", host.outbox.len());
}

#[test]
fn four_chunks_may_be_unsynced_regardless_of_entry_limit() {
    let config =
        Config { max_unpersisted_bytes: 100, max_inflight_bytes: 100, ..test_config(member(1)) };
    let mut host = ScriptHost::new(config, bootstrapped_disk(&voters(3)));
    host.start(1);
    let snapshot = SnapshotId { last: LogId::new(Term(2), Index(7)), bytes: 1 << 20, hash: 0 };
    let mut stored_chunks = 0;
    for i in 0..10 {
        let offset = i * MAX_CHUNK_BYTES as u64;
        let body = MessageBody::Piece(InstallSnapshot {
            snapshot,
            offset,
            bytes: vec![0; MAX_CHUNK_BYTES].into(),
        });
        let message = Message { from: member(2), to: member(1), term: Term(2), body };
        host.handle(Input::Message(message));
        host.drain_outputs(|_, output| {
            stored_chunks += usize::from(matches!(output, Output::StoreChunk { .. }))
        });
    }
    assert_eq!(stored_chunks, 4);
}
