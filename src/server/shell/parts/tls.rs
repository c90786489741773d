//! The node's TLS mode and credentials, and which connections they allow.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::net::SocketAddr;
use std::time::SystemTime;

use raft_client::tls::{Credentials, Expected, Session};
use raft_ops::config::TlsMode;

use super::connection_table::ConnectionTable;
use super::phase::Phase;
use crate::connections::connection::{Callee, Connection, ConnectionId, ConnectionStage};
use crate::connections::transport::Transport;
use crate::driver::{DriverInput, Identity};
use crate::monitoring::journal::Journal;

/// The most steps of handshakes with clients in one turn. One takes up to a millisecond, and after a
/// failure all clients may connect at once.
const TURN_HANDSHAKES: usize = 8;

/// The most addresses that are remembered because no TLS answered there.
const MAX_PLAIN: usize = 256;

/// The feature level of the first version that speaks TLS. Earlier ones log a warning at each
/// attempt.
const TLS_LEVEL: u32 = 3;

/// The most clients whose certificates are warned of at a time.
const MAX_CLIENT_WARNINGS: usize = 64;

/// The node's TLS settings, and what follows from them for its connections.
pub(crate) struct Tls {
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
    pub(crate) const fn off() -> Tls {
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

    pub(crate) const fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// How an accepted connection begins.
    pub(crate) const fn accepted(&self) -> Transport {
        match self.mode {
            TlsMode::Off => Transport::Plain,
            _ => Transport::Undecided,
        }
    }

    pub(crate) const fn begin_turn(&mut self) {
        self.handshakes_left = TURN_HANDSHAKES;
    }

    /// Whether handshakes still wait for their turn, so that no more should begin.
    pub(crate) const fn is_busy(&self) -> bool {
        self.handshakes_left == 0
    }

    pub(crate) const fn took_step(&mut self) {
        self.handshakes_left = self.handshakes_left.saturating_sub(1);
    }

    /// Whether certificates wait to be verified again.
    pub(crate) fn has_work(&self) -> bool {
        !self.unverified.is_empty()
    }

    pub(crate) const fn calls_with_tls(&self) -> bool {
        matches!(self.mode, TlsMode::Prefer | TlsMode::Require)
    }

    pub(crate) const fn mode(&self) -> TlsMode {
        self.mode
    }

    /// Changes the settings, and queues all encrypted connections to be verified again.
    pub(crate) fn configure<S>(
        &mut self,
        mode: TlsMode,
        credentials: Option<Credentials>,
        connections: &ConnectionTable<S>,
        journal: &mut Journal,
    ) {
        let is_possible = credentials.is_some() || mode == TlsMode::Allow;
        let mode = if is_possible { mode } else { TlsMode::Off };
        if mode != self.mode {
            journal.info("tls_mode", mode.name());
        }
        self.mode = mode;
        self.credentials = credentials;
        self.plain.clear();
        self.first_new = connections.next_id();
        let encrypted = connections
            .iter()
            .filter(|(_, connection)| !matches!(connection.transport, Transport::Plain));
        self.unverified = encrypted.map(|(id, _)| *id).collect();
    }

    pub(crate) fn next_unverified(&mut self) -> Option<ConnectionId> {
        self.unverified.pop_front()
    }

    /// Whether a session began with earlier credentials, and the present ones reject its peer.
    pub(crate) fn is_outdated(&self, id: ConnectionId, session: &Session) -> bool {
        id < self.first_new
            && self
                .credentials()
                .is_some_and(|credentials| credentials.verify_again(session).is_err())
    }

    /// Makes the next call to this address without TLS.
    pub(crate) fn fall_back_to_plain(&mut self, remote: SocketAddr) {
        if self.plain.len() >= MAX_PLAIN {
            self.plain.clear();
        }
        self.plain.insert(remote);
    }

    /// Whether this node has called a peer without TLS, although the mode prefers it and the peer supports it.
    pub(crate) fn should_upgrade<S>(&self, connection: &Connection<S>) -> bool {
        matches!(connection.stage, ConnectionStage::Node { is_called: true, .. })
            && matches!(connection.transport, Transport::Plain)
            && self.mode == TlsMode::Prefer
            && connection.supports >= TLS_LEVEL
    }

    /// Begins TLS on a connection that this node has made, if the mode wants it.
    pub(crate) fn encrypt_call<S>(
        &mut self,
        connection: &mut Connection<S>,
        cluster_name: &str,
        to: Callee,
    ) {
        // An address where no TLS answered is tried without it once.
        let is_plain = self.plain.remove(&connection.remote) && self.mode == TlsMode::Prefer;
        if let Some(credentials) = self.credentials.as_ref().filter(|_| self.calls_with_tls())
            && !is_plain
        {
            let expected = Expected::new(Some(cluster_name), to.node());
            let expected = expected.expect("the name was checked when the files were loaded");
            connection.transport = Transport::Tls(Box::new(credentials.call(&expected)));
        }
    }

    /// Whether this node uses TLS, and the other side of a connection has shown no certificate.
    pub(crate) fn lacks_certificate<S>(&self, connection: Option<&Connection<S>>) -> bool {
        let has_one = connection.is_some_and(|connection| connection.transport.has_certificate());
        self.mode != TlsMode::Off && !has_one
    }

    /// Whether this client has only shown a token that the node couldn't check.
    pub(crate) fn is_unverified<S>(&self, phase: &Phase, client: &Connection<S>) -> bool {
        self.mode == TlsMode::Require
            && matches!(client.stage, ConnectionStage::Client(_))
            && !may_stay(phase, client)
    }

    /// A program that uses the library may never look at its certificate, so the node's log says it.
    pub(crate) fn watch_client_certificates<S>(
        &mut self,
        connections: &ConnectionTable<S>,
        journal: &mut Journal,
        now: SystemTime,
    ) {
        let warning = |connection: &Connection<S>| {
            let ConnectionStage::Client(_) = connection.stage else { return None };
            let Transport::Tls(session) = &connection.transport else { return None };
            let certificate = session.peer()?;
            let problem = certificate.validity().problem(now)?;
            Some(format!("{certificate}: {problem}"))
        };
        let all: BTreeSet<String> = connections.values().filter_map(warning).collect();
        let warnings: BTreeSet<String> = all.into_iter().take(MAX_CLIENT_WARNINGS).collect();
        for new in warnings.difference(&self.client_warnings) {
            journal.warn("client_certificate_ends", new);
        }
        self.client_warnings = warnings;
    }

    /// Why no client can connect, if that is because of the node's certificate.
    pub(crate) fn refused_certificate(&self, now: SystemTime) -> Option<String> {
        let validity = self.credentials()?.validity();
        if self.mode != TlsMode::Require || validity.is_accepted(now) {
            return None;
        }
        let problem = validity.problem(now)?;
        Some(format!("no client can connect to the node, because {problem}"))
    }

    /// Warns if the node's certificate expires soon. Returns whether that warning has changed.
    pub(crate) fn watch_own_certificate(&mut self, journal: &mut Journal, now: SystemTime) -> bool {
        let warning = self.credentials().and_then(|own| own.validity().warning(now));
        if warning == self.warning {
            return false;
        }
        if let Some(text) = &warning {
            journal.warn("certificate_ends", text);
        }
        self.warning = warning;
        true
    }

    /// Notes why changed files can't be loaded. Returns whether that reason has changed.
    pub(crate) fn set_load_problem(&mut self, problem: Option<String>) -> bool {
        mem::replace(&mut self.problem, problem) != self.problem
    }

    /// The warnings that the driver reports to `health`.
    pub(crate) fn health_inputs(&self) -> [DriverInput; 2] {
        [
            DriverInput::CertificateEnds(self.warning.clone()),
            DriverInput::CertificatesNotLoaded(self.problem.clone()),
        ]
    }
}

/// Whether a client may stay connected when TLS is required. Authentication wants the same
/// of a new one.
fn may_stay<S>(phase: &Phase, client: &Connection<S>) -> bool {
    match (&client.transport, client.identity.proved()) {
        (Transport::Tls(_), Identity::Token(token)) if phase.knows_token(token) => true,
        (transport, _) => transport.has_certificate(),
    }
}
