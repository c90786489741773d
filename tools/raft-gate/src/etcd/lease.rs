//! Leases, which are sessions of the store. Each change first reads when the session was opened. With that
//! time its command takes effect once, however often it is sent, and never revives a lease that has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raft_client::{ClientError, ClientRequest, RejectionReason, Session};
use raft_commands::etcd::error::{
    EtcdError, LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TOO_LONG, NO_SPACE,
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

/// The shortest lease of etcd.
const MIN_LEASE_TTL_SECS: i64 = 2;

/// The most keepalives of one stream that are in flight.
const MAX_RENEWALS_IN_FLIGHT: usize = 512;

/// How long a keepalive is retried without a leader, as in etcd. Then its client tries another gate.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);

/// Grants of the same id may read the same log time. They open their sessions up to this many nanoseconds
/// before it, so that one doesn't count as a repetition of the other.
const OPEN_TIME_JITTER_NANOS: u64 = 1 << 14;

/// What etcd tells as the time to live of a lease that doesn't exist.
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
            return Err(LEASE_TOO_LONG);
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
            // The store has as many leases as it keeps. This is etcd's answer when it is full.
            Some(CommandRejection::TooManyKeys) => NO_SPACE,
            Some(CommandRejection::SessionInUse { .. }) => LEASE_EXISTS,
            // That is also the refusal if a grant with a later time has come first.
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
        // The change is large, because it deletes all keys of the lease.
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
        let leases = response.leases.into_iter().map(|id| LeaseRequest { id, keys: false });
        Ok(LeaseLeasesResponse { header: response.header, leases: leases.collect() })
    }

    /// Renews many leases at a time, and answers in the order of the requests.
    pub(super) fn lease_keep_alive(
        self,
        requests: MessageStream<LeaseRequest>,
    ) -> MessageStream<LeaseResponse> {
        let may_retry = Arc::new(AtomicBool::new(!self.requires_leader));
        // This empty stream runs after the last request. A client that has sent that, as each one does
        // with JSON, gets an error as soon as from other calls.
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

    /// Repeats a renewal while the cluster has no leader and the client is patient.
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

    /// An answer with a `ttl` of 0 tells the client that the lease has ended.
    async fn renew(&self, id: i64) -> Result<LeaseResponse, EtcdError> {
        let (header, lease) = self.read_lease(id).await?;
        let expired = LeaseResponse { header, id, ttl: 0 };
        let Some(opened_at) = lease.opened_at else { return Ok(expired) };
        let timeout = Some(Duration::from_nanos(lease.timeout_nanos));
        // Opening a session again, with its old time, renews it.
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
        let reply = self.send_with_retry(&upstream.client, || Ok(command.clone()), size).await;
        Ok(reply.map(|reply| match reply {
            ReplyBody::Done { at, .. } => self.header(at.index.0.cast_signed(), at.term.0),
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
