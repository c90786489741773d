//! etcd leases, implemented as store sessions. Each write first reads the time at which the session
//! was opened. With that timestamp, its command takes effect once however often it is sent, and
//! never revives an expired lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raft_client::{ClientError, ClientRequest, RejectionReason, Session};
use raft_commands::etcd::error::{
    EtcdError, LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TTL_TOO_LARGE, NO_SPACE,
};
use raft_commands::etcd::{Lease, LeaseQuery, Request, lease_session_name};
use raft_model::LogTime;
use raft_state::kv::CommandRejection;
use raft_wire::ReplyBody;
use tokio::time::{Instant, sleep};

use super::api::{CallContext, MessageStream};
use super::errors::RETRY_DELAY;
use super::messages::{
    Empty, HeaderOnlyResponse, LeaseGrantRequest, LeaseLeasesResponse, LeaseRequest, LeaseResponse,
    LeaseTimeToLiveResponse, ResponseHeader,
};
use super::retries::RequestSize;

/// etcd's minimum lease TTL.
const MIN_LEASE_TTL_SECS: i64 = 2;

/// The maximum number of in-flight keepalives per stream.
const MAX_RENEWALS_IN_FLIGHT: usize = 512;

/// How long a keepalive is retried without a leader, as in etcd. Then its client tries another gate.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);

/// Grants of the same id may read the same log time. Each backdates its session by up to this many
/// nanoseconds, so that one isn't mistaken for a retry of the other.
const OPEN_TIME_JITTER_NANOS: u64 = 1 << 14;

/// The TTL that etcd reports for a lease that doesn't exist.
const EXPIRED_TTL: i64 = -1;

type Header = Option<ResponseHeader>;

impl CallContext {
    pub(super) async fn lease_grant(
        &self,
        request: LeaseGrantRequest,
    ) -> Result<LeaseResponse, EtcdError> {
        let ttl = request.ttl.max(MIN_LEASE_TTL_SECS);
        // With id 0, the client leaves the choice to the server.
        let id = if request.id == 0 { rand::random_range(1..=i64::MAX) } else { request.id };
        let (_, lease) = self.read_lease(id).await?;
        if ttl > lease.max_ttl_seconds {
            return Err(LEASE_TTL_TOO_LARGE);
        }
        if lease.opened_at.is_some() {
            return Err(LEASE_EXISTS);
        }
        let opened_at =
            lease.log_time.saturating_sub(rand::random_range(0..OPEN_TIME_JITTER_NANOS));
        let timeout = Duration::from_secs(ttl.cast_unsigned());
        let open_request = lease_session(id, opened_at).with_timeout(Some(timeout)).open();
        let error = match self.send_lease_command(open_request, RequestSize::Small).await? {
            Ok(header) => return Ok(LeaseResponse { header, id, ttl }),
            Err(error) => error,
        };
        Err(match store_rejection(&error) {
            // The store has reached its lease limit. This is the error that etcd returns when it is
            // full.
            Some(CommandRejection::TooManyKeys) => NO_SPACE,
            Some(CommandRejection::SessionInUse { .. }) => LEASE_EXISTS,
            // The session also counts as ended if a grant with a later timestamp was applied first.
            _ if error.is_session_ended() && self.has_lease(id).await => LEASE_EXISTS,
            _ => self.map_error(error),
        })
    }

    pub(super) async fn lease_revoke(
        &self,
        request: LeaseRequest,
    ) -> Result<HeaderOnlyResponse, EtcdError> {
        let (_, lease) = self.read_lease(request.id).await?;
        let opened_at = lease.opened_at.ok_or(LEASE_NOT_FOUND)?;
        let close_request = lease_session(request.id, opened_at).close();
        // The write counts as large because it deletes all keys of the lease.
        let result = self.send_lease_command(close_request, RequestSize::Large).await?;
        Ok(HeaderOnlyResponse { header: result.map_err(|error| self.map_error(error))? })
    }

    pub(super) async fn lease_time_to_live(
        &self,
        request: LeaseRequest,
    ) -> Result<LeaseTimeToLiveResponse, EtcdError> {
        let query = LeaseQuery { id: request.id, keys: request.keys };
        let (header, lease) = self.query_lease(query).await?;
        Ok(LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: lease.opened_at.map_or(EXPIRED_TTL, |_| nanos_to_secs(lease.remaining_nanos)),
            granted_ttl: nanos_to_secs(lease.timeout_nanos),
            keys: lease.keys,
        })
    }

    pub(super) async fn lease_leases(&self, _: Empty) -> Result<LeaseLeasesResponse, EtcdError> {
        let response = self.execute(Request { lists_leases: true, ..Request::default() }).await?;
        // `LeaseRequest` doubles as the list element, of which only the id is used.
        let leases = response.leases.into_iter().map(|id| LeaseRequest { id, keys: false });
        Ok(LeaseLeasesResponse { header: response.header, leases: leases.collect() })
    }

    /// Renews leases concurrently, and responds in request order.
    pub(super) fn lease_keep_alive(
        self,
        requests: MessageStream<LeaseRequest>,
    ) -> MessageStream<LeaseResponse> {
        let may_retry = Arc::new(AtomicBool::new(!self.requires_leader));
        // This empty stream is polled after the last request. A client that has finished sending,
        // as every JSON client does, gets an error as quickly as from other calls.
        let disable_retries = {
            let may_retry = Arc::clone(&may_retry);
            stream::poll_fn(move |_| {
                may_retry.store(false, Ordering::Relaxed);
                Poll::Ready(None)
            })
        };
        let renew = move |request: Result<LeaseRequest, EtcdError>| {
            let call = self.clone();
            let may_retry = Arc::clone(&may_retry);
            async move { call.renew_with_retry(request?.id, &may_retry).await }
        };
        requests.chain(disable_retries).map(renew).buffered(MAX_RENEWALS_IN_FLIGHT).boxed()
    }

    /// Retries a renewal while the cluster has no leader and `may_retry` is set.
    async fn renew_with_retry(
        &self,
        id: i64,
        may_retry: &AtomicBool,
    ) -> Result<LeaseResponse, EtcdError> {
        let deadline = Instant::now() + RENEWAL_TIMEOUT;
        loop {
            let result = self.renew(id).await;
            let may_wait = may_retry.load(Ordering::Relaxed) && Instant::now() < deadline;
            match result {
                Err(error) if error.is_outage() && may_wait => sleep(RETRY_DELAY).await,
                outcome => return outcome,
            }
        }
    }

    /// Renews a lease. A response with a `ttl` of 0 tells the client that the lease has expired.
    async fn renew(&self, id: i64) -> Result<LeaseResponse, EtcdError> {
        let (header, lease) = self.read_lease(id).await?;
        let expired = LeaseResponse { header, id, ttl: 0 };
        let Some(opened_at) = lease.opened_at else { return Ok(expired) };
        let timeout = Some(Duration::from_nanos(lease.timeout_nanos));
        // Reopening a session with its original timestamp renews it.
        let open_request = lease_session(id, opened_at).with_timeout(timeout).open();
        match self.send_lease_command(open_request, RequestSize::Small).await? {
            Ok(header) => Ok(LeaseResponse { header, id, ttl: nanos_to_secs(lease.timeout_nanos) }),
            Err(error) if error.is_session_ended() => Ok(expired),
            Err(error) => Err(self.map_error(error)),
        }
    }

    /// Reads a lease without its keys. If it doesn't exist, it has no `opened_at`.
    async fn read_lease(&self, id: i64) -> Result<(Header, Lease), EtcdError> {
        self.query_lease(LeaseQuery { id, keys: false }).await
    }

    async fn query_lease(&self, query: LeaseQuery) -> Result<(Header, Lease), EtcdError> {
        let response = self.execute(Request { lease: Some(query), ..Request::default() }).await?;
        Ok((response.header, response.lease.unwrap_or_default()))
    }

    async fn has_lease(&self, id: i64) -> bool {
        self.read_lease(id).await.is_ok_and(|(_, lease)| lease.opened_at.is_some())
    }

    /// Sends a command that opens or closes a session. The inner error is the cluster's.
    async fn send_lease_command(
        &self,
        command: Result<ClientRequest, ClientError>,
        size: RequestSize,
    ) -> Result<Result<Header, ClientError>, EtcdError> {
        let upstream = self.upstream().await?;
        let command = command.map_err(|error| self.map_error(error))?;
        let is_write = true;
        if let Err(error) = self.reject_if_isolated(is_write).await {
            return Ok(Err(error));
        }
        let reply =
            self.send_with_retry(&upstream.lease_client, || Ok(command.clone()), size).await;
        Ok(reply.map(|reply| match reply {
            ReplyBody::Done { at: position, .. } => {
                self.header(position.index.0.cast_signed(), position.term.0)
            }
            _ => None,
        }))
    }
}

fn lease_session(id: i64, opened_at: u64) -> Session {
    Session::new(&lease_session_name(id), LogTime(opened_at))
}

fn nanos_to_secs(nanos: u64) -> i64 {
    Duration::from_nanos(nanos).as_secs().cast_signed()
}

fn store_rejection(error: &ClientError) -> Option<CommandRejection> {
    let ClientError::Refused(rejection) = error else { return None };
    let RejectionReason::Store(store_error) = rejection.reason else { return None };
    Some(store_error)
}
