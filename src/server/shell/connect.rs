//! Opens connections: calls the other nodes, and accepts peers and clients.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;
use raft_model::{Member, NodeId};
use raft_ops::config::Address;

use super::parts::listener::ACCEPTS;
use super::parts::phase::Phase;
use super::parts::timers::Due;
use super::{HELLO_TIMEOUT, Server};
use crate::connections::calls::Source;
use crate::connections::connection::{Callee, Connection, ConnectionId, ConnectionStage};
use crate::driver::DriverInput;
use crate::outside::Outside;

/// How long the node waits when it has run out of file descriptors or memory.
const NO_DESCRIPTOR: Duration = Duration::from_millis(100);

impl<O: Outside> Server<O> {
    /// Calls the nodes of raft.ini and the address given with `--join`. That is how a cluster
    /// forms, and how a new node finds an existing one.
    pub(super) fn call_configured_nodes(&mut self) {
        for other in self.settings.config().nodes.iter().filter(|other| other.id != self.me) {
            self.calls.set(Callee::Node(other.id), Source::File, &other.address(), self.now);
        }
        if let Some(contact) = self.joining.contact()
            && !self.phase.is_serving()
        {
            self.calls.set(Callee::Contact, Source::File, contact, self.now);
        }
    }

    /// Calls the members of a new configuration, at their addresses there and in raft.ini.
    ///
    /// The other nodes of raft.ini may have been added while this one was away. They are called too
    /// while they may not know its address: if it isn't a member, or is listed at another one.
    pub(super) fn call_members(&mut self) {
        let Phase::Serving(serving) = &self.phase else { return };
        let (index, configuration) = serving.driver.raft().configuration();
        if !self.calls.follow_configuration(index) {
            return;
        }
        let me = self.handshake.me();
        // The configuration of a node in doubt may be far out of date.
        let can_be_found = serving.protection.provenance().doubt.is_none()
            && configuration.member(me.member).is_some_and(|listed| listed.address == me.address);
        let mut members = configuration.members().to_vec();
        // A replaced member is listed twice during the change. The address of the new one is used.
        members.sort_by_key(|member| member.standing.goal().is_some());
        self.call_configured_nodes();
        for member in members.iter().filter(|member| member.id != self.me) {
            if let Ok(address) = member.address.parse::<Address>() {
                self.calls.set(Callee::Node(member.id), Source::Log, &address, self.now);
            }
        }
        let is_listed = |id: NodeId| members.iter().any(|member| member.id == id);
        self.calls.retain(|callee| callee.node().is_some_and(|id| is_listed(id) || !can_be_found));
    }

    /// Notes the address that member `id` gives in its hello.
    pub(super) fn heard_address(&mut self, id: NodeId, address: &str) {
        if let Ok(address) = address.parse()
            && self.calls.address(Callee::Node(id)).is_some()
        {
            self.calls.set(Callee::Node(id), Source::Itself, &address, self.now);
        }
    }

    /// Another node reports its leader. If there is no connection to that leader, this node calls
    /// it: it may be missing from this node's configuration and unable to call this node.
    pub(super) fn heard_of_leader(&mut self, leader: Member, address: &str) {
        if let Ok(address) = address.parse()
            && leader.id != self.me
            && self.links.to(leader).is_none()
        {
            self.calls.set(Callee::Node(leader.id), Source::Follower, &address, self.now);
        }
    }

    pub(super) fn call(&mut self, callee: Callee) {
        let Some(address) = self.calls.address(callee).cloned() else { return };
        let sighted = self.calls.take_sighted(callee, self.now);
        let found = sighted.or_else(|| self.calls.next_address(callee));
        let found = found.or_else(|| {
            self.calls.looking_up(callee);
            self.outside.look_up(callee, &address)
        });
        let Some(found) = found else { return };
        let patience = self.settings.patience();
        match self.outside.connect(found, patience) {
            Ok(stream) => {
                let connection = Connection::called(stream, found, callee);
                if let Some(connection) = self.register(connection) {
                    self.calls.called(callee, connection);
                }
            }
            Err(error) => {
                self.call_failed(callee, &error.to_string());
                self.note_closed_port(callee, found, &error);
            }
        }
    }

    /// The last connection to a member has ended. If it is the leader, a call shows at once whether
    /// its port is closed.
    pub(super) fn call_lost_leader(&mut self, member: Member) {
        if self.driver().is_some_and(|driver| driver.raft().term_and_leader().1 == Some(member)) {
            self.calls.call_urgently(Callee::Node(member.id), self.now);
        }
    }

    /// Tells the driver if a call has failed because nothing listens where the node did before. A
    /// refusal at another address says nothing about its process.
    pub(super) fn note_closed_port(&mut self, callee: Callee, at: SocketAddr, error: &io::Error) {
        let is_closed = error.kind() == io::ErrorKind::ConnectionRefused;
        let Some(node) = callee.node().filter(|_| is_closed) else { return };
        // A name may still lead to where the node was before.
        if self.calls.address(callee).is_some_and(|address| address.host.parse() == Ok(at.ip())) {
            self.on_member_answer(node, None);
        }
        if self.calls.was_reached_at(callee, at) {
            self.tell_driver(DriverInput::PortClosed(node));
        }
    }

    /// Registers a new connection. Its handshake must be complete within [`HELLO_TIMEOUT`].
    pub(super) fn register(
        &mut self,
        mut connection: Connection<O::Stream>,
    ) -> Option<ConnectionId> {
        let id = self.connections.allocate_id();
        if let Err(error) = self.outside.register(&mut connection.stream, id) {
            let (remote, node) = (connection.remote, connection.node());
            self.journal.dropped(Level::Warn, self.now, Some(remote), node, &error.to_string());
            if let ConnectionStage::Connecting(callee) = connection.stage {
                self.call_failed(callee, &error.to_string());
            }
            return None;
        }
        self.connections.insert(id, connection);
        self.deadlines.set(Due::Hello(id), self.now + HELLO_TIMEOUT);
        Some(id)
    }

    /// Accepts connections until none is waiting or the turn has accepted enough.
    pub(super) fn accept(&mut self) {
        for _ in 0..ACCEPTS {
            if !self.listener.is_ready() || self.tls.is_busy() {
                return;
            }
            match self.outside.accept() {
                Ok((stream, remote)) => {
                    let patience = self.settings.patience();
                    if let Err(error) = self.outside.prepare(&stream, patience) {
                        let (level, reason) = (Level::Warn, error.to_string());
                        self.journal.rejected(level, self.now, Some(remote), None, &reason);
                        continue;
                    }
                    if let Some(id) =
                        self.listener.evict(&self.connections, || self.outside.random())
                    {
                        self.close(id, "too many connections haven't sent a hello");
                    }
                    let transport = self.tls.accepted();
                    let connection = Connection::accepted(stream, remote, transport);
                    if let Some(id) = self.register(connection) {
                        self.listener.on_accepted(id);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.listener.set_ready(false);
                }
                Err(error) if is_about_one_connection(&error) => {}
                Err(error) => {
                    // The listener stays ready, and no event would say when descriptors or memory
                    // are available again. So the node tries again after a while.
                    self.listener.set_ready(false);
                    self.deadlines.set(Due::Accepting, self.now + NO_DESCRIPTOR);
                    self.journal.accept_failed(self.now, &error.to_string());
                    let reason = format!("a connection couldn't be accepted: {error}");
                    self.journal.dropped(Level::Warn, self.now, None, None, &reason);
                }
            }
        }
    }
}

/// Whether accept has failed because of the new connection, not because of the listener.
fn is_about_one_connection(error: &io::Error) -> bool {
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
