//! The event channels of Redis Sentinel, which the gate emulates.
//!
//! Events are published when the roster changes. The first gate in the roster is presented to
//! clients as the master. Each gate has a `data` endpoint for Redis commands, and a `sentinel`
//! endpoint for Sentinel commands.

use raft_commands::redis::link::TopicKind;
use raft_commands::redis::{Reply, glob};
use raft_ops::config::Address;
use raft_wire::{GateEndpoint, GateInfo};

use super::{Sentinel, run_id};
use crate::redis::gate::clients::{Client, Clients};
use crate::redis::gate::environment::Environment;
use crate::redis::gate::registry::Registries;
use crate::redis::gate::types::ClientId;

enum SentinelEvent<'a> {
    MasterSwitched { from: &'a GateInfo },
    GateJoined(&'a GateInfo),
    GateLeft(&'a GateInfo),
}

impl Sentinel {
    /// Replaces the roster, and notifies subscribers of the changes.
    pub(super) fn update_roster(
        &mut self,
        gates: &[GateInfo],
        clients: &mut Clients,
        env: &Environment,
    ) {
        let Some(master) = gates.first() else { return };
        self.is_roster_stale = false;
        let old_roster = std::mem::replace(&mut self.roster, gates.to_vec());
        let mut publish = |event: SentinelEvent<'_>| {
            send_event(&event, master, &clients.clients_on_sentinel_port(), clients, env)
        };
        if let Some(from) = old_roster.first().filter(|from| from.data != master.data) {
            gate_event!(MasterSwitched; host = master.data.host, port = master.data.port);
            publish(SentinelEvent::MasterSwitched { from });
        }
        for gate in missing_from(&old_roster, gates) {
            publish(SentinelEvent::GateJoined(gate));
        }
        for gate in missing_from(gates, &old_roster) {
            publish(SentinelEvent::GateLeft(gate));
        }
    }

    /// Makes each new pattern subscriber ask for the master. Lettuce does so only after an event,
    /// and may have missed one while it was reconnecting.
    ///
    /// The event is about a sentinel that doesn't exist, since `+switch-master` would make ioredis
    /// reconnect. It waits for a confirmed master, since Lettuce ignores the events just after one.
    pub(super) fn prompt_new_subscribers(
        &self,
        clients: &mut Clients,
        registries: &mut Registries,
        env: &Environment,
    ) {
        let Some(master) = self.roster.first().cloned() else { return };
        let sentinel = GateEndpoint { host: "0.0.0.0".to_owned(), port: 0 };
        let placeholder = GateInfo { sentinel, ..GateInfo::default() };
        let subscribers = Vec::from_iter(registries.take_new_pattern_subscribers());
        send_event(&SentinelEvent::GateLeft(&placeholder), &master, &subscribers, clients, env);
    }
}

impl SentinelEvent<'_> {
    /// The event's channel and payload, for the master called `name`.
    fn to_message(&self, name: &str, master: &GateInfo, client: &Client) -> (&'static str, String) {
        let format_address = |endpoint: &GateEndpoint| {
            let Address { host, port } = client.resolve_gate_address(endpoint);
            format!("{host} {port}")
        };
        let master = format_address(&master.data);
        let format_sentinel = |gate: &GateInfo| {
            format!(
                "sentinel {} {} @ {name} {master}",
                run_id(gate),
                format_address(&gate.sentinel)
            )
        };
        match self {
            SentinelEvent::MasterSwitched { from } => {
                ("+switch-master", format!("{name} {} {master}", format_address(&from.data)))
            }
            SentinelEvent::GateJoined(gate) => ("+sentinel", format_sentinel(gate)),
            SentinelEvent::GateLeft(gate) => ("+sdown", format_sentinel(gate)),
        }
    }
}

fn send_event(
    event: &SentinelEvent<'_>,
    master: &GateInfo,
    recipients: &[ClientId],
    clients: &mut Clients,
    env: &Environment,
) {
    for name in env.settings().sentinel.master_names.clone() {
        for id in recipients {
            let client = &clients[id.slot];
            let (channel, payload) = event.to_message(&name, master, client);
            for message in subscription_messages(client, channel, &payload) {
                clients.push_message(*id, &message);
            }
        }
    }
}

/// The `candidates` that aren't in `roster`.
fn missing_from<'a>(
    roster: &[GateInfo],
    candidates: &'a [GateInfo],
) -> impl Iterator<Item = &'a GateInfo> {
    candidates.iter().filter(|candidate| roster.iter().all(|gate| gate.id != candidate.id))
}

/// One message for each of the client's subscriptions that covers the channel.
fn subscription_messages(client: &Client, channel: &'static str, payload: &str) -> Vec<Reply> {
    let content = [Reply::bulk(channel), Reply::bulk(payload.to_owned())];
    let build_message = |prefix: &[Reply]| Reply::Push([prefix, &content].concat());
    let mut messages = Vec::new();
    if client.subscriber.topic_names(TopicKind::Channel).contains(channel.as_bytes()) {
        messages.push(build_message(&[Reply::bulk("message")]));
    }
    for pattern in client.subscriber.topic_names(TopicKind::Pattern) {
        if glob::matches(pattern, channel.as_bytes()) {
            messages.push(build_message(&[Reply::bulk("pmessage"), Reply::Bulk(pattern.clone())]));
        }
    }
    messages
}
