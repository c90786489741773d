//! Worlds in which the nodes run a program's own state machine instead of the key-value store.
//!
//! [`simulate_with`] is the entry point for that program's tests. Its invariant is checked after each turn of a node,
//! and the answers that the clients got are checked at the end, against a replay of the committed log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use raft_model::Index;
use raft_server::driver::Driver;
use raft_server::{Exit, MachineType};
use raft_state::machine::own::{FromDefault, Model, decode_reply};
use raft_state::machine::{Error, Machine, StateMachine};

use super::invariants::Broken;
use super::machine_files::MachineFiles;
use super::random::Random;
use super::{Finding, Scenario, World, journal};
use crate::explore::panics;

/// Runs a cluster of the machine `M` through crashes, power cuts, partitions and snapshots, in
/// simulated time. The same seed leads to the same run.
///
/// `open` makes the machine at each start of a node, with a temporary directory for that node's files. A power cut
/// sets these files back to an earlier moment, which may lie within a batch. It tears no single write.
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
/// its state doesn't match its bookmark, something panics, or a client gets no command through after the faults have ended.
///
/// # Panics
///
/// If the temporary directory can't be made.
pub fn simulate_with<M: Machine>(
    seed: u64,
    open: impl Fn(&Path) -> Result<M, Error> + 'static,
    workload: impl FnMut(&mut Random) -> Request + 'static,
    invariant: impl Fn(&M) -> Result<(), String> + 'static,
) -> Result<Summary, Failure> {
    let is_verbose = false;
    journal::begin(is_verbose);
    let scenario = Scenario::for_own(M::NAME, seed);
    let mut world = World::new(&scenario, is_verbose);
    let workload =
        Workload { machine: M::NAME, draw: Box::new(workload), answers: BTreeMap::new() };
    let workload = Rc::new(RefCell::new(workload));
    for client in &mut world.clients {
        client.workload = Some(Rc::clone(&workload));
    }
    let files = MachineFiles::new(seed);
    // No host has this number.
    let model_directory = files.directory(usize::MAX);
    let open = Rc::new(open);
    let open_for_node = Rc::clone(&open);
    world.own = Some(OwnProgram {
        open: Box::new(move |directory| open_for_node(directory).map(MachineType::own)),
        invariant: Box::new(move |driver| {
            driver.machine_type().inspect(&invariant).map_err(|error| error.to_string())?
        }),
        files,
    });
    let checked = panics::attempt(|| {
        world.live();
        if world.finding.is_some() {
            return Ok(());
        }
        let model = open(&model_directory).and_then(Model::new);
        world.replay(model.map_err(|error| error.to_string())?, &workload.borrow())
    });
    // The outer error is a panic, the inner one a difference in the replay.
    if let Err(text) | Ok(Err(text)) = checked {
        world.found(text);
    }
    conclude(seed, world, &workload.borrow())
}

/// Like [`simulate_with`], for a machine that begins as its `Default`.
pub fn simulate<M: StateMachine>(
    seed: u64,
    workload: impl FnMut(&mut Random) -> Request + 'static,
    invariant: impl Fn(&M) -> Result<(), String> + 'static,
) -> Result<Summary, Failure> {
    let open = |_: &Path| Ok(FromDefault::<M>::default());
    simulate_with(seed, open, workload, move |FromDefault(machine)| invariant(machine))
}

/// The result of a world that has ended: its finding, or else what happened in it.
fn conclude(seed: u64, world: World, workload: &Workload) -> Result<Summary, Failure> {
    let queries =
        workload.answers.values().flatten().filter(|recorded| recorded.query.is_some()).count();
    // The journal counts the nodes' log events by name and reason. The counts must be taken first, because
    // `outcome` would clear them.
    let marks = journal::take_markers();
    let count = |event, reason| marks.get(&(event, reason)).copied().unwrap_or_default();
    let outcome = world.outcome();
    let summary = Summary {
        commands: outcome.answered,
        queries: queries as u64,
        crashes: count("world", "crashed"),
        lossy_crashes: count("world", "a machine lost writes"),
        resumes: count("world", "a machine resumed"),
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
/// [`SerdeMachine`](raft_state::machine::SerdeMachine), use [`to_cbor`](crate::to_cbor).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Request {
    /// A command, for [`Machine::decode`].
    Command(Vec<u8>),
    /// A linearizable query, for [`Machine::query`].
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
    /// How many of these crashes lost writes to the machine's files.
    pub lossy_crashes: u64,
    /// How often a machine on disk resumed at its bookmark.
    pub resumes: u64,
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
    pub(super) answers: BTreeMap<Index, Vec<RecordedAnswer>>,
}

/// The answer to a query, or the reply to a command.
pub(super) struct RecordedAnswer {
    /// `None` for a command, which the replay finds in the log.
    pub(super) query: Option<Vec<u8>>,
    pub(super) answer: Bytes,
}

/// The program's functions without the type of its machine, so that `World` needs no type parameter.
pub(super) struct OwnProgram {
    open: Box<Open>,
    invariant: Box<Invariant>,
    pub(super) files: MachineFiles,
}

type Open = dyn Fn(&Path) -> Result<MachineType, Error>;
type Invariant = dyn Fn(&Driver) -> Result<(), String>;

impl World {
    /// The state machine for the next process of a host.
    pub(super) fn open_state_machine(&self, host: usize) -> Result<MachineType, Exit> {
        #[cfg(feature = "store")]
        if self.scenario.runs_store() {
            return Ok(raft_kv_server::STORE);
        }
        let own = self.own.as_ref().expect("`simulate_with` has set it");
        (own.open)(&own.files.directory(host))
            .map_err(|error| Exit::Panic(format!("can't open the state machine: {error}")))
    }

    /// A power cut may set the files of a program's machine back to this moment.
    pub(super) fn maybe_write_back(&mut self, host: usize) {
        if let Some(own) = &mut self.own {
            own.files.maybe_write_back(host);
        }
    }

    /// Applies the committed log to a machine that never crashes, and compares its answers with those
    /// that the clients got.
    fn replay<M: Machine>(&self, mut model: Model<M>, workload: &Workload) -> Result<(), Broken> {
        // Any running node has the bootstrap entry, with which the replay begins.
        let driver = self.hosts.iter().find_map(|host| host.driver()).expect("it has recovered");
        let latest = workload.answers.keys().next_back();
        if let Some(index) = latest.filter(|index| **index > self.cluster.committed()) {
            return Err(format!(
                "a request is answered as of entry {index}, which isn't committed"
            ));
        }
        for entry in driver.bootstrap().batch().iter().chain(self.committed_entries()) {
            let index = entry.id().index;
            let failed = |error| format!("the replay of the log fails at entry {index}: {error}");
            let reply = model.apply(entry).map_err(failed)?;
            for RecordedAnswer { query, answer } in
                workload.answers.get(&index).into_iter().flatten()
            {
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
        let (Some(own), Some(driver)) = (&self.own, driver) else { return Ok(()) };
        let applied = driver.state().applied();
        let applied_before_turn = self.seen[machine].applied;
        if applied == applied_before_turn || driver.is_loading_in_place() {
            return Ok(());
        }
        (own.invariant)(driver)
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
