//! Decides whether a client may make a request. The machine's [`Service`] says which rights its own
//! requests need. A write to another user's session is refused when it is applied (`machine/apply.rs`).
//!
//! docs/permissions.md lists what each request needs.

use raft_state::machine::command::Envelope;
use raft_state::machine::sessions::SessionQuery;
use raft_state::machine::state::Common;
use raft_state::machine::users::{PermissionChange, Permissions, Privilege, UserQuery};
use raft_wire::{Intent, NodeQuestion, RequestBody};

use crate::driver::clients::{AuthorizeError, Denial, Requester};
use crate::driver::service::Service;

/// Decides whether a client may make this request, by the users, roles and sessions of `machine`. The
/// permissions must be in force.
pub fn authorize(
    requester: &Requester,
    request: &RequestBody,
    machine: &dyn Service,
) -> Result<(), AuthorizeError> {
    match request {
        RequestBody::Ping | RequestBody::Status => Ok(()),
        RequestBody::Write(command) if PermissionChange::is_kind_of(command) => {
            requester.admin("change users and roles")
        }
        RequestBody::Read { query, .. }
            if Common::answers(query) || NodeQuestion::is_kind_of(query) =>
        {
            authorize_query(requester, query, machine)
        }
        RequestBody::Write(command) => {
            machine.authorize(requester, request)?;
            requester.unowned_session(command, machine.common())
        }
        RequestBody::Read { .. } | RequestBody::Scan { .. } | RequestBody::Watch { .. } => {
            machine.authorize(requester, request)
        }
        RequestBody::Snapshots if requester.is_node() || requester.has(Privilege::Monitor) => {
            Ok(())
        }
        RequestBody::SnapshotPiece { .. } if requester.is_node() => Ok(()),
        RequestBody::Snapshots | RequestBody::SnapshotPiece { .. } => {
            requester.privileged(Privilege::Backup, "read snapshots")
        }
        RequestBody::Log(_) => authorize_intent(requester, &Intent::ReadLog, machine),
        RequestBody::Transfer(_) => authorize_intent(requester, &Intent::Transfer, machine),
        RequestBody::TakeSnapshot => authorize_intent(requester, &Intent::TakeSnapshot, machine),
        RequestBody::ChangeMembers { .. } => {
            authorize_intent(requester, &Intent::ChangeMembers, machine)
        }
    }
}

/// Decides whether a client may do this, as [`authorize`] does for a request.
pub(super) fn authorize_intent(
    requester: &Requester,
    intent: &Intent,
    machine: &dyn Service,
) -> Result<(), AuthorizeError> {
    match intent {
        Intent::Write(command) => {
            authorize(requester, &RequestBody::Write(command.clone()), machine)?;
            // The state machine decides this about a real write.
            let session =
                requester.sign(command).and_then(|_| Envelope::of(command).ok()?.session_name());
            match session.and_then(|name| machine.common().session_owner(name)) {
                Some(owner) if requester.user() != Some(owner) => {
                    Err(AuthorizeError::Denied(Denial::ForeignSession))
                }
                _ => Ok(()),
            }
        }
        Intent::Transfer => requester.admin("transfer leadership"),
        Intent::TakeSnapshot => requester.privileged(Privilege::Backup, "take snapshots"),
        Intent::ChangeMembers => requester.admin("change the members"),
        Intent::ReadLog if requester.is_node() => Ok(()),
        Intent::ReadLog => requester.privileged(Privilege::Backup, "read logs"),
        Intent::SetLogLevels => requester.admin("change what nodes log"),
    }
}

/// Decides about a query that the node answers without the machine.
fn authorize_query(
    requester: &Requester,
    query: &[u8],
    machine: &dyn Service,
) -> Result<(), AuthorizeError> {
    let state = machine.common();
    if NodeQuestion::is_kind_of(query) {
        let monitor = |what| requester.privileged(Privilege::Monitor, what);
        return match NodeQuestion::decode(query)? {
            NodeQuestion::Events { .. } => monitor("read the events of nodes"),
            NodeQuestion::Clients => monitor("list the clients of nodes"),
            NodeQuestion::LogLevels { set: None } => monitor("see what nodes log"),
            NodeQuestion::LogLevels { .. } => {
                authorize_intent(requester, &Intent::SetLogLevels, machine)
            }
            NodeQuestion::Archive { report: None }
            | NodeQuestion::Sightings
            | NodeQuestion::PeerState => Ok(()),
            NodeQuestion::Archive { .. } | NodeQuestion::Archiver(_) => {
                requester.privileged(Privilege::Backup, "report a backup")
            }
            // A gate whose clients must log in needn't be a user. The events name the reporter.
            NodeQuestion::Permits(_) | NodeQuestion::Report(_) => Ok(()),
            // Each user has rosters of its own.
            NodeQuestion::Roster(_) => Ok(()),
            _ => requester.admin("ask this question"),
        };
    }
    if Permissions::is_query(query) {
        return requester.admin("list users and roles");
    }
    if UserQuery::is_kind_of(query) {
        return Ok(());
    }
    match SessionQuery::decode(query)? {
        SessionQuery::Session { name } => requester.session_name(name, state),
        SessionQuery::Outcome { name, .. } => requester.session_answers(name, state),
        SessionQuery::Sessions { .. } => requester.admin("list sessions"),
    }
}
