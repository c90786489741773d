//! Keeps the commands of a small pipeline in one batch, so that no other client's command runs
//! between them. Redis doesn't promise that, but programs rely on it.
//!
//! Only an executed batch can hold both reads and writes. It is the slowest kind, so the gate looks
//! at the rest of a pipeline before it chooses a batch for the first command.

use raft_commands::redis::table::{CommandMode, CommandSpec};

use crate::redis::command::{DirectCommand, find};
use crate::redis::gate::types::BatchKind;
use crate::redis::resp::peek_request;

/// A pipeline is small if at most this much follows its first command.
pub(super) const SMALL_PIPELINE_BYTES: usize = 4 << 10;

/// Whether `input` is the rest of a small pipeline, with a command that needs another kind of batch.
pub(super) fn needs_other_kind(mut input: &[u8], kind: BatchKind) -> bool {
    if input.len() > SMALL_PIPELINE_BYTES {
        return false;
    }
    let mut args = Vec::new();
    // Most pipelines repeat one command, which then needs only one lookup.
    let (mut last_name, mut spec): (&[u8], _) = (&[], None);
    while let Some(rest) = peek_request(input, &mut args) {
        input = rest;
        let Some((&name, args)) = args.split_first() else { continue };
        if name != last_name {
            (last_name, spec) = (name, find(name));
        }
        if spec.and_then(|spec| preferred_kind(spec, args)).is_some_and(|other| other != kind) {
            return true;
        }
    }
    false
}

/// The kind of batch that a command would join on its own. `None` if the gate executes it.
fn preferred_kind(spec: &CommandSpec, args: &[&[u8]]) -> Option<BatchKind> {
    match spec.name {
        "ping" | "echo" | "select" | "time" | "unwatch" => None,
        // The writes of a transaction show in its commands.
        "exec" | "eval_ro" | "xread" => Some(BatchKind::Read),
        _ if spec.mode == CommandMode::Read => spec.runs_on_node().then_some(BatchKind::Read),
        name if DirectCommand::accepts(name, args) => Some(BatchKind::Direct),
        _ => Some(BatchKind::Executed),
    }
}
