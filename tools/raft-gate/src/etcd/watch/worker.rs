//! The task that sends a feed's requests to the cluster. It does the I/O and reads the clock; the
//! feed makes all decisions.
//!
//! A feed's worker starts with the user's first watch stream, runs the feed's jobs concurrently,
//! and returns each result to the feed. A job either *polls* the cluster for changes, or checks
//! that the user may read some key ranges. When the feed has no streams left, the worker removes it
//! from the gate and exits.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use prost::Message;
use raft_client::{AsyncClient, ClientRequest};
use raft_commands::etcd::error::EtcdError;
use raft_commands::etcd::{self, KeySpan, PollResponse};
use raft_model::Time;
use raft_wire::ReplyBody;
use tokio::sync::OnceCell;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::feed::{FeedJob, JobRequest, JobResult, access_check_request};
use super::{SharedFeed, lock};
use crate::etcd::api::CallContext;
use crate::etcd::errors::{RETRY_DELAY, invalid_response_error};
use crate::etcd::messages::ResponseHeader;

/// How often a worker with a connection checks whether its feed still has streams. The worker
/// doesn't exit with the last stream, because a client that waits for a lock opens a new stream
/// each time.
const LINGER_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of concurrent access checks per job.
const MAX_CHECKS_IN_FLIGHT: usize = 64;

/// Runs the jobs of a user's feed until the feed has no streams.
pub(super) async fn run_worker(call: CallContext, feed: SharedFeed) {
    let started_at = Instant::now();
    // The worker's connection to the cluster. The first poll opens it.
    let client = OnceCell::new();
    let mut jobs = FuturesUnordered::new();
    let mut linger_timer = interval_at(started_at + LINGER_INTERVAL, LINGER_INTERVAL);
    linger_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    poll_fn(|context| {
        // A result may give the feed new jobs, so this loops until no job has finished. By then the
        // feed, the timer and the running jobs have all registered this task's waker.
        loop {
            while let Some(job) = lock(&feed).next_job(context.waker()) {
                jobs.push(run_job(&call, &client, job));
            }
            let has_ticked = linger_timer.poll_tick(context).is_ready();
            // Lingering only saves a reconnection, so an unused worker without a connection exits at once.
            if has_ticked || !client.initialized() {
                let is_removed = call.api.watches.remove_feed_if_unused(&call.user);
                if is_removed {
                    return Poll::Ready(());
                }
            }
            match jobs.poll_next_unpin(context) {
                Poll::Ready(Some((job, result))) => {
                    let mut feed = lock(&feed);
                    let now = Time::ZERO + started_at.elapsed();
                    feed.finish_job(job, result, now);
                }
                // A timer that has just ticked has registered no waker. Loop, to poll it once more.
                _ if has_ticked => {}
                _ => return Poll::Pending,
            }
        }
    })
    .await;
}

/// Runs a job, and returns it together with its result.
async fn run_job(
    call: &CallContext,
    client: &OnceCell<AsyncClient>,
    job: FeedJob,
) -> (FeedJob, JobResult) {
    let result = match &job.request {
        JobRequest::Poll(request) => JobResult::Poll(poll_changes(call, client, request).await),
        JobRequest::CheckAccess(spans) => {
            let checks = stream::iter(spans.clone()).map(|span| check_access(call, Some(span)));
            JobResult::CheckAccess(checks.buffered(MAX_CHECKS_IN_FLIGHT).collect().await)
        }
    };
    if result.needs_backoff() {
        sleep(RETRY_DELAY).await;
    }
    (job, result)
}

/// Sends a poll over the worker's dedicated connection.
async fn poll_changes(
    call: &CallContext,
    client: &OnceCell<AsyncClient>,
    request: &etcd::PollRequest,
) -> Result<PollResponse, EtcdError> {
    let client = client.get_or_try_init(|| call.dedicated_client()).await?;
    let reply = client
        .execute(ClientRequest::poll(request))
        .await
        .map_err(|error| call.map_error(error))?;
    if call.user.needs_token_check(&call.api.cluster) {
        call.upstream().await?;
    }
    let ReplyBody::Answer { answer: response, .. } = reply else {
        return Err(invalid_response_error());
    };
    PollResponse::decode(response).map_err(|_| invalid_response_error())
}

/// Sends an [`access_check_request`], and returns the response header.
pub(super) async fn check_access(
    call: &CallContext,
    span: Option<KeySpan>,
) -> Result<ResponseHeader, EtcdError> {
    let response = call.execute(access_check_request(span)).await?;
    Ok(response.header.unwrap_or_default())
}
