//! One connection to the cluster. It carries one piece of [`Work`] at a time: a batch of clients' commands,
//! or a check of logins.
//!
//! The event loop passes work to [`Upstream::begin`], and then reports what happens with `dialed`, `ready`
//! and `handle_timeout`. Each of these four methods returns the work with its result once that has ended, and
//! `None` until then. The client library's [`Dispatcher`] finds the leader, and retries each request.
//!
//! A batch of changes (commands that need a log entry) is sent with a session and a sequence number, so that
//! it takes effect once despite retries. Other requests may have to prepare that, one after the other:
//!
//! | Work | Requests, by their [`Purpose`] |
//! |---|---|
//! | reads, logins | `Work` |
//! | changes, while the connection's own session is usable | `Work` |
//! | changes otherwise | `ReadLogTime`, `OpenSession`, `Work` |
//! | a command of `RAFT.ONCE`, whose client chooses session and number | `ReadClientSession`, `Work` |
//!
//! The encoding of a batch depends on the cluster's feature level. Until the gate knows that, `FindLeader` and
//! `ReadLevel` precede these requests.

use std::time::Duration;

use mio::Token;
use raft_client::rules::{Ask, Greeting, Numbering, Session};
use raft_client::{Access, Dispatcher, Failure, Reason, Refused, Seen};
use raft_commands::redis::report::REPORTS_LEVEL;
use raft_model::{Index, LogTime, Malformed, Time};
use raft_ops::daemon;
use raft_state::kv::{Answer, MAX_COMMAND_BYTES, UserQuery};
use raft_wire::{Consistency, LONG_CALLS_LEVEL, RefusalCode, ReplyBody};

use super::dialer::Dialer;
use super::transport::{Dialed, Dispatchers, Io, Transport};
use crate::cluster::is_unsupported;
use crate::redis::gate::{Batch, Kind, Work};

/// A session that was idle for this long is replaced by a new one, because the cluster may have evicted it.
/// The cluster does that after an hour, unless it was bootstrapped with another timeout.
const MAX_SESSION_IDLE: Duration = Duration::from_secs(600);

/// The shortest timeout of a request, even if its work has used up its time while it was queued.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);

/// The pause before a new cluster is asked for its feature level again.
const LEVEL_PAUSE: Duration = Duration::from_millis(5);

/// Which work a connection carries. That never changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Traffic {
    /// Batches that need a log entry.
    Changes,
    /// Batches that only read, and checks of logins.
    Reads,
}

/// A piece of work that has ended, with the cluster's reply or the reason why there is none.
pub(crate) type Ended = (Work, Result<ReplyBody, Failure>);

/// A connection to the cluster, and the work that it carries.
#[derive(Debug)]
pub(crate) struct Upstream<T: Transport = Dialer> {
    pub(super) traffic: Traffic,
    /// The connection's position in the pool. The result of a dial carries it, and so finds its way back.
    pool_index: usize,
    /// Identifies the connection's socket in the events of mio.
    token: Token,
    /// The configured timeout of a command, which error messages name. The work has a deadline of its own.
    timeout: Duration,
    /// Owns the socket. It has one request while there is work, and none otherwise.
    pub(super) dispatcher: Dispatcher<T::Socket, Purpose>,
    /// When the latest work began. The pool goes by this when it reassigns or closes idle connections.
    pub(super) last_used: Time,
    /// Counts the dials. A socket that an earlier dial delivers late is dropped.
    dial_attempt: u64,
    /// Set by `begin`, and taken by `end_work`. `None` while the connection is idle.
    work: Option<Work>,
    /// How far `work` has come. Each `submit` sets it, and it has no meaning without work.
    phase: Phase,
    /// A connection for reads never opens it.
    own_session: OwnSession,
}

/// Which request of a piece of work the dispatcher has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// None until this time, because the leader is about to apply the cluster's first feature level.
    AwaitingLevel { until: Time },
    /// A request that prepares the work. Nothing of the work itself was sent.
    Preparing,
    /// The request with the work itself.
    Submitted,
}

/// What a request is for. The dispatcher returns this tag with the outcome, and it decides the next step.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A read that only the leader answers. The next request goes to the same node.
    FindLeader,
    /// Reads that node's status, for the feature level.
    ReadLevel,
    /// Reads the cluster's log time. A session is identified by its name and the log time of its opening.
    ReadLogTime,
    /// Opens this session, which then becomes the connection's own.
    OpenSession(Session),
    /// Reads what the cluster remembers of the session that a client has named in `RAFT.ONCE`.
    ReadClientSession,
    /// Carries the work itself.
    Work,
}

/// The session in which a connection numbers its batches. It is replaced when it may have been evicted.
#[derive(Debug)]
struct OwnSession {
    /// The random first part of the name, which sets it apart from other connections and gates.
    name_prefix: String,
    /// The second part of the name. It rises with each replacement: if a name were reused, the cluster
    /// could mistake a new batch for the retry of an old one with the same sequence number.
    generation: u64,
    /// Gives each batch the session's next sequence number.
    numbering: Numbering,
    /// When the session was opened, or last numbered a batch. `None` before the first opening, and after
    /// the cluster has reported the session's end.
    last_used: Option<Time>,
}

impl OwnSession {
    fn new(random_id: u64) -> OwnSession {
        OwnSession {
            name_prefix: format!("gate-{random_id:016x}"),
            generation: 0,
            numbering: Numbering::default(),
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

    /// Stops using the present session, which the cluster evicts by itself, and takes the next name.
    fn retire(&mut self) {
        self.numbering.end();
        self.generation += 1;
    }
}

impl<T: Transport> Upstream<T> {
    /// Creates an idle connection. It opens a socket only when it gets work.
    pub(super) fn new(
        traffic: Traffic,
        pool_index: usize,
        token: Token,
        greeting: Greeting,
        dispatchers: &mut Dispatchers,
    ) -> Upstream<T> {
        Upstream {
            traffic,
            pool_index,
            token,
            timeout: dispatchers.timeout(),
            dispatcher: dispatchers.make(greeting),
            last_used: Time::ZERO,
            dial_attempt: 0,
            work: None,
            phase: Phase::Preparing,
            own_session: OwnSession::new(dispatchers.random_number()),
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.work.is_none()
    }

    /// The batch that is under way.
    pub(super) const fn batch(&self) -> Option<&Batch> {
        if let Some(Work::Batch(batch)) = &self.work { Some(batch) } else { None }
    }

    /// Whether the connection presents these credentials to the nodes.
    pub(super) fn acts_as(&self, access: &Access) -> bool {
        self.dispatcher.access() == access
    }

    /// Presents these credentials from now on, over a new socket if they differ. The connection must be idle.
    /// It keeps its session, which every user may use.
    pub(super) fn act_as(&mut self, access: &Access) {
        if !self.acts_as(access) {
            // The process now holds a user's token, so it must not leave a core dump.
            daemon::keep_secrets();
            self.dispatcher.set_access(access);
        }
    }

    /// Closes the socket. The next work opens a new one.
    pub(super) fn disconnect(&mut self) {
        self.dispatcher.disconnect();
    }

    /// The credentials and the name with which the gate closes the own session when it shuts down. `None`
    /// if no session is open.
    pub(crate) fn open_session(&self) -> Option<(Access, Vec<u8>)> {
        let is_open = self.own_session.last_used.is_some();
        is_open.then(|| (self.dispatcher.access().clone(), self.own_session.name()))
    }

    /// When [`Upstream::handle_timeout`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Time> {
        match self.phase {
            Phase::AwaitingLevel { until } => Some(until),
            Phase::Preparing | Phase::Submitted => self.dispatcher.timer(),
        }
    }

    /// Lets `withdraw` remove commands from the batch under way, as long as that has certainly had no
    /// effect. `withdraw` returns whether it has removed any.
    ///
    /// The event loop calls this before each step that may send the batch again. It withdraws the blocking
    /// commands of clients that have left, so that a `BLPOP` doesn't pop an element for nobody.
    pub(crate) fn revise(&mut self, withdraw: impl FnOnce(&mut Batch) -> bool) {
        let Some(Work::Batch(batch)) = &mut self.work else { return };
        let never_blocks = self.traffic == Traffic::Reads || batch.once.is_some();
        let is_submitted = self.phase == Phase::Submitted;
        if never_blocks || (is_submitted && self.dispatcher.may_have_taken_effect()) {
            return;
        }
        let has_shrunk = withdraw(batch);
        // The dispatcher has an encoded copy of a submitted batch, which must be replaced.
        if has_shrunk && is_submitted {
            // The length needs no second check: the batch passed it when it was longer.
            let may_exceed_entry = true;
            let ask = change_request(batch, &mut self.own_session.numbering, may_exceed_entry);
            self.dispatcher.replace(ask.expect("it was longer before"));
        }
    }

    /// Begins a piece of work with its first request. Returns the work if it has failed at once.
    pub(crate) fn begin(&mut self, work: Work, io: &Io<'_, T>) -> Option<Ended> {
        assert!(self.is_idle(), "it carries one piece of work at a time");
        self.work = Some(work);
        self.last_used = io.now;
        self.prepare_level(io)
    }

    /// Asks for the cluster's feature level if a batch needs it and has the time. Otherwise continues the work.
    fn prepare_level(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        let is_late = self.work.as_ref().is_some_and(|work| work.deadline() <= io.now);
        if io.cluster.knows_level() || self.batch().is_none() || is_late {
            return self.prepare_session(io);
        }
        let ask = Ask::known_users(&UserQuery { tokens: Vec::new() }, Consistency::Lease);
        self.submit(Ok(ask), Purpose::FindLeader, io)
    }

    /// Submits the first request for the session that the work needs, or else the work itself.
    fn prepare_session(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        // The gate may have learned the level since it sealed the batch.
        if let Some(Work::Batch(batch)) = &mut self.work
            && io.cluster.has_level(REPORTS_LEVEL)
        {
            batch.calls.report = Some(batch.wanted_report);
        }
        if let Some(Batch { once: Some((session_name, _)), .. }) = self.batch() {
            let ask = Session::ask(session_name);
            return self.submit(ask, Purpose::ReadClientSession, io);
        }
        if self.traffic == Traffic::Changes && !self.own_session.is_usable(io.now) {
            self.own_session.retire();
            // This asks about a session that doesn't exist yet. Only the answer's log time is of interest.
            let ask = Session::ask(&self.own_session.name());
            return self.submit(ask, Purpose::ReadLogTime, io);
        }
        self.submit_work(io)
    }

    /// Takes the result of a dial: a new socket, or an error.
    pub(crate) fn dialed(&mut self, dialed: Dialed<T::Connected>, io: &Io<'_, T>) -> Option<Ended> {
        if dialed.attempt != self.dial_attempt {
            return None;
        }
        let socket = dialed.result.and_then(|socket| T::register(io.registry, socket, self.token));
        self.dispatcher.dialed(socket);
        self.advance(io)
    }

    /// Continues after the socket has become readable or writable.
    pub(crate) fn ready(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        self.dispatcher.read();
        self.advance(io)
    }

    /// Continues after the [deadline](Upstream::deadline) has come.
    pub(crate) fn handle_timeout(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        if let Phase::AwaitingLevel { .. } = self.phase {
            self.phase = Phase::Preparing;
            return self.prepare_level(io);
        }
        self.dispatcher.handle_timeout(io.now);
        self.advance(io)
    }

    /// Lets the dispatcher send or dial. If its request has ended, takes the next step of the work.
    fn advance(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        if let Some(dial) = self.dispatcher.send(io.now) {
            self.dial_attempt += 1;
            let within = dial.until.since(io.now);
            io.dialer.dial(self.pool_index, self.dial_attempt, dial.address, within);
        }
        match self.dispatcher.take_ended()? {
            (Purpose::FindLeader, Ok(_)) => self.submit(Ok(Ask::status()), Purpose::ReadLevel, io),
            // Nodes before version 0.3 don't know that read.
            (Purpose::FindLeader, Err(failure)) if is_unsupported(&failure) => {
                self.submit(Ok(Ask::status()), Purpose::ReadLevel, io)
            }
            (Purpose::ReadLevel, Ok(ReplyBody::Status(status))) => {
                io.cluster.learn_level(&status);
                if io.cluster.knows_level() {
                    return self.prepare_session(io);
                }
                self.phase = Phase::AwaitingLevel { until: io.now + LEVEL_PAUSE };
                None
            }
            (Purpose::ReadLogTime, Ok(ReplyBody::Answer { log_time, .. })) => {
                let session = Session::new(&self.own_session.name(), log_time);
                self.submit(session.open(), Purpose::OpenSession(session), io)
            }
            (Purpose::OpenSession(session), Ok(_)) => {
                self.own_session.numbering.begin(session);
                self.own_session.last_used = Some(io.now);
                self.submit_work(io)
            }
            (Purpose::ReadClientSession, Ok(ReplyBody::Answer { answer, log_time, .. })) => {
                let ask = self.once_request(&answer, log_time, io);
                self.submit(ask, Purpose::Work, io)
            }
            (
                Purpose::ReadLogTime | Purpose::OpenSession(_) | Purpose::ReadClientSession,
                Err(failure),
            ) => self.end_work(Err(self.refusal_of_unsent_work(failure)), io),
            // This is the outcome of the work itself, or the failure of a read for the level.
            (_, result) => self.end_work(result, io),
        }
    }

    /// Submits the work itself, unless it is a command of `RAFT.ONCE`. Changes need the own session open.
    fn submit_work(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        let may_exceed_entry = io.cluster.has_level(LONG_CALLS_LEVEL);
        let ask = match self.work.as_ref().expect("it has work") {
            Work::Batch(batch) if self.traffic == Traffic::Reads => {
                let encoded = encode_calls(batch, may_exceed_entry);
                encoded.and_then(|encoded| Ask::execute_read(&encoded, Consistency::Lease))
            }
            Work::Batch(batch) => {
                self.own_session.last_used = Some(io.now);
                change_request(batch, &mut self.own_session.numbering, may_exceed_entry)
            }
            Work::Logins(logins) => Ok(Ask::known_users(&logins.query, Consistency::Lease)),
        };
        self.submit(ask, Purpose::Work, io)
    }

    /// Gives the dispatcher the next request of the work. If that couldn't be built, the work fails.
    fn submit(
        &mut self,
        ask: Result<Ask, Failure>,
        purpose: Purpose,
        io: &Io<'_, T>,
    ) -> Option<Ended> {
        let ask = match ask {
            Ok(ask) => ask,
            Err(failure) => return self.end_work(Err(failure), io),
        };
        // The time in the gate's queue, and all requests of the work, count against one deadline.
        let deadline = self.work.as_ref().map(Work::deadline);
        let time_left = deadline.map_or(self.timeout, |deadline| deadline.since(io.now));
        let is_work = matches!(purpose, Purpose::Work);
        self.phase = if is_work { Phase::Submitted } else { Phase::Preparing };
        self.dispatcher.submit(ask, purpose, io.now, time_left.max(MIN_TIMEOUT));
        self.advance(io)
    }

    /// Returns the work with this result, and leaves the connection idle. But work that has failed only
    /// because the own session has ended begins again in a new session, if that is safe.
    fn end_work(&mut self, result: Result<ReplyBody, Failure>, io: &Io<'_, T>) -> Option<Ended> {
        let work = self.work.take()?;
        let uses_client_session = matches!(work, Work::Batch(Batch { once: Some(_), .. }));
        if let Err(failure) = &result
            && !uses_client_session
            && failure.is_by_end_of_session()
        {
            // The cluster has evicted the session, or was restored from an earlier backup.
            self.own_session.last_used = None;
            // `tried` lists the attempts before the one with this answer. One of those may have taken effect
            // while the session still existed, and a new session wouldn't recognise the repetition.
            let was_first_attempt = failure.tried().is_empty();
            let has_time = io.now < work.deadline();
            if was_first_attempt && has_time {
                return self.begin(work, io);
            }
        }
        Some((work, result))
    }

    /// Builds the request for a command of `RAFT.ONCE`, with the session and the sequence number that its
    /// client has chosen. `answer` and `log_time` are the reply to [`Purpose::ReadClientSession`].
    fn once_request(
        &self,
        answer: &[u8],
        log_time: LogTime,
        io: &Io<'_, T>,
    ) -> Result<Ask, Failure> {
        let Some(batch @ Batch { once: Some((session_name, number)), .. }) = self.batch() else {
            panic!("{:?} has no number", self.work)
        };
        // Without a state the session is unknown to the cluster. Then number 1 opens it, and others fail.
        let state = match Answer::decode(answer) {
            Ok(Answer::Session(state)) => state,
            _ => None,
        };
        // `number_next` reads only the log time and the state. The other fields are placeholders.
        let seen = Seen { read_index: Index::ZERO, log_time, heard_ago: None, answer: state };
        let mut numbering = Numbering::default();
        numbering.number_next(session_name, *number, &seen)?;
        let may_exceed_entry = io.cluster.has_level(LONG_CALLS_LEVEL);
        change_request(batch, &mut numbering, may_exceed_entry)
    }

    /// Turns the failure of a preparing request into that of the work. Even if the outcome of that request
    /// is unknown, the work was never sent. So it counts as refused, and its clients may safely retry.
    fn refusal_of_unsent_work(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Unknown(unknown) => {
                let reason = Reason::TimedOut(self.timeout);
                Failure::Refused(Box::new(Refused { reason, tried: unknown.tried }))
            }
            refused => refused,
        }
    }
}

/// Builds the request for a batch of changes, with the next sequence number of `numbering`. A direct batch
/// is a transaction of the store. Any other has *calls*: Redis commands that the leader executes.
fn change_request(
    batch: &Batch,
    numbering: &mut Numbering,
    may_exceed_entry: bool,
) -> Result<Ask, Failure> {
    if batch.kind == Kind::Direct {
        let transaction = batch.transaction.transaction().map_err(|error| too_large(&error))?;
        numbering.transact(&transaction)
    } else {
        numbering.execute(&encode_calls(batch, may_exceed_entry)?)
    }
}

/// Encodes the calls of a batch. `may_exceed_entry` says that all nodes have [`LONG_CALLS_LEVEL`], and so
/// accept calls that are longer than the command of a log entry. An older node would close the connection.
fn encode_calls(batch: &Batch, may_exceed_entry: bool) -> Result<Vec<u8>, Failure> {
    let encoded = batch.calls.encode();
    if may_exceed_entry || encoded.len() <= MAX_COMMAND_BYTES {
        return Ok(encoded);
    }
    let reason = Reason::TooLarge { bytes: encoded.len() };
    Err(Failure::Refused(Box::new(Refused { reason, tried: Vec::new() })))
}

/// The failure of a direct batch whose transaction is invalid. Each step was checked when it was added, so
/// the steps must be too many or too long together.
fn too_large(error: &Malformed) -> Failure {
    let text = format!("{error}; nothing was changed");
    let reason = Reason::Node { code: RefusalCode::TooLarge, text };
    Failure::Refused(Box::new(Refused { reason, tried: Vec::new() }))
}
