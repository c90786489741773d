//! How the event loop ends, for a shutdown or a [restart](crate::restart).

use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use raft_model::Time;
use raft_ops::daemon::ONE_REQUEST;

use super::{Listener, Server, drain, now};
use crate::cluster;
use crate::etcd::Etcd;
use crate::exit::Exit;
use crate::redis::gate::Now;
use crate::redis::upstream::Upstream;
use crate::restart::Restart;

/// How often the gate checks its clients during shutdown, and signals while it closes its sessions.
pub(super) const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The time for the first commands of the connections that were accepted just before a restart.
const RESTART_GRACE: Duration = Duration::from_millis(250);

impl Server {
    /// The first signal begins an orderly shutdown. A later one ends the process at once.
    pub(super) fn take_signals(&mut self, now: Now) -> Result<(), Exit> {
        let signals: Vec<i32> = self.signals.pending().collect();
        for signal in signals {
            match self.signalled {
                None => self.shut_down(now),
                // Signals in quick succession count as one request to stop.
                Some(since) if now.time.since(since) < ONE_REQUEST => {}
                Some(_) => return Err(Exit::AtOnce { signal }),
            }
        }
        Ok(())
    }

    /// Closes the ports, and begins to stop. This cancels a restart.
    fn shut_down(&mut self, now: Now) {
        self.signalled = Some(now.time);
        self.restart = None;
        log::info!(clients = self.gate.clients.len(); "stopping");
        self.manager.stopping();
        // The system has accepted some connections already, and they may have sent something.
        self.has_arrivals = true;
        while self.has_arrivals {
            self.accept();
        }
        self.listeners.clear();
        if self.stopping.is_none() {
            self.begin_to_stop(now);
        }
    }

    /// Leaves new connections to the next program once a restart is due, and begins to stop a little later.
    pub(super) fn advance_restart(&mut self, now: Now) {
        if self.stopping.is_some() || !self.restart.as_ref().is_some_and(Restart::is_due) {
            return;
        }
        match self.restarting {
            None => {
                log::info!(clients = self.gate.clients.len(); "restarting");
                self.manager.reloading();
                self.etcd.iter().for_each(Etcd::stop_accepting);
                self.restarting = Some(now.time);
                self.next_check = now.time + RESTART_GRACE;
            }
            Some(since) if now.time.since(since) >= RESTART_GRACE => self.begin_to_stop(now),
            Some(_) => {}
        }
    }

    /// Lets each connection end once nothing more arrives from it and everything is answered.
    fn begin_to_stop(&mut self, now: Now) {
        for (_, client) in &mut self.gate.clients {
            client.must_reconnect |= self.restart.is_some();
        }
        // This lets another gate become the master.
        self.rosters = None;
        self.gate.stop_waiting();
        self.etcd.iter().for_each(Etcd::begin_to_stop);
        self.stopping = Some(now.time);
        self.next_check = now.time;
        for place in 0..self.sockets.len() {
            if let Some(socket) = &mut self.sockets[place] {
                socket.is_readable = true;
                self.mark_busy(place);
            }
        }
    }

    /// When the gate stops even if something isn't answered. For half of this time it reads what
    /// clients send, and a command that was read takes no longer than the other half.
    pub(super) fn stops_by(&self) -> Option<Time> {
        self.stopping.map(|since| since + self.gate.timeout() * 2)
    }

    /// Whether the gate was told to stop, and everything is answered or took too long.
    pub(super) fn has_stopped(&self) -> bool {
        let is_done = || {
            self.gate.clients.is_empty()
                && self.upstreams.iter().all(Upstream::is_idle)
                && self.etcd.as_ref().is_none_or(Etcd::has_stopped)
        };
        self.stops_by().is_some_and(|by| is_done() || now().time >= by)
    }

    /// Cleans up after the event loop. Returns the restart, if that has ended it.
    pub(super) fn finish(mut self) -> Result<Option<Restart>, Exit> {
        drain::discard_input(std::mem::take(&mut self.finished));
        self.close_sessions()?;
        // After a shutdown none is left.
        self.listeners.iter_mut().for_each(Listener::keep_file);
        Ok(self.restart)
    }

    /// Closes the sessions in the cluster.
    fn close_sessions(&mut self) -> Result<(), Exit> {
        let sessions = self.upstreams.iter().filter_map(Upstream::open_session);
        let sessions = sessions.chain(self.etcd.iter().flat_map(Etcd::sessions)).collect();
        let closed = cluster::close_sessions(self.options.clone(), sessions);
        while closed.recv_timeout(SHUTDOWN_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            self.take_signals(now())?;
        }
        Ok(())
    }
}
