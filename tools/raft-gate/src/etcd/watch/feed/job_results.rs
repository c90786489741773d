//! Applies the result of a finished job to a feed.
//!
//! A job is either the shared poll, which serves all synced watches, or a catch-up job for unsynced
//! watches of one stream.
//!
//! | Result | Effect on the job's watches |
//! |---|---|
//! | changes | They receive their events and advance. |
//! | a passed access check | They may use poll responses again. |
//! | a transient error | None. A later job retries the request. |
//! | a permanent error | They are canceled. |

use raft_commands::etcd::PollResponse;
use raft_commands::etcd::error::{EtcdError, NO_LEADER};
use raft_model::Time;

use super::jobs::{FeedJob, JobKind};
use super::{Serial, WatchFeed};
use crate::etcd::errors::is_transient;
use crate::etcd::messages::ResponseHeader;
use crate::etcd::watch::outbox::Cancellation;

/// The cluster's response to a [`FeedJob`].
pub enum JobResult {
    /// The response to a poll.
    Poll(Result<PollResponse, EtcdError>),
    /// For each span, the response header if the user may read it, or else the error.
    CheckAccess(Vec<Result<ResponseHeader, EtcdError>>),
}

impl JobResult {
    /// Whether the job failed with a transient error. The feed retries such a job immediately, so
    /// the worker must back off to avoid a busy loop.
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
    /// Applies the result of a job. `now` is the time on any monotonic clock.
    pub fn finish_job(&mut self, job: FeedJob, result: JobResult, now: Time) {
        match result {
            JobResult::Poll(Ok(changes)) => {
                self.apply_changes(&job.kind, &changes);
                // A progress notification carries the term, so it is sent only when a response has
                // just confirmed the term. A node responds even to an idle poll five times per
                // second, so no timer is needed.
                self.notify_if_due(now);
            }
            JobResult::Poll(Err(error)) => self.apply_poll_error(&job.kind, &error),
            JobResult::CheckAccess(checks) => self.apply_checks(&job.kind, checks),
        }
        // The job counts as in flight until here, so that its stream is queued again only if
        // watches are still unsynced after the whole result was applied.
        self.release_job(&job.kind);
    }

    /// Lets the next job of this kind start, and resumes the streams that may have been waiting for
    /// this job.
    fn release_job(&mut self, kind: &JobKind) {
        match kind {
            JobKind::SharedPoll { .. } => {
                self.is_shared_poll_in_flight = false;
                // The feed may have reached the revision that a progress request is waiting for.
                // The set is cloned because responding removes the stream from it.
                for stream_serial in self.awaiting_progress.clone() {
                    self.resume_stream(stream_serial);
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
        // This must precede the delivery: after a permission change, this very response may lack
        // events.
        self.update_permissions_revision(changes.permissions_index);
        match kind {
            JobKind::SharedPoll { from } if *from == self.next_revision => {
                self.deliver_shared_poll(changes);
            }
            // While the poll was in flight, all watches ended, and a new watch moved the feed to
            // the current revision. The response is for the old position, so it is discarded.
            JobKind::SharedPoll { .. } => {}
            JobKind::CatchUp { watches, .. } => self.deliver_catch_up_poll(watches, changes),
        }
    }

    /// Records the revision at which users or roles last changed. A node silently omits the keys
    /// that the user may not read. So after such a change, each watch with an older access check is
    /// unsynced until a new check has passed.
    fn update_permissions_revision(&mut self, changed_at: u64) {
        if changed_at <= self.permissions_revision {
            return;
        }
        self.permissions_revision = changed_at;
        for watch_serial in self.all_watches() {
            if self.is_synced(watch_serial)
                && !self.watches[&watch_serial].is_checked_since(changed_at)
            {
                // The watch is at the feed's position. `advance_watch` records that position, sees
                // the outdated check, and marks the watch as unsynced.
                self.advance_watch(watch_serial, self.next_revision);
            }
        }
    }

    fn apply_checks(&mut self, kind: &JobKind, checks: Vec<Result<ResponseHeader, EtcdError>>) {
        // Only catch-up jobs request checks, one per watch.
        let JobKind::CatchUp { watches, .. } = kind else { return };
        for (&watch_serial, check) in watches.iter().zip(checks) {
            // The watch may have ended while the job was in flight.
            let Some(watch) = self.watches.get_mut(&watch_serial) else { continue };
            match check {
                Ok(header) => {
                    watch.access_checked_at = header.revision.cast_unsigned();
                    // The watch keeps its position. `advance_watch` only re-evaluates whether it is
                    // synced.
                    let position = watch.next_revision;
                    self.advance_watch(watch_serial, position);
                }
                Err(error) => self.cancel_unless_transient(&[watch_serial], &error),
            }
        }
    }

    fn apply_poll_error(&mut self, kind: &JobKind, error: &EtcdError) {
        match kind {
            // The gate can't reach a leader. Streams without `hasleader` keep waiting until it can.
            JobKind::SharedPoll { .. } if error.is_outage() => {
                self.end_streams_that_require_leader();
            }
            // A permanent error, such as a revoked token, concerns all watches of the user.
            JobKind::SharedPoll { .. } => self.cancel_unless_transient(&self.all_watches(), error),
            JobKind::CatchUp { watches, .. } => self.cancel_unless_transient(watches, error),
        }
    }

    /// Ends the streams whose clients have set etcd's `hasleader` metadata.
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

    /// Cancels these watches if the error is permanent. After a transient error they stay open and
    /// the job is retried: clients such as etcd3gw don't notice a canceled watch, and would wait
    /// forever.
    fn cancel_unless_transient(&mut self, watches: &[Serial], error: &EtcdError) {
        if is_transient(error) {
            return;
        }
        for &watch_serial in watches {
            self.end_watch(watch_serial, Cancellation::with_reason(error.message.clone()));
        }
    }
}
