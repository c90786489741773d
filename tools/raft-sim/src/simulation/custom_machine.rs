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
use raft_server::{ExitReason, MachineType};
use raft_state::machine::custom::{ReferenceMachine, StateMachineAdapter, decode_reply};
use raft_state::machine::{Error, Machine, StateMachine};

use super::invariants::CheckError;
use super::random::Random;
use super::state_machine_files::StateMachineFiles;
use super::{Scenario, Simulation, Violation, recorder};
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
) -> Result<Summary, SimulationError> {
    let is_verbose = false;
    recorder::start(is_verbose);
    let scenario = Scenario::for_custom_machine(M::NAME, seed);
    let mut sim = Simulation::new(&scenario, is_verbose);
    let workload = CustomWorkload {
        machine_name: M::NAME,
        next_request: Box::new(workload),
        responses: BTreeMap::new(),
    };
    let workload = Rc::new(RefCell::new(workload));
    for client in &mut sim.clients {
        client.workload = Some(Rc::clone(&workload));
    }
    let files = StateMachineFiles::new(seed);
    // No host has this number.
    let model_directory = files.directory(usize::MAX);
    let open = Rc::new(open);
    let open_for_node = Rc::clone(&open);
    sim.custom_machine = Some(CustomMachineHooks {
        open: Box::new(move |directory| open_for_node(directory).map(MachineType::custom)),
        invariant: Box::new(move |driver| {
            driver.machine_type().inspect(&invariant).map_err(|error| error.to_string())?
        }),
        files,
    });
    let result = panics::catch_panic(|| {
        sim.run_to_completion();
        if sim.violation.is_some() {
            return Ok(());
        }
        let model = open(&model_directory).and_then(ReferenceMachine::new);
        sim.check_against_replay(model.map_err(|error| error.to_string())?, &workload.borrow())
    });
    // The outer error is a panic, the inner one a difference in the replay.
    if let Err(message) | Ok(Err(message)) = result {
        sim.report_violation(message);
    }
    summarize(seed, sim, &workload.borrow())
}

/// Like [`simulate_with`], for a machine that begins as its `Default`.
pub fn simulate<M: StateMachine>(
    seed: u64,
    workload: impl FnMut(&mut Random) -> Request + 'static,
    invariant: impl Fn(&M) -> Result<(), String> + 'static,
) -> Result<Summary, SimulationError> {
    let open = |_: &Path| Ok(StateMachineAdapter::<M>::default());
    simulate_with(seed, open, workload, move |StateMachineAdapter(state_machine)| {
        invariant(state_machine)
    })
}

/// The result of a world that has ended: its finding, or else what happened in it.
fn summarize(
    seed: u64,
    sim: Simulation,
    workload: &CustomWorkload,
) -> Result<Summary, SimulationError> {
    let queries =
        workload.responses.values().flatten().filter(|recorded| recorded.query.is_some()).count();
    // The journal counts the nodes' log events by name and reason. The counts must be taken first, because
    // `report` would clear them.
    let markers = recorder::take_markers();
    let count = |event, reason| markers.get(&(event, reason)).copied().unwrap_or_default();
    let report = sim.into_report();
    let summary = Summary {
        commands: report.response_count,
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
    match report.violation {
        Some(violation) => Err(SimulationError { seed, finding: violation }),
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
pub struct SimulationError {
    /// The seed that repeats the run.
    pub seed: u64,
    /// What went wrong, and when.
    pub finding: Violation,
}

/// The source of requests and the record of answers, which all clients share.
pub(super) struct CustomWorkload {
    /// The name of the state machine, which each request carries.
    pub(super) machine_name: &'static str,
    /// The program's function that makes the next request.
    pub(super) next_request: Box<dyn FnMut(&mut Random) -> Request>,
    /// The answers that the clients got, by the index of the command's entry or of the state that was read.
    pub(super) responses: BTreeMap<Index, Vec<RecordedResponse>>,
}

/// The answer to a query, or the reply to a command.
pub(super) struct RecordedResponse {
    /// `None` for a command, which the replay finds in the log.
    pub(super) query: Option<Vec<u8>>,
    pub(super) response: Bytes,
}

/// The program's functions without the type of its machine, so that `Simulation` needs no type parameter.
pub(super) struct CustomMachineHooks {
    open: Box<OpenFn>,
    invariant: Box<InvariantFn>,
    pub(super) files: StateMachineFiles,
}

type OpenFn = dyn Fn(&Path) -> Result<MachineType, Error>;
type InvariantFn = dyn Fn(&Driver) -> Result<(), String>;

impl Simulation {
    /// The state machine for the next process of a host.
    pub(super) fn open_state_machine(&self, host_id: usize) -> Result<MachineType, ExitReason> {
        #[cfg(feature = "store")]
        if self.scenario.runs_store() {
            return Ok(raft_kv_server::KV_STORE);
        }
        let custom = self.custom_machine.as_ref().expect("`simulate_with` has set it");
        (custom.open)(&custom.files.directory(host_id))
            .map_err(|error| ExitReason::Panic(format!("can't open the state machine: {error}")))
    }

    /// A power cut may set the files of a program's machine back to this moment.
    pub(super) fn maybe_write_back(&mut self, host_id: usize) {
        if let Some(custom) = &mut self.custom_machine {
            custom.files.maybe_write_back(host_id);
        }
    }

    /// Applies the committed log to a machine that never crashes, and compares its answers with those
    /// that the clients got.
    fn check_against_replay<M: Machine>(
        &self,
        mut model: ReferenceMachine<M>,
        workload: &CustomWorkload,
    ) -> Result<(), CheckError> {
        // Any running node has the bootstrap entry, with which the replay begins.
        let driver = self.hosts.iter().find_map(|host| host.driver()).expect("it has recovered");
        let latest = workload.responses.keys().next_back();
        if let Some(index) = latest.filter(|index| **index > self.cluster.commit_index()) {
            return Err(format!(
                "a request is answered as of entry {index}, which isn't committed"
            ));
        }
        for entry in driver.bootstrap().batch().iter().chain(self.committed_entries()) {
            let index = entry.id().index;
            let replay_error =
                |error| format!("the replay of the log fails at entry {index}: {error}");
            let reply = model.apply(entry).map_err(replay_error)?;
            for RecordedResponse { query, response } in
                workload.responses.get(&index).into_iter().flatten()
            {
                let (description, expected) = match query {
                    Some(query) => {
                        ("answer to a query after", model.query(query).map_err(replay_error)?)
                    }
                    None => ("reply to the command in", reply.clone()),
                };
                if *response != expected {
                    return Err(format!(
                        "the {description} entry {index} {}",
                        describe_difference(response, &expected)
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks the program's invariant on the node of this host, if the node's turn has changed its state.
    pub(super) fn check_custom_invariant(&self, host_id: usize) -> Result<(), CheckError> {
        let driver = self.hosts[host_id].driver();
        let (Some(custom), Some(driver)) = (&self.custom_machine, driver) else { return Ok(()) };
        let applied = driver.state().applied();
        let previously_applied = self.observed[host_id].applied;
        if applied == previously_applied || driver.is_loading_in_place() {
            return Ok(());
        }
        (custom.invariant)(driver).map_err(|message| {
            format!("the invariant fails after entry {}: {message}", applied.index)
        })
    }
}

/// How many bytes a finding shows on each side of a difference.
const CONTEXT_BYTES: usize = 20;

/// Shows two answers around the first byte in which they differ.
fn describe_difference(response: &[u8], expected: &[u8]) -> String {
    let [response, expected] =
        [response, expected].map(|bytes| decode_reply(bytes).unwrap_or(bytes));
    let common_len = response.iter().zip(expected).take_while(|(a, b)| a == b).count();
    let excerpt = |bytes: &[u8]| {
        let start = common_len.saturating_sub(CONTEXT_BYTES);
        let end = bytes.len().min(common_len + CONTEXT_BYTES);
        bytes[start..end].escape_ascii().to_string()
    };
    let response = excerpt(response);
    let expected = excerpt(expected);
    format!(
        "has \"{response}\" around byte {common_len}, and a replay of the log gives \"{expected}\""
    )
}
