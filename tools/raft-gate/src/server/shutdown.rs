//! Stops the event loop gracefully, for a shutdown or a [restart](crate::restart).
//!
//! A shutdown starts at `signalled_at`, and a restart at `restarting_since`. In both cases the gate
//! stops accepting connections. From `stopping_since` on, it *drains* the open ones: it completes
//! their requests and closes them. Finally it closes its sessions in the cluster.

use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use raft_model::Time;
use raft_ops::daemon::SIGNAL_DEBOUNCE;
use raft_wire::GateAnnouncement;

use super::system::now;
use super::{EventLoop, Listener, Server, drain};
use crate::cluster;
use crate::etcd::EtcdServer;
use crate::exit::ExitReason;
use crate::redis::gate::ClockReading;
use crate::redis::io::Io;
use crate::redis::upstream::Upstream;
use crate::restart::RestartHandle;

/// How often the gate checks its clients during shutdown, and checks for signals while it closes
/// its sessions.
pub(super) const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long the connections that were accepted just before a restart have to send their first
/// commands.
const RESTART_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// How much longer a stopping gate waits for commands that the leader is still executing. A script
/// may exceed the timeout by as much.
const SLOW_COMMAND_TIME: Duration = Duration::from_secs(60);

/// How long clients get to read their last replies before the Sentinel master changes.
const RESIGN_DELAY: Duration = Duration::from_millis(200);

impl<I: Io> EventLoop<I> {
    /// Lets each connection close once no more input arrives and all replies are sent.
    fn start_draining(&mut self, is_restart: bool, now: Time) {
        for (_, client) in self.gate.clients.iter_mut() {
            client.must_reconnect |= is_restart;
        }
        self.gate.unblock_all();
        self.stopping_since = Some(now);
        self.next_check_at = now;
        for slot in 0..self.sockets.len() {
            if let Some(socket) = &mut self.sockets[slot] {
                socket.is_readable = true;
                self.schedule_client(slot);
            }
        }
    }
}

impl Server {
    /// The first signal starts a graceful shutdown. A later one makes the process exit immediately.
    pub(super) fn handle_signals(&mut self, now: ClockReading) -> Result<(), ExitReason> {
        let signals: Vec<i32> = self.signals.pending().collect();
        for signal in signals {
            match self.signalled_at {
                None => self.start_shutdown(now),
                // Signals in quick succession count as one request to stop.
                Some(since) if now.time.since(since) < SIGNAL_DEBOUNCE => {}
                Some(_) => return Err(ExitReason::Forced { signal }),
            }
        }
        Ok(())
    }

    /// Closes the listeners, and starts draining. This cancels a restart.
    fn start_shutdown(&mut self, now: ClockReading) {
        self.signalled_at = Some(now.time);
        self.restart = None;
        gate_event!(Stopping; clients = self.event_loop.gate.clients.len());
        self.service_manager.notify_stopping();
        self.announce_departure(GateAnnouncement::STOPPING_MASTER);
        // The kernel has already accepted some connections, and their clients may have sent
        // requests.
        self.event_loop.has_pending_accepts = true;
        while self.event_loop.has_pending_accepts {
            self.event_loop.accept_connections();
        }
        self.event_loop.io.listeners.clear();
        if self.event_loop.stopping_since.is_none() {
            self.start_draining(now);
        }
    }

    /// Once a restart is due, leaves new connections to the restarted gate, and starts draining
    /// after a grace period.
    pub(super) fn advance_restart(&mut self, now: ClockReading) {
        if self.event_loop.stopping_since.is_some()
            || !self.restart.as_ref().is_some_and(RestartHandle::is_requested)
        {
            return;
        }
        match self.event_loop.restarting_since {
            None => {
                gate_event!(Restarting; clients = self.event_loop.gate.clients.len());
                self.service_manager.notify_reloading();
                self.etcd.iter().for_each(EtcdServer::stop_accepting);
                self.event_loop.restarting_since = Some(now.time);
                self.event_loop.next_check_at = now.time + RESTART_GRACE_PERIOD;
            }
            Some(since) if now.time.since(since) >= RESTART_GRACE_PERIOD => {
                self.announce_departure(GateAnnouncement::RESTARTING_MASTER);
                self.start_draining(now);
            }
            Some(_) => {}
        }
    }

    /// Keeps a Sentinel master in office until it has replied, and through a restart. When the master
    /// changes, clients close even their busy connections to the old one, and repeat the commands.
    fn announce_departure(&mut self, rank: u8) {
        match (&mut self.announcer, self.event_loop.gate.id_if_master()) {
            (Some(announcer), Some(_)) => {
                announcer.announce_departure(rank, self.event_loop.gate.sentinel.next_refresh())
            }
            _ => self.announcer = None,
        }
    }

    /// Lets the next Sentinel master take over during a shutdown, without waiting for slow readers.
    pub(super) fn resign_once_writes_are_answered(&mut self, now: Time) {
        if self.signalled_at.is_none() {
            return;
        }
        if self.event_loop.gate.clients.iter().any(|(_, client)| client.may_await_write()) {
            self.writes_answered_since = None;
        } else if now.since(*self.writes_answered_since.get_or_insert(now)) >= RESIGN_DELAY {
            self.announcer = None;
        }
    }

    fn start_draining(&mut self, now: ClockReading) {
        self.event_loop.start_draining(self.restart.is_some(), now.time);
        self.etcd.iter().for_each(EtcdServer::start_shutdown);
    }

    /// Whether the gate is stopping, and all requests have completed or its time is up.
    ///
    /// The gate reads client input for one timeout, and a command that was read usually completes
    /// within a second one. After that, it only waits for the leader, not for slow clients.
    pub(super) fn has_stopped(&self) -> bool {
        let Some(since) = self.event_loop.stopping_since else { return false };
        let (deadline, now) = (since + self.event_loop.gate.timeout() * 2, now().time);
        let is_idle = self.event_loop.upstreams.iter().all(Upstream::is_idle);
        if now >= deadline {
            return is_idle && self.event_loop.ready_slots.is_empty()
                || now >= deadline + SLOW_COMMAND_TIME;
        }
        is_idle
            && self.event_loop.gate.clients.is_empty()
            && self.etcd.as_ref().is_none_or(EtcdServer::has_stopped)
    }

    /// Cleans up after the event loop. Returns the restart, if that is why the loop stopped.
    pub(super) fn finish(mut self) -> Result<Option<RestartHandle>, ExitReason> {
        drain::discard_input(std::mem::take(&mut self.event_loop.draining_sockets));
        match &mut self.restart {
            Some(restart) => {
                restart.sentinel_master_id = self.event_loop.gate.id_if_master();
                restart.served_index = self.event_loop.cluster.served_index.get();
            }
            // The clients have their replies, so the next master can take over.
            None => self.announcer = None,
        }
        self.close_sessions()?;
        // Keep the socket files for the restarted gate. After a shutdown, no listeners remain.
        self.event_loop.io.listeners.iter_mut().for_each(Listener::keep_socket_file);
        Ok(self.restart)
    }

    /// Closes the sessions in the cluster.
    fn close_sessions(&mut self) -> Result<(), ExitReason> {
        let sessions = self.event_loop.upstreams.iter().filter_map(Upstream::session_to_close);
        let sessions = sessions.chain(self.etcd.iter().flat_map(EtcdServer::sessions)).collect();
        let done_rx = cluster::close_sessions(self.options.clone(), sessions);
        while done_rx.recv_timeout(SHUTDOWN_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            self.poll_roster(now());
            self.handle_signals(now())?;
        }
        Ok(())
    }
}
