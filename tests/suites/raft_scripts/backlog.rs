//! A node with a backlog: it has too much left to apply to serve clients.

use std::time::Duration;

use raft_consensus::{Input, Output, Raft, Restored, RoleKind};
use raft_model::{
    Append, Body, Boot, HardState, Index, LogId, LogTime, Member, Message, Round, Term, TermRun,
    Time,
};
use raft_sim::script::{Host, bootstrapped, config, member, voters};

/// How many committed entries the node has.
const COMMITTED: Index = Index(20);

/// Node 2. Its leader, node 1, has just told it that its whole log is committed.
struct Follower {
    raft: Raft,
    now: Time,
}

impl Follower {
    fn new() -> Follower {
        let restored = Restored {
            hard_state: HardState { term: Term(1), vote: None, ..HardState::default() },
            base: LogId::ORIGIN,
            runs: vec![
                TermRun { term: Term(0), first: Index(1) },
                TermRun { term: Term(1), first: Index(2) },
            ],
            last: COMMITTED,
            last_time: LogTime(0),
            configurations: vec![(Index(1), voters(3))],
            applied: Index::ZERO,
            snapshots: Vec::new(),
            receiving: None,
            boot: Boot(1),
        };
        let mut raft = Raft::new(config(member(2)), restored, Time::ZERO, 1);
        raft.note_backlog(true);
        let mut follower = Follower { raft, now: Time::ZERO };
        let prev = LogId::new(Term(1), COMMITTED);
        follower.hear(Body::Append(Append { prev, commit: COMMITTED, batch: None }));
        follower
    }

    fn hear(&mut self, body: Body) {
        let message = Message { from: member(1), to: member(2), term: Term(1), body };
        self.handle(Input::Message(message));
    }

    /// Time passes without a message, longer than any election timeout.
    fn hear_nothing(&mut self) {
        self.now = self.now + Duration::from_millis(200);
        self.handle(Input::Tick);
    }

    fn handle(&mut self, input: Input) {
        self.raft.handle(self.now, input);
        while self.raft.poll().is_some() {}
    }

    fn role(&self) -> RoleKind {
        self.raft.status().role
    }
}

#[test]
fn a_node_with_a_backlog_lets_the_others_stand_first() {
    let mut follower = Follower::new();
    follower.hear_nothing();
    assert_eq!(follower.role(), RoleKind::Follower);
    assert_eq!(follower.raft.status().leader, None);
    follower.hear_nothing();
    assert_eq!(follower.role(), RoleKind::PreCandidate, "nobody else has taken over");
}

#[test]
fn a_node_with_a_backlog_refuses_leadership() {
    let mut follower = Follower::new();
    follower.hear(Body::TimeoutNow);
    assert_eq!(follower.role(), RoleKind::Follower);
    follower.raft.note_backlog(false);
    follower.hear(Body::TimeoutNow);
    assert_eq!(follower.role(), RoleKind::Candidate);
}

#[test]
fn a_node_that_has_applied_everything_stands_at_once() {
    let mut follower = Follower::new();
    follower.raft.note_backlog(false);
    follower.hear_nothing();
    assert_eq!(follower.role(), RoleKind::PreCandidate);
}

#[test]
fn a_node_that_lets_the_others_stand_first_stands_when_its_backlog_ends() {
    let mut follower = Follower::new();
    follower.hear_nothing();
    follower.raft.note_backlog(false);
    follower.handle(Input::Tick);
    assert_eq!(follower.role(), RoleKind::PreCandidate);
}

#[test]
fn a_node_with_a_backlog_gives_way_only_to_a_candidate_that_it_can_vote_for() {
    for (last, role) in [(COMMITTED, RoleKind::Follower), (Index(19), RoleKind::PreCandidate)] {
        let mut follower = Follower::new();
        follower.hear_nothing();
        follower.hear(Body::PreVote { candidate_term: Term(2), last: LogId::new(Term(1), last) });
        follower.handle(Input::Tick);
        assert_eq!(follower.role(), role);
    }
}

#[test]
fn a_node_that_stops_holding_back_gives_way_to_a_better_candidate() {
    let mut follower = Follower::new();
    follower.hear_nothing();
    follower.raft.note_backlog(false);
    follower.handle(Input::Tick);
    let last = LogId::new(Term(1), COMMITTED.next());
    follower.hear(Body::PreVote { candidate_term: Term(2), last });
    assert_eq!(follower.role(), RoleKind::Follower);
}

/// Node 1, elected with a backlog. The others have its log and don't decline, but never take over, like busy
/// nodes of an earlier version.
struct Leader {
    host: Host,
}

impl Leader {
    fn new() -> Leader {
        let mut host = Host::new(config(member(1)), bootstrapped(&voters(3)));
        host.start(1);
        let mut leader = Leader { host };
        leader.raft().note_backlog(true);
        leader.handle(Input::Campaign);
        let candidate_term = leader.raft().status().term.next();
        leader.hear(2, Body::PreVoteReply { candidate_term, granted: true });
        leader.hear(2, Body::VoteReply { granted: true });
        assert_eq!(leader.raft().status().role, RoleKind::Leader);
        leader
    }

    fn raft(&mut self) -> &mut Raft {
        self.host.raft.as_mut().expect("it runs")
    }

    /// Writes are durable at once, and nothing is applied.
    fn handle(&mut self, input: Input) {
        let now = self.host.now;
        self.raft().handle(now, input);
        while let Some(output) = self.raft().poll() {
            if let Output::Write(write) = output {
                self.raft().handle(now, Input::Persisted(write.seq));
            }
        }
    }

    fn hear(&mut self, from: u16, body: Body) {
        let term = self.raft().status().term;
        self.handle(Input::Message(Message { from: member(from), to: member(1), term, body }));
    }

    /// Lets a heartbeat interval pass, and returns the target of the transfer.
    fn beat(&mut self) -> Option<Member> {
        let last = self.raft().last().index;
        for from in [2, 3] {
            let reply = Body::HeartbeatReply {
                round: Round(1),
                matched: last,
                durable: last,
                pledge: Duration::ZERO,
            };
            self.hear(from, reply);
        }
        self.host.now = self.host.now + self.host.config.heartbeat_interval;
        self.handle(Input::Tick);
        self.raft().status().transferring
    }
}

#[test]
fn a_leader_with_a_backlog_asks_the_voters_in_turn() {
    let mut leader = Leader::new();
    let mut targets: Vec<Member> = (0..100).filter_map(|_| leader.beat()).collect();
    targets.dedup();
    assert_eq!(targets[..3], [member(2), member(3), member(2)]);
}

#[test]
fn a_leader_gives_up_its_transfer_when_its_backlog_ends() {
    let mut leader = Leader::new();
    assert_eq!(leader.beat(), Some(member(2)));
    leader.raft().note_backlog(false);
    assert_eq!(leader.beat(), None);
}
