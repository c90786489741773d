//! Watch progress requests. The response is one revision for the whole stream: all its watches have
//! received their events up to that revision. Kubernetes sends such a request before it serves a
//! consistent read from its cache.
//!
//! The response must be at least the revision that the cluster had when the request arrived. The
//! request stays pending until the watches have reached that revision. The feed checks again after
//! each poll of the leader.

use super::{Serial, WatchFeed, WatchStream};
use crate::etcd::watch::outbox::{MessageContent, NO_WATCH_ID, WatchMessage};

/// A stream's pending progress requests, represented by the cluster revisions at which they
/// arrived. One response satisfies all requests up to its revision, so only the oldest and the
/// newest are stored.
#[derive(Clone, Copy)]
pub(super) struct ProgressRequests {
    /// The next response is due when the stream has reached this revision.
    oldest: u64,
    /// A response with this revision satisfies all requests.
    newest: u64,
}

impl WatchFeed {
    /// Sends a stream a progress response as soon as its watches have reached `revision`.
    pub fn request_progress(&mut self, stream_serial: Serial, revision: u64) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        let first_request = ProgressRequests { oldest: revision, newest: revision };
        let requests = stream.progress_requests.get_or_insert(first_request);
        requests.newest = requests.newest.max(revision);
        self.awaiting_progress.insert(stream_serial);
        self.resume_stream(stream_serial);
    }

    /// Responds to the progress requests whose revision the stream's watches have reached.
    pub(super) fn respond_to_progress_requests(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        let Some(ProgressRequests { oldest, newest }) = stream.progress_requests else { return };
        let has_watches = !stream.serials_by_id.is_empty();
        // A stream without watches misses no events, so all its requests are satisfied immediately.
        let stream_revision =
            if has_watches { stream.common_revision(self.next_revision) } else { Some(newest) };
        let Some(revision) = stream_revision.filter(|revision| *revision >= oldest) else { return };

        stream.outbox.push(WatchMessage {
            watch_id: NO_WATCH_ID,
            revision,
            content: MessageContent::Progress,
        });
        if revision < newest {
            // The newest request needs a later response, which will also satisfy the requests
            // before it.
            stream.progress_requests = Some(ProgressRequests { oldest: newest, newest });
        } else {
            stream.progress_requests = None;
            self.awaiting_progress.remove(&stream_serial);
        }
    }
}

impl WatchStream {
    /// The revision up to which all watches have received their events, or `None` if they are at
    /// different positions. After a broken stream, a client resumes every watch after this
    /// revision.
    fn common_revision(&self, feed_next_revision: u64) -> Option<u64> {
        // A watch that is still catching up with the feed would lose events.
        if !self.unsynced.is_empty() {
            return None;
        }
        // A watch may also be ahead of the feed: it starts in the future, or its catch-up poll has
        // overtaken the shared poll. After resuming, it would get events from before its start, or
        // duplicates. The set is ordered by next revision, so checking the last watch is enough.
        let (highest_next_revision, _) = self.synced.last()?;
        let is_any_ahead = *highest_next_revision > feed_next_revision;
        if is_any_ahead { None } else { Some(feed_next_revision - 1) }
    }
}
