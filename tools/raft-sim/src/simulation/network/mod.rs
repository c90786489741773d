//! The simulated network. A connection is a pair of byte streams, whose data may be delayed,
//! fragmented or never delivered.
//!
//! As in TCP, lost data is retransmitted. A cut link therefore holds data back until the link is
//! restored or the sender times out. Messages are duplicated, lost and reordered when connections
//! break and new ones are opened.
//!
//! A socket is identified by a connection id and a `side`: 0 for the dialer and 1 for the acceptor.
//! A `direction` is the side that sends. *Address index* n stands for the IP address 10.0.0.(n +
//! 1). All times are in nanoseconds.

mod delivery;
mod egress;
mod sockets;
mod types;

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::net::SocketAddr;

pub(crate) use self::egress::EgressLimit;
pub(crate) use self::types::{NetworkConditions, NetworkEvent, ReadinessEvent, SocketOwner};
use super::random::Random;

/// The bounds of the retransmission backoff.
const MIN_RETRANSMIT_NANOS: u64 = 200_000_000;
const MAX_RETRANSMIT_NANOS: u64 = 2_000_000_000;

/// How long TCP keepalive takes to detect that the peer of an idle connection is gone.
const KEEPALIVE_TIMEOUT_NANOS: u64 = 19_000_000_000;

/// One side of a connection.
#[derive(Debug)]
struct SocketState {
    owner: SocketOwner,
    /// The generation of the process that owns the socket.
    generation: u64,
    /// The token under which the owner has registered the socket for readiness events.
    token: Option<usize>,
    is_open: bool,
    is_connected: bool,
    error: Option<ErrorKind>,
    /// How long bytes may stay unacknowledged.
    ack_timeout: u64,
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    recv_buffer: VecDeque<u8>,
    in_flight_bytes: usize,
    /// The part of the bytes in flight that waits for the sender's link.
    unsent: VecDeque<u8>,
    /// Whether the FIN waits behind `unsent`.
    is_fin_unsent: bool,
    retransmit_queue: VecDeque<Box<[u8]>>,
    last_arrival_at: u64,
    /// Whether the sender has shut down its write half.
    is_fin_sent: bool,
    /// Whether the end of the stream has reached the receiver.
    is_fin_received: bool,
    /// Whether the FIN is also waiting for retransmission.
    is_fin_queued: bool,
    unacked_since: Option<u64>,
    is_writer_blocked: bool,
    is_retransmit_scheduled: bool,
}

#[derive(Debug)]
struct ConnectionState {
    sockets: [SocketState; 2],
    /// The two directions, indexed by the sending side.
    pipes: [Pipe; 2],
    is_established: bool,
    /// The address that was dialed.
    address_index: usize,
}

/// The network state of a simulated host.
#[derive(Debug, Default)]
pub(crate) struct NetworkHost {
    /// Whether the host is powered on.
    pub(crate) is_powered_on: bool,
    /// Whether a process is listening for connections.
    pub(crate) is_listening: bool,
    /// Whether inbound connections from other hosts are blocked. Outbound connections still work.
    pub(crate) is_firewalled: bool,
    /// Identifies the host's process. It is incremented whenever a process exits.
    pub(crate) generation: u64,
    /// The zero-based index of the node that runs on the host.
    pub(crate) node_index: usize,
    accept_backlog: VecDeque<usize>,
    /// The connection ids and directions that wait for the host's link. The first one is using it.
    senders: VecDeque<(usize, usize)>,
}

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) now: u64,
    pub(crate) conditions: NetworkConditions,
    pub(crate) egress_limit: Option<EgressLimit>,
    pub(crate) hosts: Vec<NetworkHost>,
    /// The id of the host at each address index, if any.
    pub(crate) host_by_address: Vec<Option<usize>>,
    /// Maps `(dialing host, address index)` to the host that is reached instead, for hosts on a
    /// separate network.
    pub(crate) route_overrides: BTreeMap<(usize, usize), usize>,
    connections: Vec<Option<Box<ConnectionState>>>,
    /// The number of active cuts on each directed link, indexed by `from * hosts.len() + to`.
    cut_counts: Vec<u32>,
    /// For each `(dialer, target)` pair, the time until which a firewall rejects new connections.
    rejected_until: BTreeMap<(SocketOwner, SocketOwner), u64>,
    rng: Random,
    /// Newly scheduled events with their times, which the simulation moves to its event queue.
    pub(crate) scheduled_events: Vec<(u64, NetworkEvent)>,
    pub(crate) readiness_events: Vec<ReadinessEvent>,
}

impl Network {
    pub(crate) fn new(host_count: usize, conditions: NetworkConditions, rng: Random) -> Network {
        Network {
            now: 0,
            conditions,
            egress_limit: None,
            hosts: (0..host_count)
                .map(|node_index| NetworkHost { node_index, ..NetworkHost::default() })
                .collect(),
            host_by_address: (0..host_count).map(Some).collect(),
            route_overrides: BTreeMap::new(),
            connections: Vec::new(),
            cut_counts: vec![0; host_count * host_count],
            rejected_until: BTreeMap::new(),
            rng,
            scheduled_events: Vec::new(),
            readiness_events: Vec::new(),
        }
    }

    /// Adds or removes one cut on the directed link between two hosts. Cuts can overlap.
    pub(crate) fn set_link_cut(&mut self, from: usize, to: usize, is_cut: bool) {
        let link_index = from * self.hosts.len() + to;
        let cut_count = &mut self.cut_counts[link_index];
        *cut_count = if is_cut { *cut_count + 1 } else { cut_count.saturating_sub(1) };
    }

    /// Resets all connections between two hosts, and rejects new connections until the given time.
    pub(crate) fn reject_connections(&mut self, host_a: usize, host_b: usize, until: u64) {
        let (host_a, host_b) = (SocketOwner::Host(host_a), SocketOwner::Host(host_b));
        let links = [(host_a, host_b), (host_b, host_a)];
        self.rejected_until.extend(links.map(|link| (link, until)));
        for connection_id in 0..self.connections.len() {
            let Some(ConnectionState { sockets, .. }) = self.connections[connection_id].as_deref()
            else {
                continue;
            };
            if links.contains(&(sockets[0].owner, sockets[1].owner)) {
                (0..2).for_each(|side| {
                    self.fail_socket(connection_id, side, ErrorKind::ConnectionReset)
                });
            }
        }
    }

    /// Restores all links, and resets all half-open connections.
    pub(crate) fn heal(&mut self) {
        self.cut_counts.fill(0);
        for connection_id in 0..self.connections.len() {
            for side in 0..2 {
                self.reset_if_half_open(connection_id, side);
            }
        }
    }

    /// Schedules a reset for a socket whose peer has disappeared without sending a FIN.
    fn reset_if_half_open(&mut self, connection_id: usize, side: usize) {
        let is_half_open = self.connections[connection_id].as_ref().is_some_and(|connection| {
            connection.is_established
                && connection.sockets[side].is_open
                && !connection.sockets[1 - side].is_open
                && !connection.pipes[1 - side].is_fin_sent
        });
        if is_half_open {
            self.schedule(NetworkEvent::Reset { connection_id, side });
        }
    }

    fn is_reachable(&self, from: SocketOwner, to: SocketOwner) -> bool {
        let is_cut = match (from, to) {
            (SocketOwner::Host(from), SocketOwner::Host(to)) => {
                self.cut_counts[from * self.hosts.len() + to] > 0
            }
            _ => false,
        };
        self.has_power(from) && self.has_power(to) && !is_cut
    }

    fn has_power(&self, owner: SocketOwner) -> bool {
        !matches!(owner, SocketOwner::Host(host_id) if !self.hosts[host_id].is_powered_on)
    }

    fn random_delay(&mut self) -> u64 {
        let (min, max) = self.conditions.delay_nanos;
        let mut delay = self.rng.between(min, max);
        if self.rng.permille(self.conditions.spike_permille) {
            delay += self.rng.below(self.conditions.max_spike_nanos);
        }
        delay
    }

    /// Schedules `event` after a random network delay.
    fn schedule(&mut self, event: NetworkEvent) {
        let delay = self.random_delay();
        self.scheduled_events.push((self.now + delay, event));
    }

    /// Resets a random established connection, if there is one, and returns the owners of its
    /// sockets. Only one side sees the reset unless `notify_both` is set.
    pub(crate) fn reset_random_connection(
        &mut self,
        notify_both: bool,
    ) -> Option<(SocketOwner, SocketOwner)> {
        let open_ids: Vec<usize> = (0..self.connections.len())
            .filter(|connection_id| {
                let connection = self.connections[*connection_id].as_ref();
                connection.is_some_and(|connection| {
                    connection.is_established
                        && connection.sockets.iter().all(|socket| socket.is_open)
                })
            })
            .collect();
        let connection_id = *self.rng.pick(&open_ids)?;
        let owners = self.connections[connection_id]
            .as_ref()
            .map(|connection| [connection.sockets[0].owner, connection.sockets[1].owner])?;
        let first_side = self.rng.below(2) as usize;
        self.fail_socket(connection_id, first_side, ErrorKind::ConnectionReset);
        if notify_both {
            self.fail_socket(connection_id, 1 - first_side, ErrorKind::ConnectionReset);
        }
        Some((owners[0], owners[1]))
    }

    /// Returns the host on the other side of the connection, or `None` if the peer isn't a host.
    pub(crate) fn peer_host(&self, connection_id: usize, side: usize) -> Option<usize> {
        match self.connections[connection_id].as_ref()?.sockets[1 - side].owner {
            SocketOwner::Host(host_id) => Some(host_id),
            _ => None,
        }
    }

    /// Stops listening on a host whose process has exited, and closes the connections in its accept
    /// backlog.
    pub(crate) fn on_process_exit(&mut self, host_id: usize) {
        self.hosts[host_id].is_listening = false;
        self.hosts[host_id].generation += 1;
        for connection_id in std::mem::take(&mut self.hosts[host_id].accept_backlog) {
            self.close(connection_id, 1);
        }
    }

    /// Returns whether `event` must be dropped because `owner` would have sent it after crashing at
    /// `crashed_at`, in the middle of an event loop iteration. Such data never left the host, and
    /// the peer gets a reset instead.
    pub(crate) fn cancel_if_sent_after_crash(
        &mut self,
        event: &NetworkEvent,
        owner: SocketOwner,
        crashed_at: u64,
    ) -> bool {
        let (NetworkEvent::Data { connection_id, direction, sent_at, .. }
        | NetworkEvent::Fin { connection_id, direction, sent_at }) = event
        else {
            return false;
        };
        let Some(connection) = &self.connections[*connection_id] else { return false };
        if *sent_at <= crashed_at || connection.sockets[*direction].owner != owner {
            return false;
        }
        self.schedule(NetworkEvent::Reset { connection_id: *connection_id, side: 1 - *direction });
        true
    }
}

/// Returns the address with this zero-based index. Initially, each host's address index equals its
/// id.
pub(crate) fn socket_addr(address_index: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, address_index as u8 + 1], 3111))
}

/// The inverse of `socket_addr`.
pub(crate) fn to_address_index(address: SocketAddr) -> usize {
    match address {
        SocketAddr::V4(address) => usize::from(address.ip().octets()[3]).saturating_sub(1),
        SocketAddr::V6(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn reliable_network() -> Network {
        let conditions = NetworkConditions { split_permille: 0, ..NetworkConditions::BASELINE };
        let mut network = Network::new(2, conditions, Random::stream(1, "network"));
        for host in &mut network.hosts {
            (host.is_powered_on, host.is_listening) = (true, true);
        }
        network
    }

    /// Processes all events up to `deadline`.
    pub(super) fn run_until(network: &mut Network, deadline: u64) {
        while let Some(next_index) =
            (0..network.scheduled_events.len()).min_by_key(|i| network.scheduled_events[*i].0)
            && network.scheduled_events[next_index].0 <= deadline
        {
            let (at, event) = network.scheduled_events.swap_remove(next_index);
            network.now = at;
            network.handle_event(event);
        }
        network.now = deadline;
    }

    #[test]
    fn peer_exit_is_detected_despite_cut_link() {
        let (one_second, ack_timeout) = (1_000_000_000, 3_000_000_000);
        for should_heal in [false, true] {
            let mut network = reliable_network();
            let connection_id = network.dial(SocketOwner::Host(0), 1, ack_timeout).unwrap();
            run_until(&mut network, one_second);
            network.accept(1);
            network.set_ack_timeout(connection_id, 1, ack_timeout);
            network.set_link_cut(1, 0, true);
            network.close(connection_id, 1);
            run_until(&mut network, 10 * one_second);
            network.set_link_cut(1, 0, false);
            run_until(&mut network, 15 * one_second);
            assert!(
                network.is_connected(connection_id).is_ok(),
                "the dialer hasn't been notified yet"
            );
            if should_heal {
                network.heal();
                run_until(&mut network, 16 * one_second);
            } else {
                run_until(&mut network, 10 * one_second + KEEPALIVE_TIMEOUT_NANOS);
            }
            assert!(network.is_connected(connection_id).is_err());
        }
    }
}
