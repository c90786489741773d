//! Keeps strangers out of a node that accepts plaintext. A *stranger* has shown no credential over
//! TLS, and connects neither from this host nor from another of the cluster's own hosts. A node that
//! names this cluster's id is no stranger, so that NAT or a move never costs the quorum.
//!
//! The own hosts are those in raft.ini and in the membership, and any other that this node dials. If
//! some are given by name, a hello may have to wait for DNS.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use log::Level;
use raft_model::{Boot, Epoch, LogId, StartNumber, Term};
use raft_ops::config::{Address, TlsConfig, TlsMode, is_loopback_host};
use raft_wire::{ConnectionKind, Hello, HelloRejection, PeerInfo, SourceAddresses};

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use super::parts::tls::is_authenticated;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::{HandshakeError, PeerRelation, reject};
use crate::connections::transport::Transport;
use crate::exit::ExitReason;
use crate::identity::foreign_nodes::address_hash;
use crate::io_trait::Io;

/// How long a hello waits for DNS before the previous answers decide.
const LOOKUP_WAIT: Duration = Duration::from_millis(500);

/// How often the node checks whether its host's default source has changed, as temporary IPv6
/// addresses do.
const SOURCE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum number of served strangers that are remembered.
const MAX_SERVED_STRANGERS: usize = 16;

impl<I: Io> Server<I> {
    /// Returns the names and IP addresses of the cluster's own hosts.
    fn host_list(&self) -> Vec<String> {
        let configured = self.config().nodes.iter().map(|node| node.host.clone());
        let dialed = self.dialer.all_addresses().map(|address| address.host.clone());
        let mut hosts: Vec<String> = configured.chain(dialed).chain(self.member_hosts()).collect();
        hosts.sort_unstable();
        hosts.dedup();
        hosts
    }

    fn member_hosts(&self) -> Vec<String> {
        let members = self.driver().map(|driver| driver.raft().configuration().1.members());
        let addresses = members.into_iter().flatten().map(|member| member.address.parse());
        addresses.flatten().map(|address: Address| address.host).collect()
    }

    /// Returns the sender's IP address, if that is all that can vouch for it.
    fn address_to_check(&self, id: ConnectionId, hello: &Hello) -> Option<IpAddr> {
        let ip = self.connections.get(id)?.remote_addr.ip().to_canonical();
        let cluster = match &self.phase {
            NodePhase::Serving(serving) => Some(serving.cluster),
            _ => self.config().cluster.cluster_id,
        };
        // A node that repairs its log connects as a client.
        let is_node_of_cluster =
            hello.party.member.is_some() && cluster.is_some() && hello.party.cluster == cluster;
        let is_vouched_for = is_node_of_cluster
            || self.tls.mode() == TlsMode::Require
            || self.authenticator(id).has_credential(hello)
            || self.is_from_this_host(id);
        (!is_vouched_for).then_some(ip)
    }

    /// Probes the route only once for each connection.
    fn is_from_this_host(&self, id: ConnectionId) -> bool {
        self.connections.get(id).is_some_and(|connection| {
            let probe = || self.io.is_this_host(connection.remote_addr.ip().to_canonical());
            *connection.is_from_this_host.get_or_init(probe)
        })
    }

    /// Handles a hello now, or once the host names have been looked up.
    pub(super) fn on_hello(&mut self, id: ConnectionId, hello: Hello) -> Result<(), ExitReason> {
        if !self.look_up_hosts(id, &hello) {
            return self.handle_hello(id, &hello);
        }
        if let Some(connection) = self.connections.get_mut(id) {
            connection.waiting_hello = Some(Box::new(hello));
            self.deadlines.set(TimerKind::HostLookup(id), self.now + LOOKUP_WAIT);
        }
        Ok(())
    }

    /// Starts the lookups that `check_host` needs. Returns whether the hello must wait for them.
    fn look_up_hosts(&mut self, id: ConnectionId, hello: &Hello) -> bool {
        let Some((ip, connection)) = self.address_to_check(id, hello).zip(self.connections.get(id))
        else {
            return false;
        };
        let hosts = self.host_list();
        let mut names = self.own_hosts.outdated_names(&hosts, ip, connection.opened_at);
        let is_open = self.settings.ini.tls.serves_strangers();
        // An open node needs the answers only when a reload closes it.
        names.retain(|name| !(is_open && self.own_hosts.was_looked_up(name)));
        for name in &names {
            if self.own_hosts.start_lookup(&hosts, name) {
                self.io.look_up_host(name);
            }
        }
        !is_open && !names.is_empty()
    }

    /// Handles the end of a lookup, and the hellos that have waited only for it.
    pub(super) fn on_host_resolved(
        &mut self,
        name: &str,
        result: io::Result<Vec<SocketAddr>>,
    ) -> Result<(), ExitReason> {
        let ips = result.ok().map(|addresses| addresses.iter().map(SocketAddr::ip).collect());
        self.own_hosts.finish_lookup(name, ips, self.now);
        for id in self.connections.ids_in_stage(|stage| stage == ConnectionStage::Accepted) {
            let hello = self.connections.get(id).and_then(|it| it.waiting_hello.clone());
            if hello.is_some_and(|hello| !self.look_up_hosts(id, &hello)) {
                self.handle_waiting_hello(id)?;
            }
        }
        Ok(())
    }

    pub(super) fn handle_waiting_hello(&mut self, id: ConnectionId) -> Result<(), ExitReason> {
        self.deadlines.remove(TimerKind::HostLookup(id));
        let connection = self.connections.get_mut(id);
        let connection = connection.filter(|it| it.stage == ConnectionStage::Accepted);
        let Some(hello) = connection.and_then(|it| it.waiting_hello.take()) else { return Ok(()) };
        // Requests may have followed the hello.
        self.connections.mark_ready(id);
        self.handle_hello(id, &hello)
    }

    /// Rejects a stranger, unless the operator has opened the node.
    pub(super) fn check_host(
        &mut self,
        id: ConnectionId,
        hello: &Hello,
    ) -> Result<(), HandshakeError> {
        let ip = self.address_to_check(id, hello);
        let Some(ip) = ip.filter(|ip| !self.own_hosts.contains(&self.host_list(), *ip)) else {
            return Ok(());
        };
        if !self.settings.ini.tls.serves_strangers() {
            let text = rejection_text(self.tls.mode(), hello.purpose, ip);
            return Err(reject(HelloRejection::STRANGER, text));
        }
        if self.served_strangers.len() < MAX_SERVED_STRANGERS {
            self.served_strangers.insert(ip);
        }
        Ok(())
    }

    fn is_own_host(&self, hosts: &[String], ip: IpAddr) -> bool {
        self.own_hosts.contains(hosts, ip) || self.io.is_this_host(ip)
    }

    /// Rejects the first step from `Mode = off` to TLS if it would lock out hosts that this node has
    /// served, and raft.ini doesn't say whether it should.
    pub(super) fn check_served_strangers(&self, new: &TlsConfig) -> Result<(), String> {
        if self.tls.mode() != TlsMode::Off
            || !self.settings.ini.tls.serves_strangers()
            || !matches!(new.mode, TlsMode::Allow | TlsMode::Prefer)
            || new.serves_any_host.is_some()
        {
            return Ok(());
        }
        let hosts = self.host_list();
        let strangers = self.served_strangers.iter().filter(|ip| !self.is_own_host(&hosts, **ip));
        let strangers: Vec<String> = strangers.map(IpAddr::to_string).collect();
        if strangers.is_empty() {
            return Ok(());
        }
        Err(format!(
            "[Tls] Mode = {} serves only the cluster's own hosts without TLS, but this node has \
             also served {}. Set PlaintextHosts = any until those use TLS, or PlaintextHosts = \
             cluster to lock them out. Nothing was changed",
            new.mode.name(),
            strangers.join(", ")
        ))
    }

    /// Disconnects the strangers that were admitted under the previous settings.
    pub(super) fn close_strangers(&mut self) {
        if self.settings.ini.tls.serves_strangers() {
            return;
        }
        let hosts = self.host_list();
        for id in self.connections.ids_in_stage(|_| true) {
            let Some(connection) = self.connections.get(id) else { continue };
            let kind = match connection.stage {
                ConnectionStage::Client(_) => ConnectionKind::Client,
                ConnectionStage::Peer {
                    is_outbound: false,
                    relation: PeerRelation::Bootstrapping,
                    ..
                } => ConnectionKind::Peer,
                _ => continue,
            };
            let ip = connection.remote_addr.ip().to_canonical();
            if is_authenticated(&self.phase, connection) || self.is_own_host(&hosts, ip) {
                continue;
            }
            let text = rejection_text(self.tls.mode(), kind, ip);
            match kind {
                ConnectionKind::Client => self.dismiss_client(id, &text),
                _ => self.close_with_level(Level::Warn, id, &text),
            }
        }
    }

    /// Whether a client has no TLS, although it or a member is on another host. Permissions can't
    /// work like that, since clients send no token over a network in plaintext.
    pub(super) fn is_exposed(&mut self, id: ConnectionId) -> bool {
        self.connections.get(id).is_some_and(|it| matches!(it.transport, Transport::Plain))
            && !(self.is_from_this_host(id) && self.are_members_on_this_host())
    }

    /// Probes the routes only if the members' hosts have changed.
    fn are_members_on_this_host(&mut self) -> bool {
        let hosts = self.member_hosts();
        if let Some((_, are_local)) = self.probed_members.as_ref().filter(|it| it.0 == hosts) {
            return *are_local;
        }
        let are_local = hosts.iter().all(|host| {
            is_loopback_host(host) || host.parse().is_ok_and(|ip| self.io.is_this_host(ip))
        });
        self.probed_members = Some((hosts, are_local));
        are_local
    }

    /// Returns the source addresses for a handshake with a peer, and watches them from now on.
    pub(super) fn announce_source(&mut self, id: ConnectionId) -> Option<SourceAddresses> {
        let connection = self.connections.get_mut(id)?;
        let sources = self.io.source_addresses(&connection.stream)?;
        connection.announced_sources = Some(sources);
        if !self.deadlines.contains(TimerKind::SourceCheck) {
            self.deadlines.set(TimerKind::SourceCheck, self.now + SOURCE_CHECK_INTERVAL);
        }
        Some(sources)
    }

    /// Whether a rejected sender gets the source addresses. A new node must know this host's other
    /// address to admit its node or `raft-ctl`, and shows that it is one by listing the nodes.
    pub(super) fn needs_sources(&self, id: ConnectionId, sources: SourceAddresses) -> bool {
        let Some(tags) = self.connections.identity_tags(id) else { return false };
        let nodes = &self.config().nodes;
        let hashes = nodes.iter().map(|node| address_hash(&node.address().to_string()));
        let listed_count = hashes.filter(|hash| tags.address_hashes.contains(hash)).count();
        sources.default != sources.connection && 2 * listed_count >= nodes.len()
    }

    /// Repeats the handshakes if the source addresses that they announced have changed.
    pub(super) fn check_announced_sources(&mut self) {
        let mut has_changed = false;
        let is_peer = |stage| matches!(stage, ConnectionStage::Peer { .. });
        for id in self.connections.ids_in_stage(is_peer) {
            let announced = self.connections.get(id).and_then(|it| it.announced_sources);
            has_changed |= self.announce_source(id).is_some_and(|now| Some(now) != announced);
        }
        if has_changed {
            self.redo_handshakes("the host's source address has changed");
        }
    }

    /// Records the source addresses in a peer's handshake. Behind NAT they are private, and may
    /// belong to a stranger here.
    pub(super) fn record_peer_source(&mut self, id: ConnectionId, is_outbound: bool) {
        let Some(connection) = self.connections.get(id) else { return };
        let ip = connection.remote_addr.ip().to_canonical();
        if let Some(sources) = connection.reader.source_addresses()
            && sources.connection == ip
        {
            let hosts = self.host_list();
            self.own_hosts.set_default_source(&hosts, (ip, is_outbound), sources.default);
        }
    }
}

/// Whether a sender that is rejected with `code` may be anyone.
pub(super) fn is_untrusted(code: HelloRejection) -> bool {
    matches!(code, HelloRejection::AUTHENTICATION | HelloRejection::STRANGER)
}

/// Leaves only the versions that the node supports, for a sender that isn't trusted. With the
/// cluster's id, it could pose as a peer.
pub(super) fn anonymize(info: &PeerInfo) -> PeerInfo {
    PeerInfo {
        protocol: info.protocol,
        features: info.features,
        cluster: None,
        epoch: Epoch::ZERO,
        member: None,
        boot: Boot::ZERO,
        start: StartNumber(0),
        term: Term::ZERO,
        last: LogId::ORIGIN,
        nodes_hash: 0,
        cluster_name: String::new(),
        address: String::new(),
        restores: None,
    }
}

fn rejection_text(mode: TlsMode, kind: ConnectionKind, ip: IpAddr) -> String {
    let (use_tls, setting) = match mode {
        TlsMode::Off => {
            ("set up TLS (`raft-ctl init`, or `tls init` for a running cluster)", "Mode = off")
        }
        _ => ("use TLS with a certificate or a token", "PlaintextHosts = any"),
    };
    let for_node = match kind {
        ConnectionKind::Peer => {
            ". A new node's host counts once it is added, or is in the raft.ini that this node has \
             loaded"
        }
        _ => "",
    };
    format!(
        "without TLS, this node serves only loopback and the cluster's own hosts, and {ip} isn't \
         one of them. Either {use_tls}, or set {setting} in [Tls] on the nodes, which lets anyone \
         read and change all data{for_node}"
    )
}
