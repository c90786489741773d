//! The blocking client: one request at a time, each with a deadline.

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

use super::clock::Clock;
use super::connection::{Connection, ConnectionError};
use super::dispatcher::Dispatcher;
use super::options::SLOW_CALL_THRESHOLD;
use super::outcome::{UNEXPECTED_RESPONSE, response_decoder};
use super::request::ClientRequest;
use super::request_tracker::RequestTracker;
use super::session::Sequencer;
use super::session_reopen::{ReopenState, SessionDependency, is_orphaned_write};
use super::socket::DeadlineSocket;
use super::{
    AttemptResult, ClientError, ClientSetup, ConnectionLostError, Options, ReadResponse,
    RejectionReason, WriteResponse,
};

/// A connection that was idle for longer is checked before something is sent on it.
const IDLE_CHECK_THRESHOLD: Duration = Duration::from_millis(100);

/// How often a client that waits for a socket looks whether another node leads.
const DIAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A blocking client of a cluster. It sends one request at a time.
///
/// It finds the leader and follows it. Every call ends within [`Options::timeout`], in one of three
/// ways: done, refused (certainly without effect), or unknown. Until then the client retries
/// whatever is safe to repeat: reads, changes in a session, and every request whose earlier
/// attempts certainly had no effect. If there is no answer after a second, it logs which nodes it
/// tries (crate `log`, level info).
///
/// While a call has had no answer for 100 ms, background threads ask the other endpoints who leads. So the
/// client needn't wait for its timeout to leave a leader that has gone silent.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use raft_node::client::{Client, Endpoint, ClientError, Options};
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let mut client = Client::new(Options::new(vec![endpoint]));
/// match client.put(b"user:1", b"ann") {
///     Ok(done) => println!("version {}, entry {}", done.answer, done.id),
///     Err(ClientError::Refused(refused)) => println!("nothing was changed: {refused}"),
///     Err(ClientError::Unknown(unknown)) => println!("{unknown}"),
/// }
/// let seen = client.get(&[b"user:1"])?;
/// assert_eq!(seen.answer[0].as_ref().map(|value| value.value.as_slice()), Some(&b"ann"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Client {
    /// Only a pipeline needs the tags: they are the numbers of its changes.
    pub(super) dispatcher: Dispatcher<DeadlineSocket, u64>,
    pub(super) sequencer: Sequencer,
    pub(super) reopen_state: ReopenState,
    /// When the last request succeeded. After a refusal the node may close the connection.
    last_success_at: Option<Time>,
    /// The deadline of several requests that are one call together.
    shared_deadline: Option<Time>,
    pub(super) clock: Clock,
}

impl Client {
    /// Creates a client, which connects when it sends its first request.
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn new(options: Options) -> Client {
        Client::from_setup(options.into())
    }

    /// Like [`Client::new`], with an [`ClientAuth`](super::ClientAuth).
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn from_setup(setup: ClientSetup) -> Client {
        let handshake = setup.handshake_options();
        Client {
            dispatcher: Dispatcher::new(setup.options, handshake, rand::random()),
            sequencer: Sequencer::default(),
            reopen_state: ReopenState::default(),
            last_success_at: None,
            shared_deadline: None,
            clock: Clock::start(),
        }
    }

    /// The options that the client was created with.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.dispatcher.options
    }

    /// The verified certificate of the node that has answered last. `None` if the connection doesn't
    /// use TLS, or is closed.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn node_certificate(&self) -> Option<&crate::tls::Certificate> {
        self.dispatcher.connection.as_ref()?.node_certificate()
    }

    /// What the node that has answered last has told in the handshake.
    #[doc(hidden)]
    #[must_use]
    pub fn node_info(&self) -> super::NodeInfo {
        let connection = self.dispatcher.connection.as_ref();
        connection.map(|connection| connection.node_info()).unwrap_or_default()
    }

    /// The highest feature level that the node which has answered last supports. `None` if the
    /// connection is closed.
    #[must_use]
    pub fn node_feature_level(&self) -> Option<u32> {
        Some(self.dispatcher.connection.as_ref()?.node.as_ref()?.features.highest)
    }

    /// The options with the access that the client was created with.
    pub(super) fn setup(&self) -> ClientSetup {
        self.options().clone().with_auth(self.dispatcher.auth())
    }

    /// Reads the status of the node that answers. A leader also reports on the other nodes.
    pub fn status(&mut self) -> Result<Box<StatusReply>, ClientError> {
        match self.execute(ClientRequest::status())? {
            ReplyBody::Status(status) => Ok(status),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Asks something about the node that answers, and returns its encoded answer.
    pub fn admin_request(&mut self, request: &AdminRequest) -> Result<Bytes, ClientError> {
        match self.execute(ClientRequest::admin(request))? {
            ReplyBody::Answer { answer, .. } => Ok(answer),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Asks the node where it sees the other members now. Each handshake tells that too, but all nodes may
    /// move during one connection.
    #[doc(hidden)]
    pub fn update_routes(&mut self) -> Result<(), ClientError> {
        let response = self.admin_request(&AdminRequest::ObservedAddresses)?;
        let addresses = ObservedAddress::decode_list(&mut ByteReader::new(&response))
            .map_err(|error| ClientError::rejected(RejectionReason::Answer(error), Vec::new()))?;
        self.dispatcher.handshake.routes().update(&addresses);
        Ok(())
    }

    /// Reads a page of the events that the node has recorded. `from` is 0, or where the page before
    /// ended.
    pub fn events(&mut self, from: u64) -> Result<EventPage, ClientError> {
        let response = self.admin_request(&AdminRequest::Events { from })?;
        let page = EventPage::decode(&response);
        self.disconnect_if_unreadable(
            page.map_err(|error| ClientError::rejected(RejectionReason::Answer(error), Vec::new())),
        )
    }

    /// Sends a small request and measures how long the answer takes.
    pub fn ping(&mut self) -> Result<Duration, ClientError> {
        self.with_shared_deadline(|client| {
            // Connecting and the search for a node don't count.
            if client.dispatcher.connection.is_none() {
                client.execute(ClientRequest::ping())?;
            }
            let start = Instant::now();
            client.execute(ClientRequest::ping())?;
            Ok(start.elapsed())
        })
    }

    /// Asks the leader to transfer leadership to `to`, or to the most advanced of the others.
    /// Returns the new leader and its term.
    pub fn transfer_leadership(
        &mut self,
        to: Option<NodeId>,
    ) -> Result<(NodeId, Term), ClientError> {
        match self.execute(ClientRequest::transfer(to))? {
            ReplyBody::Transferred { leader, term } => Ok((leader, term)),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Asks the leader to make these the members, each a voter or a learner. The leader refuses
    /// unless the configuration at index `expected` is still in force. Returns the index of the
    /// configuration that starts the change, once it is committed. The cluster finishes the change
    /// on its own: the configuration in its status shows how far it is.
    pub fn change_members(
        &mut self,
        expected: Index,
        members: Configuration,
    ) -> Result<Index, ClientError> {
        match self.execute(ClientRequest::change_members(expected, members))? {
            ReplyBody::Members { index } => Ok(index),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Asks the leader to have every node take a snapshot at the same entry. Returns the leader's
    /// snapshot, once it is durable there.
    pub fn take_snapshot(&mut self) -> Result<RetainedSnapshot, ClientError> {
        match self.execute(ClientRequest::take_snapshot())? {
            ReplyBody::Snapshots(snapshots) => snapshots.first().copied().ok_or_else(|| {
                ClientError::rejected(RejectionReason::Answer(UNEXPECTED_RESPONSE), Vec::new())
            }),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Lists the snapshots that the node keeps, the newest first.
    pub fn snapshots(&mut self) -> Result<Vec<RetainedSnapshot>, ClientError> {
        match self.execute(ClientRequest::snapshots())? {
            ReplyBody::Snapshots(snapshots) => Ok(snapshots),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Reads the file of a snapshot that the node keeps, from `offset` on, which must be before the
    /// end of the file. Returns at least one byte and at most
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
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Reads entries of the node's log, and the state of the log.
    pub fn log(&mut self, request: LogRequest) -> Result<LogPage, ClientError> {
        match self.execute(ClientRequest::log(request))? {
            ReplyBody::Log(page) => Ok(page),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Carries out a change, and decodes its answer.
    pub(super) fn write<T>(
        &mut self,
        request: ClientRequest,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<WriteResponse<T>, ClientError> {
        let reply = self.execute(request)?;
        self.disconnect_if_unreadable(WriteResponse::decode(reply, decode))
    }

    /// Like [`Client::write`], for a change that gets the next number. It may reopen an expired session.
    pub(super) fn write_sequenced<T>(
        &mut self,
        dependency: SessionDependency,
        make_request: impl Fn(&mut Sequencer) -> Result<ClientRequest, ClientError>,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<WriteResponse<T>, ClientError> {
        if !self.sequencer.owns_next_seq() {
            let request = make_request(&mut self.sequencer)?;
            return self.write(request, decode);
        }
        let send = |client: &mut Client| {
            let request = make_request(&mut client.sequencer)?;
            let mut tracker = client.new_tracker(request);
            tracker.owns_seq = true;
            client.reopen_state.add_dependency(dependency);
            client.run_to_completion(tracker)
        };
        let reply = self.with_shared_deadline(|client| match send(client) {
            Err(error) if is_orphaned_write(&error) => {
                client.reopen_state.remove_dependency(dependency);
                let old_session =
                    client.sequencer.session().cloned().expect("it has numbered the change");
                let successor = client.reopen_session(&old_session).ok_or(error)?;
                client.sequencer.set_session(successor);
                send(client)
            }
            result => result,
        })?;
        self.disconnect_if_unreadable(WriteResponse::decode(reply, decode))
    }

    /// Asks a question, and decodes its answer.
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
        self.read(
            ClientRequest::query(query, self.options().consistency)?,
            response_decoder(extract),
        )
    }

    /// Makes several requests one call: together they end within [`Options::timeout`].
    pub fn with_shared_deadline<T>(
        &mut self,
        requests: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.with_time_limit(self.options().timeout, requests)
    }

    /// Makes several requests that together end within this time, and each of them within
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

    /// The deadline of a request that may take this time, but no longer than the call it is part
    /// of.
    pub(super) fn deadline_after(&self, timeout: Duration) -> Time {
        let deadline = self.clock.now() + timeout;
        self.shared_deadline.map_or(deadline, |shared_deadline| shared_deadline.min(deadline))
    }

    /// Carries out a request.
    pub(super) fn execute(&mut self, request: ClientRequest) -> Result<ReplyBody, ClientError> {
        self.run_to_completion(self.new_tracker(request))
    }

    fn new_tracker(&self, request: ClientRequest) -> RequestTracker {
        let options = self.options();
        RequestTracker::new(request, options, self.deadline_after(options.timeout), options.timeout)
    }

    /// Sends a request, and waits for its outcome.
    fn run_to_completion(&mut self, tracker: RequestTracker) -> Result<ReplyBody, ClientError> {
        // A caller that isn't patient retries by itself, and a snapshot may take long.
        let should_log_delay = self.options().patient && !tracker.request.is_take_snapshot();
        let mut log_delay_at = should_log_delay.then(|| self.clock.now() + SLOW_CALL_THRESHOLD);
        let deadline = tracker.deadline;
        self.dispatcher.enqueue(tracker, 0);
        loop {
            if log_delay_at.is_some_and(|log_at| self.clock.now() >= log_at) {
                log_delay_at = None;
                self.options().log_slow_call();
            }
            self.send(deadline);
            self.wait(log_delay_at.unwrap_or(deadline));
            if let Some((_, result)) = self.dispatcher.take_completed() {
                return result;
            }
        }
    }

    /// Connects if that is needed, and sends what is due, until `deadline` at most.
    pub(super) fn send(&mut self, deadline: Time) {
        self.advance(deadline);
        self.flush(self.dispatcher.next_deadline().map_or(deadline, |timer| timer.min(deadline)));
    }

    /// Like [`Client::send`], but leaves the requests in the output of the connection.
    pub(super) fn advance(&mut self, deadline: Time) {
        let now = self.clock.now();
        // Anything sent into a closed connection would needlessly have an unknown outcome.
        if self.dispatcher.in_flight == 0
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

    /// Opens a socket. A thread does that, so that a silent host doesn't keep the client from a new leader.
    fn dial(&mut self, address: Address, deadline: Instant) {
        let (sender, receiver) = mpsc::channel();
        let thread_address = address.clone();
        let dial = move || {
            // This fails if the client has turned to another node meanwhile.
            let _ = sender.send(DeadlineSocket::dial(&thread_address, deadline));
        };
        let is_on_thread = self.dispatcher.can_probe()
            && thread::Builder::new().name("connect".to_owned()).spawn(dial).is_ok();
        if !is_on_thread {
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

    /// Waits for something to happen, until `deadline` at most.
    pub(super) fn wait(&mut self, deadline: Time) {
        let Some(timer) = self.dispatcher.next_deadline().filter(|_| self.dispatcher.is_waiting())
        else {
            return;
        };
        let now = self.clock.now();
        let remaining = timer.min(deadline).since(now);
        if self.dispatcher.connection.is_none() {
            thread::sleep(remaining);
        }
        self.receive(remaining);
        // Only now is it certain that no reply came in time, however late the client has looked.
        self.dispatcher.handle_timeout(now);
        let has_succeeded = matches!(self.dispatcher.completed.back(), Some((_, Ok(_))));
        self.last_success_at = has_succeeded.then(|| self.clock.now());
    }

    /// Processes what arrives within this time, or else all that has already arrived.
    fn receive(&mut self, timeout: Duration) {
        if let Some(connection) = &self.dispatcher.connection
            && let Err(error) = connection.socket().allow_read(timeout)
        {
            return self.dispatcher.close(error.into());
        }
        self.dispatcher.read();
    }

    /// Waits for the next reply to the last request, which has several.
    pub(super) fn next_streamed_reply(&mut self) -> Result<ReplyBody, AttemptResult> {
        let deadline = self.clock.instant_at(self.deadline_after(self.options().timeout));
        let Some(connection) = &mut self.dispatcher.connection else {
            return Err(AttemptResult::Cut);
        };
        let result = loop {
            match connection.receive(deadline, Connection::next_reply) {
                Ok(Some(reply)) if reply.id == self.dispatcher.last_id => {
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
        Err(result)
    }

    /// Closes the connection if the node gave an answer that doesn't belong to the request.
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
