//! Many changes in flight at a time, each applied exactly once.

use std::mem::take;
use std::thread;
use std::time::Duration;

use raft_model::Malformed;
use raft_state::kv::{Command, Operation, SessionPart, Transaction};
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;

use super::dispatcher::LeftOut;
use super::options::LATE;
use super::outcome::{Decoder, answer};
use super::proposals::reply_bytes;
#[cfg(feature = "serde")]
use super::proposals::{from_cbor, to_cbor};
use super::reopening::Bond;
use super::run::Run;
use super::session::Session;
use super::{Ask, Changed, Client, Done, Failure, Options, Setup};

/// The most bytes of changes in flight; the last change may exceed this. A node stops reading while
/// its replies aren't read, so everything in flight must fit into the buffers between client and
/// node.
const MAX_BYTES: usize = 1 << 20;

/// Sends many changes over one connection without waiting for the answer to each.
///
/// A pipeline has a session of its own: when a leader fails, it sends all unanswered changes again
/// to the next one, and yet each is applied exactly once. Changes that are in flight at the same
/// time may take effect in any order. An expired session is replaced as [`Client::open_session`] says.
///
/// ```
/// # use raft_test_cluster::lone_node;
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
    client: Client,
    session: Session,
}

/// The number of a submitted change. Numbers rise in the order of submission.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// A change and its outcome.
pub type Received<T = Changed> = (Ticket, Result<Done<T>, Failure>);

impl Pipeline {
    /// Connects to the leader and opens a session of this name. It replaces an open session of the
    /// same name, so two pipelines need two names.
    pub fn open(options: Options, name: &[u8]) -> Result<Pipeline, Failure> {
        Pipeline::open_with(options.into(), name)
    }

    /// Like [`Pipeline::open`], with an [`Access`](super::Access).
    pub fn open_with(setup: Setup, name: &[u8]) -> Result<Pipeline, Failure> {
        let mut client = Client::with(setup);
        let session = client.fresh_session(name, None)?;
        Ok(Pipeline { client, session })
    }

    /// Makes the end of its session final. To an import, that end may mean that its earlier changes are gone.
    #[doc(hidden)]
    #[must_use]
    pub const fn without_reopening(mut self) -> Pipeline {
        self.client.reopening.forbid();
        self
    }

    /// How many changes are in flight.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.client.dispatcher.pending().len() + self.client.dispatcher.left_out.len()
    }

    /// Submits a change, which is sent by the next [`Pipeline::receive`] or [`Pipeline::flush`].
    /// Returns `None` if no more changes may be in flight: call [`Pipeline::receive`] first.
    pub fn submit(&mut self, operation: &Operation<'_>) -> Option<Ticket> {
        self.start(Bond::of_operation(operation), |session| {
            Ask::command(&Command::Change { session, operation: *operation })
        })
    }

    /// Like [`Pipeline::submit`], with a command of the state machine `M`. [`Pipeline::receive_reply`]
    /// returns its outcome.
    #[cfg(feature = "serde")]
    pub fn propose<M: SerdeMachine>(&mut self, command: &M::Command) -> Option<Ticket> {
        self.start(Bond::None, |session| Ask::propose(session, M::NAME, &to_cbor(command)?))
    }

    /// Like `propose`, for a machine with encodings of its own. [`Pipeline::receive_bytes`] returns the
    /// outcome.
    pub fn propose_bytes(&mut self, machine: &str, command: &[u8]) -> Option<Ticket> {
        self.start(Bond::Opaque, |session| Ask::propose(session, machine, command))
    }

    /// Like [`Pipeline::submit`], with an encoded batch of Redis commands.
    #[doc(hidden)]
    pub fn execute(&mut self, batch: &[u8]) -> Option<Ticket> {
        self.start(Bond::None, |session| Ask::execute(session, batch))
    }

    /// Like [`Pipeline::submit`], with a transaction.
    #[doc(hidden)]
    pub fn transact(&mut self, transaction: Transaction<'_>) -> Option<Ticket> {
        self.start(Bond::of_transaction(&transaction), |session| {
            Ask::command(&Command::Transact { session, transaction })
        })
    }

    fn start(
        &mut self,
        bond: Bond,
        ask: impl FnOnce(Option<SessionPart<'_>>) -> Result<Ask, Failure>,
    ) -> Option<Ticket> {
        if !self.has_room() {
            return None;
        }
        let lowest = self.lowest();
        let number = self.session.take();
        let dispatcher = &mut self.client.dispatcher;
        match ask(Some(self.session.part(number, lowest))) {
            Ok(ask) => {
                let mut run = Run::pipelined(ask, &dispatcher.options);
                run.returns_with = Some(bond);
                self.client.reopening.add(bond);
                dispatcher.start(run, number);
            }
            Err(failure) => dispatcher.ended.push_back((number, Err(failure))),
        }
        Some(Ticket(number))
    }

    /// The lowest number whose outcome the session must still remember.
    fn lowest(&self) -> u64 {
        self.client.dispatcher.pending().next().copied().unwrap_or(self.session.next())
    }

    /// Whether another change can be submitted before one is received.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let dispatcher = &self.client.dispatcher;
        dispatcher.left_out.is_empty()
            && dispatcher.bytes < MAX_BYTES
            && self.session.has_room(self.lowest())
    }

    /// Sends the submitted changes with one write. If the node doesn't read them, this ends after
    /// [`Options::timeout`].
    pub fn flush(&mut self) {
        let deadline = self.client.clock.now() + self.client.options().timeout;
        self.client.advance(deadline);
        self.client.flush(deadline);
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
        self.receive_with(changed)
    }

    /// Like [`Pipeline::receive`], with the reply of the state machine `M`.
    #[cfg(feature = "serde")]
    pub fn receive_reply<M: SerdeMachine>(
        &mut self,
    ) -> Result<Option<Received<M::Reply>>, Failure> {
        self.receive_with(from_cbor)
    }

    /// Like [`Pipeline::receive`], with the reply of a machine that has encodings of its own.
    pub fn receive_bytes(&mut self) -> Result<Option<Received<Vec<u8>>>, Failure> {
        self.receive_with(reply_bytes)
    }

    /// Like [`Pipeline::receive`] with all outcomes that have arrived, and their answers as they are encoded.
    #[doc(hidden)]
    pub fn receive_encoded(&mut self) -> Result<Vec<Received<Vec<u8>>>, Failure> {
        let copy: Decoder<Vec<u8>> = |answer| Ok(answer.to_vec());
        let first = self.receive_with(copy)?;
        Ok(first.into_iter().chain(std::iter::from_fn(|| self.received_with(copy))).collect())
    }

    fn receive_with<T>(&mut self, decode: Decoder<T>) -> Result<Option<Received<T>>, Failure> {
        if let Some(received) = self.received_with(decode) {
            return Ok(Some(received));
        }
        let clock = self.client.clock;
        let timeout = self.client.options().timeout;
        let deadline = clock.now() + timeout;
        // A flush may have read the last refusals already.
        self.resend_left_out(timeout);
        if let Some(received) = self.received_with(decode) {
            return Ok(Some(received));
        }
        // When to log, once, that the search for a node takes long.
        let mut late = Some(clock.now() + LATE);
        while self.under_way() > 0 && clock.now() < deadline {
            let is_searching = self.client.dispatcher.connection.is_none();
            if is_searching && late.is_some_and(|late| clock.now() >= late) {
                late = None;
                self.client.options().log_search();
            }
            let left = deadline.since(clock.now());
            // Shortly before the deadline nothing is sent again: if the refusal came too late, the
            // outcome would be unknown.
            let quiet_time = timeout / 20;
            if left > quiet_time {
                self.client.send(deadline);
            } else if !self.client.dispatcher.is_waiting() {
                thread::sleep(left);
            }
            self.client.wait(deadline);
            self.resend_left_out(deadline.since(clock.now()));
            if let Some(received) = self.received_with(decode) {
                return Ok(Some(received));
            }
        }
        match self.client.dispatcher.report() {
            Some(failure) => Err(failure),
            None => Ok(None),
        }
    }

    /// Once all changes of an ended session are answered, sends those that were left out in its
    /// successor. If it gets none within `time`, their refusals become their outcomes.
    fn resend_left_out(&mut self, time: Duration) {
        let dispatcher = &mut self.client.dispatcher;
        if dispatcher.left_out.is_empty() || dispatcher.pending().len() > 0 {
            return;
        }
        let mut changes = take(&mut dispatcher.left_out);
        changes.sort_by_key(|change| change.tag);
        for change in &changes {
            self.client.reopening.remove(change.bond);
        }
        // The client would mistake these for the outcomes of its own requests.
        let outcomes = take(&mut dispatcher.ended);
        let successor = self.client.within(time, |client| Ok(client.reopen(&self.session)));
        let dispatcher = &mut self.client.dispatcher;
        dispatcher.ended = outcomes;
        let Ok(Some(successor)) = successor else {
            let refusals = changes.into_iter().map(|change| (change.tag, Err(change.failure)));
            return dispatcher.ended.extend(refusals);
        };
        self.session = successor;
        let lowest = changes[0].tag;
        for LeftOut { tag: number, ask, bond, .. } in changes {
            let ask = ask.moved_to(&self.session.part(number, lowest));
            self.client.reopening.add(bond);
            dispatcher.start(Run::pipelined(ask, &dispatcher.options), number);
        }
    }

    /// Returns an outcome that has already arrived, without waiting.
    pub fn received(&mut self) -> Option<Received> {
        self.received_with(changed)
    }

    fn received_with<T>(&mut self, decode: Decoder<T>) -> Option<Received<T>> {
        let (number, result) = self.client.dispatcher.take_ended()?;
        Some((Ticket(number), result.and_then(|reply| Done::decode(reply, decode))))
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
        // The answer may be that of a program's own machine, or that of the store.
        let check_answer: Decoder<()> = |answer| {
            if reply_bytes(answer).is_err() {
                changed(answer)?;
            }
            Ok(())
        };
        while let Some((_, result)) = self.receive_with(check_answer)? {
            all_done = all_done.and(result.map(|_| ()));
        }
        self.client.numbering.begin(self.session);
        all_done.and(self.client.close_session())
    }
}

fn changed(bytes: &[u8]) -> Result<Changed, Malformed> {
    answer(Changed::from_answer)(bytes)
}
