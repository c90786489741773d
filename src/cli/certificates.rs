//! `--check-config`: loads the files of `[Tls]` as the start of a node does.

use std::collections::BTreeSet;
use std::time::SystemTime;

use log::Level;
use raft_client::tls::{CertificateName, Credentials, Files, Holder};
use raft_ops::config::{Loaded, Node, TlsMode};
use raft_ops::daemon::{Lines, keep_secrets};

use super::local::is_local;

/// Which files of a node are loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    AllFiles,
    /// Only those that all nodes share, without the node's own certificate and key.
    SharedFiles,
}

/// Prints what is wrong with the files of the node that is `named`, or else of the nodes on this
/// machine. Returns whether they would start.
pub(super) fn check(loaded: &Loaded, named: Option<&Node>, lines: &Lines) -> bool {
    if loaded.tls().mode == TlsMode::Off {
        return true;
    }
    // Private keys are about to be read, so the process must leave no core file.
    keep_secrets();
    let all = &loaded.config.nodes;
    let is_here = |node: &&Node| is_local(node).unwrap_or(false);
    let nodes: Vec<&Node> = match named {
        Some(node) => vec![node],
        None => all.iter().filter(is_here).collect(),
    };
    let results: Vec<_> = if nodes.is_empty() {
        // A machine without a node has only the shared files, which are the same for any node.
        all.iter().take(1).map(|node| load(loaded, node, Scope::SharedFiles)).collect()
    } else {
        nodes.iter().map(|node| load(loaded, node, Scope::AllFiles)).collect()
    };
    // Several nodes may find the same mistake.
    let errors: BTreeSet<&String> =
        results.iter().filter_map(|result| result.as_ref().err()).collect();
    for error in &errors {
        lines.report(Level::Error, &format!("error: {error}\n"));
    }
    for credentials in results.iter().flatten() {
        if let Some(warning) = credentials.validity().warning(SystemTime::now()) {
            lines.report(Level::Warn, &format!("warning: {warning}\n"));
        }
    }
    errors.is_empty()
}

fn load(loaded: &Loaded, node: &Node, scope: Scope) -> Result<Credentials, String> {
    let name = CertificateName::new(Holder::Node(node.id), &loaded.config.cluster.name);
    let name = name.map_err(|error| error.to_string())?;
    let mut files = Files::of_node(loaded.tls(), node.id);
    if scope == Scope::SharedFiles {
        files.own = None;
    }
    Credentials::load_as(&files, &loaded.tls().names, &name).map_err(|error| error.to_string())
}
