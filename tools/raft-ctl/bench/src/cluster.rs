//! Discovers the nodes and settings of the cluster under test.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Instant;

use raft_client::{Client, ClientAuth, Endpoint, Options, resolve, survey_with};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_ctl_core::load_report::parse_field;
use raft_model::{LogTime, NodeId};
use raft_wire::Consistency;
use serde::Serialize;

use super::counters::CounterSample;
use super::observer::{ClusterObserver, ClusterView, ObservedNode, STATUS_TIMEOUT};
use super::plan::{BenchPlan, KEY_PREFIX, RoutingPolicy};

/// The cluster under test.
pub(super) struct TargetCluster {
    pub(super) observer: ClusterObserver,
    /// The number of user-supplied endpoints. They come first in the observer's node list.
    seed_count: usize,
    pub(super) voter_count: Option<usize>,
    /// The storage class of the log.
    pub(super) storage: Option<&'static str>,
    /// Whether any node is a debug build. `None` if no node reports this.
    pub(super) is_debug_build: Option<bool>,
    /// Whether the leader can hold a lease. `None` if it doesn't report this.
    pub(super) lease_reads: Option<bool>,
    pub(super) identity: Option<ClusterIdentity>,
    /// How much more data the fullest node takes. `None` if no node reports this.
    pub(super) free_data_bytes: Option<u64>,
    /// Whether permissions are enabled. `None` if the node doesn't say.
    pub(super) has_permissions: Option<bool>,
    /// The user that the benchmark has authenticated as.
    pub(super) user: Option<String>,
    pub(super) auth: ClientAuth,
}

/// Which cluster was measured, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ClusterIdentity {
    name: String,
    id: Option<String>,
    feature_level: u32,
    /// The leader before the first run.
    leader: Option<u16>,
    /// The versions of the nodes that responded.
    versions: BTreeSet<String>,
    members: Vec<MemberAddress>,
}

#[derive(Clone, Debug, Serialize)]
struct MemberAddress {
    node: u16,
    address: String,
}

impl ClusterIdentity {
    fn from_view(view: &ClusterView) -> Option<ClusterIdentity> {
        let statuses = view.nodes.iter().filter_map(|node| node.status.as_deref());
        let status = view.leader().or(statuses.clone().next())?;
        let members = status.configuration.members().iter();
        Some(ClusterIdentity {
            name: status.cluster_name.clone(),
            id: status.cluster.map(|id| id.to_string()),
            feature_level: status.feature_level,
            leader: status.leader.map(NodeId::number),
            versions: statuses.map(|status| status.version.clone()).collect(),
            members: Vec::from_iter(members.map(|member| MemberAddress {
                node: member.id.number(),
                address: member.address.to_string(),
            })),
        })
    }
}

impl TargetCluster {
    /// Discovers the members and the leader. Fails if the cluster can't serve the workload at all.
    pub(super) fn discover(plan: &BenchPlan, context: &Context) -> Result<TargetCluster, CliError> {
        // Probe with a read that uses the same options as the workload, and so hits the same
        // errors.
        let consistency =
            if plan.has_writes() { Consistency::Linearizable } else { plan.consistency };
        read_log_time(consistency, context)?;
        let mut nodes = query_statuses(context.endpoints.clone(), context);
        let seed_count = nodes.len();
        // Writes follow the leader even with --node.
        if !context.fixed_endpoints || plan.routing() == RoutingPolicy::Leader {
            nodes.extend(query_statuses(unlisted_members(&nodes), context));
        }
        let observer = ClusterObserver::start(nodes, context)
            .map_err(|error| CliError::local_io("can't observe the nodes", error))?;
        let counters = CounterSample::take(&observer, context);
        let view = observer.view();
        let voter_ids: Vec<NodeId> = view.voter_liveness.keys().copied().collect();
        let voter_count = view.leader().map(|_| voter_ids.len());
        let storage = view.leader().map(|leader| leader.storage.name());
        let lease_reads = view
            .leader()
            .and_then(|leader| supports_lease_reads(leader.node.id, &voter_ids, &counters));
        let identity = ClusterIdentity::from_view(&view);
        let free_data_bytes =
            counters.nodes.values().filter_map(|node| parse_field(node, "free_data_bytes")).min();
        drop(view);
        let is_debug_build =
            counters.nodes.keys().filter_map(|id| counters.flag(*id, "debug_build")).max();
        let options = Options {
            consistency: Consistency::Stale,
            ..context.direct_options(context.endpoints.clone(), STATUS_TIMEOUT)
        };
        let users = Client::from_setup(options.with_auth(&context.auth)).known_users(&[]).ok();
        let auth = context.auth.clone();
        Ok(TargetCluster {
            observer,
            seed_count,
            voter_count,
            storage,
            is_debug_build,
            lease_reads,
            identity,
            free_data_bytes,
            has_permissions: users.as_ref().map(|users| users.answer.is_enabled),
            user: users.and_then(|users| users.answer.client),
            auth,
        })
    }

    /// Returns `context` extended with all reachable members, since the user-supplied endpoints may
    /// fail during the run.
    pub(super) fn context_with_all_members(&self, context: &Context) -> Context {
        let mut extended = context.clone();
        if !context.fixed_endpoints {
            let view = self.observer.view();
            let discovered =
                view.nodes[self.seed_count..].iter().filter(|node| node.status.is_some());
            extended.endpoints.extend(discovered.map(|node| node.endpoint.clone()));
        }
        extended
    }

    /// The user-supplied endpoints that respond, or all of them if none does.
    pub(super) fn reachable_endpoints(&self) -> Vec<Endpoint> {
        let view = self.observer.view();
        let seeds = &view.nodes[..self.seed_count];
        let all_unreachable = seeds.iter().all(|node| node.status.is_none());
        let usable = seeds.iter().filter(|node| all_unreachable || node.status.is_some());
        usable.map(|node| node.endpoint.clone()).collect()
    }

    /// Whether all nodes run on this host. A tunnel makes a remote node's endpoint look local, so
    /// the address that the node advertises counts too.
    pub(super) fn is_on_this_host(&self) -> bool {
        let mut endpoints = Vec::new();
        for node in &self.observer.view().nodes {
            endpoints.push(node.endpoint.clone());
            let advertised = node.status.as_ref().map(|status| Endpoint::parse(&status.address));
            endpoints.extend(advertised.and_then(Result::ok));
        }
        endpoints.iter().all(is_local)
    }
}

/// Whether the endpoint's address is one of this host's, that is, whether it can be bound here.
fn is_local(endpoint: &Endpoint) -> bool {
    let addresses = resolve(&endpoint.address, Instant::now() + STATUS_TIMEOUT).unwrap_or_default();
    addresses.iter().any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
}

/// Reads a key, and returns the log time of the response.
pub(super) fn read_log_time(
    consistency: Consistency,
    context: &Context,
) -> Result<LogTime, CliError> {
    let options = Options { consistency, ..context.client_options() };
    let response = Client::from_setup(options.with_auth(&context.auth)).get(&[KEY_PREFIX]);
    response
        .map(|response| response.log_time)
        .map_err(|error| diagnose::to_cli_error(&error, context))
}

fn query_statuses(endpoints: Vec<Endpoint>, context: &Context) -> Vec<ObservedNode> {
    let responses = survey_with(&context.direct_options(endpoints, STATUS_TIMEOUT), &context.auth);
    responses
        .into_iter()
        .map(|(endpoint, response)| ObservedNode::new(endpoint, response.ok()))
        .collect()
}

/// Returns the members of the newest configuration that are not already in `nodes`.
fn unlisted_members(nodes: &[ObservedNode]) -> Vec<Endpoint> {
    let statuses = nodes.iter().filter_map(|node| node.status.as_deref());
    let newest = statuses.max_by_key(|status| status.configuration_index);
    let members = newest.into_iter().flat_map(|status| status.configuration.members());
    let endpoints = members.filter_map(|member| {
        let endpoint = Endpoint::parse(&member.address).ok()?;
        Some(Endpoint { node: Some(member.id), ..endpoint })
    });
    endpoints
        .filter(|candidate| nodes.iter().all(|node| node.endpoint.node != candidate.node))
        .collect()
}

/// A lease needs `LeaseReads` on the leader, and on a majority that grants it.
fn supports_lease_reads(
    leader: NodeId,
    voters: &[NodeId],
    counters: &CounterSample,
) -> Option<bool> {
    let may_grant = |id: &&NodeId| counters.flag(**id, "lease_reads").unwrap_or(true);
    let grant_count = voters.iter().filter(may_grant).count();
    Some(counters.flag(leader, "lease_reads")? && grant_count > voters.len() / 2)
}
