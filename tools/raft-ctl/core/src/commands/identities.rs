//! Finds the nodes that answer under a member's number without being that member.

use std::time::{Duration, UNIX_EPOCH};

use raft_model::{Configuration, NodeId};
use raft_server::identity::remedy_for_lost_member;
use raft_wire::{StatusReply, StorageKind};

use super::nodes::{Node, Nodes};
use crate::output::{self, counted};

/// The code of the health reason with which a node reports an older copy of its own directory.
const DATA_LOST: &str = "data_lost";

/// Why a node that answers has no vote, and so counts as down.
pub enum Exclusion {
    /// With the remedy.
    LostData(String),
    OtherCluster,
}

impl Exclusion {
    pub(super) fn describe(&self) -> &str {
        match self {
            Exclusion::LostData(text) => text,
            Exclusion::OtherCluster => "it holds the data of another cluster",
        }
    }
}

impl Node {
    /// Its status, if it is in a cluster.
    fn formed(&self) -> Option<&StatusReply> {
        self.answer.as_deref().ok().filter(|status| status.cluster.is_some())
    }

    /// Whether both are in clusters, and not in the same one.
    fn is_foreign_to(&self, other: &Node) -> bool {
        let Some((own, theirs)) = self.formed().zip(other.formed()) else { return false };
        let histories = self.facts.history.zip(other.facts.history);
        own.cluster != theirs.cluster || histories.is_some_and(|(own, theirs)| own != theirs)
    }
}

impl Nodes {
    /// Marks the nodes that aren't the members with their numbers.
    pub(super) fn find_exclusions(&mut self) {
        let Some(best) = self.best() else { return };
        let is_best = |node: &&Node| node.status().is_some_and(|status| status.node == best.node);
        let Some(best_node) = self.nodes.iter().find(is_best) else { return };
        let members = &best.configuration;
        let is_lost =
            |node: &&Node| node.status().and_then(|status| loss(status, members)).is_some();
        let mut lost: Vec<NodeId> =
            self.nodes.iter().filter(is_lost).filter_map(Node::id).collect();
        // Nodes that have exited are known only to the members that have refused them.
        let reasons = self.up().flat_map(|status| &status.reasons);
        lost.extend(
            reasons.filter(|reason| reason.code == DATA_LOST).filter_map(|reason| reason.node),
        );
        let exclusion = |node: &Node| {
            let status = node.status()?;
            if node.is_foreign_to(best_node) {
                return Some(Exclusion::OtherCluster);
            }
            if let Some(message) = own_loss(status) {
                return Some(Exclusion::LostData(message.to_owned()));
            }
            let what = loss(status, members)?;
            let remedy = remedy_for_lost_member(status.node.id, &lost, members);
            Some(Exclusion::LostData(format!("{what}, so it has no vote. {remedy}")))
        };
        let exclusions: Vec<_> = self.nodes.iter().map(exclusion).collect();
        for (node, exclusion) in self.nodes.iter_mut().zip(exclusions) {
            node.exclusion = exclusion;
        }
    }

    /// Describes the clusters, if the nodes are in several. Only a person knows which is the right one.
    pub fn several_clusters(&self) -> Option<String> {
        let mut clusters: Vec<Vec<&Node>> = Vec::new();
        for node in self.nodes.iter().filter(|node| node.formed().is_some()) {
            match clusters.iter_mut().find(|nodes| !nodes[0].is_foreign_to(node)) {
                Some(nodes) => nodes.push(node),
                None => clusters.push(vec![node]),
            }
        }
        let described: Vec<String> =
            clusters.iter().filter_map(|nodes| describe_cluster(nodes)).collect();
        (clusters.len() > 1).then(|| {
            format!(
                "the nodes are in different clusters: {}. Delete nothing. If a cluster was formed \
                 while volumes were missing, stop its nodes, move their directories away, mount the \
                 volumes, and start them with FormCluster = False",
                described.join("; ")
            )
        })
    }
}

/// What a node on an older copy of its directory says about that, with its advice.
fn own_loss(status: &StatusReply) -> Option<&str> {
    let mut reasons = status.reasons.iter().filter(|_| status.cluster.is_some());
    let own =
        reasons.find(|reason| reason.code == DATA_LOST && reason.node == Some(status.node.id));
    own.map(|reason| reason.message.as_str())
}

/// What a node lacks to be the member with its number.
fn loss(status: &StatusReply, members: &Configuration) -> Option<&'static str> {
    let id = status.node.id;
    // A node that keeps its log in memory is a new one after each start. The leader knows that and replaces it.
    let keeps_data = status.storage != StorageKind::Memory;
    let is_listed = members.members().iter().any(|member| member.id == id);
    (keeps_data && is_listed && !members.has_place_for(status.node))
        .then_some("it has lost its data or is new")
}

/// A cluster's nodes, age and size. The log counts too, because a node without a leader doesn't apply it.
fn describe_cluster(nodes: &[&Node]) -> Option<String> {
    let newest = nodes
        .iter()
        .filter_map(|node| node.formed())
        .max_by_key(|status| (status.applied, status.last))?;
    let names: Vec<String> = nodes.iter().map(|node| node.name()).collect();
    let history = nodes.iter().find_map(|node| node.facts.history);
    let founded = history.map(|history| UNIX_EPOCH + Duration::from_nanos(history.founded.0));
    let age = match founded.and_then(|founded| founded.elapsed().ok()) {
        Some(age) => format!("{} old", output::since(age)),
        None => "of unknown age".to_owned(),
    };
    let mut size = format!(
        "{} and a log of {}",
        counted(newest.last.0, "entry", "entries"),
        output::bytes(newest.log_bytes)
    );
    if newest.keys > 0 || newest.leader.is_some() {
        size = format!("{}, {size}", counted(newest.keys, "key", "keys"));
    }
    Some(format!("cluster {} of {}, {age}, with {size}", newest.cluster?, names.join(" and ")))
}
