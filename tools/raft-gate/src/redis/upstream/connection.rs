//! One connection to the cluster. It carries one [`WorkItem`] at a time: a batch of client
//! commands, or a batch of logins.
//!
//! The event loop passes work to [`Upstream::start_work`], and then reports events with
//! `on_dial_result`, `on_ready` and `handle_timeout`. Each of these four methods returns the work
//! with its result once it has completed, and `None` until then. The client library's
//! [`Dispatcher`] finds the leader, and retries each request.
//!
//! A write batch is sent with a session and a sequence number, so that it takes effect only once
//! despite retries. This may require a series of preparatory requests:
//!
//! | Work | Requests, by their [`RequestPurpose`] |
//! |---|---|
//! | reads, logins | `SendWork` |
//! | writes, while the connection's own session is usable | `SendWork` |
//! | writes otherwise | `ReadLogTime`, `OpenSession`, `SendWork` |
//! | `RAFT.ONCE`, with the client's session and sequence number | `ReadClientSession`, `SendWork` |

use std::time::Duration;

use mio::Token;
use raft_client::rules::{ClientRequest, HandshakeOptions, Sequencer, Session};
use raft_client::{
    ClientAuth, ClientError, Dispatcher, ReadResponse, RejectedError, RejectionReason,
};
use raft_model::{DecodeError, Index, LogTime, Time};
use raft_ops::daemon;
use raft_state::kv::Response;
use raft_wire::{Consistency, RejectionCode, ReplyBody};

use super::transport::{DispatcherFactory, IoContext};
use crate::redis::gate::{Batch, BatchKind, Gate, WorkItem};
use crate::redis::io::{DialResult, Io};

/// A session that was idle for this long is replaced by a new one, because the cluster may have evicted it.
/// The cluster does that after an hour, unless it was bootstrapped with another timeout.
const MAX_SESSION_IDLE: Duration = Duration::from_secs(600);

/// The minimum timeout of a request, even if its work used up its time in the queue.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_millis(100);

/// The kind of work that a connection carries, which is fixed at its creation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TrafficClass {
    /// Batches that need a log entry.
    Writes,
    /// Read-only batches and login batches.
    Reads,
}

/// A completed work item, with the cluster's reply or an error.
pub(crate) type CompletedWork = (WorkItem, Result<ReplyBody, ClientError>);

/// A connection to the cluster, and the work that it carries.
pub(crate) struct Upstream<T: Io> {
    pub(super) traffic: TrafficClass,
    /// The connection's index in the pool, by which a dial result is routed back to it.
    pool_index: usize,
    /// Identifies the connection's socket in mio events.
    token: Token,
    /// The configured command timeout, for error messages. Each work item has its own deadline.
    timeout: Duration,
    /// Owns the socket. It has one request while there is work, and none otherwise.
    pub(super) dispatcher: Dispatcher<T::Socket, RequestPurpose>,
    /// When the latest work started. The pool uses this to reassign or close idle connections.
    pub(super) last_used: Time,
    /// Counts the dials. A socket that an earlier dial delivers late is dropped.
    dial_attempt: u64,
    /// Set by `start_work`, and taken by `finish_work`. `None` while the connection is idle.
    work: Option<WorkItem>,
    /// The progress of `work`. Set by each `submit`, and meaningless while the connection is idle.
    phase: WorkPhase,
    /// Never opened on a read connection.
    session: UpstreamSession,
}

/// Which request of a work item the dispatcher is handling.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WorkPhase {
    /// A request that prepares the work. Nothing of the work itself was sent.
    Preparing,
    /// The request with the work itself.
    Submitted,
}

/// What a request is for. The dispatcher returns this tag with the outcome, and it decides the next step.
#[derive(Debug)]
pub(super) enum RequestPurpose {
    /// Reads the cluster's log time. A session is identified by its name and the log time of its
    /// opening.
    ReadLogTime,
    /// Opens this session, which then becomes the connection's own.
    OpenSession(Session),
    /// Reads the state of the session that a client has named in `RAFT.ONCE`.
    ReadClientSession,
    /// Carries the work itself.
    SendWork,
}

/// The session in which a connection sequences its write batches. It is replaced when it may have
/// been evicted.
#[derive(Debug)]
struct UpstreamSession {
    /// The random first part of the name, which sets it apart from other connections and gates.
    name_prefix: String,
    /// The second part of the name, incremented with each replacement. If a name were reused, the
    /// cluster could mistake a new batch for the retry of an old one with the same sequence number.
    generation: u64,
    /// Gives each batch the session's next sequence number.
    sequencer: Sequencer,
    /// When the session was opened or last used for a batch. `None` before it is first opened, and
    /// after the cluster has reported that it has ended.
    last_used: Option<Time>,
}

impl UpstreamSession {
    fn new(random_id: u64) -> UpstreamSession {
        UpstreamSession {
            name_prefix: format!("gate-{random_id:016x}"),
            generation: 0,
            sequencer: Sequencer::default(),
            last_used: None,
        }
    }

    fn name(&self) -> Vec<u8> {
        format!("{}-{}", self.name_prefix, self.generation).into_bytes()
    }

    /// Whether the session is open, and was used so recently that the cluster should still have it.
    fn is_usable(&self, now: Time) -> bool {
        self.last_used.is_some_and(|last_used| now.since(last_used) < MAX_SESSION_IDLE)
    }

    /// Abandons the current session, which the cluster eventually evicts, and switches to the next
    /// name.
    fn retire(&mut self) {
        self.sequencer.take_session();
        self.generation += 1;
    }
}

impl<T: Io> Upstream<T> {
    /// Creates an idle connection. It opens a socket only when it gets work.
    pub(super) fn new(
        traffic: TrafficClass,
        pool_index: usize,
        token: Token,
        handshake: HandshakeOptions,
        factory: &mut DispatcherFactory,
    ) -> Upstream<T> {
        Upstream {
            traffic,
            pool_index,
            token,
            timeout: factory.timeout(),
            dispatcher: factory.create(handshake),
            last_used: Time::ZERO,
            dial_attempt: 0,
            work: None,
            phase: WorkPhase::Preparing,
            session: UpstreamSession::new(factory.random_u64()),
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.work.is_none()
    }

    /// Whether a write could be sent without opening a session first.
    pub(super) fn has_session(&self, now: Time) -> bool {
        self.session.is_usable(now)
    }

    /// The batch in flight.
    pub(super) const fn batch(&self) -> Option<&Batch> {
        if let Some(WorkItem::Batch(batch)) = &self.work { Some(batch) } else { None }
    }

    /// Whether the connection presents these credentials to the nodes.
    pub(super) fn has_auth(&self, auth: &ClientAuth) -> bool {
        self.dispatcher.auth() == auth
    }

    /// Presents these credentials from now on, over a new socket if they differ. The connection must be idle.
    /// It keeps its session, which every user may use.
    pub(super) fn set_auth(&mut self, auth: &ClientAuth) {
        if !self.has_auth(auth) {
            // The process now holds a user's token, so it must not leave a core dump.
            daemon::disable_core_dumps();
            self.dispatcher.set_auth(auth);
        }
    }

    /// Closes the socket. The next work opens a new one.
    pub(super) fn disconnect(&mut self) {
        self.dispatcher.disconnect();
    }

    /// The credentials and name with which the gate closes this connection's session at shutdown.
    /// `None` if no session is open.
    pub(crate) fn session_to_close(&self) -> Option<(ClientAuth, Vec<u8>)> {
        let is_open = self.session.last_used.is_some();
        is_open.then(|| (self.dispatcher.auth().clone(), self.session.name()))
    }

    /// When [`Upstream::handle_timeout`] next needs to be called.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.dispatcher.next_deadline()
    }

    /// Withdraws the blocking commands of disconnected clients from the current batch, so that a
    /// `BLPOP` doesn't pop an element for nobody. That is possible only while the batch is known to
    /// have had no effect. The event loop calls this before each step that may resend the batch.
    pub(crate) fn withdraw_abandoned_attempts(&mut self, gate: &mut Gate, now: Time) {
        let Some(WorkItem::Batch(batch)) = &mut self.work else { return };
        // A read counts too: the pop that follows a probe is delayed with it.
        if self.dispatcher.is_backing_off() {
            gate.on_writes_delayed(now);
        }
        let never_pops = self.traffic == TrafficClass::Reads || batch.session_seq.is_some();
        let is_submitted = self.phase == WorkPhase::Submitted;
        if never_pops || (is_submitted && self.dispatcher.may_have_taken_effect()) {
            return;
        }
        let has_shrunk = gate.blocking().withdraw_abandoned_attempts(batch);
        // The dispatcher has an encoded copy of a submitted batch, which must be replaced.
        if has_shrunk && is_submitted {
            let request = build_write_request(batch, &mut self.session.sequencer);
            self.dispatcher.replace_request(request.expect("the batch was valid before it shrank"));
        }
    }

    /// Starts a work item by submitting its first request. Returns the work if it fails
    /// immediately.
    pub(crate) fn start_work(
        &mut self,
        work: WorkItem,
        io: &IoContext<'_, T>,
    ) -> Option<CompletedWork> {
        assert!(self.is_idle(), "a connection carries one work item at a time");
        self.work = Some(work);
        self.last_used = io.now;
        self.ensure_session(io)
    }

    /// Submits the first request for the session that the work needs, or else the work itself.
    fn ensure_session(&mut self, io: &IoContext<'_, T>) -> Option<CompletedWork> {
        if let Some(Batch { session_seq: Some((session_name, _)), .. }) = self.batch() {
            let request = Session::state_request(session_name);
            return self.submit(request, RequestPurpose::ReadClientSession, io);
        }
        if self.traffic == TrafficClass::Writes && !self.session.is_usable(io.now) {
            self.session.retire();
            // This queries a session that doesn't exist yet. Only the log time in the response
            // matters.
            let request = Session::state_request(&self.session.name());
            return self.submit(request, RequestPurpose::ReadLogTime, io);
        }
        self.submit_work(io)
    }

    /// Handles the result of a dial: a new socket, or an error.
    pub(crate) fn on_dial_result(
        &mut self,
        dial_result: DialResult<T::ConnectedSocket>,
        io: &IoContext<'_, T>,
    ) -> Option<CompletedWork> {
        if dial_result.attempt != self.dial_attempt {
            return None;
        }
        let socket = dial_result.result.and_then(|socket| io.system.register(socket, self.token));
        self.dispatcher.on_dialed(socket);
        self.advance(io)
    }

    /// Continues after the socket has become readable or writable.
    pub(crate) fn on_ready(&mut self, io: &IoContext<'_, T>) -> Option<CompletedWork> {
        self.dispatcher.read();
        self.advance(io)
    }

    /// Continues after the [deadline](Upstream::deadline) has come.
    pub(crate) fn handle_timeout(&mut self, io: &IoContext<'_, T>) -> Option<CompletedWork> {
        self.dispatcher.handle_timeout(io.now);
        self.advance(io)
    }

    /// Lets the dispatcher send or dial. If its request has completed, takes the next step of the
    /// work.
    fn advance(&mut self, io: &IoContext<'_, T>) -> Option<CompletedWork> {
        if let Some(dial) = self.dispatcher.send(io.now) {
            self.dial_attempt += 1;
            let timeout = dial.deadline.since(io.now);
            io.system.dial(self.pool_index, self.dial_attempt, dial.address, timeout);
        }
        match self.dispatcher.take_completed()? {
            (RequestPurpose::ReadLogTime, Ok(ReplyBody::Answer { log_time, .. })) => {
                let session = Session::new(&self.session.name(), log_time);
                self.submit(session.open(), RequestPurpose::OpenSession(session), io)
            }
            (RequestPurpose::OpenSession(session), Ok(_)) => {
                self.session.sequencer.set_session(session);
                self.session.last_used = Some(io.now);
                self.submit_work(io)
            }
            (
                RequestPurpose::ReadClientSession,
                Ok(ReplyBody::Answer { answer: response, log_time, .. }),
            ) => {
                let request = self.build_once_request(&response, log_time);
                self.submit(request, RequestPurpose::SendWork, io)
            }
            (
                RequestPurpose::ReadLogTime
                | RequestPurpose::OpenSession(_)
                | RequestPurpose::ReadClientSession,
                Err(error),
            ) => self.finish_work(Err(self.reject_unsent_work(error)), io),
            // This is the outcome of the work itself.
            (_, result) => self.finish_work(result, io),
        }
    }

    /// Submits the work itself, which must not be a `RAFT.ONCE` command. For writes, the
    /// connection's session must be open.
    fn submit_work(&mut self, io: &IoContext<'_, T>) -> Option<CompletedWork> {
        let request = match self.work.as_ref().expect("the connection has work in progress") {
            WorkItem::Batch(batch) if self.traffic == TrafficClass::Reads => {
                ClientRequest::execute_read(&batch.calls.encode(), Consistency::Lease)
            }
            WorkItem::Batch(batch) => {
                self.session.last_used = Some(io.now);
                build_write_request(batch, &mut self.session.sequencer)
            }
            WorkItem::Logins(logins) => {
                Ok(ClientRequest::known_users(&logins.query, Consistency::Lease))
            }
        };
        self.submit(request, RequestPurpose::SendWork, io)
    }

    /// Gives the dispatcher the next request of the work. If that couldn't be built, the work fails.
    fn submit(
        &mut self,
        request: Result<ClientRequest, ClientError>,
        purpose: RequestPurpose,
        io: &IoContext<'_, T>,
    ) -> Option<CompletedWork> {
        let request = match request {
            Ok(request) => request,
            Err(error) => return self.finish_work(Err(error), io),
        };
        // The time in the gate's queue, and all requests of the work, count against one deadline.
        let deadline = self.work.as_ref().map(WorkItem::deadline);
        let remaining = deadline.map_or(self.timeout, |deadline| deadline.since(io.now));
        let is_work = matches!(purpose, RequestPurpose::SendWork);
        self.phase = if is_work { WorkPhase::Submitted } else { WorkPhase::Preparing };
        self.dispatcher.submit(request, purpose, io.now, remaining.max(MIN_REQUEST_TIMEOUT));
        self.advance(io)
    }

    /// Returns the work with this result, and leaves the connection idle. However, work that failed
    /// only because the connection's session has ended is restarted in a new session, if that is
    /// safe.
    fn finish_work(
        &mut self,
        result: Result<ReplyBody, ClientError>,
        io: &IoContext<'_, T>,
    ) -> Option<CompletedWork> {
        let work = self.work.take()?;
        let uses_client_session =
            matches!(work, WorkItem::Batch(Batch { session_seq: Some(_), .. }));
        if let Err(error) = &result
            && !uses_client_session
            && error.is_session_ended()
        {
            // The cluster has evicted the session, or was restored from an earlier backup.
            self.session.last_used = None;
            // The error lists the attempts before the one that got this response. Any of them may
            // have taken effect while the session still existed, and a new session wouldn't detect
            // the duplicate.
            let was_first_attempt = error.attempts().is_empty();
            let has_time = io.now < work.deadline();
            if was_first_attempt && has_time {
                return self.start_work(work, io);
            }
        }
        Some((work, result))
    }

    /// Builds the request for a `RAFT.ONCE` command, with the session and sequence number that its
    /// client has chosen. `response` and `log_time` come from the reply to
    /// [`RequestPurpose::ReadClientSession`].
    fn build_once_request(
        &self,
        response: &[u8],
        log_time: LogTime,
    ) -> Result<ClientRequest, ClientError> {
        let Some(batch @ Batch { session_seq: Some((session_name, seq)), .. }) = self.batch()
        else {
            panic!("{:?} is not a RAFT.ONCE batch", self.work)
        };
        // No state means that the cluster doesn't know the session. Sequence number 1 then opens
        // it, and any other fails.
        let state = match Response::decode(response) {
            Ok(Response::Session(state)) => state,
            _ => None,
        };
        // The sequencer reads only the log time and the state. The other fields are placeholders.
        let session_read =
            ReadResponse { read_index: Index::ZERO, log_time, heard_ago: None, answer: state };
        let mut sequencer = Sequencer::default();
        sequencer.set_next_seq(session_name, *seq, &session_read)?;
        build_write_request(batch, &mut sequencer)
    }

    /// Converts the error of a preparatory request into the error of the work. Even if that
    /// request's outcome is unknown, the work was never sent. So it counts as rejected, and its
    /// clients may safely retry.
    fn reject_unsent_work(&self, error: ClientError) -> ClientError {
        match error {
            ClientError::Unknown(unknown) => {
                let reason = RejectionReason::TimedOut(self.timeout);
                ClientError::Refused(Box::new(RejectedError { reason, tried: unknown.tried }))
            }
            rejected => rejected,
        }
    }
}

/// Builds the request for a write batch, with the next sequence number from `sequencer`. A direct
/// batch is a store transaction. Any other batch consists of calls.
fn build_write_request(
    batch: &Batch,
    sequencer: &mut Sequencer,
) -> Result<ClientRequest, ClientError> {
    if batch.kind == BatchKind::Direct {
        let transaction =
            batch.transaction.transaction().map_err(|error| too_large_error(&error))?;
        sequencer.transact(&transaction)
    } else {
        sequencer.execute(&batch.calls.encode())
    }
}

/// The error for a direct batch whose transaction is invalid. Each step was validated when it was
/// added, so the steps must be too numerous or too large in total.
fn too_large_error(error: &DecodeError) -> ClientError {
    let text = format!("{error}; nothing was changed");
    let reason = RejectionReason::Node { code: RejectionCode::TooLarge, text };
    ClientError::Refused(Box::new(RejectedError { reason, tried: Vec::new() }))
}
