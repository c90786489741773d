//! Worlds in which the nodes run a program's own state machine.

use std::cell::RefCell;
use std::rc::Rc;

use raft_node::machine::StateMachine;
use raft_node::node::MachineType;
use raft_node::node::driver::Driver;

use super::invariants::Broken;
use super::random::Random;
use super::{Finding, Scenario, World, journal};
use crate::explore::panics;

/// Runs a cluster of the machine `M` through crashes, power cuts, partitions and snapshots, in
/// simulated time. The same seed leads to the same run. docs/simulator.md has a longer example.
///
/// `workload` makes the next command, as [`StateMachine::decode`] reads it; for a
/// [`SerdeMachine`](raft_node::machine::SerdeMachine), use [`to_cbor`](crate::to_cbor). Three clients
/// send the commands in sessions and retry them, so each takes effect at most once. `invariant` gets a
/// replica's state whenever that has applied entries or loaded a snapshot.
///
/// The simulator reads the nodes' log events, so the test must not install a logger.
///
/// # Errors
///
/// The first thing that goes wrong: the invariant fails, two replicas have different state hashes at
/// one entry, a snapshot can't be restored, `decode` refuses a command, something panics, or a client
/// gets no command through after the faults have ended.
///
/// # Panics
///
/// If [`StateMachine::NAME`] isn't a valid name.
pub fn simulate<M: StateMachine>(
    seed: u64,
    workload: impl FnMut(&mut Random) -> Vec<u8> + 'static,
    invariant: impl Fn(&M) -> Result<(), String> + 'static,
) -> Result<Summary, Failure> {
    journal::begin(false);
    let mut world = World::new(&Scenario::for_own(MachineType::of::<M>(), seed), false);
    let workload = Workload { machine: M::NAME, draw: Rc::new(RefCell::new(workload)) };
    for client in &mut world.clients {
        client.workload = Some(workload.clone());
    }
    world.invariant =
        Some(Box::new(move |driver| invariant(driver.machine().expect("the nodes run it"))));
    if let Err(panic) = panics::attempt(|| world.live()) {
        world.found(panic);
    }
    let marks = journal::take_markers();
    let count = |event, reason| marks.get(&(event, reason)).copied().unwrap_or_default();
    let outcome = world.outcome();
    let summary = Summary {
        commands: outcome.answered,
        crashes: count("world", "crashed"),
        partitions: count("world", "partitioned"),
        snapshots: count("snapshot", ""),
        installed_snapshots: count("snapshot_installed", "")
            + count("snapshot_installed", "nothing was applied"),
    };
    outcome.finding.map_or(Ok(summary), |finding| Err(Failure { seed, finding }))
}

/// What happened in a run of [`simulate`] that found nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Summary {
    /// How many commands were acknowledged to the clients.
    pub commands: u64,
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

type Draw = dyn FnMut(&mut Random) -> Vec<u8>;

/// Makes the commands of all clients.
#[derive(Clone)]
pub(super) struct Workload {
    pub(super) machine: &'static str,
    pub(super) draw: Rc<RefCell<Draw>>,
}

pub(super) type Invariant = Box<dyn Fn(&Driver) -> Result<(), String>>;

impl World {
    /// Checks the state of a node if its turn has changed it.
    pub(super) fn check_invariant(&self, machine: usize) -> Result<(), Broken> {
        let driver = self.hosts[machine].driver();
        let (Some(invariant), Some(driver)) = (&self.invariant, driver) else { return Ok(()) };
        let applied = driver.state().applied();
        if applied == self.seen[machine].applied {
            return Ok(());
        }
        invariant(driver)
            .map_err(|text| format!("the invariant fails after entry {}: {text}", applied.index))
    }
}
