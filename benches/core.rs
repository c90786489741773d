//! Measures the protocol alone: three nodes in one thread, without network, disk or state machine.
//!
//! Each client has one entry in flight. In each round all waiting entries are proposed, replicated,
//! reported as durable, committed and reported as applied. Then the next ones follow.

use std::collections::VecDeque;
use std::hint::black_box;
use std::time::Duration;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use driver_setup::{member, voter};
use mimalloc::MiMalloc;
use raft_consensus::{Config, Input, Output, Raft, Restored, Token};
use raft_model::{
    Append, Batch, BatchBuilder, Body, Boot, Configuration, ENTRY_HEADER_BYTES, EntryKind,
    HardState, Index, LogId, LogTime, Message, Span, Term, TermRun, Time,
};
use raft_test_cluster::driver_setup;

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const NODES: u16 = 3;

/// How much time passes in a round. Now and then heartbeats are due.
const ROUND: Duration = Duration::from_micros(100);

/// A node, and the state that its driver would keep.
struct Node {
    raft: Raft,
    builder: BatchBuilder,
    /// The entries that it has proposed, for the other nodes.
    recent: VecDeque<Batch>,
    /// The inputs that it gets next.
    inputs: Vec<Input>,
}

struct Cluster {
    now: Time,
    nodes: Vec<Node>,
    messages: VecDeque<Message>,
    applied: Index,
}

fn config(number: u16) -> Config {
    Config {
        max_batch_bytes: 4 << 20,
        recent_bytes: 1 << 20,
        max_waiting_reads: 1,
        keep_entries: 0,
        ..driver_setup::config(number)
    }
}

/// A log that contains only the bootstrap entry.
fn bootstrapped() -> Restored {
    let configuration = Configuration::new((1..=NODES).map(voter).collect());
    Restored {
        hard_state: HardState::default(),
        base: LogId::ORIGIN,
        runs: vec![TermRun { term: Term::ZERO, first: Index(1) }],
        last: Index(1),
        last_time: LogTime(1),
        configurations: vec![(Index(1), configuration)],
        applied: Index::ZERO,
        snapshots: Vec::new(),
        receiving: None,
        boot: Boot(1),
    }
}

impl Node {
    fn new(number: u16) -> Node {
        let raft = Raft::new(config(number), bootstrapped(), Time::ZERO, number.into());
        let recent = VecDeque::new();
        Node { raft, builder: BatchBuilder::default(), recent, inputs: Vec::new() }
    }

    /// The entries of a span, in their original batches.
    fn slices(&self, span: Span) -> impl Iterator<Item = Batch> {
        let from = self.recent.partition_point(|batch| batch.last().index < span.first);
        self.recent.range(from..).map_while(move |batch| batch.slice(span.first, span.last))
    }
}

impl Cluster {
    /// A cluster whose first node leads.
    fn leading() -> Cluster {
        let nodes = (1..=NODES).map(Node::new).collect();
        let (messages, applied) = (VecDeque::new(), Index::ZERO);
        let mut cluster = Cluster { now: Time::ZERO, nodes, messages, applied };
        cluster.nodes[0].raft.handle(Time::ZERO, Input::Campaign);
        cluster.settle();
        assert!(cluster.nodes[0].raft.leads().is_some(), "it is elected");
        cluster
    }

    /// Proposes, commits and applies this many entries.
    fn round(&mut self, entries: u64) {
        self.now = self.now + ROUND;
        for node in &mut self.nodes {
            node.raft.handle(self.now, Input::Tick);
        }
        let last = self.applied + entries;
        let bytes = ENTRY_HEADER_BYTES as u64;
        for token in 0..entries {
            let input = Input::Propose { token: Token(token), kind: EntryKind::COMMAND, bytes };
            self.nodes[0].raft.handle(self.now, input);
        }
        self.settle();
        assert_eq!(self.applied, last, "all are committed");
    }

    /// Continues until there is nothing left to do.
    fn settle(&mut self) {
        loop {
            for at in 0..self.nodes.len() {
                self.carry_out(at);
            }
            if self.messages.is_empty() {
                return;
            }
            while let Some(message) = self.messages.pop_front() {
                let to = usize::from(message.to.id.number()) - 1;
                self.nodes[to].raft.handle(self.now, Input::Message(message));
            }
        }
    }

    fn carry_out(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        loop {
            while let Some(output) = node.raft.poll() {
                if let Output::Proposed { header, .. } = &output {
                    node.builder.push(*header, &[]);
                    continue;
                }
                node.recent.extend(node.builder.take());
                match output {
                    Output::Write(write) => node.inputs.push(Input::Persisted(write.seq)),
                    Output::Send(message) => self.messages.push_back(message),
                    Output::Replicate { to, term, mut prev, commit, span } => {
                        for batch in node.slices(span) {
                            let last = batch.last();
                            let body = Body::Append(Append { prev, commit, batch: Some(batch) });
                            let from = member(at as u16 + 1);
                            self.messages.push_back(Message { from, to, term, body });
                            prev = last;
                        }
                    }
                    Output::Apply(span) => {
                        node.inputs.push(Input::Applied(span.last));
                        if at == 0 {
                            self.applied = span.last;
                        }
                    }
                    Output::Release(index) => {
                        while node.recent.front().is_some_and(|batch| batch.last().index <= index) {
                            node.recent.pop_front();
                        }
                    }
                    other => {
                        black_box(other);
                    }
                }
            }
            if node.inputs.is_empty() {
                return;
            }
            for input in node.inputs.drain(..) {
                node.raft.handle(self.now, input);
            }
        }
    }
}

fn core(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("core");
    for clients in [1, 64, 4096] {
        group.throughput(Throughput::Elements(clients));
        group.bench_function(format!("{clients}_clients"), |bencher| {
            let mut cluster = Cluster::leading();
            bencher.iter(|| cluster.round(clients));
        });
    }
    group.finish();
}

criterion_group!(benches, core);
criterion_main!(benches);
