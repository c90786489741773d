//! Handshakes in both directions, and what follows from their result.

use std::net::SocketAddr;

use log::Level;

use super::phase::Phase;
use super::{Due, STALLED, Server};
use crate::machine::own::describe;
use crate::model::{
    Actor, ClusterId, Epoch, Incident, IncidentKind, Index, LogId, MAX_MEMBERS, Member, NodeId,
};
use crate::node::connections::connection::{Callee, ConnectionId, Stage};
use crate::node::connections::handshake::{Rejection, Relation, reject};
use crate::node::connections::links::Link;
use crate::node::driver::{DriverInput, Identity};
use crate::node::exit::Exit;
use crate::node::outside::Outside;
use crate::node::server::inbound::client_id;
use crate::wire::{Hello, HelloAnswer, HelloRefusal, Party, Purpose, Tags, Verdict};

/// The most connections to other nodes: two for each member that a cluster may have, and as many
/// again for nodes that are joining or leaving.
pub(super) const MAX_NODES: usize = 4 * MAX_MEMBERS as usize;

/// Why an earlier connection is closed.
const REPLACED: &str = "a newer connection to the same node replaces it";

impl<O: Outside> Server<O> {
    /// Sends the hello once a connection is established, or closes it if that has failed.
    pub(super) fn connected(&mut self, id: ConnectionId) {
        let Some(connection) = self.state.connections.get_mut(&id) else { return };
        let Stage::Connecting(to) = connection.stage else { return };
        match self.outside.has_connected(&connection.stream) {
            Ok(true) => {}
            // The event came too early; another one follows.
            Ok(false) => return,
            Err(error) => {
                let remote = connection.remote;
                self.close(id, &error.to_string());
                return self.note_closed_port(to, remote, &error);
            }
        }
        connection.stage = Stage::Calling(to);
        self.encrypt_call(id, to);
        let hello =
            self.handshake.hello(to.node(), &self.phase.local_state(self.state.is_stopping()));
        let tags = self.tags(Purpose::Peer);
        self.send(id, |out| hello.encode_tagged(&tags, out));
    }

    /// Answers the hello of a node or client.
    pub(super) fn hello_received(&mut self, id: ConnectionId, hello: &Hello) -> Result<(), Exit> {
        let local = self.phase.local_state(self.state.is_stopping());
        let identity = self.identify(id, hello).and_then(|identity| match hello.purpose {
            Purpose::Peer => self.check_machine(id).map(|()| identity),
            _ => Ok(identity),
        });
        let checked =
            identity.and_then(|identity| Ok((self.handshake.check(hello, &local)?, identity)));
        let mut checked = checked.and_then(|admitted| {
            self.check_addition_is_committed(id, &hello.party)?;
            let is_client = hello.purpose == Purpose::Client;
            if is_client && !self.takes_clients() {
                let most = self.config.client.max_connections;
                let text = format!("this node has {most} clients, as many as it may have");
                return Err(reject(HelloRefusal::TOO_MANY, text));
            }
            if !is_client && self.count_nodes() >= MAX_NODES {
                let text = format!("this node has {MAX_NODES} connections to nodes, the most");
                return Err(reject(HelloRefusal::TOO_MANY, text));
            }
            Ok(admitted)
        });
        if let Err(rejection) = &mut checked {
            self.consider_empty_node(id, &hello.party, rejection);
        }
        let local = self.phase.local_state(self.state.is_stopping());
        let mut answer = self.handshake.answer(hello, &local, checked.as_ref().err());
        // Nothing that an unidentified sender says is believed, and it learns nothing.
        let is_unidentified =
            matches!(&checked, Err(refused) if refused.code == HelloRefusal::AUTHENTICATION);
        let mut tags = self.tags(hello.purpose);
        tags.leader = self.leader_for_applicant(id);
        if checked.is_ok() {
            tags.sightings = self.sightings();
        }
        if is_unidentified {
            (answer.party.cluster, answer.party.member) = (None, None);
            (answer.party.epoch, answer.party.last) = (Epoch::ZERO, LogId::ORIGIN);
            tags = Tags::default();
        }
        self.send(id, |out| answer.encode_tagged(&tags, out));
        match checked {
            Ok((relation, identity)) => self.admit(id, hello, relation, identity),
            Err(refused) => {
                self.reject_hello(id, hello, &refused);
                if hello.purpose == Purpose::Peer && !is_unidentified {
                    self.stop_if_superseded(&hello.party)?;
                }
            }
        }
        Ok(())
    }

    /// What this node says in a hello or an answer beside its [`Party`].
    fn tags(&self, purpose: Purpose) -> Tags {
        let machine = self.machine.name.map(str::to_owned);
        if purpose != Purpose::Peer {
            return Tags { machine, ..Tags::default() };
        }
        Tags {
            machine,
            max_memory: self.memory.told(),
            priority: self.priority.told,
            max_feature_level: self.max_feature_level,
            application: self.own_application(),
            ..Tags::default()
        }
    }

    /// Refuses a node that runs another state machine.
    fn check_machine(&self, id: ConnectionId) -> Result<(), Rejection> {
        let theirs =
            self.state.connections.get(&id).and_then(|connection| connection.reader.machine());
        if theirs == self.machine.name {
            return Ok(());
        }
        let own = describe(self.machine.name);
        let theirs = describe(theirs);
        let text = format!("node {} runs {own}, and the other one {theirs}", self.me);
        Err(reject(HelloRefusal::WRONG_MACHINE, text))
    }

    /// Admits a node, or a client that has proved this identity.
    fn admit(&mut self, id: ConnectionId, hello: &Hello, relation: Relation, identity: Identity) {
        self.state.deadlines.clear(Due::Hello(id));
        if let Some(member) = hello.party.member.filter(|_| hello.purpose == Purpose::Peer) {
            return self.node_connected(id, member, false, relation, &hello.party);
        }
        let is_over_limit = self.is_full();
        let Some(connection) = self.state.connections.get_mut(&id) else { return };
        connection.stage = Stage::Client(client_id(id));
        connection.is_over_limit = is_over_limit;
        connection.supports = hello.party.features.highest;
        connection.cluster = hello.party.cluster;
        connection.identity = identity;
        // A client may be slower than another node.
        if let Err(error) = self.outside.prepare(&connection.stream, STALLED) {
            return self.close(id, &error.to_string());
        }
        self.introduce_client(id);
        self.tell_driver(DriverInput::ClientsFull(is_over_limit));
    }

    /// Disconnects the clients of other clusters. The node has admitted them while it was in none.
    pub(super) fn close_clients_of_others(&mut self, cluster: ClusterId) {
        for id in self.connections_in(|stage| matches!(stage, Stage::Client(_))) {
            if self.state.connections[&id].cluster.is_some_and(|named| named != cluster) {
                self.close(id, "the node has joined another cluster than the client has named");
            }
        }
    }

    /// Tells the driver about a client that was admitted.
    pub(super) fn introduce_client(&mut self, id: ConnectionId) {
        let Some(connection) = self.state.connections.get(&id) else { return };
        let client = client_id(id);
        let level = connection.supports;
        let identity = connection.identity.clone();
        let address = connection.remote.to_string();
        self.tell_driver(DriverInput::ClientConnected(client));
        self.tell_driver(DriverInput::ClientSupports { client, level });
        self.tell_driver(DriverInput::ClientIs { client, identity, address });
    }

    /// Tells the driver that a caller's certificate or token was refused.
    pub(super) fn login_failed(&mut self, remote: SocketAddr, reason: &str) {
        let actor = Actor { address: remote.to_string(), ..Actor::default() };
        let incident =
            Incident { kind: IncidentKind::Login, actor, reason: reason.to_owned(), count: 1 };
        self.tell_driver(DriverInput::LoginFailed(incident));
    }

    fn reject_hello(&mut self, id: ConnectionId, hello: &Hello, refused: &Rejection) {
        let node = hello.party.member.map(|member| member.id);
        let remote = self.state.connections.get(&id).map(|connection| connection.remote);
        let name = refused.code.name().unwrap_or("refused");
        let reason = format!("refused, {name}: {}", refused.text);
        let level = refusal_level(refused.code);
        self.journal.rejected(level, self.now, remote, node, &reason);
        if let Some(remote) = remote.filter(|_| refused.code == HelloRefusal::AUTHENTICATION) {
            self.login_failed(remote, &refused.text);
        }
        if let Some(node) = node
            && refused.code != HelloRefusal::AUTHENTICATION
        {
            self.note_missing(Some(node), &refused.text);
        }
        self.close_after_sending(id);
    }

    /// Handles another node's answer to this node's hello.
    pub(super) fn answer_received(
        &mut self,
        id: ConnectionId,
        to: Callee,
        answer: &HelloAnswer,
    ) -> Result<(), Exit> {
        if let Verdict::Refused { code, index, text } = &answer.verdict {
            if self.handshake.is_guard_refusal(to.node(), answer) {
                self.call_named_leader(id);
            }
            let name = code.name().unwrap_or("refused");
            let reason = format!("the other node refuses this one, {name}: {text}");
            self.close_at(refusal_level(*code), id, &reason);
            self.stop_if_superseded(&answer.party)?;
            return match answer.party.member {
                Some(by) if self.handshake.is_guard_refusal(to.node(), answer) => {
                    self.refused_by_guard(by.id, (*code, *index), text)
                }
                _ => Ok(()),
            };
        }
        let local = self.phase.local_state(self.state.is_stopping());
        let checked =
            self.identify_called(id, answer.party.member).and_then(|()| self.check_machine(id));
        let checked = checked.and_then(|()| self.check_addition_is_committed(id, &answer.party));
        match checked.and_then(|()| self.handshake.check_answer(to.node(), answer, &local)) {
            Ok((member, relation)) => {
                self.state.deadlines.clear(Due::Hello(id));
                if let Some(connection) = self.state.connections.get(&id) {
                    self.calls.accepted(to, connection.remote);
                }
                self.state.refusals.accepted(member.id);
                let earlier = self.earlier_call(id).filter(|_| relation == Relation::Bootstrapping);
                self.node_connected(id, member, true, relation, &answer.party);
                // Between members, the links replace it.
                if let Some((_, earlier)) = earlier {
                    self.close_at(Level::Debug, earlier, REPLACED);
                }
            }
            Err(mut rejection) => {
                self.consider_empty_node(id, &answer.party, &mut rejection);
                let Rejection { code, text, .. } = rejection;
                let name = code.name().unwrap_or("refused");
                let reason = format!("this node refuses the other one, {name}: {text}");
                self.close_at(refusal_level(code), id, &reason);
                if code != HelloRefusal::AUTHENTICATION {
                    self.stop_if_superseded(&answer.party)?;
                }
            }
        }
        Ok(())
    }

    /// Stops a node that a later epoch was begun without. Together with others like it, it could be
    /// a majority of the old epoch. While it has a leader it keeps serving: then the majority
    /// wasn't lost, and only an operator can decide which side stays.
    fn stop_if_superseded(&mut self, by: &Party) -> Result<(), Exit> {
        let local = self.phase.local_state(self.state.is_stopping());
        let Phase::Serving(serving) = &self.phase else { return Ok(()) };
        let has_leader = serving.driver.raft().status().leader.is_some();
        if has_leader || !self.handshake.is_superseded_by(by, &local) {
            return Ok(());
        }
        let (epoch, own) = (by.epoch, serving.epoch);
        let who = by.member.map(|member| format!(" (node {})", member.id)).unwrap_or_default();
        Err(Exit::Refused(format!(
            "epoch {epoch} of this cluster was begun without this node{who}, whose directory is in \
             epoch {own}: the majority of that epoch was given up as lost. Nothing was changed \
             here. If the plan for epoch {epoch} includes this node, run `raft-ctl recover apply` \
             with that plan on its directory. Otherwise keep the directory aside, and add the node \
             again with an empty one"
        )))
    }

    /// Node `by` refuses this one to protect the data. The node stops if enough nodes do. One is
    /// enough if this node has no log yet, or if it was removed: a removal is committed and final,
    /// and most of the voters that this node knows may have been removed too. `index` is that of
    /// the configuration by which `by` has judged.
    fn refused_by_guard(
        &mut self,
        by: NodeId,
        (code, index): (HelloRefusal, Index),
        text: &str,
    ) -> Result<(), Exit> {
        if code != HelloRefusal::REMOVED && self.is_not_listed_yet()
            || code == HelloRefusal::WIPED && self.is_in_newer_configuration(index)
        {
            return Ok(());
        }
        self.state.refusals.refused(by, text);
        let is_applying = self.is_applying();
        let is_enough = match &mut self.phase {
            // It waits until the cluster adds it.
            Phase::Forming(node) if node.forming.joins() || is_applying => {
                node.forming.refused(by, code, text);
                false
            }
            Phase::Forming(_) => true,
            Phase::Serving(_) if code == HelloRefusal::REMOVED => true,
            Phase::Serving(_) => return self.stop_if_most_refuse(),
            Phase::Rebootstrap { .. } | Phase::Between => false,
        };
        match is_enough {
            true => Err(refused(by, text)),
            false => Ok(()),
        }
    }

    /// Stops the node if more than half of the voters refuse it, themselves or through their
    /// leader.
    pub(super) fn stop_if_most_refuse(&self) -> Result<(), Exit> {
        let Phase::Serving(serving) = &self.phase else { return Ok(()) };
        if self.is_not_listed_yet() {
            return Ok(());
        }
        let raft = serving.driver.raft();
        let (_, configuration) = raft.configuration();
        let (_, leader) = raft.term_and_leader();
        let voters = configuration.members().iter().filter(|member| member.standing.votes());
        let voters: Vec<NodeId> = voters.map(|member| member.id).collect();
        match self.state.refusals.by_most(&voters, leader.is_some()) {
            Some((by, text)) => Err(refused(by, text)),
            None => Ok(()),
        }
    }

    /// Whether this node follows a leader but isn't in the configuration that it knows. Then a
    /// newer configuration lists it, and the nodes that refuse this one may not know it yet: they
    /// may know its number with an earlier incarnation, or may have left long ago. A node that
    /// still refuses it later will say so again.
    fn is_not_listed_yet(&self) -> bool {
        let Phase::Serving(serving) = &self.phase else { return false };
        let (_, configuration) = serving.driver.raft().configuration();
        let me = self.handshake.me().member;
        configuration.member(me).is_none() && !configuration.was_removed(me)
    }

    /// Whether this node is in a configuration that is newer than the one at `index`. Who judges by
    /// the older one may know an earlier incarnation of this node, and is about to learn of the
    /// newer one.
    fn is_in_newer_configuration(&self, index: Index) -> bool {
        let Phase::Serving(serving) = &self.phase else { return false };
        let (own_index, configuration) = serving.driver.raft().configuration();
        own_index > index && configuration.member(self.handshake.me().member).is_some()
    }

    /// A handshake with another node is complete.
    fn node_connected(
        &mut self,
        id: ConnectionId,
        member: Member,
        is_called: bool,
        relation: Relation,
        party: &Party,
    ) {
        let Some(connection) = self.state.connections.get_mut(&id) else { return };
        let (epoch, last) = (party.epoch, party.last);
        connection.stage = Stage::Node { member, is_called, relation, epoch, last };
        connection.supports = party.features.highest;
        let max_memory = connection.reader.max_memory();
        let priority = connection.reader.priority();
        let max_feature_level = connection.reader.max_feature_level();
        self.journal.connected(member, connection.remote, is_called);
        self.encrypt_later(id);
        self.note_levels(member, party.features.highest, max_feature_level);
        if relation == Relation::Bootstrapping {
            self.phase.connected(member, party, self.now);
            return self.offer_bootstrap(id);
        }
        self.heard_address(member.id, &party.address);
        self.take_sightings(id, member.id);
        let (boot, address, supports) = (party.boot, party.address.clone(), party.features.highest);
        let link = Link { connection: id, is_called, boot, address, supports, max_memory };
        for old in self.state.links.add(member, link.clone()) {
            self.close_at(Level::Debug, old, REPLACED);
        }
        self.tell_driver(connected(member, link));
        self.tell_driver(DriverInput::Priority { node: member.id, priority });
        self.campaign_if_founder();
    }

    /// A connection to another node has ended.
    pub(super) fn node_disconnected(&mut self, id: ConnectionId, member: Member, reason: &str) {
        self.calls.ended(id, self.now);
        self.note_missing(Some(member.id), reason);
        match self.state.links.remove(member, id) {
            None => {}
            Some(Some(next)) => self.tell_driver(connected(member, next)),
            Some(None) => {
                self.state.refusals.is_gone(member.id);
                self.tell_driver(DriverInput::PeerDisconnected(member));
                self.call_lost_leader(member);
            }
        }
    }

    fn count_nodes(&self) -> usize {
        let connections = self.state.connections.values();
        connections.filter(|one| matches!(one.stage, Stage::Node { .. })).count()
    }
}

fn connected(peer: Member, Link { boot, address, supports, max_memory, .. }: Link) -> DriverInput {
    DriverInput::PeerConnected { peer, boot, address, supports, max_memory }
}

fn refused(by: NodeId, text: &str) -> Exit {
    Exit::Refused(format!("node {by} refuses this node: {text}. Nothing was changed here"))
}

/// A node that shuts down and a hello that must be repeated are no reason for a warning.
fn refusal_level(code: HelloRefusal) -> Level {
    match code {
        HelloRefusal::STOPPING => Level::Info,
        HelloRefusal::OUTDATED => Level::Debug,
        _ => Level::Warn,
    }
}
