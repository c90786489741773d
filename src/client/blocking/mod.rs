//! The blocking client: one request at a time, each with a deadline.
//!
//! The `Dispatcher` selects nodes and retries. This file drives it with blocking I/O: `execute`
//! calls `run_to_completion`, which alternates between `send` and `wait` until the request has an
//! outcome.

mod connect;
pub(super) mod custom_machine;
pub(super) mod data_age;
pub(super) mod download;
#[cfg(feature = "history")]
pub(super) mod history;
pub(super) mod inspection;
mod keeper_threads;
pub(super) mod keys;
pub(super) mod lock;
mod member_thread;
mod membership;
pub(super) mod pages;
mod permissions;
pub(super) mod pipeline;
pub(super) mod sessions;
mod socket;
pub(super) mod survey;
pub(super) mod watch;

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::{ByteReader, Configuration, DecodeError, Index, NodeId, SnapshotId, Term, Time};
use raft_ops::config::Address;
use raft_state::kv::{Query, Response};
use raft_wire::{
    AdminRequest, EventPage, LogPage, LogRequest, ObservedAddress, ReplyBody, RetainedSnapshot,
    StatusReply,
};

use self::connect::ManagedSession;
use self::member_thread::ClientGroup;
use self::socket::DeadlineSocket;
use super::clock::Clock;
use super::connection::{Connection, ConnectionError};
use super::dispatcher::Dispatcher;
use super::options::SLOW_CALL_THRESHOLD;
use super::request::ClientRequest;
use super::request::arguments::check_query;
use super::request::outcome::{UNEXPECTED_RESPONSE, response_decoder};
use super::request::tracker::RequestTracker;
use super::session::Sequencer;
use super::session::reopen::{ReopenState, SessionDependency, is_orphaned_write};
use super::{
    AttemptResult, ClientError, ClientSetup, ConnectionLostError, Options, ReadResponse,
    RejectionReason, WriteResponse,
};

/// A connection that has been idle for this long is checked before it is reused.
const IDLE_CHECK_THRESHOLD: Duration = Duration::from_millis(100);

/// How often the client checks for a new leader while a dial is in progress.
const DIAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A blocking cluster client that sends one request at a time.
///
/// The client finds the leader and follows leader changes. Every call returns within
/// [`Options::timeout`] with one of three outcomes: success, rejected (known to have had no
/// effect), or unknown. Until then the client retries whatever is safe to retry: reads, writes in a
/// session, and any request whose earlier attempts are known to have had no effect. After one
/// second without a response, it logs the nodes that it is trying (`log` crate, info level).
///
/// Once a call has had no response for 100 ms, background threads query the other endpoints for the
/// current leader. This lets the client leave an unresponsive leader without waiting for the
/// timeout.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use raft_node::client::{Client, ClientError};
///
/// let nodes = "10.0.0.1:3111,10.0.0.2:3111,10.0.0.3:3111";
/// # let nodes = lone_node::start().0.to_string();
/// let mut client = Client::connect(nodes)?;
/// match client.put(b"user:1", b"ann") {
///     Ok(response) => println!("version {}, entry {}", response.answer, response.id),
///     Err(ClientError::Refused(error)) => println!("nothing was changed: {error}"),
///     Err(ClientError::Unknown(error)) => println!("{error}"),
/// }
/// let values = client.get(&[b"user:1"])?.answer;
/// assert_eq!(values[0].as_ref().expect("the key exists").value, b"ann");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Client {
    /// Tags each request with a `u64`. Only pipelines use the tags, for the sequence numbers of
    /// their writes.
    pub(super) dispatcher: Dispatcher<DeadlineSocket, u64>,
    pub(super) sequencer: Sequencer,
    /// Decides whether an expired session may be replaced automatically.
    pub(super) reopen_state: ReopenState,
    /// `Some` for a client made by [`Client::connect`].
    pub(super) managed_session: Option<ManagedSession>,
    /// `Some` once such a client is bound to its cluster, unless its endpoints are fixed.
    group: Option<Arc<ClientGroup>>,
    /// When the last request succeeded, if it did. After a rejection, the node may close the
    /// connection.
    last_success_at: Option<Time>,
    /// The common deadline of several requests that make up one call.
    shared_deadline: Option<Time>,
    pub(super) clock: Clock,
}

impl Client {
    /// Creates a client without a session, which connects when it sends its first request. Its
    /// writes aren't retried after a lost response, so most programs want [`Client::connect`].
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn new(options: Options) -> Client {
        Client::from_setup(options.into())
    }

    /// Like [`Client::new`], with a [`ClientAuth`](super::ClientAuth).
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn from_setup(setup: ClientSetup) -> Client {
        Client {
            dispatcher: setup.new_dispatcher(),
            sequencer: Sequencer::default(),
            reopen_state: ReopenState::default(),
            managed_session: None,
            group: None,
            last_success_at: None,
            shared_deadline: None,
            clock: Clock::start(),
        }
    }

    /// The options that the client was created with. After [`Client::connect`], the endpoints
    /// include the members that it has learned of.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.dispatcher.options
    }

    /// The verified certificate of the node that responded last. Returns `None` if the connection
    /// is closed or doesn't use TLS.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn node_certificate(&self) -> Option<&crate::tls::Certificate> {
        self.dispatcher.connection.as_ref()?.node_certificate()
    }

    /// The handshake information of the node that responded last.
    #[doc(hidden)]
    #[must_use]
    pub fn node_info(&self) -> super::NodeInfo {
        let connection = self.dispatcher.connection.as_ref();
        connection.map(|connection| connection.node_info()).unwrap_or_default()
    }

    /// The highest feature level supported by the node that responded last. Returns `None` if the
    /// connection is closed.
    #[must_use]
    pub fn node_feature_level(&self) -> Option<u32> {
        Some(self.dispatcher.connection.as_ref()?.node.as_ref()?.features.highest)
    }

    /// The options and credentials that the client was created with.
    pub(super) fn setup(&self) -> ClientSetup {
        self.options().clone().with_auth(self.dispatcher.auth())
    }

    /// Reads the status of the responding node. A leader also reports on the other nodes.
    pub fn status(&mut self) -> Result<Box<StatusReply>, ClientError> {
        match self.execute(ClientRequest::status())? {
            ReplyBody::Status(status) => Ok(status),
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Sends an admin request about the responding node, and returns the encoded response.
    pub fn admin_request(&mut self, request: &AdminRequest) -> Result<Bytes, ClientError> {
        match self.execute(ClientRequest::admin(request))? {
            ReplyBody::Answer { answer, .. } => Ok(answer),
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Fetches the addresses at which the node currently observes the other members. Every
    /// handshake reports them too, but all nodes may move during the lifetime of one connection.
    #[doc(hidden)]
    pub fn update_routes(&mut self) -> Result<(), ClientError> {
        let response = self.admin_request(&AdminRequest::ObservedAddresses)?;
        let addresses = ObservedAddress::decode_list(&mut ByteReader::new(&response))
            .map_err(|error| ClientError::rejected(RejectionReason::Answer(error), Vec::new()))?;
        self.dispatcher.handshake.routes().update(&addresses);
        Ok(())
    }

    /// Reads a page of the node's event log. `from` is 0, or the position at which the previous
    /// page ended.
    pub fn events(&mut self, from: u64) -> Result<EventPage, ClientError> {
        let response = self.admin_request(&AdminRequest::Events { from })?;
        let page = EventPage::decode(&response);
        self.disconnect_if_unreadable(
            page.map_err(|error| ClientError::rejected(RejectionReason::Answer(error), Vec::new())),
        )
    }

    /// Sends a small request and measures the round-trip time.
    pub fn ping(&mut self) -> Result<Duration, ClientError> {
        self.with_shared_deadline(|client| {
            // Exclude the time needed to find a node and connect to it.
            if client.dispatcher.connection.is_none() {
                client.execute(ClientRequest::ping())?;
            }
            let start = Instant::now();
            client.execute(ClientRequest::ping())?;
            Ok(start.elapsed())
        })
    }

    /// Transfers leadership to `to`, or to the most up-to-date other node if `None`. Returns the
    /// new leader and its term.
    pub fn transfer_leadership(
        &mut self,
        to: Option<NodeId>,
    ) -> Result<(NodeId, Term), ClientError> {
        match self.execute(ClientRequest::transfer(to))? {
            ReplyBody::Transferred { leader, term } => Ok((leader, term)),
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Starts a membership change to `members`, each a voter or a learner. The leader rejects it
    /// unless the configuration at index `expected` is still current. Returns the index of the
    /// configuration that starts the change, once it is committed. The cluster completes the change
    /// by itself; the configuration in the status shows the progress.
    pub fn change_members(
        &mut self,
        expected: Index,
        members: Configuration,
    ) -> Result<Index, ClientError> {
        match self.execute(ClientRequest::change_members(expected, members))? {
            ReplyBody::Members { index } => Ok(index),
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Makes every node take a snapshot at the same entry. Returns the leader's snapshot once it is
    /// durable on the leader.
    pub fn take_snapshot(&mut self) -> Result<RetainedSnapshot, ClientError> {
        match self.execute(ClientRequest::take_snapshot())? {
            ReplyBody::Snapshots(snapshots) => snapshots.first().copied().ok_or_else(|| {
                ClientError::rejected(RejectionReason::Answer(UNEXPECTED_RESPONSE), Vec::new())
            }),
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Lists the node's retained snapshots, newest first.
    pub fn snapshots(&mut self) -> Result<Vec<RetainedSnapshot>, ClientError> {
        match self.execute(ClientRequest::snapshots())? {
            ReplyBody::Snapshots(snapshots) => Ok(snapshots),
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Reads a chunk of a retained snapshot file, starting at `offset`, which must be less than the
    /// file size. Returns at least one byte and at most
    /// [`MAX_CHUNK_BYTES`](raft_model::MAX_CHUNK_BYTES).
    pub fn snapshot_chunk(
        &mut self,
        snapshot: SnapshotId,
        offset: u64,
    ) -> Result<Bytes, ClientError> {
        match self.execute(ClientRequest::snapshot_chunk(snapshot, offset))? {
            ReplyBody::Piece(bytes) if !bytes.is_empty() => Ok(bytes),
            ReplyBody::Piece(_) => {
                Err(ClientError::rejected(RejectionReason::Answer(UNEXPECTED_RESPONSE), Vec::new()))
            }
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Reads entries of the node's log, and the state of the log.
    pub fn log(&mut self, request: LogRequest) -> Result<LogPage, ClientError> {
        match self.execute(ClientRequest::log(request))? {
            ReplyBody::Log(page) => Ok(page),
            other => unreachable!("reply kind was already checked, but got {other:?}"),
        }
    }

    /// Executes a write and decodes its response.
    pub(super) fn write<T>(
        &mut self,
        request: ClientRequest,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<WriteResponse<T>, ClientError> {
        let reply = self.execute(request)?;
        self.disconnect_if_unreadable(WriteResponse::decode(reply, decode))
    }

    /// Like [`Client::write`], but assigns the next sequence number. If the write is orphaned, it
    /// may be resent in a new session.
    pub(super) fn write_sequenced<T>(
        &mut self,
        dependency: SessionDependency,
        make_request: impl Fn(&mut Sequencer) -> Result<ClientRequest, ClientError>,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<WriteResponse<T>, ClientError> {
        if !self.sequencer.has_next_seq() {
            dependency.check_without_session()?;
            if self.managed_session.is_some() {
                let reply = self.write_managed(make_request)?;
                return self.disconnect_if_unreadable(WriteResponse::decode(reply, decode));
            }
        }
        // Without a session, or if the caller supplies the sequence number, no session is reopened.
        if !self.sequencer.owns_next_seq() {
            let request = make_request(&mut self.sequencer)?;
            return self.write(request, decode);
        }
        let send = |client: &mut Client| {
            let request = make_request(&mut client.sequencer)?;
            client.reopen_state.add_dependency(dependency);
            client.execute_with_own_seq(request)
        };
        let reply = self.with_shared_deadline(|client| match send(client) {
            Err(error) if is_orphaned_write(&error) => {
                client.reopen_state.remove_dependency(dependency);
                let old_session = client
                    .sequencer
                    .session()
                    .cloned()
                    .expect("the sequence number came from an open session");
                let successor = client.reopen_session(&old_session).ok_or(error)?;
                client.sequencer.set_session(successor);
                send(client)
            }
            result => result,
        })?;
        self.disconnect_if_unreadable(WriteResponse::decode(reply, decode))
    }

    /// Executes a read and decodes its response.
    pub(super) fn read<T>(
        &mut self,
        request: ClientRequest,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<ReadResponse<T>, ClientError> {
        let reply = self.execute(request)?;
        self.disconnect_if_unreadable(ReadResponse::decode(reply, decode))
    }

    pub(super) fn query_store<T>(
        &mut self,
        query: &Query<'_>,
        extract: impl FnOnce(&Response<'_>) -> Option<T>,
    ) -> Result<ReadResponse<T>, ClientError> {
        check_query(query)?;
        self.read(
            ClientRequest::query(query, self.options().consistency)?,
            response_decoder(extract),
        )
    }

    /// Runs several requests under a single deadline, so that together they finish within
    /// [`Options::timeout`].
    pub fn with_shared_deadline<T>(
        &mut self,
        requests: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.with_time_limit(self.options().timeout, requests)
    }

    /// Runs several requests that together finish within `limit`. Each request is also bounded by
    /// [`Options::timeout`].
    pub fn with_time_limit<T>(
        &mut self,
        limit: Duration,
        requests: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let (outer_deadline, deadline) = (self.shared_deadline, self.deadline_after(limit));
        self.shared_deadline = Some(deadline);
        let result = requests(self);
        self.shared_deadline = outer_deadline;
        result
    }

    /// The deadline of a request that may take `timeout`, capped by the shared deadline of the
    /// enclosing call.
    pub(super) fn deadline_after(&self, timeout: Duration) -> Time {
        let deadline = self.clock.now() + timeout;
        self.shared_deadline.map_or(deadline, |shared_deadline| shared_deadline.min(deadline))
    }

    /// Executes a request, including retries, and returns its reply.
    pub(super) fn execute(&mut self, request: ClientRequest) -> Result<ReplyBody, ClientError> {
        self.run_to_completion(self.new_tracker(request))
    }

    /// Like `execute`, for a background request, which isn't logged if it is slow.
    fn execute_quietly(&mut self, request: ClientRequest) -> Result<ReplyBody, ClientError> {
        self.run_with_notice(self.new_tracker(request), None)
    }

    /// Like `execute`, for a write whose sequence number no other request has had.
    fn execute_with_own_seq(&mut self, request: ClientRequest) -> Result<ReplyBody, ClientError> {
        let mut tracker = self.new_tracker(request);
        tracker.owns_seq = true;
        self.run_to_completion(tracker)
    }

    fn new_tracker(&self, request: ClientRequest) -> RequestTracker {
        let options = self.options();
        RequestTracker::new(request, options, self.deadline_after(options.timeout), options.timeout)
    }

    /// Sends a request, and waits for its outcome.
    fn run_to_completion(&mut self, tracker: RequestTracker) -> Result<ReplyBody, ClientError> {
        // Don't log a slow call if the caller does its own retries (`patient` is off), or for a
        // snapshot, which may take a long time.
        let should_log_slow = self.options().patient && !tracker.request.is_take_snapshot();
        let log_slow_at = should_log_slow.then(|| self.clock.now() + SLOW_CALL_THRESHOLD);
        let result = self.run_with_notice(tracker, log_slow_at);
        if self.managed_session.is_some() {
            self.join_group();
        }
        result
    }

    fn run_with_notice(
        &mut self,
        tracker: RequestTracker,
        mut log_slow_at: Option<Time>,
    ) -> Result<ReplyBody, ClientError> {
        let deadline = tracker.deadline;
        // A single request needs no tag, so it is 0.
        self.dispatcher.enqueue(tracker, 0);
        loop {
            if log_slow_at.is_some_and(|log_at| self.clock.now() >= log_at) {
                log_slow_at = None;
                self.options().log_slow_call();
            }
            self.send(deadline);
            self.wait(log_slow_at.unwrap_or(deadline));
            if let Some((_, result)) = self.dispatcher.take_completed() {
                return result;
            }
        }
    }

    /// Connects if necessary and sends the queued requests. Returns by `deadline`.
    pub(super) fn send(&mut self, deadline: Time) {
        self.advance(deadline);
        self.flush(
            self.dispatcher
                .next_deadline()
                .map_or(deadline, |next_deadline| next_deadline.min(deadline)),
        );
    }

    /// Like [`Client::send`], but leaves the requests in the connection's output buffer.
    pub(super) fn advance(&mut self, deadline: Time) {
        let now = self.clock.now();
        // Detect a closed connection first. A request sent on it would needlessly have an unknown
        // outcome.
        if self.dispatcher.in_flight.count == 0
            && self
                .last_success_at
                .take()
                .is_none_or(|succeeded_at| now.since(succeeded_at) >= IDLE_CHECK_THRESHOLD)
        {
            self.receive(Duration::ZERO);
        }
        if let Some(dial) = self.dispatcher.advance(now) {
            self.dial(dial.address, self.clock.instant_at(dial.deadline.min(deadline)));
        }
    }

    /// Opens a socket on a helper thread, so that an unresponsive host can't keep the client from a
    /// new leader.
    fn dial(&mut self, address: Address, deadline: Instant) {
        let (sender, receiver) = mpsc::channel();
        let thread_address = address.clone();
        let dial = move || {
            // Sending fails if the client has switched to another node in the meantime.
            let _ = sender.send(DeadlineSocket::dial(&thread_address, deadline));
        };
        // Without a leader probe, nothing would interrupt the dial, so it needs no thread.
        let has_spawned = self.dispatcher.can_probe()
            && thread::Builder::new().name("connect".to_owned()).spawn(dial).is_ok();
        if !has_spawned {
            return self.dispatcher.on_dialed(DeadlineSocket::dial(&address, deadline));
        }
        while self.dispatcher.is_connecting() {
            match receiver.recv_timeout(DIAL_POLL_INTERVAL) {
                Ok(socket) => return self.dispatcher.on_dialed(socket),
                Err(RecvTimeoutError::Timeout) => self.dispatcher.handle_stall(self.clock.now()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    pub(super) fn flush(&mut self, until: Time) {
        let deadline = self.clock.instant_at(until);
        if let Some(connection) = &mut self.dispatcher.connection
            && let Err(error) = connection.flush(deadline)
        {
            self.dispatcher.close(error.into());
        }
    }

    /// Waits for a reply or the dispatcher's timer. Returns by `deadline`.
    pub(super) fn wait(&mut self, deadline: Time) {
        let Some(next_deadline) =
            self.dispatcher.next_deadline().filter(|_| self.dispatcher.is_waiting())
        else {
            return;
        };
        let now = self.clock.now();
        let remaining = next_deadline.min(deadline).since(now);
        if self.dispatcher.connection.is_none() {
            thread::sleep(remaining);
        }
        self.receive(remaining);
        // Handle timeouts only after reading, so that a reply that arrived in time counts even if
        // the client reads it late.
        self.dispatcher.handle_timeout(now);
        let has_succeeded = matches!(self.dispatcher.completed.back(), Some((_, Ok(_))));
        self.last_success_at = has_succeeded.then(|| self.clock.now());
    }

    /// Processes the data that arrives within `timeout`, or only what has already arrived if it is
    /// zero.
    fn receive(&mut self, timeout: Duration) {
        if let Some(connection) = &self.dispatcher.connection
            && let Err(error) = connection.socket().allow_read(timeout)
        {
            return self.dispatcher.close(error.into());
        }
        self.dispatcher.read();
    }

    /// Waits for the next reply to the last request, which must be one with multiple replies.
    pub(super) fn next_streamed_reply(&mut self) -> Result<ReplyBody, AttemptResult> {
        let deadline = self.clock.instant_at(self.deadline_after(self.options().timeout));
        let Some(connection) = &mut self.dispatcher.connection else {
            return Err(AttemptResult::Cut);
        };
        let failure = loop {
            match connection.receive(deadline, Connection::next_reply) {
                Ok(Some(reply)) if reply.id == self.dispatcher.last_request_id => {
                    self.last_success_at = None;
                    return Ok(reply.body);
                }
                Ok(Some(_)) => {}
                Ok(None) => break AttemptResult::Silent,
                Err(ConnectionError::Tls(error)) => {
                    break AttemptResult::Unwelcome(error.to_string());
                }
                Err(connection_error) => {
                    break ConnectionLostError::from(connection_error).to_attempt_result();
                }
            }
        };
        self.dispatcher.disconnect();
        Err(failure)
    }

    /// Closes the connection if `result` shows that the response didn't match the request.
    pub(super) fn disconnect_if_unreadable<T>(
        &mut self,
        result: Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        if result.as_ref().is_err_and(ClientError::is_unreadable) {
            self.dispatcher.disconnect();
        }
        result
    }
}
