//! Repairs a corrupt log from peers, before the node starts. The node must not vote or acknowledge
//! anything until it has recovered every entry that it may have acknowledged.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use raft_model::events::LogEvent;
use raft_model::{ClusterId, Member};
use raft_ops::config::{Config, NodeConfig, TlsConfig};
use raft_storage::{
    Diagnosis, LogProvider, LogRepair, OpenOptions, RealDisk, RepairNeed, RepairOutcome,
    RepairReport,
};
use raft_wire::StatusReply;

use super::directory::pluralize;
use crate::driver::{MachineType, SnapshotLoader};
use crate::exit::{ExitReason, storage_error_to_exit};
use crate::identity::foreign_nodes::shares_members;
use crate::monitoring::event_log::EventLogger;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long the repair keeps retrying while no peer responds.
const NO_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Reported if a peer's snapshot was enough, and no segment had to be rewritten.
const SNAPSHOT_FETCHED_MESSAGE: &str =
    "the data directory is complete again, with a snapshot from another node";

/// Reported if the log has forked (it contradicts the cluster's log), and so must not be repaired.
const FORKED_MESSAGE: &str = "the damaged log has forked from the leader's, and was set aside";

/// Calls [`StartupRepair::run`] with the client library, on which this crate doesn't depend.
pub type RepairFn = fn(StartupRepair<'_>, &str) -> Result<String, ExitReason>;

/// A connection to a peer, and its status. The outer error means that no member is reachable
/// there, and the inner one that it rejects the connection.
pub type PeerConnection = Result<Result<(Box<dyn LogProvider>, Box<StatusReply>), String>, String>;

/// Connects to an address as a member of a cluster.
type ConnectFn<'a> = dyn Fn(&str, ClusterId, Member) -> PeerConnection + 'a;

/// The automatic repair of a data directory that failed to open.
pub struct StartupRepair<'a> {
    pub(crate) config: &'a Config,
    pub tls: &'a TlsConfig,
    pub node: &'a NodeConfig,
    pub(crate) machine_type: MachineType,
    pub(crate) directory: PathBuf,
    pub(crate) options: OpenOptions,
    pub(crate) is_stop_requested: &'a mut dyn FnMut() -> bool,
}

impl StartupRepair<'_> {
    /// Repairs the directory and returns a description of what was done. `open_error` is the reason
    /// why it couldn't be opened. It isn't generic, because its caller's crate is unoptimized.
    pub fn run(self, open_error: &str, connect: &ConnectFn<'_>) -> Result<String, ExitReason> {
        let mut logger = EventLogger::new();
        let mut pending_repair = None;
        // `logged_reason` is why the repair last had to wait. It is empty during the first attempt.
        let (mut last_response_at, mut logged_reason) = (Instant::now(), String::new());
        loop {
            let mut repair = match pending_repair.take() {
                Some(repair) => repair,
                None => match self.diagnose()? {
                    Diagnosis::Damaged(repair) => repair,
                    // Only the snapshot was missing, and an earlier attempt has fetched it.
                    Diagnosis::Whole if !logged_reason.is_empty() => {
                        logger.log(LogEvent::LogRepaired, SNAPSHOT_FETCHED_MESSAGE);
                        return Ok(SNAPSHOT_FETCHED_MESSAGE.to_owned());
                    }
                    Diagnosis::Whole | Diagnosis::BeyondRepair => {
                        return Err(ExitReason::Corrupt(open_error.to_owned()));
                    }
                },
            };
            if logged_reason.is_empty() {
                logger.set_repairing(repair.term());
                logger.log(LogEvent::LogDamaged, &repair.corruption().to_string());
            }
            let peers = self.peer_addresses(&repair);
            if peers.is_empty() && repair.next_need() != RepairNeed::Nothing {
                return Err(repair_failed_exit(
                    open_error,
                    "no other node is known that may have the lost entries",
                ));
            }
            let PeerConnections { mut sources, mut failure_reasons, has_response } =
                connect_to_peers(&peers, &repair, connect);
            match repair
                .attempt(&mut sources, &mut failure_reasons)
                .map_err(storage_error_to_exit)?
            {
                RepairOutcome::Done(summary) => {
                    let message = describe_repair(&summary);
                    logger.log(LogEvent::LogRepaired, &message);
                    return Ok(message);
                }
                // No peer can help yet. With `None`, the next attempt diagnoses the directory
                // again.
                RepairOutcome::Waits(remaining) => pending_repair = remaining,
            }
            if let Some(repair) = &pending_repair
                && repair.quarantine_if_forked(&mut sources).map_err(storage_error_to_exit)?
            {
                return Ok(FORKED_MESSAGE.to_owned());
            }
            let reason = failure_reasons.join("; ");
            if has_response {
                last_response_at = Instant::now();
            } else if last_response_at.elapsed() >= NO_RESPONSE_TIMEOUT {
                return Err(repair_failed_exit(open_error, &reason));
            }
            if reason != logged_reason {
                logger.log(LogEvent::RepairWaits, &reason);
                logged_reason = reason;
            }
            if (self.is_stop_requested)() {
                return Err(ExitReason::Clean);
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    fn diagnose(&self) -> Result<Diagnosis<RealDisk>, ExitReason> {
        let machine_type = self.machine_type.clone();
        // Loading would clear a custom state machine, which may be able to resume after the repair.
        let make_sink = move || match machine_type.custom_machine() {
            None => SnapshotLoader::sink(&machine_type),
            Some(_) => SnapshotLoader::verify_only_sink(),
        };
        LogRepair::diagnose(RealDisk, &self.directory, &self.options, make_sink)
            .map_err(storage_error_to_exit)
    }

    /// The addresses at which other members may be reached.
    fn peer_addresses(&self, repair: &LogRepair<RealDisk>) -> BTreeSet<String> {
        let configured_peers = self.config.nodes.iter().filter(|node| node.id != self.node.id);
        let mut addresses: BTreeSet<String> =
            configured_peers.map(|node| node.address().to_string()).collect();
        let members =
            repair.configuration().map(|configuration| configuration.members()).unwrap_or_default();
        let members = members.iter().filter(|member| member.id != self.node.id);
        addresses.extend(members.map(|member| member.address.clone()));
        addresses
    }
}

/// The result of connecting to the other nodes.
struct PeerConnections {
    sources: Vec<Box<dyn LogProvider>>,
    /// Why the remaining nodes can't help.
    failure_reasons: Vec<String>,
    /// Whether any peer has responded, even with a rejection.
    has_response: bool,
}

fn connect_to_peers(
    addresses: &BTreeSet<String>,
    repair: &LogRepair<RealDisk>,
    connect: &ConnectFn<'_>,
) -> PeerConnections {
    let (mut sources, mut failure_reasons, mut has_response) = (Vec::new(), Vec::new(), false);
    for address in addresses {
        let result = match connect(address, repair.cluster().0, repair.member()) {
            Ok(Ok((_, status))) if !is_same_cluster(repair, &status) => {
                Err("it isn't in the same cluster and epoch".to_owned())
            }
            result => result,
        };
        has_response |= result.is_ok();
        match result.flatten() {
            Ok((source, _)) => sources.push(source),
            Err(error) => failure_reasons.push(format!("{address}: {error}")),
        }
    }
    PeerConnections { sources, failure_reasons, has_response }
}

fn is_same_cluster(repair: &LogRepair<RealDisk>, status: &StatusReply) -> bool {
    let (cluster, epoch) = repair.cluster();
    let local_config = repair.configuration().cloned().unwrap_or_default();
    (status.cluster, status.epoch) == (Some(cluster), epoch)
        && shares_members(repair.member(), &local_config, &status.configuration)
}

fn describe_repair(report: &RepairReport) -> String {
    let RepairReport { segment, kept, fetched } = report;
    let kept = match kept {
        Some(kept) => format!("; the damaged file is kept as log/{kept}"),
        None => String::new(),
    };
    let fetched = pluralize(*fetched, "entry", "entries");
    format!("log/{segment} was rewritten, with {fetched} from other nodes{kept}")
}

fn repair_failed_exit(open_error: &str, cause: &str) -> ExitReason {
    ExitReason::Corrupt(format!("{open_error}. It couldn't be repaired: {cause}"))
}
