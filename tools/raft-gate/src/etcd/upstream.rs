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
use raft_client::{Access, Ask, AsyncClient, Failure, Number, Options, Reason, Refused};
use raft_commands::etcd::problem::{BUSY, Problem};
use raft_state::kv::{GATE_SESSION_PREFIX, SessionPart};
use raft_wire::ReplyBody;
use tokio::time::{Instant, timeout};

use super::api::User;

/// The longest time that a request may take. If there are two gates, Patroni asks the other one after
/// 2.5 seconds.
const MAX_TIME: Duration = Duration::from_millis(2400);

/// The most users with connections, beside the gate's own.
const MAX_USERS: usize = 64;

/// The most calls of one user that wait for the cluster.
const MAX_CALLS: usize = 16_384;

/// A session that wasn't used for so long is opened again: the cluster evicts it when it was idle
/// for its timeout, which is an hour unless the cluster was bootstrapped with another one.
const FRESH_SESSION: Duration = Duration::from_secs(600);

/// As `fresh_until_s`, this means that the session must be opened before the next change.
const CLOSED: u64 = 0;

/// A closure that builds the request for a change, given the session and the change's sequence number.
pub(super) trait Numbered: Fn(Option<SessionPart<'_>>) -> Result<Ask, Failure> {}

impl<F: Fn(Option<SessionPart<'_>>) -> Result<Ask, Failure>> Numbered for F {}

/// The upstreams of all users.
pub(super) struct Upstreams {
    options: Options,
    /// The upstream of the gate's own user, for clients without a token or certificate. It is never evicted.
    pub(super) own: Arc<Upstream>,
    /// The upstreams of at most [`MAX_USERS`] other users. `add` evicts by itself, since it may take only
    /// an idle one.
    others: Mutex<LruCache<User, Arc<Upstream>>>,
}

/// The clients with which one user reaches the cluster. Each call holds a clone of the `Arc` while it
/// waits, so the reference count tells the number of calls.
pub(super) struct Upstream {
    /// The name of its user. Empty for the gate's own.
    name: String,
    /// The credentials with which its clients connect.
    pub(super) access: Access,
    /// For changes, in the session, and for short reads.
    pub(super) client: AsyncClient,
    /// For reads of ranges, whose answers would hold up all others.
    pub(super) bulk: AsyncClient,
    session: Session,
}

/// The session in which a user's changes are numbered.
struct Session {
    name: Vec<u8>,
    /// How often it was opened under this name, by this user or by evicted ones. A session with at least
    /// one opening must be closed when the gate stops.
    openings: AtomicU64,
    /// Until when it is fresh, in seconds since `origin`, or [`CLOSED`].
    fresh_until_s: AtomicU64,
    origin: Instant,
    /// Held while a call opens the session or marks it as closed, so that concurrent calls open it once.
    open_lock: tokio::sync::Mutex<()>,
}

impl Upstreams {
    pub(super) fn new(options: &Options, access: &Access) -> Upstreams {
        let options = Options { timeout: options.timeout.min(MAX_TIME), ..options.clone() };
        let own = Upstream::new(&options, String::new(), access.clone(), Session::new());
        Upstreams { options, own, others: Mutex::new(LruCache::unbounded()) }
    }

    /// The upstream of a user, if it has one. Fails with `BUSY` if that has too many calls.
    pub(super) fn find(&self, user: &User) -> Result<Option<Arc<Upstream>>, Problem> {
        let found = match user {
            User::Own => Some(Arc::clone(&self.own)),
            _ => self.others().get(user).cloned(),
        };
        match found {
            Some(upstream) if calls(&upstream) > MAX_CALLS => Err(BUSY),
            found => Ok(found),
        }
    }

    /// The name of a user that has an upstream, or else an empty string.
    pub(super) fn name_of(&self, user: &User) -> String {
        self.others().peek(user).map(|upstream| upstream.name.clone()).unwrap_or_default()
    }

    /// Gives a user an upstream. At the limit, this evicts the least recently used upstream without calls,
    /// or fails with `BUSY` if there is none.
    pub(super) fn add(
        &self,
        user: &User,
        name: String,
        access: Access,
    ) -> Result<Arc<Upstream>, Problem> {
        let mut others = self.others();
        // A concurrent call of the same user may have added it already.
        if let Some(upstream) = others.get(user) {
            return Ok(Arc::clone(upstream));
        }
        let mut session = Session::new();
        if others.len() >= MAX_USERS {
            // The cache lists the most recently used first.
            let oldest_idle = others.iter().rfind(|(_, upstream)| calls(upstream) == 0);
            let (idle, upstream) = oldest_idle.ok_or(BUSY)?;
            // The new user takes over the name of the evicted session, so that its own replaces that one.
            // Otherwise sessions would pile up: the cluster remembers even a closed one for an hour.
            session.name.clone_from(&upstream.session.name);
            session.openings = upstream.session.openings().into();
            let idle = idle.clone();
            others.pop(&idle);
        }
        let upstream = Upstream::new(&self.options, name, access, session);
        others.put(user.clone(), Arc::clone(&upstream));
        Ok(upstream)
    }

    /// A new client with a connection of its own.
    pub(super) fn connect(&self, access: &Access) -> AsyncClient {
        AsyncClient::with(self.options.clone().with(access))
    }

    /// The sessions that were opened, each with the access that closes it.
    pub(super) fn sessions(&self) -> Vec<(Access, Vec<u8>)> {
        let others = self.others();
        let all = others.iter().map(|(_, upstream)| upstream).chain([&self.own]);
        let opened = all.filter(|upstream| upstream.session.openings() > 0);
        opened.map(|upstream| (upstream.access.clone(), upstream.session.name.clone())).collect()
    }

    fn others(&self) -> MutexGuard<'_, LruCache<User, Arc<Upstream>>> {
        self.others.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How many calls use an upstream.
fn calls(upstream: &Arc<Upstream>) -> usize {
    // One reference belongs to `Upstreams`, and each of the others to a call.
    Arc::strong_count(upstream) - 1
}

impl Upstream {
    /// Its clients connect when they are first used.
    fn new(options: &Options, name: String, access: Access, session: Session) -> Arc<Upstream> {
        let client = AsyncClient::with(options.clone().with(&access));
        let bulk = AsyncClient::with(options.clone().with(&access));
        Arc::new(Upstream { name, access, client, bulk, session })
    }

    /// Makes a change that takes effect once, even if its answer is lost and it is sent again.
    ///
    /// The change's sequence number is stored in `number`, also if the change fails. The cluster keeps the
    /// answer until the caller drops that.
    pub(super) async fn write(
        &self,
        ask: &impl Numbered,
        number: &mut Option<Number>,
    ) -> Result<ReplyBody, Failure> {
        match self.write_once(ask, number).await {
            // The cluster has evicted the session, or was restored from an earlier backup. If no earlier
            // attempt has failed (`tried` is empty), nothing was done, and a new session can take the change.
            Err(failure) if failure.is_by_end_of_session() && failure.tried().is_empty() => {
                Box::pin(self.write_once(ask, number)).await
            }
            result => result,
        }
    }

    /// Opens the session if it isn't fresh, sends the change under a new number, and notes what the result
    /// says about the session.
    async fn write_once(
        &self,
        ask: &impl Numbered,
        number: &mut Option<Number>,
    ) -> Result<ReplyBody, Failure> {
        let session = &self.session;
        if !session.is_fresh() {
            Box::pin(self.open_session()).await?;
        }
        let openings_at_send = session.openings();
        let result = self.client.write_keeping(ask, number).await;
        match &result {
            Err(failure) if failure.is_by_end_of_session() => {
                session.note_end(openings_at_send).await
            }
            Err(_) => {}
            Ok(_) => session.note_use(),
        }
        result
    }

    /// Opens the session, unless another call does so meanwhile.
    async fn open_session(&self) -> Result<(), Failure> {
        let session = &self.session;
        let time = self.client.options().timeout;
        let open = async {
            let _guard = session.open_lock.lock().await;
            if !session.is_fresh() {
                self.client.open_session(&session.name).await?;
                session.openings.fetch_add(1, Ordering::AcqRel);
                session.fresh_until_s.store(session.fresh_from_now_s(), Ordering::Release);
            }
            Ok(())
        };
        // The timeout includes the wait for the lock. The caller's change wasn't sent, so it is a refusal.
        timeout(time, open).await.unwrap_or_else(|_| {
            let refused = Refused { reason: Reason::TimedOut(time), tried: Vec::new() };
            Err(Failure::Refused(Box::new(refused)))
        })
    }
}

impl Session {
    fn new() -> Session {
        Session {
            name: format!("{GATE_SESSION_PREFIX}{:016x}", rand::random::<u64>()).into_bytes(),
            openings: AtomicU64::new(0),
            fresh_until_s: AtomicU64::new(CLOSED),
            origin: Instant::now(),
            open_lock: tokio::sync::Mutex::new(()),
        }
    }

    fn openings(&self) -> u64 {
        self.openings.load(Ordering::Acquire)
    }

    fn is_fresh(&self) -> bool {
        self.origin.elapsed().as_secs() < self.fresh_until_s.load(Ordering::Acquire)
    }

    fn fresh_from_now_s(&self) -> u64 {
        (self.origin.elapsed() + FRESH_SESSION).as_secs()
    }

    /// Keeps the session fresh after a successful change. A closed session stays closed: a concurrent
    /// change has found that it has ended since.
    fn note_use(&self) {
        let later = self.fresh_from_now_s();
        let extend = |until| (until != CLOSED && until < later).then_some(later);
        let _ = self.fresh_until_s.fetch_update(Ordering::AcqRel, Ordering::Acquire, extend);
    }

    /// Marks the session as closed, because a change has found that the cluster no longer has it.
    ///
    /// All changes in flight find that, and some only after another call has opened the session again. These
    /// must not close the new one, so each says how many openings there were when it was sent.
    async fn note_end(&self, openings_at_send: u64) {
        let _guard = self.open_lock.lock().await;
        if self.openings() == openings_at_send {
            self.fresh_until_s.store(CLOSED, Ordering::Release);
        }
    }
}
