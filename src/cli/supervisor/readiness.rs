//! Asks the nodes until the cluster serves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use log::Level;
use raft_client::{Access, AccessFiles, Client, Endpoint, Options, Setup};
use raft_model::NodeId;
use raft_ops::config::{Config, Loaded, Node};
use raft_ops::daemon::Lines;
use raft_wire::StatusReply;

/// The pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(100);

/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(1);

/// When to report that there is no leader yet.
const NO_LEADER_REPORT_DELAY: Duration = Duration::from_secs(5);

/// What a watch reports.
pub(super) enum Readiness {
    /// The nodes follow one leader, and a read was answered.
    Serves {
        /// How many nodes run here.
        nodes: usize,
        /// The label of the leader.
        leader: String,
    },
    /// There has been no leader for a while, for this reason.
    Waits(String),
}

/// Watches a cluster. Only the latest watch counts.
pub(super) struct Watch {
    /// The number of the latest watch.
    latest: Arc<AtomicU64>,
    access: Access,
}

impl Watch {
    /// Makes a watch that connects to the nodes as `raft-ctl` would.
    pub(super) fn new(loaded: &Loaded, lines: &Lines) -> Watch {
        let access = AccessFiles::default().load(Some(loaded.tls())).unwrap_or_else(|error| {
            // The nodes don't need the files of clients.
            let warning = format!("warning: {error}; nobody will say when the cluster serves\n");
            lines.report(Level::Warn, &warning);
            Access::new()
        });
        let access = access.cluster_id(loaded.config.cluster.cluster_id);
        Watch { latest: Arc::default(), access }
    }

    /// Starts to ask `nodes` until all of them follow one leader that answers reads. `report` gets
    /// the number of this watch and what it has found, and returns whether to continue.
    pub(super) fn begin(
        &self,
        config: &Config,
        nodes: Vec<Node>,
        report: impl Fn(u64, Readiness) -> bool + Send + 'static,
    ) {
        let (latest, config) = (Arc::clone(&self.latest), config.clone());
        let access = self.access.clone();
        let number = latest.fetch_add(1, Ordering::Relaxed) + 1;
        let is_latest = move || latest.load(Ordering::Relaxed) == number;
        let ask = move || ask((&config, &access), &nodes, is_latest, |found| report(number, found));
        // Without a thread nothing is reported, but the nodes run all the same.
        let _ = thread::Builder::new().name("readiness".to_owned()).spawn(ask);
    }

    pub(super) fn is_latest(&self, number: u64) -> bool {
        self.latest.load(Ordering::Relaxed) == number
    }
}

fn ask(
    (config, access): (&Config, &Access),
    nodes: &[Node],
    is_wanted: impl Fn() -> bool,
    report: impl Fn(Readiness) -> bool,
) {
    let all = Options { timeout: TIMEOUT, ..Options::from_config(config) };
    let is_here = |endpoint: &&Endpoint| nodes.iter().any(|node| endpoint.node == Some(node.id));
    let only = |endpoint: &Endpoint| {
        let endpoints = vec![endpoint.clone()];
        let only = Options { endpoints, fixed: true, patient: false, ..all.clone() };
        Client::with(only.with(access))
    };
    let mut clients: Vec<Client> = all.endpoints.iter().filter(is_here).map(only).collect();
    let (begun, mut has_complained) = (Instant::now(), false);
    while is_wanted() {
        let replies = statuses(&mut clients);
        // The nodes may still name a leader that has just died. Only a leader that a majority
        // follows answers a linearizable read, so the nodes are asked again after one.
        if common_leader(&replies).is_some()
            && answers_reads(all.clone().with(access))
            && let Some(leader) = common_leader(&statuses(&mut clients))
        {
            let label = config.node_by_id(leader).map(|node| node.label.clone());
            let leader = label.unwrap_or_else(|| format!("node {leader}"));
            report(Readiness::Serves { nodes: nodes.len(), leader });
            return;
        }
        if !has_complained && begun.elapsed() >= NO_LEADER_REPORT_DELAY {
            has_complained = true;
            if !report(Readiness::Waits(reason(config, &replies))) {
                return;
            }
        }
        thread::sleep(PAUSE);
    }
}

/// Whether the leader confirms a read. This one needs no permission.
fn answers_reads(all: Setup) -> bool {
    Client::with(all).known_users(&[]).is_ok()
}

fn statuses(clients: &mut [Client]) -> Vec<Option<Box<StatusReply>>> {
    clients.iter_mut().map(|client| client.status().ok()).collect()
}

/// The leader that all of the nodes follow.
fn common_leader(replies: &[Option<Box<StatusReply>>]) -> Option<NodeId> {
    let mut leaders = replies.iter().map(|reply| reply.as_ref()?.leader);
    let first = leaders.next()??;
    leaders.all(|leader| leader == Some(first)).then_some(first)
}

/// Why there is no leader, as far as the nodes know.
fn reason(config: &Config, replies: &[Option<Box<StatusReply>>]) -> String {
    let answers: Vec<&StatusReply> = replies.iter().flatten().map(|reply| &**reply).collect();
    let mut text = format!("{} of {} nodes answer", answers.len(), config.nodes.len());
    let waits = answers.iter().find_map(|reply| Some((reply, reply.waits_for.first()?)));
    if let Some((reply, missing)) = waits {
        text += &format!(
            "; {} waits for node {} at {}: {}",
            reply.label, missing.id, missing.address, missing.why
        );
    } else if answers.len() <= config.nodes.len() / 2 {
        text += ", and a majority is needed to elect a leader";
    }
    text
}
