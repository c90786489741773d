//! Applies TLS settings to open connections, and handles failures of TLS.

use std::collections::BTreeSet;
use std::time::Duration;

use log::Level;
use raft_client::tls::{Credentials, Failure};
use raft_ops::config::TlsMode;
use raft_wire::encode_goodbye;

use super::Server;
use super::parts::authentication::Authenticator;
use super::parts::timers::Due;
use crate::connections::connection::{Callee, ConnectionId, ConnectionStage};
use crate::connections::transport::Transport;
use crate::outside::Outside;

/// The most certificates that one turn verifies again after the credentials have changed.
const TURN_VERIFICATIONS: usize = 16;

/// How long a node is called without TLS because it didn't speak it, until TLS is tried again.
const RETRY: Duration = Duration::from_secs(10);

impl<O: Outside> Server<O> {
    pub(super) fn authenticator(&self, id: ConnectionId) -> Authenticator<'_> {
        Authenticator {
            tls: &self.tls,
            phase: &self.phase,
            me: self.handshake.me(),
            now: self.system_time(),
            id,
            transport: self.connections.get(id).map(|connection| &connection.transport),
        }
    }

    /// Whether the node may change to this mode now.
    ///
    /// # Errors
    ///
    /// Says which nodes are still connected without TLS.
    pub fn check_tls_mode(&self, mode: TlsMode) -> Result<(), String> {
        if mode != TlsMode::Require {
            return Ok(());
        }
        let connections = self.connections.values();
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
        self.tls.configure(mode, credentials, &self.connections, &mut self.journal);
        let wants_tls = self.tls.calls_with_tls();
        let (mut refused, mut begun) = (Vec::new(), Vec::new());
        for (id, connection) in self.connections.iter() {
            let is_plain = matches!(connection.transport, Transport::Plain);
            match connection.stage {
                ConnectionStage::Node { member, is_called: true, .. } if is_plain == wants_tls => {
                    self.calls.again(Callee::Node(member.id), self.now);
                }
                ConnectionStage::Client(_) if self.tls.is_unverified(&self.phase, connection) => {
                    refused.push(*id)
                }
                // The next call verifies the other node with the new credentials.
                ConnectionStage::Calling(_) if connection.transport.is_in_handshake() => {
                    begun.push(*id)
                }
                _ => {}
            }
        }
        for id in begun {
            self.close_at(Level::Debug, id, "the certificates were loaded again");
        }
        for id in refused {
            let text = "this node now accepts only TLS connections with a certificate or a token";
            self.send(id, |out| encode_goodbye(text, out));
            // Only few connections wait for their last frames.
            if let Some(connection) = self.connections.get_mut(id) {
                let _ = connection.write();
            }
            self.close_after_sending(id);
        }
        self.watch_certificate();
    }

    /// Notes to try TLS again later, if this node has called another one without it although the
    /// mode prefers it.
    pub(super) fn encrypt_later(&mut self, id: ConnectionId) {
        if self.connections.get(id).is_some_and(|connection| self.tls.should_upgrade(connection)) {
            self.deadlines.set(Due::Encrypting(id), self.now + RETRY);
        }
    }

    /// Calls a node again that was called without TLS. The present connection stays in use until the
    /// new one is complete.
    pub(super) fn call_with_tls(&mut self, id: ConnectionId) {
        if let Some(ConnectionStage::Node { member, .. }) =
            self.connections.get(id).map(|it| it.stage)
            && self.tls.calls_with_tls()
        {
            self.calls.again(Callee::Node(member.id), self.now);
        }
    }

    /// The node that this one calls with `id`, and the connection that an earlier call has made.
    pub(super) fn earlier_call(&self, id: ConnectionId) -> Option<(Callee, ConnectionId)> {
        let connections = &self.connections;
        let ConnectionStage::Calling(callee) = connections.get(id)?.stage else { return None };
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
        let may_be_plain = *failure == Failure::NoTls && self.tls.mode() == TlsMode::Prefer;
        if may_be_plain && let Some((callee, earlier)) = self.earlier_call(id) {
            self.calls.called(callee, earlier);
            self.encrypt_later(earlier);
            return self.close_at(Level::Debug, id, &reason);
        }
        let Some(connection) = self.connections.get_mut(id) else { return };
        let remote = connection.remote;
        if may_be_plain {
            self.tls.fall_back_to_plain(remote);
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

    /// Disconnects the clients whose token couldn't be checked.
    /// Call this before the node gets any data: until it has applied the users,
    /// it would serve them.
    pub(super) fn close_unverified(&mut self) {
        let connections = self.connections.iter();
        let unverified =
            connections.filter(|(_, connection)| self.tls.is_unverified(&self.phase, connection));
        for id in unverified.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close_at(Level::Debug, id, "the node has joined, and checks tokens from now on");
        }
    }

    /// Verifies some certificates again after the credentials have changed, and closes the
    /// connections whose certificate was revoked, or has a CA or a name that is no longer trusted.
    pub(super) fn verify_certificates(&mut self) {
        for _ in 0..TURN_VERIFICATIONS {
            let Some(id) = self.tls.next_unverified() else { return };
            if let Some(connection) = self.connections.get(id)
                && let Transport::Tls(session) = &connection.transport
                && let Some(credentials) = self.tls.credentials()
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
        let now = self.system_time();
        self.tls.watch_client_certificates(&self.connections, &mut self.journal, now);
        if self.tls.watch_own_certificate(&mut self.journal, now) {
            self.tell_certificate_warnings();
        }
    }

    /// Notes why the changed files can't be loaded, or that nothing is wrong with them.
    pub fn note_unloaded_certificates(&mut self, problem: Option<String>) {
        if self.tls.set_load_problem(problem) {
            self.tell_certificate_warnings();
        }
    }

    /// Gives the driver the warnings about certificates, which `health` shows.
    pub(super) fn tell_certificate_warnings(&mut self) {
        for input in self.tls.health_inputs() {
            self.tell_driver(input);
        }
    }
}
