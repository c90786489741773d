//! The task that sends a feed's questions to the cluster. It does the I/O and reads the clock; the feed
//! makes all decisions.
//!
//! A feed has the watches of one user. Its worker starts with the user's first stream, runs the feed's
//! *jobs* (polls and access checks) concurrently, and returns each outcome to the feed. When the feed has
//! no streams left, the worker *retires* it: it removes the feed from the gate, and exits.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use prost::Message;
use raft_client::{Ask, AsyncClient};
use raft_commands::etcd::problem::Problem;
use raft_commands::etcd::{self, Changes, Span};
use raft_model::Time;
use raft_wire::ReplyBody;
use tokio::sync::OnceCell;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::feed::{Job, JobResult, Question, access_check};
use super::{SharedFeed, lock};
use crate::etcd::api::Call;
use crate::etcd::failure::{RETRY_PAUSE, unreadable};
use crate::etcd::messages::ResponseHeader;

/// How often a worker with a connection checks whether its feed still has streams. It doesn't exit with
/// the last stream, because a client that waits for a lock opens a new one each time.
const LINGER: Duration = Duration::from_secs(10);

/// The most access checks of a job that are in flight at a time.
const MAX_CHECKS: usize = 64;

/// Does the jobs of the user's feed until that has no streams.
pub(super) async fn work(call: Call, feed: SharedFeed) {
    let started = Instant::now();
    // The worker's connection to the cluster. The first poll opens it.
    let client = OnceCell::new();
    let mut jobs = FuturesUnordered::new();
    let mut linger = interval_at(started + LINGER, LINGER);
    linger.set_missed_tick_behavior(MissedTickBehavior::Delay);
    poll_fn(|context| {
        // An outcome may give the feed new jobs, so this repeats until no job has finished. Then the feed,
        // the timer and the running jobs all have this task's waker.
        loop {
            while let Some(job) = lock(&feed).next_job(context.waker()) {
                jobs.push(run(&call, &client, job));
            }
            let has_ticked = linger.poll_tick(context).is_ready();
            // Lingering only saves a reconnection, so an unused worker without a connection exits at once.
            if has_ticked || !client.initialized() {
                let is_retired = call.api.watches.retire_if_unused(&call.user);
                if is_retired {
                    return Poll::Ready(());
                }
            }
            match jobs.poll_next_unpin(context) {
                Poll::Ready(Some((job, outcome))) => {
                    let mut feed = lock(&feed);
                    let now = Time::ZERO + started.elapsed();
                    feed.finish(job, outcome, now);
                }
                // A timer that has just ticked has registered no waker. Loop, to poll it once more.
                _ if has_ticked => {}
                _ => return Poll::Pending,
            }
        }
    })
    .await;
}

/// Does a job, and returns it with its outcome.
async fn run(call: &Call, client: &OnceCell<AsyncClient>, job: Job) -> (Job, JobResult) {
    let outcome = match &job.question {
        Question::Poll(request) => JobResult::Polled(poll(call, client, request).await),
        Question::Check(spans) => {
            let checks = stream::iter(spans.clone()).map(|span| check_access(call, Some(span)));
            JobResult::Checked(checks.buffered(MAX_CHECKS).collect().await)
        }
    };
    if outcome.needs_pause() {
        sleep(RETRY_PAUSE).await;
    }
    (job, outcome)
}

/// Sends a poll over the worker's own connection.
async fn poll(
    call: &Call,
    client: &OnceCell<AsyncClient>,
    request: &etcd::Poll,
) -> Result<Changes, Problem> {
    let client = client.get_or_try_init(|| call.own_client()).await?;
    let reply = client.ask(Ask::poll(request)).await.map_err(|failure| call.problem(failure))?;
    let ReplyBody::Answer { answer, .. } = reply else { return Err(unreadable()) };
    Changes::decode(answer).map_err(|_| unreadable())
}

/// Sends an [`access_check`], and returns the header of its answer.
pub(super) async fn check_access(
    call: &Call,
    span: Option<Span>,
) -> Result<ResponseHeader, Problem> {
    let answer = call.execute(access_check(span)).await?;
    Ok(answer.header.unwrap_or_default())
}
