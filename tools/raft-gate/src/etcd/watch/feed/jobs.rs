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
    /// To get the next changes for all watches that are in step.
    Follow { from: u64 },
    /// To bring these watches of a stream in step.
    CatchUp { stream: Serial, watches: Vec<Serial> },
}

/// What a job asks.
pub enum Question {
    /// What has changed?
    Poll(Poll),
    /// May the user read these keys? That takes an [`access_check`] for each span.
    Check(Vec<Span>),
}

/// The answer to a [`Question`].
pub enum Outcome {
    /// The changes.
    Polled(Result<Changes, Problem>),
    /// For each span, the header of the read that was allowed.
    Checked(Vec<Result<ResponseHeader, Problem>>),
}

impl Outcome {
    /// Whether the feed will ask the same again. Without a pause, that could be a busy loop.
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
    /// The next thing to ask. If there is none, the waker is woken when there may be one.
    pub fn next_job(&mut self, waker: &Waker) -> Option<Job> {
        if !self.is_following && !self.watches.is_empty() {
            self.is_following = true;
            let question = Question::Poll(self.coverage.next_poll(self.next));
            return Some(Job { question, purpose: Purpose::Follow { from: self.next } });
        }
        while self.catch_up_jobs < MAX_CATCH_UP_JOBS
            && let Some(stream) = self.awaiting_job.pop_front()
        {
            if let Some(job) = self.catch_up_job(stream) {
                self.catch_up_jobs += 1;
                return Some(job);
            }
            // While it waited, its outbox has filled up or its watches have ended.
            self.unschedule(stream);
        }
        self.worker = Some(waker.clone());
        None
    }

    /// Queues a stream for a job, if it has watches that are behind.
    pub(super) fn schedule_catch_up(&mut self, serial: Serial) {
        let Some(stream) = self.streams.get_mut(&serial) else { return };
        if !stream.behind.is_empty() && !stream.is_scheduled {
            stream.is_scheduled = true;
            self.awaiting_job.push_back(serial);
            wake(&mut self.worker);
        }
    }

    fn unschedule(&mut self, stream: Serial) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.is_scheduled = false;
        }
    }

    /// A job for the watches of a stream that are furthest behind.
    fn catch_up_job(&self, serial: Serial) -> Option<Job> {
        let stream = self.streams.get(&serial).filter(|stream| !stream.outbox.is_full())?;
        let oldest = stream.behind.iter().take(MAX_JOB_WATCHES);
        let mut chosen: Vec<(Serial, &Watch)> =
            oldest.filter_map(|(_, serial)| Some((*serial, self.watches.get(serial)?))).collect();

        let needs_check = |watch: &Watch| watch.checked < self.rights_since;
        let question = if chosen.iter().any(|(_, watch)| needs_check(watch)) {
            chosen.retain(|(_, watch)| needs_check(watch));
            Question::Check(chosen.iter().map(|(_, watch)| watch.keys.span()).collect())
        } else {
            let &(_, first) = chosen.first()?;
            // How far a node's history reaches may depend on the first byte of the keys. The answer
            // "compacted" must hold for each watch of the poll.
            chosen.retain(|(_, watch)| watch.keys.first_bytes() == first.keys.first_bytes());
            let keys =
                chosen.iter().fold(first.keys.clone(), |all, (_, watch)| all.hull(&watch.keys));
            let prev_kv = chosen.iter().any(|(_, watch)| watch.prev_kv);
            let spans = vec![keys.span()];
            Question::Poll(Poll { from: first.next, spans, prev_kv, is_in_step: false })
        };
        let watches = chosen.iter().map(|(serial, _)| *serial).collect();
        Some(Job { question, purpose: Purpose::CatchUp { stream: serial, watches } })
    }

    /// Takes the outcome of a job. `now` is the time on any monotonic clock.
    pub fn finish(&mut self, job: Job, outcome: Outcome, now: Time) {
        match outcome {
            Outcome::Polled(Ok(changes)) => {
                self.take_changes(&job.purpose, &changes);
                // Only a fresh answer vouches for the term in a notification. A node answers even an
                // idle poll five times a second, so the feed needs no timer.
                self.notify_if_due(now);
            }
            Outcome::Polled(Err(problem)) => self.take_failure(&job.purpose, &problem),
            Outcome::Checked(checks) => self.take_checks(&job.purpose, checks),
        }
        match job.purpose {
            Purpose::Follow { .. } => {
                self.is_following = false;
                for stream in self.awaiting_progress.clone() {
                    self.attend(stream);
                }
            }
            Purpose::CatchUp { stream, .. } => {
                self.catch_up_jobs -= 1;
                self.unschedule(stream);
                self.attend(stream);
            }
        }
    }

    fn take_changes(&mut self, purpose: &Purpose, changes: &Changes) {
        if let Some(header) = &changes.header {
            self.note_header(header);
        }
        self.note_rights(changes.rights);
        match purpose {
            Purpose::Follow { from } if *from == self.next => self.follow(changes),
            // All watches have left meanwhile, and the next one has begun later.
            Purpose::Follow { .. } => {}
            Purpose::CatchUp { watches, .. } => self.catch_up(watches, changes),
        }
    }

    /// A node leaves out what the user may not read. So if rights have changed, no watch goes on until
    /// it was checked again.
    fn note_rights(&mut self, since: u64) {
        if since <= self.rights_since {
            return;
        }
        self.rights_since = since;
        for serial in self.all_watches() {
            if self.is_in_step(serial) && self.watches[&serial].checked < since {
                self.advance(serial, self.next);
            }
        }
    }

    fn take_checks(&mut self, purpose: &Purpose, checks: Vec<Result<ResponseHeader, Problem>>) {
        let Purpose::CatchUp { watches, .. } = purpose else { return };
        for (&serial, check) in watches.iter().zip(checks) {
            let Some(watch) = self.watches.get_mut(&serial) else { continue };
            match check {
                Ok(header) => {
                    watch.checked = header.revision.cast_unsigned();
                    // It hasn't moved, but may be in step again.
                    let next = watch.next;
                    self.advance(serial, next);
                }
                Err(problem) => self.end_unless_transient(&[serial], &problem),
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
        for (&serial, stream) in &mut self.streams {
            if stream.requires_leader {
                // It stays open until its client has read the error, and must get only one.
                stream.requires_leader = false;
                ending.push(serial);
            }
        }
        for stream in ending {
            self.end_stream(stream, NO_LEADER);
        }
    }

    /// Watches outlast a problem that may pass. Clients such as etcd3gw don't notice the end of a watch,
    /// and would wait for ever.
    fn end_unless_transient(&mut self, watches: &[Serial], problem: &Problem) {
        if is_transient(problem) {
            return;
        }
        for &watch in watches {
            self.end_watch(watch, Cancellation::because(problem.text.clone()));
        }
    }
}
