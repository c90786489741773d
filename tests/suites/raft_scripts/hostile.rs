//! Messages from outside can have any content that can be decoded. None may end the process.

use std::time::Duration;

use raft_consensus::{Config, Event, Input, Output, RoleKind, Token};
use raft_model::{
    Append, AppendReply, Body, Boot, Chunk, ChunkReply, Configuration, EntryHeader, EntryKind,
    Incarnation, Index, LogId, LogTime, MAX_CHUNK_BYTES, Member, MemberRole, Message, PeerMatch,
    ReadQuestion, Receipt, Round, SnapshotId, Term,
};
use raft_sim::script::{
    Disk, Host, Stored, batch_of, bootstrapped, config, encode, member, member_info, voters,
};

use super::fuzz::Random;

struct Stranger<'a> {
    random: &'a mut Random,
    host: &'a Host,
}

impl Stranger<'_> {
    /// A number at either end of the range, or close to `meant`, which means something to the node.
    fn number(&mut self, meant: u64) -> u64 {
        let near = meant.saturating_add(self.random.below(4)).saturating_sub(2);
        self.random.pick(&[0, 1, near, near, near, meant, meant, u64::MAX - 1, u64::MAX])
    }

    fn index(&mut self) -> Index {
        let status = self.host.raft().status();
        let meant = self.random.pick(&[status.last.index, status.commit, status.durable]);
        Index(self.number(meant.0))
    }

    /// Mostly the node's own term, so that its role in that term matters.
    fn term(&mut self) -> Term {
        let own = self.host.raft().status().term.0;
        match self.random.below(80) {
            0..=1 => Term(self.number(own)),
            2 => Term(own + (1 << 20)),
            _ => Term(own),
        }
    }

    fn id(&mut self) -> LogId {
        let held = self.index();
        match self.host.entry(held) {
            Some(entry) if !self.random.one_in(4) => entry.header.id,
            _ => LogId::new(self.term(), held),
        }
    }

    fn member(&mut self) -> Member {
        let known = member(self.random.pick(&[1, 2, 2, 2, 3, 3, 9]));
        if self.random.one_in(20) {
            return Member { incarnation: Incarnation(self.number(1).into()), ..known };
        }
        known
    }

    fn entries(&mut self, prev: LogId, term: Term) -> Vec<Stored> {
        let after = if self.random.one_in(20) { self.index() } else { prev.index };
        let count = self.random.below(4);
        let indexes = (1..=count).map_while(|behind| after.0.checked_add(behind));
        let first = if self.random.one_in(2) { prev.term } else { term };
        indexes.map(|index| self.entry(LogId::new(first, Index(index)))).collect()
    }

    fn entry(&mut self, id: LogId) -> Stored {
        let kind = self.random.pick(&[
            EntryKind::NOOP,
            EntryKind::BOOTSTRAP,
            EntryKind::CONFIGURATION,
            EntryKind::CONFIGURATION,
            EntryKind::COMMAND,
            EntryKind(99),
        ]);
        let payload = match self.random.below(4) {
            0 => vec![7; self.random.below(40) as usize],
            _ => encode(&self.configuration()),
        };
        Stored { header: EntryHeader { kind, id, time: LogTime(self.number(5)) }, payload }
    }

    fn reply(&mut self) -> AppendReply {
        let (matched, durable) = (self.index(), self.index());
        match self.random.below(3) {
            0 => AppendReply::Accepted { matched, durable },
            1 => AppendReply::Busy { matched, durable },
            _ => AppendReply::Conflict { rejected: matched, hint: self.id() },
        }
    }

    fn configuration(&mut self) -> Configuration {
        let members = (1..=self.random.below(5) as u16)
            .map(|id| member_info(id, self.random.pick(&MemberRole::ALL)))
            .collect();
        Configuration::new(members)
    }

    /// Mostly a snapshot that the node knows, so that several messages are about the same one.
    /// Otherwise one of a few others.
    fn snapshot(&mut self) -> SnapshotId {
        let status = self.host.raft().status();
        let peers = status.peers.iter().filter_map(|peer| peer.snapshot);
        let underway = status.receiving.into_iter().chain(peers).map(|(snapshot, _)| snapshot);
        let known: Vec<SnapshotId> = status.snapshots.iter().copied().chain(underway).collect();
        if !known.is_empty() && !self.random.one_in(4) {
            return self.random.pick(&known);
        }
        let bytes = self.random.pick(&[0, 1, 50, 50, 90, u64::MAX]);
        SnapshotId { last: self.id(), bytes, hash: self.random.below(2).into() }
    }

    fn chunk(&mut self) -> Chunk {
        let snapshot = self.snapshot();
        let receiving = self.host.raft().status().receiving;
        let has = receiving.filter(|(known, _)| *known == snapshot).map_or(0, |(_, has)| has);
        let offset = if self.random.one_in(8) { self.number(has) } else { has };
        let rest = snapshot.bytes.saturating_sub(offset).min(60);
        let bytes = match self.random.below(4) {
            0 => 0,
            1 => self.random.below(60),
            _ => rest,
        };
        Chunk { snapshot, offset, bytes: vec![7; bytes as usize].into() }
    }

    fn chunk_reply(&mut self) -> ChunkReply {
        let receipt = match self.random.below(8) {
            0 => Receipt::Done,
            _ => Receipt::Has(self.number(50)),
        };
        ChunkReply { snapshot: self.snapshot(), receipt }
    }

    fn question(&mut self) -> ReadQuestion {
        let boot = Boot(self.number(self.host.disk.boot.0));
        ReadQuestion { boot, number: self.number(3) }
    }

    fn body(&mut self, term: Term) -> Body {
        let (last, granted) = (self.id(), !self.random.one_in(4));
        let candidate_term = Term(self.number(term.0.saturating_add(1)));
        let round = Round(self.number(2));
        match self.random.below(15) {
            0 => Body::PreVote { candidate_term, last },
            1 => Body::PreVoteReply { candidate_term, granted },
            2 => Body::Vote { last, transfer: self.random.one_in(2) },
            3 => Body::VoteReply { granted },
            4 => {
                let entries = self.entries(last, term);
                let batch = (!entries.is_empty()).then(|| batch_of(&entries));
                Body::Append(Append { prev: last, commit: self.index(), batch })
            }
            5 => Body::AppendReply(self.reply()),
            6 => {
                let boot = Boot(self.number(1));
                let peer = PeerMatch { member: self.member(), matched: self.index(), boot };
                let log_time = LogTime(self.number(5));
                Body::Heartbeat { round, commit: self.index(), log_time, levels: vec![peer] }
            }
            7 => {
                let (matched, durable) = (self.index(), self.index());
                let pledge = Duration::from_nanos(self.number(1000));
                Body::HeartbeatReply { round, matched, durable, pledge }
            }
            8..=9 => Body::Piece(self.chunk()),
            10..=11 => Body::PieceReply(self.chunk_reply()),
            12 => Body::ReadIndex(self.question()),
            13 => {
                let confirmed = (self.index(), LogTime(self.number(5)));
                let confirmed = (!self.random.one_in(4)).then_some(confirmed);
                Body::ReadIndexReply { question: self.question(), confirmed }
            }
            _ => Body::TimeoutNow,
        }
    }

    fn message(&mut self) -> Message {
        let term = self.term();
        let to = if self.random.one_in(30) { self.member() } else { self.host.me() };
        Message { from: self.member(), to, term, body: self.body(term) }
    }
}

fn one_step(random: &mut Random, host: &mut Host, token: Token) {
    match random.below(24) {
        0..=8 => {
            let message = Stranger { random, host }.message();
            host.handle(Input::Message(message));
        }
        9..=10 => host.persist(1 + random.below(3) as usize),
        11 => host.advance(Duration::from_millis(random.below(60))),
        12 => host.propose(token, vec![0; random.below(60) as usize]),
        13 => host.handle(Input::Read { token, by_lease: random.one_in(2) }),
        14 => {
            let peer = Stranger { random, host }.member();
            let boot = Boot(random.pick(&[0, 1, u64::MAX]));
            host.handle(match random.below(4) {
                0 => Input::Connected { peer, boot },
                1 if random.one_in(2) => Input::PortClosed(peer.id),
                1 => Input::Disconnected(peer),
                2 => Input::Transfer { token, to: None, reason: "asked for" },
                3 if random.one_in(2) => {
                    let expected = host.raft().status().configuration.0;
                    let members = Stranger { random, host }.configuration().members().to_vec();
                    Input::ChangeMembers { token, expected, members }
                }
                _ => Input::FillVacancy { token, member: peer, address: "there:1".to_owned() },
            });
        }
        15 => host.read_log(),
        16 => host.read_chunk(random.one_in(8)),
        17 => host.store_chunk(),
        18 if random.one_in(4) => host.load(Some(random.below(100))),
        18..=19 => {
            let mut stranger = Stranger { random, host };
            let configuration = (stranger.index(), stranger.configuration());
            host.load_unchecked(configuration);
        }
        20..=22 => {
            host.drain(|_, _| {});
            host.take_snapshot();
            host.compact(None);
        }
        _ if random.one_in(4) => host.handle(Input::Campaign),
        _ => host.handle(Input::Tick),
    }
}

#[test]
fn no_message_ends_the_process() {
    let mut seen = [0_usize; 4];
    let mut installed = 0;
    for seed in 0..150 {
        let mut random = Random::new(seed);
        let disk = if random.one_in(2) { after_a_snapshot() } else { bootstrapped(&voters(3)) };
        let mut config = config(member(1));
        config.pre_vote = random.one_in(2);
        config.lease_reads = random.one_in(2);
        config.max_inflight_messages = random.pick(&[1, 16]);
        config.max_unpersisted_bytes = random.pick(&[100, 1 << 20]);
        config.recent_bytes = random.pick(&[100, 1 << 20]);
        let mut host = Host::new(config, disk);
        host.start(seed);
        for step in 0..600 {
            one_step(&mut random, &mut host, Token(step));
            if random.one_in(2) {
                host.drain(|_, output| {
                    installed += usize::from(matches!(output, Output::Install { .. }));
                });
                host.outbox.clear();
            }
            seen[host.raft().status().role as usize] += 1;
        }
    }
    for role in [RoleKind::Follower, RoleKind::PreCandidate, RoleKind::Candidate, RoleKind::Leader]
    {
        assert!(seen[role as usize] > 1000, "{role:?} too seldom: {seen:?}");
    }
    assert!(installed > 5, "only {installed} installs");
}

fn after_a_snapshot() -> Disk {
    let mut disk = Disk::default();
    disk.begin_behind(LogId::new(Term(2), Index(7)), voters(3));
    disk.hard_state.term = disk.base.term;
    disk
}

/// A leader whose log begins after a snapshot.
fn leader(seed: u64) -> Host {
    let mut host =
        Host::new(Config { max_inflight_bytes: 160, ..config(member(1)) }, after_a_snapshot());
    host.start(seed);
    host.handle(Input::Campaign);
    let from_second = |term, body| {
        Input::Message(Message { from: member(2), to: member(1), term: Term(term), body })
    };
    let body = Body::PreVoteReply { candidate_term: Term(3), granted: true };
    host.handle(from_second(2, body));
    host.drain(|_, _| {});
    host.persist(usize::MAX);
    host.handle(from_second(3, Body::VoteReply { granted: true }));
    host.drain(|_, _| {});
    assert_eq!(host.raft().leads(), Some(Term(3)));
    host
}

#[test]
fn no_answer_about_a_snapshot_ends_the_process_or_the_transfers() {
    let (mut sent, mut lost) = (0, 0);
    for seed in 0..100 {
        let mut random = Random::new(seed);
        let mut host = leader(seed);
        for step in 0..300 {
            let mut stranger = Stranger { random: &mut random, host: &host };
            let body = match stranger.random.below(8) {
                0..=1 => Body::AppendReply(stranger.reply()),
                _ => Body::PieceReply(stranger.chunk_reply()),
            };
            let from = member(stranger.random.pick(&[2, 3]));
            host.handle(Input::Message(Message { from, to: member(1), term: Term(3), body }));
            match random.below(6) {
                0 => host.propose(Token(step), vec![0; 20]),
                1 => host.advance(Duration::from_millis(random.below(30))),
                2 => host.persist(usize::MAX),
                3 if random.one_in(20) => {
                    host.drain(|_, _| {});
                    host.take_snapshot();
                    host.compact(Some(Index(u64::MAX)));
                }
                _ => host.read_chunk(random.one_in(15)),
            }
            host.drain(|_, output| {
                sent += usize::from(matches!(output, Output::SendChunk { .. }));
                lost += usize::from(matches!(output, Output::Event(Event::SnapshotLost(_))));
            });
            host.outbox.clear();
        }
    }
    assert!(sent > 100 && lost > 5, "{sent} chunks were sent, {lost} snapshots lost");
}

#[test]
fn messages_that_wait_for_a_durable_term_are_bounded() {
    let mut host = Host::new(config(member(1)), bootstrapped(&voters(3)));
    host.start(1);
    let question = |term, candidate_term| Message {
        from: member(2),
        to: member(1),
        term: Term(term),
        body: Body::PreVote { candidate_term: Term(candidate_term), last: LogId::ORIGIN },
    };
    let body = Body::VoteReply { granted: false };
    host.handle(Input::Message(Message { body, ..question(5, 6) }));
    for _ in 0..10_000 {
        host.handle(Input::Message(question(1, 2)));
        host.drain(|_, _| {});
    }
    assert_eq!(host.outbox.len(), 0, "term 5 isn't durable");
    host.persist(1);
    host.drain(|_, _| {});
    assert!((1..1000).contains(&host.outbox.len()), "{} answers", host.outbox.len());
}

#[test]
fn four_chunks_may_wait_for_the_disk_whatever_the_limit_for_entries() {
    let config = Config { max_unpersisted_bytes: 100, ..config(member(1)) };
    let mut host = Host::new(config, bootstrapped(&voters(3)));
    host.start(1);
    let snapshot = SnapshotId { last: LogId::new(Term(2), Index(7)), bytes: 1 << 20, hash: 0 };
    let mut taken = 0;
    for number in 0..10 {
        let offset = number * MAX_CHUNK_BYTES as u64;
        let body = Body::Piece(Chunk { snapshot, offset, bytes: vec![0; MAX_CHUNK_BYTES].into() });
        let message = Message { from: member(2), to: member(1), term: Term(2), body };
        host.handle(Input::Message(message));
        host.drain(|_, output| taken += usize::from(matches!(output, Output::StoreChunk { .. })));
    }
    assert_eq!(taken, 4);
}
