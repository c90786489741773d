//! Retries failed cluster requests that deserve more than the usual timeout.
//!
//! An *attempt* is one call into the client library, which itself follows the leader until its
//! timeout. That timeout is short, so that etcd clients fail over to another gate quickly. There is
//! a second attempt in only three cases:
//!
//! - The client has set a later deadline. Attempts then continue until the deadline, for at most
//!   [`MAX_RETRY_TIME`].
//! - The leader is overloaded. Attempts then continue for as long without a deadline.
//! - A large write can keep the leader so busy that it looks dead, and still succeed. Attempts then
//!   continue for [`LARGE_WRITE_RETRY_TIME`].

use std::time::Duration;

use prost::Message;
use raft_client::{
    AsyncClient, ClientError, ClientRequest, RejectedError, RejectionReason, SequenceGuard,
    UnknownOutcomeReason,
};
use raft_commands::etcd::{Request, TxnLimit};
use raft_wire::{RejectionCode, ReplyBody};
use tokio::time::{Instant, sleep};

use super::api::CallContext;
use super::errors::RETRY_DELAY;
use super::kv::has_ranges;
use super::upstream::{BuildWriteRequest, Writer};

/// How long a request is retried for a client with a later deadline. etcd waits equally long.
const MAX_RETRY_TIME: Duration = Duration::from_secs(7);

/// How long a large write is retried once a leader may be working on it.
const LARGE_WRITE_RETRY_TIME: Duration = Duration::from_secs(60);

/// An isolated gate gives its prober this long to find a leader that has only just been elected.
const RECOVERY_GRACE_PERIOD: Duration = Duration::from_millis(150);

/// An attempt outlasts the client's deadline by this much, so that the call ends as in etcd, with
/// a missed deadline.
const DEADLINE_OVERRUN: Duration = Duration::from_millis(50);

/// A write above this size may take long.
const MAX_QUICK_WRITE_BYTES: usize = 64 << 10;

/// Whether a request may take long although the cluster is healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestSize {
    Small,
    Large,
}

impl RequestSize {
    pub(super) const fn from_len(bytes: usize) -> RequestSize {
        if bytes > MAX_QUICK_WRITE_BYTES { RequestSize::Large } else { RequestSize::Small }
    }

    pub(super) fn from_write(request: &Request) -> RequestSize {
        let Some(txn) = &request.txn else {
            // This is a compaction, which may drop all old revisions.
            return RequestSize::Large;
        };
        let has_many_ops = txn.operations().count() > TxnLimit::DEFAULT.max_operations() as usize;
        if has_many_ops || has_ranges(txn) {
            RequestSize::Large
        } else {
            RequestSize::from_len(txn.encoded_len())
        }
    }
}

/// The retry state of one request. Decides after each failed attempt whether another one follows.
struct RetryState {
    size: RequestSize,
    started_at: Instant,
    /// No attempt starts after this time. It equals `started_at` if the request gets no extra time.
    retry_until: Instant,
    /// Replaces `retry_until` once the leader has been too busy for the request.
    retry_busy_until: Instant,
    /// The first error after which the request may have taken effect. It is reported if the request
    /// is abandoned, because a later rejection would wrongly imply that the request had no effect.
    unknown_outcome: Option<ClientError>,
}

impl RetryState {
    fn new(call: &CallContext, client: &AsyncClient, size: RequestSize) -> RetryState {
        let started_at = Instant::now();
        // The last attempt must finish in time, since its error is more informative than a missed
        // deadline.
        let latest_start = call
            .deadline
            .map(|deadline| deadline.checked_sub(client.options().timeout).unwrap_or(started_at));
        let limit = started_at + MAX_RETRY_TIME;
        let retry_busy_until = latest_start.map_or(limit, |latest_start| latest_start.min(limit));
        // A client that sets `hasleader` wants to learn of an outage early, so its deadline gives
        // no extra time.
        let has_extra_time = call.deadline.is_some() && !call.requires_leader;
        let retry_until = if has_extra_time { retry_busy_until } else { started_at };
        RetryState { size, started_at, retry_until, retry_busy_until, unknown_outcome: None }
    }

    /// Sleeps before the next attempt, or returns the request's final error.
    async fn back_off(&mut self, error: ClientError) -> Result<(), ClientError> {
        if self.size == RequestSize::Large && leader_may_be_working(&error) {
            self.retry_until = self.started_at + LARGE_WRITE_RETRY_TIME;
        }
        if has_code(&error, RejectionCode::Busy) {
            self.retry_until = self.retry_until.max(self.retry_busy_until);
        }
        // If the request had no effect and this gate reaches no leader, another gate may do better.
        let is_cut_off = self.unknown_outcome.is_none() && is_leader_unreachable(&error);
        let is_too_late = Instant::now() + RETRY_DELAY >= self.retry_until;
        if is_cut_off || is_too_late || !is_retryable(&error) {
            return Err(self.unknown_outcome.take().unwrap_or(error));
        }
        if matches!(error, ClientError::Unknown(_)) {
            self.unknown_outcome.get_or_insert(error);
        }
        // Boxed, since most calls never get here and needn't carry a timer.
        Box::pin(sleep(RETRY_DELAY)).await;
        Ok(())
    }
}

/// Whether a leader may have received the request, and still be working on it or on earlier
/// requests.
fn leader_may_be_working(error: &ClientError) -> bool {
    matches!(error, ClientError::Unknown(_)) || has_code(error, RejectionCode::TimedOut)
}

fn has_code(error: &ClientError, expected: RejectionCode) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    matches!(rejection.reason, RejectionReason::Node { code, .. } if code == expected)
}

/// Whether another attempt may succeed soon.
fn is_retryable(error: &ClientError) -> bool {
    match error {
        _ if error.may_have_crashed_node() => false,
        // If the response was undecodable or is no longer cached, a retry would fail the same way.
        ClientError::Unknown(unknown) => !matches!(
            unknown.doubt,
            UnknownOutcomeReason::Answer(_) | UnknownOutcomeReason::Forgotten(_)
        ),
        ClientError::Refused(rejection) => match rejection.reason {
            RejectionReason::Node { code, .. } => {
                code.retry_safe() && code != RejectionCode::DiskFull
            }
            _ => is_leader_unreachable(error),
        },
    }
}

fn is_leader_unreachable(error: &ClientError) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    matches!(
        rejection.reason,
        RejectionReason::CannotConnect | RejectionReason::NoLeader | RejectionReason::TimedOut(_)
    )
}

impl CallContext {
    /// Fails if the gate is known to reach no leader, so that the client soon tries another one.
    pub(super) async fn reject_if_isolated(&self, is_write: bool) -> Result<(), ClientError> {
        let health = &self.api.cluster.health;
        if !health.is_isolated(is_write) {
            return Ok(());
        }
        if !self.requires_leader {
            Box::pin(sleep(RECOVERY_GRACE_PERIOD)).await;
            if !health.is_isolated(is_write) {
                return Ok(());
            }
        }
        let rejection = RejectedError { reason: RejectionReason::NoLeader, tried: Vec::new() };
        Err(ClientError::Refused(Box::new(rejection)))
    }

    /// Sends a request that is safe to resend unchanged: a read or an idempotent write.
    /// `build_request` is called for each attempt.
    pub(super) async fn send_with_retry(
        &self,
        client: &AsyncClient,
        build_request: impl Fn() -> Result<ClientRequest, ClientError>,
        size: RequestSize,
    ) -> Result<ReplyBody, ClientError> {
        self.run_with_retry(client, build_request, |request| client.execute(request), size).await
    }

    /// Like `send_with_retry`, but calls `attempt` to pass the request to the client.
    pub(super) async fn run_with_retry<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        client: &AsyncClient,
        build_request: impl Fn() -> Result<ClientRequest, ClientError>,
        attempt: impl Fn(ClientRequest) -> F,
        size: RequestSize,
    ) -> Result<T, ClientError> {
        let is_write = false;
        self.reject_if_isolated(is_write).await?;
        let mut retry_state = RetryState::new(self, client, size);
        loop {
            let error = match attempt(build_request()?).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            retry_state.back_off(error).await?;
        }
    }

    /// The timeout of a write's next attempt. An overloaded leader must not spend its capacity on a
    /// write whose client has given up.
    fn write_timeout(&self, writer: &Writer) -> Duration {
        let timeout = writer.client.options().timeout;
        let remaining = |deadline: Instant| {
            deadline.duration_since(Instant::now()).saturating_add(DEADLINE_OVERRUN)
        };
        self.deadline.map_or(timeout, |deadline| remaining(deadline).min(timeout))
    }

    /// Sends a write in the writer's session, so that it takes effect at most once. On return,
    /// `seq` holds the sequence number of the last attempt.
    pub(super) async fn write_with_retry(
        &self,
        writer: &Writer,
        build_request: &impl BuildWriteRequest,
        seq: &mut Option<SequenceGuard>,
        size: RequestSize,
    ) -> Result<ReplyBody, ClientError> {
        let is_write = true;
        self.reject_if_isolated(is_write).await?;
        let mut retry_state = RetryState::new(self, &writer.client, size);
        loop {
            let result = match seq.as_ref() {
                // With a new sequence number, a write that may have taken effect could be applied
                // twice. So reuse the session header of the earlier attempt.
                Some(seq) if retry_state.unknown_outcome.is_some() => {
                    let request = build_request(Some(seq.session_header()))?;
                    Box::pin(writer.client.execute(request)).await
                }
                // No attempt has had an effect, so this one uses a new sequence number.
                _ => writer.write(build_request, seq, self.write_timeout(writer)).await,
            };
            let error = match result {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            retry_state.back_off(error).await?;
        }
    }
}
