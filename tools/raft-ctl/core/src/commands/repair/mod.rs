//! `repair`: replace corrupt parts of a stopped node's log with entries from other nodes.

mod apply;
mod plan;

use raft_cli::repair::RepairClient;
use raft_client::{Client, Options};
use raft_ctl_args::RepairCommand;
use raft_storage::{LogRepair, RealDisk, StorageError};

use crate::codes::ErrorCode;
use crate::commands::cluster_status::ClusterStatus;
use crate::commands::log::storage_error;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

pub fn run(command: &RepairCommand, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    match command {
        RepairCommand::Plan { dir } => plan::run(dir, context, out),
        RepairCommand::Apply { plan, dir } => apply::run(plan, dir, context, out),
    }
}

fn repair_error(error: StorageError) -> CliError {
    match error {
        StorageError::InUse { .. } => CliError::new(ErrorCode::InUse, error.to_string())
            .hint("a running node has read its whole log, and found it intact; stop the node to check it again"),
        _ => storage_error(&error),
    }
}

/// Returns the reachable peers in the same cluster, and a message for each node that can't be used.
fn find_sources(
    repair: &LogRepair<RealDisk>,
    context: &Context,
) -> (Vec<RepairClient>, Vec<String>) {
    let (local_id, (cluster, epoch)) = (repair.member().id, repair.cluster());
    let mut sources = Vec::new();
    let mut diagnostics = Vec::new();
    let nodes = ClusterStatus::query(context).nodes;
    // Skip the node under repair, which is stopped.
    for node in nodes.iter().filter(|node| node.id() != Some(local_id)) {
        let name = node.name();
        match node.status() {
            None => diagnostics.push(format!("{name}: {}", node.down_reason().unwrap_or_default())),
            Some(status) if (status.cluster, status.epoch) != (Some(cluster), epoch) => {
                diagnostics.push(format!("{name}: belongs to another cluster or epoch"));
            }
            Some(_) => {
                let endpoints = vec![node.endpoint.clone()];
                let options = Options { endpoints, fixed: true, ..context.client_options() };
                sources.push(RepairClient::new(
                    name,
                    Client::from_setup(options.with_auth(&context.auth)),
                ));
            }
        }
    }
    (sources, diagnostics)
}
