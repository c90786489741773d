//! The client's core: any number of requests over one connection that follows the leader. It opens no
//! socket, never waits, and has neither clock nor randomness. A [`Lookout`] tells it of new leaders.
//!
//! The blocking client, the async client and the gate each drive a [`Dispatcher`] from their own *loop*.
//! An *attempt* is one sending of a request to one node. Each request's [`Run`] judges whether a reply ends
//! it or calls for another attempt, and the [`Finder`] chooses the node. All requests share one [`DispatchState`]:
//!
//! ```text
//! Pausing <---> Searching ---> Connecting ---> Sending
//!                ^  ^  |           |            ^  |
//!                |  '--|-- fails --'            |  |
//!                |     '-- already connected ---'  |
//!                '-- an attempt fails, or no request is left
//! ```

mod connecting;
mod detached;
mod request;
mod silence;

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use raft_model::Time;
use raft_ops::config::Address;
use raft_wire::{Reply, ReplyBody};

pub(super) use self::detached::Detached;
pub(super) use self::request::LeftOut;
use self::request::{Request, Sent};
use self::silence::{PING, Silence};
use super::call::Next;
use super::connection::{Broken, Connection, Lost, ReplyReader, Unopened};
use super::lookout::{Lookout, ThreadLookout};
use super::reopening::is_left_out;
use super::routes::Route;
use super::run::{Judged, Retry, Run};
use super::{Access, Ask, Doubt, Endpoint, Failure, Finder, Greeting, Options};

/// Carries out requests over sockets of type `S`. Each request has a tag of type `T`, which comes back
/// with its outcome.
///
/// A loop calls [`send`](Self::send), and opens the socket that this may ask for. Then it waits for the
/// socket until the [`timer`](Self::timer), calls [`read`](Self::read) or
/// [`handle_timeout`](Self::handle_timeout), and [takes the outcomes](Self::take_ended).
///
/// Requests are sent as they come, until an attempt fails. Then the dispatcher sends nothing until the
/// node has answered the others, whose outcomes would be unknown if it left at once. After that it
/// pauses or changes the node, and sends all remaining requests in their order.
#[derive(Debug)]
pub struct Dispatcher<S, T> {
    pub(super) options: Options,
    /// What it sends in each handshake: the cluster that it expects, and its credentials.
    pub(super) greeting: Greeting,
    /// Remembers the leader, and chooses the node to try next.
    pub(super) finder: Finder,
    /// The node of the connection, or the one that is being dialed.
    endpoint: Endpoint,
    /// The way by which it was dialed.
    route: Route,
    /// The other way to it, after that one has failed. The next search takes it.
    fallback: Option<Route>,
    /// `Some` from [`Dispatcher::dialed`] on, so the handshake may still be under way.
    pub(super) connection: Option<Connection<S>>,
    /// A request has timed out on the connection, which is closed once it owes no more replies. The
    /// node may have stopped reading, and requests would pile up.
    is_stalled: bool,
    state: DispatchState,
    /// Where the first failed attempt since the last search suggests to go. The next search takes it.
    retry: Option<Retry>,
    /// The requests that haven't ended, by rising id.
    requests: VecDeque<Request<T>>,
    /// How many of them await a reply. While the state is `Sending`, these are the first ones.
    pub(super) in_flight: usize,
    /// The total length of the commands and queries in `requests`.
    pub(super) bytes: usize,
    /// The id of the latest request. Ids begin with 1.
    pub(super) last_id: u64,
    last_reply: LastReply,
    /// No request times out before this. It may be too early, which saves a search after each reply.
    next_timeout: Option<Time>,
    /// Pings a silent node, and looks out for a new leader.
    silence: Silence,
    /// The outcomes that the loop hasn't taken yet, each with its request's tag.
    pub(super) ended: VecDeque<(T, Result<ReplyBody, Failure>)>,
    /// The connection that one of these has [taken along](detached). The loop takes it with that outcome.
    pub(super) detached: Option<Box<Detached<S>>>,
    /// The changes that have ended, but that their pipeline may send again in another session.
    pub(super) left_out: Vec<LeftOut<T>>,
}

/// What the dispatcher does with the requests that wait to be sent.
#[derive(Clone, Copy, Debug)]
enum DispatchState {
    /// The next request needs a search for a node, once none is in flight.
    Searching,
    /// No node can serve them now, so the next search waits until this time.
    Pausing { until: Time },
    /// The loop dials, or the handshake is under way. The node counts as unreachable at this time.
    Connecting { until: Time },
    /// The node has accepted the connection, and gets each request at once.
    Sending,
}

/// When the node last replied to a request in flight, or to a ping.
#[derive(Clone, Copy, Debug)]
enum LastReply {
    At(Time),
    /// [`Dispatcher::read`] isn't told the time. A later call that is told it fills it in.
    JustNow,
}

/// A socket that the loop must open, and hand to [`Dispatcher::dialed`].
#[derive(Debug)]
pub struct Dial {
    /// Where it leads.
    pub address: Address,
    /// When to give up.
    pub until: Time,
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Creates a dispatcher without a connection. The seed is that of its [`Finder`]. Threads look out
    /// for a new leader, unless the options fix the nodes.
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn new(options: Options, greeting: Greeting, seed: u64) -> Dispatcher<S, T> {
        let lookout: Option<Arc<dyn Lookout>> = match options.fixed {
            true => None,
            false => Some(ThreadLookout::shared(&options.endpoints, &greeting)),
        };
        Dispatcher::with_lookout(options, greeting, seed, lookout)
    }

    /// Like [`Dispatcher::new`], with this lookout in place of the threads.
    #[must_use]
    pub fn with_lookout(
        options: Options,
        greeting: Greeting,
        seed: u64,
        lookout: Option<Arc<dyn Lookout>>,
    ) -> Dispatcher<S, T> {
        Dispatcher {
            finder: Finder::new(options.endpoints.clone(), options.fixed, seed),
            endpoint: options.endpoints[0].clone(),
            route: Route::direct(&options.endpoints[0]),
            fallback: None,
            silence: Silence::new(lookout),
            options,
            greeting,
            connection: None,
            is_stalled: false,
            state: DispatchState::Searching,
            retry: None,
            requests: VecDeque::new(),
            in_flight: 0,
            bytes: 0,
            last_id: 0,
            last_reply: LastReply::At(Time::ZERO),
            next_timeout: None,
            ended: VecDeque::new(),
            detached: None,
            left_out: Vec::new(),
        }
    }

    /// As whom it connects.
    pub const fn access(&self) -> &Access {
        self.greeting.access()
    }

    /// Closes the connection, and opens the next ones with this access.
    pub fn set_access(&mut self, access: &Access) {
        self.disconnect();
        self.greeting = self.greeting.clone().with(access);
        self.silence.reset_for(&self.greeting);
    }

    /// The node that it has asked last.
    #[doc(hidden)]
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Makes this node the first choice, as if it had just answered.
    #[doc(hidden)]
    pub fn prefer(&mut self, endpoint: &Endpoint) {
        self.finder.found(endpoint);
    }

    /// Adds a request that ends at most `timeout` after `now`.
    pub fn submit(&mut self, ask: Ask, tag: T, now: Time, timeout: Duration) {
        self.start(Run::begin(ask, &self.options, now + timeout, timeout), tag);
    }

    /// Queues a request. The next [`Dispatcher::send`] sends it.
    pub(super) fn start(&mut self, run: Run, tag: T) {
        self.last_id += 1;
        self.bytes += run.ask.bytes();
        self.wake_by(run.deadline);
        self.requests.push_back(Request {
            id: self.last_id,
            run,
            sent: None,
            partial_answer: Vec::new(),
            tag,
        });
    }

    /// The tags of the requests that haven't ended, the oldest first.
    pub(super) fn pending(&self) -> impl ExactSizeIterator<Item = &T> {
        self.requests.iter().map(|request| &request.tag)
    }

    /// Ends the unwanted requests that [`Dispatcher::send`] would send now. The search for a node goes
    /// on, or callers with short timeouts would never get a connection.
    #[cfg(feature = "tokio")]
    pub(super) fn abandon(&mut self, is_unwanted: impl Fn(&T) -> bool) {
        if matches!(self.state, DispatchState::Pausing { .. } | DispatchState::Connecting { .. }) {
            return;
        }
        // The loop runs backwards, because `give_up` removes the request from the queue.
        for at in (self.in_flight..self.requests.len()).rev() {
            if !self.requests[at].is_in_flight() && is_unwanted(&self.requests[at].tag) {
                self.give_up(at);
            }
        }
    }

    pub(super) const fn is_connecting(&self) -> bool {
        matches!(self.state, DispatchState::Connecting { .. })
    }

    /// Whether a request that hasn't ended may have taken effect.
    #[doc(hidden)]
    pub fn may_have_taken_effect(&self) -> bool {
        self.requests.iter().any(|request| request.is_in_flight() || request.run.doubt.is_some())
    }

    /// Sends this in place of the only request, which has [certainly](Self::may_have_taken_effect) had no effect.
    #[doc(hidden)]
    pub fn replace(&mut self, ask: Ask) {
        assert!(
            self.requests.len() == 1 && !self.may_have_taken_effect(),
            "it can still be taken back"
        );
        self.bytes = ask.bytes();
        self.requests[0].run.ask = ask;
    }

    /// The memory of the answers that have arrived in part.
    #[doc(hidden)]
    pub fn partial_bytes(&self) -> usize {
        self.requests.iter().map(|request| request.partial_answer.len()).sum()
    }

    /// Takes the next outcome.
    pub fn take_ended(&mut self) -> Option<(T, Result<ReplyBody, Failure>)> {
        self.ended.pop_front()
    }

    /// When to call [`Dispatcher::handle_timeout`].
    pub fn timer(&self) -> Option<Time> {
        let state = match self.state {
            DispatchState::Pausing { until } | DispatchState::Connecting { until } => Some(until),
            DispatchState::Searching | DispatchState::Sending => None,
        };
        [state, self.next_timeout, self.silence.timer()].into_iter().flatten().min()
    }

    /// Whether only the socket or the timer can bring progress.
    pub(super) fn is_waiting(&self) -> bool {
        self.in_flight > 0
            || matches!(
                self.state,
                DispatchState::Pausing { .. } | DispatchState::Connecting { .. }
            )
    }

    /// Sends what is due, as far as a non-blocking socket takes it. Returns a socket that the loop must open,
    /// if the dispatcher needs a new connection.
    pub fn send(&mut self, now: Time) -> Option<Dial> {
        loop {
            let dial = self.advance(now);
            match self.connection.as_mut().map(Connection::write) {
                // The next round finds another node for the requests that can be retried.
                Some(Err(error)) => self.close(error.into()),
                _ => return dial,
            }
        }
    }

    /// Like [`Dispatcher::send`], but leaves the requests in the output of the connection.
    pub(super) fn advance(&mut self, now: Time) -> Option<Dial> {
        self.date_last_reply(now);
        if !self.requests.is_empty() {
            self.silence.begin(now);
        }
        // Some requests wait to be sent.
        while self.in_flight < self.requests.len() {
            match self.state {
                DispatchState::Sending if self.is_usable() => self.write_waiting(now),
                DispatchState::Sending => self.state = DispatchState::Searching,
                DispatchState::Searching if self.in_flight == 0 => return self.search(now),
                // A pause, a handshake or the replies in flight must end first.
                _ => break,
            }
        }
        None
    }

    /// Reads until the socket would block, and processes the replies.
    pub fn read(&mut self) {
        let mut reader = ReplyReader::until_blocked();
        while let Some(connection) = &mut self.connection {
            let reply = reader.read(connection);
            // That read may have completed the handshake.
            if connection.is_accepted() && self.is_connecting() {
                self.state = DispatchState::Sending;
            }
            let Reply { id, body } = match reply {
                Ok(Some(reply)) => reply,
                Ok(None) => return,
                Err(broken) => return self.close(broken),
            };
            if id == PING {
                self.last_reply = LastReply::JustNow;
                match &body {
                    ReplyBody::Part { answer, .. } => self.note_suspects(answer),
                    _ => self.silence.ponged(),
                }
                continue;
            }
            // Without an attempt that awaits it, the reply has come too late.
            let found = self.requests.binary_search_by_key(&id, |request| request.id).ok();
            let Some(at) = found.filter(|at| self.requests[*at].is_in_flight()) else { continue };
            self.last_reply = LastReply::JustNow;
            // A node that only refuses is no progress, so the lookout keeps looking for a leader.
            if !matches!(body, ReplyBody::Refused { .. } | ReplyBody::Unknown { .. }) {
                self.silence.end();
            }
            if self.requests[at].is_outgrown_by(&body) {
                return self.detach(at, body);
            }
            let Some(body) = self.requests[at].join_parts(body) else { continue };
            // A part that is left after joining is the first page of a scan.
            let has_more_pages = matches!(body, ReplyBody::Part { .. });
            let judged = self.requests[at].run.replied(&mut self.finder, &self.endpoint, body);
            let is_unreadable =
                matches!(&judged, Judged::End(Err(failure)) if failure.is_unreadable());
            self.end_attempt(at, judged);
            if is_unreadable {
                // The answer doesn't fit the request, so nothing else on this connection can be trusted.
                self.disconnect();
            } else if has_more_pages {
                // The loop takes the further pages from the connection itself.
                return;
            }
        }
    }

    /// The node has named the requests that it has been executing for long, by their ids. It has finished those
    /// that it named before.
    fn note_suspects(&mut self, ids: &[u8]) {
        let (ids, _) = ids.as_chunks();
        for request in &mut self.requests {
            request.run.is_suspect = ids.contains(&request.id.to_le_bytes());
        }
    }

    /// Ends the pauses, attempts and requests whose time is over.
    pub fn handle_timeout(&mut self, now: Time) {
        match self.state {
            DispatchState::Connecting { until } if until <= now => {
                self.connecting_failed(&Unopened::timed_out())
            }
            DispatchState::Pausing { until } if until <= now => {
                self.state = DispatchState::Searching
            }
            _ => {}
        }
        self.break_silence(now);
        if self.next_timeout.is_none_or(|timeout| now < timeout) {
            return;
        }
        // The loop below sets the timeout again, for the requests that remain.
        self.next_timeout = None;
        let last_reply_at = self.date_last_reply(now);
        let mut at = 0;
        // A request that ends leaves the queue, and one whose attempt times out is looked at again.
        while let Some(request) = self.requests.get(at) {
            let due = request.times_out_at(last_reply_at);
            if now < due {
                self.wake_by(due);
                at += 1;
            } else if request.is_in_flight() {
                self.time_out(at);
            } else {
                self.give_up(at);
            }
        }
    }

    /// Closes the connection. The outcome of the attempts in flight is unknown.
    pub fn disconnect(&mut self) {
        self.close(Broken::Lost(Lost::Cut));
    }

    /// Gives the connection away, after a request with many replies has got its first one and no other is
    /// in flight. The next search begins at another node, since it follows the loss of this one.
    pub fn take_connection(&mut self) -> Option<Connection<S>> {
        self.finder.lost();
        self.connection.take()
    }

    /// Drops a connection that is `broken`, and ends the attempts in flight with an unknown outcome.
    pub(super) fn close(&mut self, broken: Broken) {
        if self.connection.take().is_none() {
            return;
        }
        match self.state {
            DispatchState::Connecting { .. } => return self.connecting_failed(&broken.into()),
            DispatchState::Sending => self.state = DispatchState::Searching,
            DispatchState::Searching | DispatchState::Pausing { .. } => {}
        }
        self.end_attempts(&Lost::from(broken));
    }

    /// Ends the attempts in flight, whose connection is gone.
    fn end_attempts(&mut self, lost: &Lost) {
        let mut at = 0;
        // `at` stays after an attempt has ended: the request has left the queue, or is no longer in flight.
        while self.in_flight > 0 {
            if !self.requests[at].is_in_flight() {
                at += 1;
                continue;
            }
            let judged = self.requests[at].run.lost(&self.endpoint, lost);
            self.finder.lost();
            self.end_attempt(at, judged);
        }
    }

    /// Why no request has ended since the last report, or `None` if there is no request. The failure is
    /// a refusal only if none of them can have taken effect.
    pub(super) fn report(&mut self) -> Option<Failure> {
        let doubt = self.may_have_taken_effect().then_some(Doubt::TimedOut(self.options.timeout));
        Some(self.requests.front_mut()?.run.report(doubt))
    }

    /// Whether the node has accepted the connection, with the client's present token and certificate.
    fn is_usable(&self) -> bool {
        let Some(connection) = &self.connection else { return false };
        connection.is_accepted() && !connection.is_outdated()
    }

    /// Chooses the next step while nothing is in flight: sends on the open connection, dials another node,
    /// pauses, or gives all requests up.
    fn search(&mut self, now: Time) -> Option<Dial> {
        self.follow_others();
        // The request with the most time left sets the pace. After a long outage the oldest one is
        // always about to time out, and would allow no handshake to finish.
        let latest = self.requests.iter().max_by_key(|request| request.run.deadline)?;
        match latest.run.next(self.retry.take(), &mut self.finder, now) {
            Some(Next::Connect { endpoint, until }) => {
                let is_same = endpoint.address == self.endpoint.address;
                let is_open = is_same && self.is_usable();
                let fallback = self.fallback.take().filter(|_| is_same);
                self.endpoint = endpoint;
                if !is_open {
                    return Some(self.dial(fallback, until));
                }
                self.state = DispatchState::Sending;
                self.write_waiting(now);
            }
            Some(Next::Pause { until }) => self.state = DispatchState::Pausing { until },
            // Not even the latest request has time for another attempt.
            _ => {
                while !self.requests.is_empty() {
                    self.give_up(0);
                }
            }
        }
        None
    }

    /// Begins an attempt for each request that waits: adds it to the output of the connection.
    fn write_waiting(&mut self, now: Time) {
        while let Some(request) = self.requests.get_mut(self.in_flight) {
            // `None` means that the request's deadline has passed.
            let Some(attempt_timeout) = request.run.connected(now) else {
                self.give_up(self.in_flight);
                continue;
            };
            let connection = self.connection.as_mut().expect("the node has accepted it");
            if let Some(node) = connection.node.as_mut().filter(|_| request.run.ask.has_effect()) {
                // Before the first write, warn if the cluster isn't the expected one. Taking the name makes
                // that happen once for each connection.
                self.options.check_name(&take(&mut node.cluster_name));
            }
            request.run.write_request(&mut connection.channel, request.id, attempt_timeout);
            request.sent = Some(Sent { at: now, attempt_timeout });
            self.in_flight += 1;
            self.wake_by(now + attempt_timeout);
        }
    }

    /// Ends the attempt of the request at this position, because the node has been silent for too long.
    fn time_out(&mut self, at: usize) {
        let judged = self.requests[at].run.timed_out(&self.endpoint);
        self.is_stalled = true;
        self.finder.lost();
        self.end_attempt(at, judged);
    }

    /// Ends the attempt of the request at this position. As `judged` says, the request ends or waits for
    /// a retry.
    fn end_attempt(&mut self, at: usize, judged: Judged) {
        self.requests[at].sent = None;
        self.requests[at].partial_answer = Vec::new();
        self.in_flight -= 1;
        if self.is_stalled || matches!(judged, Judged::Retry(_)) {
            self.state = DispatchState::Searching;
        }
        if self.in_flight == 0 && self.is_stalled {
            self.is_stalled = false;
            self.connection = None;
        }
        match judged {
            Judged::End(result) => self.end_request(at, result),
            Judged::Retry(retry) if self.retry.is_none() => self.retry = Some(retry),
            // The first failed attempt decides where all requests go next.
            Judged::Retry(_) => {}
        }
    }

    /// Ends a request that isn't in flight, with the failure that its attempts add up to.
    fn give_up(&mut self, at: usize) {
        let result = self.requests[at].run.give_up();
        self.end_request(at, result);
    }

    /// Moves the request at this position from the queue to the outcomes.
    fn end_request(&mut self, at: usize, result: Result<ReplyBody, Failure>) {
        let request = self.requests.remove(at).expect("it was found there");
        self.bytes -= request.run.ask.bytes();
        let Request { tag, run, .. } = request;
        match (result, run.returns_with) {
            (Err(failure), Some(bond)) if is_left_out(&failure) => {
                self.left_out.push(LeftOut { tag, ask: run.ask, bond, failure });
            }
            (result, _) => self.ended.push_back((tag, result)),
        }
        if self.requests.is_empty() {
            self.state = DispatchState::Searching;
            self.retry = None;
            self.next_timeout = None;
            self.silence.end();
        }
    }

    /// Returns when the node last replied. A reply that has no time yet gets `now`.
    fn date_last_reply(&mut self, now: Time) -> Time {
        let time = match self.last_reply {
            LastReply::At(time) => time,
            LastReply::JustNow => now,
        };
        self.last_reply = LastReply::At(time);
        time
    }

    /// Makes sure that the timer fires at this time or earlier.
    fn wake_by(&mut self, time: Time) {
        self.next_timeout = Some(self.next_timeout.map_or(time, |timeout| timeout.min(time)));
    }
}
