//! The blocking client: one request at a time, each with a deadline.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::{ByteReader, Configuration, Index, Malformed, NodeId, SnapshotId, Term, Time};
use raft_ops::config::Address;
use raft_state::kv::{Answer, Query};
use raft_wire::{
    EventPage, KeptSnapshot, LogPart, LogQuestion, NodeQuestion, ReplyBody, Sighting, StatusReply,
};

use super::ask::Ask;
use super::clock::Clock;
use super::connection::{Broken, Connection};
use super::dispatcher::Dispatcher;
use super::options::LATE;
use super::outcome::{UNEXPECTED, answer};
use super::reopening::{Bond, Reopening, is_left_out};
use super::run::Run;
use super::session::Numbering;
use super::socket::Paced;
use super::{AttemptResult, Done, Failure, Lost, Options, Reason, Seen, Setup};

/// A connection that was idle for longer is checked before something is sent on it.
const FRESH: Duration = Duration::from_millis(100);

/// How often a client that waits for a socket looks whether another node leads.
const DIAL_GLANCE: Duration = Duration::from_millis(5);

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
    /// Only a pipeline needs the tags: they are the numbers of its changes.
    pub(super) dispatcher: Dispatcher<Paced, u64>,
    pub(super) numbering: Numbering,
    pub(super) reopening: Reopening,
    /// When the last request succeeded. After a refusal the node may close the connection.
    succeeded: Option<Time>,
    /// The deadline of several requests that are one call together.
    all_by: Option<Time>,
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
        Client::with(options.into())
    }

    /// Like [`Client::new`], with an [`Access`](super::Access).
    ///
    /// # Panics
    ///
    /// If the options have no endpoint.
    #[must_use]
    pub fn with(setup: Setup) -> Client {
        let greeting = setup.greeting();
        Client {
            dispatcher: Dispatcher::new(setup.options, greeting, rand::random()),
            numbering: Numbering::default(),
            reopening: Reopening::default(),
            succeeded: None,
            all_by: None,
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
    pub fn node_facts(&self) -> super::NodeFacts {
        let connection = self.dispatcher.connection.as_ref();
        connection.map(|connection| connection.node_facts()).unwrap_or_default()
    }

    /// The highest feature level that the node which has answered last supports. `None` if the
    /// connection is closed.
    #[must_use]
    pub fn node_feature_level(&self) -> Option<u32> {
        Some(self.dispatcher.connection.as_ref()?.node.as_ref()?.features.highest)
    }

    /// The options with the access that the client was created with.
    pub(super) fn setup(&self) -> Setup {
        self.options().clone().with(self.dispatcher.access())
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

    /// Asks the node where it sees the other members now. Each handshake tells that too, but all nodes may
    /// move during one connection.
    #[doc(hidden)]
    pub fn update_routes(&mut self) -> Result<(), Failure> {
        let answer = self.ask_node(&NodeQuestion::Sightings)?;
        let sightings = Sighting::decode_list(&mut ByteReader::new(&answer))
            .map_err(|error| Failure::refused(Reason::Answer(error), Vec::new()))?;
        self.dispatcher.greeting.routes().learn(&sightings);
        Ok(())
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
            if client.dispatcher.connection.is_none() {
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
    /// [`MAX_CHUNK_BYTES`](raft_model::MAX_CHUNK_BYTES).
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

    /// Carries out a change, and decodes its answer.
    pub(super) fn write<T>(
        &mut self,
        ask: Ask,
        decode: impl FnOnce(&[u8]) -> Result<T, Malformed>,
    ) -> Result<Done<T>, Failure> {
        let reply = self.run(ask)?;
        self.checked(Done::decode(reply, decode))
    }

    /// Like [`Client::write`], for a change that gets the next number. It may reopen an expired session.
    pub(super) fn write_numbered<T>(
        &mut self,
        bond: Bond,
        make_ask: impl Fn(&mut Numbering) -> Result<Ask, Failure>,
        decode: impl FnOnce(&[u8]) -> Result<T, Malformed>,
    ) -> Result<Done<T>, Failure> {
        if !self.numbering.owns_next_number() {
            let ask = make_ask(&mut self.numbering)?;
            return self.write(ask, decode);
        }
        let send = |client: &mut Client| {
            let ask = make_ask(&mut client.numbering)?;
            let mut run = client.begin(ask);
            run.owns_number = true;
            client.reopening.add(bond);
            client.finish(run)
        };
        let reply = self.as_one_call(|client| match send(client) {
            Err(failure) if is_left_out(&failure) => {
                client.reopening.remove(bond);
                let ended =
                    client.numbering.session().cloned().expect("it has numbered the change");
                let successor = client.reopen(&ended).ok_or(failure)?;
                client.numbering.begin(successor);
                send(client)
            }
            result => result,
        })?;
        self.checked(Done::decode(reply, decode))
    }

    /// Asks a question, and decodes its answer.
    pub(super) fn read<T>(
        &mut self,
        ask: Ask,
        decode: impl FnOnce(&[u8]) -> Result<T, Malformed>,
    ) -> Result<Seen<T>, Failure> {
        let reply = self.run(ask)?;
        self.checked(Seen::decode(reply, decode))
    }

    pub(super) fn query_store<T>(
        &mut self,
        query: &Query<'_>,
        read: impl FnOnce(&Answer<'_>) -> Option<T>,
    ) -> Result<Seen<T>, Failure> {
        self.read(Ask::query(query, self.options().consistency)?, answer(read))
    }

    /// Makes several requests one call: together they end within [`Options::timeout`].
    pub fn as_one_call<T>(
        &mut self,
        requests: impl FnOnce(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.within(self.options().timeout, requests)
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
    pub(super) fn end_within(&self, time: Duration) -> Time {
        let end = self.clock.now() + time;
        self.all_by.map_or(end, |all_by| all_by.min(end))
    }

    /// Carries out a request.
    pub(super) fn run(&mut self, ask: Ask) -> Result<ReplyBody, Failure> {
        self.finish(self.begin(ask))
    }

    fn begin(&self, ask: Ask) -> Run {
        let options = self.options();
        Run::begin(ask, options, self.end_within(options.timeout), options.timeout)
    }

    /// Sends a request, and waits for its outcome.
    fn finish(&mut self, run: Run) -> Result<ReplyBody, Failure> {
        // A caller that isn't patient retries by itself, and a snapshot may take long.
        let logs_delay = self.options().patient && !run.ask.takes_its_time();
        let mut log_delay_at = logs_delay.then(|| self.clock.now() + LATE);
        let deadline = run.deadline;
        self.dispatcher.start(run, 0);
        loop {
            if log_delay_at.is_some_and(|due| self.clock.now() >= due) {
                log_delay_at = None;
                self.options().log_search();
            }
            self.send(deadline);
            self.wait(log_delay_at.unwrap_or(deadline));
            if let Some((_, result)) = self.dispatcher.take_ended() {
                return result;
            }
        }
    }

    /// Connects if that is needed, and sends what is due, until `latest` at most.
    pub(super) fn send(&mut self, latest: Time) {
        self.advance(latest);
        self.flush(self.dispatcher.timer().map_or(latest, |timer| timer.min(latest)));
    }

    /// Like [`Client::send`], but leaves the requests in the output of the connection.
    pub(super) fn advance(&mut self, latest: Time) {
        let now = self.clock.now();
        // Anything sent into a closed connection would needlessly have an unknown outcome.
        if self.dispatcher.in_flight == 0
            && self.succeeded.take().is_none_or(|at| now.since(at) >= FRESH)
        {
            self.receive(Duration::ZERO);
        }
        if let Some(dial) = self.dispatcher.advance(now) {
            self.dial(dial.address, self.clock.instant(dial.until.min(latest)));
        }
    }

    /// Opens a socket. A thread does that, so that a silent host doesn't keep the client from a new leader.
    fn dial(&mut self, address: Address, deadline: Instant) {
        let (sender, dialed) = mpsc::channel();
        let thread_address = address.clone();
        let dial = move || {
            // This fails if the client has turned to another node meanwhile.
            let _ = sender.send(Paced::dial(&thread_address, deadline));
        };
        let is_on_thread = self.dispatcher.may_ask_lookout()
            && thread::Builder::new().name("connect".to_owned()).spawn(dial).is_ok();
        if !is_on_thread {
            return self.dispatcher.dialed(Paced::dial(&address, deadline));
        }
        while self.dispatcher.is_connecting() {
            match dialed.recv_timeout(DIAL_GLANCE) {
                Ok(socket) => return self.dispatcher.dialed(socket),
                Err(RecvTimeoutError::Timeout) => self.dispatcher.break_silence(self.clock.now()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    pub(super) fn flush(&mut self, latest: Time) {
        let deadline = self.clock.instant(latest);
        if let Some(connection) = &mut self.dispatcher.connection
            && let Err(error) = connection.flush(deadline)
        {
            self.dispatcher.close(error.into());
        }
    }

    /// Waits for something to happen, until `latest` at most.
    pub(super) fn wait(&mut self, latest: Time) {
        let Some(timer) = self.dispatcher.timer().filter(|_| self.dispatcher.is_waiting()) else {
            return;
        };
        let now = self.clock.now();
        let left = timer.min(latest).since(now);
        if self.dispatcher.connection.is_none() {
            thread::sleep(left);
        }
        self.receive(left);
        // Only now is it certain that no reply came in time, however late the client has looked.
        self.dispatcher.handle_timeout(now);
        let has_succeeded = matches!(self.dispatcher.ended.back(), Some((_, Ok(_))));
        self.succeeded = has_succeeded.then(|| self.clock.now());
    }

    /// Processes what arrives within this time, or else all that has already arrived.
    fn receive(&mut self, time: Duration) {
        if let Some(connection) = &self.dispatcher.connection
            && let Err(error) = connection.socket().allow_read(time)
        {
            return self.dispatcher.close(error.into());
        }
        self.dispatcher.read();
    }

    /// Waits for the next reply to the last request, which has several.
    pub(super) fn further_reply(&mut self) -> Result<ReplyBody, AttemptResult> {
        let deadline = self.clock.instant(self.end_within(self.options().timeout));
        let Some(connection) = &mut self.dispatcher.connection else {
            return Err(AttemptResult::Cut);
        };
        let result = loop {
            match connection.receive(deadline, Connection::next_reply) {
                Ok(Some(reply)) if reply.id == self.dispatcher.last_id => {
                    self.succeeded = None;
                    return Ok(reply.body);
                }
                Ok(Some(_)) => {}
                Ok(None) => break AttemptResult::Silent,
                Err(Broken::Tls(error)) => break AttemptResult::Unwelcome(error.to_string()),
                Err(broken) => break Lost::from(broken).result(),
            }
        };
        self.dispatcher.disconnect();
        Err(result)
    }

    /// Closes the connection if the node gave an answer that doesn't belong to the request.
    pub(super) fn checked<T>(&mut self, result: Result<T, Failure>) -> Result<T, Failure> {
        if result.as_ref().is_err_and(Failure::is_unreadable) {
            self.dispatcher.disconnect();
        }
        result
    }
}
