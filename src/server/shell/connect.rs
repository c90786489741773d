//! Opens connections: dials the other nodes, and accepts peers and clients.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;
use raft_model::events::CloseReason;
use raft_model::{Member, NodeId};
use raft_ops::config::Address;
use rustix::io::Errno;

use super::parts::listener::MAX_ACCEPTS_PER_ITERATION;
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use super::{HANDSHAKE_TIMEOUT, Server};
use crate::connections::connection::{Connection, ConnectionId, ConnectionStage, DialTarget};
use crate::connections::dialer::AddressSource;
use crate::connections::source::TRIAL_TIMEOUT;
use crate::driver::DriverInput;
use crate::io_trait::Io;

/// The delay before accepting again after running out of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

impl<I: Io> Server<I> {
    /// Dials the nodes in raft.ini and the `--join` address. This is how nodes find each other for
    /// bootstrap, and how a new node finds an existing cluster.
    pub(super) fn dial_configured_nodes(&mut self) {
        for node in self.settings.config().nodes.iter().filter(|node| node.id != self.local_id) {
            self.dialer.set_address(
                DialTarget::Node(node.id),
                AddressSource::Config,
                &node.address(),
                self.now,
            );
        }
        if let Some(seed_address) = self.join_policy.seed_address()
            && !self.phase.is_serving()
        {
            self.dialer.set_address(
                DialTarget::Seed,
                AddressSource::Config,
                seed_address,
                self.now,
            );
        }
    }

    /// Dials the members of a new configuration, at both their addresses in that configuration and
    /// those in raft.ini.
    ///
    /// Other nodes in raft.ini may have become members while this node was offline. They are also
    /// dialed as long as they may not know this node's address, that is, while it isn't a member or
    /// is listed with a different address.
    pub(super) fn dial_members(&mut self) {
        let NodePhase::Serving(serving) = &self.phase else { return };
        let (index, configuration) = serving.driver.raft().configuration();
        // The configuration may be far out of date if the directory may have been rolled back.
        let may_be_outdated = serving.protection.provenance().doubt.is_some()
            || serving.protection.awaited_non_members(serving.driver.raft()).next().is_some();
        if !self.dialer.update_configuration(index, may_be_outdated) {
            return;
        }
        let local_node = self.handshaker.local_node();
        let is_discoverable = !may_be_outdated
            && configuration
                .member(local_node.member)
                .is_some_and(|listed| listed.address == local_node.address);
        let mut members = configuration.members().to_vec();
        // A replaced member is listed twice during the change. The new one is sorted last, so its
        // address overwrites the old one below.
        members.sort_by_key(|member| member.standing.target_role().is_some());
        self.dial_configured_nodes();
        for member in members.iter().filter(|member| member.id != self.local_id) {
            if let Ok(address) = member.address.parse::<Address>() {
                self.dialer.set_address(
                    DialTarget::Node(member.id),
                    AddressSource::Log,
                    &address,
                    self.now,
                );
            }
        }
        let is_listed = |id: NodeId| members.iter().any(|member| member.id == id);
        self.dialer
            .retain(|target| target.node_id().is_some_and(|id| is_listed(id) || !is_discoverable));
    }

    /// Records the address that member `id` advertised in its hello.
    pub(super) fn record_advertised_address(&mut self, id: NodeId, address: &str) {
        if let Ok(address) = address.parse()
            && self.dialer.address(DialTarget::Node(id)).is_some()
        {
            self.dialer.set_address(DialTarget::Node(id), AddressSource::Hello, &address, self.now);
        }
    }

    /// Handles a peer's report of its leader, and dials that leader if it isn't connected. The
    /// leader may be missing from this node's configuration and unable to dial this node.
    pub(super) fn on_leader_hint(&mut self, leader: Member, address: &str) {
        if let Ok(address) = address.parse()
            && leader.id != self.local_id
            && self.links.send_connection(leader).is_none()
        {
            self.dialer.set_address(
                DialTarget::Node(leader.id),
                AddressSource::Follower,
                &address,
                self.now,
            );
        }
    }

    /// Starts connecting to `target`, at an IP address where it was observed or else at one that
    /// its name resolves to. If name resolution would block, this only starts the resolution.
    pub(super) fn dial(&mut self, target: DialTarget) {
        let Some(address) = self.dialer.address(target).cloned() else { return };
        let observed = self.dialer.take_observed_address(target, self.now);
        let socket_addr = observed.or_else(|| self.dialer.pop_resolved_address(target));
        let socket_addr = socket_addr.or_else(|| {
            self.dialer.on_resolving(target);
            self.io.resolve(target, &address)
        });
        let Some(socket_addr) = socket_addr else { return };
        let advertised = self.handshaker.local_node().address.parse().ok();
        let own_ip = advertised.and_then(|own| self.io.own_source_ip(&own, socket_addr));
        let source = self.dialer.choose_source(target, socket_addr, own_ip);
        let ack_timeout = self.settings.ack_timeout();
        match self.io.connect(socket_addr, source, ack_timeout) {
            Ok(stream) => {
                let connection = Connection::outbound(stream, socket_addr, target, self.now);
                if let Some(id) = self.register_connection(connection) {
                    self.dialer.on_dialed(target, id);
                    if self.dialer.is_trial(target) {
                        self.deadlines.set(TimerKind::Handshake(id), self.now + TRIAL_TIMEOUT);
                    }
                }
            }
            Err(error) => {
                self.on_dial_failed(target, &error.to_string());
                self.detect_closed_port(target, socket_addr, &error);
            }
        }
    }

    /// Handles the result of resolving a target's host name.
    pub(super) fn on_resolved(&mut self, target: DialTarget, result: io::Result<Vec<SocketAddr>>) {
        match result {
            Ok(addresses) => self.dialer.on_resolved(target, addresses, self.now),
            Err(error) => {
                if self.dialer.on_unresolved(target) {
                    self.on_dial_failed(target, &error.to_string());
                }
            }
        }
    }

    /// Closes a connection whose handshake isn't complete after [`HANDSHAKE_TIMEOUT`].
    pub(super) fn on_handshake_timeout(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        let deadline = connection.opened_at + HANDSHAKE_TIMEOUT;
        let is_trial = self.now < deadline;
        let ConnectionStage::Connecting(_) = connection.stage else {
            if is_trial {
                return self.deadlines.set(TimerKind::Handshake(id), deadline);
            }
            return self.close(id, CloseReason::HandshakeTimeout.as_str());
        };
        // Released versions of raft-ctl recognize an unreachable node by the OS error.
        let timeout = if is_trial { TRIAL_TIMEOUT } else { HANDSHAKE_TIMEOUT };
        let (seconds, error) = (timeout.as_secs_f32(), io::Error::from(Errno::TIMEDOUT));
        self.close(id, &format!("no TCP connection within {seconds} s: {error}"));
    }

    /// Called when the last connection to `member` has closed. If the member is the leader, an
    /// immediate redial reveals whether its port is closed.
    pub(super) fn redial_if_leader(&mut self, member: Member) {
        if self.driver().is_some_and(|driver| driver.raft().term_and_leader().1 == Some(member)) {
            self.dialer.dial_urgently(DialTarget::Node(member.id), self.now);
        }
    }

    /// Notifies the driver if a dial failed because nothing listens at the address where the node
    /// was last reached. A refused connection at any other address proves nothing about the node's
    /// process.
    pub(super) fn detect_closed_port(
        &mut self,
        target: DialTarget,
        remote: SocketAddr,
        error: &io::Error,
    ) {
        let is_closed =
            error.kind() == io::ErrorKind::ConnectionRefused && self.dialer.on_refused(target);
        let Some(node) = target.node_id().filter(|_| is_closed) else { return };
        // Rollback protection stops waiting for a member whose port is closed. That requires a
        // literal IP address, since a host name may still resolve to the node's previous address.
        if self
            .dialer
            .address(target)
            .is_some_and(|address| address.host.parse() == Ok(remote.ip()))
        {
            self.on_member_response(node, None);
        }
        if self.dialer.was_reached_at(target, remote) {
            self.notify_driver(DriverInput::PortClosed(node));
        }
    }

    /// Registers a new connection. Its handshake must be complete within [`HANDSHAKE_TIMEOUT`].
    pub(super) fn register_connection(
        &mut self,
        mut connection: Connection<I::Stream>,
    ) -> Option<ConnectionId> {
        let id = self.connections.allocate_id();
        if let Err(error) = self.io.register(&mut connection.stream, id) {
            let (remote, node) = (connection.remote_addr, connection.node_id());
            self.logger.log_connection_dropped(
                Level::Warn,
                self.now,
                Some(remote),
                node,
                &error.to_string(),
            );
            if let ConnectionStage::Connecting(target) = connection.stage {
                self.on_dial_failed(target, &error.to_string());
            }
            return None;
        }
        self.connections.insert(id, connection);
        self.deadlines.set(TimerKind::Handshake(id), self.now + HANDSHAKE_TIMEOUT);
        Some(id)
    }

    /// Accepts connections until none is pending or the per-iteration limit is reached.
    pub(super) fn accept_connections(&mut self) {
        for _ in 0..self.tls.accept_limit().unwrap_or(MAX_ACCEPTS_PER_ITERATION) {
            if !self.listener.is_ready() {
                return;
            }
            match self.io.accept() {
                Ok((stream, remote)) => {
                    let ack_timeout = self.settings.ack_timeout();
                    if let Err(error) = self.io.set_ack_timeout(&stream, ack_timeout) {
                        let (level, reason) = (Level::Warn, error.to_string());
                        self.logger.log_connection_rejected(
                            level,
                            self.now,
                            Some(remote),
                            None,
                            &reason,
                        );
                        continue;
                    }
                    if let Some(id) =
                        self.listener.pick_eviction_victim(&self.connections, || self.io.random())
                    {
                        self.close(id, "too many connections haven't sent a hello");
                    }
                    let transport = self.tls.inbound_transport();
                    let mut connection = Connection::inbound(stream, remote, transport, self.now);
                    connection.hello_arrived_after = self.listener.empty_at();
                    if let Some(id) = self.register_connection(connection) {
                        self.listener.on_accepted(id);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.listener.set_ready(false);
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    // The listener stays ready, and no event signals that file descriptors or
                    // memory are available again, so retry after a delay.
                    self.listener.set_ready(false);
                    self.deadlines.set(TimerKind::AcceptRetry, self.now + ACCEPT_BACKOFF);
                    self.logger.log_accept_failed(self.now, &error.to_string());
                    let reason = format!("a connection couldn't be accepted: {error}");
                    self.logger.log_connection_dropped(Level::Warn, self.now, None, None, &reason);
                }
            }
        }
    }
}

/// Returns whether an `accept` error concerns only the new connection rather than the listener.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
            | io::ErrorKind::TimedOut
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::PermissionDenied
    )
}
