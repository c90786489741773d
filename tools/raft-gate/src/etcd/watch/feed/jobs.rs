//! Decides which request a feed sends to the cluster next.
//!
//! A feed does no I/O. Its worker takes a *job* from [`WatchFeed::next_job`], sends the job's
//! request to the cluster, and passes the result to [`WatchFeed::finish_job`]. There are two kinds
//! of jobs:
//!
//! - The *shared poll* requests the changes from the feed's `next_revision` on. It serves all
//!   *synced* watches, which have received all events before that revision. While the feed has
//!   watches, shared polls run back to back.
//! - A *catch-up job* serves *unsynced* watches of one client stream: they start in the past, their
//!   client has read too slowly, or users or roles have changed since their last *access check*.
//!   The job either repeats that check or polls for the missing events.
//!
//! A stream has at most one catch-up job at a time, and streams take turns:
//!
//! ```text
//!         schedule_catch_up                    next_job
//! no job -------------------> queued (FIFO) ------------> in flight
//!   ^                           | nothing to do              | finish_job
//!   +---------------------------+----------------------------+
//! ```
//!
//! If watches are still unsynced after a job, `finish_job` queues their stream again. This also
//! retries a failed job.

use std::task::Waker;

use raft_commands::etcd::{KeySpan, PollRequest, Request};

use super::{Serial, Watch, WatchFeed};
use crate::etcd::messages::{RangeRequest, RequestOp, TxnRequest};
use crate::etcd::watch::outbox::wake;

/// The maximum number of in-flight catch-up jobs per feed.
const MAX_CATCH_UP_JOBS: usize = 8;

/// The maximum number of watches that share a catch-up job.
const MAX_WATCHES_PER_JOB: usize = 1024;

/// A request that the worker sends to the cluster. The job must be returned to
/// [`WatchFeed::finish_job`], even if it failed.
pub struct FeedJob {
    /// The request to send.
    pub request: JobRequest,
    pub(super) kind: JobKind,
}

/// Identifies the watches that a job serves. A `Serial` is the feed's internal key for a stream or
/// a watch.
pub(super) enum JobKind {
    /// All synced watches. `from` is the first revision that the poll requests.
    SharedPoll { from: u64 },
    /// These watches of a stream. A [`JobRequest::CheckAccess`] has one span for each, in the same order.
    CatchUp { stream: Serial, watches: Vec<Serial> },
}

/// The cluster request of a job.
pub enum JobRequest {
    /// Fetches the changes to some keys, starting at a revision.
    Poll(PollRequest),
    /// Checks whether the user may read these keys, with one [`access_check_request`] per span.
    CheckAccess(Vec<KeySpan>),
}

/// Builds a read whose response carries the current revision and term. With a span, the read counts
/// those keys, so it fails unless the user may read them.
pub fn access_check_request(span: Option<KeySpan>) -> Request {
    let mut txn = TxnRequest::default();
    if let Some(KeySpan { key, range_end }) = span {
        let count_request =
            RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        txn.success.push(RequestOp { request_range: Some(count_request), ..RequestOp::default() });
    }
    Request { txn: Some(txn), ..Request::default() }
}

impl WatchFeed {
    /// Returns the next job: the shared poll, or else a catch-up job. If there is none, the feed keeps
    /// `waker`, and wakes it when there may be one.
    pub fn next_job(&mut self, waker: &Waker) -> Option<FeedJob> {
        if !self.is_shared_poll_in_flight && !self.watches.is_empty() {
            return Some(self.start_shared_poll());
        }
        while self.catch_up_jobs_in_flight < MAX_CATCH_UP_JOBS
            && let Some(stream_serial) = self.catch_up_queue.pop_front()
        {
            if let Some(job) = self.build_catch_up_job(stream_serial) {
                self.catch_up_jobs_in_flight += 1;
                return Some(job);
            }
            // While the stream was queued, its outbox has filled up, or its watches have ended. In
            // the first case, the stream is queued again when its client reads.
            self.clear_catch_up_job(stream_serial);
        }
        self.worker_waker = Some(waker.clone());
        None
    }

    fn start_shared_poll(&mut self) -> FeedJob {
        self.is_shared_poll_in_flight = true;
        let from = self.next_revision;
        // The coverage knows which keys the feed's watches need.
        let poll = self.coverage.next_poll(from);
        FeedJob { request: JobRequest::Poll(poll), kind: JobKind::SharedPoll { from } }
    }

    /// Queues a stream for a catch-up job, if it has unsynced watches and no such job yet.
    pub(super) fn schedule_catch_up(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        if !stream.unsynced.is_empty() && !stream.has_catch_up_job {
            stream.has_catch_up_job = true;
            self.catch_up_queue.push_back(stream_serial);
            wake(&mut self.worker_waker);
        }
    }

    /// Records that a stream's catch-up job is no longer queued or in flight.
    pub(super) fn clear_catch_up_job(&mut self, stream_serial: Serial) {
        if let Some(stream) = self.streams.get_mut(&stream_serial) {
            stream.has_catch_up_job = false;
        }
    }

    /// Builds a job for the watches of a stream that are furthest behind. Returns `None` if all
    /// watches are synced, or if the stream's outbox is full.
    fn build_catch_up_job(&self, stream_serial: Serial) -> Option<FeedJob> {
        let stream = self.streams.get(&stream_serial)?;
        if stream.outbox.is_full() {
            return None;
        }
        // `unsynced` is ordered by position, so the first watch in the batch needs the oldest
        // revision.
        let mut batch: Vec<(Serial, &Watch)> = Vec::new();
        for &(_position, watch_serial) in stream.unsynced.iter().take(MAX_WATCHES_PER_JOB) {
            if let Some(watch) = self.watches.get(&watch_serial) {
                batch.push((watch_serial, watch));
            }
        }

        // Checks come before polls. A node silently omits the keys that the user may not read, so a
        // watch with an outdated check couldn't trust a poll response.
        let needs_check = |watch: &Watch| !watch.is_checked_since(self.permissions_revision);
        let request = if batch.iter().any(|(_, watch)| needs_check(watch)) {
            batch.retain(|(_, watch)| needs_check(watch));
            JobRequest::CheckAccess(batch.iter().map(|(_, watch)| watch.keys.to_span()).collect())
        } else {
            let &(_, oldest) = batch.first()?;
            // How much history a node retains for a key depends on the key's first byte, and one
            // missing change makes it report a whole poll as compacted. That would also cancel
            // watches whose changes it still has. So watches with other first bytes wait for a
            // later job.
            batch.retain(|(_, watch)| watch.keys.first_bytes() == oldest.keys.first_bytes());
            JobRequest::Poll(build_catch_up_poll(oldest, &batch))
        };
        let watches = batch.iter().map(|(watch_serial, _)| *watch_serial).collect();
        Some(FeedJob { request, kind: JobKind::CatchUp { stream: stream_serial, watches } })
    }
}

/// Builds one poll that covers all these watches: it starts at the position of the oldest, and its
/// range encloses all their keys. Each watch later selects its own events from the response.
fn build_catch_up_poll(oldest: &Watch, watches: &[(Serial, &Watch)]) -> PollRequest {
    let mut keys = oldest.keys.clone();
    for (_, watch) in watches {
        keys = keys.extend_to(&watch.keys);
    }
    PollRequest {
        from: oldest.next_revision,
        spans: vec![keys.to_span()],
        prev_kv: watches.iter().any(|(_, watch)| watch.prev_kv),
        // Unlike the shared poll, this one is subject to etcd's compactions.
        is_synced: false,
        with_origins: false,
    }
}
