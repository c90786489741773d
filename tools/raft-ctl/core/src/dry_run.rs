//! Support for `--dry-run`. The client sends an *intent*, which describes a request, and a node
//! checks the user's permissions for it without executing it.

use raft_client::ClientError;
use raft_model::LogTime;
use raft_state::kv::{Command, Operation, SessionId};
use raft_wire::{HelloRejection, IntendedAction};

use crate::context::Context;
use crate::diagnose::{self, short_reason};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{JSON_VERSION, Output, SUCCESS_STYLE, styled};

/// Fails as the command would if the user lacks a permission.
pub fn check_permission(intent: IntendedAction, context: &Context) -> Result<(), CliError> {
    check_intents(vec![intent], context)
}

/// Like [`check_permission`], for key-value commands. With `--client-id`, the user must also be
/// allowed to open that session.
pub fn check_command_permissions(
    commands: &[Command<'_>],
    context: &Context,
) -> Result<(), CliError> {
    let open_session =
        context.global.client_id.as_ref().map(|name| open_session_command(name.as_bytes()));
    check_intents(commands.iter().chain(&open_session).map(to_write_intent).collect(), context)
}

/// Fails only if access is denied. Any other error, such as an unreachable cluster, is logged as a
/// warning, because the remaining checks of a dry run don't need the cluster.
fn check_intents(intents: Vec<IntendedAction>, context: &Context) -> Result<(), CliError> {
    match context.client().check_permissions(intents) {
        Err(error) if is_access_denied(&error) => {
            return Err(diagnose::to_cli_error(&error, context));
        }
        Err(error) => log::warn!("the permissions weren't checked: {}", short_reason(&error)),
        Ok(()) => {}
    }
    Ok(())
}

/// Whether the user lacks a permission, or wasn't authenticated in the handshake.
fn is_access_denied(error: &ClientError) -> bool {
    error.is_permission_denied()
        || error
            .is_handshake_rejected_as(&[HelloRejection::AUTHENTICATION, HelloRejection::STRANGER])
}

/// Wraps `command` in an intent, which the node checks without applying it.
pub fn to_write_intent(command: &Command<'_>) -> IntendedAction {
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    IntendedAction::Write(encoded.into())
}

/// The command for an operation outside of a session.
pub const fn sessionless_command(operation: Operation<'_>) -> Command<'_> {
    Command::Change { session: None, operation }
}

/// Returns a placeholder id for the named session. A dry run doesn't open the session, so there is
/// no real opening time.
pub const fn placeholder_session(name: &[u8]) -> SessionId<'_> {
    SessionId { name, opened_at: LogTime(0) }
}

/// The command that opens the named session.
pub const fn open_session_command(name: &[u8]) -> Command<'_> {
    Command::OpenSession { id: placeholder_session(name), timeout: None }
}

/// Prints what would be sent, for a command that has nothing else to show.
pub fn print_would_send(op: &str, subject: &str, out: &mut Output) -> Result<Exit, CliError> {
    if out.is_json() {
        out.print_json(
            &serde_json::json!({ "v": JSON_VERSION, "outcome": "ok", "dry_run": true, "op": op }),
        )?
    } else {
        out.print_line(
            format!("{} {op} {subject}", styled(SUCCESS_STYLE, "would send")).trim_end(),
        )?
    }
    Ok(Exit::Success)
}
