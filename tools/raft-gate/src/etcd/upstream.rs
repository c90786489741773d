//! The etcd server's connections to the cluster. Each user has one *upstream*: a few connections,
//! shared by all of that user's calls. Small and large writes have separate *writers*, each with
//! a connection and a session, so that a flood of large writes doesn't delay the small ones.
//!
//! The session deduplicates writes. Each write gets a sequence number, and the cluster responds to
//! a repeated number from its cache. The gate opens the session on demand:
//!
//! - A session is *fresh* if it was opened or used recently, so the cluster should still have it.
//! - Before a write, a session that isn't fresh is opened or reopened under the same name.
//! - If the cluster reports that the session has ended, it immediately stops being fresh.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lru::LruCache;
use raft_client::{
    AsyncClient, ClientAuth, ClientError, ClientRequest, Options, RejectedError, RejectionReason,
    SequenceGuard,
};
use raft_commands::etcd::error::{EtcdError, TOO_MANY_REQUESTS};
use raft_state::kv::{GATE_SESSION_PREFIX, SessionHeader};
use raft_wire::ReplyBody;
use tokio::time::{Instant, timeout};

use super::api::UserIdentity;
use crate::cluster::{ClusterInfo, MAX_SMALL_WRITE_BYTES};

/// The upper bound on the request timeout. With two gates, Patroni fails over to the other one
/// after 2.5 seconds.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_millis(2400);

/// The maximum number of users with an upstream, not counting the gate's own user.
const MAX_USERS: usize = 64;

/// The maximum number of a user's calls that may wait for the cluster.
const MAX_CALLS_PER_USER: usize = 16_384;

/// A session that has been unused for this long is reopened. The cluster evicts a session after its
/// idle timeout, which is one hour unless the cluster was bootstrapped with another value.
const SESSION_FRESHNESS: Duration = Duration::from_secs(600);

/// The value of `fresh_until_secs` for a session that must be opened before the next write.
const CLOSED: u64 = 0;

/// A closure that builds a write request, given the session and the write's sequence number.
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
    /// The upstreams of at most [`MAX_USERS`] other users. `add` evicts entries manually, since
    /// only an idle upstream may be evicted.
    by_user: Mutex<LruCache<UserIdentity, Arc<Upstream>>>,
}

/// One user's cluster clients. Each call holds a clone of the `Arc` while it waits, so the
/// reference count gives the number of active calls.
pub(super) struct Upstream {
    /// Empty for the gate's own user.
    user_name: String,
    /// The credentials with which the clients connect.
    pub(super) auth: ClientAuth,
    /// Whether only stale reads have confirmed the user, whose token may thus have been revoked.
    pub(super) is_provisional: AtomicBool,
    /// Used for short reads. It is the client of the writer for small writes.
    pub(super) client: AsyncClient,
    /// Used for range reads, whose responses would delay all other responses.
    pub(super) bulk_client: AsyncClient,
    /// Used for leases, whose renewals must not wait behind any writes.
    pub(super) lease_client: AsyncClient,
    /// Used for stale reads, which must not wait behind requests that need a leader.
    pub(super) stale_client: AsyncClient,
    /// The writers for small and for large writes.
    writers: [Writer; 2],
}

/// Sends writes that take effect once.
pub(super) struct Writer {
    pub(super) client: AsyncClient,
    session: WriteSession,
}

/// The session that deduplicates a user's writes.
struct WriteSession {
    name: Vec<u8>,
    /// How many times a session with this name was opened, by this user or by evicted users. A
    /// session that was opened at least once must be closed at shutdown.
    open_count: AtomicU64,
    /// When the session stops being fresh, in seconds since `created_at`, or [`CLOSED`].
    fresh_until_secs: AtomicU64,
    created_at: Instant,
    /// Held while a call opens the session or marks it as closed, so that concurrent calls open it once.
    open_lock: tokio::sync::Mutex<()>,
}

impl UserUpstreams {
    pub(super) fn new(options: &Options, auth: &ClientAuth) -> UserUpstreams {
        let options =
            Options { timeout: options.timeout.min(MAX_REQUEST_TIMEOUT), ..options.clone() };
        let sessions = [WriteSession::new(), WriteSession::new()];
        let gate_user = Upstream::new(&options, String::new(), auth.clone(), sessions, false);
        UserUpstreams { options, gate_user, by_user: Mutex::new(LruCache::unbounded()) }
    }

    /// Returns a user's upstream, if there is one. Fails with `TOO_MANY_REQUESTS` if it has too
    /// many active calls.
    pub(super) fn find(&self, user: &UserIdentity) -> Result<Option<Arc<Upstream>>, EtcdError> {
        let existing = match user {
            UserIdentity::Gate => Some(Arc::clone(&self.gate_user)),
            _ => self.lock_by_user().get(user).cloned(),
        };
        match existing {
            Some(upstream) if active_call_count(&upstream) > MAX_CALLS_PER_USER => {
                Err(TOO_MANY_REQUESTS)
            }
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

    /// Creates an upstream for a user. At the limit, evicts the least recently used idle upstream,
    /// or fails with `TOO_MANY_REQUESTS` if there is none.
    pub(super) fn add(
        &self,
        user: &UserIdentity,
        user_name: String,
        auth: ClientAuth,
        is_provisional: bool,
    ) -> Result<Arc<Upstream>, EtcdError> {
        let mut by_user = self.lock_by_user();
        // The user may have a provisional upstream, or a concurrent call may have added one.
        if let Some(upstream) = by_user.get(user) {
            upstream.is_provisional.fetch_and(is_provisional, Ordering::Relaxed);
            return Ok(Arc::clone(upstream));
        }
        let mut sessions = [WriteSession::new(), WriteSession::new()];
        if by_user.len() >= MAX_USERS {
            // The cache lists the most recently used first.
            let oldest_idle =
                by_user.iter().rfind(|(_, upstream)| active_call_count(upstream) == 0);
            let (idle_user, upstream) = oldest_idle.ok_or(TOO_MANY_REQUESTS)?;
            // The new user reuses the names of the evicted sessions, so that the new ones replace
            // them. Otherwise sessions would pile up: the cluster retains even a closed session for
            // an hour.
            for (session, evicted) in sessions.iter_mut().zip(&upstream.writers) {
                session.name.clone_from(&evicted.session.name);
                session.open_count = evicted.session.open_count().into();
            }
            let idle_user = idle_user.clone();
            by_user.pop(&idle_user);
        }
        let upstream = Upstream::new(&self.options, user_name, auth, sessions, is_provisional);
        by_user.put(user.clone(), Arc::clone(&upstream));
        Ok(upstream)
    }

    /// Creates a client with a dedicated connection.
    pub(super) fn connect(&self, auth: &ClientAuth) -> AsyncClient {
        AsyncClient::from_setup(self.options.clone().with_auth(auth))
    }

    /// The names of the sessions that were opened, each with the credentials needed to close it.
    pub(super) fn sessions(&self) -> Vec<(ClientAuth, Vec<u8>)> {
        let by_user = self.lock_by_user();
        let upstreams = by_user.iter().map(|(_, upstream)| upstream).chain([&self.gate_user]);
        let sessions = upstreams.flat_map(|upstream| {
            upstream.writers.iter().map(|writer| (&upstream.auth, &writer.session))
        });
        let opened = sessions.filter(|(_, session)| session.open_count() > 0);
        opened.map(|(auth, session)| (auth.clone(), session.name.clone())).collect()
    }

    fn lock_by_user(&self) -> MutexGuard<'_, LruCache<UserIdentity, Arc<Upstream>>> {
        self.by_user.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UserIdentity {
    /// Whether each call must look up the user's token, because the nodes would serve it even after
    /// its removal.
    pub(super) fn needs_token_check(&self, cluster: &ClusterInfo) -> bool {
        matches!(self, UserIdentity::Token(_)) && !cluster.checks_tokens()
    }
}

fn active_call_count(upstream: &Arc<Upstream>) -> usize {
    // One reference belongs to `UserUpstreams`, and each of the others to a call.
    Arc::strong_count(upstream) - 1
}

impl Upstream {
    /// Creates an upstream. Its clients connect on first use.
    fn new(
        options: &Options,
        user_name: String,
        auth: ClientAuth,
        sessions: [WriteSession; 2],
        is_provisional: bool,
    ) -> Arc<Upstream> {
        let connect = || AsyncClient::from_setup(options.clone().with_auth(&auth));
        let writers = sessions.map(|session| Writer { client: connect(), session });
        let client = writers[0].client.clone();
        let [bulk_client, lease_client, stale_client] = [(); 3].map(|()| connect());
        Arc::new(Upstream {
            user_name,
            auth,
            is_provisional: is_provisional.into(),
            client,
            bulk_client,
            lease_client,
            stale_client,
            writers,
        })
    }

    /// The writer for a request of this size.
    pub(super) const fn writer(&self, bytes: usize) -> &Writer {
        &self.writers[(bytes > MAX_SMALL_WRITE_BYTES) as usize]
    }
}

impl Writer {
    /// Sends a write that takes effect once, even if its response is lost and it is resent.
    ///
    /// The write's sequence number is stored in `seq`, even if the write fails. The cluster caches
    /// the response until the caller drops `seq`.
    pub(super) async fn write(
        &self,
        build_request: &impl BuildWriteRequest,
        seq: &mut Option<SequenceGuard>,
        timeout: Duration,
    ) -> Result<ReplyBody, ClientError> {
        match self.try_write(build_request, seq, timeout).await {
            // The cluster has evicted the session, or was restored from an earlier backup. If no
            // earlier attempt has failed, the write had no effect and can be resent in a new
            // session.
            Err(error) if error.is_session_ended() && error.attempts().is_empty() => {
                Box::pin(self.try_write(build_request, seq, timeout)).await
            }
            result => result,
        }
    }

    /// Opens the session if it isn't fresh, sends the write with a new sequence number, and updates
    /// the session's freshness from the result.
    async fn try_write(
        &self,
        build_request: &impl BuildWriteRequest,
        seq: &mut Option<SequenceGuard>,
        timeout: Duration,
    ) -> Result<ReplyBody, ClientError> {
        let session = &self.session;
        if !session.is_fresh() {
            Box::pin(self.open_session()).await?;
        }
        let open_count_at_send = session.open_count();
        let result = self.client.write_retaining_seq(build_request, seq, timeout).await;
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
        // The timeout includes the wait for the lock. The caller's write wasn't sent, so a timeout
        // counts as a rejection.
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

    /// Keeps the session fresh after a successful write. A closed session stays closed, because a
    /// concurrent write has since found that it has ended.
    fn mark_used(&self) {
        let new_until = self.next_fresh_until_secs();
        let extend = |until| (until != CLOSED && until < new_until).then_some(new_until);
        let _ = self.fresh_until_secs.fetch_update(Ordering::AcqRel, Ordering::Acquire, extend);
    }

    /// Marks the session as closed, because a write has found that the cluster no longer has it.
    ///
    /// All in-flight writes fail this way, some only after another call has reopened the session.
    /// They must not close the new session, so each passes the open count at the time it was sent.
    async fn mark_closed(&self, open_count_at_send: u64) {
        let _guard = self.open_lock.lock().await;
        if self.open_count() == open_count_at_send {
            self.fresh_until_secs.store(CLOSED, Ordering::Release);
        }
    }
}
