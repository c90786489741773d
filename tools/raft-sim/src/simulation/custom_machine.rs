//! Simulations in which the nodes run a custom state machine instead of the key-value store.
//!
//! [`simulate_with`] is the entry point for an application's tests. The application's invariant is
//! checked after each event loop iteration of a node. At the end, the clients' responses are
//! compared with a replay of the committed log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use raft_model::Index;
use raft_server::driver::Driver;
use raft_server::{ExitReason, MachineType};
use raft_state::machine::custom::cbor::lossy;
use raft_state::machine::custom::{ReferenceMachine, StateMachineAdapter, decode_reply};
use raft_state::machine::{Error, Machine, StateMachine};

use super::host::state_machine_files::StateMachineFiles;
use super::invariants::CheckError;
use super::random::Random;
use super::report::recorder;
use super::{Scenario, Simulation, Violation};
use crate::explore::panics;

/// Runs a cluster of the state machine `M` through crashes, power losses, partitions and snapshots,
/// in simulated time. The same seed produces the same run.
///
/// `open` creates the state machine at each start of a node, given a temporary directory for that
/// node's files. A power loss reverts these files to an earlier moment, which may be in the middle
/// of a batch. Individual writes are never torn.
///
/// `workload` generates the next [`Request`]. Three clients send the commands in sessions and retry
/// them, so each takes effect at most once. `invariant` is called with a replica's state whenever
/// the replica has applied entries or loaded a snapshot. At the end, a new `M` applies the
/// committed log once. Every response that a client received must equal, byte for byte, the
/// response of this state machine at the same entry.
///
/// The simulator reads the nodes' log events, so the test must not install a logger.
///
/// # Errors
///
/// Returns the first violation: the invariant fails, two replicas have different state hashes at
/// the same entry, a snapshot can't be restored, a response is wrong, the state machine rejects a
/// request, its state doesn't match its bookmark, something panics, a client can't complete any
/// command after the faults have ended, or a value of a `SerdeMachine` doesn't survive its encoding.
///
/// # Panics
///
/// Panics if the temporary directory can't be created.
pub fn simulate_with<M: Machine>(
    seed: u64,
    open: impl Fn(&Path) -> Result<M, Error> + 'static,
    workload: impl FnMut(&mut Random) -> Request + 'static,
    invariant: impl Fn(&M) -> Result<(), String> + 'static,
) -> Result<Summary, SimulationError> {
    let is_verbose = false;
    recorder::start(is_verbose);
    lossy::start_recording();
    let scenario = Scenario::for_custom_machine(M::NAME, seed);
    let mut sim = Simulation::new(&scenario, is_verbose);
    let workload = CustomWorkload {
        machine_name: M::NAME,
        next_request: Box::new(workload),
        responses: BTreeMap::new(),
    };
    let workload = Rc::new(RefCell::new(workload));
    for client in &mut sim.clients {
        client.custom_workload = Some(Rc::clone(&workload));
    }
    let files = StateMachineFiles::new(seed);
    // The reference model needs its own directory, so use an id that no host has.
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
    if let Some(finding) = lossy::stop_recording() {
        sim.report_violation(finding);
    }
    // The outer error is a panic, the inner one a difference in the replay.
    if let Err(message) | Ok(Err(message)) = result {
        sim.report_violation(message);
    }
    summarize(seed, sim, &workload.borrow())
}

/// Like [`simulate_with`], for a state machine whose initial state is its `Default`.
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

/// Returns the violation of a finished simulation, or its statistics if there is none.
fn summarize(
    seed: u64,
    sim: Simulation,
    workload: &CustomWorkload,
) -> Result<Summary, SimulationError> {
    let query_count =
        workload.responses.values().flatten().filter(|recorded| recorded.query.is_some()).count();
    // The recorder counts the nodes' log events by name and reason, and the simulator's own events
    // under the name "world". Take the counts first, because `into_report` clears them.
    let markers = recorder::take_markers();
    let marker_count = |event, reason| markers.get(&(event, reason)).copied().unwrap_or_default();
    let report = sim.into_report();
    let summary = Summary {
        commands: report.response_count,
        queries: query_count as u64,
        crashes: marker_count("world", "crashed"),
        lossy_crashes: marker_count("world", "a machine lost writes"),
        resumes: marker_count("world", "a machine resumed"),
        partitions: marker_count("world", "partitioned"),
        snapshots: marker_count("snapshot", ""),
        // An installation is counted with or without a reason.
        installed_snapshots: marker_count("snapshot_installed", "")
            + marker_count("snapshot_installed", "nothing was applied"),
    };
    match report.violation {
        Some(violation) => Err(SimulationError { seed, finding: violation }),
        None => Ok(summary),
    }
}

/// A request that a client of [`simulate`] sends, in the state machine's encoding. For a
/// [`SerdeMachine`](raft_state::machine::SerdeMachine), use [`to_cbor`](crate::to_cbor).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Request {
    /// A command, for [`Machine::decode`].
    Command(Vec<u8>),
    /// A linearizable query, for [`Machine::query`].
    Query(Vec<u8>),
}

/// Statistics of a successful run of [`simulate`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Summary {
    /// How many commands were acknowledged to the clients.
    pub commands: u64,
    /// How many queries received a response.
    pub queries: u64,
    /// How often a node was killed or lost power.
    pub crashes: u64,
    /// How many of these crashes lost writes to the state machine's files.
    pub lossy_crashes: u64,
    /// How often an on-disk state machine resumed from its bookmark.
    pub resumes: u64,
    /// How often links between nodes were cut.
    pub partitions: u64,
    /// How many snapshots the nodes took.
    pub snapshots: u64,
    /// How many snapshots nodes received from their leader and installed.
    pub installed_snapshots: u64,
}

/// The error that [`simulate`] returns when a check fails.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("seed {seed}, {finding}")]
#[non_exhaustive]
pub struct SimulationError {
    /// The seed that reproduces the run.
    pub seed: u64,
    /// The violation: what went wrong, and when.
    #[doc(alias = "violation")]
    pub finding: Violation,
}

/// The request generator and the recorded responses, shared by all clients.
pub(super) struct CustomWorkload {
    /// The name of the state machine, which each request carries.
    pub(super) machine_name: &'static str,
    /// The application's request generator.
    pub(super) next_request: Box<dyn FnMut(&mut Random) -> Request>,
    /// The responses that the clients received, keyed by the index of the command's entry or of the
    /// state that was read.
    pub(super) responses: BTreeMap<Index, Vec<RecordedResponse>>,
}

/// The response to a query or a command.
pub(super) struct RecordedResponse {
    /// `None` for a command, which the replay finds in the log.
    pub(super) query: Option<Vec<u8>>,
    pub(super) response: Bytes,
}

/// The application's callbacks, type-erased so that `Simulation` needs no type parameter.
pub(super) struct CustomMachineHooks {
    open: Box<OpenFn>,
    invariant: Box<InvariantFn>,
    pub(super) files: StateMachineFiles,
}

type OpenFn = dyn Fn(&Path) -> Result<MachineType, Error>;
type InvariantFn = dyn Fn(&Driver) -> Result<(), String>;

impl Simulation {
    /// Opens the state machine for a host's next process.
    pub(super) fn open_state_machine(&self, host_id: usize) -> Result<MachineType, ExitReason> {
        #[cfg(feature = "store")]
        if self.scenario.runs_store() {
            return Ok(raft_kv_server::KV_STORE);
        }
        if self.scenario.slow_entry_time().is_some() {
            return Ok(super::overload::slow_machine::open());
        }
        let hooks = self.custom_machine.as_ref().expect("`simulate_with` has set the hooks");
        (hooks.open)(&hooks.files.directory(host_id))
            .map_err(|error| ExitReason::Panic(format!("can't open the state machine: {error}")))
    }

    /// May make the custom state machine's files durable, so that a power loss reverts them to this
    /// moment.
    pub(super) fn maybe_persist_machine_files(&mut self, host_id: usize) {
        if let Some(hooks) = &mut self.custom_machine {
            hooks.files.maybe_persist(host_id);
        }
    }

    /// Applies the committed log to a state machine that never crashes, and compares its responses
    /// with those that the clients received.
    fn check_against_replay<M: Machine>(
        &self,
        mut model: ReferenceMachine<M>,
        workload: &CustomWorkload,
    ) -> Result<(), CheckError> {
        // Any running node has the bootstrap entry, with which the replay starts.
        let driver =
            self.hosts.iter().find_map(|host| host.driver()).expect("the cluster has recovered");
        let latest_index = workload.responses.keys().next_back();
        if let Some(index) = latest_index.filter(|index| **index > self.checker.commit_index()) {
            return Err(format!("a response reflects entry {index}, which isn't committed"));
        }
        for entry in driver.bootstrap_entry().batch().iter().chain(self.committed_entries()) {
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

    /// Checks the application's invariant on this host, if the last iteration changed its state.
    pub(super) fn check_custom_invariant(&self, host_id: usize) -> Result<(), CheckError> {
        let driver = self.hosts[host_id].driver();
        let (Some(hooks), Some(driver)) = (&self.custom_machine, driver) else { return Ok(()) };
        if let Some(finding) = lossy::take_finding() {
            return Err(finding);
        }
        let applied = driver.state().applied();
        let previously_applied = self.observed[host_id].applied;
        if applied == previously_applied || driver.is_loading_in_place() {
            return Ok(());
        }
        (hooks.invariant)(driver).map_err(|message| {
            format!("the invariant fails after entry {}: {message}", applied.index)
        })
    }
}

/// The number of bytes to print on each side of a difference.
const CONTEXT_BYTES: usize = 20;

/// Formats two responses around the first byte in which they differ.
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
        "has \"{response}\" around byte {common_len}, but a replay of the log gives \"{expected}\""
    )
}
