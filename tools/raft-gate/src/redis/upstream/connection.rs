//! A connection to the cluster, which carries one question or one batch of changes at a time.
//!
//! Changes are numbered within a session, so that a retry takes effect once. If the connection has no
//! session, it first asks for the log time, then opens a session, and only then sends the batch.

use std::time::Duration;

use mio::Token;
use raft_node::client::rules::{Ask, Greeting, Numbering, Session};
use raft_node::client::{Access, Dispatcher, Failure, Reason, Refused, Seen};
use raft_node::daemon;
use raft_node::kv::{Answer, MAX_COMMAND_BYTES};
use raft_node::model::{Index, LogTime, Malformed, Time};
use raft_node::wire::{Consistency, LONG_CALLS_LEVEL, RefusalCode, ReplyBody};

use super::dialer::Dialer;
use super::transport::{Dialed, Dispatchers, Io, Transport};
use crate::redis::gate::{self, Batch, Work};

/// A session that wasn't used for so long isn't used again: the cluster evicts it when it was idle
/// for its timeout, which is an hour unless the cluster was bootstrapped with another one.
const FRESH_SESSION: Duration = Duration::from_secs(600);

/// The shortest timeout of a request, even if its work has used up its time while it was queued.
const LEAST_TIMEOUT: Duration = Duration::from_millis(100);

/// What an upstream connection carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Changes,
    Reads,
}

/// A piece of work that has ended.
pub(crate) type Ended = (Work, Result<ReplyBody, Failure>);

/// One question or one batch of changes at a time.
#[derive(Debug)]
pub(crate) struct Upstream<T: Transport = Dialer> {
    pub(crate) kind: Kind,
    number: usize,
    token: Token,
    timeout: Duration,
    pub(super) dispatcher: Dispatcher<T::Socket, Purpose>,
    /// When it last began something.
    pub(super) used: Time,
    /// The number of the latest attempt to connect. Sockets from earlier attempts are dropped.
    attempt: u64,
    work: Option<Work>,
    /// Whether the work itself was submitted, rather than a request that prepares its session.
    is_submitted: bool,
    numbering: Numbering,
    /// What the names of the connection's sessions begin with.
    name: String,
    /// How many sessions were begun. It is part of each session's name: if a name were reused, the cluster
    /// could mistake a new batch for the retry of an old one with the same number.
    sessions: u64,
    /// When the session was used last; `None` if none is open.
    session_used: Option<Time>,
}

/// What a request is for.
#[derive(Debug)]
pub(super) enum Purpose {
    /// It asks for the log time, with which a session can begin.
    AskSession,
    OpenSession(Session),
    /// It asks for what the cluster remembers of a session that a client uses.
    AskNumber,
    Work,
}

impl<T: Transport> Upstream<T> {
    pub(super) fn new(
        kind: Kind,
        number: usize,
        token: Token,
        greeting: Greeting,
        dispatchers: &mut Dispatchers,
    ) -> Upstream<T> {
        Upstream {
            kind,
            number,
            token,
            timeout: dispatchers.timeout(),
            dispatcher: dispatchers.make(greeting),
            used: Time::ZERO,
            attempt: 0,
            work: None,
            is_submitted: false,
            numbering: Numbering::default(),
            name: format!("gate-{:016x}", dispatchers.random_number()),
            sessions: 0,
            session_used: None,
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.work.is_none()
    }

    /// The batch that is under way.
    pub(super) const fn batch(&self) -> Option<&Batch> {
        if let Some(Work::Batch(batch)) = &self.work { Some(batch) } else { None }
    }

    /// Whether it connects as this user.
    pub(super) fn acts_as(&self, access: &Access) -> bool {
        self.dispatcher.access() == access
    }

    /// Connects as this user from now on. The connection must be idle. Its session can be used by all.
    pub(super) fn act_as(&mut self, access: &Access) {
        if !self.acts_as(access) {
            daemon::keep_secrets();
            self.dispatcher.set_access(access);
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.dispatcher.disconnect();
    }

    /// When [`Upstream::time_passed`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.dispatcher.timer()
    }

    /// Lets `withdraw` remove calls from the batch, unless an attempt to send it may have taken effect.
    /// `withdraw` returns whether it has removed any.
    pub(crate) fn revise(&mut self, withdraw: impl FnOnce(&mut Batch) -> bool) {
        let Some(Work::Batch(batch @ Batch { once: None, .. })) = &mut self.work else { return };
        if self.kind == Kind::Reads || (self.is_submitted && self.dispatcher.has_doubt()) {
            return;
        }
        let has_shrunk = withdraw(batch);
        if has_shrunk && self.is_submitted {
            // Its length was accepted when it was submitted.
            let may_be_long = true;
            let ask = change(batch, &mut self.numbering, may_be_long);
            self.dispatcher.replace(ask.expect("it was longer before"));
        }
    }

    /// Begins a piece of work. Returns it if it has ended already.
    pub(crate) fn begin(&mut self, work: Work, io: &Io<'_, T>) -> Option<Ended> {
        assert!(self.is_idle(), "it carries one piece of work at a time");
        self.work = Some(work);
        self.used = io.now;
        let is_fresh = |used: Time| io.now.since(used) < FRESH_SESSION;
        if let Some(Work::Batch(Batch { once: Some((session, _)), .. })) = &self.work {
            return self.submit(Session::ask(session), Purpose::AskNumber, io);
        }
        if self.kind == Kind::Changes && !self.session_used.is_some_and(is_fresh) {
            self.numbering.end();
            self.sessions += 1;
            return self.submit(Session::ask(&self.session_name()), Purpose::AskSession, io);
        }
        self.begin_work(io)
    }

    /// A socket is open, or couldn't be opened.
    pub(crate) fn dialed(&mut self, dialed: Dialed<T::Connected>, io: &Io<'_, T>) -> Option<Ended> {
        if dialed.attempt != self.attempt {
            return None;
        }
        let socket = dialed.result.and_then(|socket| T::register(io.registry, socket, self.token));
        self.dispatcher.dialed(socket);
        self.advance(io)
    }

    /// Something has happened on the socket.
    pub(crate) fn ready(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        self.dispatcher.read();
        self.advance(io)
    }

    /// The [deadline](Upstream::deadline) has come.
    pub(crate) fn time_passed(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        self.dispatcher.time_passed(io.now);
        self.advance(io)
    }

    /// Sends the work itself.
    fn begin_work(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        let may_be_long = io.cluster.has_level(LONG_CALLS_LEVEL);
        let ask = match self.work.as_ref().expect("it has work") {
            Work::Batch(batch) if self.kind == Kind::Reads => {
                let encoded = calls(batch, may_be_long);
                encoded.and_then(|encoded| Ask::execute_read(&encoded, Consistency::Lease))
            }
            Work::Batch(batch) => {
                self.session_used = Some(io.now);
                change(batch, &mut self.numbering, may_be_long)
            }
            Work::Logins(logins) => Ok(Ask::known_users(&logins.query, Consistency::Lease)),
        };
        self.submit(ask, Purpose::Work, io)
    }

    fn submit(
        &mut self,
        ask: Result<Ask, Failure>,
        purpose: Purpose,
        io: &Io<'_, T>,
    ) -> Option<Ended> {
        let ask = match ask {
            Ok(ask) => ask,
            Err(failure) => return self.end(Err(failure), io),
        };
        // What has waited for its turn has less time left.
        let left = self.work.as_ref().map_or(self.timeout, |work| work.deadline().since(io.now));
        self.is_submitted = matches!(purpose, Purpose::Work);
        self.dispatcher.submit(ask, purpose, io.now, left.max(LEAST_TIMEOUT));
        self.advance(io)
    }

    /// Sends what is due, and continues after a request that has ended. Returns the work if it has ended.
    fn advance(&mut self, io: &Io<'_, T>) -> Option<Ended> {
        if let Some(dial) = self.dispatcher.send(io.now) {
            self.attempt += 1;
            io.dialer.dial(self.number, self.attempt, dial.address, dial.until.since(io.now));
        }
        match self.dispatcher.take_ended()? {
            (Purpose::AskSession, Ok(ReplyBody::Answer { log_time, .. })) => {
                let session = Session::new(&self.session_name(), log_time);
                self.submit(session.open(), Purpose::OpenSession(session), io)
            }
            (Purpose::OpenSession(session), Ok(_)) => {
                self.numbering.begin(session);
                self.session_used = Some(io.now);
                self.begin_work(io)
            }
            (Purpose::AskNumber, Ok(ReplyBody::Answer { answer, log_time, .. })) => {
                self.submit(self.number(&answer, log_time, io), Purpose::Work, io)
            }
            // Nothing of the work itself was sent.
            (Purpose::AskSession | Purpose::AskNumber | Purpose::OpenSession(_), Err(failure)) => {
                self.end(Err(self.nothing_sent(failure)), io)
            }
            (_, result) => self.end(result, io),
        }
    }

    fn end(&mut self, result: Result<ReplyBody, Failure>, io: &Io<'_, T>) -> Option<Ended> {
        let work = self.work.take()?;
        let uses_own_session = !matches!(work, Work::Batch(Batch { once: Some(_), .. }));
        if let Err(failure) = &result
            && uses_own_session
            && failure.is_by_end_of_session()
        {
            // The cluster has evicted the session, or was restored from an earlier backup. If that was
            // the answer to the first attempt, nothing was done, so the work can begin again in a new session.
            self.session_used = None;
            let has_time = io.now < work.deadline();
            if failure.tried().is_empty() && has_time {
                return self.begin(work, io);
            }
        }
        Some((work, result))
    }

    /// Gives a client's command the number that the client has chosen. `answer` says what the cluster
    /// remembers of the session.
    fn number(&self, answer: &[u8], log_time: LogTime, io: &Io<'_, T>) -> Result<Ask, Failure> {
        let Some(Work::Batch(batch @ Batch { once: Some((session, number)), .. })) = &self.work
        else {
            panic!("{:?} has no number", self.work)
        };
        let state = match Answer::decode(answer) {
            Ok(Answer::Session(state)) => state,
            _ => None,
        };
        // Only the log time and the session's state matter for the number.
        let seen = Seen { read_index: Index::ZERO, log_time, heard_ago: None, answer: state };
        let mut numbering = Numbering::default();
        numbering.number_next(session, *number, &seen)?;
        change(batch, &mut numbering, io.cluster.has_level(LONG_CALLS_LEVEL))
    }

    /// The failure of work that was never sent, because no session could be opened.
    fn nothing_sent(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Unknown(unknown) => {
                let reason = Reason::TimedOut(self.timeout);
                Failure::Refused(Box::new(Refused { reason, tried: unknown.tried }))
            }
            refused => refused,
        }
    }

    fn session_name(&self) -> Vec<u8> {
        format!("{}-{}", self.name, self.sessions).into_bytes()
    }

    /// The name of the session that is open, and how to reach it.
    pub(crate) fn open_session(&self) -> Option<(Access, Vec<u8>)> {
        self.session_used.map(|_| (self.dispatcher.access().clone(), self.session_name()))
    }
}

/// The request for a batch of changes, with the next number.
fn change(batch: &Batch, numbering: &mut Numbering, may_be_long: bool) -> Result<Ask, Failure> {
    if batch.kind != gate::Kind::Direct {
        return numbering.execute(&calls(batch, may_be_long)?);
    }
    numbering.transact(&batch.transaction.transaction().map_err(|error| too_large(&error))?)
}

/// Encodes the calls of a batch. They may be longer than an entry only if all nodes read such requests.
fn calls(batch: &Batch, may_be_long: bool) -> Result<Vec<u8>, Failure> {
    let encoded = batch.calls.encode();
    if may_be_long || encoded.len() <= MAX_COMMAND_BYTES {
        return Ok(encoded);
    }
    let reason = Reason::TooLarge { bytes: encoded.len() };
    Err(Failure::Refused(Box::new(Refused { reason, tried: Vec::new() })))
}

/// The failure of changes that no transaction can hold. Each step was checked when it was added, so they
/// are too many or too long together.
fn too_large(error: &Malformed) -> Failure {
    let text = format!("{error}; nothing was changed");
    let reason = Reason::Node { code: RefusalCode::TooLarge, text };
    Failure::Refused(Box::new(Refused { reason, tried: Vec::new() }))
}
