//! The authorization rules for client requests. The state machine's [`MachineService`] defines the
//! rights that its own requests need. A write to another user's session is rejected later, when it
//! is applied (`machine/apply.rs`).
//!
//! docs/guide/how-to/permissions.md lists what each request needs.

use raft_state::machine::command::Envelope;
use raft_state::machine::sessions::SessionQuery;
use raft_state::machine::state::CommonState;
use raft_state::machine::users::{PermissionChange, Permissions, Privilege, UserQuery};
use raft_wire::{AdminRequest, IntendedAction, RequestBody};

use crate::driver::clients::{AuthorizeError, Denial, Requester};
use crate::driver::service::MachineService;

/// Checks whether a client may make this request, given the users, roles and sessions of `machine`.
/// Permissions must be enabled.
pub fn authorize(
    requester: &Requester,
    request: &RequestBody,
    machine: &dyn MachineService,
) -> Result<(), AuthorizeError> {
    match request {
        RequestBody::Ping | RequestBody::Status => Ok(()),
        RequestBody::Read { query, .. }
            if CommonState::is_common_query(query) || AdminRequest::matches_tag(query) =>
        {
            authorize_query(requester, query, machine)
        }
        RequestBody::Write(command) => authorize_command(requester, command, machine),
        RequestBody::Read { .. } | RequestBody::Scan { .. } | RequestBody::Watch { .. } => {
            machine.authorize_read(requester, request)
        }
        RequestBody::Snapshots
            if requester.is_node() || requester.has_privilege(Privilege::Monitor) =>
        {
            Ok(())
        }
        RequestBody::SnapshotPiece { .. } if requester.is_node() => Ok(()),
        RequestBody::Snapshots | RequestBody::SnapshotPiece { .. } => {
            requester.require_privilege(Privilege::Backup, "read snapshots")
        }
        RequestBody::Log(_) => authorize_intent(requester, &IntendedAction::ReadLog, machine),
        RequestBody::Transfer(_) => authorize_intent(requester, &IntendedAction::Transfer, machine),
        RequestBody::TakeSnapshot => {
            authorize_intent(requester, &IntendedAction::TakeSnapshot, machine)
        }
        RequestBody::ChangeMembers { .. } => {
            authorize_intent(requester, &IntendedAction::ChangeMembers, machine)
        }
    }
}

pub(super) fn authorize_command(
    requester: &Requester,
    command: &[u8],
    machine: &dyn MachineService,
) -> Result<(), AuthorizeError> {
    if PermissionChange::matches_tag(command) {
        return requester.require_admin("change users and roles");
    }
    machine.authorize_command(requester, command)?;
    let Some(name) = Envelope::decode(command)?.session_name() else { return Ok(()) };
    machine.authorize_session(requester, name)?;
    requester.check_unowned_session(name, machine.common())
}

/// Like [`authorize`], for an action that the client intends to perform.
pub(super) fn authorize_intent(
    requester: &Requester,
    intent: &IntendedAction,
    machine: &dyn MachineService,
) -> Result<(), AuthorizeError> {
    match intent {
        IntendedAction::Write(command) => {
            authorize(requester, &RequestBody::Write(command.clone()), machine)?;
            // Deny a write to another user's session. For an actual write, the state machine makes
            // this check. `attach_user` returns `None` for an admin who closes a session, which is
            // always allowed.
            let session = requester
                .attach_user(command)
                .and_then(|_| Envelope::decode(command).ok()?.session_name());
            match session.and_then(|name| machine.common().session_owner(name)) {
                Some(owner) if requester.user() != Some(owner) => {
                    Err(AuthorizeError::Denied(Denial::ForeignSession))
                }
                _ => Ok(()),
            }
        }
        IntendedAction::Transfer => requester.require_admin("transfer leadership"),
        IntendedAction::TakeSnapshot => {
            requester.require_privilege(Privilege::Backup, "take snapshots")
        }
        IntendedAction::ChangeMembers => requester.require_admin("change the members"),
        IntendedAction::ReadLog if requester.is_node() => Ok(()),
        IntendedAction::ReadLog => requester.require_privilege(Privilege::Backup, "read logs"),
        IntendedAction::SetLogLevels => requester.require_admin("change what nodes log"),
    }
}

/// Authorizes a query that the node serves without the state machine.
fn authorize_query(
    requester: &Requester,
    query: &[u8],
    machine: &dyn MachineService,
) -> Result<(), AuthorizeError> {
    let state = machine.common();
    if AdminRequest::matches_tag(query) {
        let require_monitor = |action| requester.require_privilege(Privilege::Monitor, action);
        return match AdminRequest::decode(query)? {
            AdminRequest::Events { .. } => require_monitor("read the events of nodes"),
            AdminRequest::Clients | AdminRequest::Certificates { with_clients: true } => {
                require_monitor("list the clients of nodes")
            }
            AdminRequest::LogLevels { set: None } => require_monitor("see what nodes log"),
            AdminRequest::LogLevels { .. } => {
                authorize_intent(requester, &IntendedAction::SetLogLevels, machine)
            }
            AdminRequest::ClockOffsets => {
                authorize_intent(requester, &IntendedAction::ReadLog, machine)
            }
            AdminRequest::Archive
            | AdminRequest::ObservedAddresses
            | AdminRequest::Certificates { .. }
            | AdminRequest::PeerState
            | AdminRequest::DataAge => Ok(()),
            AdminRequest::ArchiverReport(_) => {
                requester.require_privilege(Privilege::Backup, "report a backup")
            }
            // A gate whose clients must log in needn't be a user itself. The audit events name the
            // reporter.
            AdminRequest::CheckPermission(_) | AdminRequest::AuditReport(_) => Ok(()),
            // Each user has separate rosters, so an announcement affects no other user.
            AdminRequest::AnnounceGate(_) => Ok(()),
            _ => requester.require_admin("make this admin request"),
        };
    }
    if Permissions::is_query(query) {
        return requester.require_admin("list users and roles");
    }
    if UserQuery::matches_tag(query) {
        return Ok(());
    }
    match SessionQuery::decode(query)? {
        SessionQuery::Session { name } => requester.check_session_name(name, state),
        SessionQuery::Outcome { name, .. } => requester.check_session_responses(name, state),
        SessionQuery::Sessions { .. } => requester.require_admin("list sessions"),
    }
}
