//! The program's main thread. It waits for events and runs the [`EventLoop`], and handles what only
//! a real process has: signals, the service manager, restarts and the other threads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mio::event::Event;
use mio::{Events, Interest};
use raft_client::{ClientAuth, Options};
use raft_model::Time;
use raft_ops::daemon::ServiceManager;
use signal_hook_mio::v1_0::Signals;

use super::system::{DIAL_TOKEN, LISTENER_TOKEN, SIGNAL_TOKEN, SystemIo, now};
use super::{EventLoop, Listener};
use crate::cluster::{ANNOUNCE_INTERVAL, AnnouncerHandle, ClusterInfo, spawn_announcer};
use crate::etcd::EtcdServer;
use crate::exit::ExitReason;
use crate::redis::gate::{ClockReading, Gate, GateSettings};
use crate::redis::io::SocketEvent;
use crate::redis::upstream::DispatcherFactory;
use crate::restart::RestartHandle;

pub(crate) struct Server {
    pub(super) event_loop: EventLoop<SystemIo>,
    pub(super) signals: Signals,
    pub(super) service_manager: ServiceManager,
    pub(super) options: Options,
    /// Receives the roster. `None` without a Sentinel port, and while a gate other than the master
    /// stops.
    pub(super) announcer: Option<AnnouncerHandle>,
    /// The server for etcd clients, if it is enabled.
    pub(super) etcd: Option<EtcdServer>,
    /// `None` once a shutdown signal was received.
    pub(super) restart: Option<RestartHandle>,
    /// When the shutdown signal was received.
    pub(super) signalled_at: Option<Time>,
    /// Since when a stopping gate has owed no client the reply to a write.
    pub(super) writes_answered_since: Option<Time>,
}

impl Server {
    pub(crate) fn new(
        listeners: Vec<Listener>,
        etcd: Option<EtcdServer>,
        (mut signals, restart): (Signals, RestartHandle),
        (options, auth): (&Options, &ClientAuth),
        settings: GateSettings,
        max_clients: usize,
        cluster: Arc<ClusterInfo>,
    ) -> io::Result<Server> {
        let io = SystemIo::new(listeners)?;
        io.poller.main.registry().register(&mut signals, SIGNAL_TOKEN, Interest::READABLE)?;
        let announcement = settings.sentinel.announcement.clone();
        let announcer = announcement
            .map(|local_gate| spawn_announcer(local_gate, options, auth))
            .transpose()?;
        let gate = Gate::new(settings, now()).with_health(Arc::clone(&cluster.health));
        let factory = DispatcherFactory::new(options);
        Ok(Server {
            event_loop: EventLoop::new(io, gate, (options, auth), factory, max_clients, cluster),
            signals,
            service_manager: ServiceManager::from_env(),
            options: options.clone(),
            announcer,
            etcd,
            restart: Some(restart),
            signalled_at: None,
            writes_answered_since: None,
        })
    }

    /// Serves clients until a signal requests a shutdown or a restart, and then finishes the
    /// requests that they have already sent.
    pub(crate) fn run(mut self) -> Result<Option<RestartHandle>, ExitReason> {
        // One buffer per poll instance: client sockets are polled separately.
        let mut events = [Events::with_capacity(1024), Events::with_capacity(1024)];
        self.service_manager.notify_ready();
        while !self.has_stopped() {
            self.service_manager.feed_watchdog();
            self.wait(&mut events)
                .map_err(|error| ExitReason::System { action: "wait for events", error })?;
            let now = now();
            for event in events.iter().flatten() {
                self.handle_event(event, now)?;
            }
            self.advance_restart(now);
            self.poll_roster(now);
            let has_checked_clients = self.event_loop.start_iteration(now);
            if has_checked_clients {
                self.resign_once_writes_are_answered(now.time);
            }
            self.event_loop.finish_iteration(now);
        }
        self.finish()
    }

    fn wait(&mut self, events: &mut [Events; 2]) -> io::Result<()> {
        let deadline = self.event_loop.next_deadline();
        // A busy gate doesn't read the clock here.
        let delay =
            if deadline == Time::ZERO { Duration::ZERO } else { deadline.since(now().time) };
        let roster_wait = self.announcer.as_ref().map(|_| ANNOUNCE_INTERVAL);
        // The loop must wake up in time to feed the systemd watchdog.
        let limits = self.service_manager.max_wait().into_iter().chain(roster_wait);
        let timeout = limits.fold(delay, Duration::min);
        let is_cluster_busy = self.event_loop.upstreams.has_single_busy_batch();
        self.event_loop.io.poller.wait(events, timeout, is_cluster_busy)
    }

    fn handle_event(&mut self, event: &Event, now: ClockReading) -> Result<(), ExitReason> {
        match event.token() {
            SIGNAL_TOKEN => self.handle_signals(now)?,
            LISTENER_TOKEN => self.event_loop.on_listener_ready(),
            DIAL_TOKEN => {
                while let Some(dial_result) = self.event_loop.io.poll_dial_result() {
                    self.event_loop.on_dial_result(dial_result, now);
                }
            }
            token => {
                let event = SocketEvent {
                    token,
                    is_readable: event.is_readable(),
                    is_read_closed: event.is_read_closed(),
                    is_error: event.is_error(),
                };
                self.event_loop.on_socket_event(event, now);
            }
        }
        Ok(())
    }

    pub(super) fn poll_roster(&mut self, now: ClockReading) {
        let Some(announcer) = &mut self.announcer else { return };
        let EventLoop { gate, has_pending_accepts, .. } = &mut self.event_loop;
        announcer.request_refresh(gate.sentinel.requested_refresh());
        while let Some(update) = announcer.poll_update() {
            *has_pending_accepts |= gate.sentinel.is_awaiting_roster();
            gate.on_roster_update(&update, now.time);
        }
    }
}
