//! Names the gates whose anonymous clients act as an admin, which bypasses all permissions.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use raft_model::events::HealthCode;
use raft_state::machine::users::Permissions;
use raft_wire::HealthReason;

use crate::driver::clients::{ClientOrigin, Clients, Requester};
use crate::driver::consensus::RaftHandle;
use crate::driver::replica::Replica;

/// The text of a health reason has room for about this many gates.
const MAX_NAMED_GATES: usize = 5;

/// Only the leader reports this, since every gate keeps a connection to it.
pub(crate) fn anonymous_admin_reason(
    consensus: &RaftHandle,
    clients: &Clients,
    replica: &Replica,
) -> Option<HealthReason> {
    let permissions = replica.common_state().permissions();
    if !permissions.is_enabled() || consensus.leader_term().is_none() {
        return None;
    }
    let gates: BTreeSet<String> = clients
        .unrestricted_gates()
        .filter_map(|gate| describe_if_admin(gate, permissions))
        .collect();
    let mut names = Vec::from_iter(gates.iter().take(MAX_NAMED_GATES).cloned());
    if gates.len() > names.len() {
        names.push(format!("{} more", gates.len() - names.len()));
    }
    let message = format!(
        "clients that don't log in act as an admin at {}: remove RequireLogin = False there, or \
         give the gate a user who isn't an admin",
        names.join(", and at ")
    );
    (!gates.is_empty()).then(|| HealthReason::new(HealthCode::AnonymousAdmin, None, message))
}

fn describe_if_admin(origin: &ClientOrigin, permissions: &Permissions) -> Option<String> {
    let requester = Requester::new(&origin.identity, permissions);
    let user = requester.user().filter(|_| requester.is_admin())?;
    let listen_address = origin.identity.unrestricted_gate()?.escape_debug();
    // A gate has many connections, which differ in their ports.
    let host = origin.address.parse::<SocketAddr>().map(|it| it.ip().to_canonical().to_string());
    let host = host.as_deref().unwrap_or(&origin.address);
    Some(format!("the gate {listen_address} on host {host} (user {user})"))
}
