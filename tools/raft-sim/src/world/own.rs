//! Worlds in which the nodes run a program's own state machine instead of the key-value store.
//!
//! [`simulate`] is the entry point for that program's tests. Its invariant is checked after each turn of a node,
//! and the answers that the clients got are checked at the end, against a replay of the committed log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use raft_node::machine::StateMachine;
use raft_node::machine::own::{Model, decode_reply};
use raft_node::model::Index;
use raft_node::node::MachineType;
use raft_node::node::driver::Driver;

use super::invariants::Broken;
use super::random::Random;
use super::{Finding, Scenario, World, journal};
use crate::explore::panics;

/// Runs a cluster of the machine `M` through crashes, power cuts, partitions and snapshots, in
/// simulated time. The same seed leads to the same run. docs/simulator.md has a longer example.
///
/// `workload` makes the next [`Request`]. Three clients send the commands in sessions and retry them, so
/// each takes effect at most once. `invariant` gets a replica's state whenever that has applied entries
/// or loaded a snapshot. At the end, a new `M` applies the committed log once. Every reply and every
/// answer that a client got must equal, byte for byte, the one that this machine gives at that entry.
///
/// The simulator reads the nodes' log events, so the test must not install a logger.
///
/// # Errors
///
/// The first thing that goes wrong: the invariant fails, two replicas have different state hashes at
/// one entry, a snapshot can't be restored, a reply or an answer is wrong, the machine refuses a request,
/// something panics, or a client gets no command through after the faults have ended.
///
/// # Panics
///
/// If [`StateMachine::NAME`] isn't a valid name.
pub fn simulate<M: StateMachine>(
    seed: u64,
    workload: impl FnMut(&mut Random) -> Request + 'static,
    invariant: impl Fn(&M) -> Result<(), String> + 'static,
) -> Result<Summary, Failure> {
    let is_verbose = false;
    journal::begin(is_verbose);
    let scenario = Scenario::for_own(MachineType::of::<M>(), seed);
    let mut world = World::new(&scenario, is_verbose);
    let workload = Workload { machine: M::NAME, draw: Box::new(workload), told: BTreeMap::new() };
    let workload = Rc::new(RefCell::new(workload));
    for client in &mut world.clients {
        client.workload = Some(Rc::clone(&workload));
    }
    world.invariant =
        Some(Box::new(move |driver| invariant(driver.machine().expect("the nodes run it"))));
    let checked = panics::attempt(|| {
        world.live();
        if world.finding.is_some() { Ok(()) } else { world.replay::<M>(&workload.borrow()) }
    });
    // The outer error is a panic, the inner one a difference in the replay.
    if let Err(text) | Ok(Err(text)) = checked {
        world.found(text);
    }
    conclude(seed, world, &workload.borrow())
}

/// The result of a world that has ended: its finding, or else what happened in it.
fn conclude(seed: u64, world: World, workload: &Workload) -> Result<Summary, Failure> {
    let queries = workload.told.values().flatten().filter(|told| told.query.is_some()).count();
    // The journal counts the nodes' log events by name and reason. The counts must be taken first, because
    // `outcome` would clear them.
    let marks = journal::take_markers();
    let count = |event, reason| marks.get(&(event, reason)).copied().unwrap_or_default();
    let outcome = world.outcome();
    let summary = Summary {
        commands: outcome.answered,
        queries: queries as u64,
        crashes: count("world", "crashed"),
        partitions: count("world", "partitioned"),
        snapshots: count("snapshot", ""),
        // An installation is counted with or without a reason.
        installed_snapshots: count("snapshot_installed", "")
            + count("snapshot_installed", "nothing was applied"),
    };
    match outcome.finding {
        Some(finding) => Err(Failure { seed, finding }),
        None => Ok(summary),
    }
}

/// What a client of [`simulate`] sends, encoded as the machine reads it. For a
/// [`SerdeMachine`](raft_node::machine::SerdeMachine), use [`to_cbor`](crate::to_cbor).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Request {
    /// A command, for [`StateMachine::decode`].
    Command(Vec<u8>),
    /// A linearizable query, for [`StateMachine::query`].
    Query(Vec<u8>),
}

/// What happened in a run of [`simulate`] that found nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Summary {
    /// How many commands were acknowledged to the clients.
    pub commands: u64,
    /// How many queries were answered.
    pub queries: u64,
    /// How often a node was killed or lost its power.
    pub crashes: u64,
    /// How often links between nodes were cut.
    pub partitions: u64,
    /// How many snapshots the nodes took.
    pub snapshots: u64,
    /// How many snapshots nodes received from their leader and installed.
    pub installed_snapshots: u64,
}

/// What [`simulate`] has found.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("seed {seed}, {finding}")]
#[non_exhaustive]
pub struct Failure {
    /// The seed that repeats the run.
    pub seed: u64,
    /// What went wrong, and when.
    pub finding: Finding,
}

/// The source of requests and the record of answers, which all clients share.
pub(super) struct Workload {
    /// The name of the state machine, which each request carries.
    pub(super) machine: &'static str,
    /// The program's function that makes the next request.
    pub(super) draw: Box<dyn FnMut(&mut Random) -> Request>,
    /// The answers that the clients got, by the index of the command's entry or of the state that was read.
    pub(super) told: BTreeMap<Index, Vec<Told>>,
}

/// The answer to a query, or the reply to a command.
pub(super) struct Told {
    /// `None` for a command, which the replay finds in the log.
    pub(super) query: Option<Vec<u8>>,
    pub(super) answer: Bytes,
}

/// The program's invariant, applied to the machine within a node's driver, so that `World` needs no type parameter.
pub(super) type Invariant = Box<dyn Fn(&Driver) -> Result<(), String>>;

impl World {
    /// Applies the committed log to a machine that never crashes, and compares its answers with those
    /// that the clients got.
    fn replay<M: StateMachine>(&self, workload: &Workload) -> Result<(), Broken> {
        // Any running node has the bootstrap entry, with which the replay begins.
        let driver = self.hosts.iter().find_map(|host| host.driver()).expect("it has recovered");
        let latest = workload.told.keys().next_back();
        if let Some(index) = latest.filter(|index| **index > self.cluster.committed()) {
            return Err(format!(
                "a request is answered as of entry {index}, which isn't committed"
            ));
        }
        let mut model = Model::<M>::default();
        for entry in driver.bootstrap().batch().iter().chain(self.committed_entries()) {
            let index = entry.id().index;
            let failed = |error| format!("the replay of the log fails at entry {index}: {error}");
            let reply = model.apply(entry).map_err(failed)?;
            for Told { query, answer } in workload.told.get(&index).into_iter().flatten() {
                let (what, expected) = match query {
                    Some(query) => ("answer to a query after", model.query(query).map_err(failed)?),
                    None => ("reply to the command in", reply.clone()),
                };
                if *answer != expected {
                    return Err(format!(
                        "the {what} entry {index} {}",
                        difference(answer, &expected)
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks the program's invariant on the node of this host, if the node's turn has changed its state.
    pub(super) fn check_invariant(&self, machine: usize) -> Result<(), Broken> {
        let driver = self.hosts[machine].driver();
        let (Some(invariant), Some(driver)) = (&self.invariant, driver) else { return Ok(()) };
        let applied = driver.state().applied();
        let applied_before_turn = self.seen[machine].applied;
        if applied == applied_before_turn || driver.is_loading_in_place() {
            return Ok(());
        }
        invariant(driver)
            .map_err(|text| format!("the invariant fails after entry {}: {text}", applied.index))
    }
}

/// How many bytes a finding shows on each side of a difference.
const CONTEXT_BYTES: usize = 20;

/// Shows two answers around the first byte in which they differ.
fn difference(answer: &[u8], expected: &[u8]) -> String {
    let [answer, expected] = [answer, expected].map(|bytes| decode_reply(bytes).unwrap_or(bytes));
    let same = answer.iter().zip(expected).take_while(|(one, other)| one == other).count();
    let around = |bytes: &[u8]| {
        let start = same.saturating_sub(CONTEXT_BYTES);
        let end = bytes.len().min(same + CONTEXT_BYTES);
        bytes[start..end].escape_ascii().to_string()
    };
    let answer = around(answer);
    let expected = around(expected);
    format!("has \"{answer}\" around byte {same}, and a replay of the log gives \"{expected}\"")
}
