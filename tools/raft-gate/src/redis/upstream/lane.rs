//! One question or one batch of changes at a time, from its start to its end.

use std::time::Duration;

use mio::{Registry, Token};
use raft_node::client::rules::{
    Ask, Call, Event, Finder, Greeting, Lost, Next, Numbering, Session, Unopened,
};
use raft_node::client::{Access, Endpoint, Failure, Options, Reason, Refused, Seen};
use raft_node::daemon;
use raft_node::kv::{Answer, Query};
use raft_node::model::{Index, LogTime, Malformed, Time};
use raft_node::wire::{Consistency, RefusalCode, ReplyBody};

use super::dialer::{Dialed, Dialer};
use super::link::{Link, Said};
use crate::redis::gate::Work;

/// A session that wasn't used for so long isn't used again: the cluster evicts it when it was idle
/// for its timeout, which is an hour unless the cluster was bootstrapped with another one.
const FRESH_SESSION: Duration = Duration::from_secs(600);

/// What a lane carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LaneKind {
    Changes,
    Reads,
}

/// A piece of work that has ended.
pub(crate) type Ended = (Work, Result<ReplyBody, Failure>);

/// One question or one batch of changes at a time.
#[derive(Debug)]
pub(crate) struct Lane {
    pub(crate) kind: LaneKind,
    number: usize,
    token: Token,
    options: Options,
    greeting: Greeting,
    /// As whom the lane connects.
    access: Access,
    /// When it last began something.
    pub(super) used: Time,
    finder: Finder,
    link: Option<Link>,
    /// The node to which a connection is being opened.
    dialing: Option<Endpoint>,
    /// The number of the last connection that was begun. Earlier ones come too late.
    attempt: u64,
    /// What the lane waits for, if it has something to do.
    waits: Waits,
    call: Option<Call>,
    purpose: Purpose,
    work: Option<Work>,
    /// When the call has to hear that time has passed.
    deadline: Option<Time>,
    numbering: Numbering,
    /// What the names of the lane's sessions begin with.
    name: String,
    /// How many sessions were begun. None has the name of another one, so that no number is taken for
    /// one of an earlier session.
    sessions: u64,
    /// When the session was used last; `None` if none is open.
    session_used: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Waits {
    Nothing,
    Connection,
    Reply,
    Pause,
}

/// What the present call is for.
#[derive(Clone, Debug)]
enum Purpose {
    /// It asks for the log time, with which a session can begin.
    AskSession,
    OpenSession(Session),
    /// It asks for what the cluster remembers of a session that a client uses.
    AskNumber,
    Work,
}

/// What a lane needs from the event loop.
pub(crate) struct Io<'a> {
    pub(crate) registry: &'a Registry,
    pub(crate) dialer: &'a Dialer,
    pub(crate) now: Time,
}

impl Lane {
    pub(crate) fn new(
        kind: LaneKind,
        number: usize,
        token: Token,
        options: Options,
        (greeting, access): (&Greeting, &Access),
        seed: u64,
    ) -> Lane {
        let finder = Finder::new(options.endpoints.clone(), options.fixed, seed);
        Lane {
            kind,
            number,
            token,
            options,
            greeting: greeting.clone().with(access),
            access: access.clone(),
            used: Time::ZERO,
            finder,
            link: None,
            dialing: None,
            attempt: 0,
            waits: Waits::Nothing,
            call: None,
            purpose: Purpose::Work,
            work: None,
            deadline: None,
            numbering: Numbering::default(),
            name: format!("gate-{seed:016x}"),
            sessions: 0,
            session_used: None,
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.work.is_none()
    }

    /// How many commands the batch of changes holds that is under way.
    pub(super) fn commands(&self) -> usize {
        match &self.work {
            Some(Work::Changes(batch)) => batch.commands(),
            _ => 0,
        }
    }

    /// Whether it connects as this user.
    pub(super) fn acts_as(&self, access: &Access) -> bool {
        self.access == *access
    }

    /// Connects as this user from now on. The lane must be idle. Its session can be used by all.
    pub(super) fn act_as(&mut self, access: &Access) {
        if !self.acts_as(access) {
            daemon::keep_secrets();
            self.disconnect();
            self.greeting = self.greeting.clone().with(access);
            self.access = access.clone();
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.link = None;
    }

    /// When [`Lane::time_passed`] has something to do.
    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Begins a piece of work. Returns it if it has ended already.
    pub(crate) fn begin(&mut self, work: Work, io: &Io<'_>) -> Option<Ended> {
        assert!(self.is_idle(), "a lane carries one piece of work at a time");
        self.work = Some(work);
        self.used = io.now;
        if let Some(Work::Once(once)) = &self.work {
            self.purpose = Purpose::AskNumber;
            return self.call(Session::ask(&once.session), io);
        }
        let is_fresh = |used: Time| io.now.since(used) < FRESH_SESSION;
        if self.kind == LaneKind::Changes && !self.session_used.is_some_and(is_fresh) {
            self.numbering.end();
            self.sessions += 1;
            self.purpose = Purpose::AskSession;
            return self.call(Session::ask(&self.session_name()), io);
        }
        self.begin_work(io)
    }

    /// Sends the work itself.
    fn begin_work(&mut self, io: &Io<'_>) -> Option<Ended> {
        self.purpose = Purpose::Work;
        let ask = match self.work.as_ref().expect("the lane has work") {
            Work::Changes(batch) => match batch.transaction.transaction() {
                Ok(transaction) => {
                    self.session_used = Some(io.now);
                    self.numbering.transact(&transaction)
                }
                Err(error) => Err(too_large(&error)),
            },
            Work::Lookups(batch) => Ask::lookup(&batch.next(), Consistency::Lease),
            Work::Once(_) => unreachable!("it has a number of its own"),
            Work::Page(page) => Ask::query(&Query::Scan(page.scan()), Consistency::Lease),
            Work::Logins(logins) => Ok(Ask::known_users(&logins.query, Consistency::Lease)),
        };
        self.call(ask, io)
    }

    fn call(&mut self, ask: Result<Ask, Failure>, io: &Io<'_>) -> Option<Ended> {
        let ask = match ask {
            Ok(ask) => ask,
            Err(failure) => return self.end(Err(failure), io),
        };
        let since = self.work.as_ref().map_or(io.now, Work::since);
        // What has waited for its turn has less time left.
        let left = self.options.timeout.saturating_sub(io.now.since(since));
        let options = Options { timeout: left.max(LEAST_TIMEOUT), ..self.options.clone() };
        let (call, next) = Call::begin(ask, &options, &mut self.finder, io.now);
        self.call = Some(call);
        self.follow(next, io)
    }

    /// Does what the call needs next. Returns the work if it has ended.
    fn follow(&mut self, mut next: Next, io: &Io<'_>) -> Option<Ended> {
        loop {
            let event = match next {
                Next::Connect { endpoint, until } => {
                    self.deadline = Some(until);
                    self.waits = Waits::Connection;
                    let is_it =
                        |link: &Link| link.is_greeted && link.endpoint.address == endpoint.address;
                    if !self.link.as_ref().is_some_and(|link| is_it(link) && !link.is_outdated()) {
                        self.link = None;
                        self.attempt += 1;
                        io.dialer.dial(self.number, self.attempt, &endpoint, until.since(io.now));
                        self.dialing = Some(endpoint);
                        return None;
                    }
                    Event::Connected
                }
                Next::Send { until } => {
                    self.deadline = Some(until);
                    self.waits = Waits::Reply;
                    let link = self.link.as_mut().expect("the call was told of a connection");
                    let call = self.call.as_ref().expect("it is this call that goes on");
                    if link.send(call).is_ok() {
                        return None;
                    }
                    self.link = None;
                    Event::Lost(Lost::Cut)
                }
                Next::Pause { until } => {
                    self.deadline = Some(until);
                    self.waits = Waits::Pause;
                    return None;
                }
                Next::End(result) => return self.call_ended(result, io),
            };
            next = self.tell(event, io.now);
        }
    }

    fn tell(&mut self, event: Event, now: Time) -> Next {
        let call = self.call.as_mut().expect("something was waited for");
        call.handle(&mut self.finder, now, event)
    }

    fn happened(&mut self, event: Event, io: &Io<'_>) -> Option<Ended> {
        let next = self.tell(event, io.now);
        self.follow(next, io)
    }

    fn call_ended(&mut self, result: Result<ReplyBody, Failure>, io: &Io<'_>) -> Option<Ended> {
        self.waits = Waits::Nothing;
        self.deadline = None;
        self.call = None;
        if result.as_ref().is_err_and(Failure::is_unreadable) {
            self.link = None;
        }
        match (std::mem::replace(&mut self.purpose, Purpose::Work), result) {
            (Purpose::AskSession, Ok(ReplyBody::Answer { log_time, .. })) => {
                let session = Session::new(&self.session_name(), log_time);
                let open = session.open();
                self.purpose = Purpose::OpenSession(session);
                self.call(open, io)
            }
            (Purpose::OpenSession(session), Ok(_)) => {
                self.numbering.begin(session);
                self.session_used = Some(io.now);
                self.begin_work(io)
            }
            (Purpose::AskNumber, Ok(ReplyBody::Answer { answer, log_time, .. })) => {
                let ask = self.number(&answer, log_time);
                self.call(ask, io)
            }
            // Nothing of the work itself was sent.
            (Purpose::AskSession | Purpose::AskNumber | Purpose::OpenSession(_), Err(failure)) => {
                self.end(Err(self.nothing_sent(failure)), io)
            }
            (_, result) => self.end(result, io),
        }
    }

    fn end(&mut self, result: Result<ReplyBody, Failure>, io: &Io<'_>) -> Option<Ended> {
        let work = self.work.take()?;
        let is_own = !matches!(work, Work::Once(_));
        if let Err(failure) = &result
            && is_own
            && failure.is_by_end_of_session()
        {
            // The cluster has evicted the session, or was restored from an earlier backup. If that was
            // the answer to the first attempt, nothing was done.
            self.session_used = None;
            let has_time = io.now.since(work.since()) < self.options.timeout;
            if failure.tried().is_empty() && has_time {
                return self.begin(work, io);
            }
        }
        Some((work, result))
    }

    /// A connection is open, or couldn't be opened.
    pub(crate) fn dialed(&mut self, dialed: Dialed, io: &Io<'_>) -> Option<Ended> {
        if dialed.attempt != self.attempt || self.waits != Waits::Connection {
            return None;
        }
        let endpoint = self.dialing.take()?;
        let link = dialed.result.map_err(Unopened::from).and_then(|stream| {
            let mut link = Link::open(stream, endpoint, &self.greeting, io.registry, self.token)?;
            link.flush()?;
            Ok(link)
        });
        match link {
            Ok(link) => {
                self.link = Some(link);
                None
            }
            Err(unopened) => self.happened(Event::Unopened(unopened), io),
        }
    }

    /// Something has happened on the lane's connection.
    pub(crate) fn ready(&mut self, io: &Io<'_>) -> Option<Ended> {
        while let Some(link) = &mut self.link {
            let event = match link.flush() {
                Err(error) => Some(link.ended(error)),
                Ok(()) => link.hear(),
            };
            let ended = match (event?, self.waits) {
                (Said::Greeted, Waits::Connection) => self.happened(Event::Connected, io),
                (Said::Refused(unopened), Waits::Connection) => {
                    self.link = None;
                    self.happened(Event::Unopened(unopened), io)
                }
                (Said::Replied(body), Waits::Reply) => self.happened(Event::Replied(body), io),
                (Said::Lost(lost), waits) => {
                    self.link = None;
                    match waits {
                        Waits::Reply => self.happened(Event::Lost(lost), io),
                        _ => None,
                    }
                }
                // A reply that nobody waits for any more.
                _ => None,
            };
            if ended.is_some() {
                return ended;
            }
        }
        None
    }

    /// Checks the deadline of what the lane waits for.
    pub(crate) fn time_passed(&mut self, io: &Io<'_>) -> Option<Ended> {
        if self.deadline.is_none_or(|deadline| io.now < deadline) {
            return None;
        }
        match self.waits {
            Waits::Connection => {
                self.link = None;
                self.attempt += 1;
            }
            // Who has read nothing for so long may read nothing more: its requests would pile up.
            Waits::Reply => self.link = None,
            Waits::Pause | Waits::Nothing => {}
        }
        self.happened(Event::TimePassed, io)
    }

    /// Gives a client's command the number that the client has chosen. `answer` says what the cluster
    /// remembers of the session.
    fn number(&self, answer: &[u8], log_time: LogTime) -> Result<Ask, Failure> {
        let Some(Work::Once(once)) = &self.work else { panic!("{:?} has no number", self.work) };
        let state = match Answer::decode(answer) {
            Ok(Answer::Session(state)) => state,
            _ => None,
        };
        let (read_index, heard_ago) = (Index::ZERO, None);
        let seen = Seen { read_index, log_time, heard_ago, answer: state };
        let mut numbering = Numbering::default();
        numbering.number_next(&once.session, once.number, &seen)?;
        numbering.transact(&once.transaction.transaction().map_err(|error| too_large(&error))?)
    }

    /// The failure of work that was never sent, because no session could be opened.
    fn nothing_sent(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Unknown(unknown) => {
                let reason = Reason::TimedOut(self.options.timeout);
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
        self.session_used.map(|_| (self.access.clone(), self.session_name()))
    }
}

/// A call gets at least this long, whatever its work has waited.
const LEAST_TIMEOUT: Duration = Duration::from_millis(100);

/// The failure of changes that no transaction can hold. Each step was checked when it was added, so they
/// are too many or too long together.
fn too_large(error: &Malformed) -> Failure {
    let text = format!("{error}; nothing was changed");
    let reason = Reason::Node { code: RefusalCode::TooLarge, text };
    Failure::Refused(Box::new(Refused { reason, tried: Vec::new() }))
}
