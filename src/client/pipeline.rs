//! Many changes in flight at a time, each applied exactly once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::thread;

use super::ask::check_length;
use super::blocking::ClientParts;
use super::call::{MAX_CONNECT_TIME, is_final, named, patience, waits};
use super::channel::{ChannelEvent, Greeting};
use super::clock::Clock;
use super::finder::{Finder, Step};
use super::link::{Link, ReceiveError};
use super::run::{LATE, Run, failure, refused_by_store};
use super::session::Session;
use super::{Changed, Client, Done, Doubt, Endpoint, Failure, Options, Reason, Setup};
use crate::kv::{Answer, Command, Operation};
use crate::model::{LogId, Malformed, Term, Time};
use crate::wire::{RefusalCode, Reply, ReplyBody};

/// The most bytes of changes in flight; the last change may exceed this. A node stops reading while
/// its replies aren't read, so everything in flight must fit into the buffers between client and
/// node.
const MAX_BYTES: usize = 1 << 20;

/// Sends many changes over one connection without waiting for the answer to each.
///
/// A pipeline has a session of its own: when a leader fails, it sends all unanswered changes again
/// to the next one, and yet each is applied exactly once. Changes that are in flight at the same
/// time may take effect in any order.
///
/// ```
/// # mod lone_node { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lone_node/mod.rs")); }
/// use raft_node::client::{Endpoint, Options, Pipeline};
/// use raft_node::kv::Operation;
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let options = Options::new(vec![endpoint]);
/// let mut pipeline = Pipeline::open(options, b"loader-1")?;
/// for number in 0..1000 {
///     let (key, value) = (format!("key:{number}"), number.to_string());
///     let put = Operation::Put { key: key.as_bytes(), value: value.as_bytes() };
///     while pipeline.submit(&put).is_none() {
///         let (ticket, result) = pipeline.receive()?.expect("it is full");
///         println!("{ticket:?}: entry {}", result?.id);
///     }
/// }
/// while let Some((ticket, result)) = pipeline.receive()? {
///     println!("{ticket:?}: entry {}", result?.id);
/// }
/// pipeline.close()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Pipeline {
    options: Options,
    greeting: Greeting,
    finder: Finder,
    link: Option<Link>,
    /// Whether the finder knows that the node on this connection applies changes. A node that is
    /// busy has to show it again.
    found: bool,
    /// Whether the node on this connection has said that it doesn't lead, or the client has a new token
    /// or certificate. The connection gets no more changes, and is left when the node has answered those
    /// that it has: otherwise their outcomes would be unknown.
    is_leaving: bool,
    /// The leader that it has named.
    hint: Option<(Term, Endpoint)>,
    session: Session,
    /// The unanswered changes, by number.
    pending: BTreeMap<u64, Change>,
    pending_bytes: usize,
    /// The numbers of changes that the node couldn't take just then, and when to send them again.
    again: BTreeSet<u64>,
    again_at: Time,
    /// Outcomes that weren't returned yet, in the order in which they arrived.
    ready: VecDeque<Received>,
    clock: Clock,
    /// Buffers of answered changes, for reuse.
    spare: Vec<Vec<u8>>,
}

/// An unanswered change.
#[derive(Debug)]
struct Change {
    encoded: Vec<u8>,
    /// Whether it was sent on the present connection and no reply has arrived since.
    is_sent: bool,
    /// Why the change may have been applied, if the outcome of an earlier attempt is unknown.
    doubt: Option<Doubt>,
}

/// The number of a submitted change. Numbers rise in the order of submission.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// A change and its outcome.
pub type Received = (Ticket, Result<Done<Changed>, Failure>);

impl Pipeline {
    /// Connects to the leader and opens a session of this name. It replaces an open session of the
    /// same name, so two pipelines need two names.
    pub fn open(options: Options, name: &[u8]) -> Result<Pipeline, Failure> {
        Pipeline::open_with(options.into(), name)
    }

    /// Like [`Pipeline::open`], with an [`Access`](super::Access).
    pub fn open_with(setup: Setup, name: &[u8]) -> Result<Pipeline, Failure> {
        let opened = Client::with(setup).into_session(name)?;
        let ClientParts { options, greeting, finder, link, session, clock } = opened;
        Ok(Pipeline {
            options,
            greeting,
            finder,
            link,
            found: false,
            is_leaving: false,
            hint: None,
            session,
            pending: BTreeMap::new(),
            pending_bytes: 0,
            again: BTreeSet::new(),
            again_at: Time::ZERO,
            ready: VecDeque::new(),
            clock,
            spare: Vec::new(),
        })
    }

    /// How many changes are in flight.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.pending.len()
    }

    /// Submits a change, which is sent by the next [`Pipeline::receive`] or [`Pipeline::flush`].
    /// Returns `None` if no more changes may be in flight: call [`Pipeline::receive`] first.
    pub fn submit(&mut self, operation: &Operation<'_>) -> Option<Ticket> {
        if !self.has_room() {
            return None;
        }
        if self.pending.is_empty() && self.link.as_mut().is_some_and(Link::is_closed) {
            self.link = None;
        }
        if self.link.as_ref().is_some_and(|link| link.connection.is_outdated()) {
            self.is_leaving = true;
            self.leave_if_answered();
        }
        let lowest = self.pending.keys().next().copied().unwrap_or(self.session.next());
        let number = self.session.take();
        let session = Some(self.session.part(number, lowest));
        let mut encoded = self.spare.pop().unwrap_or_default();
        Command::Change { session, operation: *operation }.encode(&mut encoded);
        if let Err(failure) = check_length(&encoded) {
            self.ready.push_back((Ticket(number), Err(failure)));
            return Some(Ticket(number));
        }
        let link = self.link.as_mut().filter(|_| !self.is_leaving);
        let is_sent = link.is_some();
        if let Some(link) = link {
            link.connection.channel.encoded_change(number, self.options.timeout, &encoded);
        }
        self.pending_bytes += encoded.len();
        let change = Change { encoded, is_sent, doubt: None };
        self.pending.insert(number, change);
        Some(Ticket(number))
    }

    /// Whether another change can be submitted before one is received.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let lowest = self.pending.keys().next().copied().unwrap_or(self.session.next());
        // A single change may be longer than the limit.
        let fits = self.pending.is_empty() || self.pending_bytes < MAX_BYTES;
        fits && self.session.has_room(lowest)
    }

    /// Sends the submitted changes with one write. If the node doesn't read them, this ends after
    /// [`Options::timeout`].
    pub fn flush(&mut self) {
        let deadline = self.clock.instant(self.clock.now() + self.options.timeout);
        if let Some(link) = &mut self.link
            && link.flush(deadline).is_err()
        {
            // If they can't be sent now, the next `receive` sends them again.
            self.leave();
        }
    }

    /// Sends the submitted changes and waits for the next outcome. Outcomes are returned in the
    /// order in which they arrive. Returns `None` if nothing is in flight.
    ///
    /// # Errors
    ///
    /// If there was no outcome within [`Options::timeout`]. [`Failure::Refused`] means that none of
    /// the changes in flight was applied so far, [`Failure::Unknown`] that some may have been. All
    /// of them stay in flight: call this again to keep trying.
    pub fn receive(&mut self) -> Result<Option<Received>, Failure> {
        let timeout = self.options.timeout;
        let mut run = Run::begin(self.clock.now() + timeout, timeout);
        let mut late = Some(self.clock.now() + LATE);
        loop {
            if self.link.is_none() && late.take_if(|late| self.clock.now() >= *late).is_some() {
                self.options.log_search();
            }
            if let Some(ready) = self.ready.pop_front() {
                return Ok(Some(ready));
            }
            if self.pending.is_empty() {
                return Ok(None);
            }
            if run.is_over(self.clock.now()) {
                return Err(self.give_up(run));
            }
            if !self.have_link(&mut run) {
                continue;
            }
            match self.next_reply(&run) {
                Ok(Some(reply)) => {
                    self.settle(reply, &mut run);
                    self.settle_read(&mut run);
                }
                Ok(None) => {}
                Err(error) => {
                    if let Some(link) = &self.link {
                        run.note(&link.endpoint, error.result());
                    }
                    self.leave();
                }
            }
        }
    }

    /// Returns an outcome that has already arrived, without waiting.
    pub fn received(&mut self) -> Option<Received> {
        self.ready.pop_front()
    }

    /// Waits until all changes in flight are answered, then closes the session.
    ///
    /// # Errors
    ///
    /// The failure of the first change in flight that was refused or has an unknown outcome. To
    /// know which one it is, receive all outcomes before. If [`Pipeline::receive`] fails, its error
    /// is returned at once, and the session stays open until it expires.
    pub fn close(mut self) -> Result<(), Failure> {
        let mut all_done = Ok(());
        while let Some((_, result)) = self.receive()? {
            all_done = all_done.and(result.map(|_| ()));
        }
        let mut client = Client::with(self.options.clone().with(self.greeting.access()));
        client.adopt(self.session.clone());
        let closed = client.close_session();
        all_done.and(closed)
    }

    /// The failure at the deadline. Changes whose every attempt was refused certainly had no
    /// effect.
    fn give_up(&self, mut run: Run) -> Failure {
        if self.pending.values().any(|change| change.is_sent || change.doubt.is_some()) {
            run.doubts(Doubt::TimedOut(self.options.timeout));
        }
        run.give_up()
    }

    /// Makes sure that there is a connection, and that every change in flight that is due was sent
    /// on it or is in its output. Returns whether there is a connection.
    fn have_link(&mut self, run: &mut Run) -> bool {
        let now = self.clock.now();
        if self.link.is_some() {
            run.met();
            // Shortly before the deadline nothing is sent again: if the refusal came too late, the
            // outcome would be unknown.
            if !self.is_leaving && now >= self.again_at && run.left(now) > run.timeout() / 20 {
                self.resend_refused();
            }
            return true;
        }
        let endpoint = match self.finder.step() {
            Step::Ask(endpoint) => endpoint,
            Step::Pause(pause) => {
                thread::sleep(pause.min(run.left(now)));
                return false;
            }
        };
        let until = now + run.left(now).min(MAX_CONNECT_TIME);
        match Link::open(&endpoint, &self.greeting, self.clock.instant(until)) {
            Ok(link) => {
                self.found = false;
                (self.again, self.again_at) = (self.pending.keys().copied().collect(), now);
                self.link = Some(link);
                self.have_link(run)
            }
            Err(unopened) => {
                run.unopened(&endpoint, unopened);
                false
            }
        }
    }

    /// Sends the output and waits for a reply. Returns `None` if something else is to be done
    /// before one arrives.
    fn next_reply(&mut self, run: &Run) -> Result<Option<Reply>, ReceiveError> {
        let now = self.clock.now();
        let silence = now + run.left(now).min(patience(self.options.timeout));
        let is_put_off = !self.again.is_empty() && self.again_at > now;
        let until = if is_put_off { silence.min(self.again_at) } else { silence };
        let link = self.link.as_mut().expect("a connection was just made or found");
        link.flush(self.clock.instant(silence))?;
        match link.reply(self.clock.instant(until)) {
            Ok(reply) => Ok(Some(reply)),
            // The node owes no reply, or has time left for one.
            Err(ReceiveError::Silent)
                if until < silence || self.again.len() == self.pending.len() =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Sends a change again after a pause, because the node can't apply it now or doesn't know
    /// whether it was applied.
    fn put_off(&mut self, number: u64) {
        if self.again.is_empty()
            && let Some(link) = &self.link
        {
            self.again_at = self.clock.now() + self.finder.busy(&link.endpoint);
            self.found = false;
        }
        self.again.insert(number);
    }

    /// Sends the changes again that the node couldn't take before.
    fn resend_refused(&mut self) {
        let Some(link) = &mut self.link else { return };
        for number in std::mem::take(&mut self.again) {
            if let Some(change) = self.pending.get_mut(&number) {
                link.connection.channel.encoded_change(
                    number,
                    self.options.timeout,
                    &change.encoded,
                );
                change.is_sent = true;
            }
        }
    }

    /// Leaves the connection. The outcome of everything that was sent on it is unknown.
    fn leave(&mut self) {
        let Some(link) = self.link.take() else { return };
        if std::mem::take(&mut self.is_leaving) {
            self.finder.redirected(self.hint.take());
        }
        for change in self.pending.values_mut() {
            if std::mem::take(&mut change.is_sent) {
                change.doubt = Some(Doubt::Cut(link.endpoint.clone()));
            }
        }
    }

    /// Processes the replies that were already read.
    fn settle_read(&mut self, run: &mut Run) {
        while let Some(link) = &mut self.link {
            match link.connection.channel.next_event() {
                Ok(Some(ChannelEvent::Reply(reply))) => self.settle(reply, run),
                Ok(None) => return,
                // If the connection has ended, the next wait finds that out too.
                Ok(Some(_)) | Err(_) => self.leave(),
            }
        }
    }

    fn settle(&mut self, reply: Reply, run: &mut Run) {
        let number = reply.id;
        let Some(change) = self.pending.get_mut(&number) else { return };
        match reply.body {
            ReplyBody::Refused { code, leader, text } if !is_final(code, &text) => {
                change.is_sent = false;
                let Some(link) = &self.link else { return };
                run.refused(&link.endpoint, code, &text);
                if waits(code) || code == RefusalCode::TimedOut {
                    self.put_off(number);
                } else {
                    (self.is_leaving, self.hint) = (true, leader.as_ref().and_then(named));
                }
            }
            ReplyBody::Unknown { text } => {
                change.is_sent = false;
                change.doubt = Some(Doubt::Node(text));
                self.put_off(number);
            }
            ReplyBody::Refused { code, text, .. } => {
                let reason = Reason::Node { code, text };
                let failure = failure(reason, change.doubt.take(), Vec::new());
                self.answered(number, Err(failure));
            }
            ReplyBody::Done { at, answer } => {
                let result = read(at, &answer, change.doubt.take());
                self.answered(number, result);
                if let Some(link) = &self.link
                    && !self.found
                {
                    self.finder.found(&link.endpoint);
                    self.found = true;
                }
            }
            _ => self.leave(),
        }
        self.leave_if_answered();
    }

    fn leave_if_answered(&mut self) {
        if self.is_leaving && !self.pending.values().rev().any(|change| change.is_sent) {
            self.leave();
        }
    }

    fn answered(&mut self, number: u64, result: Result<Done<Changed>, Failure>) {
        if let Some(Change { mut encoded, .. }) = self.pending.remove(&number) {
            self.pending_bytes -= encoded.len();
            encoded.clear();
            if self.spare.len() < MAX_SPARE && encoded.capacity() <= LARGEST_SPARE {
                self.spare.push(encoded);
            }
        }
        self.again.remove(&number);
        self.ready.push_back((Ticket(number), result));
    }
}

/// How many buffers are kept for reuse, and how large each of them may be.
const MAX_SPARE: usize = 1024;
const LARGEST_SPARE: usize = 16 << 10;

fn read(at: LogId, answer: &[u8], doubt: Option<Doubt>) -> Result<Done<Changed>, Failure> {
    let unreadable = |error| Failure::unknown(Doubt::Answer(error), Vec::new());
    match Answer::decode(answer).map_err(unreadable)? {
        // No other process uses the numbers of this session, so there was no earlier attempt.
        Answer::Refused(refusal) if doubt.is_none() => {
            Err(Failure::refused(Reason::Store(refusal), Vec::new()))
        }
        Answer::Refused(refusal) => Err(refused_by_store(refusal, doubt, Vec::new())),
        answer => match Changed::from_answer(&answer) {
            Some(answer) => Ok(Done { id: at, answer }),
            None => Err(unreadable(Malformed::Invalid { field: "answer", offset: 0, found: 0 })),
        },
    }
}
