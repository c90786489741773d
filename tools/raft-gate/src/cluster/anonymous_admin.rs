//! Warns the operator if anonymous clients have admin permissions. Clients that don't log in act as
//! the gate's own user.

use std::time::{Duration, Instant};

use raft_client::{Client, ClientError};
use raft_wire::{AdminRequest, IntendedAction};

/// How often the gate checks whether its own user is an admin. Roles can change at run time.
const ADMIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct AdminCheck {
    /// The gate's user, if the gate has warned that it is an admin.
    reported_admin: Option<String>,
    checked_at: Option<Instant>,
}

impl AdminCheck {
    /// Warns if the gate's own user is an admin, since anonymous clients then bypass all permissions.
    pub(super) fn run_if_due(&mut self, client: &mut Client) {
        if self.checked_at.is_some_and(|checked_at| checked_at.elapsed() < ADMIN_CHECK_INTERVAL) {
            return;
        }
        self.checked_at = Some(Instant::now());
        let Ok(admin) = fetch_user_if_admin(client) else { return };
        if let Some(user) = admin.as_deref().filter(|_| admin != self.reported_admin) {
            let detail = "clients that don't log in act as this admin, and may read and change all \
                          keys. Use --require-login, or give the gate a user of its own with \
                          --cert or --token-file";
            gate_event!(AnonymousAdmin; user, detail);
        }
        self.reported_admin = admin;
    }
}

/// Returns the client's user name if permissions are enabled and that user is an admin.
fn fetch_user_if_admin(client: &mut Client) -> Result<Option<String>, ClientError> {
    let users = client.known_users(&[])?.answer;
    let Some(user) = users.client.filter(|_| users.is_enabled) else { return Ok(None) };
    // A user who may not change the membership is not an admin. Checking that first avoids the
    // audit event that a denied `permissions()` call would cause.
    let denial =
        client.admin_request(&AdminRequest::CheckPermission(IntendedAction::ChangeMembers));
    if denial.is_ok_and(|reason| !reason.is_empty()) {
        return Ok(None);
    }
    let roles = match client.permissions() {
        Err(error) if error.is_permission_denied() => return Ok(None),
        // A node with --ignore-permissions responds to any user, so the roles must still be
        // checked.
        permissions => permissions?.answer.user_roles(&user).unwrap_or_default(),
    };
    Ok(roles.iter().any(|role| role.is_admin()).then_some(user))
}
