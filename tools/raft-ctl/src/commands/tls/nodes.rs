//! Compares what the running nodes have loaded with the local files, for `tls show`.

use raft_ctl_args::GlobalArgs;
use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_model::NodeId;
use raft_ops::config::find_default_file;
use serde::Serialize;

use super::ClusterPki;
use super::display::format_timestamp;
use crate::tls::{
    CA_STEM, Certificate, Clients, LoadedCertificates, NodeCertificates, QueryError, find_ca,
    format_cas,
};

/// What a node uses and trusts, and how that differs from the local files.
#[derive(Default, Serialize)]
pub(super) struct NodeStatusJson {
    node: Option<u16>,
    #[serde(skip)]
    pub(super) name: String,
    /// The CA that its certificate comes from.
    pub(super) ca: Option<String>,
    /// The expiry time of its certificate.
    pub(super) ends: Option<String>,
    pub(super) trusts: Vec<String>,
    /// Whether its certificate isn't the one in the local directory. That is no problem, since new
    /// files are checked before they are copied.
    pub(super) differs: bool,
    /// Why the node has reported no certificates.
    pub(super) unknown: Option<String>,
    pub(super) problems: Vec<String>,
}

/// Asks the members of the cluster, and the other nodes in raft.ini unless they are known to be
/// absent. The result has an entry for each, even if this host has no credentials.
pub(super) fn query_nodes(clients: Clients, pki: &ClusterPki) -> Vec<NodeCertificates> {
    let unasked = |id: NodeId, reason: &str| NodeCertificates {
        id: Some(id),
        name: format!("node {id}"),
        loaded: Err(QueryError::Failed(reason.to_owned())),
    };
    let configured_ids = pki.config.nodes.iter().map(|node| node.id);
    let context = match pki.context.get_or_init(|| connect(&pki.global)) {
        Ok(context) => context,
        Err(error) => return configured_ids.map(|id| unasked(id, error.message())).collect(),
    };
    let cluster = ClusterStatus::query_all(context);
    let mut nodes = NodeCertificates::query(&cluster, clients, context);
    let member_ids = cluster.members().iter().map(|member| member.id);
    for id in member_ids.chain(configured_ids.filter(|id| cluster.may_be_member(Some(*id)))) {
        if nodes.iter().all(|node| node.id != Some(id)) {
            nodes.push(unasked(id, "it is at none of the known addresses"));
        }
    }
    // Only one of the two has been asked.
    for pair in cluster.members().windows(2).filter(|pair| pair[0].id == pair[1].id) {
        nodes.push(unasked(pair[0].id, "it is being replaced"));
    }
    nodes.sort_by_key(|node| node.id);
    nodes
}

fn connect(global: &GlobalArgs) -> Result<Context, CliError> {
    // The `tls` commands read raft.ini even with `--endpoints`.
    let config = global.config.clone().or_else(find_default_file);
    Context::new(GlobalArgs { config, node: None, ..global.clone() })
}

/// Returns a row for each node. A node that can't be reached has no problem, since the files are
/// also checked before the nodes start.
pub(super) fn check_nodes(pki: &ClusterPki) -> Vec<NodeStatusJson> {
    let global = &pki.global;
    let has_identity = global.cert.is_some()
        || global.token_file.is_some()
        || pki.settings.client_files().0.exists();
    let check = |node: NodeCertificates| {
        let mut row = NodeStatusJson {
            node: node.id.map(NodeId::number),
            name: node.name,
            ..NodeStatusJson::default()
        };
        match node.loaded {
            Ok(Some(loaded)) => {
                row.ca = Some(loaded.ca_name());
                row.ends = Some(format_timestamp(loaded.chain[0].not_after));
                row.trusts = loaded.trusted_names();
                row.problems = find_problems(&loaded, pki);
                let local = node.id.and_then(|id| read_local(&format!("node-{id}"), pki));
                row.differs = local.is_some_and(|chain| chain[0] != loaded.chain[0]);
            }
            Ok(None) => row.unknown = Some("has TLS turned off".to_owned()),
            Err(error) => {
                if has_identity && matches!(error, QueryError::Rejected(_)) {
                    row.problems.push(error.to_string());
                }
                row.unknown = Some(error.to_string());
            }
        }
        row
    };
    query_nodes(Clients::Omit, pki).into_iter().map(check).collect()
}

/// Ignores errors, which the row of the file reports.
fn read_local(stem: &str, pki: &ClusterPki) -> Option<Vec<Certificate>> {
    pki.directory.read_certificates(stem).ok().flatten()
}

fn find_problems(node: &LoadedCertificates, pki: &ClusterPki) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(local_cas) = read_local(CA_STEM, pki) {
        if let Some(missing) = format_difference(&local_cas, &node.cas) {
            problems.push(format!("doesn't trust {missing}, which ca.pem has here"));
        }
        if let Some(extra) = format_difference(&node.cas, &local_cas) {
            problems.push(format!("trusts {extra}, which ca.pem lacks here"));
        }
        if find_ca(&node.chain, &local_cas).is_none() {
            problems.push("has a certificate from none of the CAs in ca.pem".to_owned());
        }
    }
    problems.extend(node.load_error.iter().map(|error| format!("can't load its files: {error}")));
    problems
}

/// Names those of `cas` that aren't among `others`, if there are any.
fn format_difference(cas: &[Certificate], others: &[Certificate]) -> Option<String> {
    let names: Vec<String> =
        cas.iter().filter(|ca| !ca.is_among(others)).map(Certificate::ca_name).collect();
    (!names.is_empty()).then(|| format_cas(&names))
}
