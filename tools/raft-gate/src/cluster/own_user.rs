//! Finds out whether the gate's own user is an admin, as whom anonymous clients must not act.

use raft_client::{Client, ClientError};
use raft_state::kv::UserQueryResponse;
use raft_wire::{AdminRequest, IntendedAction};

/// Whether permissions are on and the client's user is an admin. The client has just read `users`,
/// and `was_admin` is the previous result.
pub(super) fn is_admin(
    client: &mut Client,
    users: &UserQueryResponse,
    was_admin: bool,
) -> Result<bool, ClientError> {
    let Some(user) = users.client.as_ref().filter(|_| users.is_enabled) else { return Ok(false) };
    // Unlike a denied `permissions()` call, this causes no audit event.
    let denial =
        client.admin_request(&AdminRequest::CheckPermission(IntendedAction::ChangeMembers))?;
    if !denial.is_empty() || was_admin {
        return Ok(denial.is_empty());
    }
    // A node with --ignore-permissions denies nothing to any user.
    let roles = client.permissions()?.answer.user_roles(user).unwrap_or_default();
    Ok(roles.iter().any(|role| role.is_admin()))
}
