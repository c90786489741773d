//! Tests of a single core, whose peers are played by the test.

mod freshness;
mod held_entries;
mod leader_reelection;
mod leadership_transfer;
mod restored_commit;

use std::time::Duration;

use raft_model::{
    Boot, Configuration, HardState, Incarnation, Index, LogId, LogTime, Member, MemberInfo,
    MemberRole, Message, MessageBody, NodeId, Round, Term, TermRun, Time,
};

use crate::{Config, InitialState, Input, Output, Raft};

fn member(id: u16) -> Member {
    Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(id.into()) }
}

fn voter(id: u16) -> MemberInfo {
    MemberInfo {
        id: member(id).id,
        incarnation: Some(member(id).incarnation),
        standing: MemberRole::Voter,
        address: format!("host{id}:3111"),
    }
}

fn heartbeat(commit: u64) -> MessageBody {
    let (round, commit, log_time) = (Round(1), Index(commit), LogTime(0));
    MessageBody::Heartbeat { round, commit, log_time, levels: Vec::new() }
}

/// Node 1 of three voters.
struct TestNode {
    raft: Raft,
    now: Time,
    outputs: Vec<Output>,
    is_disk_stalled: bool,
}

impl TestNode {
    fn new(config: Config) -> TestNode {
        TestNode::with_log(config, &[])
    }

    /// Starts with entries of these terms, in the term of the last one.
    fn with_log(config: Config, terms: &[u64]) -> TestNode {
        let to_run =
            |(first, term): (u64, &u64)| TermRun { term: Term(*term), first: Index(first) };
        let mut runs = Vec::from_iter((1..).zip(terms).map(to_run));
        runs.dedup_by_key(|run| run.term);
        let term = Term(terms.last().copied().unwrap_or(0));
        let initial_state = InitialState {
            hard_state: HardState { term, ..HardState::default() },
            base: LogId::ORIGIN,
            runs,
            last: Index(terms.len() as u64),
            last_time: LogTime(0),
            configurations: vec![(Index::ZERO, Configuration::new([1, 2, 3].map(voter).to_vec()))],
            applied: Index::ZERO,
            snapshots: Vec::new(),
            receiving: None,
            boot: Boot(1),
        };
        let raft = Raft::new(config, initial_state, Time::ZERO, 1);
        let mut node =
            TestNode { raft, now: Time::ZERO, outputs: Vec::new(), is_disk_stalled: false };
        for peer in [2, 3].map(member) {
            node.handle(Input::Connected { peer, boot: Boot(1) });
        }
        node
    }

    fn handle(&mut self, input: Input) {
        self.raft.handle(self.now, input);
        self.drain_outputs();
    }

    fn drain_outputs(&mut self) {
        while let Some(output) = self.raft.poll() {
            match output {
                Output::Write(write) if !self.is_disk_stalled => {
                    self.raft.handle(self.now, Input::Persisted(write.seq));
                }
                output => self.outputs.push(output),
            }
        }
    }

    fn receive(&mut self, from: u16, term: u64, body: MessageBody) {
        let message = Message { from: member(from), to: member(1), term: Term(term), body };
        self.handle(Input::Message(message));
    }

    fn advance(&mut self, duration: Duration) {
        self.now = self.now + duration;
        self.handle(Input::Tick);
    }

    fn has_sent(&self, to: u16, body: &MessageBody) -> bool {
        self.outputs.iter().any(|output| {
            matches!(output, Output::Send(sent) if sent.to == member(to) && sent.body == *body)
        })
    }
}
