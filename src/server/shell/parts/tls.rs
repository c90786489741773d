//! The node's TLS mode and credentials, and which connections they allow.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::net::SocketAddr;
use std::time::SystemTime;

use raft_model::events::LogEvent;
use raft_net::tls::{Credentials, ExpectedPeer, TlsSession};
use raft_ops::config::TlsMode;

use super::connection_table::ConnectionTable;
use super::phase::NodePhase;
use crate::connections::connection::{Connection, ConnectionId, ConnectionStage, DialTarget};
use crate::connections::transport::Transport;
use crate::driver::{ClientIdentity, DriverInput};
use crate::monitoring::event_log::EventLogger;

/// The maximum number of client handshake steps per loop iteration. A step takes up to a
/// millisecond, and after a failure all clients may reconnect at once.
const MAX_HANDSHAKE_STEPS_PER_ITERATION: usize = 8;

/// The maximum number of addresses remembered as not supporting TLS.
const MAX_PLAINTEXT_ADDRESSES: usize = 256;

/// The maximum number of client certificate warnings at a time.
const MAX_CLIENT_WARNINGS: usize = 64;

/// The node's TLS settings, and the related state of its connections.
pub(crate) struct TlsState {
    mode: TlsMode,
    /// Present unless the mode is `off`. The simulator uses the mode `allow` without credentials.
    credentials: Option<Credentials>,
    /// Addresses that didn't respond with TLS. The next dial to each uses plaintext.
    plaintext_addresses: BTreeSet<SocketAddr>,
    /// Connections whose certificates must be reverified against the current credentials.
    reverify_queue: VecDeque<ConnectionId>,
    /// The id of the first connection opened with the current credentials.
    first_id_since_reload: ConnectionId,
    /// The handshake steps still allowed in this loop iteration.
    remaining_handshake_steps: usize,
    /// The health warning about the expiry of the node's certificate.
    expiry_warning: Option<String>,
    /// The warnings already logged about the certificates of connected clients.
    client_warnings: BTreeSet<String>,
    /// The health warning about changed certificate files that can't be loaded.
    load_error: Option<String>,
}

impl TlsState {
    pub(crate) const fn disabled() -> TlsState {
        TlsState {
            mode: TlsMode::Off,
            credentials: None,
            plaintext_addresses: BTreeSet::new(),
            reverify_queue: VecDeque::new(),
            first_id_since_reload: ConnectionId(0),
            remaining_handshake_steps: MAX_HANDSHAKE_STEPS_PER_ITERATION,
            expiry_warning: None,
            client_warnings: BTreeSet::new(),
            load_error: None,
        }
    }

    pub(crate) const fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Returns the initial transport of an accepted connection. With TLS enabled, the first byte
    /// from the remote side decides between TLS and plaintext.
    pub(crate) const fn inbound_transport(&self) -> Transport {
        match self.mode {
            TlsMode::Off => Transport::Plain,
            _ => Transport::Undecided,
        }
    }

    pub(crate) const fn start_iteration(&mut self) {
        self.remaining_handshake_steps = MAX_HANDSHAKE_STEPS_PER_ITERATION;
    }

    /// Returns whether this iteration's handshake budget is exhausted, so that no more handshakes
    /// should start.
    pub(crate) const fn is_handshake_budget_exhausted(&self) -> bool {
        self.remaining_handshake_steps == 0
    }

    /// Returns how many connections this iteration may accept, if they may need TLS handshakes.
    ///
    /// A handshake's timeout starts when its connection is accepted. If more were accepted than the
    /// budget can serve, a slow node would start every handshake and finish none in time.
    pub(crate) fn accept_limit(&self) -> Option<usize> {
        (self.mode != TlsMode::Off).then_some(self.remaining_handshake_steps)
    }

    pub(crate) const fn count_handshake_step(&mut self) {
        self.remaining_handshake_steps = self.remaining_handshake_steps.saturating_sub(1);
    }

    /// Returns whether any certificates are waiting to be reverified.
    pub(crate) fn has_pending_reverifications(&self) -> bool {
        !self.reverify_queue.is_empty()
    }

    pub(crate) const fn is_outbound_enabled(&self) -> bool {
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
        logger: &mut EventLogger,
    ) {
        let is_mode_usable = credentials.is_some() || mode == TlsMode::Allow;
        let mode = if is_mode_usable { mode } else { TlsMode::Off };
        if mode != self.mode {
            logger.log(LogEvent::TlsMode, mode.name());
        }
        self.mode = mode;
        self.credentials = credentials;
        self.plaintext_addresses.clear();
        self.first_id_since_reload = connections.next_id();
        let encrypted = connections
            .iter()
            .filter(|(_, connection)| !matches!(connection.transport, Transport::Plain));
        self.reverify_queue = encrypted.map(|(id, _)| *id).collect();
    }

    pub(crate) fn pop_reverify_queue(&mut self) -> Option<ConnectionId> {
        self.reverify_queue.pop_front()
    }

    /// Returns whether a session started with previous credentials, and the current credentials
    /// reject its peer.
    pub(crate) fn is_no_longer_trusted(&self, id: ConnectionId, session: &TlsSession) -> bool {
        id < self.first_id_since_reload
            && self
                .credentials()
                .is_some_and(|credentials| credentials.reverify_peer(session).is_err())
    }

    /// Makes the next dial to `remote` use plaintext.
    pub(crate) fn fall_back_to_plaintext(&mut self, remote: SocketAddr) {
        if self.plaintext_addresses.len() >= MAX_PLAINTEXT_ADDRESSES {
            self.plaintext_addresses.clear();
        }
        self.plaintext_addresses.insert(remote);
    }

    /// Returns whether this is a plaintext outbound connection although the mode prefers TLS.
    pub(crate) fn should_upgrade<S>(&self, connection: &Connection<S>) -> bool {
        matches!(connection.stage, ConnectionStage::Peer { is_outbound: true, .. })
            && matches!(connection.transport, Transport::Plain)
            && self.mode == TlsMode::Prefer
    }

    /// Starts TLS on an outbound connection if the mode calls for it.
    pub(crate) fn encrypt_outbound<S>(
        &mut self,
        connection: &mut Connection<S>,
        cluster_name: &str,
        target: DialTarget,
    ) {
        // An address that didn't respond with TLS is tried once in plaintext.
        let use_plaintext = self.plaintext_addresses.remove(&connection.remote_addr)
            && self.mode == TlsMode::Prefer;
        if let Some(credentials) = self.credentials.as_ref().filter(|_| self.is_outbound_enabled())
            && !use_plaintext
        {
            let expected_peer = ExpectedPeer::new(Some(cluster_name), target.node_id());
            let expected_peer =
                expected_peer.expect("the name was checked when the files were loaded");
            connection.transport = Transport::Tls(Box::new(credentials.connect(&expected_peer)));
        }
    }

    /// Returns whether TLS is enabled but the remote side has presented no certificate.
    pub(crate) fn lacks_certificate<S>(&self, connection: Option<&Connection<S>>) -> bool {
        let has_certificate =
            connection.is_some_and(|connection| connection.transport.has_peer_certificate());
        self.mode != TlsMode::Off && !has_certificate
    }

    /// Returns whether `client` has presented only a token that the node couldn't verify.
    pub(crate) fn is_unverified_client<S>(
        &self,
        phase: &NodePhase,
        client: &Connection<S>,
    ) -> bool {
        self.mode == TlsMode::Require
            && matches!(client.stage, ConnectionStage::Client(_))
            && !is_authenticated(phase, client)
    }

    /// Warns about expiring client certificates, because an application that uses the client
    /// library may never check its own.
    pub(crate) fn check_client_certificates<S>(
        &mut self,
        connections: &ConnectionTable<S>,
        logger: &mut EventLogger,
        now: SystemTime,
    ) {
        let warning_for = |connection: &Connection<S>| {
            let ConnectionStage::Client(_) = connection.stage else { return None };
            let Transport::Tls(session) = &connection.transport else { return None };
            let certificate = session.peer()?;
            let problem = certificate.validity().problem(now)?;
            Some(format!("{certificate}: {problem}"))
        };
        let all_warnings: BTreeSet<String> = connections.values().filter_map(warning_for).collect();
        let warnings: BTreeSet<String> =
            all_warnings.into_iter().take(MAX_CLIENT_WARNINGS).collect();
        for new_warning in warnings.difference(&self.client_warnings) {
            logger.log(LogEvent::ClientCertificateEnds, new_warning);
        }
        self.client_warnings = warnings;
    }

    /// Returns why no client can connect, if the cause is the node's certificate.
    pub(crate) fn certificate_not_ready_reason(&self, now: SystemTime) -> Option<String> {
        let validity = self.credentials()?.validity();
        if self.mode != TlsMode::Require || validity.is_accepted(now) {
            return None;
        }
        let problem = validity.problem(now)?;
        Some(format!("no client can connect to the node, because {problem}"))
    }

    /// Warns if the node's certificate expires soon. Returns whether that warning has changed.
    pub(crate) fn check_local_certificate(
        &mut self,
        logger: &mut EventLogger,
        now: SystemTime,
    ) -> bool {
        let warning =
            self.credentials().and_then(|credentials| credentials.validity().warning(now));
        if warning == self.expiry_warning {
            return false;
        }
        if let Some(text) = &warning {
            logger.log(LogEvent::CertificateEnds, text);
        }
        self.expiry_warning = warning;
        true
    }

    /// Records why the changed certificate files can't be loaded. Returns whether the error has
    /// changed.
    pub(crate) fn set_load_error(&mut self, error: Option<String>) -> bool {
        mem::replace(&mut self.load_error, error) != self.load_error
    }

    /// The warnings that the driver reports to `raft-ctl health`.
    pub(crate) fn health_inputs(&self) -> [DriverInput; 2] {
        [
            DriverInput::CertificateExpiring(self.expiry_warning.clone()),
            DriverInput::CertificateReloadFailed(self.load_error.clone()),
        ]
    }
}

/// Returns whether a client may stay connected when TLS is required. New clients must meet the same
/// condition.
pub(crate) fn is_authenticated<S>(phase: &NodePhase, client: &Connection<S>) -> bool {
    match (&client.transport, client.identity.authenticated()) {
        (Transport::Tls(_), ClientIdentity::Token(token)) if phase.is_known_token(token) => true,
        (transport, _) => transport.has_peer_certificate(),
    }
}
