//! The settings of the Sentinel emulation.

use raft_commands::redis::link::{Topic, TopicKind};
use raft_ops::config::Address;
use raft_state::kv::TokenHash;
use raft_wire::{GateAnnouncement, GateInfo};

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

#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelSettings {
    /// The master names that appear in `SENTINEL MASTERS` and in events.
    pub(crate) master_names: Vec<String>,
    /// The advertised address of the data port. If `None`, the address that the client connected to
    /// is used.
    pub(crate) address: Option<Address>,
    pub(crate) is_disabled_on_data_port: bool,
    /// The password of the Sentinel port.
    pub(crate) password: Option<TokenHash>,
    /// What this gate announces to the other gates, if it has a Sentinel port.
    pub(crate) announcement: Option<GateAnnouncement>,
}

impl SentinelSettings {
    pub(crate) fn local_gate(&self) -> Option<&GateInfo> {
        self.announcement.as_ref().map(|announcement| &announcement.gate)
    }

    pub(crate) fn is_other_gate(&self, gate: &GateInfo) -> bool {
        self.local_gate().is_none_or(|local| local.id != gate.id)
    }

    /// Whether the data port reserves this channel for Sentinel, so that no `PUBLISH` can redirect
    /// its subscribers, with their passwords, to another server.
    pub(crate) fn is_reserved_topic(&self, topic: &Topic) -> bool {
        !self.is_disabled_on_data_port
            && topic.kind == TopicKind::Channel
            && EVENT_CHANNELS.iter().any(|name| topic.name == name)
    }
}
