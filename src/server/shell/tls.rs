//! TLS: which connections use it, who the other side is, and changes while the node runs.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use log::Level;
use raft_client::tls::{Certificate, Credentials, Expected, Failure, Holder, cluster_label};
use raft_model::Member;
use raft_ops::config::TlsMode;
use raft_state::machine::users::TokenHash;
use raft_wire::{Hello, HelloRefusal, Purpose, encode_goodbye};

use super::phase::Phase;
use super::{Due, Server};
use crate::connections::connection::{Callee, Connection, ConnectionId, ConnectionStage};
use crate::connections::handshake::{Rejection, reject};
use crate::connections::transport::Transport;
use crate::driver::{DriverInput, Identity};
use crate::outside::Outside;

/// The most steps of handshakes with clients in one turn. One takes up to a millisecond, and after a
/// failure all clients may connect at once.
const TURN_HANDSHAKES: usize = 8;

/// The most certificates that one turn verifies again after the credentials have changed.
const TURN_VERIFICATIONS: usize = 16;

/// The most addresses that are remembered because no TLS answered there.
const MAX_PLAIN: usize = 256;

/// How long a node is called without TLS because it didn't speak it, until TLS is tried again.
const RETRY: Duration = Duration::from_secs(10);

/// The feature level of the first version that speaks TLS. Earlier ones log a warning at each
/// attempt.
const TLS_LEVEL: u32 = 3;

/// The most clients whose certificates are warned of at a time.
const MAX_CLIENT_WARNINGS: usize = 64;

/// The node's TLS settings, and what follows from them for its connections.
pub(super) struct Tls {
    mode: TlsMode,
    /// Present unless the mode is `off`. The simulator has the mode `allow` without them.
    credentials: Option<Credentials>,
    /// Addresses at which no TLS answered. The next call there uses none.
    plain: BTreeSet<SocketAddr>,
    /// Connections whose certificates must be verified with the present credentials.
    unverified: VecDeque<ConnectionId>,
    /// The first connection that began with the present credentials.
    first_new: ConnectionId,
    /// How many more steps of handshakes this turn takes.
    handshakes_left: usize,
    /// What `health` says about the end of the node's certificate.
    warning: Option<String>,
    /// What the log has said about the certificates of connected clients.
    client_warnings: BTreeSet<String>,
    /// What `health` says about changed files that can't be loaded.
    problem: Option<String>,
}

impl Tls {
    pub(super) const fn off() -> Tls {
        Tls {
            mode: TlsMode::Off,
            credentials: None,
            plain: BTreeSet::new(),
            unverified: VecDeque::new(),
            first_new: ConnectionId(0),
            handshakes_left: TURN_HANDSHAKES,
            warning: None,
            client_warnings: BTreeSet::new(),
            problem: None,
        }
    }

    pub(super) const fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// How an accepted connection begins.
    pub(super) const fn accepted(&self) -> Transport {
        match self.mode {
            TlsMode::Off => Transport::Plain,
            _ => Transport::Undecided,
        }
    }

    pub(super) const fn begin_turn(&mut self) {
        self.handshakes_left = TURN_HANDSHAKES;
    }

    /// Whether handshakes still wait for their turn, so that no more should begin.
    pub(super) const fn is_busy(&self) -> bool {
        self.handshakes_left == 0
    }

    pub(super) const fn took_step(&mut self) {
        self.handshakes_left = self.handshakes_left.saturating_sub(1);
    }

    /// Whether certificates wait to be verified again.
    pub(super) fn has_work(&self) -> bool {
        !self.unverified.is_empty()
    }

    const fn calls_with_tls(&self) -> bool {
        matches!(self.mode, TlsMode::Prefer | TlsMode::Require)
    }
}

impl<O: Outside> Server<O> {
    /// Whether the node may change to this mode now.
    ///
    /// # Errors
    ///
    /// Says which nodes are still connected without TLS.
    pub fn check_tls_mode(&self, mode: TlsMode) -> Result<(), String> {
        if mode != TlsMode::Require {
            return Ok(());
        }
        let connections = self.state.connections.values();
        let plain: BTreeSet<String> = connections
            .filter(|connection| matches!(connection.transport, Transport::Plain))
            .filter_map(|connection| match connection.stage {
                ConnectionStage::Node { member, is_called: true, .. } => {
                    Some(format!("this node has called node {} without TLS", member.id))
                }
                ConnectionStage::Node { member, .. } => {
                    Some(format!("node {} has called this one without TLS", member.id))
                }
                _ => None,
            })
            .collect();
        if plain.is_empty() {
            return Ok(());
        }
        let plain: Vec<String> = plain.into_iter().collect();
        Err(format!(
            "[Tls] Mode = require would separate this node from others: {}. Set Mode = prefer on all \
             nodes and reload them, then try again. Nothing was changed",
            plain.join("; ")
        ))
    }

    /// Uses these settings from now on. Without `credentials`, no connection uses TLS.
    ///
    /// Connections go on with the certificates that they began with, if those are still accepted.
    /// Connections that this node has made to others are replaced where the new mode wants another
    /// kind.
    pub fn set_tls(&mut self, mode: TlsMode, credentials: Option<Credentials>) {
        let is_possible = credentials.is_some() || mode == TlsMode::Allow;
        let mode = if is_possible { mode } else { TlsMode::Off };
        if mode != self.state.tls.mode {
            self.journal.info("tls_mode", mode.name());
        }
        let tls = &mut self.state.tls;
        tls.mode = mode;
        tls.credentials = credentials;
        tls.plain.clear();
        tls.unverified.clear();
        tls.first_new = ConnectionId(self.state.next_id);
        let wants_tls = tls.calls_with_tls();
        let is_required = tls.mode == TlsMode::Require;
        let (mut refused, mut begun) = (Vec::new(), Vec::new());
        for (id, connection) in &self.state.connections {
            let is_plain = matches!(connection.transport, Transport::Plain);
            match connection.stage {
                ConnectionStage::Node { member, is_called: true, .. } if is_plain == wants_tls => {
                    self.calls.again(Callee::Node(member.id), self.now);
                }
                ConnectionStage::Client(_) if is_required && !self.may_stay(connection) => {
                    refused.push(*id)
                }
                // The next call verifies the other node with the new credentials.
                ConnectionStage::Calling(_) if connection.transport.is_in_handshake() => {
                    begun.push(*id)
                }
                _ => {}
            }
            if !is_plain {
                self.state.tls.unverified.push_back(*id);
            }
        }
        for id in begun {
            self.close_at(Level::Debug, id, "the certificates were loaded again");
        }
        for id in refused {
            let text = "this node now accepts only TLS connections with a certificate or a token";
            self.send(id, |out| encode_goodbye(text, out));
            // Only few connections wait for their last frames.
            if let Some(connection) = self.state.connections.get_mut(&id) {
                let _ = connection.write();
            }
            self.close_after_sending(id);
        }
        self.watch_certificate();
    }

    /// Whether a client may stay connected when TLS is required. [`Server::identify`] wants the same
    /// of a new one.
    fn may_stay(&self, client: &Connection<O::Stream>) -> bool {
        match (&client.transport, client.identity.proved()) {
            (Transport::Tls(_), Identity::Token(token)) if self.knows(token) => true,
            (transport, _) => transport.has_certificate(),
        }
    }

    /// Begins TLS on a connection that this node has made, if the mode wants it.
    pub(super) fn encrypt_call(&mut self, id: ConnectionId, to: Callee) {
        let Some(connection) = self.state.connections.get_mut(&id) else { return };
        let tls = &mut self.state.tls;
        // An address where no TLS answered is tried without it once.
        let is_plain = tls.plain.remove(&connection.remote) && tls.mode == TlsMode::Prefer;
        if let Some(credentials) = tls.credentials.as_ref().filter(|_| tls.calls_with_tls())
            && !is_plain
        {
            let expected = Expected::new(Some(&self.config.cluster.name), to.node());
            let expected = expected.expect("the name was checked when the files were loaded");
            connection.transport = Transport::Tls(Box::new(credentials.call(&expected)));
        }
    }

    /// Notes to try TLS again later, if this node has called another one without it although the
    /// mode prefers it.
    pub(super) fn encrypt_later(&mut self, id: ConnectionId) {
        let Some(connection) = self.state.connections.get(&id) else { return };
        let is_called = matches!(connection.stage, ConnectionStage::Node { is_called: true, .. });
        let is_plain = matches!(connection.transport, Transport::Plain);
        let prefers = self.state.tls.mode == TlsMode::Prefer;
        if is_called && is_plain && prefers && connection.supports >= TLS_LEVEL {
            self.state.deadlines.set(Due::Encrypting(id), self.now + RETRY);
        }
    }

    /// Calls a node again that was called without TLS. The present connection stays in use until the
    /// new one is complete.
    pub(super) fn call_with_tls(&mut self, id: ConnectionId) {
        if let Some(ConnectionStage::Node { member, .. }) =
            self.state.connections.get(&id).map(|it| it.stage)
            && self.state.tls.calls_with_tls()
        {
            self.calls.again(Callee::Node(member.id), self.now);
        }
    }

    /// The node that this one calls with `id`, and the connection that an earlier call has made.
    pub(super) fn earlier_call(&self, id: ConnectionId) -> Option<(Callee, ConnectionId)> {
        let connections = &self.state.connections;
        let ConnectionStage::Calling(callee) = connections.get(&id)?.stage else { return None };
        let is_called = |stage| matches!(stage, ConnectionStage::Node { is_called: true, .. });
        let (earlier, _) = connections.iter().find(|(other_id, other)| {
            let is_same_node = is_called(other.stage) && other.node() == callee.node();
            is_same_node && !self.calls.is_latest(**other_id)
        })?;
        Some((callee, *earlier))
    }

    /// Closes a connection that has failed in TLS. The other side learns the reason.
    pub(super) fn tls_failed(&mut self, id: ConnectionId, failure: &Failure) {
        let reason = failure.to_string();
        let may_be_plain = *failure == Failure::NoTls && self.state.tls.mode == TlsMode::Prefer;
        if may_be_plain && let Some((callee, earlier)) = self.earlier_call(id) {
            self.calls.called(callee, earlier);
            self.encrypt_later(earlier);
            return self.close_at(Level::Debug, id, &reason);
        }
        let Some(connection) = self.state.connections.get_mut(&id) else { return };
        let (remote, tls) = (connection.remote, &mut self.state.tls);
        if may_be_plain {
            if tls.plain.len() >= MAX_PLAIN {
                tls.plain.clear();
            }
            tls.plain.insert(remote);
            return self.close_at(Level::Info, id, &format!("{reason}; it is called without TLS"));
        }
        if connection.stage == ConnectionStage::Accepted {
            self.journal.rejected(Level::Warn, self.now, Some(remote), None, &reason);
            if matches!(failure, Failure::Refused(_)) {
                self.login_failed(remote, &reason);
            }
            return self.close_after_sending(id);
        }
        // If the socket doesn't take the last bytes now, the other side only sees the end.
        let _ = connection.write();
        self.close(id, &reason);
    }

    /// Checks that the sender of a hello may be what it says. Whether it may act as another user is
    /// decided for each request.
    pub(super) fn identify(&self, id: ConnectionId, hello: &Hello) -> Result<Identity, Rejection> {
        let proved = self.proved_identity(id, hello)?;
        Ok(match hello.authentication.claim().and_then(|claim| claim.on_behalf_of) {
            Some(user) => Identity::OnBehalf { proved: Box::new(proved), user: user.to_owned() },
            None => proved,
        })
    }

    /// How a client has proved who it is: with a token, or else with its certificate.
    fn proved_identity(&self, id: ConnectionId, hello: &Hello) -> Result<Identity, Rejection> {
        let by_token = self.token_of(hello);
        let Some(connection) = self.state.connections.get(&id) else {
            return Ok(Identity::Unknown);
        };
        let is_required = self.state.tls.mode == TlsMode::Require;
        let refused = |text| Err(reject(HelloRefusal::AUTHENTICATION, text));
        let Transport::Tls(session) = &connection.transport else {
            return match is_required {
                true => refused(format!(
                    "node {} accepts only TLS connections: use TLS, with a certificate of this cluster",
                    self.me
                )),
                false => {
                    Ok(by_token.map_or(Identity::Unknown, |(token, _)| Identity::Token(token)))
                }
            };
        };
        // The handshake may have begun with earlier credentials.
        if id < self.state.tls.first_new
            && let Some(credentials) = &self.state.tls.credentials
            && credentials.verify_again(session).is_err()
        {
            let text =
                "the caller's certificate was revoked, or its CA or its name is no longer trusted";
            return refused(text.to_owned());
        }
        if session.peer().is_some_and(|peer| peer.has_ended(self.system_time())) {
            return refused("the caller's certificate has expired: renew it".to_owned());
        }
        let cluster = &self.config.cluster.name;
        let is_enough = |(_, is_known)| is_known || self.waits_to_be_added();
        let needs_certificate = is_required && !by_token.is_some_and(is_enough);
        match (identify(cluster, hello, session.peer(), needs_certificate), by_token) {
            (Err(text), _) => refused(text),
            (Ok(_), Some((token, _))) => Ok(Identity::Token(token)),
            (Ok(identity), None) => Ok(identity),
        }
    }

    /// Whether the node waits for `raft-ctl members` to add it. That command must ask it for its
    /// incarnation, and the node knows no users yet, so any token is enough for its status. It has no data.
    fn waits_to_be_added(&self) -> bool {
        matches!(&self.phase, Phase::Forming(node) if node.forming.waits_to_join())
    }

    /// Whether this node uses TLS, and the other side of a connection has shown no certificate.
    pub(super) fn lacks_certificate(&self, id: ConnectionId) -> bool {
        let connection = self.state.connections.get(&id);
        let has_one = connection.is_some_and(|connection| connection.transport.has_certificate());
        self.state.tls.mode != TlsMode::Off && !has_one
    }

    /// Whether this client has only shown a token that the node couldn't check.
    pub(super) fn is_unverified(&self, client: &Connection<O::Stream>) -> bool {
        self.state.tls.mode == TlsMode::Require
            && matches!(client.stage, ConnectionStage::Client(_))
            && !self.may_stay(client)
    }

    /// Disconnects such clients. Call this before the node gets any data: until it has applied the users,
    /// it would serve them.
    pub(super) fn close_unverified(&mut self) {
        let connections = self.state.connections.iter();
        let unverified = connections.filter(|(_, connection)| self.is_unverified(connection));
        for id in unverified.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close_at(Level::Debug, id, "the node has joined, and checks tokens from now on");
        }
    }

    /// The token in a client's hello, and whether this node knows a user with it. A node that lags
    /// may not know a new one yet, so an unknown token is no reason to refuse the client: each of its
    /// requests is decided when it is carried out.
    fn token_of(&self, hello: &Hello) -> Option<(TokenHash, bool)> {
        let claim = hello.authentication.claim().filter(|_| hello.purpose == Purpose::Client)?;
        let token = TokenHash::of(claim.token?);
        Some((token, self.knows(&token)))
    }

    /// Whether a user has this token, as far as this node knows.
    fn knows(&self, token: &TokenHash) -> bool {
        let driver = self.driver();
        driver.is_some_and(|driver| driver.state().permissions().owner(token).is_some())
    }

    /// Checks that the node that answers this one may be `member`, as far as TLS tells.
    pub(super) fn identify_called(
        &self,
        id: ConnectionId,
        member: Option<Member>,
    ) -> Result<(), Rejection> {
        let Some(connection) = self.state.connections.get(&id) else { return Ok(()) };
        let refused = |text| Err(reject(HelloRefusal::AUTHENTICATION, text));
        let Transport::Tls(session) = &connection.transport else {
            // The mode may have changed since the call.
            return match self.state.tls.mode {
                TlsMode::Require => refused("it was called without TLS".to_owned()),
                _ => Ok(()),
            };
        };
        let cluster = cluster_label(&self.config.cluster.name).unwrap_or_default();
        match (session.peer(), member) {
            (Some(certificate), Some(member)) if !certificate.is_for_node(&cluster, member.id) => {
                refused(format!(
                    "it says that it is node {}, but its certificate names {certificate}",
                    member.id
                ))
            }
            _ => Ok(()),
        }
    }

    /// Verifies some certificates again after the credentials have changed, and closes the
    /// connections whose certificate was revoked, or has a CA or a name that is no longer trusted.
    pub(super) fn verify_certificates(&mut self) {
        for _ in 0..TURN_VERIFICATIONS {
            let Some(id) = self.state.tls.unverified.pop_front() else { return };
            if let Some(connection) = self.state.connections.get(&id)
                && let Transport::Tls(session) = &connection.transport
                && let Some(credentials) = &self.state.tls.credentials
                && let Err(failure) = credentials.verify_again(session)
            {
                let (reason, remote) = (failure.to_string(), connection.remote);
                if let ConnectionStage::Client(_) = connection.stage {
                    // That a client is gone is otherwise no event of its own.
                    self.journal.rejected(Level::Warn, self.now, Some(remote), None, &reason);
                }
                self.close_at(Level::Warn, id, &reason);
            }
        }
    }

    /// Warns if a certificate of the node or of a connected client ends soon. Call this now and then.
    pub fn watch_certificate(&mut self) {
        self.watch_client_certificates();
        let own = self.state.tls.credentials().map(Credentials::validity);
        let warning = own.and_then(|own| own.warning(self.system_time()));
        if warning != self.state.tls.warning {
            if let Some(text) = &warning {
                self.journal.warn("certificate_ends", text);
            }
            self.state.tls.warning = warning;
            self.tell_certificate_warnings();
        }
    }

    /// A program that uses the library may never look at its certificate, so the node's log says it.
    fn watch_client_certificates(&mut self) {
        let warning = |connection: &Connection<O::Stream>| {
            let ConnectionStage::Client(_) = connection.stage else { return None };
            let Transport::Tls(session) = &connection.transport else { return None };
            let certificate = session.peer()?;
            let problem = certificate.validity().problem(self.system_time())?;
            Some(format!("{certificate}: {problem}"))
        };
        let all: BTreeSet<String> = self.state.connections.values().filter_map(warning).collect();
        let warnings: BTreeSet<String> = all.into_iter().take(MAX_CLIENT_WARNINGS).collect();
        for new in warnings.difference(&self.state.tls.client_warnings) {
            self.journal.warn("client_certificate_ends", new);
        }
        self.state.tls.client_warnings = warnings;
    }

    /// Why no client can connect, if that is because of the node's certificate.
    pub(super) fn refused_certificate(&self) -> Option<String> {
        let now = self.system_time();
        let validity = self.state.tls.credentials()?.validity();
        if self.state.tls.mode != TlsMode::Require || validity.is_accepted(now) {
            return None;
        }
        let problem = validity.problem(now)?;
        Some(format!("no client can connect to the node, because {problem}"))
    }

    /// Notes why the changed files can't be loaded, or that nothing is wrong with them.
    pub fn note_unloaded_certificates(&mut self, problem: Option<String>) {
        if problem != self.state.tls.problem {
            self.state.tls.problem = problem;
            self.tell_certificate_warnings();
        }
    }

    pub(super) fn system_time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_nanos(self.outside.wall_time().0)
    }

    /// Gives the driver the warnings about certificates, which `health` shows.
    pub(super) fn tell_certificate_warnings(&mut self) {
        self.tell_driver(DriverInput::CertificateEnds(self.state.tls.warning.clone()));
        self.tell_driver(DriverInput::CertificatesNotLoaded(self.state.tls.problem.clone()));
    }
}

/// Compares a hello with the certificate of its sender, which was verified. Returns what the
/// certificate of a client says.
fn identify(
    cluster: &str,
    hello: &Hello,
    certificate: Option<&Certificate>,
    is_required: bool,
) -> Result<Identity, String> {
    let label = cluster_label(cluster).map_err(|error| error.to_string())?;
    let node = hello.party.member.filter(|_| hello.purpose == Purpose::Peer);
    let Some(certificate) = certificate else {
        return match node {
            Some(_) => Err("a node needs a certificate to connect with TLS".to_owned()),
            None if is_required => Err(format!(
                "a client needs a certificate for a user of the cluster {cluster}, or a token of a user \
                 that this node knows: if the token is new, try again in a moment"
            )),
            None => Ok(Identity::Unknown),
        };
    };
    if let Some(node) = node {
        return match certificate.is_for_node(&label, node.id) {
            true => Ok(Identity::Unknown),
            false => Err(format!(
                "the sender says that it is node {} of the cluster {cluster}, but its certificate \
                 names {certificate}: use the certificate of that node there, or see NodeNames in [Tls]",
                node.id
            )),
        };
    }
    match certificate.holders(Some(&label)).next() {
        Some(Holder::User(user)) => Ok(Identity::User(user.clone())),
        // A node that repairs its log connects as a client of the others.
        Some(Holder::Node(_)) => Ok(Identity::Node),
        None => Err(format!(
            "the certificate names {certificate}, but this is the cluster {cluster}: use a \
             certificate of this cluster, or add its name to UserNames in [Tls] of the nodes"
        )),
    }
}
