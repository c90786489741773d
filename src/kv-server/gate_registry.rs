//! The leader's registry of gates that emulate Redis Sentinel. A group's *roster* lists its gates
//! in the order in which they take over as the Redis master.
//!
//! The registry is only in memory, so it works even when the store is full, and no command can read
//! or modify it. A gate only sees the gates of its own user. Gates therefore need no privileges,
//! and no other user can redirect their clients.

use std::net::SocketAddr;
use std::time::Duration;

use raft_model::Time;
use raft_ops::config::is_loopback_host;
use raft_server::driver::{ClientId, ClientIdentity, Clients, StreamContext};
use raft_state::machine::users::Permissions;
use raft_wire::{GateAnnouncement, GateInfo, GateRoster};

/// A gate that is silent for this long is removed. A new leader waits equally long for all gates to
/// announce themselves.
const GATE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of gates across all groups. Additional gates receive their group's roster,
/// but aren't listed in it.
const MAX_REGISTRATIONS: usize = 1024;

/// The gates of all groups, ordered by rank and then by arrival. Each connection registers at most
/// one gate.
#[derive(Debug, Default)]
pub(super) struct GateRegistry(Vec<Registration>);

/// Identifies a group: the user of its gates, and the id that they announce.
#[derive(Clone, PartialEq, Eq, Debug)]
struct GroupKey {
    owner: String,
    id: u64,
}

#[derive(Debug)]
struct Registration {
    client: ClientId,
    group: GroupKey,
    /// The time since which the group has continuously had gates.
    group_active_since: Time,
    /// The gate's position in the previous leader's roster, or `GateAnnouncement::UNRANKED`.
    rank: u8,
    is_restarting: bool,
    is_stopping: bool,
    last_seen: Time,
    gate: GateInfo,
}

impl GateRegistry {
    fn remove_stale(&mut self, now: Time, is_connected: impl Fn(ClientId) -> bool) {
        self.0.retain(|entry| {
            (entry.is_restarting || is_connected(entry.client))
                && now.since(entry.last_seen) < GATE_TIMEOUT
        });
    }

    fn group_members(&self, group: &GroupKey) -> impl Iterator<Item = &Registration> {
        self.0.iter().filter(move |entry| entry.group == *group)
    }

    fn register(
        &mut self,
        client: ClientId,
        owner: String,
        announcement: GateAnnouncement,
        now: Time,
    ) -> GateRoster {
        let group = GroupKey { owner, id: announcement.group };
        let group_active_since =
            self.group_members(&group).next().map_or(now, |entry| entry.group_active_since);
        // The roster is complete once every live gate has had time to announce itself.
        let is_complete = now.since(group_active_since) >= GATE_TIMEOUT;
        let is_restarting = announcement.rank == GateAnnouncement::RESTARTING_MASTER;
        let is_stopping = announcement.rank == GateAnnouncement::STOPPING_MASTER;
        let last_rank = if is_restarting || is_stopping { 0 } else { announcement.rank };
        // Once it is complete, a new gate goes last: a former master that reconnects must not take the
        // clients back.
        let rank = if is_complete { GateAnnouncement::UNRANKED } else { last_rank };
        let gate = announcement.gate;
        self.upsert(Registration {
            client,
            group: group.clone(),
            group_active_since,
            rank,
            is_restarting,
            is_stopping,
            last_seen: now,
            gate,
        });
        // Gates neither replace nor vouch for a master that is missing from an incomplete roster.
        if self.group_members(&group).any(|entry| entry.is_stopping) {
            return GateRoster { is_complete: false, gates: Vec::new() };
        }
        let members = self.group_members(&group).take(GateRoster::MAX_GATES);
        GateRoster { is_complete, gates: members.map(|entry| entry.gate.clone()).collect() }
    }

    /// Inserts or refreshes a registration. A gate that is already registered keeps its position.
    fn upsert(&mut self, registration: Registration) {
        let is_same_gate = |entry: &Registration| {
            entry.gate.id == registration.gate.id && entry.group == registration.group
        };
        self.0.retain(|entry| entry.client != registration.client || is_same_gate(entry));
        if let Some(index) = self.0.iter().position(is_same_gate) {
            self.0[index] = Registration { rank: self.0[index].rank, ..registration };
        } else if self.0.len() < MAX_REGISTRATIONS {
            let index = self.0.partition_point(|entry| entry.rank <= registration.rank);
            self.0.insert(index, registration);
        }
    }

    /// Registers the announcing gate, and returns the roster of its group.
    pub(crate) fn handle_announcement(
        &mut self,
        context: &mut StreamContext<'_>,
        permissions: &Permissions,
        client: ClientId,
        mut announcement: GateAnnouncement,
    ) -> GateRoster {
        let Some(leader_address) = context.address_if_leader() else {
            return GateRoster { is_complete: false, gates: Vec::new() };
        };
        if let Some(gate_host) =
            public_host(&context.clients.origin(client).address, leader_address)
        {
            fill_in_hosts(&mut announcement.gate, &gate_host);
        }
        let Some(owner) = gate_owner(context.clients, permissions, client) else {
            return GateRoster { is_complete: true, gates: Vec::new() };
        };
        self.remove_stale(context.now, |client| context.clients.is_connected(client));
        self.register(client, owner, announcement, context.now)
    }
}

/// Returns the user name that a gate has authenticated as. If permissions are disabled, all clients
/// are trusted and share the empty name.
fn gate_owner(
    clients: &mut Clients,
    permissions: &Permissions,
    client: ClientId,
) -> Option<String> {
    if !permissions.is_enabled() {
        return Some(String::new());
    }
    match clients.identity(client) {
        // A gate whose clients must log in may have the certificate of a user who doesn't exist.
        ClientIdentity::User(name) => Some(name),
        _ => clients.requester(client, permissions).user().map(str::to_owned),
    }
}

/// Returns the host under which other hosts can reach the gate that connects from `gate_address`,
/// if there is one. A gate that connects over loopback is on the leader's host.
fn public_host(gate_address: &str, leader_address: &str) -> Option<String> {
    let remote_ip = gate_address.parse::<SocketAddr>().ok()?.ip().to_canonical();
    if !remote_ip.is_loopback() {
        return Some(remote_ip.to_string());
    }
    let (host, _) = leader_address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    (!is_loopback_host(host)).then(|| host.to_owned())
}

/// Replaces the gate's wildcard (empty) hosts with `host`.
fn fill_in_hosts(gate: &mut GateInfo, host: &str) {
    for endpoint in [&mut gate.data, &mut gate.sentinel] {
        if endpoint.host.is_empty() {
            host.clone_into(&mut endpoint.host);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement(id: u64, rank: u8) -> GateAnnouncement {
        GateAnnouncement { group: 0, rank, gate: GateInfo { id, ..GateInfo::default() } }
    }

    #[test]
    fn new_leader_restores_order_and_returning_gate_comes_last() {
        let mut registry = GateRegistry::default();
        // Gate `id` announces itself. Returns whether the roster is complete, and its gate ids.
        let mut announce = |now_secs, id, rank| {
            let now = Time::ZERO + Duration::from_secs(now_secs);
            registry.remove_stale(now, |_| true);
            let roster =
                registry.register(ClientId(id), String::new(), announcement(id, rank), now);
            (roster.is_complete, Vec::from_iter(roster.gates.iter().map(|gate| gate.id)))
        };
        assert_eq!(announce(0, 9, GateAnnouncement::UNRANKED), (false, vec![9]));
        assert_eq!(announce(0, 8, 1), (false, vec![8, 9]));
        assert_eq!(announce(0, 7, 0), (false, vec![7, 8, 9]));
        assert_eq!(announce(2, 9, 0), (false, vec![7, 8, 9]));
        assert_eq!(announce(2, 8, 1), (false, vec![7, 8, 9]));
        assert_eq!(announce(3, 9, 2), (true, vec![8, 9]));
        assert_eq!(announce(4, 7, 0), (true, vec![8, 9, 7]));
        // If all gates were silent, it was probably the leader that paused.
        assert_eq!(announce(60, 7, 2), (false, vec![7]));
        assert_eq!(announce(60, 8, 0), (false, vec![8, 7]));
    }

    #[test]
    fn loopback_gate_gets_the_leader_host() {
        for (gate_address, leader_address, expected_host) in [
            ("10.0.0.2:9", "a.example:1", Some("10.0.0.2")),
            ("127.0.0.1:9", "a.example:1", Some("a.example")),
            ("[::1]:9", "[fd00::1]:1", Some("fd00::1")),
            ("127.0.0.1:9", "127.0.0.1:1", None),
            ("127.0.0.1:9", "localhost:1", None),
        ] {
            assert_eq!(public_host(gate_address, leader_address).as_deref(), expected_host);
        }
    }

    #[test]
    fn registrations_are_limited_per_connection_and_in_total() {
        let mut registry = GateRegistry::default();
        // Announces gate `id` over the connection `client`, and returns the length of the roster.
        let mut announce = |client, id| {
            registry
                .register(ClientId(client), String::new(), announcement(id, 0), Time::ZERO)
                .gates
                .len()
        };
        assert_eq!([announce(1, 1), announce(1, 2), announce(2, 2)], [1; 3]);
        let max_roster_len = (0..2 * MAX_REGISTRATIONS as u64).map(|id| announce(id, id)).max();
        assert_eq!(max_roster_len, Some(GateRoster::MAX_GATES));
        assert_eq!(registry.0.len(), MAX_REGISTRATIONS);
    }
}
