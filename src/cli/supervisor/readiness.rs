//! Polls the local nodes until the cluster is ready to serve requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use log::Level;
use raft_client::{Client, ClientAuth, ClientAuthFiles, ClientSetup, Endpoint, Options};
use raft_model::NodeId;
use raft_ops::config::{Config, LoadedConfig, NodeConfig, describe_unlisted_members};
use raft_ops::daemon::LineQueue;
use raft_wire::StatusReply;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// When to report that there is no leader yet.
const NO_LEADER_REPORT_DELAY: Duration = Duration::from_secs(5);

/// The result of a readiness probe.
pub(super) enum Readiness {
    /// All nodes follow the same leader, and a read succeeded.
    Ready {
        /// The number of nodes running on this host.
        node_count: usize,
        /// The label of the leader.
        leader: String,
        /// A warning about members that the configuration doesn't list.
        unlisted_members: Option<String>,
    },
    /// There has been no leader for a while, for this reason.
    NoLeader(String),
}

/// Polls a cluster on a background thread. Starting a new probe cancels the previous one.
pub(super) struct ReadinessProbe {
    /// The generation of the latest probe: the number of probes started so far.
    latest_generation: Arc<AtomicU64>,
    auth: ClientAuth,
}

impl ReadinessProbe {
    /// Creates a probe that connects to the nodes as `raft-ctl` would.
    pub(super) fn new(loaded: &LoadedConfig, output: &LineQueue) -> ReadinessProbe {
        let auth = ClientAuthFiles::default().load(Some(loaded.tls())).unwrap_or_else(|error| {
            // This is only a warning, since the nodes don't need client credentials.
            let warning = format!("warning: {error}; the cluster's readiness won't be reported\n");
            output.print_with_level(Level::Warn, &warning);
            ClientAuth::new()
        });
        let auth = auth.cluster_id(loaded.config.cluster.cluster_id);
        ReadinessProbe { latest_generation: Arc::default(), auth }
    }

    /// Starts polling `nodes` until they all follow one leader that serves reads. `report` receives
    /// this probe's generation and each result, and returns whether to continue. Advice starts its
    /// commands with `raft_ctl`.
    pub(super) fn start(
        &self,
        config: &Config,
        raft_ctl: String,
        nodes: Vec<NodeConfig>,
        report: impl Fn(u64, Readiness) -> bool + Send + 'static,
    ) {
        let (latest, config) = (Arc::clone(&self.latest_generation), config.clone());
        let auth = self.auth.clone();
        let generation = latest.fetch_add(1, Ordering::Relaxed) + 1;
        let is_latest = move || latest.load(Ordering::Relaxed) == generation;
        let poll = move || {
            poll_until_ready(&config, &raft_ctl, &auth, &nodes, is_latest, |readiness| {
                report(generation, readiness)
            })
        };
        // If the thread can't be spawned, nothing is reported, but the nodes still run.
        let _ = thread::Builder::new().name("readiness".to_owned()).spawn(poll);
    }

    pub(super) fn is_latest(&self, generation: u64) -> bool {
        self.latest_generation.load(Ordering::Relaxed) == generation
    }
}

fn poll_until_ready(
    config: &Config,
    raft_ctl: &str,
    auth: &ClientAuth,
    nodes: &[NodeConfig],
    is_latest: impl Fn() -> bool,
    report: impl Fn(Readiness) -> bool,
) {
    let options = Options { timeout: REQUEST_TIMEOUT, ..Options::from_config(config) };
    let is_local = |endpoint: &&Endpoint| nodes.iter().any(|node| endpoint.node == Some(node.id));
    let client_for_node = |endpoint: &Endpoint| {
        let endpoints = vec![endpoint.clone()];
        let node_options = Options { endpoints, fixed: true, patient: false, ..options.clone() };
        Client::from_setup(node_options.with_auth(auth))
    };
    let mut clients: Vec<Client> =
        options.endpoints.iter().filter(is_local).map(client_for_node).collect();
    let (started_at, mut has_reported_no_leader) = (Instant::now(), false);
    while is_latest() {
        let replies = fetch_statuses(&mut clients);
        // The nodes may still report a leader that has just died. Only a leader with a majority can
        // serve a linearizable read, so do a read and then query the nodes again.
        if common_leader(&replies).is_some()
            && can_serve_reads(options.clone().with_auth(auth))
            && let Some(leader) = common_leader(&fetch_statuses(&mut clients))
        {
            let label = config.node_by_id(leader).map(|node| node.label.clone());
            let leader = label.unwrap_or_else(|| format!("node {leader}"));
            let unlisted_members = unlisted_members(config, &replies, raft_ctl);
            report(Readiness::Ready { node_count: nodes.len(), leader, unlisted_members });
            return;
        }
        if !has_reported_no_leader && started_at.elapsed() >= NO_LEADER_REPORT_DELAY {
            has_reported_no_leader = true;
            if !report(Readiness::NoLeader(no_leader_reason(config, &replies, raft_ctl))) {
                return;
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Whether the leader serves a linearizable read. The read used here needs no permission.
fn can_serve_reads(setup: ClientSetup) -> bool {
    Client::from_setup(setup).known_users(&[]).is_ok()
}

fn fetch_statuses(clients: &mut [Client]) -> Vec<Option<Box<StatusReply>>> {
    clients.iter_mut().map(|client| client.status().ok()).collect()
}

/// The leader that all of the nodes follow.
fn common_leader(replies: &[Option<Box<StatusReply>>]) -> Option<NodeId> {
    let mut leaders = replies.iter().map(|reply| reply.as_ref()?.leader);
    let first = leaders.next()??;
    leaders.all(|leader| leader == Some(first)).then_some(first)
}

fn unlisted_members(
    config: &Config,
    replies: &[Option<Box<StatusReply>>],
    raft_ctl: &str,
) -> Option<String> {
    let newest = replies.iter().flatten().max_by_key(|status| status.configuration_index)?;
    describe_unlisted_members(config, newest.configuration.members(), raft_ctl)
}

/// Explains why there is no leader, based on the nodes' status replies.
fn no_leader_reason(
    config: &Config,
    replies: &[Option<Box<StatusReply>>],
    raft_ctl: &str,
) -> String {
    let statuses: Vec<&StatusReply> = replies.iter().flatten().map(|reply| &**reply).collect();
    let mut text = format!("{} of {} nodes respond", statuses.len(), config.nodes.len());
    let waiting = statuses.iter().find_map(|reply| Some((reply, reply.waits_for.first()?)));
    if let Some((reply, missing)) = waiting {
        text += &format!(
            "; {} waits for node {} at {}: {}",
            reply.label, missing.id, missing.address, missing.why
        );
    } else if statuses.len() <= config.nodes.len() / 2 {
        text += ", and a majority is needed to elect a leader";
    }
    text.extend(unlisted_members(config, replies, raft_ctl).map(|warning| format!("; {warning}")));
    text
}
