//! Requests for progress. The answer is one revision for the whole stream: all its watches have got their
//! events up to it. Kubernetes asks for that before it serves a consistent read from its cache.
//!
//! A request must be answered with at least the revision that the cluster had when it came. Until the
//! watches have got that far, it waits, and the feed tries again after each of its polls.

use super::{Serial, WatchFeed, WatchStream};
use crate::etcd::watch::outbox::{MessageContent, NO_WATCH_ID, WatchMessage};

/// The unanswered requests of a stream, by the revisions that the cluster had when they came. One answer
/// serves all requests up to its revision, so those in between needn't be kept.
#[derive(Clone, Copy)]
pub(super) struct ProgressRequests {
    /// The next answer is due when the stream has reached this revision.
    oldest: u64,
    /// An answer with this revision serves all requests.
    newest: u64,
}

impl WatchFeed {
    /// Tells a stream its progress as soon as that has reached `revision`.
    pub fn request_progress(&mut self, stream_serial: Serial, revision: u64) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        let first_request = ProgressRequests { oldest: revision, newest: revision };
        let requests = stream.progress_requests.get_or_insert(first_request);
        requests.newest = requests.newest.max(revision);
        self.awaiting_progress.insert(stream_serial);
        self.resume_stream(stream_serial);
    }

    /// Answers the requests of a stream, as far as its watches have got.
    pub(super) fn respond_to_progress_requests(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return };
        let Some(ProgressRequests { oldest, newest }) = stream.progress_requests else { return };
        let has_watches = !stream.serials_by_id.is_empty();
        // A stream without watches misses no events, so all its requests can be answered at once.
        let stream_revision =
            if has_watches { stream.common_revision(self.next_revision) } else { Some(newest) };
        let Some(revision) = stream_revision.filter(|revision| *revision >= oldest) else { return };

        stream.outbox.push(WatchMessage {
            watch_id: NO_WATCH_ID,
            revision,
            content: MessageContent::Progress,
        });
        if revision < newest {
            // The newest request needs a later answer, which will also serve those before it.
            stream.progress_requests = Some(ProgressRequests { oldest: newest, newest });
        } else {
            stream.progress_requests = None;
            self.awaiting_progress.remove(&stream_serial);
        }
    }
}

impl WatchStream {
    /// The revision up to which all watches have got their events, or `None` if they are at different
    /// positions. After a broken stream, a client resumes each of them after this revision.
    fn common_revision(&self, feed_next_revision: u64) -> Option<u64> {
        // A watch that is still catching up with the feed would lose events.
        if !self.unsynced.is_empty() {
            return None;
        }
        // A watch may also be ahead of the feed: it begins in the future, or its own poll has overtaken
        // the shared one. After resuming, it would get events from before its start, or some twice.
        // The set is ordered by each watch's next revision, so only its last one needs a look.
        let (highest_next_revision, _) = self.synced.last()?;
        let is_any_ahead = *highest_next_revision > feed_next_revision;
        if is_any_ahead { None } else { Some(feed_next_revision - 1) }
    }
}
