//! The gate and the Redis clients of an [overload](crate::simulation::overload). Like the request
//! handlers of a web application, bulk writes arrive at a fixed rate, and each takes an idle
//! connection from a pool or opens a new one. A bystander has its own connection to the same gate.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft_model::Time;

use super::process::{GateOutput, GateProcess};
use super::resp::{self, RespError};
use super::sockets::UpstreamSockets;
use crate::simulation::clients::leader_probe::SimLeaderProbe;
use crate::simulation::network::SocketOwner;
use crate::simulation::overload::history::{Outcome, WriteKind};
use crate::simulation::overload::{
    Arrivals, BYSTANDER_INTERVAL, GateLoad, LoadContext, LoadLevel, LoadSource,
};
use crate::simulation::random::Random;
use crate::simulation::scenario::{Pace, Scenario, WriterPlan};

/// The share of bulk writes that are pipelined between two small ones.
const PIPELINE_PERMILLE: u64 = 250;

struct LoadGate {
    index: usize,
    load: GateLoad,
    process: GateProcess,
    leader_probe: Arc<SimLeaderProbe>,
    sockets: UpstreamSockets,
    /// The connections that await replies.
    busy_connections: BTreeMap<u64, BusyConnection>,
    idle_connections: Vec<u64>,
    /// When each of the clients that think about a reply is done.
    thinking: Vec<u64>,
    bystander_connection: Option<u64>,
    bulk_arrivals: Arrivals,
    bystander_arrivals: Arrivals,
    rng: Random,
}

#[derive(Default)]
struct BusyConnection {
    /// The ids of the writes that have no reply yet.
    pending: VecDeque<usize>,
    /// The start of a reply.
    input: String,
}

/// Creates the source with this index.
pub(in crate::simulation) fn create_load_source(
    scenario: &Scenario,
    load: GateLoad,
    index: usize,
) -> Option<Box<dyn LoadSource>> {
    let stream = |purpose| Random::stream(scenario.seed, &format!("{purpose} {index}"));
    let interval = load.writers.map_or(0, |writers| writers.interval() * writers.depth);
    let mut rng = stream("load gate");
    let (mut process, leader_probe) = super::start_gate(scenario, load.timeout, rng.next_u64());
    if !scenario.gathers_writes() {
        process.disable_gathering();
    }
    Some(Box::new(LoadGate {
        index,
        load,
        process,
        leader_probe,
        sockets: UpstreamSockets::new(SocketOwner::Load(index)),
        busy_connections: BTreeMap::new(),
        idle_connections: Vec::new(),
        thinking: Vec::new(),
        bystander_connection: None,
        bulk_arrivals: Arrivals::new(interval, stream("redis load")),
        bystander_arrivals: Arrivals::new(BYSTANDER_INTERVAL, stream("redis bystander")),
        rng,
    }))
}

impl LoadSource for LoadGate {
    fn on_readiness(&mut self, connection_id: usize) {
        self.sockets.on_readiness(&mut self.process, connection_id);
    }

    fn run(&mut self, context: &mut LoadContext<'_>) -> Option<u64> {
        let writers = self.load.writers.filter(|writers| context.level.includes(writers));
        self.thinking.retain(|until| *until > context.now);
        let has_bystander = self.load.has_bystander && context.level != LoadLevel::Stopped;
        while let Some(writers) = writers
            && self.bulk_arrivals.take_due(context.now)
            && self.has_room(writers)
        {
            self.send_bulk_writes(writers, context);
        }
        if has_bystander && self.bystander_arrivals.take_due(context.now) {
            let id = *self.bystander_connection.get_or_insert_with(|| self.process.connect());
            if !self.busy_connections.contains_key(&id) {
                self.send(id, &[WriteKind::Bystander], context);
            }
        }
        self.leader_probe.set_leader(context.leader.clone());
        for output in self.process.run_iteration(Time::from_nanos(context.now)) {
            match output {
                GateOutput::Dial(request) => {
                    self.sockets.open(&mut self.process, context.network, request)
                }
                GateOutput::Send(id, bytes) => self.receive(id, &bytes, context),
                GateOutput::Close(id) => self.on_closed(id, context),
            }
        }
        let arrivals = [
            writers.and_then(|writers| {
                self.bulk_arrivals.deadline().or(self.has_room(writers).then_some(context.now))
            }),
            self.bystander_arrivals.deadline().filter(|_| has_bystander),
            self.thinking.iter().copied().min(),
        ];
        Some(arrivals.into_iter().flatten().fold(self.process.next_deadline().as_nanos(), u64::min))
    }
}

impl LoadGate {
    fn has_room(&self, writers: WriterPlan) -> bool {
        ((self.busy_connections.len() + self.thinking.len()) as u64) < writers.connections
    }

    fn send_bulk_writes(&mut self, writers: WriterPlan, context: &mut LoadContext<'_>) {
        let connection_id = self.idle_connections.pop().unwrap_or_else(|| self.process.connect());
        let bulk = WriteKind::Bulk(writers.bytes);
        let is_pool = matches!(writers.pace, Pace::Interval(_));
        if is_pool && writers.depth == 1 && self.rng.permille(PIPELINE_PERMILLE) {
            self.send(connection_id, &[WriteKind::Filler, bulk, WriteKind::Filler], context);
        } else {
            self.send(connection_id, &vec![bulk; writers.depth as usize], context);
        }
    }

    fn send(&mut self, connection_id: u64, kinds: &[WriteKind], context: &mut LoadContext<'_>) {
        let mut bytes = Vec::new();
        for kind in kinds {
            let client = (self.index, connection_id);
            let (id, key, value) = context.history.start(client, *kind, context.now);
            resp::encode(&format!("SET {key} {value}"), &mut bytes);
            self.busy_connections.entry(connection_id).or_default().pending.push_back(id);
        }
        self.process.receive(connection_id, &bytes);
    }

    fn receive(&mut self, connection_id: u64, bytes: &[u8], context: &mut LoadContext<'_>) {
        let connection = self.busy_connections.get_mut(&connection_id);
        let connection = connection.expect("the gate replies only to commands");
        connection.input.push_str(&String::from_utf8_lossy(bytes));
        loop {
            let (reply, rest) = match resp::decode(&connection.input) {
                Err(RespError::Incomplete) => break,
                decoded => decoded.expect("the gate's replies are well-formed"),
            };
            connection.input = rest.to_owned();
            let outcome = match reply.error_code() {
                None => Outcome::Acknowledged,
                Some("UNKNOWN") => Outcome::Unknown,
                Some(_) => Outcome::Rejected,
            };
            let id = connection.pending.pop_front().expect("each command gets one reply");
            context.history.finish(id, outcome, context.now);
        }
        if connection.pending.is_empty() {
            self.busy_connections.remove(&connection_id);
            if self.bystander_connection != Some(connection_id) {
                self.idle_connections.push(connection_id);
                let think = |writers| self.bulk_arrivals.think(&writers, context.now);
                self.thinking.extend(self.load.writers.and_then(think));
            }
        }
    }

    fn on_closed(&mut self, connection_id: u64, context: &mut LoadContext<'_>) {
        self.idle_connections.retain(|id| *id != connection_id);
        self.bystander_connection.take_if(|id| *id == connection_id);
        for id in self.busy_connections.remove(&connection_id).unwrap_or_default().pending {
            context.history.finish(id, Outcome::Unknown, context.now);
        }
    }
}
