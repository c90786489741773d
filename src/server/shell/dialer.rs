//! Which nodes this node connects to, and at which addresses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;
use raft_model::{Member, NodeId};
use raft_ops::config::Address;

use super::phase::Phase;
use super::{Due, HELLO_TIMEOUT, Server};
use crate::bootstrap::Begin;
use crate::connections::calls::Source;
use crate::connections::connection::{Callee, Connection, ConnectionId, ConnectionStage};
use crate::driver::DriverInput;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Calls the nodes of raft.ini and the address given with `--join`. That is how a cluster
    /// forms, and how a new node finds an existing one.
    pub(super) fn call_configured_nodes(&mut self) {
        for other in self.config.nodes.iter().filter(|other| other.id != self.me) {
            self.calls.set(Callee::Node(other.id), Source::File, &other.address(), self.now);
        }
        if let Begin::Join(Some(contact)) = &self.begin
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
        if self.state.called_as_of.replace(index) == Some(index) {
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
            && self.state.links.to(leader).is_none()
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
        let patience = self.patience();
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

    /// How long sent data may stay unacknowledged before the connection is dropped.
    pub(super) fn patience(&self) -> Duration {
        (2 * self.config.cluster.election_timeout)
            .clamp(Duration::from_secs(2), Duration::from_secs(30))
    }

    /// Registers a new connection. Its handshake must be complete within [`HELLO_TIMEOUT`].
    pub(super) fn register(
        &mut self,
        mut connection: Connection<O::Stream>,
    ) -> Option<ConnectionId> {
        let id = ConnectionId(self.state.next_id);
        self.state.next_id += 1;
        if let Err(error) = self.outside.register(&mut connection.stream, id) {
            let (remote, node) = (connection.remote, connection.node());
            self.journal.dropped(Level::Warn, self.now, Some(remote), node, &error.to_string());
            if let ConnectionStage::Connecting(callee) = connection.stage {
                self.call_failed(callee, &error.to_string());
            }
            return None;
        }
        self.state.connections.insert(id, connection);
        self.state.deadlines.set(Due::Hello(id), self.now + HELLO_TIMEOUT);
        Some(id)
    }
}
