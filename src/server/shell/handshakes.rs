//! Inbound and outbound handshakes. The dialing side sends a hello, and the accepting side replies
//! by admitting or rejecting it. In both messages, `party` describes the sender, and *tags* are the
//! optional fields. A *link* is an established connection between members.
//!
//! An inbound handshake runs in `handle_hello`, and an outbound one in `finish_connect` and
//! `handle_hello_reply`. Between nodes, both end in `on_peer_connected`.
//!
//! Handshakes also detect a rolled-back or cloned data directory
//! (docs/internals/rollback-protocol.md). A *safety rejection* (`is_guard`) means that the rejected
//! node could break an earlier promise, such as a vote.

use std::net::SocketAddr;

use log::Level;
use raft_model::events::CloseReason;
use raft_model::{
    AuditActor, AuditKind, AuditRecord, ClusterId, HistoryId, MAX_MEMBERS, Member, MemberInfo,
};
use raft_ops::config::TlsMode;
use raft_state::machine::custom::describe_machine;
use raft_wire::cause_text::{format_inbound_rejection, format_outbound_rejection};
use raft_wire::{
    ConnectionKind, Hello, HelloRejection, HelloReply, HelloResult, HelloTags, IdentityTags,
    PeerInfo,
};

use super::inbound::client_id;
use super::parts::observed_addresses::{apply_observed_addresses, observed_addresses};
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use super::rejections::superseded_exit;
use super::strangers::{anonymize, is_untrusted};
use super::{Server, WRITE_STALL_TIMEOUT};
use crate::connections::connection::{ConnectionId, ConnectionStage, DialTarget};
use crate::connections::handshake::{HandshakeError, PeerRelation, reject};
use crate::connections::links::PeerLink;
use crate::driver::{ClientIdentity, Driver, DriverInput, LinkFailureKind};
use crate::exit::ExitReason;
use crate::io_trait::Io;

/// The maximum number of peer connections: two for each possible member, and as many again for
/// nodes that are joining or leaving.
pub(super) const MAX_PEER_CONNECTIONS: usize = 4 * MAX_MEMBERS as usize;

impl<I: Io> Server<I> {
    /// Sends the hello once an outbound connection is established, or closes the connection if
    /// connecting failed.
    pub(super) fn finish_connect(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let ConnectionStage::Connecting(target) = connection.stage else { return };
        match self.io.is_connected(&connection.stream) {
            Ok(true) => {}
            // The event was premature; another one will follow.
            Ok(false) => return,
            Err(error) => {
                let remote = connection.remote_addr;
                self.close(id, &error.to_string());
                return self.detect_closed_port(target, remote, &error);
            }
        }
        connection.stage = ConnectionStage::HelloSent(target);
        connection.sent_hello_without_cluster = self.phase.is_bootstrapping();
        self.tls.encrypt_outbound(connection, &self.settings.config().cluster.name, target);
        let hello = self
            .handshaker
            .build_hello(target.node_id(), &self.phase.local_state(self.is_stopping()));
        let members = self.driver().map(|driver| driver.raft().configuration().1.members());
        let mut members = members.into_iter().flatten().filter_map(MemberInfo::identity);
        let expected = members.find(|member| Some(member.id) == target.node_id());
        let tags = self.handshake_tags(id, ConnectionKind::Peer, expected);
        self.send(id, |out| hello.encode_with_tags(&tags, out));
    }

    /// Announces a change in this node's hello by redialing its peers. The new connections replace
    /// the existing ones.
    pub(super) fn redo_handshakes(&mut self, reason: &str) {
        let mut outdated = Vec::new();
        for (id, connection) in self.connections.iter() {
            match connection.stage {
                ConnectionStage::Peer { member, is_outbound: true, .. } => {
                    self.dialer.redial(DialTarget::Node(member.id), self.now);
                }
                // The hello already sent on this connection has the old value.
                ConnectionStage::HelloSent(_) => outdated.push(*id),
                // This node can't dial the peer. The peer will redial and get a new reply.
                ConnectionStage::Peer { member, .. }
                    if self.links.connections_to(member).count() == 1 =>
                {
                    outdated.push(*id);
                }
                _ => {}
            }
        }
        for id in outdated {
            self.close_with_level(Level::Debug, id, reason);
        }
    }

    /// Decides whether to admit the sender of an inbound hello.
    fn check_hello(
        &mut self,
        id: ConnectionId,
        hello: &Hello,
    ) -> Result<(PeerRelation, ClientIdentity), HandshakeError> {
        let identity = self.authenticator(id).authenticate_inbound(hello)?;
        self.check_host(id, hello)?;
        self.check_revocation(id, hello.purpose)?;
        match hello.purpose {
            ConnectionKind::Peer => {
                self.handshaker.check_release(&hello.party)?;
                self.check_peer(id, &hello.party)?;
            }
            _ => self.check_history(id, &hello.party)?,
        }
        let local_state = self
            .phase
            .local_state(self.is_stopping())
            .with_peer(self.connections.handshake_peer_state(id));
        let relation = self.handshaker.check_hello(hello, &local_state)?;
        self.check_addition_is_committed(id, &hello.party)?;
        let is_client = hello.purpose == ConnectionKind::Client;
        if is_client && !self.can_admit_client() {
            let max_connections = self.settings.config().client.max_connections;
            let text = format!("this node has reached its limit of {max_connections} clients");
            return Err(reject(HelloRejection::TOO_MANY, text));
        }
        if !is_client && self.connections.count_established_peers() >= MAX_PEER_CONNECTIONS {
            let text = format!(
                "this node has reached its limit of {MAX_PEER_CONNECTIONS} peer connections"
            );
            return Err(reject(HelloRejection::TOO_MANY, text));
        }
        Ok((relation, identity))
    }

    /// Runs the first checks on an authenticated peer, for both inbound and outbound connections.
    fn check_peer(&mut self, id: ConnectionId, peer_info: &PeerInfo) -> Result<(), HandshakeError> {
        self.check_machine_type(id)?;
        self.check_peer_identity(id, peer_info)
    }

    /// Replies to the hello of a node or client.
    pub(super) fn handle_hello(
        &mut self,
        id: ConnectionId,
        hello: &Hello,
    ) -> Result<(), ExitReason> {
        let mut result = self.check_hello(id, hello);
        let mut tags = self.handshake_tags(id, hello.purpose, hello.party.member);
        if let (Err(rejection), ConnectionKind::Peer) = (&mut result, hello.purpose) {
            let member_state = self.handle_rejected_peer(id, &hello.party, rejection.code);
            if rejection.code.is_guard() {
                tags.identity.member_state = member_state;
            }
            // Name the leader, which decides what happens to the rejected node. That node's
            // raft.ini may omit the leader or be outdated.
            let driver =
                self.driver().filter(|_| rejection.code.is_guard() || needs_leader(rejection.code));
            tags.leader = driver.and_then(Driver::followed_leader);
            self.on_empty_node_rejected(id, &hello.party, rejection);
        }
        let local_state = self.phase.local_state(self.is_stopping());
        let mut reply = self.handshaker.build_reply(hello, &local_state, result.as_ref().err());
        // An unauthenticated sender is not trusted, and learns nothing about this node.
        let is_unauthenticated = matches!(&result, Err(error) if is_untrusted(error.code));
        if result.is_ok() {
            tags.observed_addresses = observed_addresses(&self.connections, &self.links);
        }
        if is_unauthenticated {
            let source_addresses = tags.source_addresses.filter(|it| self.needs_sources(id, *it));
            reply.party = anonymize(&reply.party);
            tags = HelloTags { source_addresses, ..HelloTags::default() };
        } else if hello.purpose == ConnectionKind::Peer {
            self.record_peer_source(id, false);
        }
        self.send(id, |out| reply.encode_with_tags(&tags, out));
        match result {
            Ok((relation, identity)) => self.admit(id, hello, relation, identity),
            Err(error) => {
                let shares_history = !is_unauthenticated && self.shares_history(id, &hello.party);
                self.close_rejected_inbound(id, hello, &error);
                if hello.purpose == ConnectionKind::Peer && shares_history {
                    self.stop_if_superseded(&hello.party)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the tags that accompany this node's [`PeerInfo`] in a hello or a hello reply.
    fn handshake_tags(
        &mut self,
        id: ConnectionId,
        kind: ConnectionKind,
        recipient: Option<Member>,
    ) -> HelloTags {
        let state_machine = self.machine_type.name.map(str::to_owned);
        if kind != ConnectionKind::Peer {
            // An in-memory cluster is expected to bootstrap again, and its clients to keep using
            // it.
            let history =
                self.phase.history().filter(|_| !self.handshaker.local_node().is_in_memory);
            let identity = IdentityTags { history, ..IdentityTags::default() };
            let max_feature_level = self
                .settings
                .effective_feature_level_cap(self.handshaker.local_node(), &self.phase);
            return HelloTags {
                state_machine,
                max_feature_level,
                unsupported_file_system: self.settings.unsupported_file_system.map(|kind| kind.0),
                serves_strangers: (self.tls.mode() != TlsMode::Require)
                    .then(|| self.settings.ini.tls.serves_strangers()),
                identity,
                ..HelloTags::default()
            };
        }
        HelloTags {
            state_machine,
            max_memory: self.memory.advertised_limit(),
            priority: self.priority.advertised(),
            max_feature_level: self.settings.ini.max_feature_level,
            join_request: self.join_policy.join_request(&self.phase, self.settings.config()),
            identity: self.identity_tags(recipient),
            source_addresses: self.announce_source(id),
            snapshot_window: Some(self.settings.config().cluster.max_inflight_bytes),
            ..HelloTags::default()
        }
    }

    /// Rejects a node that runs a different state machine.
    fn check_machine_type(&self, id: ConnectionId) -> Result<(), HandshakeError> {
        let peer_machine =
            self.connections.get(id).and_then(|connection| connection.reader.state_machine());
        if peer_machine == self.machine_type.name {
            return Ok(());
        }
        let local_machine = describe_machine(self.machine_type.name);
        let peer_machine = describe_machine(peer_machine);
        let text = format!(
            "node {} runs {local_machine}, and the other one {peer_machine}",
            self.local_id
        );
        Err(reject(HelloRejection::WRONG_MACHINE, text))
    }

    /// Admits a node, or a client that has authenticated as `identity`.
    fn admit(
        &mut self,
        id: ConnectionId,
        hello: &Hello,
        relation: PeerRelation,
        identity: ClientIdentity,
    ) {
        self.deadlines.remove(TimerKind::Handshake(id));
        if let Some(member) = hello.party.member.filter(|_| hello.purpose == ConnectionKind::Peer) {
            return self.on_peer_connected(id, member, false, relation, &hello.party);
        }
        // A few clients are admitted beyond `MaxConnections`, and marked as over the limit.
        let is_over_limit = self.is_at_client_limit();
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.stage = ConnectionStage::Client(client_id(id));
        connection.is_over_limit = is_over_limit;
        connection.max_feature_level = hello.party.features.highest;
        connection.client_cluster_id = hello.party.cluster;
        connection.identity = identity;
        // A client may be slower than another node.
        if let Err(error) = self.io.set_ack_timeout(&connection.stream, WRITE_STALL_TIMEOUT) {
            return self.close(id, &error.to_string());
        }
        self.register_client(id);
        self.notify_driver(DriverInput::ClientsFull(is_over_limit));
    }

    /// Disconnects the clients of other clusters, which the node admitted while it had no cluster.
    pub(super) fn close_foreign_clients(&mut self, cluster: ClusterId, history: HistoryId) {
        for id in self.connections.ids_in_stage(|stage| matches!(stage, ConnectionStage::Client(_)))
        {
            let Some(client) = self.connections.get(id) else { continue };
            if client.client_cluster_id.is_some_and(|requested| requested != cluster)
                || client
                    .reader
                    .identity()
                    .history
                    .is_some_and(|requested| requested.hash != history.hash)
            {
                self.close(id, "the node has joined a different cluster than the client requested");
            }
        }
    }

    /// Registers an admitted client with the driver.
    pub(super) fn register_client(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        let client = client_id(id);
        let level = connection.max_feature_level;
        let anonymous_clients = connection.reader.anonymous_clients();
        let identity = connection.identity.clone().with_anonymous_clients(anonymous_clients);
        let address = connection.remote_addr.to_string();
        self.notify_driver(DriverInput::ClientConnected(client));
        self.notify_driver(DriverInput::ClientFeatureLevel { client, level });
        self.notify_driver(DriverInput::ClientAuthenticated { client, identity, address });
        if self.is_exposed(id) {
            self.notify_driver(DriverInput::ClientExposed(client));
        }
        self.report_certificates(id);
    }

    /// Notifies the driver that the certificate or token of an inbound connection was rejected.
    pub(super) fn report_failed_login(&mut self, remote: SocketAddr, reason: &str) {
        let actor = AuditActor { address: remote.to_string(), ..AuditActor::default() };
        let record =
            AuditRecord { kind: AuditKind::Login, actor, reason: reason.to_owned(), count: 1 };
        self.notify_driver(DriverInput::LoginFailed(record));
    }

    fn close_rejected_inbound(
        &mut self,
        id: ConnectionId,
        hello: &Hello,
        rejection: &HandshakeError,
    ) {
        let node = hello.party.member.map(|member| member.id);
        let remote = self.connections.get(id).map(|connection| connection.remote_addr);
        let reason = format_inbound_rejection(rejection.code, &rejection.message);
        let level = rejection_log_level(rejection.code);
        self.logger.log_connection_rejected(level, self.now, remote, node, &reason);
        if let Some(remote) = remote.filter(|_| rejection.code == HelloRejection::AUTHENTICATION) {
            self.report_failed_login(remote, &rejection.message);
        }
        if let Some(node) = node.filter(|_| !is_untrusted(rejection.code)) {
            self.record_link_failure(Some(node), failure_kind(rejection.code), &rejection.message);
        }
        self.close_after_sending(id);
    }

    /// Handles a peer's reply to this node's hello.
    pub(super) fn handle_hello_reply(
        &mut self,
        id: ConnectionId,
        target: DialTarget,
        reply: &HelloReply,
    ) -> Result<(), ExitReason> {
        // The peer may know this host's other address.
        if !matches!(reply.verdict, HelloResult::Refused { code: HelloRejection::STRANGER, .. }) {
            self.dialer.on_reply(target, id);
        }
        // Believe nothing that the holder of a revoked certificate says, not even a rejection.
        if let Err(rejection) = self.check_revocation(id, ConnectionKind::Peer) {
            self.close_rejected_outbound(id, target, &rejection);
            return Ok(());
        }
        self.record_peer_source(id, true);
        if self.stop_awaiting_non_member(target)
            && self.shares_history(id, &reply.party)
            && self.authenticator(id).authenticate_outbound(reply.party.member).is_ok()
            && let NodePhase::Serving(serving) = &self.phase
            && reply.party.epoch > serving.epoch
        {
            return Err(superseded_exit(&reply.party, serving.epoch));
        }
        if let Err(rejection) = self.handshaker.check_upgrade_path(reply) {
            return self.on_old_peer_reply(id, target, &reply.party, &rejection);
        }
        if let HelloResult::Refused { code, text: message, .. } = &reply.verdict {
            return self.on_hello_rejected(id, target, reply, *code, message);
        }
        match self.check_hello_reply(id, target, reply) {
            Ok((member, relation)) => {
                self.deadlines.remove(TimerKind::Handshake(id));
                if let Some(connection) = self.connections.get(id) {
                    self.dialer.on_accepted(target, connection.remote_addr);
                }
                let previous = self
                    .previous_outbound_connection(id)
                    .filter(|_| relation == PeerRelation::Bootstrapping);
                self.on_peer_connected(id, member, true, relation, &reply.party);
                // Between members, adding the new link has already replaced the previous
                // connection.
                if let Some((_, previous)) = previous {
                    self.close_with_level(Level::Debug, previous, CloseReason::Replaced.as_str());
                }
            }
            Err(mut rejection) => {
                self.handle_rejected_peer(id, &reply.party, rejection.code);
                self.on_empty_node_rejected(id, &reply.party, &mut rejection);
                let shares_history = self.shares_history(id, &reply.party);
                self.close_rejected_outbound(id, target, &rejection);
                if shares_history && rejection.code != HelloRejection::AUTHENTICATION {
                    self.stop_if_superseded(&reply.party)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn close_rejected_outbound(
        &mut self,
        id: ConnectionId,
        target: DialTarget,
        HandshakeError { code, message, .. }: &HandshakeError,
    ) {
        let reason = format_outbound_rejection(*code, message);
        self.close_with_level(rejection_log_level(*code), id, &reason);
        if self.phase.is_serving() {
            self.record_link_failure(target.node_id(), failure_kind(*code), message);
        }
    }

    /// Checks a peer that has accepted this node's hello.
    fn check_hello_reply(
        &mut self,
        id: ConnectionId,
        target: DialTarget,
        reply: &HelloReply,
    ) -> Result<(Member, PeerRelation), HandshakeError> {
        self.authenticator(id).authenticate_outbound(reply.party.member)?;
        if let (Some(peer), NodePhase::Serving(serving)) =
            (self.same_cluster_member(id, &reply.party), &mut self.phase)
        {
            serving.rejections.on_accepted(peer.id);
            serving.protection.stop_awaiting(peer.id);
        }
        self.check_peer(id, &reply.party)?;
        self.check_addition_is_committed(id, &reply.party)?;
        let local_state = self
            .phase
            .local_state(self.is_stopping())
            .with_peer(self.connections.handshake_peer_state(id));
        self.handshaker.check_reply(target.node_id(), reply, &local_state)
    }

    /// Handles a peer's rejection of this node's hello.
    fn on_hello_rejected(
        &mut self,
        id: ConnectionId,
        target: DialTarget,
        reply: &HelloReply,
        code: HelloRejection,
        text: &str,
    ) -> Result<(), ExitReason> {
        let is_authenticated =
            self.authenticator(id).authenticate_outbound(reply.party.member).is_ok();
        let shares_history = self.shares_history(id, &reply.party);
        // A member's rejection counts even if it responded at another member's former address.
        let expected =
            target.node_id().filter(|_| self.same_cluster_member(id, &reply.party).is_none());
        let mut is_safety_rejection = self.handshaker.is_safety_rejection(expected, reply);
        let tags = self
            .connections
            .identity_tags(id)
            .filter(|_| is_authenticated)
            .cloned()
            .unwrap_or_default();
        if let Some(member) =
            self.same_cluster_member(id, &reply.party).filter(|_| is_authenticated)
        {
            // A rejection from a clone, or from a node with a forked log, doesn't count.
            let result =
                self.check_duplicate_process(id, member, reply.party.start).and_then(|()| {
                    self.on_member_response(member.id, Some(code));
                    self.handle_rollback_evidence(id, member, Some(code))
                });
            is_safety_rejection &= result.is_ok();
        }
        if is_safety_rejection || needs_leader(code) {
            self.dial_leader_hint(id);
        }
        if let (HelloRejection::CONTESTED, Some(connection)) = (code, self.connections.get(id)) {
            // The conflict is resolved within an election timeout, so keep the backoff short.
            self.dialer.on_accepted(target, connection.remote_addr);
        }
        let code_name = code.name().unwrap_or("refused");
        let reason = format!("the other node refuses this one, {code_name}: {text}");
        self.close_with_level(rejection_log_level(code), id, &reason);
        if shares_history {
            self.stop_if_superseded(&reply.party)?;
        }
        if is_safety_rejection { self.on_safety_rejection(reply, &tags) } else { Ok(()) }
    }

    /// Handles a completed handshake with a peer.
    fn on_peer_connected(
        &mut self,
        id: ConnectionId,
        member: Member,
        is_outbound: bool,
        relation: PeerRelation,
        peer_info: &PeerInfo,
    ) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let PeerInfo { epoch, last: last_log_id, start, .. } = *peer_info;
        connection.stage =
            ConnectionStage::Peer { member, is_outbound, relation, epoch, last_log_id, start };
        let max_memory = connection.reader.max_memory();
        let priority = connection.reader.priority();
        let window = connection.reader.snapshot_window();
        let max_feature_level = connection.reader.max_feature_level();
        self.logger.log_peer_connected(member, connection.remote_addr, is_outbound);
        self.schedule_tls_upgrade(id);
        self.report_certificates(id);
        self.record_feature_levels(member, peer_info.features.highest, max_feature_level);
        if relation == PeerRelation::Bootstrapping {
            self.phase.on_peer_connected(member, peer_info, self.now);
            return self.offer_bootstrap(id);
        }
        self.record_advertised_address(member.id, &peer_info.address);
        apply_observed_addresses(
            &mut self.dialer,
            &self.links,
            self.connections.get(id),
            member.id,
            self.now,
        );
        let (boot, address, feature_level) =
            (peer_info.boot, peer_info.address.clone(), peer_info.features.highest);
        let link = PeerLink {
            connection: id,
            is_outbound,
            boot,
            address,
            max_feature_level: feature_level,
            max_memory,
        };
        for replaced in self.links.add(member, link.clone()) {
            self.close_with_level(Level::Debug, replaced, CloseReason::Replaced.as_str());
        }
        self.notify_driver(peer_connected_input(member, link));
        self.notify_driver(DriverInput::SnapshotWindow { peer: member, bytes: window });
        self.notify_driver(DriverInput::Priority { node: member.id, priority });
        self.exchange_states(id);
        self.campaign_if_bootstrapper();
    }

    /// Handles the closing of a peer connection.
    pub(super) fn on_peer_disconnected(&mut self, id: ConnectionId, member: Member, reason: &str) {
        self.dialer.on_closed(id, self.now);
        self.record_missing_node(Some(member.id), reason);
        match self.links.remove(member, id) {
            None => {}
            Some(Some(next_link)) => self.notify_driver(peer_connected_input(member, next_link)),
            // That was the last link to the member.
            Some(None) => {
                if let NodePhase::Serving(serving) = &mut self.phase {
                    serving.protection.on_disconnect(serving.driver.raft(), member);
                    // Record the member's acknowledged progress now. The leader's next heartbeat
                    // would report it, but may never be sent.
                    let raft = serving.driver.raft();
                    let (term, _) = raft.term_and_leader();
                    let (_, configuration) = raft.configuration();
                    self.handshaker.record_progress(
                        term,
                        raft.commit_index(),
                        &raft.peer_matches(),
                        configuration,
                    );
                }
                self.notify_driver(DriverInput::PeerDisconnected(member));
                self.redial_if_leader(member);
            }
        }
    }
}

fn peer_connected_input(
    peer: Member,
    PeerLink { boot, address, max_feature_level, max_memory, .. }: PeerLink,
) -> DriverInput {
    DriverInput::PeerConnected { peer, boot, address, max_feature_level, max_memory }
}

/// Whether a node that is rejected with `code` may have to reach the leader in order to recover.
fn needs_leader(code: HelloRejection) -> bool {
    matches!(code, HelloRejection::FORKED | HelloRejection::OUTDATED)
}

/// A rejection that warrants no warning isn't the peer's fault.
fn failure_kind(code: HelloRejection) -> LinkFailureKind {
    if rejection_log_level(code) == Level::Warn {
        LinkFailureKind::Rejected
    } else {
        LinkFailureKind::Down
    }
}

/// Returns the log level for a rejection. Neither a shutdown nor a hello that must be retried
/// warrants a warning.
fn rejection_log_level(code: HelloRejection) -> Level {
    match code {
        HelloRejection::STOPPING => Level::Info,
        HelloRejection::OUTDATED | HelloRejection::CONTESTED => Level::Debug,
        _ => Level::Warn,
    }
}
