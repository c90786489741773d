//! The client's core: any number of requests over one connection that follows the leader. It opens no
//! socket, never waits, and has neither clock nor randomness. A [`Lookout`] tells it of new leaders.

mod silence;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::mem::take;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use self::silence::{PING, Silence};
use super::call::Next;
use super::connection::{Broken, Connection, Lost, ReplyReader, Unopened};
use super::lookout::{Lookout, ThreadLookout};
use super::run::{Judged, Retry, Run};
use super::{Access, Ask, Doubt, Endpoint, Failure, Finder, Greeting, Options};
use crate::config::Address;
use crate::model::Time;
use crate::wire::{Reply, ReplyBody};

/// Carries out requests over sockets of type `S`. Each request has a tag of type `T`, which comes back
/// with its outcome.
///
/// A loop calls [`send`](Self::send), and opens the socket that this may ask for. Then it waits for the
/// socket until the [`timer`](Self::timer), calls [`read`](Self::read) or
/// [`time_passed`](Self::time_passed), and [takes the outcomes](Self::take_ended).
///
/// Requests are sent as they come, until an attempt fails. Then the dispatcher sends nothing until the
/// node has answered the others, whose outcomes would be unknown if it left at once. After that it
/// pauses or changes the node, and sends all remaining requests in their order.
#[derive(Debug)]
pub struct Dispatcher<S, T> {
    pub(super) options: Options,
    pub(super) greeting: Greeting,
    pub(super) finder: Finder,
    /// The node of the connection, or the one that is being dialed.
    endpoint: Endpoint,
    pub(super) connection: Option<Connection<S>>,
    /// A request has timed out on the connection, which is closed once it owes no more replies. The
    /// node may have stopped reading, and requests would pile up.
    is_stalled: bool,
    stage: Stage,
    /// What the first failed attempt since the last search suggests.
    retry: Option<Retry>,
    /// The requests that haven't ended, by rising id.
    requests: VecDeque<Request<T>>,
    /// How many of them await a reply. While the stage is `Sending`, these are the first ones.
    pub(super) in_flight: usize,
    /// The length of their commands and queries.
    pub(super) bytes: usize,
    pub(super) last_id: u64,
    /// When a reply was last seen. `None`: just now, and the next call that is told the time sets it.
    heard: Option<Time>,
    /// No request times out before this. It may be too early, which saves a search after each reply.
    timer: Option<Time>,
    silence: Silence,
    pub(super) ended: VecDeque<(T, Result<ReplyBody, Failure>)>,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The next request needs a search for a node, once none is in flight.
    Searching,
    Pausing {
        until: Time,
    },
    Connecting {
        until: Time,
    },
    Sending,
}

#[derive(Debug)]
struct Request<T> {
    /// Its number on the wire. It is never sent twice on a connection without a reply in between.
    id: u64,
    run: Run,
    /// `None` unless it awaits a reply.
    sent: Option<Sent>,
    /// The beginning of an executed batch's answer, as far as this attempt has got it.
    parts: Vec<u8>,
    tag: T,
}

/// An attempt that awaits its reply.
#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Time,
    /// How long the node may be silent.
    patience: Duration,
}

impl<T> Request<T> {
    const fn is_in_flight(&self) -> bool {
        self.sent.is_some()
    }

    /// When its attempt times out, or the request itself if it has none. The node last replied at `heard`.
    fn due(&self, heard: Time) -> Time {
        let Some(sent) = self.sent else { return self.run.deadline };
        // A node that answers other requests isn't silent.
        let silent_since = sent.at.max(heard);
        (silent_since + sent.patience).min(self.run.last_moment())
    }

    /// Joins the parts of an executed batch's answer. `None` while more are to come.
    fn complete(&mut self, mut body: ReplyBody) -> Option<ReplyBody> {
        match &mut body {
            ReplyBody::Part { answer, .. } if self.run.ask.is_executed() => {
                self.parts.extend_from_slice(answer);
                return None;
            }
            ReplyBody::Done { answer, .. } | ReplyBody::Answer { answer, .. }
                if !self.parts.is_empty() =>
            {
                self.parts.extend_from_slice(answer);
                *answer = take(&mut self.parts).into();
            }
            _ => {}
        }
        Some(body)
    }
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
    /// The seed is that of a [`Finder`]. Threads look out for a new leader, unless the nodes are fixed.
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
            silence: Silence::new(lookout),
            options,
            greeting,
            connection: None,
            is_stalled: false,
            stage: Stage::Searching,
            retry: None,
            requests: VecDeque::new(),
            in_flight: 0,
            bytes: 0,
            last_id: 0,
            heard: Some(Time::ZERO),
            timer: None,
            ended: VecDeque::new(),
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

    pub(super) fn start(&mut self, run: Run, tag: T) {
        self.last_id += 1;
        self.bytes += run.ask.bytes();
        self.wake_by(run.deadline);
        self.requests.push_back(Request {
            id: self.last_id,
            run,
            sent: None,
            parts: Vec::new(),
            tag,
        });
    }

    /// The tags of the requests that haven't ended, the oldest first.
    pub(super) fn pending(&self) -> impl ExactSizeIterator<Item = &T> {
        self.requests.iter().map(|request| &request.tag)
    }

    /// Ends the unwanted requests that [`Dispatcher::send`] would send now. The search for a node goes
    /// on, or callers with little patience would never get a connection.
    #[cfg(feature = "tokio")]
    pub(super) fn abandon(&mut self, is_unwanted: impl Fn(&T) -> bool) {
        if matches!(self.stage, Stage::Pausing { .. } | Stage::Connecting { .. }) {
            return;
        }
        for at in (self.in_flight..self.requests.len()).rev() {
            if !self.requests[at].is_in_flight() && is_unwanted(&self.requests[at].tag) {
                self.give_up(at);
            }
        }
    }

    pub(super) const fn is_connecting(&self) -> bool {
        matches!(self.stage, Stage::Connecting { .. })
    }

    /// Whether a request that hasn't ended may have taken effect.
    #[doc(hidden)]
    pub fn has_doubt(&self) -> bool {
        self.requests.iter().any(|request| request.is_in_flight() || request.run.doubt.is_some())
    }

    /// Sends this in place of the only request, which has [certainly](Self::has_doubt) had no effect.
    #[doc(hidden)]
    pub fn replace(&mut self, ask: Ask) {
        assert!(self.requests.len() == 1 && !self.has_doubt(), "it can still be taken back");
        self.bytes = ask.bytes();
        self.requests[0].run.ask = ask;
    }

    /// The memory of the answers that have arrived in part.
    #[doc(hidden)]
    pub fn partial_bytes(&self) -> usize {
        self.requests.iter().map(|request| request.parts.len()).sum()
    }

    /// Takes the next outcome.
    pub fn take_ended(&mut self) -> Option<(T, Result<ReplyBody, Failure>)> {
        self.ended.pop_front()
    }

    /// When to call [`Dispatcher::time_passed`].
    pub fn timer(&self) -> Option<Time> {
        let stage = match self.stage {
            Stage::Pausing { until } | Stage::Connecting { until } => Some(until),
            Stage::Searching | Stage::Sending => None,
        };
        [stage, self.timer, self.silence.timer()].into_iter().flatten().min()
    }

    /// Whether only the socket or the timer can bring progress.
    pub(super) fn is_waiting(&self) -> bool {
        self.in_flight > 0 || matches!(self.stage, Stage::Pausing { .. } | Stage::Connecting { .. })
    }

    /// Sends what is due, as far as a non-blocking socket takes it.
    pub fn send(&mut self, now: Time) -> Option<Dial> {
        loop {
            let dial = self.advance(now);
            match self.connection.as_mut().map(Connection::write) {
                Some(Err(error)) => self.close(error.into()),
                _ => return dial,
            }
        }
    }

    /// Like [`Dispatcher::send`], but leaves the requests in the output of the connection.
    pub(super) fn advance(&mut self, now: Time) -> Option<Dial> {
        self.heard.get_or_insert(now);
        if !self.requests.is_empty() {
            self.silence.begin(now);
        }
        while self.in_flight < self.requests.len() {
            match self.stage {
                Stage::Sending if self.is_usable() => self.gather(now),
                Stage::Sending => self.stage = Stage::Searching,
                Stage::Searching if self.in_flight == 0 => return self.search(now),
                _ => break,
            }
        }
        None
    }

    /// Takes the socket of the last [`Dial`], and the address that it is connected to.
    pub fn dialed(&mut self, socket: io::Result<(S, IpAddr)>) {
        if !self.is_connecting() {
            return;
        }
        self.silence.is_pinged = false;
        let begun = socket.map_err(Unopened::Unreachable).and_then(|(socket, address)| {
            Ok(Connection::begin(&self.greeting, self.endpoint.node, socket, address)?)
        });
        match begun {
            Ok(connection) => self.connection = Some(connection),
            Err(unopened) => self.unopened(&unopened),
        }
    }

    /// Reads until the socket would block, and processes the replies.
    pub fn read(&mut self) {
        let mut reader = ReplyReader::until_blocked();
        while let Some(connection) = &mut self.connection {
            let reply = reader.read(connection);
            if connection.is_accepted() && self.is_connecting() {
                self.stage = Stage::Sending;
            }
            let Reply { id, body } = match reply {
                Ok(Some(reply)) => reply,
                Ok(None) => return,
                Err(broken) => return self.close(broken),
            };
            if id == PING {
                self.heard = None;
                self.silence.ponged();
                continue;
            }
            // Without an attempt that awaits it, the reply has come too late.
            let found = self.requests.binary_search_by_key(&id, |request| request.id).ok();
            let Some(at) = found.filter(|at| self.requests[*at].is_in_flight()) else { continue };
            self.heard = None;
            if !matches!(body, ReplyBody::Refused { .. } | ReplyBody::Unknown { .. }) {
                self.silence.end();
            }
            let Some(body) = self.requests[at].complete(body) else { continue };
            let has_more_pages = matches!(body, ReplyBody::Part { .. });
            let judged = self.requests[at].run.replied(&mut self.finder, &self.endpoint, body);
            let is_unreadable =
                matches!(&judged, Judged::End(Err(failure)) if failure.is_unreadable());
            self.end_attempt(at, judged);
            if is_unreadable {
                self.disconnect();
            } else if has_more_pages {
                // The loop takes the further pages from the connection itself.
                return;
            }
        }
    }

    /// Ends the pauses, attempts and requests whose time is over.
    pub fn time_passed(&mut self, now: Time) {
        match self.stage {
            Stage::Connecting { until } if until <= now => self.unopened(&Unopened::timed_out()),
            Stage::Pausing { until } if until <= now => self.stage = Stage::Searching,
            _ => {}
        }
        self.break_silence(now);
        if self.timer.is_none_or(|timer| now < timer) {
            return;
        }
        // The requests that remain set it again.
        self.timer = None;
        let heard = *self.heard.get_or_insert(now);
        let mut at = 0;
        // A request that ends leaves the queue, and one whose attempt times out is looked at again.
        while let Some(request) = self.requests.get(at) {
            let due = request.due(heard);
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

    pub(super) fn close(&mut self, broken: Broken) {
        if self.connection.take().is_none() {
            return;
        }
        match self.stage {
            Stage::Connecting { .. } => return self.unopened(&broken.into()),
            Stage::Sending => self.stage = Stage::Searching,
            Stage::Searching | Stage::Pausing { .. } => {}
        }
        let lost = Lost::from(broken);
        let mut at = 0;
        while self.in_flight > 0 {
            if !self.requests[at].is_in_flight() {
                at += 1;
                continue;
            }
            let judged = self.requests[at].run.lost(&self.endpoint, &lost);
            self.finder.lost();
            self.end_attempt(at, judged);
        }
    }

    /// Why no request has ended since the last report, or `None` if there is no request. The failure is
    /// a refusal only if none of them can have taken effect.
    pub(super) fn report(&mut self) -> Option<Failure> {
        let doubt = self.has_doubt().then_some(Doubt::TimedOut(self.options.timeout));
        Some(self.requests.front_mut()?.run.report(doubt))
    }

    /// Whether the node has accepted the connection, with the client's present token and certificate.
    fn is_usable(&self) -> bool {
        let Some(connection) = &self.connection else { return false };
        connection.is_accepted() && !connection.is_outdated()
    }

    /// Goes to the next node, or pauses.
    fn search(&mut self, now: Time) -> Option<Dial> {
        self.follow_others();
        // The request with the most time left sets the pace. After a long outage the oldest one is
        // always about to time out, and would allow no handshake to finish.
        let latest = self.requests.iter().max_by_key(|request| request.run.deadline)?;
        match latest.run.next(self.retry.take(), &mut self.finder, now) {
            Some(Next::Connect { endpoint, until }) => {
                let is_open = endpoint.address == self.endpoint.address && self.is_usable();
                self.endpoint = endpoint;
                if !is_open {
                    self.connection = None;
                    self.stage = Stage::Connecting { until };
                    return Some(Dial { address: self.endpoint.address.clone(), until });
                }
                self.stage = Stage::Sending;
                self.gather(now);
            }
            Some(Next::Pause { until }) => self.stage = Stage::Pausing { until },
            // Not even the latest request has time for another attempt.
            _ => {
                while !self.requests.is_empty() {
                    self.give_up(0);
                }
            }
        }
        None
    }

    fn unopened(&mut self, unopened: &Unopened) {
        self.connection = None;
        self.stage = Stage::Searching;
        for request in &mut self.requests {
            request.run.unopened(&self.endpoint, unopened);
        }
    }

    /// Adds the requests that wait to the output of the connection.
    fn gather(&mut self, now: Time) {
        while let Some(request) = self.requests.get_mut(self.in_flight) {
            let Some(patience) = request.run.connected(now) else {
                self.give_up(self.in_flight);
                continue;
            };
            let connection = self.connection.as_mut().expect("the node has accepted it");
            if let Some(node) = connection.node.as_mut().filter(|_| request.run.ask.has_effect()) {
                // The name is checked once for each connection.
                self.options.check_name(&take(&mut node.cluster_name));
            }
            request.run.gather(&mut connection.channel, request.id, patience);
            request.sent = Some(Sent { at: now, patience });
            self.in_flight += 1;
            self.wake_by(now + patience);
        }
    }

    fn time_out(&mut self, at: usize) {
        let judged = self.requests[at].run.timed_out(&self.endpoint);
        self.is_stalled = true;
        self.finder.lost();
        self.end_attempt(at, judged);
    }

    fn end_attempt(&mut self, at: usize, judged: Judged) {
        self.requests[at].sent = None;
        self.requests[at].parts = Vec::new();
        self.in_flight -= 1;
        if self.is_stalled || matches!(judged, Judged::Retry(_)) {
            self.stage = Stage::Searching;
        }
        if self.in_flight == 0 && self.is_stalled {
            self.is_stalled = false;
            self.connection = None;
        }
        match judged {
            Judged::End(result) => self.end(at, result),
            Judged::Retry(retry) if self.retry.is_none() => self.retry = Some(retry),
            // The first failed attempt decides where all requests go next.
            Judged::Retry(_) => {}
        }
    }

    fn give_up(&mut self, at: usize) {
        let result = self.requests[at].run.give_up();
        self.end(at, result);
    }

    fn end(&mut self, at: usize, result: Result<ReplyBody, Failure>) {
        let request = self.requests.remove(at).expect("it was found there");
        self.bytes -= request.run.ask.bytes();
        self.ended.push_back((request.tag, result));
        if self.requests.is_empty() {
            self.stage = Stage::Searching;
            self.retry = None;
            self.timer = None;
            self.silence.end();
        }
    }

    fn wake_by(&mut self, time: Time) {
        self.timer = Some(self.timer.map_or(time, |timer| timer.min(time)));
    }
}
