//! Compares the CAs that the nodes trust. Connections that are open hide a difference, until a
//! restart or the next step of a rotation.

use std::collections::BTreeMap;

use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_ctl_core::context::Context;
use raft_model::NodeId;
use raft_model::events::HealthCode;
use serde::Serialize;

use super::HealthIssue;
use crate::tls::{Certificate, Clients, LoadedCertificates, NodeCertificates, find_ca, format_cas};

/// The certificates of the nodes that have reported them.
pub(super) struct ClusterCertificates(Vec<(NodeId, LoadedCertificates)>);

/// The CA that a node's certificate comes from, and the CAs that the node trusts.
#[derive(Serialize)]
pub(super) struct NodeCasJson {
    node: u16,
    ca: String,
    trusts: Vec<String>,
}

impl ClusterCertificates {
    pub(super) fn query(cluster: &ClusterStatus, context: &Context) -> ClusterCertificates {
        if cluster.nodes.iter().all(|node| node.certificate.is_none()) {
            return ClusterCertificates(Vec::new());
        }
        let nodes = NodeCertificates::query(cluster, Clients::Omit, context).into_iter();
        ClusterCertificates(nodes.filter_map(|node| Some((node.id?, node.loaded.ok()??))).collect())
    }

    /// Returns an issue for each set of nodes that trust CAs which the other nodes don't.
    pub(super) fn issues(&self) -> Vec<HealthIssue> {
        let mut seen: Vec<Certificate> = Vec::new();
        let mut cas_by_lacking_nodes: BTreeMap<Vec<NodeId>, Vec<Certificate>> = BTreeMap::new();
        for ca in self.0.iter().flat_map(|(_, node)| &node.cas) {
            let lacking = self.select(|_, node| !ca.is_among(&node.cas));
            if !lacking.is_empty() && !ca.is_among(&seen) {
                seen.push(ca.clone());
                cas_by_lacking_nodes.entry(lacking).or_default().push(ca.clone());
            }
        }
        cas_by_lacking_nodes.iter().map(|(lacking, cas)| self.issue(lacking, cas)).collect()
    }

    fn issue(&self, lacking: &[NodeId], cas: &[Certificate]) -> HealthIssue {
        let names: Vec<String> = cas.iter().map(Certificate::ca_name).collect();
        let trusting = self.select(|id, _| !lacking.contains(&id));
        let mut message = format!(
            "{} {} trusted by {}, but not by {}",
            format_cas(&names),
            if names.len() == 1 { "is" } else { "are" },
            format_nodes(&trusting),
            format_nodes(lacking)
        );
        let is_rejected = |node: &LoadedCertificates| {
            let mut others = self.0.iter().filter(|(id, _)| lacking.contains(id));
            find_ca(&node.chain, cas).is_some()
                && others.any(|(_, other)| find_ca(&node.chain, &other.cas).is_none())
        };
        let rejected = self.select(|_, node| is_rejected(node));
        if !rejected.is_empty() {
            message += &format!(", where new connections of {} fail", format_nodes(&rejected));
        }
        HealthIssue::new(HealthCode::CasDiffer, None, message + ": give all hosts the same ca.pem")
    }

    fn select(&self, is_selected: impl Fn(NodeId, &LoadedCertificates) -> bool) -> Vec<NodeId> {
        self.0.iter().filter(|(id, node)| is_selected(*id, node)).map(|(id, _)| *id).collect()
    }

    /// Describes what the nodes use and trust, unless one CA is all that there is.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut groups: BTreeMap<(String, Vec<String>), Vec<NodeId>> = BTreeMap::new();
        for (id, node) in &self.0 {
            groups.entry((node.ca_name(), node.trusted_names())).or_default().push(*id);
        }
        if groups.len() == 1 && self.0.iter().all(|(_, node)| node.cas.len() == 1) {
            return Vec::new();
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|(_, ids)| ids[0]);
        let describe = |((ca, trusted), ids): &((String, Vec<String>), Vec<NodeId>)| {
            let (nodes, trusted) = (format_nodes(ids), format_cas(trusted));
            format!("{nodes}: certificate from {ca:?}; trusted: {trusted}")
        };
        groups.iter().map(describe).collect()
    }

    pub(super) fn to_json(&self) -> Vec<NodeCasJson> {
        let to_json = |(id, node): &(NodeId, LoadedCertificates)| NodeCasJson {
            node: id.number(),
            ca: node.ca_name(),
            trusts: node.trusted_names(),
        };
        self.0.iter().map(to_json).collect()
    }
}

fn format_nodes(ids: &[NodeId]) -> String {
    let numbers: Vec<String> = ids.iter().map(ToString::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, numbers.join(", "))
}
