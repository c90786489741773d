//! What a feed asks the cluster, and what it does when the answer has come.

use std::task::Waker;

use raft_node::etcd::problem::{NO_LEADER, Problem};
use raft_node::etcd::{Changes, Poll, Request, Span};
use raft_node::model::Time;

use super::{Feed, Serial, Watch};
use crate::etcd::failure::is_transient;
use crate::etcd::messages::{RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use crate::etcd::watch::outbox::{Cancellation, wake};

/// The most streams of a feed that catch up at a time.
const MAX_CATCH_UP_JOBS: usize = 8;

/// The most watches that share a job.
const MAX_JOB_WATCHES: usize = 1024;

/// A question for the cluster. Its outcome goes to [`Feed::finish`].
pub struct Job {
    /// What to ask.
    pub question: Question,
    purpose: Purpose,
}

enum Purpose {
    /// The shared poll: gets the next changes for all watches that are in step.
    Follow { from: u64 },
    /// Brings these watches of a stream in step.
    CatchUp { stream: Serial, watches: Vec<Serial> },
}

/// What a job asks.
pub enum Question {
    /// Asks for the changes of some keys from a revision on.
    Poll(Poll),
    /// Asks whether the user may read these keys, with an [`access_check`] for each span.
    Check(Vec<Span>),
}

/// The answer to a [`Question`].
pub enum Outcome {
    /// The answer to a poll.
    Polled(Result<Changes, Problem>),
    /// For each span, the header of the answer if the user may read it, and otherwise the error.
    Checked(Vec<Result<ResponseHeader, Problem>>),
}

impl Outcome {
    /// Whether the job has failed with a transient error. The feed then retries it at once, so the worker
    /// must pause to avoid a busy loop.
    pub(crate) fn needs_pause(&self) -> bool {
        match self {
            Outcome::Polled(result) => result.as_ref().is_err_and(is_transient),
            Outcome::Checked(results) => {
                results.iter().any(|result| result.as_ref().is_err_and(is_transient))
            }
        }
    }
}

/// A read that tells the current revision and term. With a span, it fails unless the user may read those
/// keys.
pub fn access_check(span: Option<Span>) -> Request {
    let mut txn = TxnRequest::default();
    if let Some(Span { key, range_end }) = span {
        let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        txn.success.push(RequestOp { request_range: Some(count), ..RequestOp::default() });
    }
    Request { txn: Some(txn), ..Request::default() }
}

impl Feed {
    /// Returns the next job: the shared poll, or else a catch-up job. If there is none, the feed keeps
    /// `waker`, and wakes it when there may be one.
    pub fn next_job(&mut self, waker: &Waker) -> Option<Job> {
        if !self.is_following && !self.watches.is_empty() {
            self.is_following = true;
            let question = Question::Poll(self.coverage.next_poll(self.next_revision));
            return Some(Job { question, purpose: Purpose::Follow { from: self.next_revision } });
        }
        while self.catch_up_jobs < MAX_CATCH_UP_JOBS
            && let Some(stream) = self.awaiting_job.pop_front()
        {
            if let Some(job) = self.catch_up_job(stream) {
                self.catch_up_jobs += 1;
                return Some(job);
            }
            // While the stream was queued, its outbox has filled up or its watches have ended.
            self.unschedule(stream);
        }
        self.worker = Some(waker.clone());
        None
    }

    /// Queues a stream for a job, if it has watches that are behind.
    pub(super) fn schedule_catch_up(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        if !stream.behind.is_empty() && !stream.is_scheduled {
            stream.is_scheduled = true;
            self.awaiting_job.push_back(stream_serial);
            wake(&mut self.worker);
        }
    }

    fn unschedule(&mut self, stream_serial: Serial) {
        if let Some(stream) = self.streams.get_mut(&stream_serial) {
            stream.is_scheduled = false;
        }
    }

    /// A job for the watches of a stream that are furthest behind. It checks their access if that is out
    /// of date for any of them, and otherwise polls for their events.
    fn catch_up_job(&self, stream_serial: Serial) -> Option<Job> {
        let stream = self.streams.get(&stream_serial)?;
        if stream.outbox.is_full() {
            return None;
        }
        let mut chosen: Vec<(Serial, &Watch)> = Vec::new();
        for &(_, watch_serial) in stream.behind.iter().take(MAX_JOB_WATCHES) {
            if let Some(watch) = self.watches.get(&watch_serial) {
                chosen.push((watch_serial, watch));
            }
        }

        let needs_check = |watch: &Watch| watch.access_checked_at < self.rights_changed_at;
        let question = if chosen.iter().any(|(_, watch)| needs_check(watch)) {
            chosen.retain(|(_, watch)| needs_check(watch));
            Question::Check(chosen.iter().map(|(_, watch)| watch.keys.span()).collect())
        } else {
            let &(_, oldest) = chosen.first()?;
            // A node may keep a longer history for keys that begin with one byte than with another. In a
            // mixed poll, the answer "compacted" would also end watches whose history is complete.
            chosen.retain(|(_, watch)| watch.keys.first_bytes() == oldest.keys.first_bytes());
            let keys =
                chosen.iter().fold(oldest.keys.clone(), |all, (_, watch)| all.hull(&watch.keys));
            let prev_kv = chosen.iter().any(|(_, watch)| watch.prev_kv);
            let spans = vec![keys.span()];
            Question::Poll(Poll { from: oldest.next_revision, spans, prev_kv, is_in_step: false })
        };
        let watches = chosen.iter().map(|(watch_serial, _)| *watch_serial).collect();
        Some(Job { question, purpose: Purpose::CatchUp { stream: stream_serial, watches } })
    }

    /// Takes the outcome of a job. `now` is the time on any monotonic clock.
    pub fn finish(&mut self, job: Job, outcome: Outcome, now: Time) {
        match outcome {
            Outcome::Polled(Ok(changes)) => {
                self.take_changes(&job.purpose, &changes);
                // A notification carries the term, so it is sent only when an answer has just confirmed
                // that. A node answers even an idle poll five times a second, so no timer is needed.
                self.notify_if_due(now);
            }
            Outcome::Polled(Err(problem)) => self.take_failure(&job.purpose, &problem),
            Outcome::Checked(checks) => self.take_checks(&job.purpose, checks),
        }
        match job.purpose {
            Purpose::Follow { .. } => {
                self.is_following = false;
                for stream in self.awaiting_progress.clone() {
                    self.serve_stream_if_room(stream);
                }
            }
            Purpose::CatchUp { stream, .. } => {
                self.catch_up_jobs -= 1;
                self.unschedule(stream);
                self.serve_stream_if_room(stream);
            }
        }
    }

    fn take_changes(&mut self, purpose: &Purpose, changes: &Changes) {
        if let Some(header) = &changes.header {
            self.note_header(header);
        }
        self.note_rights(changes.rights);
        match purpose {
            Purpose::Follow { from } if *from == self.next_revision => self.follow(changes),
            // While the poll was in flight, all watches ended, and a new one moved the feed forward
            // (see `add_watch`). The answer is for the old position, and is discarded.
            Purpose::Follow { .. } => {}
            Purpose::CatchUp { watches, .. } => self.catch_up(watches, changes),
        }
    }

    /// Notes the revision at which users or roles last changed. A node silently omits the keys that the
    /// user may not read. So after a change, each watch with an older check falls behind until a new
    /// check has confirmed its access.
    fn note_rights(&mut self, changed_at: u64) {
        if changed_at <= self.rights_changed_at {
            return;
        }
        self.rights_changed_at = changed_at;
        for watch_serial in self.all_watches() {
            if self.is_in_step(watch_serial)
                && self.watches[&watch_serial].access_checked_at < changed_at
            {
                self.advance(watch_serial, self.next_revision);
            }
        }
    }

    fn take_checks(&mut self, purpose: &Purpose, checks: Vec<Result<ResponseHeader, Problem>>) {
        let Purpose::CatchUp { watches, .. } = purpose else { return };
        for (&watch_serial, check) in watches.iter().zip(checks) {
            let Some(watch) = self.watches.get_mut(&watch_serial) else { continue };
            match check {
                Ok(header) => {
                    watch.access_checked_at = header.revision.cast_unsigned();
                    // The watch keeps its position, but the new check may put it in step again.
                    let next_revision = watch.next_revision;
                    self.advance(watch_serial, next_revision);
                }
                Err(problem) => self.end_unless_transient(&[watch_serial], &problem),
            }
        }
    }

    fn take_failure(&mut self, purpose: &Purpose, problem: &Problem) {
        match purpose {
            Purpose::Follow { .. } if problem.is_outage() => self.end_streams_that_require_leader(),
            Purpose::Follow { .. } => self.end_unless_transient(&self.all_watches(), problem),
            Purpose::CatchUp { watches, .. } => self.end_unless_transient(watches, problem),
        }
    }

    fn end_streams_that_require_leader(&mut self) {
        let mut ending = Vec::new();
        for (&stream_serial, stream) in &mut self.streams {
            if stream.requires_leader {
                // The stream stays open until its client has read the error. Clearing the flag keeps
                // the next failed poll from sending a second one.
                stream.requires_leader = false;
                ending.push(stream_serial);
            }
        }
        for stream in ending {
            self.end_stream(stream, NO_LEADER);
        }
    }

    /// Cancels these watches if the problem is permanent. After a transient one they stay, and the job is
    /// retried: clients such as etcd3gw don't notice the end of a watch, and would wait for ever.
    fn end_unless_transient(&mut self, watches: &[Serial], problem: &Problem) {
        if is_transient(problem) {
            return;
        }
        for &watch in watches {
            self.end_watch(watch, Cancellation::because(problem.text.clone()));
        }
    }
}
