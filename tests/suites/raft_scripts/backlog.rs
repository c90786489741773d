//! Tests of elections and leadership transfer on a node with a backlog: so many committed but
//! unapplied entries that it can't serve clients.

use std::time::Duration;

use raft_consensus::{InitialState, Input, Output, Raft, RoleKind};
use raft_model::{
    AppendEntries, Boot, HardState, Index, LogId, LogTime, Member, Message, MessageBody, Round,
    Term, TermRun, Time,
};
use raft_sim_script::{ScriptHost, bootstrapped_disk, member, test_config, voters};

/// The follower's commit index, which is also its last index.
const COMMIT_INDEX: Index = Index(20);

/// Node 2, which has just learned from its leader, node 1, that its whole log is committed.
struct BackloggedFollower {
    raft: Raft,
    now: Time,
}

impl BackloggedFollower {
    fn new() -> BackloggedFollower {
        let initial_state = InitialState {
            hard_state: HardState { term: Term(1), vote: None, ..HardState::default() },
            base: LogId::ORIGIN,
            runs: vec![
                TermRun { term: Term(0), first: Index(1) },
                TermRun { term: Term(1), first: Index(2) },
            ],
            last: COMMIT_INDEX,
            last_time: LogTime(0),
            configurations: vec![(Index(1), voters(3))],
            applied: Index::ZERO,
            snapshots: Vec::new(),
            receiving: None,
            boot: Boot(1),
        };
        let mut raft = Raft::new(test_config(member(2)), initial_state, Time::ZERO, 1);
        raft.set_apply_backlog(true);
        let mut follower = BackloggedFollower { raft, now: Time::ZERO };
        let prev = LogId::new(Term(1), COMMIT_INDEX);
        follower.receive(MessageBody::Append(AppendEntries {
            prev,
            commit: COMMIT_INDEX,
            batch: None,
        }));
        follower
    }

    fn receive(&mut self, body: MessageBody) {
        let message = Message { from: member(1), to: member(2), term: Term(1), body };
        self.handle(Input::Message(message));
    }

    /// Advances time past the longest election timeout without delivering a message.
    fn elapse_election_timeout(&mut self) {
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
fn backlogged_node_lets_others_campaign_first() {
    let mut follower = BackloggedFollower::new();
    follower.elapse_election_timeout();
    assert_eq!(follower.role(), RoleKind::Follower);
    assert_eq!(follower.raft.status().leader, None);
    follower.elapse_election_timeout();
    assert_eq!(
        follower.role(),
        RoleKind::PreCandidate,
        "the node should campaign if no other node takes over"
    );
}

#[test]
fn backlogged_node_rejects_leadership_transfer() {
    let mut follower = BackloggedFollower::new();
    follower.receive(MessageBody::TimeoutNow);
    assert_eq!(follower.role(), RoleKind::Follower);
    follower.raft.set_apply_backlog(false);
    follower.receive(MessageBody::TimeoutNow);
    assert_eq!(follower.role(), RoleKind::Candidate);
}

#[test]
fn node_without_backlog_campaigns_immediately() {
    let mut follower = BackloggedFollower::new();
    follower.raft.set_apply_backlog(false);
    follower.elapse_election_timeout();
    assert_eq!(follower.role(), RoleKind::PreCandidate);
}

#[test]
fn deferred_campaign_starts_when_backlog_clears() {
    let mut follower = BackloggedFollower::new();
    follower.elapse_election_timeout();
    follower.raft.set_apply_backlog(false);
    follower.handle(Input::Tick);
    assert_eq!(follower.role(), RoleKind::PreCandidate);
}

#[test]
fn backlogged_node_defers_only_to_candidate_it_can_vote_for() {
    for (candidate_last_index, expected_role) in
        [(COMMIT_INDEX, RoleKind::Follower), (Index(19), RoleKind::PreCandidate)]
    {
        let mut follower = BackloggedFollower::new();
        follower.elapse_election_timeout();
        follower.receive(MessageBody::PreVote {
            candidate_term: Term(2),
            last: LogId::new(Term(1), candidate_last_index),
        });
        follower.handle(Input::Tick);
        assert_eq!(follower.role(), expected_role);
    }
}

#[test]
fn deferred_campaign_yields_to_candidate_with_longer_log() {
    let mut follower = BackloggedFollower::new();
    follower.elapse_election_timeout();
    follower.raft.set_apply_backlog(false);
    follower.handle(Input::Tick);
    let last = LogId::new(Term(1), COMMIT_INDEX.next());
    follower.receive(MessageBody::PreVote { candidate_term: Term(2), last });
    assert_eq!(follower.role(), RoleKind::Follower);
}

/// Node 1, elected despite a backlog. Its followers are caught up and don't decline a transfer, but
/// never take over, like busy nodes of an earlier version.
struct BackloggedLeader {
    host: ScriptHost,
}

impl BackloggedLeader {
    fn new() -> BackloggedLeader {
        let mut host = ScriptHost::new(test_config(member(1)), bootstrapped_disk(&voters(3)));
        host.start(1);
        let mut leader = BackloggedLeader { host };
        leader.raft().set_apply_backlog(true);
        leader.handle(Input::Campaign);
        let candidate_term = leader.raft().status().term.next();
        leader.receive(2, MessageBody::PreVoteReply { candidate_term, granted: true });
        leader.receive(2, MessageBody::VoteReply { granted: true });
        assert_eq!(leader.raft().status().role, RoleKind::Leader);
        leader
    }

    fn raft(&mut self) -> &mut Raft {
        self.host.raft.as_mut().expect("the node is running")
    }

    /// Handles `input`. Writes become durable immediately, and nothing is applied.
    fn handle(&mut self, input: Input) {
        let now = self.host.now;
        self.raft().handle(now, input);
        while let Some(output) = self.raft().poll() {
            if let Output::Write(write) = output {
                self.raft().handle(now, Input::Persisted(write.seq));
            }
        }
    }

    fn receive(&mut self, from: u16, body: MessageBody) {
        let term = self.raft().status().term;
        self.handle(Input::Message(Message { from: member(from), to: member(1), term, body }));
    }

    /// Advances time by one heartbeat interval, and returns the current leadership transfer target.
    fn tick_heartbeat(&mut self) -> Option<Member> {
        let last_index = self.raft().last_log_id().index;
        for from in [2, 3] {
            let reply = MessageBody::HeartbeatReply {
                round: Round(1),
                matched: last_index,
                durable: last_index,
                pledge: Duration::ZERO,
            };
            self.receive(from, reply);
        }
        self.host.now = self.host.now + self.host.config.heartbeat_interval;
        self.handle(Input::Tick);
        self.raft().status().transfer_target
    }
}

#[test]
fn backlogged_leader_offers_leadership_to_voters_round_robin() {
    let mut leader = BackloggedLeader::new();
    let mut targets: Vec<Member> = (0..100).filter_map(|_| leader.tick_heartbeat()).collect();
    targets.dedup();
    assert_eq!(targets[..3], [member(2), member(3), member(2)]);
}

#[test]
fn leader_aborts_transfer_when_backlog_clears() {
    let mut leader = BackloggedLeader::new();
    assert_eq!(leader.tick_heartbeat(), Some(member(2)));
    leader.raft().set_apply_backlog(false);
    assert_eq!(leader.tick_heartbeat(), None);
}
