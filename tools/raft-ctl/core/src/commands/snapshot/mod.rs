//! `snapshot`: take, list and save snapshots, and read their files.

mod display;
pub(super) mod download;
pub(super) mod file;
mod fresh;
pub(super) mod inventory;
mod ls;
mod save;
mod show;
pub(super) mod state;
pub(super) mod trigger;
mod verify;

use raft_ctl_args::SnapshotCommand;
pub use show::run as show;
pub use verify::run as verify;

use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

/// Runs the subcommands that need a running cluster.
pub fn run(
    command: &SnapshotCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        SnapshotCommand::Trigger => trigger::run(context, out),
        SnapshotCommand::Ls => ls::run(context, out),
        SnapshotCommand::Save(args) => save::run(args, context, out),
        SnapshotCommand::Show(_) | SnapshotCommand::Verify(_) => {
            unreachable!("offline subcommands are dispatched separately")
        }
    }
}
