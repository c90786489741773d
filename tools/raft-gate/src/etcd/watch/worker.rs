//! The task that asks the cluster for a feed.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use prost::Message;
use raft_node::client::{Ask, AsyncClient};
use raft_node::etcd::problem::Problem;
use raft_node::etcd::{self, Changes, Request, Span};
use raft_node::wire::ReplyBody;
use tokio::sync::OnceCell;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::feed::{Job, Outcome, Question};
use super::{SharedFeed, lock};
use crate::etcd::api::Call;
use crate::etcd::failure::{RETRY_PAUSE, is_transient, unreadable};
use crate::etcd::messages::{RangeRequest, RequestOp, ResponseHeader, TxnRequest};

/// `QUIET_TICKS` of these are a minute.
const TICK: Duration = Duration::from_secs(10);

/// The most checks of a job that are under way at a time.
const MAX_CHECKS: usize = 64;

/// Does the jobs of the user's feed until that has no streams.
pub(super) async fn work(call: Call, feed: SharedFeed) {
    let client = OnceCell::new();
    let mut jobs = FuturesUnordered::new();
    let mut ticks = interval_at(Instant::now() + TICK, TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_tick_due = false;
    poll_fn(|context| {
        loop {
            while let Some(job) = lock(&feed).next_job(context.waker()) {
                jobs.push(run(&call, &client, job));
            }
            let has_ticked = ticks.poll_tick(context).is_ready();
            is_tick_due |= has_ticked;
            // The connection stays for a while: a client that waits for a lock opens a stream each time.
            if (has_ticked || !client.initialized()) && call.api.watches.retire(&call.user) {
                return Poll::Ready(());
            }
            let (job, outcome) = match jobs.poll_next_unpin(context) {
                Poll::Ready(Some(done)) => done,
                _ if has_ticked => continue,
                _ => return Poll::Pending,
            };
            let mut feed = lock(&feed);
            // Only a leader's answer vouches for the term in a notification.
            let has_leader = matches!(outcome, Outcome::Polled(Ok(_)));
            feed.finish(job, outcome);
            if has_leader && std::mem::take(&mut is_tick_due) {
                feed.tick();
            }
        }
    })
    .await;
}

/// Does a job, and returns it with its outcome.
async fn run(call: &Call, client: &OnceCell<AsyncClient>, job: Job) -> (Job, Outcome) {
    let outcome = match &job.question {
        Question::Poll(request) => Outcome::Polled(poll(call, client, request).await),
        Question::Check(spans) => {
            let checks = stream::iter(spans.clone()).map(|span| check(call, Some(span)));
            let revisions = checks.buffered(MAX_CHECKS).map(|it| Ok(it?.revision.cast_unsigned()));
            Outcome::Checked(revisions.collect().await)
        }
    };
    let must_pause = match &outcome {
        Outcome::Polled(result) => result.as_ref().is_err_and(is_transient),
        Outcome::Checked(results) => results.iter().any(|it| it.as_ref().is_err_and(is_transient)),
    };
    if must_pause {
        sleep(RETRY_PAUSE).await;
    }
    (job, outcome)
}

async fn poll(
    call: &Call,
    client: &OnceCell<AsyncClient>,
    request: &etcd::Poll,
) -> Result<Changes, Problem> {
    let client = client.get_or_try_init(|| call.own_client()).await?;
    let reply = client.ask(Ask::poll(request)).await;
    let changes = match reply.map_err(|failure| call.problem(failure))? {
        ReplyBody::Answer { answer, .. } => Changes::decode(answer).ok(),
        _ => None,
    };
    changes.ok_or_else(unreadable)
}

/// Reads the current revision and term. With a span, it fails unless the user may read those keys.
pub(super) async fn check(call: &Call, span: Option<Span>) -> Result<ResponseHeader, Problem> {
    let count = span.map(|Span { key, range_end }| {
        let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        RequestOp { request_range: Some(range), ..RequestOp::default() }
    });
    let txn = TxnRequest { success: Vec::from_iter(count), ..TxnRequest::default() };
    let answer = call.execute(Request { txn: Some(txn), ..Request::default() }).await?;
    Ok(answer.checked()?.header.unwrap_or_default())
}
