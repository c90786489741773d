//! Locates a network fault from what the nodes report about their *links*, the paths between two of
//! them, and finds a better leader. `health` and `explain` share this.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use raft_client::AttemptResult;
use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_model::NodeId;
use raft_model::events::HealthCode;
use raft_ops::daemon::format_nodes;
use raft_ops::metrics::quorum;
use raft_wire::StatusReply;

/// The codes with which a node reports that it has no connection to another.
const DISCONNECTED_CODES: &[HealthCode] = &[HealthCode::LinkDown, HealthCode::Rejected];

/// A node with one of these problems would be a bad leader, however good its links are.
const UNFIT_CODES: &[HealthCode] = &[
    HealthCode::ClientsFull,
    HealthCode::DataLost,
    HealthCode::MemoryFull,
    HealthCode::Replaying,
    HealthCode::Suspended,
    HealthCode::VolumeFull,
];

/// A node reports a missing connection only once an attempt has failed, which takes up to 2 s.
const MIN_UPTIME: Duration = Duration::from_secs(3);

/// When a host dies, its peers notice at different times. By default, all have within this time.
const DETECTION_TIME: Duration = Duration::from_secs(10);

/// The link between two nodes, the lower id first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Link(u16, u16);

impl Link {
    pub(super) fn new(first: u16, second: u16) -> Link {
        Link(first.min(second), first.max(second))
    }

    /// The other end, if `node` is one end.
    pub(super) fn peer_of(self, node: u16) -> Option<u16> {
        (node == self.0).then_some(self.1).or((node == self.1).then_some(self.0))
    }
}

/// Where packets are lost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LossSite {
    Host(u16),
    Link(Link),
}

impl LossSite {
    pub(super) fn explains(self, link: Link) -> bool {
        match self {
            LossSite::Host(node) => link.peer_of(node).is_some(),
            LossSite::Link(own) => own == link,
        }
    }

    pub(super) fn host(self) -> Option<u16> {
        match self {
            LossSite::Host(node) => Some(node),
            LossSite::Link(_) => None,
        }
    }
}

impl fmt::Display for LossSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LossSite::Host(node) => write!(f, "the host of node {node}"),
            LossSite::Link(Link(low, high)) => write!(f, "the link between nodes {low} and {high}"),
        }
    }
}

/// Blames a host if most of its links to the other `voters` are lossy, unless that applies to half
/// of the hosts. Each lossy link that no such host explains is a site of its own.
pub(super) fn locate_loss(voters: &BTreeSet<u16>, lossy: &BTreeSet<Link>) -> Vec<LossSite> {
    let is_lossy_host = |node: &u16| {
        let count = voters.iter().filter(|peer| lossy.contains(&Link::new(*node, **peer))).count();
        2 * count >= voters.len()
    };
    let mut hosts: Vec<_> =
        voters.iter().copied().filter(is_lossy_host).map(LossSite::Host).collect();
    if 2 * hosts.len() >= voters.len() {
        hosts.clear();
    }
    let links = lossy.iter().filter(|link| !hosts.iter().any(|host| host.explains(**link)));
    hosts.iter().copied().chain(links.copied().map(LossSite::Link)).collect()
}

/// The current state of the links between the running members.
#[derive(Default, Debug)]
pub(super) struct Network {
    leader: Option<u16>,
    /// The voters that are running.
    voters: BTreeSet<u16>,
    /// The voters that could lead, if their links allow it.
    candidates: BTreeSet<u16>,
    down: BTreeSet<Link>,
    lossy: BTreeSet<Link>,
}

impl Network {
    pub(super) fn observe(cluster: &ClusterStatus) -> Network {
        let (all_voters, voters_up) = cluster.voters();
        let leader = cluster.leader().map(|leader| leader.node.id);
        let leader = leader.or_else(|| cluster.unreachable_leader()?.node.id());
        let is_candidate = |status: &&StatusReply| {
            voters_up.contains(&status.node.id)
                && status.leader == leader
                && status.disk_ok
                && status.uptime >= MIN_UPTIME
                && !cluster.live_statuses().any(|by| has_report(by, UNFIT_CODES, status.node.id))
        };
        let candidates = cluster.live_statuses().filter(is_candidate);
        let is_running = |id: &NodeId| voters_up.contains(id) || runs_out_of_reach(cluster, *id);
        let links = |codes: &[HealthCode]| {
            let reports = codes.iter().flat_map(|code| reports(cluster, *code));
            reports.map(|(by, about, _)| Link::new(by.number(), about.number())).collect()
        };
        let mut network = Network {
            leader: leader.map(NodeId::number),
            voters: all_voters.into_iter().filter(is_running).map(NodeId::number).collect(),
            candidates: candidates.map(|status| status.node.id.number()).collect(),
            down: links(DISCONNECTED_CODES),
            lossy: links(&[HealthCode::PacketLoss]),
        };
        // A transfer blocks writes until its target has caught up. But loss at the leader puts all
        // followers out of sync now and then, and only a transfer ends that.
        if let Some(leader) = cluster.leader().filter(|_| !network.is_leader_lossy()) {
            for peer in leader.peers.iter().filter(|peer| !quorum::is_in_sync(leader, peer.member))
            {
                network.candidates.remove(&peer.member.id.number());
            }
        }
        network
    }

    pub(super) fn is_leader_lossy(&self) -> bool {
        self.leader.is_some_and(|leader| self.loss_sites().contains(&LossSite::Host(leader)))
    }

    pub(super) fn loss_sites(&self) -> Vec<LossSite> {
        locate_loss(&self.voters, &self.lossy)
    }

    /// The voters to which `node` has one of `links`.
    fn peers(&self, node: u16, links: &BTreeSet<Link>) -> Vec<u16> {
        let peers = links.iter().filter_map(|link| link.peer_of(node));
        peers.filter(|peer| self.voters.contains(peer)).collect()
    }

    /// What is wrong with the links of `node`. Loss at another host doesn't count, since it would
    /// affect any leader.
    fn describe_fault(&self, node: u16) -> Option<String> {
        let sites = self.loss_sites();
        let disconnected = self.peers(node, &self.down);
        let mut lossy = self.peers(node, &self.lossy);
        lossy.retain(|peer| !sites.contains(&LossSite::Host(*peer)));
        if sites.contains(&LossSite::Host(node)) {
            Some("its host loses packets".to_owned())
        } else if !disconnected.is_empty() {
            Some(format!("it has no connection to {}", format_nodes(disconnected)))
        } else {
            (!lossy.is_empty()).then(|| format!("it has a lossy link to {}", format_nodes(lossy)))
        }
    }

    /// The leader's fault, and a node that has none.
    fn better_leader(&self) -> Option<(String, u16)> {
        let fault = self.describe_fault(self.leader?)?;
        let target = self.candidates.iter().find(|node| self.describe_fault(**node).is_none())?;
        Some((fault, *target))
    }

    /// Advises a leadership transfer if that would avoid a bad link. It has no final full stop.
    pub(super) fn transfer_advice(&self, raft_ctl: &str) -> Option<String> {
        let (leader, (fault, target)) = (self.leader?, self.better_leader()?);
        Some(format!(
            "Node {leader} leads, but {fault}. Node {target} reaches all running voters: run \
             `{raft_ctl} transfer-leader {target}` on a host that reaches node {leader}"
        ))
    }
}

/// The reporting member, the reported member and the message of each report with this code. Reports
/// about a node that is down are omitted, since that is an issue of its own.
pub(super) fn reports(cluster: &ClusterStatus, code: HealthCode) -> Vec<(NodeId, NodeId, &str)> {
    let mut reports = Vec::new();
    for status in
        cluster.live_statuses().filter(|status| cluster.may_be_member(Some(status.node.id)))
    {
        for reason in status.reasons.iter().filter(|reason| reason.has_code(code)) {
            if let Some(node) = reason.node
                && cluster.may_be_member(reason.node)
                && (!is_down(cluster, node) || runs_out_of_reach(cluster, node))
            {
                reports.push((status.node.id, node, reason.message.as_str()));
            }
        }
    }
    reports
}

/// Whether the node was queried and counts as down.
pub(super) fn is_down(cluster: &ClusterStatus, id: NodeId) -> bool {
    cluster.nodes.iter().any(|node| node.id() == Some(id) && node.status().is_none())
}

/// Whether `raft-ctl` can't connect to a member, although another one has a connection to it. That
/// happens on the host at one end of a broken link. A hung node is no such case: it still accepts
/// connections.
fn runs_out_of_reach(cluster: &ClusterStatus, id: NodeId) -> bool {
    let errors = cluster.nodes.iter().filter(|node| node.id() == Some(id));
    let mut attempts = errors.filter_map(|node| node.response.as_ref().err()?.attempts().last());
    if !attempts.any(|attempt| matches!(attempt.result, AttemptResult::Unreachable { .. })) {
        return false;
    }
    let (Some(leader), Some(peer)) = (cluster.leader(), cluster.peer_report(Some(id))) else {
        return cluster.unreachable_leader().is_some_and(|leader| leader.node.id() == Some(id));
    };
    let is_connected = |status: &StatusReply| {
        leader.configuration.is_voter(status.node)
            && status.uptime >= MIN_UPTIME
            && !has_report(status, DISCONNECTED_CODES, id)
            // During an upgrade, the node may be too old to report missing connections.
            && cluster.live_statuses().all(|other| other.version == status.version)
    };
    let is_connected_elsewhere = leader.configuration.is_voter(peer.member)
        && peer.heard_ago.unwrap_or(leader.role_for) >= DETECTION_TIME
        && cluster.live_statuses().any(is_connected);
    quorum::is_in_sync(leader, peer.member) || is_connected_elsewhere
}

fn has_report(status: &StatusReply, codes: &[HealthCode], about: NodeId) -> bool {
    status.reasons.iter().any(|reason| reason.node == Some(about) && reason.has_any_code(codes))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use raft_client::{Attempt, ClientError, Endpoint, NodeInfo, RejectedError, RejectionReason};
    use raft_ctl_core::commands::cluster_status::QueriedNode;
    use raft_model::Member;
    use raft_test_cluster::fake;
    use raft_wire::{HealthReason, PeerReport, StatusRole};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn healthy_network(size: u16, leader: u16) -> Network {
        let voters: BTreeSet<u16> = (1..=size).collect();
        Network { leader: Some(leader), candidates: voters.clone(), voters, ..Network::default() }
    }

    fn all_links(size: u16) -> impl Iterator<Item = Link> {
        (1..=size).flat_map(|high| (1..high).map(move |low| Link(low, high)))
    }

    fn target(network: &Network) -> Option<u16> {
        network.better_leader().map(|(_, target)| target)
    }

    fn peer_report(leader: &StatusReply, member: Member) -> PeerReport {
        PeerReport {
            member,
            connected: true,
            matched: leader.last,
            next: leader.last,
            inflight_bytes: 0,
            round_trip: None,
            heard_ago: Some(Duration::ZERO),
        }
    }

    fn endpoint(id: NodeId) -> Endpoint {
        Endpoint { node: Some(id), ..Endpoint::parse("127.0.0.1:1").unwrap() }
    }

    fn queried_node(id: NodeId, response: Result<StatusReply, ClientError>) -> QueriedNode {
        QueriedNode {
            endpoint: endpoint(id),
            response: response.map(Into::into),
            certificate: None,
            info: NodeInfo::default(),
            exclusion: None,
        }
    }

    /// The links that are down if `raft-ctl` gets `result` from node 3, which the leader has missed
    /// for `silence` seconds. `is_missed_by_all` says whether node 2 misses it too.
    fn links_down(result: AttemptResult, silence: u64, is_missed_by_all: bool) -> usize {
        let mut leader = fake::leader_status();
        let member = |index: usize| leader.configuration.members()[index].identity().unwrap();
        let (second, third) = (member(1), member(2));
        leader.reasons =
            vec![HealthReason::new(HealthCode::LinkDown, Some(third.id), String::new())];
        let heard_ago = Some(Duration::from_secs(silence));
        leader.peers =
            vec![PeerReport { connected: false, heard_ago, ..peer_report(&leader, third) }];
        let mut follower =
            StatusReply { node: second, role: StatusRole::Follower, ..leader.clone() };
        follower.reasons.retain(|_| is_missed_by_all);
        let tried = vec![Attempt { endpoint: endpoint(third.id), result }];
        let error = RejectedError { reason: RejectionReason::CannotConnect, tried };
        let nodes = [
            queried_node(leader.node.id, Ok(leader)),
            queried_node(second.id, Ok(follower)),
            queried_node(third.id, Err(ClientError::Refused(error.into()))),
        ];
        Network::observe(&ClusterStatus { nodes: nodes.into(), selected: None }).down.len()
    }

    #[test]
    fn dead_or_hung_node_is_not_mistaken_for_a_link() {
        let unreachable =
            || AttemptResult::Unreachable { kind: ErrorKind::TimedOut, text: String::new() };
        assert_eq!(links_down(unreachable(), 60, false), 1, "only the link is down");
        assert_eq!(links_down(unreachable(), 60, true), 0, "the host is down");
        assert_eq!(links_down(unreachable(), 5, false), 0, "node 2 may not have noticed yet");
        assert_eq!(links_down(AttemptResult::Silent, 60, false), 0, "the node hangs");
    }

    /// The advised target if the leader reports `reasons` about the other nodes.
    fn target_for_reasons(reasons: &[(HealthCode, u16)]) -> Option<u16> {
        let mut leader = fake::leader_status();
        let members = leader.configuration.members().iter().filter_map(|info| info.identity());
        let followers: Vec<_> = members.skip(1).collect();
        let follower = |node| StatusReply { node, role: StatusRole::Follower, ..leader.clone() };
        let mut statuses: Vec<_> = followers.iter().copied().map(follower).collect();
        let to_reason = |&(code, node): &(HealthCode, u16)| {
            HealthReason::new(code, NodeId::new(node), String::new())
        };
        leader.reasons = reasons.iter().map(to_reason).collect();
        leader.peers = followers.iter().map(|member| peer_report(&leader, *member)).collect();
        statuses.push(leader);
        let nodes = statuses.into_iter().map(|status| queried_node(status.node.id, Ok(status)));
        target(&Network::observe(&ClusterStatus { nodes: nodes.collect(), selected: None }))
    }

    #[test]
    fn target_must_be_in_sync_unless_the_leader_loses_packets() {
        use HealthCode::{LinkDown, OutOfSync, PacketLoss};
        assert_eq!(target_for_reasons(&[(LinkDown, 3)]), Some(2));
        assert_eq!(target_for_reasons(&[(LinkDown, 3), (OutOfSync, 2)]), None);
        let lossy_leader = [(PacketLoss, 2), (PacketLoss, 3), (OutOfSync, 2), (OutOfSync, 3)];
        assert_eq!(target_for_reasons(&lossy_leader), Some(2));
    }

    #[test]
    fn lossy_host_is_named_and_replaced_only_if_it_leads() {
        for (size, host) in (3..=7).flat_map(|size| (1..=size).map(move |host| (size, host))) {
            let lossy = all_links(size).filter(|link| link.peer_of(host).is_some()).collect();
            let network = Network { lossy, ..healthy_network(size, 1) };
            assert_eq!(network.loss_sites(), [LossSite::Host(host)]);
            assert_eq!(target(&network), (host == 1).then_some(2));
        }
    }

    #[test]
    fn no_host_is_blamed_for_a_single_link_or_for_loss_everywhere() {
        for size in 2..=7 {
            let everywhere = all_links(size).collect();
            for lossy in all_links(size).map(|link| BTreeSet::from([link])).chain([everywhere]) {
                let sites: Vec<_> = lossy.iter().copied().map(LossSite::Link).collect();
                assert_eq!(Network { lossy, ..healthy_network(size, 1) }.loss_sites(), sites);
            }
        }
    }

    #[test]
    fn isolated_follower_and_distant_learner_cause_no_transfer() {
        for down in [[Link(1, 3), Link(2, 3)].into(), [Link(1, 4)].into()] {
            assert_eq!(target(&Network { down, ..healthy_network(3, 1) }), None);
        }
    }

    #[test]
    fn transfer_is_advised_exactly_if_a_candidate_avoids_the_leaders_bad_links() {
        let mut advice_count = 0;
        for seed in 0..3000 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let size = rng.random_range(2..=7);
            let leader = rng.random_range(1..=size);
            let mut network = healthy_network(size, leader);
            let (host, share) = (rng.random_range(1..=2 * size), rng.random_range(0.0..0.2));
            let is_lossy = |link: &Link| link.peer_of(host).is_some() || rng.random_bool(share);
            network.lossy = all_links(size).filter(is_lossy).collect();
            network.down = all_links(size).filter(|_| rng.random_bool(share)).collect();
            network.candidates.retain(|_| rng.random_bool(0.8));

            let sites = network.loss_sites();
            let is_explained = |link: &Link| sites.iter().any(|site| site.explains(*link));
            assert!(network.lossy.iter().all(is_explained), "seed {seed}");
            let is_bad_host = |node| sites.contains(&LossSite::Host(node));
            let reaches = |node, peer| {
                let link = Link::new(node, peer);
                !network.down.contains(&link)
                    && (is_bad_host(peer) || !network.lossy.contains(&link))
            };
            let is_good = |node| !is_bad_host(node) && (1..=size).all(|peer| reaches(node, peer));
            let best = network.candidates.iter().copied().find(|node| is_good(*node));
            assert_eq!(target(&network), best.filter(|_| !is_good(leader)), "seed {seed}");
            advice_count += usize::from(network.transfer_advice("raft-ctl").is_some());
        }
        assert!(advice_count > 500, "{advice_count}");
    }
}
