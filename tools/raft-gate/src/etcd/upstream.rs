//! The gate's clients of the cluster. All calls of a user share two connections and one session.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lru::LruCache;
use raft_node::client::{Access, Ask, AsyncClient, Failure, Number, Options, Reason, Refused};
use raft_node::etcd::problem::{BUSY, Problem};
use raft_node::kv::{GATE_SESSION_PREFIX, SessionPart};
use raft_node::wire::ReplyBody;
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

/// As `fresh_until_s`: the session must be opened before the next change.
const CLOSED: u64 = 0;

/// Makes the request for a change, with its number in the session.
pub(super) trait Numbered: Fn(Option<SessionPart<'_>>) -> Result<Ask, Failure> {}

impl<F: Fn(Option<SessionPart<'_>>) -> Result<Ask, Failure>> Numbered for F {}

/// The upstreams of all users.
pub(super) struct Upstreams {
    options: Options,
    pub(super) own: Arc<Upstream>,
    others: Mutex<LruCache<User, Arc<Upstream>>>,
}

/// The clients with which one user reaches the cluster. Each call holds it while it waits.
pub(super) struct Upstream {
    /// The name of its user. Empty for the gate's own.
    name: String,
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
    /// How often it was opened under this name, by this user or by earlier ones.
    openings: AtomicU64,
    /// Until when it needn't be opened again, in seconds since `origin`.
    fresh_until_s: AtomicU64,
    origin: Instant,
    /// Locked while it is opened.
    opening: tokio::sync::Mutex<()>,
}

impl Upstreams {
    pub(super) fn new(options: &Options, access: &Access) -> Upstreams {
        let options = Options { timeout: options.timeout.min(MAX_TIME), ..options.clone() };
        let own = Upstream::new(&options, String::new(), access.clone(), Session::new());
        Upstreams { options, own, others: Mutex::new(LruCache::unbounded()) }
    }

    /// The upstream of a user, if it has one.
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

    /// The name of a user that has an upstream, or else nothing.
    pub(super) fn name_of(&self, user: &User) -> String {
        self.others().peek(user).map(|upstream| upstream.name.clone()).unwrap_or_default()
    }

    /// Gives a user an upstream, if need be in place of the one that was idle for the longest time.
    pub(super) fn add(
        &self,
        user: &User,
        name: String,
        access: Access,
    ) -> Result<Arc<Upstream>, Problem> {
        let mut others = self.others();
        if let Some(upstream) = others.get(user) {
            return Ok(Arc::clone(upstream));
        }
        let mut session = Session::new();
        if others.len() >= MAX_USERS {
            // The cache lists the most recently used first.
            let oldest_idle = others.iter().rfind(|(_, upstream)| calls(upstream) == 0);
            let (idle, upstream) = oldest_idle.ok_or(BUSY)?;
            // The cluster remembers even a closed session for an hour. One of the same name replaces it.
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
    // One reference belongs to `Upstreams`, or to the caller that asks.
    Arc::strong_count(upstream) - 1
}

impl Upstream {
    /// Its clients connect when they are first used.
    fn new(options: &Options, name: String, access: Access, session: Session) -> Arc<Upstream> {
        let client = AsyncClient::with(options.clone().with(&access));
        let bulk = AsyncClient::with(options.clone().with(&access));
        Arc::new(Upstream { name, access, client, bulk, session })
    }

    /// Makes a change that takes effect once, even if its answer is lost and it is sent again. The
    /// cluster keeps that answer until the caller drops the change's `number`.
    pub(super) async fn write(
        &self,
        ask: &impl Numbered,
        number: &mut Option<Number>,
    ) -> Result<ReplyBody, Failure> {
        match self.write_once(ask, number).await {
            // The cluster has evicted the session, or was restored from an earlier backup. If that was
            // the answer to the first attempt, nothing was done, and a new session can take the change.
            Err(failure) if failure.is_by_end_of_session() && failure.tried().is_empty() => {
                Box::pin(self.write_once(ask, number)).await
            }
            result => result,
        }
    }

    async fn write_once(
        &self,
        ask: &impl Numbered,
        number: &mut Option<Number>,
    ) -> Result<ReplyBody, Failure> {
        let session = &self.session;
        if !session.is_fresh() {
            Box::pin(self.open_session()).await?;
        }
        let opening = session.openings();
        let result = self.client.write_keeping(ask, number).await;
        match &result {
            Err(failure) if failure.is_by_end_of_session() => session.note_end(opening).await,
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
            let _opening = session.opening.lock().await;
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
            opening: tokio::sync::Mutex::new(()),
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

    /// A change was made in it. That doesn't revive it if a later one has found that it has ended.
    fn note_use(&self) {
        let later = self.fresh_from_now_s();
        let extend = |until| (until != CLOSED && until < later).then_some(later);
        let _ = self.fresh_until_s.fetch_update(Ordering::AcqRel, Ordering::Acquire, extend);
    }

    /// The cluster has forgotten the session of this opening. All calls in flight learn that, some only
    /// after the next opening.
    async fn note_end(&self, opening: u64) {
        let _opening = self.opening.lock().await;
        if self.openings() == opening {
            self.fresh_until_s.store(CLOSED, Ordering::Release);
        }
    }
}
