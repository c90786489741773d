//! Measures the Raft core alone: three nodes in one thread, without network, disk or state machine.
//!
//! Each client has one entry in flight. In each round, all these entries are appended as one run,
//! replicated, reported as durable, committed and reported as applied.

use std::collections::VecDeque;
use std::hint::black_box;
use std::time::Duration;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use driver_setup::{member, voter};
use mimalloc::MiMalloc;
use raft_consensus::{Config, InitialState, Input, Output, Raft};
use raft_model::{
    AppendEntries, Batch, BatchBuilder, Boot, Configuration, ENTRY_HEADER_BYTES, EntryKind,
    HardState, Index, IndexRange, LogId, LogTime, Message, MessageBody, Term, TermRun, Time,
};
use raft_test_cluster::driver_setup;

/// The same allocator as in `raft`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const NODE_COUNT: u16 = 3;

/// The simulated time per round, so that heartbeats are sent occasionally.
const ROUND_DURATION: Duration = Duration::from_micros(100);

/// A Raft core, and the state that the server would keep around it.
struct Node {
    raft: Raft,
    builder: BatchBuilder,
    /// The entries that this node has proposed, kept for replication.
    recent_batches: VecDeque<Batch>,
    pending_inputs: Vec<Input>,
}

struct Cluster {
    now: Time,
    nodes: Vec<Node>,
    messages: VecDeque<Message>,
    leader_applied: Index,
}

fn config(id: u16) -> Config {
    Config {
        max_batch_bytes: 4 << 20,
        max_cache_bytes: 1 << 20,
        max_pending_reads: 1,
        keep_entries: 0,
        ..driver_setup::raft_config(id)
    }
}

/// Returns the initial state of a node whose log contains only the bootstrap entry.
fn bootstrapped_state() -> InitialState {
    let configuration = Configuration::new((1..=NODE_COUNT).map(voter).collect());
    InitialState {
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
    fn new(id: u16) -> Node {
        let raft = Raft::new(config(id), bootstrapped_state(), Time::ZERO, id.into());
        let recent_batches = VecDeque::new();
        Node { raft, builder: BatchBuilder::default(), recent_batches, pending_inputs: Vec::new() }
    }

    /// Returns the entries in `range`, as slices of their original batches.
    fn slices(&self, range: IndexRange) -> impl Iterator<Item = Batch> {
        let start = self.recent_batches.partition_point(|batch| batch.last().index < range.first);
        self.recent_batches
            .range(start..)
            .map_while(move |batch| batch.slice(range.first, range.last))
    }
}

impl Cluster {
    /// Returns a cluster in which node 1 is the leader.
    fn with_leader() -> Cluster {
        let nodes = (1..=NODE_COUNT).map(Node::new).collect();
        let (messages, leader_applied) = (VecDeque::new(), Index::ZERO);
        let mut cluster = Cluster { now: Time::ZERO, nodes, messages, leader_applied };
        cluster.nodes[0].raft.handle(Time::ZERO, Input::Campaign);
        cluster.run_until_idle();
        assert!(cluster.nodes[0].raft.leadership_term().is_some(), "node 1 wasn't elected");
        cluster
    }

    /// Appends, commits and applies `entry_count` entries.
    fn run_round(&mut self, entry_count: u64) {
        self.now = self.now + ROUND_DURATION;
        let last_index = self.leader_applied + entry_count;
        let bytes = ENTRY_HEADER_BYTES as u64;
        let Node { raft, builder, .. } = &mut self.nodes[0];
        let mut permit = raft.start_run(self.now).expect("node 1 is the leader");
        for _ in 0..entry_count {
            let header = raft.append(&mut permit, EntryKind::COMMAND, bytes);
            builder.push(header.expect("the log has room"), &[]);
        }
        for node in &mut self.nodes {
            node.raft.handle(self.now, Input::Tick);
        }
        self.run_until_idle();
        assert_eq!(self.leader_applied, last_index, "not all entries were applied");
    }

    /// Processes outputs and delivers messages until none remain.
    fn run_until_idle(&mut self) {
        loop {
            for node_index in 0..self.nodes.len() {
                self.process_outputs(node_index);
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

    fn process_outputs(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        loop {
            while let Some(output) = node.raft.poll() {
                if let Output::Proposed { header, .. } = &output {
                    node.builder.push(*header, &[]);
                    continue;
                }
                node.recent_batches.extend(node.builder.take());
                match output {
                    Output::Write(write) => node.pending_inputs.push(Input::Persisted(write.seq)),
                    Output::Send(message) => self.messages.push_back(message),
                    Output::SendAppendEntries {
                        to,
                        term,
                        mut prev_log_id,
                        leader_commit,
                        range,
                    } => {
                        for batch in node.slices(range) {
                            let last = batch.last();
                            let body = MessageBody::Append(AppendEntries {
                                prev: prev_log_id,
                                commit: leader_commit,
                                batch: Some(batch),
                            });
                            let from = member(node_index as u16 + 1);
                            self.messages.push_back(Message { from, to, term, body });
                            prev_log_id = last;
                        }
                    }
                    Output::Apply(range) => {
                        node.pending_inputs.push(Input::Applied(range.last));
                        if node_index == 0 {
                            self.leader_applied = range.last;
                        }
                    }
                    Output::ReleaseEntries(index) => {
                        while node
                            .recent_batches
                            .front()
                            .is_some_and(|batch| batch.last().index <= index)
                        {
                            node.recent_batches.pop_front();
                        }
                    }
                    other => {
                        black_box(other);
                    }
                }
            }
            if node.pending_inputs.is_empty() {
                return;
            }
            for input in node.pending_inputs.drain(..) {
                node.raft.handle(self.now, input);
            }
        }
    }
}

fn core(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("core");
    for client_count in [1, 64, 4096] {
        group.throughput(Throughput::Elements(client_count));
        group.bench_function(format!("{client_count}_clients"), |bencher| {
            let mut cluster = Cluster::with_leader();
            bencher.iter(|| cluster.run_round(client_count));
        });
    }
    group.finish();
}

criterion_group!(benches, core);
criterion_main!(benches);
