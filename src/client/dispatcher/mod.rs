//! Multiplexes any number of requests over one connection that follows the leader. The dispatcher
//! opens no sockets, never blocks, and uses no clock or randomness. A [`LeaderProbe`] informs it of
//! new leaders.
//!
//! The blocking client, the async client and the gate each drive a [`Dispatcher`] from their own
//! event loop. An *attempt* is one transmission of a request to one node. Each request's
//! [`RequestTracker`] decides whether a reply completes the request or requires another attempt,
//! and the [`LeaderFinder`] chooses the node. All requests share one [`DispatchState`]:
//!
//! ```text
//! Backoff <---> Searching ---> Connecting ---> Sending
//!                ^  ^  |           |            ^  |
//!                |  '--|-- fails --'            |  |
//!                |     '-- already connected ---'  |
//!                '-- an attempt fails, or no request remains
//! ```

mod connecting;
mod detached;
mod in_flight;
mod members;
mod pending_request;
mod receiving;
mod sending;
mod stall;
mod stranded;
mod streams;
mod timeouts;
mod write_limit;

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

use raft_model::Time;
use raft_ops::config::Address;
use raft_wire::{Reply, ReplyBody};

pub(super) use self::detached::DetachedConnection;
use self::in_flight::InFlight;
use self::members::MemberTracker;
pub(super) use self::members::{MEMBERS_REFRESH_INTERVAL, MemberList};
pub(super) use self::pending_request::OrphanedWrite;
use self::pending_request::PendingRequest;
use self::stall::StallDetector;
pub use self::write_limit::WriteLimit;
use super::connection::{Connection, ConnectionError, ConnectionLostError};
use super::request::call::CallAction;
use super::request::tracker::{AttemptDecision, RequestTracker, RetryTarget};
use super::routing::leader_probe::{LeaderProbe, ThreadedLeaderProbe};
use super::routing::routes::Route;
use super::session::reopen::is_orphaned_write;
use super::{
    ClientAuth, ClientError, ClientRequest, Endpoint, HandshakeOptions, LeaderFinder, Options,
    UnknownOutcomeReason,
};

/// Executes requests over sockets of type `S`. Each request has a tag of type `T`, which is
/// returned with its outcome.
///
/// The event loop calls [`send`](Self::send), and opens a socket if that call requests one. It then
/// waits on the socket until [`next_deadline`](Self::next_deadline), calls [`read`](Self::read) or
/// [`handle_timeout`](Self::handle_timeout), and [takes the outcomes](Self::take_completed).
///
/// Requests are sent as they are submitted, until an attempt fails. The dispatcher then stops
/// sending until the node has replied to the other in-flight requests, whose outcomes would be
/// unknown if it disconnected immediately. After that it backs off or switches nodes, and sends all
/// remaining requests in order.
#[derive(Debug)]
pub struct Dispatcher<S, T> {
    pub(super) options: Options,
    /// The expected cluster and the credentials, which are sent in each handshake.
    pub(super) handshake: HandshakeOptions,
    /// Remembers the leader, and chooses the node to try next.
    pub(super) finder: LeaderFinder,
    /// The node that is connected or being dialed.
    endpoint: Endpoint,
    /// The route by which `endpoint` was dialed: its host name or its observed IP address.
    route: Route,
    /// The alternative route to `endpoint`, set after `route` has failed. The next node selection
    /// consumes it.
    fallback_route: Option<Route>,
    /// `Some` from [`Dispatcher::on_dialed`] on, so the handshake may still be in progress.
    pub(super) connection: Option<Connection<S>>,
    /// The number of dials so far, which identifies the connection.
    dial_count: u64,
    /// Whether a request has timed out on the connection, which is then closed once nothing is in
    /// flight. The node may have stopped reading, and further requests would pile up.
    is_draining: bool,
    state: DispatchState,
    /// The target suggested by the first failed attempt since the last node selection. The next
    /// selection consumes it.
    retry_target: Option<RetryTarget>,
    /// The pending requests, in ascending id order.
    requests: VecDeque<PendingRequest<T>>,
    pub(super) in_flight: InFlight,
    /// The id of the latest request that isn't a write.
    last_read_id: u64,
    /// The id of the latest request that has been held back.
    last_held_back_id: u64,
    /// The total length of the commands and queries in `requests`.
    pub(super) pending_bytes: usize,
    /// The id of the latest request. Ids start at 1.
    pub(super) last_request_id: u64,
    last_reply: LastReplyTime,
    /// A lower bound on the next request timeout. It may be too early, which saves a scan of the
    /// queue after each reply.
    next_timeout: Option<Time>,
    /// Pings an unresponsive node and probes for a new leader.
    stall_detector: StallDetector,
    /// The outcomes that the event loop hasn't taken yet, each with its request's tag.
    pub(super) completed: VecDeque<(T, Result<ReplyBody, ClientError>)>,
    /// A connection on which the rest of a completed request's large response arrives. The event
    /// loop takes it together with that request's outcome.
    pub(super) detached_connection: Option<Box<DetachedConnection<S>>>,
    /// Writes that were rejected because their session ended, and that the pipeline may resend in a
    /// new session.
    pub(super) orphaned_writes: Vec<OrphanedWrite<T>>,
    /// The replies that belong to no pending request. `Some` once a stream has been opened.
    stream_replies: Option<Vec<Reply>>,
    /// `Some` if the client follows membership changes.
    members: Option<MemberTracker>,
    /// Whether the event loop can drive a second dispatcher, which it takes from `stranded`.
    pub(super) can_strand_writes: bool,
    pub(super) stranded: Option<Box<Dispatcher<S, T>>>,
}

/// Determines what happens to requests that are waiting to be sent.
#[derive(Clone, Copy, Debug)]
enum DispatchState {
    /// A node must be selected for the next request, as soon as nothing is in flight.
    Searching,
    /// No node can serve the requests now, so the next selection is delayed.
    Backoff { until: Time },
    /// A dial or handshake is in progress. At `until`, the node is considered unreachable.
    Connecting { until: Time },
    /// The node has accepted the connection, and each request is sent immediately.
    Sending,
}

/// When the node last replied to a request in flight, or to a ping.
#[derive(Clone, Copy, Debug)]
enum LastReplyTime {
    At(Time),
    /// [`Dispatcher::read`] has no time parameter, so a later call fills in the timestamp.
    JustNow,
}

/// Instructs the event loop to open a socket and pass it to [`Dispatcher::on_dialed`].
#[derive(Debug)]
pub struct DialRequest {
    /// The address to connect to.
    pub address: Address,
    /// When to give up.
    pub deadline: Time,
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Creates a disconnected dispatcher. `seed` is passed to its [`LeaderFinder`]. Background
    /// threads probe for a new leader, unless `options.fixed` is set.
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn new(options: Options, handshake: HandshakeOptions, seed: u64) -> Dispatcher<S, T> {
        let probe: Option<Arc<dyn LeaderProbe>> = if options.fixed {
            None
        } else {
            Some(ThreadedLeaderProbe::shared(&options.endpoints, &handshake))
        };
        Dispatcher::with_probe(options, handshake, seed, probe)
    }

    /// Like [`Dispatcher::new`], but uses `probe` instead of background threads.
    #[must_use]
    pub fn with_probe(
        options: Options,
        handshake: HandshakeOptions,
        seed: u64,
        probe: Option<Arc<dyn LeaderProbe>>,
    ) -> Dispatcher<S, T> {
        Dispatcher {
            finder: LeaderFinder::new(options.endpoints.clone(), options.fixed, seed),
            endpoint: options.endpoints[0].clone(),
            route: Route::direct(&options.endpoints[0]),
            fallback_route: None,
            stall_detector: StallDetector::new(probe),
            options,
            handshake,
            connection: None,
            dial_count: 0,
            is_draining: false,
            state: DispatchState::Searching,
            retry_target: None,
            requests: VecDeque::new(),
            in_flight: InFlight::default(),
            last_read_id: 0,
            last_held_back_id: 0,
            pending_bytes: 0,
            last_request_id: 0,
            last_reply: LastReplyTime::At(Time::ZERO),
            next_timeout: None,
            completed: VecDeque::new(),
            detached_connection: None,
            orphaned_writes: Vec::new(),
            stream_replies: None,
            members: None,
            can_strand_writes: false,
            stranded: None,
        }
    }

    /// The credentials that the dispatcher connects with.
    pub const fn auth(&self) -> &ClientAuth {
        self.handshake.auth()
    }

    /// Closes the connection, and uses `auth` for all future connections.
    pub fn set_auth(&mut self, auth: &ClientAuth) {
        self.disconnect();
        self.handshake = self.handshake.clone().with_auth(auth);
        self.stall_detector.reset_for(&self.handshake);
    }

    /// The most recently contacted node.
    #[doc(hidden)]
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Makes `endpoint` the first choice, as if it had just responded.
    #[doc(hidden)]
    pub fn prefer_endpoint(&mut self, endpoint: &Endpoint) {
        self.finder.on_success(endpoint);
    }

    /// Adds a request that completes by `now + timeout`.
    pub fn submit(&mut self, request: ClientRequest, tag: T, now: Time, timeout: Duration) {
        self.enqueue(RequestTracker::new(request, &self.options, now + timeout, timeout), tag);
    }

    /// Queues a request. The next [`Dispatcher::send`] sends it.
    pub(super) fn enqueue(&mut self, tracker: RequestTracker, tag: T) {
        self.last_request_id += 1;
        if !tracker.request.is_write() {
            self.last_read_id = self.last_request_id;
        }
        self.pending_bytes += tracker.request.payload_len();
        self.schedule_timeout(tracker.deadline);
        self.requests.push_back(PendingRequest {
            id: self.last_request_id,
            tracker,
            attempt: None,
            partial_response: Vec::new(),
            tag,
        });
    }

    /// The tags of the pending requests, oldest first.
    pub(super) fn pending_tags(&self) -> impl ExactSizeIterator<Item = &T> {
        self.requests.iter().map(|request| &request.tag)
    }

    /// Drops the cancelled requests that [`Dispatcher::send`] would send now. A search for a node
    /// isn't interrupted, because callers with short timeouts would otherwise never get a
    /// connection.
    pub(super) fn cancel_unsent(&mut self, is_cancelled: impl Fn(&T) -> bool) {
        if matches!(self.state, DispatchState::Backoff { .. } | DispatchState::Connecting { .. }) {
            return;
        }
        // The loop runs backwards, because `give_up` removes the request from the queue.
        for index in (self.in_flight.count..self.requests.len()).rev() {
            if !self.requests[index].is_in_flight() && is_cancelled(&self.requests[index].tag) {
                self.give_up(index);
            }
        }
    }

    pub(super) const fn is_connecting(&self) -> bool {
        matches!(self.state, DispatchState::Connecting { .. })
    }

    /// Whether the dispatcher is waiting to retry, because no node can serve its requests.
    #[doc(hidden)]
    pub const fn is_backing_off(&self) -> bool {
        matches!(self.state, DispatchState::Backoff { .. })
    }

    /// Whether any pending request may have taken effect.
    #[doc(hidden)]
    pub fn may_have_taken_effect(&self) -> bool {
        self.requests
            .iter()
            .any(|request| request.is_in_flight() || request.tracker.unknown_reason.is_some())
    }

    /// Replaces the only pending request, which must be [known](Self::may_have_taken_effect) to
    /// have had no effect.
    #[doc(hidden)]
    pub fn replace_request(&mut self, request: ClientRequest) {
        assert!(
            self.requests.len() == 1 && !self.may_have_taken_effect(),
            "only a sole request that has had no effect can be replaced"
        );
        self.pending_bytes = request.payload_len();
        self.requests[0].tracker.request = request;
    }

    /// The total size of the partially received responses.
    #[doc(hidden)]
    pub fn partial_bytes(&self) -> usize {
        self.requests.iter().map(|request| request.partial_response.len()).sum()
    }

    /// Takes the next outcome.
    pub fn take_completed(&mut self) -> Option<(T, Result<ReplyBody, ClientError>)> {
        self.completed.pop_front()
    }

    /// Whether progress depends entirely on the socket or the timer.
    pub(super) fn is_waiting(&self) -> bool {
        self.in_flight.count > 0
            || matches!(
                self.state,
                DispatchState::Backoff { .. } | DispatchState::Connecting { .. }
            )
    }

    /// Sends as many queued requests as the non-blocking socket accepts. Returns a dial request for
    /// the event loop if a new connection is needed.
    pub fn send(&mut self, now: Time) -> Option<DialRequest> {
        loop {
            let dial = self.advance(now);
            match self.connection.as_mut().map(Connection::write) {
                // The next iteration selects another node for the requests that can be retried.
                Some(Err(error)) => self.close(error.into()),
                _ => return dial,
            }
        }
    }

    /// Like [`Dispatcher::send`], but leaves the requests in the connection's output buffer.
    pub(super) fn advance(&mut self, now: Time) -> Option<DialRequest> {
        self.timestamp_last_reply(now);
        if !self.requests.is_empty() {
            self.stall_detector.start(now);
        }
        // Loop while there are unsent requests.
        while self.in_flight.count < self.requests.len() {
            match self.state {
                DispatchState::Sending if self.is_connection_usable() => {
                    self.write_queued(now);
                    break;
                }
                DispatchState::Sending => self.state = DispatchState::Searching,
                DispatchState::Searching if self.in_flight.count == 0 => {
                    return self.select_node(now);
                }
                // The backoff, the handshake or the in-flight attempts must finish first.
                _ => break,
            }
        }
        None
    }

    /// Closes the connection. The outcome of the attempts in flight is unknown.
    pub fn disconnect(&mut self) {
        self.close(ConnectionError::Lost(ConnectionLostError::Cut));
    }

    /// Drops all requests and outcomes. Closes the connection if any request is pending.
    pub(super) fn abandon_requests(&mut self) {
        if !self.requests.is_empty() {
            self.disconnect();
        }
        while !self.requests.is_empty() {
            self.give_up(0);
        }
        self.completed.clear();
    }

    /// Takes the connection, after a streaming request has received its first reply and nothing
    /// else is in flight. The next search starts at another node, because it only happens once this
    /// connection is lost.
    pub fn take_connection(&mut self) -> Option<Connection<S>> {
        self.finder.on_failure();
        self.connection.take()
    }

    /// Drops a failed connection. The in-flight attempts get an unknown outcome.
    pub(super) fn close(&mut self, error: ConnectionError) {
        if self.connection.take().is_none() {
            return;
        }
        match self.state {
            DispatchState::Connecting { .. } => return self.on_connect_failed(&error.into()),
            DispatchState::Sending => self.state = DispatchState::Searching,
            DispatchState::Searching | DispatchState::Backoff { .. } => {}
        }
        self.fail_in_flight(&ConnectionLostError::from(error));
    }

    /// Fails all in-flight attempts after their connection was lost.
    fn fail_in_flight(&mut self, error: &ConnectionLostError) {
        let mut index = 0;
        // `index` doesn't advance after a finished attempt: the request has left the queue, or is
        // no longer in flight.
        while self.in_flight.count > 0 {
            if !self.requests[index].is_in_flight() {
                index += 1;
                continue;
            }
            let decision = self.requests[index].tracker.on_connection_lost(&self.endpoint, error);
            self.finder.on_failure();
            self.finish_attempt(index, decision);
        }
    }

    /// Returns an error that explains why no request has completed since the last call, or `None`
    /// if no request is pending. The error is a rejection only if no pending request can have taken
    /// effect.
    pub(super) fn take_stall_error(&mut self) -> Option<ClientError> {
        let unknown_reason = self
            .may_have_taken_effect()
            .then_some(UnknownOutcomeReason::TimedOut(self.options.timeout));
        Some(self.requests.front_mut()?.tracker.take_error(unknown_reason))
    }

    /// Whether the node has accepted the connection with the client's current token and
    /// certificate.
    fn is_connection_usable(&self) -> bool {
        let Some(connection) = &self.connection else { return false };
        connection.is_accepted() && !connection.is_outdated()
    }

    /// Chooses the next step while nothing is in flight: send on the open connection, dial another
    /// node, back off, or fail all requests.
    fn select_node(&mut self, now: Time) -> Option<DialRequest> {
        if self.connection.is_none() {
            self.adopt_members();
        }
        self.adopt_known_leader();
        // Use the request with the latest deadline. After a long outage the oldest request is
        // always about to time out, and would never leave enough time for a handshake.
        let latest_request =
            self.requests.iter().max_by_key(|request| request.tracker.send_deadline())?;
        match latest_request.tracker.next_action(self.retry_target.take(), &mut self.finder, now) {
            Some(CallAction::Connect { endpoint, until }) => {
                let is_same_node = endpoint.address == self.endpoint.address;
                let can_reuse_connection = is_same_node && self.is_connection_usable();
                let fallback = self.fallback_route.take().filter(|_| is_same_node);
                self.endpoint = endpoint;
                if !can_reuse_connection {
                    return Some(self.start_dial(fallback, until));
                }
                self.state = DispatchState::Sending;
                self.write_queued(now);
            }
            Some(CallAction::Pause { until }) => self.state = DispatchState::Backoff { until },
            // Not even the latest request has time for another attempt.
            _ => {
                while !self.requests.is_empty() {
                    self.give_up(0);
                }
            }
        }
        None
    }

    /// Finishes the attempt of the request at `index`. Depending on `decision`, the request
    /// completes or waits for a retry.
    fn finish_attempt(&mut self, index: usize, decision: AttemptDecision) {
        self.requests[index].attempt = None;
        self.requests[index].partial_response = Vec::new();
        self.in_flight.remove(&self.requests[index].tracker.request);
        if self.is_draining || matches!(decision, AttemptDecision::Retry(_)) {
            self.state = DispatchState::Searching;
        }
        if self.in_flight.count == 0 && self.is_draining {
            self.is_draining = false;
            self.connection = None;
        }
        match decision {
            AttemptDecision::Complete(result) => self.complete_request(index, result),
            AttemptDecision::Retry(retry) if self.retry_target.is_none() => {
                self.retry_target = Some(retry)
            }
            // The first failed attempt decides where all requests go next.
            AttemptDecision::Retry(_) => {}
        }
    }

    /// Fails a request that isn't in flight, with an error that summarizes its attempts.
    fn give_up(&mut self, index: usize) {
        let result = self.requests[index].tracker.give_up();
        self.complete_request(index, result);
    }

    /// Removes the request at `index` from the queue and records its outcome.
    fn complete_request(&mut self, index: usize, result: Result<ReplyBody, ClientError>) {
        let request = self.requests.remove(index).expect("the index is in bounds");
        self.pending_bytes -= request.tracker.request.payload_len();
        let PendingRequest { tag, tracker, .. } = request;
        match (result, tracker.session_dependency) {
            (Err(error), Some(dependency)) if is_orphaned_write(&error) => {
                self.orphaned_writes.push(OrphanedWrite {
                    tag,
                    request: tracker.request,
                    dependency,
                    error,
                });
            }
            (result, _) => self.completed.push_back((tag, result)),
        }
        self.reset_if_idle();
    }

    fn reset_if_idle(&mut self) {
        if self.requests.is_empty() {
            self.state = DispatchState::Searching;
            self.in_flight.write_limit = WriteLimit::default();
            self.retry_target = None;
            self.next_timeout = None;
            self.stall_detector.clear();
        }
    }
}
