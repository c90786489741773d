//! The gate's clients of the cluster. Each user has one *upstream*: two connections and one session, which
//! all calls of that user share.
//!
//! The session makes changes take effect only once. Each change gets a sequence number in it, and the
//! cluster answers a repeated number from memory. The gate opens the session on demand:
//!
//! - A session is *fresh* if it was opened or used recently, so that the cluster should still have it.
//! - Before a change, a session that isn't fresh is opened (again), under the same name.
//! - If the cluster answers that the session has ended, it stops being fresh at once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lru::LruCache;
use raft_client::{
    AsyncClient, ClientAuth, ClientError, ClientRequest, Options, RejectedError, RejectionReason,
    SequenceGuard,
};
use raft_commands::etcd::error::{BUSY, EtcdError};
use raft_state::kv::{GATE_SESSION_PREFIX, SessionHeader};
use raft_wire::ReplyBody;
use tokio::time::{Instant, timeout};

use super::api::UserIdentity;

/// The longest time that a request may take. If there are two gates, Patroni asks the other one after
/// 2.5 seconds.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_millis(2400);

/// The most users with connections, beside the gate's own.
const MAX_USERS: usize = 64;

/// The most calls of one user that wait for the cluster.
const MAX_CALLS_PER_USER: usize = 16_384;

/// A session that wasn't used for so long is opened again: the cluster evicts it when it was idle
/// for its timeout, which is an hour unless the cluster was bootstrapped with another one.
const SESSION_FRESHNESS: Duration = Duration::from_secs(600);

/// As `fresh_until_s`, this means that the session must be opened before the next change.
const CLOSED: u64 = 0;

/// A closure that builds the request for a change, given the session and the change's sequence number.
pub(super) trait BuildWriteRequest:
    Fn(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError>
{
}

impl<F: Fn(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError>> BuildWriteRequest
    for F
{
}

/// The upstreams of all users.
pub(super) struct UserUpstreams {
    options: Options,
    /// The upstream of the gate's own user, for clients without a token or certificate. It is never evicted.
    pub(super) gate_user: Arc<Upstream>,
    /// The upstreams of at most [`MAX_USERS`] other users. `add` evicts by itself, since it may take only
    /// an idle one.
    by_user: Mutex<LruCache<UserIdentity, Arc<Upstream>>>,
}

/// The clients with which one user reaches the cluster. Each call holds a clone of the `Arc` while it
/// waits, so the reference count tells the number of calls.
pub(super) struct Upstream {
    /// The name of its user. Empty for the gate's own.
    user_name: String,
    /// The credentials with which its clients connect.
    pub(super) access: ClientAuth,
    /// For changes, in the session, and for short reads.
    pub(super) client: AsyncClient,
    /// For reads of ranges, whose answers would hold up all others.
    pub(super) bulk_client: AsyncClient,
    session: WriteSession,
}

/// The session in which a user's changes are numbered.
struct WriteSession {
    name: Vec<u8>,
    /// How often it was opened under this name, by this user or by evicted ones. A session with at least
    /// one opening must be closed when the gate stops.
    open_count: AtomicU64,
    /// Until when it is fresh, in seconds since `origin`, or [`CLOSED`].
    fresh_until_secs: AtomicU64,
    created_at: Instant,
    /// Held while a call opens the session or marks it as closed, so that concurrent calls open it once.
    open_lock: tokio::sync::Mutex<()>,
}

impl UserUpstreams {
    pub(super) fn new(options: &Options, auth: &ClientAuth) -> UserUpstreams {
        let options =
            Options { timeout: options.timeout.min(MAX_REQUEST_TIMEOUT), ..options.clone() };
        let gate_user = Upstream::new(&options, String::new(), auth.clone(), WriteSession::new());
        UserUpstreams { options, gate_user, by_user: Mutex::new(LruCache::unbounded()) }
    }

    /// The upstream of a user, if it has one. Fails with `BUSY` if that has too many calls.
    pub(super) fn find(&self, user: &UserIdentity) -> Result<Option<Arc<Upstream>>, EtcdError> {
        let existing = match user {
            UserIdentity::Gate => Some(Arc::clone(&self.gate_user)),
            _ => self.lock_by_user().get(user).cloned(),
        };
        match existing {
            Some(upstream) if active_calls(&upstream) > MAX_CALLS_PER_USER => Err(BUSY),
            existing => Ok(existing),
        }
    }

    /// The name of a user that has an upstream, or else an empty string.
    pub(super) fn user_name(&self, user: &UserIdentity) -> String {
        self.lock_by_user()
            .peek(user)
            .map(|upstream| upstream.user_name.clone())
            .unwrap_or_default()
    }

    /// Gives a user an upstream. At the limit, this evicts the least recently used upstream without calls,
    /// or fails with `BUSY` if there is none.
    pub(super) fn add(
        &self,
        user: &UserIdentity,
        name: String,
        auth: ClientAuth,
    ) -> Result<Arc<Upstream>, EtcdError> {
        let mut by_user = self.lock_by_user();
        // A concurrent call of the same user may have added it already.
        if let Some(upstream) = by_user.get(user) {
            return Ok(Arc::clone(upstream));
        }
        let mut session = WriteSession::new();
        if by_user.len() >= MAX_USERS {
            // The cache lists the most recently used first.
            let oldest_idle = by_user.iter().rfind(|(_, upstream)| active_calls(upstream) == 0);
            let (idle_user, upstream) = oldest_idle.ok_or(BUSY)?;
            // The new user takes over the name of the evicted session, so that its own replaces that one.
            // Otherwise sessions would pile up: the cluster remembers even a closed one for an hour.
            session.name.clone_from(&upstream.session.name);
            session.open_count = upstream.session.open_count().into();
            let idle_user = idle_user.clone();
            by_user.pop(&idle_user);
        }
        let upstream = Upstream::new(&self.options, name, auth, session);
        by_user.put(user.clone(), Arc::clone(&upstream));
        Ok(upstream)
    }

    /// A new client with a connection of its own.
    pub(super) fn connect(&self, auth: &ClientAuth) -> AsyncClient {
        AsyncClient::from_setup(self.options.clone().with_auth(auth))
    }

    /// The sessions that were opened, each with the access that closes it.
    pub(super) fn sessions(&self) -> Vec<(ClientAuth, Vec<u8>)> {
        let by_user = self.lock_by_user();
        let upstreams = by_user.iter().map(|(_, upstream)| upstream).chain([&self.gate_user]);
        let opened = upstreams.filter(|upstream| upstream.session.open_count() > 0);
        opened.map(|upstream| (upstream.access.clone(), upstream.session.name.clone())).collect()
    }

    fn lock_by_user(&self) -> MutexGuard<'_, LruCache<UserIdentity, Arc<Upstream>>> {
        self.by_user.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How many calls use an upstream.
fn active_calls(upstream: &Arc<Upstream>) -> usize {
    // One reference belongs to `UserUpstreams`, and each of the others to a call.
    Arc::strong_count(upstream) - 1
}

impl Upstream {
    /// Its clients connect when they are first used.
    fn new(
        options: &Options,
        user_name: String,
        auth: ClientAuth,
        session: WriteSession,
    ) -> Arc<Upstream> {
        let client = AsyncClient::from_setup(options.clone().with_auth(&auth));
        let bulk_client = AsyncClient::from_setup(options.clone().with_auth(&auth));
        Arc::new(Upstream { user_name, access: auth, client, bulk_client, session })
    }

    /// Makes a change that takes effect once, even if its answer is lost and it is sent again.
    ///
    /// The change's sequence number is stored in `seq`, also if the change fails. The cluster keeps the
    /// answer until the caller drops that.
    pub(super) async fn write(
        &self,
        build_request: &impl BuildWriteRequest,
        seq: &mut Option<SequenceGuard>,
    ) -> Result<ReplyBody, ClientError> {
        match self.try_write(build_request, seq).await {
            // The cluster has evicted the session, or was restored from an earlier backup. If no earlier
            // attempt has failed (`tried` is empty), nothing was done, and a new session can take the change.
            Err(error) if error.is_session_ended() && error.attempts().is_empty() => {
                Box::pin(self.try_write(build_request, seq)).await
            }
            result => result,
        }
    }

    /// Opens the session if it isn't fresh, sends the change under a new number, and notes what the result
    /// says about the session.
    async fn try_write(
        &self,
        build_request: &impl BuildWriteRequest,
        seq: &mut Option<SequenceGuard>,
    ) -> Result<ReplyBody, ClientError> {
        let session = &self.session;
        if !session.is_fresh() {
            Box::pin(self.open_session()).await?;
        }
        let open_count_at_send = session.open_count();
        let result = self.client.write_retaining_seq(build_request, seq).await;
        match &result {
            Err(error) if error.is_session_ended() => session.mark_closed(open_count_at_send).await,
            Err(_) => {}
            Ok(_) => session.mark_used(),
        }
        result
    }

    /// Opens the session, unless another call does so meanwhile.
    async fn open_session(&self) -> Result<(), ClientError> {
        let session = &self.session;
        let request_timeout = self.client.options().timeout;
        let open = async {
            let _guard = session.open_lock.lock().await;
            if !session.is_fresh() {
                self.client.open_session(&session.name).await?;
                session.open_count.fetch_add(1, Ordering::AcqRel);
                session.fresh_until_secs.store(session.next_fresh_until_secs(), Ordering::Release);
            }
            Ok(())
        };
        // The timeout includes the wait for the lock. The caller's change wasn't sent, so it is a refusal.
        timeout(request_timeout, open).await.unwrap_or_else(|_| {
            let rejection = RejectedError {
                reason: RejectionReason::TimedOut(request_timeout),
                tried: Vec::new(),
            };
            Err(ClientError::Refused(Box::new(rejection)))
        })
    }
}

impl WriteSession {
    fn new() -> WriteSession {
        WriteSession {
            name: format!("{GATE_SESSION_PREFIX}{:016x}", rand::random::<u64>()).into_bytes(),
            open_count: AtomicU64::new(0),
            fresh_until_secs: AtomicU64::new(CLOSED),
            created_at: Instant::now(),
            open_lock: tokio::sync::Mutex::new(()),
        }
    }

    fn open_count(&self) -> u64 {
        self.open_count.load(Ordering::Acquire)
    }

    fn is_fresh(&self) -> bool {
        self.created_at.elapsed().as_secs() < self.fresh_until_secs.load(Ordering::Acquire)
    }

    fn next_fresh_until_secs(&self) -> u64 {
        (self.created_at.elapsed() + SESSION_FRESHNESS).as_secs()
    }

    /// Keeps the session fresh after a successful change. A closed session stays closed: a concurrent
    /// change has found that it has ended since.
    fn mark_used(&self) {
        let new_until = self.next_fresh_until_secs();
        let extend = |until| (until != CLOSED && until < new_until).then_some(new_until);
        let _ = self.fresh_until_secs.fetch_update(Ordering::AcqRel, Ordering::Acquire, extend);
    }

    /// Marks the session as closed, because a change has found that the cluster no longer has it.
    ///
    /// All changes in flight find that, and some only after another call has opened the session again. These
    /// must not close the new one, so each says how many openings there were when it was sent.
    async fn mark_closed(&self, open_count_at_send: u64) {
        let _guard = self.open_lock.lock().await;
        if self.open_count() == open_count_at_send {
            self.fresh_until_secs.store(CLOSED, Ordering::Release);
        }
    }
}
