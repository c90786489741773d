//! `--dry-run`: asks a node whether the user may do what the command would do.

use raft_client::{Failure, Reason};
use raft_model::LogTime;
use raft_state::kv::{Command, Operation, SessionId};
use raft_wire::{HelloRefusal, Intent};

use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain::{self, one_reason};
use crate::output::{GOOD, Output, VERSION, styled};

/// Fails as the command would if the user lacks a permission.
pub fn permit(intent: Intent, context: &Context) -> Result<(), CliError> {
    permit_all(vec![intent], context)
}

/// Like [`permit`], for commands of the store. With `--client-id`, the user must also be allowed to
/// open that session.
pub fn permit_commands(commands: &[Command<'_>], context: &Context) -> Result<(), CliError> {
    let session = context.global.client_id.as_ref().map(|name| opening(name.as_bytes()));
    permit_all(commands.iter().chain(&session).map(write).collect(), context)
}

/// Fails only on a denial. Any other failure, as when no node answers, is a warning: the other
/// checks of a dry run need no cluster.
fn permit_all(intents: Vec<Intent>, context: &Context) -> Result<(), CliError> {
    match context.client().check_permissions(intents) {
        Err(failure) if is_denial(&failure) => return Err(explain::failed(&failure, context)),
        Err(failure) => log::warn!("the permissions weren't checked: {}", one_reason(&failure)),
        Ok(()) => {}
    }
    Ok(())
}

/// Whether the user lacks a permission, or wasn't authenticated in the handshake.
fn is_denial(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    failure.is_permission_denied()
        || matches!(refused.reason, Reason::Door { code: HelloRefusal::AUTHENTICATION, .. })
}

/// The intent to send this command. The node checks it without applying it.
pub fn write(command: &Command<'_>) -> Intent {
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    Intent::Write(encoded.into())
}

/// The command for an operation outside of a session.
pub const fn change(operation: Operation<'_>) -> Command<'_> {
    Command::Change { session: None, operation }
}

/// A stand-in for the session of this name. A dry run opens none, so it has no real time of opening.
pub const fn session(name: &[u8]) -> SessionId<'_> {
    SessionId { name, opened_at: LogTime(0) }
}

/// The command that opens the session of this name.
pub const fn opening(name: &[u8]) -> Command<'_> {
    Command::OpenSession { id: session(name), timeout: None }
}

/// Prints what would be sent, for a command that has nothing else to show.
pub fn print(op: &str, subject: &str, out: &mut Output) -> Result<Exit, CliError> {
    match out.is_json() {
        true => out.json(
            &serde_json::json!({ "v": VERSION, "outcome": "ok", "dry_run": true, "op": op }),
        )?,
        false => out.line(format!("{} {op} {subject}", styled(GOOD, "would send")).trim_end())?,
    }
    Ok(Exit::Done)
}
