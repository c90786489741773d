//! Repairing a damaged log with the help of other nodes, before the node starts. Until it has every
//! entry again that it may have acknowledged, it must not vote or acknowledge anything.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::{Access, Client, Endpoint, Failure, Options, Reason};
use raft_ops::config::{Config, Node};
use raft_storage::{Attempt, Lack, Looked, OpenOptions, RealDisk, Repair, Repaired};

use super::directory::{counted, exit_of};
use crate::driver::{Loading, MachineType};
use crate::exit::Exit;
use crate::identity::strangers::shares_members;
use crate::monitoring::journal::Journal;
use crate::repair::{RepairSource, reason};

/// How long connecting and a reply may take.
const CONNECT: Duration = Duration::from_secs(2);
const REPLY: Duration = Duration::from_secs(10);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// How long the repair goes on while no other node answers.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// The result if a snapshot from another node was enough, and no segment had to be rewritten.
const WHOLE: &str = "the data directory is complete again, with a snapshot from another node";

/// The result if the log must not be repaired.
const FORKED: &str = "the damaged log has forked from the leader's, and was set aside";

/// A repair of one data directory.
pub(crate) struct Repairing<'a> {
    pub(crate) config: &'a Config,
    /// How this node connects to the others.
    pub(crate) access: Access,
    pub(crate) node: &'a Node,
    pub(crate) machine: MachineType,
    pub(crate) directory: PathBuf,
    pub(crate) options: OpenOptions,
    pub(crate) is_stop_requested: &'a mut dyn FnMut() -> bool,
}

impl Repairing<'_> {
    /// Repairs the directory and returns a description of what was done. `refused` says why it
    /// couldn't be opened.
    pub(crate) fn repair(self, refused: &str) -> Result<String, Exit> {
        let mut journal = Journal::new();
        let mut repair = None;
        let (mut heard_at, mut told) = (Instant::now(), String::new());
        loop {
            let mut held = match repair.take() {
                Some(held) => held,
                None => match self.look()? {
                    Looked::Damaged(held) => held,
                    // Only the snapshot was missing, and an earlier attempt has fetched it.
                    Looked::Whole if !told.is_empty() => {
                        journal.info("log_repaired", WHOLE);
                        return Ok(WHOLE.to_owned());
                    }
                    Looked::Whole | Looked::BeyondRepair => {
                        return Err(Exit::Corrupt(refused.to_owned()));
                    }
                },
            };
            if told.is_empty() {
                journal.repairs(held.term());
                journal.error("log_damaged", &held.damage().to_string());
            }
            let others = self.others(&held);
            if others.is_empty() && held.lack() != Lack::Nothing {
                return Err(not_repaired(
                    refused,
                    "no other node is known that may have the lost entries",
                ));
            }
            let Contacted { mut sources, mut reasons, has_answer } =
                contact(&others, &held, &self.access);
            match held.attempt(&mut sources, &mut reasons).map_err(exit_of)? {
                Attempt::Done(done) => {
                    let text = describe(&done);
                    journal.info("log_repaired", &text);
                    return Ok(text);
                }
                Attempt::Waits(left) => repair = left,
            }
            if let Some(held) = &repair
                && held.yield_if_forked(&mut sources).map_err(exit_of)?
            {
                return Ok(FORKED.to_owned());
            }
            let reason = reasons.join("; ");
            if has_answer {
                heard_at = Instant::now();
            } else if heard_at.elapsed() >= GIVE_UP_AFTER {
                return Err(not_repaired(refused, &reason));
            }
            if reason != told {
                journal.info("repair_waits", &reason);
                told = reason;
            }
            if (self.is_stop_requested)() {
                return Err(Exit::Clean);
            }
            thread::sleep(PAUSE);
        }
    }

    fn look(&self) -> Result<Looked<RealDisk>, Exit> {
        let machine = self.machine.clone();
        // A load would clear a program's machine, which may resume after the repair.
        let sink = move || match machine.instance() {
            None => Loading::sink(&machine),
            Some(_) => Loading::sink_without_memory(),
        };
        Repair::look(RealDisk, &self.directory, &self.options, sink).map_err(exit_of)
    }

    /// The addresses at which other members may be reached.
    fn others(&self, repair: &Repair<RealDisk>) -> BTreeSet<String> {
        let of_file = self.config.nodes.iter().filter(|node| node.id != self.node.id);
        let mut others: BTreeSet<String> = of_file.map(|node| node.address().to_string()).collect();
        let members =
            repair.configuration().map(|configuration| configuration.members()).unwrap_or_default();
        let members = members.iter().filter(|member| member.id != self.node.id);
        others.extend(members.map(|member| member.address.clone()));
        others
    }
}

/// The result of connecting to the other nodes.
#[derive(Default)]
struct Contacted {
    sources: Vec<RepairSource>,
    /// Why the remaining nodes can't help.
    reasons: Vec<String>,
    /// Whether any node has answered, even if it refused.
    has_answer: bool,
}

fn contact(addresses: &BTreeSet<String>, repair: &Repair<RealDisk>, access: &Access) -> Contacted {
    let mut contacted = Contacted::default();
    for address in addresses {
        let connected = connect(address, repair, access);
        contacted.has_answer |= connected.is_ok();
        match connected.flatten() {
            Ok(source) => contacted.sources.push(source),
            Err(why) => contacted.reasons.push(format!("{address}: {why}")),
        }
    }
    contacted
}

/// Connects to the node at `address`, which must hold the same history, in the same epoch.
///
/// # Errors
///
/// The outer error: the node can't be reached, or isn't in this cluster. The inner one: it
/// refuses the connection.
fn connect(
    address: &str,
    repair: &Repair<RealDisk>,
    access: &Access,
) -> Result<Result<RepairSource, String>, String> {
    let endpoint = Endpoint::parse(address).map_err(|error| error.to_string())?;
    let client = |timeout| {
        let options = Options::new(vec![endpoint.clone()]);
        let options = Options { fixed: true, patient: false, timeout, ..options };
        Client::with(options.with(access))
    };
    let status = match client(CONNECT).status() {
        Ok(status) => status,
        Err(Failure::Refused(refused))
            if matches!(refused.reason, Reason::Door { .. } | Reason::Node { .. }) =>
        {
            return Ok(Err(refused.to_string()));
        }
        Err(failure) => return Err(reason(failure)),
    };
    let (cluster, epoch) = repair.cluster();
    let known = repair.configuration().cloned().unwrap_or_default();
    if (status.cluster, status.epoch) != (Some(cluster), epoch)
        || !shares_members(repair.member(), &known, &status.configuration)
    {
        return Err("it isn't in the same cluster and epoch".to_owned());
    }
    Ok(Ok(RepairSource::new(address.to_owned(), client(REPLY))))
}

fn describe(done: &Repaired) -> String {
    let Repaired { segment, kept, fetched } = done;
    let kept = match kept {
        Some(kept) => format!("; the damaged file is kept as log/{kept}"),
        None => String::new(),
    };
    let fetched = counted(*fetched, "entry", "entries");
    format!("log/{segment} was rewritten, with {fetched} from other nodes{kept}")
}

fn not_repaired(refused: &str, why: &str) -> Exit {
    Exit::Corrupt(format!("{refused}. It couldn't be repaired: {why}"))
}
