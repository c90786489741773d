//! Makes clients reconnect when the gate loses the leader, and when the leader is back.
//!
//! Many clients look up the master again only when their connection closes. So a gate that has lost
//! the leader disconnects them, just as Sentinel disconnects the clients of a master that it
//! demotes. Likewise, a client that has learned that the gate is a replica may reject writes until
//! its next handshake.

use super::Sentinel;
use crate::redis::gate::blocking::BlockingContext;
use crate::redis::gate::clients::{Client, ClientState, Clients};
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::ClientId;

impl Sentinel {
    /// Closes the Sentinel port until the next roster arrives, since the stale roster might name a
    /// failed master.
    pub(super) fn on_roster_lost(&mut self, context: &mut BlockingContext<'_>) {
        self.is_roster_stale = true;
        for id in context.clients.clients_on_sentinel_port() {
            force_reconnect(id, context);
        }
    }
}

/// Disconnects the clients that use Sentinel if another gate may serve them better.
pub(crate) fn fail_over_sentinel_clients(context: &mut BlockingContext<'_>) {
    let (clients, env) = (&*context.clients, context.env);
    let Err(cause) = env.health().check_leader_contact() else { return };
    let all = clients.iter().map(|(_, client)| client);
    let client_ids: Vec<ClientId> =
        all.filter(|client| can_fail_over(client, clients, env)).map(|client| client.id).collect();
    if !client_ids.is_empty() {
        gate_event!(ClientsDismissed; clients = client_ids.len(), reason:% = cause);
    }
    for id in client_ids {
        force_reconnect(id, context);
    }
}

fn can_fail_over(client: &Client, clients: &Clients, env: &Environment) -> bool {
    client.uses_cluster && !client.is_closing && clients.uses_sentinel(client, env)
}

/// Disconnects the clients that take the gate for a replica, if it reaches a leader again.
pub(crate) fn reconnect_clients_of_replica(context: &mut BlockingContext<'_>) {
    let (clients, env) = (&*context.clients, context.env);
    if env.health().check_leader_contact().is_err() {
        return;
    }
    // A client would resend all of a pipeline that is cut off, including its writes.
    let is_due = |(slot, client): &(usize, &Client)| {
        client.was_told_replica && !client.is_closing && !clients.is_pipelining_writes(*slot, env)
    };
    let client_ids: Vec<ClientId> =
        clients.iter().filter(is_due).map(|(_, client)| client.id).collect();
    if !client_ids.is_empty() {
        let reason = "the leader is back, and these clients take the gate for a replica";
        gate_event!(ClientsDismissed; clients = client_ids.len(), reason);
    }
    for id in client_ids {
        close_after_replies(id, context);
    }
}

/// Like [`close_after_replies`], but a pending login gets no reply.
fn force_reconnect(id: ClientId, context: &mut BlockingContext<'_>) {
    let client = &mut context.clients[id.slot];
    // redis-rb tries the next sentinel after a lost connection, but not after an `AUTH` error.
    client.is_killed |= matches!(client.state, ClientState::LoggingIn(_));
    close_after_replies(id, context);
}

/// Closes a connection once the commands that were already read have their replies.
fn close_after_replies(id: ClientId, context: &mut BlockingContext<'_>) {
    let client = &mut context.clients[id.slot];
    client.is_closing = true;
    client.must_reconnect = true;
    context.on_hangup(id.slot);
    context.clients.wake(id);
}
