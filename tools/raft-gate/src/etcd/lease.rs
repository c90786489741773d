//! Leases, which are sessions of the store. Each change first reads when the session was opened. With that
//! time its command takes effect once, however often it is sent, and never revives a lease that has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raft_client::{Ask, Failure, Reason, Session};
use raft_commands::etcd::problem::{
    LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TOO_LONG, NO_SPACE, Problem,
};
use raft_commands::etcd::{Lease, LeaseQuery, Request, session_name};
use raft_model::LogTime;
use raft_state::kv::CommandRefusal;
use raft_wire::ReplyBody;
use tokio::time::{Instant, sleep};

use super::api::{Call, Messages};
use super::failure::RETRY_PAUSE;
use super::messages::{
    Empty, Headed, LeaseGrantRequest, LeaseLeasesResponse, LeaseRequest, LeaseResponse,
    LeaseTimeToLiveResponse, ResponseHeader,
};
use super::retries::Size;

/// The shortest lease of etcd.
const MIN_LEASE_SECONDS: i64 = 2;

/// The most keepalives of one stream that are in flight.
const MAX_RENEWALS: usize = 512;

/// How long a keepalive is retried without a leader, as in etcd. Then its client tries another gate.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);

/// Grants of the same id may read the same log time. They open their sessions up to this many nanoseconds
/// before it, so that one doesn't count as a repetition of the other.
const OPENING_JITTER_NANOS: u64 = 1 << 14;

/// What etcd tells as the time to live of a lease that doesn't exist.
const ENDED_TTL: i64 = -1;

type Header = Option<ResponseHeader>;

impl Call {
    pub(super) async fn lease_grant(
        &self,
        request: LeaseGrantRequest,
    ) -> Result<LeaseResponse, Problem> {
        let ttl = request.ttl.max(MIN_LEASE_SECONDS);
        // With id 0, the client leaves the choice to the server.
        let id = if request.id == 0 { rand::random_range(1..=i64::MAX) } else { request.id };
        let (_, found) = self.read_lease(id).await?;
        if ttl > found.max_seconds {
            return Err(LEASE_TOO_LONG);
        }
        if found.opened_at.is_some() {
            return Err(LEASE_EXISTS);
        }
        let opened_at = found.log_time.saturating_sub(rand::random_range(0..OPENING_JITTER_NANOS));
        let timeout = Duration::from_secs(ttl.cast_unsigned());
        let opening = session(id, opened_at).with_timeout(Some(timeout)).open();
        let failure = match self.change_lease(opening, Size::Small).await? {
            Ok(header) => return Ok(LeaseResponse { header, id, ttl }),
            Err(failure) => failure,
        };
        Err(match refusal_of(&failure) {
            // The store has as many leases as it keeps. This is etcd's answer when it is full.
            Some(CommandRefusal::TooManyKeys) => NO_SPACE,
            Some(CommandRefusal::SessionInUse { .. }) => LEASE_EXISTS,
            // That is also the refusal if a grant with a later time has come first.
            _ if failure.is_by_end_of_session() && self.has_lease(id).await => LEASE_EXISTS,
            _ => self.problem(failure),
        })
    }

    pub(super) async fn lease_revoke(&self, request: LeaseRequest) -> Result<Headed, Problem> {
        let (_, found) = self.read_lease(request.id).await?;
        let opened_at = found.opened_at.ok_or(LEASE_NOT_FOUND)?;
        let closing = session(request.id, opened_at).close();
        // The change is large, because it deletes all keys of the lease.
        let closed = self.change_lease(closing, Size::Large).await?;
        Ok(Headed { header: closed.map_err(|failure| self.problem(failure))? })
    }

    pub(super) async fn lease_time_to_live(
        &self,
        request: LeaseRequest,
    ) -> Result<LeaseTimeToLiveResponse, Problem> {
        let query = LeaseQuery { id: request.id, keys: request.keys };
        let (header, found) = self.query_lease(query).await?;
        Ok(LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: found.opened_at.map_or(ENDED_TTL, |_| seconds(found.left_nanos)),
            granted_ttl: seconds(found.timeout_nanos),
            keys: found.keys,
        })
    }

    pub(super) async fn lease_leases(&self, _: Empty) -> Result<LeaseLeasesResponse, Problem> {
        let answer = self.execute(Request { lists_leases: true, ..Request::default() }).await?;
        let leases = answer.leases.into_iter().map(|id| LeaseRequest { id, keys: false });
        Ok(LeaseLeasesResponse { header: answer.header, leases: leases.collect() })
    }

    /// Renews many leases at a time, and answers in the order of the requests.
    pub(super) fn lease_keep_alive(
        self,
        requests: Messages<LeaseRequest>,
    ) -> Messages<LeaseResponse> {
        let is_patient = Arc::new(AtomicBool::new(!self.requires_leader));
        // This empty stream runs after the last request. A client that has sent that, as each one does
        // with JSON, gets an error as soon as from other calls.
        let end_of_patience = {
            let is_patient = Arc::clone(&is_patient);
            stream::poll_fn(move |_| {
                is_patient.store(false, Ordering::Relaxed);
                Poll::Ready(None)
            })
        };
        let renew = move |request: Result<LeaseRequest, Problem>| {
            let call = self.clone();
            let is_patient = Arc::clone(&is_patient);
            async move { call.renew_through_outage(request?.id, &is_patient).await }
        };
        requests.chain(end_of_patience).map(renew).buffered(MAX_RENEWALS).boxed()
    }

    /// Repeats a renewal while the cluster has no leader and the client is patient.
    async fn renew_through_outage(
        &self,
        id: i64,
        is_patient: &AtomicBool,
    ) -> Result<LeaseResponse, Problem> {
        let deadline = Instant::now() + RENEWAL_TIMEOUT;
        loop {
            let renewed = self.renew(id).await;
            let may_wait = is_patient.load(Ordering::Relaxed) && Instant::now() < deadline;
            match renewed {
                Err(problem) if problem.is_outage() && may_wait => sleep(RETRY_PAUSE).await,
                ended => return ended,
            }
        }
    }

    /// An answer with a `ttl` of 0 tells the client that the lease has ended.
    async fn renew(&self, id: i64) -> Result<LeaseResponse, Problem> {
        let (header, found) = self.read_lease(id).await?;
        let ended = LeaseResponse { header, id, ttl: 0 };
        let Some(opened_at) = found.opened_at else { return Ok(ended) };
        let timeout = Some(Duration::from_nanos(found.timeout_nanos));
        // Opening a session again, with its old time, renews it.
        let opening = session(id, opened_at).with_timeout(timeout).open();
        match self.change_lease(opening, Size::Small).await? {
            Ok(header) => Ok(LeaseResponse { header, id, ttl: seconds(found.timeout_nanos) }),
            Err(failure) if failure.is_by_end_of_session() => Ok(ended),
            Err(failure) => Err(self.problem(failure)),
        }
    }

    /// Reads a lease without its keys. If it doesn't exist, it has no `opened_at`.
    async fn read_lease(&self, id: i64) -> Result<(Header, Lease), Problem> {
        self.query_lease(LeaseQuery { id, keys: false }).await
    }

    async fn query_lease(&self, query: LeaseQuery) -> Result<(Header, Lease), Problem> {
        let answer = self.execute(Request { lease: Some(query), ..Request::default() }).await?;
        Ok((answer.header, answer.lease.unwrap_or_default()))
    }

    async fn has_lease(&self, id: i64) -> bool {
        self.read_lease(id).await.is_ok_and(|(_, found)| found.opened_at.is_some())
    }

    /// Sends a command that opens or closes a session. The inner error is the cluster's.
    async fn change_lease(
        &self,
        command: Result<Ask, Failure>,
        size: Size,
    ) -> Result<Result<Header, Failure>, Problem> {
        let upstream = self.upstream().await?;
        let command = command.map_err(|failure| self.problem(failure))?;
        let reply = self.ask_until_answered(&upstream.client, || Ok(command.clone()), size).await;
        Ok(reply.map(|reply| match reply {
            ReplyBody::Done { at, .. } => self.header(at.index.0.cast_signed(), at.term.0),
            _ => None,
        }))
    }
}

fn session(id: i64, opened_at: u64) -> Session {
    Session::new(&session_name(id), LogTime(opened_at))
}

fn seconds(nanos: u64) -> i64 {
    Duration::from_nanos(nanos).as_secs().cast_signed()
}

fn refusal_of(failure: &Failure) -> Option<CommandRefusal> {
    let Failure::Refused(refused) = failure else { return None };
    let Reason::Store(refusal) = refused.reason else { return None };
    Some(refusal)
}
