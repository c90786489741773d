//! `RequirePermissions`: a cluster that never serves a client without permissions.
//!
//! While its state has permissions off, a node is *closed*, and a closed leader appends the entries
//! that create an admin and turn them on. Both depend only on the replicated state. So any later
//! leader completes what the first has begun, a node that joins is closed until it has caught up,
//! and a restored backup is treated like a new cluster.

use raft_model::events::HealthCode;
use raft_model::names::ADMIN_USER;
use raft_model::{AuditActor, EntryKind};
use raft_state::machine::users::{PermissionChange, Permissions, Role};
use raft_wire::{AdminRequest, RequestBody};

use super::AccessControl;
use super::audit::describe_permission_change;
use crate::driver::clients::{RequestError, Requester};
use crate::driver::consensus::{AuditedChange, ChangeSubject, HealthProblem, RaftHandle};
use crate::driver::log::Log;
use crate::driver::replica::Replica;

/// The name of the first admin's role, unless a role without `admin` has it.
const ADMIN_ROLE: &str = "root";

impl AccessControl {
    pub(crate) const fn require_permissions(&mut self) {
        self.is_required = true;
    }

    #[inline]
    pub(crate) fn is_closed(&self, replica: &Replica) -> bool {
        self.is_required && !replica.common_state().permissions().is_enabled()
    }

    /// Rejects a command that would turn required permissions off.
    pub(crate) fn check_disabling(&self, command: &[u8]) -> Result<(), RequestError> {
        match PermissionChange::decode(command) {
            Ok(PermissionChange::Disable) if self.is_required => {
                Err(RequestError::PermissionsRequired)
            }
            _ => Ok(()),
        }
    }

    /// On a closed leader, appends what is missing to turn permissions on. Returns whether it has
    /// appended anything.
    pub(crate) fn enable_permissions(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        replica: &Replica,
    ) -> bool {
        if !self.stays_closed(consensus, replica) {
            return false;
        }
        let permissions = replica.common_state().permissions();
        let role = admin_role_name(permissions);
        let mut has_appended = false;
        for change in enabling_changes(permissions, &role) {
            let mut command = Vec::new();
            change.encode(&mut command);
            let Some(index) = log.propose_internal(consensus, EntryKind::PERMISSIONS, &command)
            else {
                break;
            };
            self.permission_entries.add(index, &command);
            let change = AuditedChange {
                subject: ChangeSubject::Permissions,
                actor: AuditActor::default(),
                description: describe_permission_change(&change),
            };
            self.log_change(consensus.outbox(), index, change);
            has_appended = true;
        }
        has_appended
    }

    /// Whether this node is closed, although it has applied all that earlier leaders have left, and
    /// every change of users and roles in its log.
    fn stays_closed(&self, consensus: &RaftHandle, replica: &Replica) -> bool {
        let (term, leader) = consensus.raft().term_and_leader();
        let applied = replica.common_state().applied();
        self.is_closed(replica)
            && leader.is_some()
            && applied.term == term
            && !self.has_unapplied_changes(applied.index)
    }

    pub(crate) fn closed_problem(
        &self,
        consensus: &RaftHandle,
        replica: &Replica,
    ) -> Option<HealthProblem> {
        let message = "it serves no client, because it has RequirePermissions, and permissions are \
                       off: set that key on the leader too, and restart it";
        self.stays_closed(consensus, replica)
            .then(|| (HealthCode::PermissionsOff, message.to_owned()))
    }
}

/// Why a closed node rejects a request.
pub(super) fn closed_error(consensus: &RaftHandle, replica: &Replica) -> RequestError {
    if replica.needs_leader_to_apply(consensus) {
        RequestError::PermissionsNeedLeader
    } else {
        RequestError::PermissionsNotEnabled
    }
}

/// Whether a closed node may go on to authorize this request. Some that need no permission are
/// missing here, because their response would tell a gate that everything is allowed.
pub(super) fn is_served_while_closed(requester: &Requester, request: &RequestBody) -> bool {
    match request {
        RequestBody::Ping | RequestBody::Status => true,
        // A peer may need these to repair its log, before there can be a leader.
        RequestBody::Log(_) | RequestBody::Snapshots | RequestBody::SnapshotPiece { .. } => {
            requester.is_node()
        }
        RequestBody::Read { query, .. } if AdminRequest::matches_tag(query) => matches!(
            AdminRequest::decode(query),
            Ok(AdminRequest::Archive
                | AdminRequest::ObservedAddresses
                | AdminRequest::PeerState
                | AdminRequest::DataAge)
        ),
        _ => false,
    }
}

/// Returns a name for the admin's role that gives no other user more rights.
fn admin_role_name(permissions: &Permissions) -> String {
    let is_taken =
        |name: &str| permissions.roles().any(|(other, role)| other == name && !role.is_admin());
    let (mut name, mut number) = (ADMIN_ROLE.to_owned(), 1);
    while is_taken(&name) {
        number += 1;
        name = format!("{ADMIN_ROLE}-{number}");
    }
    name
}

/// The changes that turn permissions on. There are none if the limit on users or roles leaves no
/// room for the admin, or the leader would append them forever.
fn enabling_changes<'a>(permissions: &Permissions, role: &'a str) -> Vec<PermissionChange<'a>> {
    let enable = PermissionChange::Enable { by: ADMIN_USER };
    if permissions.with_change(&enable).is_ok() {
        return vec![enable];
    }
    let changes = vec![
        PermissionChange::SetRole { name: role, role: Role::admin() },
        PermissionChange::SetUser { name: ADMIN_USER, roles: [role].into() },
        enable,
    ];
    let outcome =
        changes.iter().try_fold(permissions.clone(), |state, change| state.with_change(change));
    if outcome.is_ok() { changes } else { Vec::new() }
}
