//! `repair`: replace what is damaged in the log of a stopped node with what other nodes hold.

mod apply;
mod plan;

use raft_client::{Client, Options};
use raft_ctl_args::RepairCommand;
use raft_server::repair::RepairSource;
use raft_storage::{RealDisk, Repair, StorageError};

use crate::codes::Code;
use crate::commands::log::failed;
use crate::commands::nodes::Nodes;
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

fn explain(error: StorageError) -> CliError {
    match error {
        StorageError::InUse { .. } => CliError::new(Code::InUse, error.to_string())
            .hint("a running node has read its whole log, and found it intact; stop the node to check it again"),
        _ => failed(&error),
    }
}

/// The nodes of the cluster that are up, and why the others can't help.
fn sources(repair: &Repair<RealDisk>, context: &Context) -> (Vec<RepairSource>, Vec<String>) {
    let (me, (cluster, epoch)) = (repair.member().id, repair.cluster());
    let mut others = Vec::new();
    let mut said = Vec::new();
    let nodes = Nodes::ask(context).nodes;
    // The damaged node is stopped.
    for node in nodes.iter().filter(|node| node.id() != Some(me)) {
        let name = node.name();
        match node.status() {
            None => said.push(format!("{name}: {}", node.reason().unwrap_or_default())),
            Some(status) if (status.cluster, status.epoch) != (Some(cluster), epoch) => {
                said.push(format!("{name}: belongs to another cluster or epoch"));
            }
            Some(_) => {
                let endpoints = vec![node.endpoint.clone()];
                let options = Options { endpoints, fixed: true, ..context.options() };
                others.push(RepairSource::new(name, Client::with(options.with(&context.access))));
            }
        }
    }
    (others, said)
}
