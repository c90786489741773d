//! The async client for tokio. Its methods build requests and hand them to a single [task] that
//! owns the connection.
//!
//! 1. A method builds a [`ClientRequest`]. In a session, a write first acquires a [`SequenceGuard`]
//!    from the session's [`SequenceWindow`]. The cluster deduplicates retries by that sequence
//!    number.
//! 2. `submit` queues the request for the task, which sends and retries it, and returns the reply.
//! 3. The method decodes the reply.
//!
//! All waits of a call count against one deadline.

mod connect;
mod custom_machine;
mod keeper_tasks;
mod key_guard;
mod lock;
mod one_write;
mod pages;
mod remaining_parts;
mod sequence_window;
mod session_open;
mod task;
mod watch;
mod watch_feed;
mod writes;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use raft_model::{Index, NodeId, Time};
use raft_state::kv::{
    Command, ExpectedState, ExpiryPolicy, Operation, Query, Response, Scan, SessionHeader,
    Transaction,
};
use raft_wire::ReplyBody;
use tokio::runtime::Handle;
use tokio::sync::{RwLock, mpsc, oneshot};

use self::connect::read_periodically;
use self::keeper_tasks::TaskHost;
pub use self::key_guard::KeyGuard;
pub use self::lock::LockGuard;
use self::one_write::SentWrite;
pub use self::pages::AsyncPages;
pub use self::remaining_parts::RemainingParts;
pub use self::sequence_window::SequenceGuard;
use self::sequence_window::SequenceWindow;
use self::task::{Job, MAX_PENDING_REQUESTS, Responder};
pub use self::watch::{AsyncWatch, IntoKeyRange, WatchStart, WatchUpdate};
#[cfg(feature = "history")]
use super::blocking::history::{HistoryCollector, KeyHistory, ValueAt, value_at};
use super::blocking::inspection::{inspected_values, inspection_of, key_ranges};
use super::blocking::keys::{
    extract_existed, extract_increment, extract_swap, extract_values, extract_version,
};
use super::blocking::sessions::{extract_closed, extract_opened};
use super::clock::Clock;
use super::dispatcher::MemberList;
use super::keeper::Keeper;
use super::request::arguments::check_query;
use super::request::outcome::response_decoder;
use super::request::reply_limits::ReplyLimits;
use super::session::reopen::{ReopenState, SessionDependency};
use super::{
    ClientError, ClientRequest, ClientSetup, IncrementResult, Options, Page, ReadResponse,
    RejectionReason, SwapResult, TransactionResult, UnknownOutcomeReason, Value, WriteResponse,
};

/// An async client for tokio, with the same outcomes as [`Client`](super::Client). Requires the
/// `tokio` feature, and a runtime with I/O and time enabled.
///
/// Clones are cheap, and share one connection and one session. Their requests run concurrently and
/// may take effect in any order. Every request completes within [`Options::timeout`].
///
/// You can drop a future at any time. That is equivalent to [`ClientError::Unknown`]: the write
/// takes effect at most once, possibly after later calls.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use raft_node::client::AsyncClient;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let nodes = "10.0.0.1:3111,10.0.0.2:3111,10.0.0.3:3111";
/// # let nodes = lone_node::start().0.to_string();
/// let client = AsyncClient::connect(nodes).await?;
/// let clone = client.clone();
/// let task = tokio::spawn(async move { clone.increment(b"visits", 1).await });
/// client.increment(b"visits", 1).await?;
/// task.await??;
/// assert_eq!(client.get_one(b"visits").await?.answer.expect("it was written").value, b"2");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncClient {
    inner: Arc<ClientInner>,
    /// `Some` for a client from [`AsyncClient::for_one_write`].
    one_write: Option<Arc<tokio::sync::Mutex<Option<SentWrite>>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClientMode {
    Plain,
    /// The client manages a session, and follows membership changes.
    Managed,
}

/// Builds a write with the given session header.
trait MakeRequest: Fn(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError> {}

impl<F: Fn(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError>> MakeRequest for F {}

/// The state shared by all clones of a client.
#[derive(Debug)]
struct ClientInner {
    /// Its credentials have the client's binding to a cluster.
    setup: ClientSetup,
    mode: ClientMode,
    /// `Some` if the client follows membership changes.
    members: Option<Arc<MemberList>>,
    runtime: Handle,
    clock: Clock,
    /// The queue to the connection task, which exits after this sender is dropped.
    job_tx: mpsc::Sender<Job>,
    /// It has its own connections, on which renewals don't wait behind the application's writes.
    keeper: Arc<Keeper>,
    /// The session for writes if the application has opened none. It is locked like `session`.
    managed_session: Arc<RwLock<Option<Arc<SequenceWindow>>>>,
    /// The session that the application has opened, if any.
    ///
    /// The write lock is held while a session is being opened. Otherwise two tasks could open the
    /// same session, and both would start at sequence number 1. A mutex would make the writes of
    /// different threads queue here.
    session: RwLock<Option<Arc<SequenceWindow>>>,
}

impl AsyncClient {
    /// Creates a client without a session, which connects on its first request. Its writes aren't
    /// retried after a lost response, so most programs want [`AsyncClient::connect`].
    ///
    /// # Panics
    ///
    /// If the options have no endpoint, or outside a tokio runtime. The runtime needs I/O and time
    /// enabled.
    #[must_use]
    pub fn new(options: Options) -> AsyncClient {
        AsyncClient::from_setup(options.into())
    }

    /// Like [`AsyncClient::new`], with a [`ClientAuth`](super::ClientAuth) for TLS and tokens.
    #[must_use]
    pub fn from_setup(setup: ClientSetup) -> AsyncClient {
        AsyncClient::with_preferred_node(setup, None)
    }

    /// Like [`AsyncClient::from_setup`], but tries the node `preferred` first.
    #[doc(hidden)]
    pub fn with_preferred_node(setup: ClientSetup, preferred: Option<NodeId>) -> AsyncClient {
        AsyncClient::spawn(&setup, ClientMode::Plain, preferred, Handle::current())
    }

    /// Starts the task, which runs until all clones are dropped and their requests have completed.
    /// It tries the node `preferred` first.
    fn spawn(
        setup: &ClientSetup,
        mode: ClientMode,
        preferred: Option<NodeId>,
        runtime: Handle,
    ) -> AsyncClient {
        let (setup, clock) = (setup.with_own_binding(), Clock::start());
        let mut dispatcher = setup.new_dispatcher();
        dispatcher.can_strand_writes = true;
        if let Some(endpoint) = preferred.and_then(|node| setup.options.find_endpoint(node)) {
            dispatcher.prefer_endpoint(endpoint);
        }
        if mode == ClientMode::Managed {
            dispatcher.follow_members(&MemberList::new(setup.options.endpoints.clone()));
        }
        let members = dispatcher.member_list().cloned();
        let host = TaskHost {
            setup: setup.clone(),
            members: members.clone(),
            runtime: runtime.clone(),
            clock,
        };
        let keeper = Keeper::new(host, setup.options.timeout);
        let (job_tx, job_rx) = mpsc::channel(MAX_PENDING_REQUESTS);
        runtime.spawn(task::serve(dispatcher, job_rx, clock, Arc::clone(&keeper)));
        let inner = Arc::new(ClientInner {
            setup,
            mode,
            members,
            runtime,
            clock,
            job_tx,
            keeper,
            managed_session: Arc::default(),
            session: RwLock::default(),
        });
        if inner.members.is_some() {
            inner.runtime.spawn(read_periodically(Arc::downgrade(&inner)));
        }
        AsyncClient { inner, one_write: None }
    }

    /// Creates another client of the same cluster, without a session.
    fn with_new_connection(&self) -> AsyncClient {
        AsyncClient::spawn(
            &self.current_setup(),
            ClientMode::Plain,
            None,
            self.inner.runtime.clone(),
        )
    }

    /// The client's setup, including the members that it has learned of.
    fn current_setup(&self) -> ClientSetup {
        let mut setup = self.inner.setup.clone();
        if let Some(members) = &self.inner.members {
            setup.options.endpoints = members.endpoints();
        }
        setup
    }

    /// The endpoints that the client knows now.
    #[doc(hidden)]
    #[must_use]
    pub fn endpoints(&self) -> Vec<crate::Endpoint> {
        self.current_setup().options.endpoints
    }

    /// The options that the client was created with.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.inner.setup.options
    }

    /// Reads one key. The result is `None` if the key doesn't exist.
    pub async fn get_one(&self, key: &[u8]) -> Result<ReadResponse<Option<Value>>, ClientError> {
        self.query_store(&Query::Get { keys: vec![key] }, |response| {
            extract_values(response, 1)?.pop()
        })
        .await
    }

    /// Reads up to 1,024 keys at a single index. The result has one element for each key.
    pub async fn get(
        &self,
        keys: &[&[u8]],
    ) -> Result<ReadResponse<Vec<Option<Value>>>, ClientError> {
        let (deadline, query) = (self.deadline(), Query::Get { keys: keys.to_vec() });
        let first =
            self.query_store(&query, |response| extract_values(response, keys.len())).await?;
        if first.answer.len() == keys.len() {
            return Ok(first);
        }
        // Further gets would see later states, whereas all pages of an inspection show one.
        let ranges = key_ranges(keys);
        let inspected = Box::pin(self.inspect(&inspection_of(&ranges), deadline)).await?;
        inspected_values(inspected, keys.len())
    }

    /// Reads one page of keys. [`AsyncClient::pages`] reads all of them, at a single index.
    pub async fn scan(&self, scan: &Scan<'_>) -> Result<ReadResponse<Page>, ClientError> {
        self.query_store(&Query::Scan(*scan), Page::from_response).await
    }

    /// Reads the latest changes of a key, as [`Client::history`](super::Client::history) does.
    #[cfg(feature = "history")]
    pub async fn history(&self, key: &[u8]) -> Result<ReadResponse<KeyHistory>, ClientError> {
        self.collect_history(HistoryCollector::new(key, None)).await
    }

    /// Reads a key as it was after an entry, as [`Client::get_at`](super::Client::get_at) does.
    #[cfg(feature = "history")]
    pub async fn get_at(
        &self,
        key: &[u8],
        index: Index,
    ) -> Result<ReadResponse<ValueAt>, ClientError> {
        let history = self.collect_history(HistoryCollector::new(key, Some(index))).await?;
        Ok(value_at(history, index))
    }

    /// Executes the collector's requests until the history is complete.
    #[cfg(feature = "history")]
    async fn collect_history(
        &self,
        mut collector: HistoryCollector<'_>,
    ) -> Result<ReadResponse<KeyHistory>, ClientError> {
        let deadline = self.deadline();
        loop {
            let reply = self.execute_with_deadline(collector.next_request()?, deadline).await?;
            if let Some(history) = collector.handle_reply(reply)? {
                return Ok(history);
            }
        }
    }

    /// Sets the value of a key. Returns the key's new version.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<WriteResponse<u64>, ClientError> {
        self.write_operation(Operation::Put { key, value }, extract_version).await
    }

    /// Sets the value of a key that expires, as
    /// [`Client::put_with_expiry`](super::Client::put_with_expiry) does.
    pub async fn put_with_expiry(
        &self,
        key: &[u8],
        value: &[u8],
        expiry: ExpiryPolicy,
    ) -> Result<WriteResponse<u64>, ClientError> {
        self.write_operation(Operation::PutFor { key, value, lifetime: expiry }, extract_version)
            .await
    }

    /// Deletes a key. Returns whether it existed.
    pub async fn delete(&self, key: &[u8]) -> Result<WriteResponse<bool>, ClientError> {
        self.write_operation(Operation::Delete { key }, extract_existed).await
    }

    /// Sets the value of a key if its current state matches `expected`.
    pub async fn compare_and_swap(
        &self,
        key: &[u8],
        expected: ExpectedState<'_>,
        value: &[u8],
    ) -> Result<WriteResponse<SwapResult>, ClientError> {
        self.write_operation(Operation::CompareAndSwap { key, expected, value }, extract_swap).await
    }

    /// Adds `by` to a key whose value is a decimal integer. A missing key counts as 0.
    pub async fn increment(
        &self,
        key: &[u8],
        by: i64,
    ) -> Result<WriteResponse<IncrementResult>, ClientError> {
        self.write_operation(Operation::Increment { key, by }, extract_increment).await
    }

    /// Evaluates the transaction's conditions and executes one of its two branches, atomically at a
    /// single index.
    pub async fn transact(
        &self,
        transaction: &Transaction<'_>,
    ) -> Result<WriteResponse<TransactionResult>, ClientError> {
        let transaction = *transaction;
        let dependency = SessionDependency::from_transaction(&transaction);
        let reply = self
            .write(dependency, |session| {
                ClientRequest::command(&Command::Transact { session, transaction })
            })
            .await?;
        WriteResponse::decode(reply, response_decoder(TransactionResult::from_response))
    }

    /// Opens a session for this client and its clones, as
    /// [`Client::open_session`](super::Client::open_session) does. From now on, a write is resent
    /// after a lost response and takes effect once. Writes that start in the meantime wait for this
    /// call. An expired session is replaced by the same rules.
    pub async fn open_session(&self, name: &[u8]) -> Result<(), ClientError> {
        self.open_session_for(name, None).await
    }

    /// Like [`AsyncClient::open_session`], but the session expires after `timeout` of log time
    /// without a write or a call to [`AsyncClient::keep_session_alive`].
    pub async fn open_session_for(
        &self,
        name: &[u8],
        timeout: Option<Duration>,
    ) -> Result<(), ClientError> {
        let deadline = self.deadline();
        let mut open_session = self.with_deadline(deadline, self.inner.session.write()).await?;
        let session = self.open_new_session(name, timeout, deadline).await?;
        let reopen_state = ReopenState::for_session(&session);
        *open_session = Some(Arc::new(SequenceWindow::new(session, reopen_state)));
        Ok(())
    }

    /// Keeps the open session alive when there is nothing to write. Does nothing if no session is
    /// open.
    ///
    /// # Errors
    ///
    /// If [`ClientError::is_session_ended`], the session has ended, and the keys attached to it are
    /// gone. After any other error you can retry.
    pub async fn keep_session_alive(&self) -> Result<(), ClientError> {
        let deadline = self.deadline();
        let open_session = self.with_deadline(deadline, self.inner.session.read()).await?.clone();
        let Some(window) = open_session else { return Ok(()) };
        window.reopen_state().disable();
        // Opening a session again renews it.
        let reply = self.execute_with_deadline(window.session.open()?, deadline).await?;
        WriteResponse::decode(reply, response_decoder(extract_opened))?;
        Ok(())
    }

    /// Closes the open session, if any, and removes the keys attached to it. Writes that are still
    /// in flight may fail.
    ///
    /// # Errors
    ///
    /// If this fails, the session may still be open, and you can call this again.
    pub async fn close_session(&self) -> Result<(), ClientError> {
        let deadline = self.deadline();
        let mut open_session = self.with_deadline(deadline, self.inner.session.write()).await?;
        let Some(window) = &*open_session else { return Ok(()) };
        let reply = self.execute_with_deadline(window.session.close()?, deadline).await?;
        WriteResponse::decode(reply, response_decoder(extract_closed))?;
        *open_session = None;
        Ok(())
    }

    /// Sends a query to the key-value store. `extract` returns the result, or `None` for a response
    /// of the wrong kind.
    async fn query_store<T>(
        &self,
        query: &Query<'_>,
        extract: impl FnOnce(&Response<'_>) -> Option<T>,
    ) -> Result<ReadResponse<T>, ClientError> {
        check_query(query)?;
        let request = ClientRequest::query(query, self.options().consistency)?;
        ReadResponse::decode(self.execute(request).await?, response_decoder(extract))
    }

    /// Executes any request that has no sequence number.
    #[doc(hidden)]
    pub async fn execute(&self, request: ClientRequest) -> Result<ReplyBody, ClientError> {
        self.execute_with_deadline(request, self.deadline()).await
    }

    /// Like `execute`, for a Redis or etcd read. Once over `max_buffered_bytes` of an incomplete
    /// response have arrived, they are returned as a [`ReplyBody::Part`]. The other in-flight
    /// requests are then resent, so this client should be used only for reads.
    #[doc(hidden)]
    pub async fn execute_streaming(
        &self,
        request: ClientRequest,
        max_buffered_bytes: usize,
    ) -> Result<(ReplyBody, RemainingParts), ClientError> {
        let limits = ReplyLimits { max_buffered_bytes, ..ReplyLimits::NONE };
        self.submit(request, None, self.deadline(), limits).await
    }

    /// Like `execute`, for a stale read of a state that includes the entry `min_read_index`. The
    /// client tries each node once, and stays with the first that has such a state. If none has,
    /// the read is rejected for the lack of a leader.
    #[doc(hidden)]
    pub async fn execute_at_least(
        &self,
        request: ClientRequest,
        min_read_index: Index,
    ) -> Result<ReplyBody, ClientError> {
        let limits = ReplyLimits { min_read_index, ..ReplyLimits::NONE };
        Ok(self.submit(request, None, self.deadline(), limits).await?.0)
    }

    /// Executes a request for which the task needn't hold a sequence number.
    async fn execute_with_deadline(
        &self,
        request: ClientRequest,
        deadline: Time,
    ) -> Result<ReplyBody, ClientError> {
        let (reply, _) = self.submit(request, None, deadline, ReplyLimits::NONE).await?;
        Ok(reply)
    }

    /// Hands a request to the task, and waits for its outcome. Once this future is dropped, the
    /// task no longer sends or retries the request.
    async fn submit(
        &self,
        request: ClientRequest,
        seq: Option<Arc<SequenceGuard>>,
        deadline: Time,
        limits: ReplyLimits,
    ) -> Result<(ReplyBody, RemainingParts), ClientError> {
        let has_effect = request.has_effect();
        let (result_tx, result_rx) = oneshot::channel();
        let responder = Responder { result_tx, seq };
        let job = Job { request, deadline, limits, responder };
        let is_queued = self.with_deadline(deadline, self.inner.job_tx.send(job)).await?.is_ok();
        match result_rx.await {
            Ok(result) => result,
            // The task has dropped the job, which happens only when its runtime shuts down.
            Err(_) if is_queued && has_effect => {
                let text = "the client's runtime has shut down; the change may have taken effect";
                Err(ClientError::unknown(UnknownOutcomeReason::Node(text.to_owned()), Vec::new()))
            }
            // The task is gone here too, but the request never reached it or is read-only.
            Err(_) => Err(ClientError::client_stopped()),
        }
    }

    /// The deadline of a call that starts now.
    fn deadline(&self) -> Time {
        self.inner.clock.now() + self.options().timeout
    }

    /// Awaits a prerequisite for sending a request. If the deadline passes first, the request is
    /// rejected.
    async fn with_deadline<T>(
        &self,
        deadline: Time,
        future: impl Future<Output = T>,
    ) -> Result<T, ClientError> {
        // The future is almost always ready, so poll it once before paying for a timer.
        let mut future = pin!(future);
        let first_poll = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
        if let Poll::Ready(output) = first_poll {
            return Ok(output);
        }
        let remaining = deadline.since(self.inner.clock.now());
        // The box keeps the timer from making every call's future larger.
        let result = Box::pin(tokio::time::timeout(remaining, future)).await;
        result.map_err(|_| {
            ClientError::rejected(RejectionReason::TimedOut(self.options().timeout), Vec::new())
        })
    }
}
