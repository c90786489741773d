//! Handshakes in both directions, and what follows from their result.

use std::net::SocketAddr;

use log::Level;
use raft_model::{
    Actor, ClusterId, Epoch, History, Incident, IncidentKind, LogId, MAX_MEMBERS, Member,
    MemberInfo,
};
use raft_state::machine::own::describe;
use raft_wire::{Hello, HelloAnswer, HelloRefusal, IdentityTags, Party, Purpose, Tags, Verdict};

use super::inbound::client_id;
use super::parts::phase::Phase;
use super::parts::sightings::{sightings, take_sightings};
use super::parts::timers::Due;
use super::{STALLED, Server};
use crate::connections::connection::{Callee, ConnectionId, ConnectionStage};
use crate::connections::handshake::{Rejection, Relation, reject};
use crate::connections::links::Link;
use crate::driver::{Driver, DriverInput, Identity};
use crate::exit::Exit;
use crate::outside::Outside;

/// The most connections to other nodes: two for each member that a cluster may have, and as many
/// again for nodes that are joining or leaving.
pub(super) const MAX_NODES: usize = 4 * MAX_MEMBERS as usize;

/// Why an earlier connection is closed.
const REPLACED: &str = "a newer connection to the same node replaces it";

impl<O: Outside> Server<O> {
    /// Sends the hello once a connection is established, or closes it if that has failed.
    pub(super) fn connected(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let ConnectionStage::Connecting(to) = connection.stage else { return };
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
        connection.stage = ConnectionStage::Calling(to);
        connection.has_greeted_as_empty = self.phase.is_forming();
        self.tls.encrypt_call(connection, &self.settings.config().cluster.name, to);
        let hello = self.handshake.hello(to.node(), &self.phase.local_state(self.is_stopping()));
        let members = self.driver().map(|driver| driver.raft().configuration().1.members());
        let mut members = members.into_iter().flatten().filter_map(MemberInfo::identity);
        let expected = members.find(|member| Some(member.id) == to.node());
        let tags = self.tags(Purpose::Peer, expected);
        self.send(id, |out| hello.encode_tagged(&tags, out));
    }

    /// Tells the other nodes of a change in the hello with new calls, which replace the connections to them.
    pub(super) fn repeat_hellos(&mut self, reason: &str) {
        let mut outdated = Vec::new();
        for (id, connection) in self.connections.iter() {
            match connection.stage {
                ConnectionStage::Node { member, is_called: true, .. } => {
                    self.calls.again(Callee::Node(member.id), self.now);
                }
                // Its hello has the old value.
                ConnectionStage::Calling(_) => outdated.push(*id),
                // This node can't call that one, which calls again and gets a new answer.
                ConnectionStage::Node { member, .. } if self.links.all_to(member).count() == 1 => {
                    outdated.push(*id);
                }
                _ => {}
            }
        }
        for id in outdated {
            self.close_at(Level::Debug, id, reason);
        }
    }

    fn check_hello(
        &mut self,
        id: ConnectionId,
        hello: &Hello,
    ) -> Result<(Relation, Identity), Rejection> {
        let identity = self.authenticator(id).identify(hello)?;
        match hello.purpose {
            Purpose::Peer => self.check_node(id, &hello.party)?,
            _ => self.check_history(id, &hello.party)?,
        }
        let mut local = self.phase.local_state(self.is_stopping());
        local.is_peer_in_doubt =
            self.connections.state_in_handshake(id).is_some_and(|state| state.is_in_doubt);
        let relation = self.handshake.check(hello, &local)?;
        self.check_addition_is_committed(id, &hello.party)?;
        let is_client = hello.purpose == Purpose::Client;
        if is_client && !self.takes_clients() {
            let most = self.settings.config().client.max_connections;
            let text = format!("this node has {most} clients, as many as it may have");
            return Err(reject(HelloRefusal::TOO_MANY, text));
        }
        if !is_client && self.connections.count_nodes() >= MAX_NODES {
            let text = format!("this node has {MAX_NODES} connections to nodes, the most");
            return Err(reject(HelloRefusal::TOO_MANY, text));
        }
        Ok((relation, identity))
    }

    /// What both directions check first, once the other node is authenticated.
    fn check_node(&mut self, id: ConnectionId, party: &Party) -> Result<(), Rejection> {
        self.check_machine(id)?;
        self.check_claim(id, party)
    }

    /// Answers the hello of a node or client.
    pub(super) fn hello_received(&mut self, id: ConnectionId, hello: &Hello) -> Result<(), Exit> {
        let mut checked = self.check_hello(id, hello);
        let mut tags = self.tags(hello.purpose, hello.party.member);
        if let (Err(rejection), Purpose::Peer) = (&mut checked, hello.purpose) {
            let seat = self.note_claim(id, &hello.party, rejection.code);
            if rejection.code.is_guard() {
                tags.identity.seat = seat;
            }
            // The leader decides what becomes of the node, whose raft.ini may lack it or be outdated.
            let driver = self
                .driver()
                .filter(|_| rejection.code.is_guard() || rejection.code == HelloRefusal::FORKED);
            tags.leader = driver.and_then(Driver::followed_leader);
            self.consider_empty_node(id, &hello.party, rejection);
        }
        let local = self.phase.local_state(self.is_stopping());
        let mut answer = self.handshake.answer(hello, &local, checked.as_ref().err());
        // Nothing that an unidentified sender says is believed, and it learns nothing.
        let is_unidentified =
            matches!(&checked, Err(refused) if refused.code == HelloRefusal::AUTHENTICATION);
        if checked.is_ok() {
            tags.sightings = sightings(&self.connections, &self.links);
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
                let is_related = !is_unidentified && self.shares_history(id, &hello.party);
                self.reject_hello(id, hello, &refused);
                if hello.purpose == Purpose::Peer && is_related {
                    self.stop_if_superseded(&hello.party)?;
                }
            }
        }
        Ok(())
    }

    /// What this node says in a hello or an answer beside its [`Party`].
    fn tags(&mut self, purpose: Purpose, to: Option<Member>) -> Tags {
        let machine = self.machine.name.map(str::to_owned);
        if purpose != Purpose::Peer {
            // A cluster in memory is expected to form again, and its clients to go on with it.
            let history = self.phase.history().filter(|_| !self.handshake.me().keeps_nothing);
            let identity = IdentityTags { history, ..IdentityTags::default() };
            let max_feature_level = self.settings.held_level(self.handshake.me(), &self.phase);
            return Tags { machine, max_feature_level, identity, ..Tags::default() };
        }
        Tags {
            machine,
            max_memory: self.settings.memory().advertised_limit(),
            priority: self.priority.told(),
            max_feature_level: self.settings.max_feature_level(),
            application: self.joining.own_application(&self.phase, self.settings.config()),
            identity: self.identity_tags(to),
            ..Tags::default()
        }
    }

    /// Refuses a node that runs another state machine.
    fn check_machine(&self, id: ConnectionId) -> Result<(), Rejection> {
        let theirs = self.connections.get(id).and_then(|connection| connection.reader.machine());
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
        self.deadlines.clear(Due::Hello(id));
        if let Some(member) = hello.party.member.filter(|_| hello.purpose == Purpose::Peer) {
            return self.node_connected(id, member, false, relation, &hello.party);
        }
        let is_over_limit = self.is_full();
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.stage = ConnectionStage::Client(client_id(id));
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
    pub(super) fn close_clients_of_others(&mut self, cluster: ClusterId, history: History) {
        for id in self.connections.in_stage(|stage| matches!(stage, ConnectionStage::Client(_))) {
            let Some(client) = self.connections.get(id) else { continue };
            if client.cluster.is_some_and(|named| named != cluster)
                || client.reader.identity().history.is_some_and(|named| named.hash != history.hash)
            {
                self.close(id, "the node has joined another cluster than the client has named");
            }
        }
    }

    /// Tells the driver about a client that was admitted.
    pub(super) fn introduce_client(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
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
        let remote = self.connections.get(id).map(|connection| connection.remote);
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
        if let Verdict::Refused { code, text, .. } = &answer.verdict {
            return self.call_refused(id, to, answer, *code, text);
        }
        match self.check_answer(id, to, answer) {
            Ok((member, relation)) => {
                self.deadlines.clear(Due::Hello(id));
                if let Some(connection) = self.connections.get(id) {
                    self.calls.accepted(to, connection.remote);
                }
                let earlier = self.earlier_call(id).filter(|_| relation == Relation::Bootstrapping);
                self.node_connected(id, member, true, relation, &answer.party);
                // Between members, the links replace it.
                if let Some((_, earlier)) = earlier {
                    self.close_at(Level::Debug, earlier, REPLACED);
                }
            }
            Err(mut rejection) => {
                self.note_claim(id, &answer.party, rejection.code);
                self.consider_empty_node(id, &answer.party, &mut rejection);
                let is_related = self.shares_history(id, &answer.party);
                let Rejection { code, text, .. } = rejection;
                let name = code.name().unwrap_or("refused");
                let reason = format!("this node refuses the other one, {name}: {text}");
                self.close_at(refusal_level(code), id, &reason);
                if is_related && code != HelloRefusal::AUTHENTICATION {
                    self.stop_if_superseded(&answer.party)?;
                }
            }
        }
        Ok(())
    }

    /// Checks the node that has accepted this node's call.
    fn check_answer(
        &mut self,
        id: ConnectionId,
        to: Callee,
        answer: &HelloAnswer,
    ) -> Result<(Member, Relation), Rejection> {
        self.authenticator(id).identify_called(answer.party.member)?;
        if let (Some(by), Phase::Serving(serving)) =
            (self.fellow_member(id, &answer.party), &mut self.phase)
        {
            serving.rejections.on_accepted(by.id);
            serving.protection.stop_awaiting(by.id);
        }
        self.check_node(id, &answer.party)?;
        self.check_addition_is_committed(id, &answer.party)?;
        let mut local = self.phase.local_state(self.is_stopping());
        local.is_peer_in_doubt =
            self.connections.state_in_handshake(id).is_some_and(|state| state.is_in_doubt);
        self.handshake.check_answer(to.node(), answer, &local)
    }

    fn call_refused(
        &mut self,
        id: ConnectionId,
        to: Callee,
        answer: &HelloAnswer,
        code: HelloRefusal,
        text: &str,
    ) -> Result<(), Exit> {
        let is_identified = self.authenticator(id).identify_called(answer.party.member).is_ok();
        let is_related = self.shares_history(id, &answer.party);
        // A member's objection counts also if it has answered at the former address of another.
        let expected = to.node().filter(|_| self.fellow_member(id, &answer.party).is_none());
        let mut is_guard = self.handshake.is_guard_refusal(expected, answer);
        let tags =
            self.connections.identity_on(id).filter(|_| is_identified).cloned().unwrap_or_default();
        if let Some(member) = self.fellow_member(id, &answer.party).filter(|_| is_identified) {
            // The verdict of a clone, or of a node on another branch, doesn't count.
            let checked = self.check_incumbent(id, member, answer.party.start).and_then(|()| {
                self.on_member_answer(member.id, Some(code));
                self.check_evidence(id, (member, &answer.party), Some(code))
            });
            is_guard &= checked.is_ok();
        }
        if is_guard || code == HelloRefusal::FORKED {
            self.call_named_leader(id);
        }
        if let (HelloRefusal::CONTESTED, Some(connection)) = (code, self.connections.get(id)) {
            // That ends within an election timeout, so the pauses stay short.
            self.calls.accepted(to, connection.remote);
        }
        let name = code.name().unwrap_or("refused");
        let reason = format!("the other node refuses this one, {name}: {text}");
        self.close_at(refusal_level(code), id, &reason);
        if is_related {
            self.stop_if_superseded(&answer.party)?;
        }
        if is_guard { self.refused_by_guard(answer, &tags) } else { Ok(()) }
    }

    /// Stops a node that a later epoch was begun without. Together with others like it, it could be
    /// a majority of the old epoch. While it has a leader it keeps serving: then the majority
    /// wasn't lost, and only an operator can decide which side stays.
    fn stop_if_superseded(&mut self, by: &Party) -> Result<(), Exit> {
        let local = self.phase.local_state(self.is_stopping());
        let Phase::Serving(serving) = &self.phase else { return Ok(()) };
        let has_leader = serving.driver.raft().status().leader.is_some();
        // The member is still connected in this epoch, so the sender runs on a copy of its directory.
        let is_clone = by.member.is_some_and(|member| self.links.to(member).is_some());
        if has_leader || is_clone || !self.handshake.is_superseded_by(by, &local) {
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

    /// A handshake with another node is complete.
    fn node_connected(
        &mut self,
        id: ConnectionId,
        member: Member,
        is_called: bool,
        relation: Relation,
        party: &Party,
    ) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Party { epoch, last, start, .. } = *party;
        connection.stage =
            ConnectionStage::Node { member, is_called, relation, epoch, last, start };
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
        take_sightings(&mut self.calls, &self.links, self.connections.get(id), member.id, self.now);
        let (boot, address, supports) = (party.boot, party.address.clone(), party.features.highest);
        let link = Link { connection: id, is_called, boot, address, supports, max_memory };
        for old in self.links.add(member, link.clone()) {
            self.close_at(Level::Debug, old, REPLACED);
        }
        self.tell_driver(connected(member, link));
        self.tell_driver(DriverInput::Priority { node: member.id, priority });
        self.exchange_states(id, member, party);
        self.campaign_if_founder();
    }

    /// A connection to another node has ended.
    pub(super) fn node_disconnected(&mut self, id: ConnectionId, member: Member, reason: &str) {
        self.calls.ended(id, self.now);
        self.note_missing(Some(member.id), reason);
        match self.links.remove(member, id) {
            None => {}
            Some(Some(next)) => self.tell_driver(connected(member, next)),
            Some(None) => {
                if let Phase::Serving(serving) = &mut self.phase {
                    serving.protection.on_disconnect(serving.driver.raft(), member);
                    // A leader's next heartbeat would tell what the member has acknowledged, but it may send none.
                    let raft = serving.driver.raft();
                    let (term, _) = raft.term_and_leader();
                    let (_, members) = raft.configuration();
                    self.handshake.learn((term, raft.commit()), &raft.peer_matches(), members);
                }
                self.tell_driver(DriverInput::PeerDisconnected(member));
                self.call_lost_leader(member);
            }
        }
    }
}

fn connected(peer: Member, Link { boot, address, supports, max_memory, .. }: Link) -> DriverInput {
    DriverInput::PeerConnected { peer, boot, address, supports, max_memory }
}

/// A node that shuts down and a hello that must be repeated are no reason for a warning.
fn refusal_level(code: HelloRefusal) -> Level {
    match code {
        HelloRefusal::STOPPING => Level::Info,
        HelloRefusal::OUTDATED | HelloRefusal::CONTESTED => Level::Debug,
        _ => Level::Warn,
    }
}
