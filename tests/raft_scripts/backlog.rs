//! A follower with a backlog: it has too much left to apply to serve clients.

use std::time::Duration;

use raft_node::model::{
    Append, Body, Boot, HardState, Index, LogId, LogTime, Message, Term, TermRun, Time,
};
use raft_node::raft::{Input, Raft, Restored, RoleKind};
use raft_sim::script::{config, member, voters};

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
