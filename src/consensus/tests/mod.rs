//! Tests of a single core, whose peers are played by the test.

mod leader_reelection;
mod leadership_transfer;

use std::time::Duration;

use raft_model::{
    Boot, Configuration, HardState, Incarnation, Index, LogId, LogTime, Member, MemberInfo,
    MemberRole, Message, MessageBody, NodeId, Term, Time,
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

/// Node 1 of three voters.
struct TestNode {
    raft: Raft,
    now: Time,
    outputs: Vec<Output>,
    is_disk_stalled: bool,
}

impl TestNode {
    fn new(config: Config) -> TestNode {
        let initial_state = InitialState {
            hard_state: HardState::default(),
            base: LogId::ORIGIN,
            runs: Vec::new(),
            last: Index::ZERO,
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
