//! Sentinel's channels. Their messages come only from changes of the roster.

use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::{Reply, glob};
use raft_ops::config::Address;
use raft_wire::{GatePort, ListedGate};

use super::{SentinelSettings, run_id};
use crate::redis::gate::Gate;
use crate::redis::gate::clients::Client;

/// The channels on which clients listen for Sentinel's events.
const EVENT_CHANNELS: [&str; 8] = [
    "+switch-master",
    "+replica-reconf-done",
    "+slave-reconf-done",
    "+slave",
    "+sentinel",
    "+sdown",
    "-sdown",
    "+reboot",
];

enum Event<'a> {
    Switched { from: &'a ListedGate },
    Joined(&'a ListedGate),
    Left(&'a ListedGate),
}

impl SentinelSettings {
    /// Whether the data port keeps this channel for Sentinel, so that no `PUBLISH` can send its subscribers to
    /// another server with their passwords.
    pub(crate) fn reserves(&self, topic: &Topic) -> bool {
        !self.is_off_on_data_port
            && topic.kind == TopicKind::Channel
            && EVENT_CHANNELS.iter().any(|name| topic.name == name)
    }
}

impl Gate {
    /// Takes over the gates that are present, and tells the subscribers what has changed.
    pub(crate) fn note_roster(&mut self, gates: &[ListedGate]) {
        let Some(master) = gates.first() else { return };
        self.is_roster_stale = false;
        let before = std::mem::replace(&mut self.roster, gates.to_vec());
        if let Some(from) = before.first().filter(|from| from.data != master.data) {
            log::info!(host = master.data.host, port = master.data.port; "master_switched");
            self.publish(&Event::Switched { from }, master);
        }
        for gate in missing_from(&before, gates) {
            self.publish(&Event::Joined(gate), master);
        }
        for gate in missing_from(gates, &before) {
            self.publish(&Event::Left(gate), master);
        }
    }

    fn publish(&mut self, event: &Event<'_>, master: &ListedGate) {
        let listeners = self.clients_on_sentinel_port();
        for name in self.settings.sentinel.names.clone() {
            for id in &listeners {
                let client = &self.clients[id.place];
                let (channel, text) = event.describe(&name, master, client);
                for message in messages_for(client, channel, &text) {
                    self.push(*id, &message);
                }
            }
        }
    }
}

/// Those of the `candidates` that aren't in the `list`.
fn missing_from<'a>(
    list: &[ListedGate],
    candidates: &'a [ListedGate],
) -> impl Iterator<Item = &'a ListedGate> {
    candidates.iter().filter(|candidate| list.iter().all(|gate| gate.id != candidate.id))
}

impl Event<'_> {
    /// Its channel and its text, for the master of this name.
    fn describe(&self, name: &str, master: &ListedGate, client: &Client) -> (&'static str, String) {
        let show = |listed: &GatePort| {
            let Address { host, port } = client.address_of(listed);
            format!("{host} {port}")
        };
        let master = show(&master.data);
        let about = |gate: &ListedGate| {
            format!("sentinel {} {} @ {name} {master}", run_id(gate), show(&gate.sentinel))
        };
        match self {
            Event::Switched { from } => {
                ("+switch-master", format!("{name} {} {master}", show(&from.data)))
            }
            Event::Joined(gate) => ("+sentinel", about(gate)),
            Event::Left(gate) => ("+sdown", about(gate)),
        }
    }
}

/// One message for each of the client's subscriptions that covers the channel.
fn messages_for(client: &Client, channel: &'static str, text: &str) -> Vec<Reply> {
    let content = [Reply::bulk(channel), Reply::bulk(text.to_owned())];
    let message = |head: &[Reply]| Reply::Push([head, &content].concat());
    let mut messages = Vec::new();
    if client.subscriber.names(TopicKind::Channel).contains(channel.as_bytes()) {
        messages.push(message(&[Reply::bulk("message")]));
    }
    for pattern in client.subscriber.names(TopicKind::Pattern) {
        if glob::matches(pattern, channel.as_bytes()) {
            messages.push(message(&[Reply::bulk("pmessage"), Reply::Bulk(pattern.clone())]));
        }
    }
    messages
}
