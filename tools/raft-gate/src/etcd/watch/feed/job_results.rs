//! What a feed does when its worker returns a job with the cluster's answer.
//!
//! A job is either the *shared poll*, which serves all watches that are up to date (*in step*), or a
//! *catch-up job* for watches of one stream that are *behind*.
//!
//! | Outcome | Effect on the job's watches |
//! |---|---|
//! | changes | They get their events, and move on. |
//! | a passed access check | The watch may use the answers to polls again. |
//! | a transient error | None. They still need the same, so a later job asks again. |
//! | a permanent error | They are canceled. |

use raft_commands::etcd::PollResponse;
use raft_commands::etcd::error::{EtcdError, NO_LEADER};
use raft_model::Time;

use super::jobs::{FeedJob, JobKind};
use super::{Serial, WatchFeed};
use crate::etcd::errors::is_transient;
use crate::etcd::messages::ResponseHeader;
use crate::etcd::watch::outbox::Cancellation;

/// The answer to the question of a [`FeedJob`].
pub enum JobResult {
    /// The answer to a poll.
    Poll(Result<PollResponse, EtcdError>),
    /// For each span, the header of the answer if the user may read it, and otherwise the error.
    CheckAccess(Vec<Result<ResponseHeader, EtcdError>>),
}

impl JobResult {
    /// Whether the job has failed with a transient error. The feed then retries it at once, so the worker
    /// must pause to avoid a busy loop.
    pub(crate) fn needs_backoff(&self) -> bool {
        match self {
            JobResult::Poll(result) => result.as_ref().is_err_and(is_transient),
            JobResult::CheckAccess(results) => {
                results.iter().any(|result| result.as_ref().is_err_and(is_transient))
            }
        }
    }
}

impl WatchFeed {
    /// Applies the outcome of a job. `now` is the time on any monotonic clock.
    pub fn finish_job(&mut self, job: FeedJob, result: JobResult, now: Time) {
        match result {
            JobResult::Poll(Ok(changes)) => {
                self.apply_changes(&job.kind, &changes);
                // A progress notification carries the term, so it is sent only when an answer has just
                // confirmed that. A node answers even an idle poll five times a second, so no timer is
                // needed.
                self.notify_if_due(now);
            }
            JobResult::Poll(Err(error)) => self.apply_poll_error(&job.kind, &error),
            JobResult::CheckAccess(checks) => self.apply_checks(&job.kind, checks),
        }
        // The job counts as in flight until here, so that its stream is queued again only if watches are
        // still behind after the whole outcome.
        self.release_job(&job.kind);
    }

    /// Lets the next job of this kind begin, and serves the streams that may have waited for this one.
    fn release_job(&mut self, kind: &JobKind) {
        match kind {
            JobKind::SharedPoll { .. } => {
                self.is_shared_poll_in_flight = false;
                // The feed may have reached the revision that a request for progress waits for. The set
                // is cloned because an answer removes its stream from it.
                for stream in self.awaiting_progress.clone() {
                    self.resume_stream(stream);
                }
            }
            JobKind::CatchUp { stream, .. } => {
                self.catch_up_jobs_in_flight -= 1;
                self.clear_catch_up_job(*stream);
                self.resume_stream(*stream);
            }
        }
    }

    fn apply_changes(&mut self, kind: &JobKind, changes: &PollResponse) {
        if let Some(header) = &changes.header {
            self.observe_header(header);
        }
        // This must precede the delivery: after a change of rights, this very answer may lack events.
        self.update_permissions_revision(changes.permissions_index);
        match kind {
            JobKind::SharedPoll { from } if *from == self.next_revision => {
                self.deliver_shared_poll(changes);
            }
            // While the poll was in flight, all watches ended, and the creation of a new one moved the
            // feed to the present. The answer is for the old position, and is discarded.
            JobKind::SharedPoll { .. } => {}
            JobKind::CatchUp { watches, .. } => self.deliver_catch_up_poll(watches, changes),
        }
    }

    /// Notes the revision at which users or roles last changed. A node silently omits the keys that the
    /// user may not read. So after a change, each watch with an older access check falls behind until a
    /// new check has passed.
    fn update_permissions_revision(&mut self, changed_at: u64) {
        if changed_at <= self.permissions_revision {
            return;
        }
        self.permissions_revision = changed_at;
        for watch_serial in self.all_watches() {
            if self.is_synced(watch_serial)
                && !self.watches[&watch_serial].is_checked_since(changed_at)
            {
                // The watch has got as far as the feed. `advance` records that position, sees the
                // outdated check, and files the watch as behind.
                self.advance_watch(watch_serial, self.next_revision);
            }
        }
    }

    fn apply_checks(&mut self, kind: &JobKind, checks: Vec<Result<ResponseHeader, EtcdError>>) {
        // Only catch-up jobs ask for checks, one for each of their watches.
        let JobKind::CatchUp { watches, .. } = kind else { return };
        for (&watch_serial, check) in watches.iter().zip(checks) {
            // The watch may have ended while the job was in flight.
            let Some(watch) = self.watches.get_mut(&watch_serial) else { continue };
            match check {
                Ok(header) => {
                    watch.access_checked_at = header.revision.cast_unsigned();
                    // The watch keeps its position. `advance` only decides anew whether it is in step.
                    let position = watch.next_revision;
                    self.advance_watch(watch_serial, position);
                }
                Err(error) => self.cancel_unless_transient(&[watch_serial], &error),
            }
        }
    }

    fn apply_poll_error(&mut self, kind: &JobKind, error: &EtcdError) {
        match kind {
            // The gate reaches no leader. The other streams wait until it does.
            JobKind::SharedPoll { .. } if error.is_outage() => {
                self.end_streams_that_require_leader();
            }
            // A permanent error, such as a revoked token, concerns all watches of the user.
            JobKind::SharedPoll { .. } => self.cancel_unless_transient(&self.all_watches(), error),
            JobKind::CatchUp { watches, .. } => self.cancel_unless_transient(watches, error),
        }
    }

    /// Ends the streams whose clients have asked for that with etcd's `hasleader`.
    fn end_streams_that_require_leader(&mut self) {
        let mut streams_to_end = Vec::new();
        for (&stream_serial, stream) in &mut self.streams {
            if stream.requires_leader {
                // The stream stays open until its client has read the error. Clearing the flag keeps
                // the next failed poll from sending a second one.
                stream.requires_leader = false;
                streams_to_end.push(stream_serial);
            }
        }
        for stream in streams_to_end {
            self.end_stream(stream, NO_LEADER);
        }
    }

    /// Cancels these watches if the problem is permanent. After a transient one they stay, and the job is
    /// retried: clients such as etcd3gw don't notice the end of a watch, and would wait for ever.
    fn cancel_unless_transient(&mut self, watches: &[Serial], error: &EtcdError) {
        if is_transient(error) {
            return;
        }
        for &watch in watches {
            self.end_watch(watch, Cancellation::with_reason(error.message.clone()));
        }
    }
}
