//! The TLS part of `--check-config`: says whom the nodes serve without TLS, and loads the `[Tls]`
//! files the same way as a starting node.

use std::collections::BTreeSet;
use std::time::SystemTime;

use log::Level;
use raft_net::tls::{CertificateName, CertificateSubject, Credentials, TlsFiles};
use raft_ops::config::{LoadedConfig, NodeConfig, TlsMode, is_loopback_host};
use raft_ops::daemon::{LineQueue, disable_core_dumps};

use super::local_host::is_local;

/// Which of a node's TLS files to load.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileScope {
    AllFiles,
    /// Only the files that all nodes share, without the node's certificate and key.
    SharedFiles,
}

/// Prints any problems with the TLS files of `selected_node`, or else of all nodes on this host.
/// Returns whether the nodes would start.
pub(super) fn check_tls_files(
    loaded: &LoadedConfig,
    selected_node: Option<&NodeConfig>,
    output: &LineQueue,
) -> bool {
    if let Some(note) = describe_closed_default(loaded) {
        output.print_with_level(Level::Warn, &format!("note: {note}\n"));
    }
    if loaded.tls().mode == TlsMode::Off {
        return true;
    }
    // Private keys are about to be read, so the process must not dump core.
    disable_core_dumps();
    let all_nodes = &loaded.config.nodes;
    let is_on_this_host = |node: &&NodeConfig| is_local(node).unwrap_or(false);
    let nodes: Vec<&NodeConfig> = match selected_node {
        Some(node) => vec![node],
        None => all_nodes.iter().filter(is_on_this_host).collect(),
    };
    let results: Vec<_> = if nodes.is_empty() {
        // A host without a node has only the shared files, which are the same for any node.
        all_nodes
            .iter()
            .take(1)
            .map(|node| load_credentials(loaded, node, FileScope::SharedFiles))
            .collect()
    } else {
        nodes.iter().map(|node| load_credentials(loaded, node, FileScope::AllFiles)).collect()
    };
    // Several nodes may report the same error.
    let errors: BTreeSet<&String> =
        results.iter().filter_map(|result| result.as_ref().err()).collect();
    for error in &errors {
        output.print_with_level(Level::Error, &format!("error: {error}\n"));
    }
    for credentials in results.iter().flatten() {
        if let Some(warning) = credentials.validity().warning(SystemTime::now()) {
            output.print_with_level(Level::Warn, &format!("warning: {warning}\n"));
        }
    }
    errors.is_empty()
}

/// Says which clients the default of `PlaintextHosts` keeps out, if any could reach the nodes.
fn describe_closed_default(loaded: &LoadedConfig) -> Option<String> {
    let (tls, nodes) = (loaded.tls(), &loaded.config.nodes);
    let is_reachable = nodes.iter().any(|node| !is_loopback_host(&node.listen_address().host));
    if !is_reachable || tls.serves_strangers() || tls.serves_any_host.is_some() {
        return None;
    }
    let advice = match tls.mode {
        TlsMode::Off => "set up TLS first, or write Mode = off in [Tls]",
        TlsMode::Allow | TlsMode::Prefer => {
            "give them certificates or tokens for TLS first, or start the new release with \
             PlaintextHosts = any in [Tls]"
        }
        TlsMode::Require => return None,
    };
    let hosts: BTreeSet<&str> = nodes.iter().map(|node| node.host.as_str()).collect();
    Some(format!(
        "without TLS, the nodes serve only loopback and the cluster's own hosts ({}), whereas \
         release 0.13 serves every host. If clients, gates, archivers or new nodes connect from \
         elsewhere or through NAT, {advice}, which lets anyone read and change all data",
        Vec::from_iter(hosts).join(", ")
    ))
}

fn load_credentials(
    loaded: &LoadedConfig,
    node: &NodeConfig,
    scope: FileScope,
) -> Result<Credentials, String> {
    let name = CertificateName::new(CertificateSubject::Node(node.id), &loaded.config.cluster.name);
    let name = name.map_err(|error| error.to_string())?;
    let mut files = TlsFiles::for_node(loaded.tls(), node.id);
    if scope == FileScope::SharedFiles {
        files.own = None;
    }
    Credentials::load_as(&files, &loaded.tls().names, &name).map_err(|error| error.to_string())
}
