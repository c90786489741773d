//! Applies TLS settings to open connections, and handles TLS errors.
//!
//! In `TlsMode::Prefer`, the node falls back to plaintext for a peer without TLS, and periodically
//! redials that peer with TLS.

use std::collections::BTreeSet;
use std::time::Duration;

use log::Level;
use raft_model::events::CloseReason;
use raft_net::tls::{Credentials, TlsError};
use raft_ops::config::TlsMode;
use raft_wire::encode_goodbye;

use super::Server;
use super::parts::authentication::Authenticator;
use super::parts::timers::TimerKind;
use crate::connections::connection::{ConnectionId, ConnectionStage, DialTarget};
use crate::connections::transport::Transport;
use crate::io_trait::Io;

/// The maximum number of certificates reverified per loop iteration after the credentials change.
const MAX_VERIFICATIONS_PER_ITERATION: usize = 16;

/// How long a plaintext fallback connection is used before TLS is tried again.
const TLS_RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl<I: Io> Server<I> {
    pub(super) fn authenticator(&self, connection_id: ConnectionId) -> Authenticator<'_> {
        Authenticator {
            tls: &self.tls,
            phase: &self.phase,
            local_node: self.handshaker.local_node(),
            now: self.system_time(),
            connection_id,
            transport: self.connections.get(connection_id).map(|connection| &connection.transport),
        }
    }

    /// Checks whether the node can switch to `mode` now.
    ///
    /// # Errors
    ///
    /// Returns a message listing the nodes that are still connected without TLS.
    pub fn check_tls_mode(&self, mode: TlsMode) -> Result<(), String> {
        if mode != TlsMode::Require {
            return Ok(());
        }
        let connections = self.connections.values();
        let plaintext_peers: BTreeSet<String> = connections
            .filter(|connection| matches!(connection.transport, Transport::Plain))
            .filter_map(|connection| match connection.stage {
                ConnectionStage::Peer { member, is_outbound: true, .. } => {
                    Some(format!("this node is connected to node {} without TLS", member.id))
                }
                ConnectionStage::Peer { member, .. } => {
                    Some(format!("node {} is connected to this node without TLS", member.id))
                }
                _ => None,
            })
            .collect();
        if plaintext_peers.is_empty() {
            return Ok(());
        }
        let plaintext_peers: Vec<String> = plaintext_peers.into_iter().collect();
        Err(format!(
            "[Tls] Mode = require would separate this node from others: {}. Set Mode = prefer on \
             all nodes and reload them, then try again. Nothing was changed",
            plaintext_peers.join("; ")
        ))
    }

    /// Applies the TLS mode with new credentials. Without `credentials`, no connection uses TLS.
    ///
    /// Existing connections keep their original certificates as long as those are still accepted.
    /// Outbound connections are replaced if the new mode requires a different transport.
    pub(crate) fn set_credentials(&mut self, credentials: Option<Credentials>) {
        let mode = self.settings.ini.tls.mode;
        self.tls.configure(mode, credentials, &self.connections, &mut self.logger);
        let wants_tls = self.tls.is_outbound_enabled();
        let (mut rejected_ids, mut handshaking_ids) = (Vec::new(), Vec::new());
        for (id, connection) in self.connections.iter() {
            let is_plaintext = matches!(connection.transport, Transport::Plain);
            match connection.stage {
                // The connection uses the wrong transport for the new mode.
                ConnectionStage::Peer { member, is_outbound: true, .. }
                    if is_plaintext == wants_tls =>
                {
                    self.dialer.redial(DialTarget::Node(member.id), self.now);
                }
                ConnectionStage::Client(_)
                    if self.tls.is_unverified_client(&self.phase, connection) =>
                {
                    rejected_ids.push(*id)
                }
                // The next dial verifies the peer with the new credentials.
                ConnectionStage::HelloSent(_) if connection.transport.is_handshaking() => {
                    handshaking_ids.push(*id)
                }
                _ => {}
            }
        }
        for id in handshaking_ids {
            self.close_with_level(Level::Debug, id, CloseReason::CertificatesReloaded.as_str());
        }
        for id in rejected_ids {
            let text = "this node now accepts only TLS connections with a certificate or a token";
            self.dismiss_client(id, text);
        }
        self.report_local_certificate();
        self.check_certificate_expiry();
    }

    /// Disconnects a client that the new settings don't admit, and tells it why.
    pub(super) fn dismiss_client(&mut self, id: ConnectionId, reason: &str) {
        self.send(id, |out| encode_goodbye(reason, out));
        // Write now, because only a limited number of closing connections may wait to flush.
        if let Some(connection) = self.connections.get_mut(id) {
            let _ = connection.write();
        }
        self.close_after_sending(id);
    }

    /// Schedules a TLS retry if this outbound connection is plaintext although the mode prefers
    /// TLS.
    pub(super) fn schedule_tls_upgrade(&mut self, id: ConnectionId) {
        if self.connections.get(id).is_some_and(|connection| self.tls.should_upgrade(connection)) {
            self.deadlines.set(TimerKind::TlsUpgrade(id), self.now + TLS_RETRY_INTERVAL);
        }
    }

    /// Redials a peer that was dialed without TLS. The current connection stays in use until the
    /// new one is established.
    pub(super) fn redial_with_tls(&mut self, id: ConnectionId) {
        if let Some(ConnectionStage::Peer { member, .. }) =
            self.connections.get(id).map(|connection| connection.stage)
            && self.tls.is_outbound_enabled()
        {
            self.dialer.redial(DialTarget::Node(member.id), self.now);
        }
    }

    /// Returns the target that connection `id` is dialing, and the previous outbound connection to
    /// that target.
    pub(super) fn previous_outbound_connection(
        &self,
        id: ConnectionId,
    ) -> Option<(DialTarget, ConnectionId)> {
        let connections = &self.connections;
        let ConnectionStage::HelloSent(target) = connections.get(id)?.stage else { return None };
        let is_outbound = |stage| matches!(stage, ConnectionStage::Peer { is_outbound: true, .. });
        let (previous, _) = connections.iter().find(|(other_id, other)| {
            let is_same_node = is_outbound(other.stage) && other.node_id() == target.node_id();
            is_same_node && !self.dialer.is_latest_dial(**other_id)
        })?;
        Some((target, *previous))
    }

    /// Closes a connection after a TLS error, and sends the reason to the remote side.
    pub(super) fn on_tls_error(&mut self, id: ConnectionId, error: &TlsError) {
        let reason = error.to_string();
        let can_fall_back = *error == TlsError::NoTls && self.tls.mode() == TlsMode::Prefer;
        // If a TLS retry has failed, keep the previous connection, and retry again later.
        if can_fall_back && let Some((target, previous)) = self.previous_outbound_connection(id) {
            self.dialer.on_dialed(target, previous);
            self.schedule_tls_upgrade(previous);
            return self.close_with_level(Level::Debug, id, &reason);
        }
        let Some(connection) = self.connections.get_mut(id) else { return };
        let remote = connection.remote_addr;
        if can_fall_back {
            self.tls.fall_back_to_plaintext(remote);
            return self.close_with_level(
                Level::Info,
                id,
                &format!("{reason}; reconnecting without TLS"),
            );
        }
        if connection.stage == ConnectionStage::Accepted {
            self.logger.log_connection_rejected(Level::Warn, self.now, Some(remote), None, &reason);
            if matches!(error, TlsError::Refused(_)) {
                self.report_failed_login(remote, &reason);
            }
            return self.close_after_sending(id);
        }
        // If the socket doesn't accept the final bytes now, the remote side only sees the
        // connection close.
        let _ = connection.write();
        self.close(id, &reason);
    }

    /// Disconnects the clients whose tokens couldn't be verified. Call this before the node
    /// receives any data, because it would serve those clients until it has applied the user
    /// entries.
    pub(super) fn close_unverified_clients(&mut self) {
        let connections = self.connections.iter();
        let unverified = connections
            .filter(|(_, connection)| self.tls.is_unverified_client(&self.phase, connection));
        for id in unverified.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close_with_level(
                Level::Debug,
                id,
                "the node has joined, and checks tokens from now on",
            );
        }
    }

    /// Reverifies a batch of certificates after the credentials have changed. Closes each
    /// connection whose certificate was revoked, or whose CA or name is no longer trusted.
    pub(super) fn reverify_certificates(&mut self) {
        for _ in 0..MAX_VERIFICATIONS_PER_ITERATION {
            let Some(id) = self.tls.pop_reverify_queue() else { return };
            if let Some(connection) = self.connections.get(id)
                && let Transport::Tls(session) = &connection.transport
                && let Some(credentials) = self.tls.credentials()
                && let Err(error) = credentials.reverify_peer(session)
            {
                let (reason, remote) = (error.to_string(), connection.remote_addr);
                if let ConnectionStage::Client(_) = connection.stage {
                    // A client disconnect otherwise causes no warning.
                    self.logger.log_connection_rejected(
                        Level::Warn,
                        self.now,
                        Some(remote),
                        None,
                        &reason,
                    );
                }
                self.close_with_level(Level::Warn, id, &reason);
            }
        }
    }

    /// Warns if the certificate of this node or of a connected client expires soon. Call this
    /// periodically.
    pub fn check_certificate_expiry(&mut self) {
        let now = self.system_time();
        self.tls.check_client_certificates(&self.connections, &mut self.logger, now);
        if self.tls.check_local_certificate(&mut self.logger, now) {
            self.report_certificate_warnings();
        }
    }

    /// Records why the changed certificate files can't be loaded. `None` clears the error.
    pub fn set_certificate_load_error(&mut self, error: Option<String>) {
        if self.tls.set_load_error(error) {
            self.report_certificate_warnings();
        }
    }

    /// Passes the certificate warnings to the driver, for `raft-ctl health`.
    pub(super) fn report_certificate_warnings(&mut self) {
        for input in self.tls.health_inputs() {
            self.notify_driver(input);
        }
    }
}
