//! The client for tokio. Its methods turn calls into requests, and hand them to one [task] that
//! owns the connection.
//!
//! 1. A method builds an [`Ask`], the encoded request. In a session, a write first takes a sequence
//!    [`Number`] from the session's [`Window`], by which the cluster recognises a retry.
//! 2. `submit` queues the request for the task, which sends and retries it, and returns the reply.
//! 3. The method decodes the reply.
//!
//! All waits of a call count against one deadline.

mod parts;
mod task;
mod window;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

#[cfg(feature = "history")]
use raft_model::Index;
use raft_model::{NodeId, Term, Time};
use raft_state::kv::{
    Answer, Command, Expected, Lifetime, Operation, Query, Scan, SessionPart, Transaction,
};
#[cfg(feature = "serde")]
use raft_state::machine::SerdeMachine;
use raft_wire::ReplyBody;
use tokio::sync::{RwLock, mpsc, oneshot};

pub use self::parts::RemainingParts;
use self::task::{Caller, Job, MAX_REQUESTS};
pub use self::window::Number;
use self::window::Window;
use super::clock::Clock;
use super::dispatcher::Dispatcher;
#[cfg(feature = "history")]
use super::history::{Collector, History, ValueAt, value_at};
use super::keys::{existed, sum, swap, values, version};
use super::outcome::answer;
use super::proposals::reply_bytes;
#[cfg(feature = "serde")]
use super::proposals::{from_cbor, to_cbor};
use super::reopening::{Bond, Reopening, is_left_out};
use super::sessions::{closed, opened, session_state};
use super::{
    Ask, Done, Doubt, Failure, Options, Page, Reason, Seen, Session, Setup, Sum, Swap, Transacted,
    Value,
};

/// As `max_joined_bytes`: the caller gets the whole answer, however long it is.
const JOIN_ALL: usize = usize::MAX;

/// A client for tokio, with the calls and outcomes of [`Client`](super::Client). It needs the feature
/// `tokio`.
///
/// Clones are cheap, and share one connection and one session. Their requests are in flight at the same
/// time, and may take effect in any order. Every call ends within [`Options::timeout`].
///
/// You can drop a future at any time. That is like [`Failure::Unknown`]: its change takes effect once or
/// not at all, possibly after later calls.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use raft_node::client::{AsyncClient, Endpoint, Options};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let client = AsyncClient::new(Options::new(vec![endpoint]));
/// client.open_session(b"web-1").await?;
/// let clone = client.clone();
/// let task = tokio::spawn(async move { clone.increment(b"visits", 1).await });
/// client.increment(b"visits", 1).await?;
/// task.await??;
/// assert_eq!(client.get_one(b"visits").await?.answer.expect("it was written").value, b"2");
/// client.close_session().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncClient(Arc<Shared>);

/// What the clones of a client share.
#[derive(Debug)]
struct Shared {
    options: Options,
    clock: Clock,
    /// The queue to the task. The task ends after this sender is dropped.
    jobs: mpsc::Sender<Job>,
    /// The open session, if there is one.
    ///
    /// It stays locked while a session is opened. Two tasks could otherwise open the same session,
    /// and both would use its numbers from 1 on. It is no mutex, because the writes of several
    /// threads would then queue here.
    session: RwLock<Option<Arc<Window>>>,
}

impl AsyncClient {
    /// Creates a client, which connects when it sends its first request. A task of the present
    /// runtime serves it until all clones are dropped and their requests have ended.
    ///
    /// # Panics
    ///
    /// If the options have no endpoint, or outside a tokio runtime. The runtime needs I/O and time
    /// enabled.
    #[must_use]
    pub fn new(options: Options) -> AsyncClient {
        AsyncClient::with(options.into())
    }

    /// Like [`AsyncClient::new`], with an [`Access`](super::Access) for TLS and tokens.
    #[must_use]
    pub fn with(setup: Setup) -> AsyncClient {
        AsyncClient::beginning_at(setup, None)
    }

    /// Like [`AsyncClient::with`], but asks this node first.
    #[doc(hidden)]
    pub fn beginning_at(setup: Setup, first: Option<NodeId>) -> AsyncClient {
        let mut dispatcher =
            Dispatcher::new(setup.options.clone(), setup.greeting(), rand::random());
        if let Some(endpoint) = first.and_then(|node| setup.options.endpoint_of(node)) {
            dispatcher.prefer(endpoint);
        }
        let (jobs, queue) = mpsc::channel(MAX_REQUESTS);
        let clock = Clock::start();
        tokio::spawn(task::serve(dispatcher, queue, clock));
        let session = RwLock::new(None);
        AsyncClient(Arc::new(Shared { options: setup.options, clock, jobs, session }))
    }

    /// The options that the client was created with.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// Has the cluster apply a command of its state machine `M`, as
    /// [`Client::propose`](super::Client::propose) does.
    #[cfg(feature = "serde")]
    pub async fn propose<M: SerdeMachine>(
        &self,
        command: &M::Command,
    ) -> Result<Done<M::Reply>, Failure> {
        let command = to_cbor(command)?;
        let reply =
            self.write(Bond::None, |session| Ask::propose(session, M::NAME, &command)).await?;
        Done::decode(reply, from_cbor)
    }

    /// Asks the cluster's state machine `M`, with the consistency of the options.
    #[cfg(feature = "serde")]
    pub async fn query<M: SerdeMachine>(
        &self,
        query: &M::Query,
    ) -> Result<Seen<M::Answer>, Failure> {
        let ask = Ask::query_bytes(M::NAME, &to_cbor(query)?, self.options().consistency)?;
        Seen::decode(self.ask(ask).await?, from_cbor)
    }

    /// Like `propose`, for the machine of this name, which has encodings of its own.
    pub async fn propose_bytes(
        &self,
        machine: &str,
        command: &[u8],
    ) -> Result<Done<Vec<u8>>, Failure> {
        let reply =
            self.write(Bond::Opaque, |session| Ask::propose(session, machine, command)).await?;
        Done::decode(reply, reply_bytes)
    }

    /// See [`Client::propose_bytes_in_term`](super::Client::propose_bytes_in_term).
    pub async fn propose_bytes_in_term(
        &self,
        term: Term,
        machine: &str,
        command: &[u8],
    ) -> Result<Done<Vec<u8>>, Failure> {
        let reply = self
            .write(Bond::Opaque, |session| Ask::propose_in_term(term, session, machine, command))
            .await?;
        Done::decode(reply, reply_bytes)
    }

    /// The same for the state machine `M`.
    #[cfg(feature = "serde")]
    pub async fn propose_in_term<M: SerdeMachine>(
        &self,
        term: Term,
        command: &M::Command,
    ) -> Result<Done<M::Reply>, Failure> {
        let command = to_cbor(command)?;
        let reply = self
            .write(Bond::None, |session| Ask::propose_in_term(term, session, M::NAME, &command))
            .await?;
        Done::decode(reply, from_cbor)
    }

    /// Like `query`, for a machine with encodings of its own.
    pub async fn query_bytes(&self, machine: &str, query: &[u8]) -> Result<Seen<Vec<u8>>, Failure> {
        let ask = Ask::query_bytes(machine, query, self.options().consistency)?;
        Seen::decode(self.ask(ask).await?, reply_bytes)
    }

    /// Reads one key. The answer is `None` if the key doesn't exist.
    pub async fn get_one(&self, key: &[u8]) -> Result<Seen<Option<Value>>, Failure> {
        self.query_store(&Query::Get { keys: vec![key] }, |answer| values(answer, 1)?.pop()).await
    }

    /// Reads several keys at one index, as [`Client::get`](super::Client::get) does.
    pub async fn get(&self, keys: &[&[u8]]) -> Result<Seen<Vec<Option<Value>>>, Failure> {
        let query = Query::Get { keys: keys.to_vec() };
        self.query_store(&query, |answer| values(answer, keys.len())).await
    }

    /// Reads one page of keys.
    pub async fn scan(&self, scan: &Scan<'_>) -> Result<Seen<Page>, Failure> {
        self.query_store(&Query::Scan(*scan), Page::from_answer).await
    }

    /// Reads the latest changes of a key, as [`Client::history`](super::Client::history) does.
    #[cfg(feature = "history")]
    pub async fn history(&self, key: &[u8]) -> Result<Seen<History>, Failure> {
        self.collect(Collector::new(key, None)).await
    }

    /// Reads a key as it was after an entry, as [`Client::get_at`](super::Client::get_at) does.
    #[cfg(feature = "history")]
    pub async fn get_at(&self, key: &[u8], index: Index) -> Result<Seen<ValueAt>, Failure> {
        let history = self.collect(Collector::new(key, Some(index))).await?;
        Ok(value_at(history, index))
    }

    /// Makes the requests that the collector asks for, until it has the whole history.
    #[cfg(feature = "history")]
    async fn collect(&self, mut collector: Collector<'_>) -> Result<Seen<History>, Failure> {
        let deadline = self.deadline();
        loop {
            let reply = self.run(collector.ask()?, deadline).await?;
            if let Some(history) = collector.take(reply)? {
                return Ok(history);
            }
        }
    }

    /// Sets the value of a key. Returns the key's new version.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<Done<u64>, Failure> {
        self.change(Operation::Put { key, value }, version).await
    }

    /// Sets the value of a key that expires, as [`Client::put_for`](super::Client::put_for) does.
    pub async fn put_for(
        &self,
        key: &[u8],
        value: &[u8],
        lifetime: Lifetime,
    ) -> Result<Done<u64>, Failure> {
        self.change(Operation::PutFor { key, value, lifetime }, version).await
    }

    /// Deletes a key. Returns whether it existed.
    pub async fn delete(&self, key: &[u8]) -> Result<Done<bool>, Failure> {
        self.change(Operation::Delete { key }, existed).await
    }

    /// Sets the value of a key if the key is as expected.
    pub async fn compare_and_swap(
        &self,
        key: &[u8],
        expected: Expected<'_>,
        value: &[u8],
    ) -> Result<Done<Swap>, Failure> {
        self.change(Operation::CompareAndSwap { key, expected, value }, swap).await
    }

    /// Adds to the decimal number that is the value of a key. A missing key counts as 0.
    pub async fn increment(&self, key: &[u8], by: i64) -> Result<Done<Sum>, Failure> {
        self.change(Operation::Increment { key, by }, sum).await
    }

    /// Compares keys, then carries out one of two lists of steps, all at one index.
    pub async fn transact(
        &self,
        transaction: &Transaction<'_>,
    ) -> Result<Done<Transacted>, Failure> {
        let transaction = *transaction;
        let bond = Bond::of_transaction(&transaction);
        let reply = self
            .write(bond, |session| Ask::command(&Command::Transact { session, transaction }))
            .await?;
        Done::decode(reply, answer(Transacted::from_answer))
    }

    /// Opens a session for this client and its clones, as
    /// [`Client::open_session`](super::Client::open_session) does: from now on a change is sent again
    /// after a lost answer, and takes effect once. Changes that begin meanwhile wait for this call.
    /// An expired session is replaced by the same rules.
    pub async fn open_session(&self, name: &[u8]) -> Result<(), Failure> {
        self.open_session_for(name, None).await
    }

    /// Like [`AsyncClient::open_session`], but the session expires after this much log time without a
    /// change or a call of [`AsyncClient::keep_session`].
    pub async fn open_session_for(
        &self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<(), Failure> {
        let deadline = self.deadline();
        let mut open_session = self.wait_until(deadline, self.0.session.write()).await?;
        // A session is identified by its name and the log time of its opening, so read that time first.
        let state = self.run(Session::ask(name)?, deadline).await?;
        let opened_at = Seen::decode(state, answer(session_state))?.log_time;
        let session = Session::new(name, opened_at).with_timeout(timeout);
        let reply = self.run(session.open()?, deadline).await?;
        Done::decode(reply, answer(opened))?;
        let reopening = Reopening::of(&session);
        *open_session = Some(Arc::new(Window::new(session, reopening)));
        Ok(())
    }

    /// Keeps the open session alive when there is nothing to change. Without one, this does nothing.
    ///
    /// # Errors
    ///
    /// If [`Failure::is_by_end_of_session`], the session has ended, and the keys that lived with it
    /// are gone. After any other failure you can call this again.
    pub async fn keep_session(&self) -> Result<(), Failure> {
        let deadline = self.deadline();
        let open_session = self.wait_until(deadline, self.0.session.read()).await?.clone();
        let Some(window) = open_session else { return Ok(()) };
        window.reopening().forbid();
        // Opening a session again renews it.
        let reply = self.run(window.session.open()?, deadline).await?;
        Done::decode(reply, answer(opened))?;
        Ok(())
    }

    /// Closes the open session, if there is one, and removes the keys that live with it. Changes that
    /// are still in flight may fail.
    ///
    /// # Errors
    ///
    /// If this fails, the session may still be open, and you can call this again.
    pub async fn close_session(&self) -> Result<(), Failure> {
        let deadline = self.deadline();
        let mut open_session = self.wait_until(deadline, self.0.session.write()).await?;
        let Some(window) = &*open_session else { return Ok(()) };
        let reply = self.run(window.session.close()?, deadline).await?;
        Done::decode(reply, answer(closed))?;
        *open_session = None;
        Ok(())
    }

    /// Sends a query to the key-value store. `read` extracts the result, or returns `None` for a wrong
    /// answer.
    async fn query_store<T>(
        &self,
        query: &Query<'_>,
        read: impl FnOnce(&Answer<'_>) -> Option<T>,
    ) -> Result<Seen<T>, Failure> {
        let ask = Ask::query(query, self.options().consistency)?;
        Seen::decode(self.ask(ask).await?, answer(read))
    }

    /// Like `query_store`, for an operation that writes.
    async fn change<T>(
        &self,
        operation: Operation<'_>,
        read: fn(&Answer<'_>) -> Option<T>,
    ) -> Result<Done<T>, Failure> {
        let bond = Bond::of_operation(&operation);
        let reply = self
            .write(bond, |session| Ask::command(&Command::Change { session, operation }))
            .await?;
        Done::decode(reply, answer(read))
    }

    /// Carries out the change that `make_ask` builds. If a session is open, the change gets its
    /// next number.
    async fn write(
        &self,
        bond: Bond,
        make_ask: impl Fn(Option<SessionPart<'_>>) -> Result<Ask, Failure>,
    ) -> Result<ReplyBody, Failure> {
        let deadline = self.deadline();
        let open_session = self.wait_until(deadline, self.0.session.read()).await?.clone();
        let Some(window) = open_session else { return self.run(make_ask(None)?, deadline).await };
        let failure = match self.write_in(&window, bond, &make_ask, deadline).await {
            Err(failure) if is_left_out(&failure) => failure,
            result => return result,
        };
        window.reopening().remove(bond);
        // The box keeps this rare path from making every call's future larger.
        let successor = Box::pin(self.reopen(&window, deadline)).await.ok_or(failure)?;
        self.write_in(&successor, bond, &make_ask, deadline).await
    }

    /// Carries out a change with the next number of this session.
    async fn write_in(
        &self,
        window: &Arc<Window>,
        bond: Bond,
        make_ask: &impl Fn(Option<SessionPart<'_>>) -> Result<Ask, Failure>,
        deadline: Time,
    ) -> Result<ReplyBody, Failure> {
        let number = self.wait_until(deadline, Arc::clone(window).take_number()).await?;
        let ask = make_ask(Some(number.part()))?;
        window.reopening().add(bond);
        let (reply, _) = self.submit(ask, Some(number), deadline, JOIN_ALL).await?;
        Ok(reply)
    }

    /// The successor of a session that has ended, if it may have one. The first caller opens it. After a
    /// failure, the next change tries again.
    async fn reopen(&self, ended: &Arc<Window>, deadline: Time) -> Option<Arc<Window>> {
        let mut open_session = self.wait_until(deadline, self.0.session.write()).await.ok()?;
        if !Arc::ptr_eq(open_session.as_ref()?, ended) {
            // There is none if the program itself has replaced the session.
            return ended.successor.get().cloned();
        }
        if !ended.reopening().request() {
            return None;
        }
        let state = self.run(Session::ask(ended.session.name()).ok()?, deadline).await.ok()?;
        let seen = Seen::decode(state, answer(session_state)).ok()?;
        let opened_at = ended.reopening().successor_time(&ended.session, &seen)?;
        let session = ended.session.successor(opened_at, ended.next_number());
        let reply = self.run(session.open().ok()?, deadline).await.ok()?;
        Done::decode(reply, answer(opened)).ok()?;
        let window = Arc::new(Window::new(session, Reopening::default()));
        *open_session = Some(Arc::clone(&window));
        Some(Arc::clone(ended.successor.get_or_init(|| window)))
    }

    /// Like `write`, but leaves the change's sequence number in `number`, also after a failure. While the
    /// caller keeps it, the cluster keeps the answer. So the caller can settle an unknown outcome by sending
    /// another change with that number: it gets the answer of this one, or else this one never takes effect.
    /// It never reopens the session: that is up to the caller.
    #[doc(hidden)]
    pub async fn write_keeping(
        &self,
        make_ask: impl FnOnce(Option<SessionPart<'_>>) -> Result<Ask, Failure>,
        number: &mut Option<Number>,
    ) -> Result<ReplyBody, Failure> {
        let deadline = self.deadline();
        *number = self.wait_until(deadline, self.next_number()).await?;
        let ask = make_ask(number.as_ref().map(Number::part))?;
        self.run(ask, deadline).await
    }

    /// The next number of the open session; `None` if there is no session.
    async fn next_number(&self) -> Option<Number> {
        let window = self.0.session.read().await.clone()?;
        Some(window.take_number().await)
    }

    /// Carries out any request that has no number.
    #[doc(hidden)]
    pub async fn ask(&self, ask: Ask) -> Result<ReplyBody, Failure> {
        self.run(ask, self.deadline()).await
    }

    /// Like `ask`, for a read that a node executes. Once more than `max_joined_bytes` of an unfinished answer have
    /// arrived, they are returned as a [`ReplyBody::Part`]. The other requests in flight are then sent again, so
    /// this client should only read.
    #[doc(hidden)]
    pub async fn ask_in_parts(
        &self,
        ask: Ask,
        max_joined_bytes: usize,
    ) -> Result<(ReplyBody, RemainingParts), Failure> {
        self.submit(ask, None, self.deadline(), max_joined_bytes).await
    }

    /// Carries out a request whose sequence number, if it has one, the task needn't keep in use.
    async fn run(&self, ask: Ask, deadline: Time) -> Result<ReplyBody, Failure> {
        let (reply, _) = self.submit(ask, None, deadline, JOIN_ALL).await?;
        Ok(reply)
    }

    /// Hands a request to the task, and waits for its outcome. Once this future is dropped, the
    /// task no longer sends or retries the request.
    async fn submit(
        &self,
        ask: Ask,
        number: Option<Number>,
        deadline: Time,
        max_joined_bytes: usize,
    ) -> Result<(ReplyBody, RemainingParts), Failure> {
        let has_effect = ask.has_effect();
        let (outcome, receiver) = oneshot::channel();
        let caller = Caller { outcome, number };
        let job = Job { ask, deadline, max_joined_bytes, caller };
        let is_queued = self.wait_until(deadline, self.0.jobs.send(job)).await?.is_ok();
        match receiver.await {
            Ok(outcome) => outcome,
            // The task has dropped the job, which happens only when its runtime shuts down.
            Err(_) if is_queued && has_effect => {
                let text = "the client's runtime has shut down; the change may have taken effect";
                Err(Failure::unknown(Doubt::Node(text.to_owned()), Vec::new()))
            }
            // The task is gone, too, but the request never reached it or only reads.
            Err(_) => Err(Failure::refused(Reason::CannotConnect, Vec::new())),
        }
    }

    /// The deadline of a call that begins now.
    fn deadline(&self) -> Time {
        self.0.clock.now() + self.options().timeout
    }

    /// Waits for something that a request needs before it can be sent. At the deadline, the request
    /// is refused.
    async fn wait_until<T>(
        &self,
        deadline: Time,
        future: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        // Nearly always the future is ready at once. So poll it once before paying for a timer.
        let mut future = pin!(future);
        let first_poll = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
        if let Poll::Ready(output) = first_poll {
            return Ok(output);
        }
        let time_left = deadline.since(self.0.clock.now());
        // The box keeps the timer from making every call's future larger.
        let result = Box::pin(tokio::time::timeout(time_left, future)).await;
        result.map_err(|_| Failure::refused(Reason::TimedOut(self.options().timeout), Vec::new()))
    }
}
