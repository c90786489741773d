//! Decides what a feed asks the cluster next.
//!
//! A feed has the watches of one user, and does no I/O. Its worker takes a *job* from [`WatchFeed::next_job`],
//! sends the job's question to the cluster, and passes the outcome to [`WatchFeed::finish_job`]. There are two
//! kinds of jobs:
//!
//! - The *shared poll* asks for the changes from the feed's `next_revision` on. It serves all watches that
//!   are *in step*: they have all events before that revision. While the feed has watches, one shared
//!   poll follows the other.
//! - A *catch-up job* serves watches of one client stream that are *behind*: they begin in the past, their
//!   client has read too slowly, or users or roles have changed since their last *access check*. It
//!   either repeats that check or polls for the missing events.
//!
//! A stream has at most one catch-up job at a time, and streams take turns:
//!
//! ```text
//!         schedule_catch_up                    next_job
//! no job -------------------> queued (FIFO) ------------> in flight
//!   ^                           | nothing to ask             | finish
//!   +---------------------------+----------------------------+
//! ```
//!
//! If watches are still behind after a job, `finish` queues their stream again. That also retries a job
//! that has failed.

use std::task::Waker;

use raft_commands::etcd::{KeySpan, PollRequest, Request};

use super::{Serial, Watch, WatchFeed};
use crate::etcd::messages::{RangeRequest, RequestOp, TxnRequest};
use crate::etcd::watch::outbox::wake;

/// The most catch-up jobs of a feed that are in flight at a time.
const MAX_CATCH_UP_JOBS: usize = 8;

/// The most watches that share a catch-up job.
const MAX_WATCHES_PER_JOB: usize = 1024;

/// A question for the cluster. The job must be returned to [`WatchFeed::finish_job`], even if it has failed.
pub struct FeedJob {
    /// What to ask.
    pub request: JobRequest,
    pub(super) kind: JobKind,
}

/// Which watches the answer to a job is for.
pub(super) enum JobKind {
    /// All watches that are in step. `from` is the first revision that the poll asks for.
    SharedPoll { from: u64 },
    /// These watches of a stream. A [`JobRequest::CheckAccess`] has one span for each, in the same order.
    CatchUp { stream: Serial, watches: Vec<Serial> },
}

/// What a job asks.
pub enum JobRequest {
    /// Asks for the changes of some keys from a revision on.
    Poll(PollRequest),
    /// Asks whether the user may read these keys, with an [`access_check_request`] for each span.
    CheckAccess(Vec<KeySpan>),
}

/// Builds a read whose answer has the current revision and term. With a span, the read counts those keys,
/// so it fails unless the user may read them.
pub fn access_check_request(span: Option<KeySpan>) -> Request {
    let mut txn = TxnRequest::default();
    if let Some(KeySpan { key, range_end }) = span {
        let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        txn.success.push(RequestOp { request_range: Some(count), ..RequestOp::default() });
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
            // While the stream was queued, its outbox has filled up or its watches have ended. In the
            // first case, it is queued again when its client has read.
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

    /// Queues a stream for a catch-up job, if it has watches that are behind and no such job yet.
    pub(super) fn schedule_catch_up(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        if !stream.unsynced.is_empty() && !stream.has_catch_up_job {
            stream.has_catch_up_job = true;
            self.catch_up_queue.push_back(stream_serial);
            wake(&mut self.worker_waker);
        }
    }

    /// Notes that a stream's catch-up job is neither queued nor in flight any more.
    pub(super) fn clear_catch_up_job(&mut self, stream_serial: Serial) {
        if let Some(stream) = self.streams.get_mut(&stream_serial) {
            stream.has_catch_up_job = false;
        }
    }

    /// Builds a job for the watches of a stream that are furthest behind. Returns `None` if none is
    /// behind, or if the stream's outbox has no room for their events.
    fn build_catch_up_job(&self, stream_serial: Serial) -> Option<FeedJob> {
        let stream = self.streams.get(&stream_serial)?;
        if stream.outbox.is_full() {
            return None;
        }
        // `behind` is ordered by position, so the first chosen watch needs the oldest revision.
        let mut batch: Vec<(Serial, &Watch)> = Vec::new();
        for &(_position, watch_serial) in stream.unsynced.iter().take(MAX_WATCHES_PER_JOB) {
            if let Some(watch) = self.watches.get(&watch_serial) {
                batch.push((watch_serial, watch));
            }
        }

        // Checks come before polls. A node silently omits the keys that the user may not read, so a watch
        // with an outdated check couldn't trust the answer to a poll.
        let needs_check = |watch: &Watch| !watch.is_checked_since(self.permissions_revision);
        let request = if batch.iter().any(|(_, watch)| needs_check(watch)) {
            batch.retain(|(_, watch)| needs_check(watch));
            JobRequest::CheckAccess(batch.iter().map(|(_, watch)| watch.keys.to_span()).collect())
        } else {
            let &(_, oldest) = batch.first()?;
            // How far back a node knows the changes of a key depends on the key's first byte, and one
            // missing change makes it answer a whole poll with "compacted". That would also cancel watches
            // whose changes it has. So watches with other first bytes wait for a later job.
            batch.retain(|(_, watch)| watch.keys.first_bytes() == oldest.keys.first_bytes());
            JobRequest::Poll(build_catch_up_poll(oldest, &batch))
        };
        let watches = batch.iter().map(|(watch_serial, _)| *watch_serial).collect();
        Some(FeedJob { request, kind: JobKind::CatchUp { stream: stream_serial, watches } })
    }
}

/// Builds one poll for all that these watches need: it begins at the position of the oldest, and its range
/// encloses the keys of all. Each watch later picks its own events from the answer.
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
    }
}
