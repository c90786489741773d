//! The blocking client: one request at a time, each with a deadline.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::ask::Ask;
use super::call::{Call, Event, Next};
use super::channel::Greeting;
use super::clock::Clock;
use super::finder::Finder;
use super::link::{Link, ReceiveError};
use super::run::LATE;
use super::session::{Numbering, Session};
use super::{AttemptResult, Done, Doubt, Endpoint, Failure, Options, Reason, Seen, Setup};
use crate::kv::{Answer, Query};
use crate::model::{Configuration, Index, Malformed, NodeId, SnapshotId, StartNumber, Term, Time};
use crate::wire::{
    EventPage, KeptSnapshot, LogPart, LogQuestion, NodeQuestion, ReplyBody, StatusReply,
};

/// A blocking client of a cluster. It sends one request at a time.
///
/// It finds the leader and follows it. Every call ends within [`Options::timeout`], in one of three
/// ways: done, refused (certainly without effect), or unknown. Until then the client retries
/// whatever is safe to repeat: reads, changes in a session, and every request whose earlier
/// attempts certainly had no effect. If there is no answer after a second, it logs which nodes it
/// tries (crate `log`, level info).
///
/// ```
/// # mod lone_node { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lone_node/mod.rs")); }
/// use raft_node::client::{Client, Endpoint, Failure, Options};
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let mut client = Client::new(Options::new(vec![endpoint]));
/// match client.put(b"user:1", b"ann") {
///     Ok(done) => println!("version {}, entry {}", done.answer, done.id),
///     Err(Failure::Refused(refused)) => println!("nothing was changed: {refused}"),
///     Err(Failure::Unknown(unknown)) => println!("{unknown}"),
/// }
/// let seen = client.get(&[b"user:1"])?;
/// assert_eq!(seen.answer[0].as_ref().map(|value| value.value.as_slice()), Some(&b"ann"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Client {
    pub(super) options: Options,
    greeting: Greeting,
    pub(super) finder: Finder,
    link: Option<Link>,
    pub(super) numbering: Numbering,
    next_id: u64,
    /// The deadline of several requests that are one call together.
    all_by: Option<Time>,
    clock: Clock,
}

impl Client {
    /// Creates a client, which connects when it sends its first request.
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn new(options: Options) -> Client {
        Client::with(options.into())
    }

    /// Like [`Client::new`], with an [`Access`](super::Access).
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn with(setup: Setup) -> Client {
        let Setup { options, access } = setup;
        let finder = Finder::new(options.endpoints.clone(), options.fixed, rand::random());
        let greeting = Greeting::new(options.cluster.as_deref(), StartNumber(rand::random()));
        let greeting = greeting.with(&access);
        Client {
            options,
            greeting,
            finder,
            link: None,
            numbering: Numbering::default(),
            next_id: 1,
            all_by: None,
            clock: Clock::start(),
        }
    }

    /// The options that the client was created with.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The verified certificate of the node that has answered last. `None` if the connection doesn't
    /// use TLS, or is closed.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn node_certificate(&self) -> Option<&crate::tls::Certificate> {
        self.link.as_ref()?.connection.node_certificate()
    }

    /// The highest feature level that the node which has answered last supports. `None` if the
    /// connection is closed.
    #[must_use]
    pub fn node_feature_level(&self) -> Option<u32> {
        self.link.as_ref().map(|link| link.feature_level)
    }

    /// The options with the access that the client was created with.
    pub(super) fn setup(&self) -> Setup {
        self.options.clone().with(self.greeting.access())
    }

    /// Reads the status of the node that answers. A leader also reports on the other nodes.
    pub fn status(&mut self) -> Result<Box<StatusReply>, Failure> {
        match self.run(Ask::status())? {
            ReplyBody::Status(status) => Ok(status),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Asks something about the node that answers, and returns its encoded answer.
    pub fn ask_node(&mut self, question: &NodeQuestion) -> Result<Bytes, Failure> {
        match self.run(Ask::about_node(question))? {
            ReplyBody::Answer { answer, .. } => Ok(answer),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Reads a page of the events that the node has recorded. `from` is 0, or where the page before
    /// ended.
    pub fn events(&mut self, from: u64) -> Result<EventPage, Failure> {
        let answer = self.ask_node(&NodeQuestion::Events { from })?;
        let page = EventPage::decode(&answer);
        self.checked(page.map_err(|error| Failure::refused(Reason::Answer(error), Vec::new())))
    }

    /// Sends a small request and measures how long the answer takes.
    pub fn ping(&mut self) -> Result<Duration, Failure> {
        self.as_one_call(|client| {
            // Connecting and the search for a node don't count.
            if client.link.is_none() {
                client.run(Ask::ping())?;
            }
            let start = Instant::now();
            client.run(Ask::ping())?;
            Ok(start.elapsed())
        })
    }

    /// Asks the leader to transfer leadership to `to`, or to the most advanced of the others.
    /// Returns the new leader and its term.
    pub fn transfer_leadership(&mut self, to: Option<NodeId>) -> Result<(NodeId, Term), Failure> {
        match self.run(Ask::transfer(to))? {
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
    ) -> Result<Index, Failure> {
        match self.run(Ask::change_members(expected, members))? {
            ReplyBody::Members { index } => Ok(index),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Asks the leader to have every node take a snapshot at the same entry. Returns the leader's
    /// snapshot, once it is durable there.
    pub fn take_snapshot(&mut self) -> Result<KeptSnapshot, Failure> {
        match self.run(Ask::take_snapshot())? {
            ReplyBody::Snapshots(taken) => taken
                .first()
                .copied()
                .ok_or_else(|| Failure::refused(Reason::Answer(UNEXPECTED), Vec::new())),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Lists the snapshots that the node keeps, the newest first.
    pub fn snapshots(&mut self) -> Result<Vec<KeptSnapshot>, Failure> {
        match self.run(Ask::snapshots())? {
            ReplyBody::Snapshots(kept) => Ok(kept),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Reads the file of a snapshot that the node keeps, from `offset` on, which must be before the
    /// end of the file. Returns at least one byte and at most
    /// [`MAX_CHUNK_BYTES`](crate::model::MAX_CHUNK_BYTES).
    pub fn snapshot_chunk(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, Failure> {
        match self.run(Ask::snapshot_chunk(snapshot, offset))? {
            ReplyBody::Piece(bytes) if !bytes.is_empty() => Ok(bytes),
            ReplyBody::Piece(_) => Err(Failure::refused(Reason::Answer(UNEXPECTED), Vec::new())),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Reads entries of the node's log, and the state of the log.
    pub fn log(&mut self, question: LogQuestion) -> Result<LogPart, Failure> {
        match self.run(Ask::log(question))? {
            ReplyBody::Log(part) => Ok(part),
            other => unreachable!("a call ends with the kind that was asked for, not {other:?}"),
        }
    }

    /// Takes the client apart for a pipeline, which continues with its connection and its leader.
    pub(super) fn into_parts(self, session: Session) -> ClientParts {
        let Client { options, greeting, finder, link, clock, .. } = self;
        ClientParts { options, greeting, finder, link, session, clock }
    }

    pub(super) fn carry_out<T>(
        &mut self,
        ask: Ask,
        read: impl FnOnce(&Answer<'_>) -> Option<T>,
    ) -> Result<Done<T>, Failure> {
        let ReplyBody::Done { at, answer } = self.run(ask)? else {
            unreachable!("a call ends with the kind that was asked for");
        };
        let unreadable = |error| Failure::unknown(Doubt::Answer(error), Vec::new());
        let result = Answer::decode(&answer)
            .and_then(|answer| read(&answer).ok_or(UNEXPECTED))
            .map_err(unreadable);
        self.checked(result.map(|answer| Done { id: at, answer }))
    }

    pub(super) fn query<T>(
        &mut self,
        query: &Query<'_>,
        read: impl FnOnce(Answer<'_>) -> Option<T>,
    ) -> Result<Seen<T>, Failure> {
        self.question(Ask::query(query, self.options.consistency)?, read)
    }

    pub(super) fn question<T>(
        &mut self,
        ask: Ask,
        read: impl FnOnce(Answer<'_>) -> Option<T>,
    ) -> Result<Seen<T>, Failure> {
        let ReplyBody::Answer { read_index, log_time, heard_ago, answer } = self.run(ask)? else {
            unreachable!("a call ends with the kind that was asked for");
        };
        let unreadable = |error| Failure::refused(Reason::Answer(error), Vec::new());
        let result = Answer::decode(&answer)
            .and_then(|answer| read(answer).ok_or(UNEXPECTED))
            .map_err(unreadable);
        self.checked(result.map(|answer| Seen { read_index, log_time, heard_ago, answer }))
    }

    /// Makes several requests one call: together they end within [`Options::timeout`].
    pub fn as_one_call<T>(
        &mut self,
        requests: impl FnOnce(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.within(self.options.timeout, requests)
    }

    /// Makes several requests that together end within this time, and each of them within
    /// [`Options::timeout`].
    pub fn within<T>(
        &mut self,
        time: Duration,
        requests: impl FnOnce(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (outer, end) = (self.all_by, self.end_within(time));
        self.all_by = Some(end);
        let result = requests(self);
        self.all_by = outer;
        result
    }

    /// The deadline of a request that may take this time, but no longer than the call it is part
    /// of.
    fn end_within(&self, time: Duration) -> Time {
        let end = self.clock.now() + time;
        self.all_by.map_or(end, |all_by| all_by.min(end))
    }

    /// Does what a call asks for until it has ended.
    pub(super) fn run(&mut self, ask: Ask) -> Result<ReplyBody, Failure> {
        let (now, deadline) = (self.clock.now(), self.end_within(self.options.timeout));
        // A caller that isn't patient retries by itself, and a snapshot may take long.
        let is_logged = self.options.patient && !ask.takes_its_time();
        let mut late = is_logged.then(|| now + LATE);
        let (mut call, mut next) =
            Call::begin_by(deadline, ask, &self.options, &mut self.finder, now);
        loop {
            let is_late = late.is_some_and(|late| self.clock.now() >= late);
            if is_late && !matches!(next, Next::End(_)) {
                self.options.log_search();
                late = None;
            }
            let event = match next {
                Next::Connect { endpoint, until } => self.connect(&endpoint, until),
                Next::Send { until } => self.exchange(&call, until, &mut late),
                Next::Pause { until } => {
                    thread::sleep(until.since(self.clock.now()));
                    Event::TimePassed
                }
                Next::End(result) => return self.checked(result),
            };
            next = call.handle(&mut self.finder, self.clock.now(), event);
        }
    }

    /// Keeps the open connection if it leads to this node, or opens a new one.
    fn connect(&mut self, endpoint: &Endpoint, until: Time) -> Event {
        if let Some(link) = &mut self.link
            && link.endpoint.address == endpoint.address
            && !link.is_closed()
        {
            return Event::Connected;
        }
        self.link = None;
        match Link::open(endpoint, &self.greeting, self.clock.instant(until)) {
            Ok(link) => {
                self.link = Some(link);
                Event::Connected
            }
            Err(unopened) => Event::Unopened(unopened),
        }
    }

    /// Sends the request and waits for its reply. If sending fails, the request still counts as
    /// sent, since part or all of it may have arrived. If there is no reply by `late`, that is
    /// logged once.
    fn exchange(&mut self, call: &Call, until: Time, late: &mut Option<Time>) -> Event {
        let mut link = self.link.take().expect("the call was told that it is connected");
        if call.ask().has_effect() {
            // The name is checked once for each connection.
            self.options.check_name(&std::mem::take(&mut link.cluster_name));
        }
        let id = self.next_id;
        self.next_id += 1;
        call.gather(&mut link.connection.channel, id);
        let deadline = self.clock.instant(until);
        let mut received = || -> Result<ReplyBody, ReceiveError> {
            link.flush(deadline)?;
            loop {
                let so_far = late.map_or(until, |late| late.min(until));
                match link.reply(self.clock.instant(so_far)) {
                    Ok(reply) if reply.id == id => return Ok(reply.body),
                    // This answers an earlier request, which has timed out.
                    Ok(_) => {}
                    Err(ReceiveError::Silent) if so_far < until => {
                        self.options.log_search();
                        *late = None;
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        match received() {
            Ok(body) => {
                self.link = Some(link);
                Event::Replied(body)
            }
            Err(error) => error.lost().map_or(Event::TimePassed, Event::Lost),
        }
    }

    /// Waits for the next reply to the last request, which has several.
    pub(super) fn further_reply(&mut self) -> Result<ReplyBody, AttemptResult> {
        let deadline = self.clock.instant(self.end_within(self.options.timeout));
        let Some(link) = &mut self.link else { return Err(AttemptResult::Cut) };
        loop {
            match link.reply(deadline) {
                Ok(reply) if reply.id == self.next_id - 1 => return Ok(reply.body),
                Ok(_) => {}
                Err(error) => {
                    self.link = None;
                    return Err(error.result());
                }
            }
        }
    }

    /// Closes the connection. The next request opens another one.
    pub(super) fn disconnect(&mut self) {
        self.link = None;
    }

    /// Closes the connection if the node gave an answer that doesn't belong to the request.
    pub(super) fn checked<T>(&mut self, result: Result<T, Failure>) -> Result<T, Failure> {
        if result.as_ref().is_err_and(Failure::is_unreadable) {
            self.link = None;
        }
        result
    }
}

/// The answer belongs to another kind of request.
pub(super) const UNEXPECTED: Malformed =
    Malformed::Invalid { field: "answer", offset: 0, found: 0 };

/// The parts of a client that has opened a session.
pub(super) struct ClientParts {
    pub(super) options: Options,
    pub(super) greeting: Greeting,
    pub(super) finder: Finder,
    pub(super) link: Option<Link>,
    pub(super) session: Session,
    pub(super) clock: Clock,
}
