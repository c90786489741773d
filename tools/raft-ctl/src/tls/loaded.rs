//! Asks the running nodes which certificates they have loaded. Those may differ from the files on
//! any host.

use std::fmt;

use bytes::Bytes;
use raft_client::{AttemptResult, ClientError};
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::commands::exclusion::ExclusionReason;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::short_reason;
use raft_ctl_core::parallel::parallel_map;
use raft_model::NodeId;
use raft_model::events::HealthCode;
use raft_wire::{AdminRequest, CertificateReport, ClientGroup};

use super::certificate::Certificate;
use super::chain::describe_ca;

/// A node, and what it has reported.
pub(crate) struct NodeCertificates {
    pub(crate) id: Option<NodeId>,
    /// For example `node 3`.
    pub(crate) name: String,
    /// `None` if TLS is off at the node.
    pub(crate) loaded: Result<Option<LoadedCertificates>, QueryError>,
}

/// What a node with TLS uses and trusts.
pub(crate) struct LoadedCertificates {
    /// The node's certificate, followed by its intermediate CAs. It isn't empty.
    pub(crate) chain: Vec<Certificate>,
    pub(crate) cas: Vec<Certificate>,
    /// The groups of connected clients, each with its parsed chain.
    pub(crate) clients: Vec<(Vec<Certificate>, ClientGroup)>,
    pub(crate) has_more_clients: bool,
    /// Why the node hasn't loaded the files that are now on its host.
    pub(crate) load_error: Option<String>,
}

/// Why a node's certificates aren't known.
pub(crate) enum QueryError {
    /// The node runs this release, which doesn't know the request.
    OldRelease(String),
    /// The connection was rejected, by either side.
    Rejected(String),
    Failed(String),
}

/// Whether to ask for the connected clients too, which needs the `monitor` privilege.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clients {
    Omit,
    Include,
}

impl NodeCertificates {
    /// Asks all nodes of `cluster`, except absent ones that aren't members.
    pub(crate) fn query(
        cluster: &ClusterStatus,
        clients: Clients,
        context: &Context,
    ) -> Vec<NodeCertificates> {
        let nodes = cluster.nodes.iter().filter(|node| !cluster.is_absent_non_member(node));
        parallel_map(nodes, |node| NodeCertificates {
            id: node.id(),
            name: node.name(),
            loaded: query_node(node, clients, context),
        })
    }
}

impl LoadedCertificates {
    /// The name of the CA that the node's certificate comes from.
    pub(crate) fn ca_name(&self) -> String {
        describe_ca(&self.chain, &self.cas).unwrap_or_default()
    }

    pub(crate) fn trusted_names(&self) -> Vec<String> {
        self.cas.iter().map(Certificate::ca_name).collect()
    }
}

fn query_node(
    node: &QueriedNode,
    clients: Clients,
    context: &Context,
) -> Result<Option<LoadedCertificates>, QueryError> {
    let status = node.response.as_ref().map_err(QueryError::from_client_error)?;
    if let Some(ExclusionReason::OtherCluster) = node.exclusion {
        return Err(QueryError::Failed(node.down_reason().unwrap_or_default()));
    }
    let request = AdminRequest::Certificates { with_clients: clients == Clients::Include };
    let response = node.client(context).admin_request(&request).map_err(|error| {
        if is_unknown_request(&error) {
            QueryError::OldRelease(status.version.clone())
        } else {
            QueryError::from_client_error(&error)
        }
    })?;
    let unreadable = |reason| QueryError::Failed(format!("its response can't be read: {reason}"));
    let report =
        CertificateReport::decode(&response).map_err(|error| unreadable(error.to_string()))?;
    let Some(leaf) = report.chain.first() else { return Ok(None) };
    Certificate::from_der(leaf).map_err(unreadable)?;
    let load_failure =
        status.reasons.iter().find(|reason| reason.has_code(HealthCode::CertificatesNotLoaded));
    Ok(Some(LoadedCertificates {
        chain: parse(&report.chain),
        cas: parse(&report.cas),
        clients: report.clients.into_iter().map(|group| (parse(&group.chain), group)).collect(),
        has_more_clients: report.has_more_clients,
        load_error: load_failure.map(|reason| reason.message.clone()),
    }))
}

/// Skips what can't be parsed, as a handshake skips unused parts of a chain.
fn parse(certificates: &[Bytes]) -> Vec<Certificate> {
    certificates.iter().filter_map(|der| Certificate::from_der(der).ok()).collect()
}

/// A denied permission has the same code, but also a cause.
fn is_unknown_request(error: &ClientError) -> bool {
    error.is_unsupported() && error.cause().is_none()
}

impl QueryError {
    fn from_client_error(error: &ClientError) -> QueryError {
        match error.attempts().last().map(|attempt| &attempt.result) {
            Some(AttemptResult::Unwelcome(text)) => QueryError::Rejected(text.clone()),
            _ => QueryError::Failed(short_reason(error)),
        }
    }
}

/// Continues a sentence that begins with the node's name.
impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            QueryError::OldRelease(version) => {
                write!(f, "runs release {version}, which can't report its certificates")
            }
            QueryError::Rejected(reason) | QueryError::Failed(reason) => {
                write!(f, "can't be asked: {reason}")
            }
        }
    }
}
