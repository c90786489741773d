//! The event loop: sockets of clients, connections to the cluster, signals and the clock.

mod drain;
mod listener;
mod polls;
mod stopping;

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mio::event::Event;
use mio::{Events, Interest, Token, Waker};
use raft_client::rules::Greeting;
use raft_client::{Access, Options};
use raft_model::{StartNumber, Time};
use raft_ops::daemon::ServiceManager;
use raft_wire::ReplyBody;
use rustix::time::{ClockId, clock_gettime};
use signal_hook_mio::v1_0::Signals;

use self::listener::Arrival;
pub(crate) use self::listener::{BACKLOG, Listener};
use self::polls::Polls;
use self::stopping::SHUTDOWN_CHECK_INTERVAL;
use crate::cluster::{ANNOUNCEMENT_PAUSE, Cluster, Presence, announce};
use crate::etcd::Etcd;
use crate::exit::Exit;
use crate::redis::gate::{Client, Gate, Now, Settings};
use crate::redis::resp::{Filled, Reader};
use crate::redis::socket::Socket;
use crate::redis::upstream::{Dialer, Ended, FIRST_LINK, Io, Links, Pool, UPSTREAMS, Upstream};
use crate::restart::Restart;

const SIGNALS: Token = Token(0);
const WAKER: Token = Token(1);
const LISTENER: Token = Token(2);
/// The tokens of the upstream connections follow each other from here on, and then those of the clients.
const FIRST_UPSTREAM: usize = 8;
const CLIENTS: usize = FIRST_UPSTREAM + UPSTREAMS;

/// How much is read from a client in one turn.
const READ_BYTES: usize = 64 << 10;

/// How long clients are served in one turn. Those that are left come first in the next turn.
/// The last one can take longer.
const TURN_TIME: Duration = Duration::from_millis(5);

/// How many connections are accepted in one turn.
const TURN_CONNECTIONS: usize = 64;

/// How often all clients are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A client that reads no reply for `timeout * STUCK_TIMEOUTS` is disconnected.
const STUCK_TIMEOUTS: u32 = 10;

/// If neither a client nor the gate reads from the other for this long, the gate assumes a deadlock. It
/// must end that before the client times out and retries, which takes 3 s or more.
const DEADLOCK: Duration = Duration::from_secs(1);

/// The same failure to accept connections is logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const TOO_HEAVY: &str = "all clients together take too much memory, and this one the most";

pub(crate) struct Server {
    polls: Polls,
    signals: Signals,
    manager: ServiceManager,
    listeners: Vec<Listener>,
    /// When all clients are checked next.
    next_check: Time,
    /// Whether there may be connections to accept.
    has_arrivals: bool,
    max_clients: usize,
    /// When it was last logged that a connection can't be accepted, and that a TLS handshake failed.
    accept_failed: Option<Time>,
    handshake_failed: Option<Time>,
    options: Options,
    cluster: Arc<Cluster>,
    /// The gates that are present. `None` without a Sentinel port, and during shutdown.
    rosters: Option<Receiver<Presence>>,
    dialer: Dialer,
    upstreams: Pool,
    links: Links,
    /// The sockets, at the places of their clients.
    sockets: Vec<Option<Socket>>,
    /// The places of clients that have something to read or to write.
    busy: VecDeque<usize>,
    /// The places of the clients that were served in this turn.
    served: Vec<usize>,
    gate: Gate,
    /// The buffer for reading from sockets, shared by all clients.
    scratch: Vec<u8>,
    /// The side for etcd clients, if there is one.
    etcd: Option<Etcd>,
    /// `None` once a signal has said to stop.
    restart: Option<Restart>,
    /// When that signal came.
    signalled: Option<Time>,
    /// Since when new connections are left to the next program.
    restarting: Option<Time>,
    /// Since when the gate ends its connections, for a shutdown or a restart.
    stopping: Option<Time>,
    /// The connections that have ended during shutdown. [`drain`] closes them.
    finished: Vec<socket2::Socket>,
}

impl Server {
    pub(crate) fn new(
        listeners: Vec<Listener>,
        etcd: Option<Etcd>,
        (mut signals, restart): (Signals, Restart),
        (options, access): (&Options, &Access),
        settings: Settings,
        max_clients: usize,
        cluster: Arc<Cluster>,
    ) -> io::Result<Server> {
        let polls = Polls::new()?;
        let registry = polls.main.registry();
        for listener in &listeners {
            listener.register(registry, LISTENER)?;
        }
        registry.register(&mut signals, SIGNALS, Interest::READABLE)?;
        let dialer = Dialer::new(Waker::new(registry, WAKER)?);
        let greeting = Greeting::new(options.cluster.as_deref(), StartNumber(rand::random()));
        let announcement = settings.sentinel.announcement.clone();
        let rosters = announcement.map(|own| announce(own, options, access)).transpose()?;
        let now = now();
        Ok(Server {
            polls,
            signals,
            manager: ServiceManager::find(),
            listeners,
            next_check: now.time,
            has_arrivals: false,
            max_clients,
            accept_failed: None,
            handshake_failed: None,
            options: options.clone(),
            gate: Gate::new(settings, now).with_health(Arc::clone(&cluster.health)),
            cluster,
            rosters,
            dialer,
            upstreams: Pool::new(options, &greeting, access, Token(FIRST_UPSTREAM)),
            links: Links::new(options, &greeting),
            sockets: Vec::new(),
            busy: VecDeque::new(),
            served: Vec::new(),
            scratch: vec![0; READ_BYTES],
            etcd,
            restart: Some(restart),
            signalled: None,
            restarting: None,
            stopping: None,
            finished: Vec::new(),
        })
    }

    /// Serves clients until a signal says to stop or to restart, and then answers what they have sent.
    pub(crate) fn run(mut self) -> Result<Option<Restart>, Exit> {
        let mut events = [Events::with_capacity(1024), Events::with_capacity(1024)];
        self.manager.ready();
        while !self.has_stopped() {
            self.manager.feed();
            // The loop must wake up in time to feed the watchdog of systemd.
            let timeout = self.manager.max_wait().into_iter().fold(self.timeout(), Duration::min);
            let waited = self.polls.wait(&mut events, timeout, self.upstreams.carry_many());
            waited.map_err(|error| Exit::System { what: "to wait for events", error })?;
            let now = now();
            for event in events.iter().flatten() {
                self.handle_event(event, now)?;
            }
            self.advance_restart(now);
            self.take_roster();
            self.accept();
            self.links.read(&mut self.gate, now.time);
            self.let_time_pass(now);
            self.read_clients(now);
            self.give_work(now);
            self.write_clients(now);
            let registry = self.polls.main.registry();
            let io = Io { registry, dialer: &self.dialer, cluster: &self.cluster, now: now.time };
            self.links.write(&mut self.gate, &io);
        }
        self.finish()
    }

    /// How long to wait for events.
    fn timeout(&self) -> Duration {
        if self.has_arrivals || !self.busy.is_empty() || !self.gate.woken.is_empty() {
            return Duration::ZERO;
        }
        let upstreams = self.upstreams.iter().filter_map(Upstream::deadline);
        let now = now().time;
        let next_roster = self.rosters.as_ref().map(|_| now + ANNOUNCEMENT_PAUSE);
        let others =
            [self.gate.deadline(), self.links.deadline(&self.gate), self.stops_by(), next_roster]
                .into_iter()
                .flatten();
        upstreams.chain(others).fold(self.next_check, Time::min).since(now)
    }

    fn handle_event(&mut self, event: &Event, now: Now) -> Result<(), Exit> {
        match event.token() {
            SIGNALS => self.take_signals(now)?,
            LISTENER => self.has_arrivals = true,
            WAKER => {
                while let Some(dialed) = self.dialer.take() {
                    let upstream = dialed.upstream;
                    if upstream >= FIRST_LINK {
                        self.links.dialed(dialed, self.polls.main.registry());
                    } else {
                        self.with_upstream(upstream, now, |upstream, io| {
                            upstream.dialed(dialed, io)
                        });
                    }
                }
            }
            Token(token) if token >= FIRST_LINK => self.links.ready(token),
            Token(token) if token < CLIENTS => {
                self.with_upstream(token - FIRST_UPSTREAM, now, Upstream::ready)
            }
            Token(token) => {
                let place = token - CLIENTS;
                if let Some(Some(socket)) = self.sockets.get_mut(place) {
                    socket.has_ended |= event.is_read_closed();
                    socket.is_readable |= event.is_readable() || socket.has_ended;
                    if socket.has_ended {
                        self.gate.hang_up(place);
                    }
                    self.mark_busy(place);
                }
            }
        }
        Ok(())
    }

    /// Calls `act` on an upstream connection. If that ends the connection's work, gives the gate the result.
    fn with_upstream(
        &mut self,
        number: usize,
        now: Now,
        act: impl FnOnce(&mut Upstream, &Io<'_>) -> Option<Ended>,
    ) {
        let registry = self.polls.main.registry();
        let io = Io { registry, dialer: &self.dialer, cluster: &self.cluster, now: now.time };
        let upstream = self.upstreams.get_mut(number);
        // `act` may send the batch again, and nothing must be popped for a client that has left meanwhile.
        upstream.revise(|batch| self.gate.withdraw_unwanted(batch));
        let ended = act(upstream, &io);
        let answer_bytes = match &ended {
            Some((_, Ok(ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. }))) => {
                answer.len()
            }
            _ => 0,
        };
        // The answer counts twice, because the replies are copied from it.
        let bytes = 2 * answer_bytes + self.upstreams.partial_bytes();
        while let Some(heaviest) = self.gate.heaviest(bytes) {
            self.expel(heaviest, TOO_HEAVY);
        }
        let Some((work, result)) = ended else { return };
        self.upstreams.ended(number, result.is_ok());
        self.gate.answered(work, result.map_err(|failure| self.cluster.explain(failure)), now);
        // Another answer may follow in this turn.
        self.take_woken();
    }

    /// Schedules the clients that the gate has woken.
    fn take_woken(&mut self) {
        while let Some(client) = self.gate.woken.pop() {
            self.mark_busy(client.place);
            // Its new replies take memory now, while its turn may come much later.
            self.weigh(client.place);
        }
    }

    fn mark_busy(&mut self, place: usize) {
        if let Some(Some(socket)) = self.sockets.get_mut(place)
            && !socket.is_busy
        {
            socket.is_busy = true;
            self.busy.push_back(place);
        }
    }

    fn take_roster(&mut self) {
        if let Some(Ok(presence)) = self.rosters.as_ref().map(Receiver::try_recv) {
            self.has_arrivals |= self.gate.awaits_roster();
            match presence {
                Some(gates) => self.gate.note_roster(&gates),
                None => self.gate.lose_roster(),
            }
        }
    }

    fn accept(&mut self) {
        if std::mem::take(&mut self.has_arrivals) && self.restarting.is_none() {
            (0..self.listeners.len()).for_each(|number| self.accept_at(number));
        }
    }

    fn accept_at(&mut self, listener: usize) {
        let is_for_sentinel = self.listeners[listener].is_for_sentinel;
        if is_for_sentinel && self.gate.awaits_roster() {
            return;
        }
        for _ in 0..TURN_CONNECTIONS {
            match self.listeners[listener].accept() {
                Ok(arrival) => self.admit(arrival, is_for_sentinel),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // The next check tries again.
                Err(error) => return self.cannot_accept(&error),
            }
        }
        self.has_arrivals = true;
    }

    fn cannot_accept(&mut self, error: &io::Error) {
        let now = now().time;
        if self.accept_failed.is_none_or(|last| now.since(last) >= LOG_INTERVAL) {
            self.accept_failed = Some(now);
            log::warn!(reason:% = error; "accept_failed");
        }
    }

    fn admit(&mut self, mut arrival: Arrival, is_for_sentinel: bool) {
        if self.gate.clients.len() >= self.max_clients {
            self.gate.counters.refused_connections += 1;
            // After an error, Predis wouldn't try the next sentinel.
            if arrival.tls.is_none() && !is_for_sentinel {
                // If it can't be told, it still sees that the connection ends.
                let _ = arrival.stream.write(b"-ERR max number of clients reached\r\n");
            }
            return;
        }
        let client = match is_for_sentinel {
            true => self.gate.connect_to_sentinel(arrival.address.clone(), self.max_clients),
            false => Some(self.gate.connect(arrival.address.clone())),
        };
        let Some(client) = client else { return };
        let token = Token(CLIENTS + client.place);
        if let Err(error) = arrival.register(self.polls.clients.registry(), token) {
            self.gate.disconnect(client.place);
            return self.cannot_accept(&error);
        }
        if self.sockets.len() <= client.place {
            self.sockets.resize_with(client.place + 1, || None);
        }
        self.gate.clients[client.place].local_address = arrival.local_address;
        self.sockets[client.place] = Some(Socket::new(arrival.stream, arrival.tls, now().time));
    }

    /// Reads once from each client that has sent something, and begins what it asks for.
    fn read_clients(&mut self, now: Now) {
        self.take_woken();
        let is_over = |since| now.time.since(since) >= self.gate.timeout();
        // See `stops_by`: a gate that shuts down reads requests for one more timeout.
        let has_stopped_reading = self.stopping.is_some_and(is_over);
        let began = Instant::now();
        while began.elapsed() < TURN_TIME
            && let Some(place) = self.busy.pop_front()
        {
            let Some(Some(socket)) = self.sockets.get_mut(place) else { continue };
            socket.is_busy = false;
            if self.gate.clients[place].is_killed {
                self.close(place, None);
                continue;
            }
            if has_stopped_reading {
                let client = &mut self.gate.clients[place];
                client.is_ending = true;
                // No time is left for a long pipeline, and each command that is begun needs its reply.
                if client.input.buffered() > READ_BYTES {
                    client.input = Reader::default();
                }
            }
            if let Err(error) = self.read(place, now) {
                self.close(place, Some(&error));
                continue;
            }
            self.served.push(place);
            self.gate.serve(place, now);
            self.weigh(place);
        }
    }

    /// Reads once from a client, unless too many of its requests are buffered already.
    fn read(&mut self, place: usize, now: Now) -> io::Result<()> {
        let wants_input = self.gate.wants_input(place);
        let Some(socket) =
            self.sockets[place].as_mut().filter(|socket| socket.is_readable && wants_input)
        else {
            return Ok(());
        };
        let was_in_handshake = socket.is_in_handshake();
        let filled = self.gate.receive(place, socket, &mut self.scratch, now);
        if was_in_handshake {
            self.gate.clients[place].server_name = socket.server_name().map(str::to_owned);
        }
        match filled {
            Ok(Filled::Some) => {}
            // No further event follows the end of a socket, so it must be read until it reports that end.
            Ok(Filled::Blocked) => socket.is_readable = socket.has_ended,
            Err(error) if socket.is_in_handshake() => return Err(error),
            // What has arrived before is still carried out.
            Ok(Filled::Closed) | Err(_) => {
                self.gate.clients[place].is_ending = true;
                self.gate.hang_up(place);
            }
        }
        Ok(())
    }

    /// Takes note of the memory that a client takes. If all take too much, the heaviest is disconnected.
    fn weigh(&mut self, place: usize) {
        while self.gate.clients.contains(place)
            && let Some(heaviest) = self.gate.weigh(place)
        {
            self.expel(heaviest, TOO_HEAVY);
        }
        if self.gate.clients.get(place).is_some_and(Client::overloads_sentinel_port) {
            self.expel(place, "it takes more memory than a client of Sentinel needs");
        }
    }

    /// Disconnects a client that would harm the others.
    fn expel(&mut self, place: usize, reason: &str) {
        let address = self.gate.clients[place].address.as_str();
        log::warn!(client = address, reason; "client_expelled");
        self.close(place, None);
    }

    fn let_time_pass(&mut self, now: Now) {
        self.gate.note_cluster(&self.cluster);
        self.gate.expire(now);
        if self.next_check <= now.time {
            // No event tells that a client is silent, or that the threads for etcd clients are done.
            self.next_check =
                now.time + self.stopping.map_or(CHECK_INTERVAL, |_| SHUTDOWN_CHECK_INTERVAL);
            self.has_arrivals = true;
            self.check_clients(now.time);
            self.gate.dismiss_sentinel_clients();
            self.upstreams.close_idle(now.time);
        }
        for number in 0..UPSTREAMS {
            let deadline = self.upstreams.get_mut(number).deadline();
            if deadline.is_some_and(|deadline| deadline <= now.time) {
                self.with_upstream(number, now, Upstream::handle_timeout);
            }
        }
    }

    fn check_clients(&mut self, now: Time) {
        let stuck_after = self.gate.timeout() * STUCK_TIMEOUTS;
        let is_stuck = |since| now.since(since) >= stuck_after;
        for place in 0..self.sockets.len() {
            let Some(socket) = &self.sockets[place] else { continue };
            if socket.blocked_since.is_some_and(is_stuck) {
                self.expel(place, "it doesn't read its replies");
            } else if socket.is_in_handshake() && is_stuck(socket.since) {
                self.expel(place, "it doesn't finish the TLS handshake");
            } else if self.is_deadlocked(place, now) {
                self.gate.drop_requests(place);
                self.mark_busy(place);
            } else if self.gate.has_next_turn(place)
                || socket.is_readable
                || self.stopping.is_some()
            {
                // It may have waited for memory that is free now, or have been silent for long enough.
                self.mark_busy(place);
            }
        }
    }

    /// Whether a client can't send because the gate doesn't read, and the gate can't go on because the
    /// client doesn't read.
    fn is_deadlocked(&self, place: usize, now: Time) -> bool {
        self.sockets[place].as_ref().is_some_and(|socket| {
            let is_blocked = socket.blocked_since.is_some_and(|since| now.since(since) >= DEADLOCK);
            is_blocked && socket.is_readable && !socket.has_ended && self.gate.is_stalled(place)
        })
    }

    /// Gives idle upstream connections the next pieces of work.
    fn give_work(&mut self, now: Now) {
        while let Some((number, work)) = self.upstreams.next_work(&mut self.gate) {
            self.with_upstream(number, now, |upstream, io| upstream.begin(work, io));
        }
    }

    /// Sends the replies, and closes the connections that have ended.
    fn write_clients(&mut self, now: Now) {
        let mut served = std::mem::take(&mut self.served);
        for place in served.drain(..) {
            let Some(Some(socket)) = self.sockets.get_mut(place) else { continue };
            // A client repeats a pipeline that the shutdown cuts off. So its replies are held back: without
            // them it begins no other pipeline, and its silence shows where this one ends.
            let is_held = self.stopping.is_some() && self.gate.may_be_in_pipeline(place, now.time);
            let client = &mut self.gate.clients[place];
            let written = if is_held { Ok(0) } else { socket.write(&mut client.output, now.time) };
            let count = match written {
                Ok(count) => count,
                Err(error) => {
                    self.close(place, Some(&error));
                    continue;
                }
            };
            self.gate.counters.output_bytes += count as u64;
            let has_output = is_held || !client.output.is_empty() || socket.blocked_since.is_some();
            client.socket_bytes = socket.held_bytes();
            if !has_output && !socket.is_readable {
                client.caught_up();
            }
            let has_sent_all =
                !socket.is_readable && client.input.is_empty() && !socket.is_in_handshake();
            let ends = client.is_ending || (self.stopping.is_some() && has_sent_all);
            if ends && client.is_done() && !has_output {
                self.close(place, None);
                continue;
            }
            let can_write = has_output && !is_held && socket.blocked_since.is_none();
            let can_read = socket.is_readable && self.gate.wants_input(place);
            if can_write || can_read || self.gate.has_next_turn(place) {
                self.mark_busy(place);
            }
            self.weigh(place);
        }
        self.served = served;
    }

    /// Ends the connection of a client. `error` is why it can't go on, if it can't.
    fn close(&mut self, place: usize, error: Option<&io::Error>) {
        if let Some(socket) = self.sockets[place].take() {
            let refusal = error.and_then(|error| socket.refusal(error));
            let now = now().time;
            let was_logged =
                self.handshake_failed.is_some_and(|last| now.since(last) < LOG_INTERVAL);
            if let Some(reason) = refusal.filter(|_| !was_logged) {
                self.handshake_failed = Some(now);
                let client = self.gate.clients[place].address.as_str();
                log::warn!(client, reason; "handshake_failed");
            }
            match error {
                None if self.stopping.is_some() => self.finished.push(socket.finish()),
                _ => socket.close(error),
            }
        }
        self.gate.disconnect(place);
    }
}

/// Reads the clocks. The one for deadlines also counts the time in which the machine was suspended,
/// as the cluster does.
fn now() -> Now {
    let boot = clock_gettime(ClockId::Boottime);
    let time = Time::ZERO + Duration::new(boot.tv_sec as u64, boot.tv_nsec as u32);
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { time, wall: wall.as_millis() as i64 }
}
