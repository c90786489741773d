//! Queries the status of all nodes concurrently, and derives the leader, quorum and replication lag
//! from the responses.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::tls::Certificate;
use raft_client::{Client, ClientError, Endpoint, NodeInfo, Options, query_each_node};
use raft_model::events::HealthCode;
use raft_model::{Index, LogTime, MemberInfo, NodeId};
use raft_ops::config::describe_unlisted_members;
use raft_ops::metrics::quorum;
use raft_wire::{PeerReport, StatusReply, StatusRole};

use super::exclusion::ExclusionReason;
use crate::codes::ErrorCode;
use crate::context::Context;
use crate::diagnose::{self, short_reason, unreachable_hint};
use crate::error::CliError;
use crate::output;
use crate::parallel::parallel_map;

/// The timeout of a status request, unless `--timeout` is given.
const DEFAULT_STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How often to poll the nodes while waiting for a leader.
pub const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After this delay, a polling command prints what it is waiting for.
const WAIT_MESSAGE_DELAY: Duration = Duration::from_secs(1);

/// The timeout of each status request while polling.
pub const STATUS_POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// For this long after an election or its own start, a node may still be making contact.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// The status of all known nodes, sorted by node id.
pub struct ClusterStatus {
    pub nodes: Vec<QueriedNode>,
    /// The node that `--node` has selected.
    pub selected: Option<NodeId>,
}

/// A node and the result of querying its status.
pub struct QueriedNode {
    pub endpoint: Endpoint,
    /// The node's status, or the error of the request.
    pub response: Result<Box<StatusReply>, ClientError>,
    /// The node's certificate, if it responded over TLS.
    pub certificate: Option<Certificate>,
    /// What the node reported in the handshake.
    pub info: NodeInfo,
    /// Set if the node responded, but has lost its data or belongs to another cluster. Such a node
    /// counts as down.
    pub exclusion: Option<ExclusionReason>,
}

/// A leader that is in contact with a follower, but that `raft-ctl` can't connect to.
pub struct UnreachableLeader<'a> {
    pub node: &'a QueriedNode,
    follower: &'a StatusReply,
}

impl UnreachableLeader<'_> {
    pub fn message(&self) -> String {
        format!(
            "{} leads, but can't be reached from here at {}: {}",
            self.node.name(),
            self.node.endpoint.address,
            self.node.down_reason().unwrap_or_default()
        )
    }

    fn to_error(&self) -> CliError {
        let format_last_contact = |elapsed| {
            format!(
                "node {} heard from it {} ago",
                self.follower.node.id,
                output::format_duration(elapsed)
            )
        };
        let hint = format!(
            "give --endpoints an address of each node that works from here, or run raft-ctl in the \
             cluster's network; {}; nothing was written",
            raft_client::UNREACHABLE_LEADER_ADVICE
        );
        CliError::new(ErrorCode::NoLeader, self.message())
            .details(self.follower.heard_ago.map(format_last_contact))
            .hint(hint)
    }
}

/// Queries the nodes, and returns an error if they follow a leader that is unreachable from this
/// host.
pub(crate) fn unreachable_leader_error(context: &Context, timeout: Duration) -> Option<CliError> {
    ClusterStatus::query_with_timeout(context, timeout)
        .unreachable_leader()
        .map(|leader| leader.to_error())
}

impl QueriedNode {
    /// The node's status, unless it is down.
    pub fn status(&self) -> Option<&StatusReply> {
        self.response.as_deref().ok().filter(|_| self.exclusion.is_none())
    }

    pub fn id(&self) -> Option<NodeId> {
        self.response.as_ref().map_or(self.endpoint.node, |status| Some(status.node.id))
    }

    pub fn raw_id(&self) -> Option<u16> {
        self.id().map(NodeId::number)
    }

    /// Returns a name such as `node 3`, or the address if the id is unknown.
    pub fn name(&self) -> String {
        self.id().map_or_else(|| self.endpoint.address.to_string(), |id| format!("node {id}"))
    }

    pub fn label(&self) -> Option<&str> {
        let reported = self.response.as_ref().ok().map(|status| status.label.as_str());
        reported.filter(|label| !label.is_empty()).or(self.endpoint.label.as_deref())
    }

    pub fn client(&self, context: &Context) -> Client {
        context.direct_client(&self.endpoint, context.timeout_or(DEFAULT_STATUS_TIMEOUT))
    }

    /// Why the node counts as down, if it does.
    pub fn down_reason(&self) -> Option<String> {
        match &self.response {
            Err(error) => Some(short_reason(error)),
            Ok(_) => Some(self.exclusion.as_ref()?.describe().to_owned()),
        }
    }
}

impl ClusterStatus {
    /// Queries all configured endpoints and, unless `--node` is given, the other members that they
    /// report.
    pub fn query(context: &Context) -> ClusterStatus {
        ClusterStatus::query_with_timeout(context, context.timeout_or(DEFAULT_STATUS_TIMEOUT))
    }

    /// Like `query`, but fails if no node responds.
    pub fn query_reachable(context: &Context) -> Result<ClusterStatus, CliError> {
        let cluster = ClusterStatus::query(context);
        cluster.require_reachable()?;
        Ok(cluster)
    }

    /// Like `query`, but also queries the other members if `--node` is given. A verdict on the
    /// whole cluster needs them all.
    pub fn query_all(context: &Context) -> ClusterStatus {
        ClusterStatus::query_all_with_timeout(context, context.timeout_or(DEFAULT_STATUS_TIMEOUT))
    }

    /// Like `query_all`, with an explicit timeout for each status request.
    pub fn query_all_with_timeout(context: &Context, timeout: Duration) -> ClusterStatus {
        let discovers_members = true;
        ClusterStatus::query_nodes(context, timeout, discovers_members)
    }

    /// Like `query_all`, but fails if no node responds. Gives the nodes a moment to show that they
    /// are in sync, if one has only just started or been elected.
    pub fn query_settled(context: &Context) -> Result<ClusterStatus, CliError> {
        let deadline = Instant::now() + SETTLING_TIME.min(context.timeout());
        loop {
            let cluster = ClusterStatus::query_all(context);
            cluster.require_reachable()?;
            if !cluster.is_settling() || Instant::now() >= deadline {
                return Ok(cluster);
            }
            thread::sleep(LEADER_POLL_INTERVAL);
        }
    }

    fn is_settling(&self) -> bool {
        let is_up = |id| self.live_statuses().any(|status| status.node.id == id);
        let mut reasons = self.live_statuses().flat_map(|status| &status.reasons);
        self.live_statuses().any(|status| status.role_for < SETTLING_TIME)
            && reasons.any(|reason| {
                reason.has_any_code(&[HealthCode::OutOfSync, HealthCode::LinkDown])
                    && reason.node.is_some_and(is_up)
            })
    }

    /// Returns the leader's status. Waits for a leader until the command's timeout.
    pub fn wait_for_leader(context: &Context) -> Result<StatusReply, CliError> {
        // With `--node`, only that node is queried. If it follows another node, waiting is
        // pointless.
        let followed_leader = |cluster: &ClusterStatus| {
            if context.fixed_endpoints {
                cluster.live_statuses().find_map(|status| status.leader)
            } else {
                None
            }
        };
        let mut any_responded = false;
        let cluster = ClusterStatus::poll_until(context, |cluster| {
            any_responded |= cluster.live_statuses().next().is_some();
            cluster.leader().is_some() || followed_leader(cluster).is_some()
        });
        if let Some(leader) = cluster.leader() {
            return Ok(leader.clone());
        }
        if let Some(leader) = followed_leader(&cluster) {
            let node = context.global.node.as_deref().unwrap_or_default();
            let message = format!("node {node} isn't the leader: node {leader} is");
            return Err(CliError::new(ErrorCode::NotLeader, message)
                .hint("leave out --node to use the leader; nothing was written"));
        }
        // The timeout of the last attempt may have been too short for a response.
        if !any_responded {
            cluster.require_reachable()?;
        }
        Err(diagnose::no_leader_error(context))
    }

    /// Polls the nodes until `is_done` returns `true` or `--timeout` expires. Returns the last
    /// result.
    pub fn poll_until(
        context: &Context,
        mut is_done: impl FnMut(&ClusterStatus) -> bool,
    ) -> ClusterStatus {
        let start = Instant::now();
        let remaining = || context.timeout().saturating_sub(start.elapsed());
        loop {
            let cluster = ClusterStatus::query_with_timeout(
                context,
                remaining().clamp(LEADER_POLL_INTERVAL, STATUS_POLL_TIMEOUT),
            );
            if start.elapsed() >= WAIT_MESSAGE_DELAY && cluster.leader().is_none() {
                let endpoints: Vec<_> =
                    cluster.nodes.iter().map(|node| node.endpoint.to_string()).collect();
                log::info!("no leader yet; asking {}", endpoints.join(", "));
            }
            if is_done(&cluster) || remaining() <= LEADER_POLL_INTERVAL {
                return cluster;
            }
            thread::sleep(LEADER_POLL_INTERVAL);
        }
    }

    /// Like `query`, with an explicit timeout for each status request.
    pub fn query_with_timeout(context: &Context, timeout: Duration) -> ClusterStatus {
        ClusterStatus::query_nodes(context, timeout, !context.fixed_endpoints)
    }

    fn query_nodes(context: &Context, timeout: Duration, discovers_members: bool) -> ClusterStatus {
        let options = Options { timeout, ..context.client_options() };
        let mut nodes = query_endpoints(&options, context);
        let selected = nodes.first().filter(|_| context.fixed_endpoints).and_then(QueriedNode::id);
        if discovers_members {
            let discovered = unqueried_members(&nodes);
            if !discovered.is_empty() {
                // If a node didn't respond at its old address, replace that result with the new
                // attempt.
                nodes.retain(|node| !discovered.iter().any(|endpoint| node.id() == endpoint.node));
                nodes.extend(query_endpoints(
                    &Options { endpoints: discovered, ..options },
                    context,
                ));
            }
        }
        nodes.sort_by_key(QueriedNode::id);
        let mut cluster = ClusterStatus { nodes, selected };
        cluster.mark_excluded_nodes();
        cluster
    }

    /// Sends a request to all live nodes concurrently. The results are in the order of `nodes`,
    /// with `None` for nodes that are down.
    pub fn request_each<T: Send>(
        &self,
        context: &Context,
        send: impl Fn(&mut Client) -> Result<T, ClientError> + Sync,
    ) -> Vec<Option<Result<T, ClientError>>> {
        parallel_map(&self.nodes, |node| node.status().map(|_| send(&mut node.client(context))))
    }

    /// The nodes that `status` and `metrics` list: all, or the one that `--node` has selected.
    pub fn listed_nodes(&self) -> impl Iterator<Item = &QueriedNode> {
        self.nodes.iter().filter(|node| self.selected.is_none() || node.id() == self.selected)
    }

    pub fn live_statuses(&self) -> impl Iterator<Item = &StatusReply> {
        self.nodes.iter().filter_map(QueriedNode::status)
    }

    /// The leader: if several nodes claim to lead, the one with the highest term.
    pub fn leader(&self) -> Option<&StatusReply> {
        self.live_statuses()
            .filter(|status| status.role == StatusRole::Leader)
            .max_by_key(|status| status.term)
    }

    /// The leader, if the reachable nodes follow one that is unreachable from this host.
    pub fn unreachable_leader(&self) -> Option<UnreachableLeader<'_>> {
        let follower = self
            .live_statuses()
            .filter(|status| status.leader.is_some())
            .max_by_key(|status| status.term)?;
        let node = self.nodes.iter().find(|node| node.id() == follower.leader)?;
        let error = node.response.as_ref().err()?;
        let result = &error.attempts().last()?.result;
        // Only a failed or rejected connection counts. A hung leader still accepts connections, and
        // is about to be replaced.
        result.is_connect_failure().then_some(UnreachableLeader { node, follower })
    }

    /// The status with the most recent membership: the leader's, if there is a leader.
    pub fn most_up_to_date(&self) -> Option<&StatusReply> {
        self.leader().or_else(|| {
            self.live_statuses().max_by_key(|status| (status.configuration_index, status.term))
        })
    }

    pub fn members(&self) -> &[MemberInfo] {
        self.most_up_to_date().map_or(&[], |status| status.configuration.members())
    }

    /// Says what to do about members that the configuration file doesn't list, if there are any.
    pub fn describe_unlisted_members(&self, context: &Context) -> Option<String> {
        describe_unlisted_members(
            context.config.as_ref()?,
            self.members(),
            &context.command_prefix(),
        )
    }

    /// Whether the node is a member, as far as the leader knows. Without a leader, any node may be.
    pub fn may_be_member(&self, id: Option<NodeId>) -> bool {
        let (Some(id), Some(leader)) = (id, self.leader()) else { return true };
        leader.configuration.members().iter().any(|member| member.id == id)
    }

    /// Whether a node that doesn't respond is only listed in the configuration file: it was removed,
    /// or never added.
    pub fn is_absent_non_member(&self, node: &QueriedNode) -> bool {
        node.response.is_err() && !self.may_be_member(node.id())
    }

    /// What the leader knows about a node.
    pub fn peer_report(&self, id: Option<NodeId>) -> Option<&PeerReport> {
        self.leader()?.peers.iter().find(|peer| Some(peer.member.id) == id)
    }

    /// Whether a node is a member that keeps up with the leader. `None` without a leader.
    pub fn is_in_sync(&self, node: &QueriedNode) -> Option<bool> {
        let leader = self.leader()?;
        Some(node.status().is_some_and(|status| {
            leader.configuration.member(status.node).is_some()
                && quorum::is_in_sync(leader, status.node)
        }))
    }

    /// How many more voters may fail before writes stop.
    pub fn tolerated_failures(&self) -> u64 {
        let is_up = |member| self.live_statuses().any(|status| status.node == member);
        self.leader().and_then(|leader| quorum::tolerated_failures(leader, is_up)).unwrap_or(0)
    }

    /// Returns all voters of the configuration, and the subset that is up.
    pub fn voters(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let members = self.members();
        let voting = members.iter().filter(|member| member.standing.votes());
        let mut voters: BTreeSet<NodeId> = voting.clone().map(|member| member.id).collect();
        if voters.is_empty() {
            voters = self.nodes.iter().filter_map(QueriedNode::id).collect();
        }
        // While a member is being replaced, its successor has the same id, but no vote yet.
        let is_voter = |status: &&StatusReply| {
            members.is_empty() || voting.clone().any(|voter| voter.identity() == Some(status.node))
        };
        let live_voters =
            self.live_statuses().filter(is_voter).map(|status| status.node.id).collect();
        (voters, live_voters)
    }

    /// Whether a quorum of the voters follows the leader.
    pub fn has_quorum(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let (voters, _) = self.voters();
        let follows_leader = |status: &&StatusReply| {
            status.term == leader.term
                && status.leader == Some(leader.node.id)
                && voters.contains(&status.node.id)
        };
        self.live_statuses().filter(follows_leader).count() > voters.len() / 2
    }

    /// The highest index that any node knows as committed.
    pub fn commit_index(&self) -> Option<Index> {
        self.live_statuses().map(|status| status.commit).max()
    }

    /// How far a node lags: the number of committed entries that it isn't known to have stored
    /// or hasn't applied yet, and how much older its state is than the newest one.
    pub fn lag(&self, status: &StatusReply) -> (u64, Duration) {
        let commit = self.commit_index().unwrap_or_default();
        // A follower learns of a commit only with the next heartbeat. The leader knows sooner what
        // the follower holds.
        let matched =
            self.peer_report(Some(status.node.id)).map_or(Index::ZERO, |peer| peer.matched);
        // A node with a full disk still applies entries, from memory.
        let stored = matched.max(status.applied.max(status.commit).min(status.durable));
        let missing_entries = commit.0.saturating_sub(stored.0);
        let unapplied_entries = status.commit.0.saturating_sub(status.applied.0);
        let lag_entries = missing_entries.max(unapplied_entries);
        let newest_time =
            self.live_statuses().map(|status| status.applied_time).max().unwrap_or(LogTime(0));
        // For a node that hasn't applied anything yet, there is no time to compare.
        let lag_nanos = match (lag_entries, status.applied_time) {
            (0, _) | (_, LogTime(0)) => 0,
            (_, applied) => newest_time.0.saturating_sub(applied.0),
        };
        (lag_entries, Duration::from_nanos(lag_nanos))
    }

    /// Fails if no node responded.
    pub fn require_reachable(&self) -> Result<(), CliError> {
        if self.nodes.iter().any(|node| node.response.is_ok()) {
            return Ok(());
        }
        let format_node = |node: &QueriedNode| {
            format!("{}  {}", node.endpoint, node.down_reason().unwrap_or_default())
        };
        let message = match self.nodes.len() {
            1 => "the node doesn't respond".to_owned(),
            count => format!("none of {count} nodes responds"),
        };
        Err(CliError::new(ErrorCode::CannotConnect, message)
            .details(self.nodes.iter().map(format_node))
            .hint(unreachable_hint(
                self.nodes.iter().filter_map(|node| node.response.as_ref().err()),
            )))
    }
}

fn query_endpoints(options: &Options, context: &Context) -> Vec<QueriedNode> {
    let query = |client: &mut Client| {
        (client.status(), client.node_certificate().cloned(), client.node_info())
    };
    let to_queried_node = |(endpoint, (response, certificate, info))| QueriedNode {
        endpoint,
        response,
        certificate,
        info,
        exclusion: None,
    };
    query_each_node(options, &context.auth, query).into_iter().map(to_queried_node).collect()
}

/// Returns the reported members that haven't been queried at their current address. The
/// configuration file may have an outdated address.
fn unqueried_members(nodes: &[QueriedNode]) -> Vec<Endpoint> {
    let recency =
        |status: &&StatusReply| (status.role == StatusRole::Leader, status.configuration_index);
    let newest = nodes.iter().filter_map(QueriedNode::status).max_by_key(recency);
    let Some(newest) = newest else { return Vec::new() };
    let mut unqueried: Vec<Endpoint> = Vec::new();
    for member in newest.configuration.members() {
        let queried = nodes.iter().find(|node| node.id() == Some(member.id));
        if queried.is_some_and(|node| node.response.is_ok()) {
            continue;
        }
        let Ok(endpoint) = Endpoint::parse(&member.address) else { continue };
        let mut known_endpoints = unqueried.iter().chain(nodes.iter().map(|node| &node.endpoint));
        let is_known_address = known_endpoints.any(|known| known.address == endpoint.address);
        if !is_known_address {
            let label = queried.and_then(|node| node.endpoint.label.clone());
            unqueried.push(Endpoint { node: Some(member.id), label, ..endpoint });
        }
    }
    unqueried
}
