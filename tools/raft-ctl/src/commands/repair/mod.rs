//! `repair`: replace what is damaged in the log of a stopped node with what other nodes hold.

mod apply;
mod plan;
mod sources;

use crate::cli::RepairCommand;
use crate::codes::Code;
use crate::commands::log::failed;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use raft_node::storage::StorageError;

pub(super) fn run(
    command: &RepairCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        RepairCommand::Plan(args) => plan::run(args, context, out),
        RepairCommand::Apply(args) => apply::run(args, context, out),
    }
}

fn explain(error: &StorageError) -> CliError {
    match error {
        StorageError::InUse { .. } => CliError::new(Code::InUse, error.to_string())
            .hint("a running node has read its whole log, and found it intact; stop the node to check it again"),
        _ => failed(error),
    }
}
