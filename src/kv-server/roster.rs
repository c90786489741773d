//! The gates that have announced themselves to this leader, in the order in which they become the master.
//!
//! The list is only in memory, so it works with a full store, and no command can see or change it. Gates see
//! only gates of their own user. So they need no privilege, and no other user can redirect their clients.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use raft_model::Time;
use raft_server::driver::{ClientId, Clients, Host, Identity};
use raft_state::machine::users::Permissions;
use raft_wire::{Announcement, ListedGate, Roster};

/// A gate that is silent for this long is dropped. A new leader waits as long for all gates to arrive.
const MAX_SILENCE: Duration = Duration::from_secs(3);

/// The most gates of all groups. Further ones get their group's roster, but aren't in it.
const MAX_ENTRIES: usize = 1024;

/// The gates of all groups, by rank and then by arrival. A connection has at most one.
#[derive(Debug, Default)]
pub(super) struct Rosters(Vec<Entry>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Group {
    owner: String,
    number: u64,
}

#[derive(Debug)]
struct Entry {
    client: ClientId,
    group: Group,
    /// Since when its group has had gates without interruption.
    group_since: Time,
    rank: u8,
    heard_at: Time,
    gate: ListedGate,
}

impl Rosters {
    fn drop_absent(&mut self, now: Time, is_connected: impl Fn(ClientId) -> bool) {
        self.0
            .retain(|entry| is_connected(entry.client) && now.since(entry.heard_at) < MAX_SILENCE);
    }

    fn of_group(&self, group: &Group) -> impl Iterator<Item = &Entry> {
        self.0.iter().filter(move |entry| entry.group == *group)
    }

    fn note(&mut self, client: ClientId, owner: String, said: Announcement, now: Time) -> Roster {
        let group = Group { owner, number: said.group };
        let group_since = self.of_group(&group).next().map_or(now, |entry| entry.group_since);
        let is_complete = now.since(group_since) >= MAX_SILENCE;
        // A master that returns must not take the clients back.
        let rank = if is_complete { Announcement::NEWCOMER } else { said.rank };
        let gate = said.gate;
        self.put(Entry { client, group: group.clone(), group_since, rank, heard_at: now, gate });
        let listed = self.of_group(&group).take(Roster::MAX_GATES);
        Roster { is_complete, gates: listed.map(|entry| entry.gate.clone()).collect() }
    }

    /// A gate that is listed already keeps its position.
    fn put(&mut self, new: Entry) {
        let is_same_gate = |entry: &Entry| entry.gate.id == new.gate.id && entry.group == new.group;
        self.0.retain(|entry| entry.client != new.client || is_same_gate(entry));
        if let Some(index) = self.0.iter().position(is_same_gate) {
            self.0[index] = Entry { rank: self.0[index].rank, ..new };
        } else if self.0.len() < MAX_ENTRIES {
            let index = self.0.partition_point(|entry| entry.rank <= new.rank);
            self.0.insert(index, new);
        }
    }

    /// Notes that a gate is present, and returns the roster of its group.
    pub(crate) fn note_gate(
        &mut self,
        host: &mut Host<'_>,
        permissions: &Permissions,
        client: ClientId,
        mut announcement: Announcement,
    ) -> Roster {
        let Some(own_address) = host.address_if_leader() else {
            return Roster { is_complete: false, gates: Vec::new() };
        };
        if let Some(public) = public_host(&host.clients.origin(client).address, own_address) {
            fill_in_hosts(&mut announcement.gate, &public);
        }
        let Some(owner) = owner_of_gate(host.clients, permissions, client) else {
            return Roster { is_complete: true, gates: Vec::new() };
        };
        self.drop_absent(host.now, |client| host.clients.is_connected(client));
        self.note(client, owner, announcement, host.now)
    }
}

/// The name that a gate has proved. Without permissions, all clients are trusted, and share the empty name.
fn owner_of_gate(
    clients: &mut Clients,
    permissions: &Permissions,
    client: ClientId,
) -> Option<String> {
    if !permissions.is_enabled() {
        return Some(String::new());
    }
    match clients.identity(client) {
        // A gate whose clients must log in may have the certificate of a user who doesn't exist.
        Identity::User(name) => Some(name),
        _ => clients.requester(client, permissions).user().map(str::to_owned),
    }
}

/// The host of a gate that calls from this address, unless it is useless on other hosts. One that calls over
/// loopback has the leader's host.
fn public_host(gate_address: &str, leader_address: &str) -> Option<String> {
    let remote = gate_address.parse::<SocketAddr>().ok()?.ip().to_canonical();
    if !remote.is_loopback() {
        return Some(remote.to_string());
    }
    let (host, _) = leader_address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    (!is_loopback).then(|| host.to_owned())
}

/// Replaces the wildcard addresses of a gate.
fn fill_in_hosts(gate: &mut ListedGate, host: &str) {
    for port in [&mut gate.data, &mut gate.sentinel] {
        if port.host.is_empty() {
            host.clone_into(&mut port.host);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement(id: u64, rank: u8) -> Announcement {
        Announcement { group: 0, rank, gate: ListedGate { id, ..ListedGate::default() } }
    }

    #[test]
    fn a_new_leader_restores_the_order_and_a_gate_that_returns_comes_last() {
        let mut rosters = Rosters::default();
        let mut announce = |second, id, rank| {
            let now = Time::ZERO + Duration::from_secs(second);
            rosters.drop_absent(now, |_| true);
            let roster = rosters.note(ClientId(id), String::new(), announcement(id, rank), now);
            (roster.is_complete, Vec::from_iter(roster.gates.iter().map(|gate| gate.id)))
        };
        assert_eq!(announce(0, 9, Announcement::NEWCOMER), (false, vec![9]));
        assert_eq!(announce(0, 8, 1), (false, vec![8, 9]));
        assert_eq!(announce(0, 7, 0), (false, vec![7, 8, 9]));
        assert_eq!(announce(2, 9, 0), (false, vec![7, 8, 9]));
        assert_eq!(announce(2, 8, 1), (false, vec![7, 8, 9]));
        assert_eq!(announce(3, 9, 2), (true, vec![8, 9]));
        assert_eq!(announce(4, 7, 0), (true, vec![8, 9, 7]));
        // If all are silent, it was probably the leader that paused.
        assert_eq!(announce(60, 7, 2), (false, vec![7]));
        assert_eq!(announce(60, 8, 0), (false, vec![8, 7]));
    }

    #[test]
    fn a_gate_that_calls_over_loopback_has_the_host_of_the_leader() {
        for (gate, leader, host) in [
            ("10.0.0.2:9", "a.example:1", Some("10.0.0.2")),
            ("127.0.0.1:9", "a.example:1", Some("a.example")),
            ("[::1]:9", "[fd00::1]:1", Some("fd00::1")),
            ("127.0.0.1:9", "127.0.0.1:1", None),
            ("127.0.0.1:9", "localhost:1", None),
        ] {
            assert_eq!(public_host(gate, leader).as_deref(), host);
        }
    }

    #[test]
    fn a_connection_has_one_entry_and_all_together_are_bounded() {
        let mut rosters = Rosters::default();
        let mut announce = |client, id| {
            rosters
                .note(ClientId(client), String::new(), announcement(id, 0), Time::ZERO)
                .gates
                .len()
        };
        assert_eq!([announce(1, 1), announce(1, 2), announce(2, 2)], [1; 3]);
        let longest = (0..2 * MAX_ENTRIES as u64).map(|id| announce(id, id)).max();
        assert_eq!(longest, Some(Roster::MAX_GATES));
        assert_eq!(rosters.0.len(), MAX_ENTRIES);
    }
}
