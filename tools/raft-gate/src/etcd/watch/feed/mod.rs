//! The *feed*: a state machine for the etcd watch streams of one user. It does no I/O and reads no
//! clock.
//!
//! A client opens a *stream*, and creates any number of *watches* on it. A watch has a position in
//! the log: the next revision that it needs. The feed fetches changes from the cluster with *jobs*,
//! which its worker task runs. A watch is in one of two states:
//!
//! - *Synced*: it gets its events from the *shared poll*, with which the feed follows the leader.
//! - *Unsynced*: it starts in the past, its client reads too slowly, or the user's permissions must
//!   be checked again. *Catch-up jobs* for its stream check the permissions and poll for the
//!   missing events until the watch is synced.
//!
//! ```text
//! revisions   ... 17 18 19 20 21 22 23 24 25 26 ...
//!                    ^              ^        ^
//!                    |              |        a watch that starts in the future: synced
//!                    |              `WatchFeed::next_revision`: all other synced watches
//!                    an unsynced watch
//! ```
//!
//! Only [`WatchFeed::advance_watch`] moves a watch between the two states. This file defines the
//! data; the logic is in:
//!
//! | Module | Subject |
//! |---|---|
//! | `creation` | requests for new watches |
//! | `jobs`, `job_results` | the feed's requests to the cluster, and their results |
//! | `delivery` | which watch gets which events of a poll |
//! | `progress`, `notifications` | progress reports: requested and unsolicited |

mod creation;
mod delivery;
mod job_results;
mod jobs;
#[cfg(test)]
mod model_tests;
mod notifications;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use raft_commands::etcd::error::EtcdError;

pub(super) use self::creation::EMPTY_RANGE;
pub use self::job_results::JobResult;
pub use self::jobs::{FeedJob, JobRequest, access_check_request};
use self::notifications::ProgressNotifier;
use self::progress::ProgressRequests;
use super::coverage::PollCoverage;
use super::key_range::WatchRange;
use super::outbox::{
    Backlog, Cancellation, MessageContent, NO_WATCH_ID, Outbox, WatchMessage, wake,
};
use super::tree::WatchTree;
use crate::etcd::messages::ResponseHeader;
use crate::etcd::quota::Permit;

/// The internal key of a watch or a stream within its feed. One counter numbers both, so a serial
/// is never reused. It differs from the watch *id*, which the client may choose and reuse.
pub type Serial = u64;

/// The streams and watches of one user.
///
/// No message depends on the iteration order of the hash maps, so simulation runs are reproducible.
#[derive(Default)]
pub struct WatchFeed {
    streams: HashMap<Serial, WatchStream>,
    watches: HashMap<Serial, Watch>,
    last_serial: Serial,
    /// Counts the unsent bytes of all streams in the gate, including those of other feeds.
    backlog: Arc<Backlog>,
    /// The synced watches, indexed by key range.
    tree: WatchTree,
    /// The keys that the shared poll must request.
    coverage: PollCoverage,
    /// Decides when watches with `progress_notify` are notified.
    notifier: ProgressNotifier,
    /// The revision at which the shared poll continues. Synced watches have received all events
    /// before it.
    next_revision: u64,
    /// The highest revision that the cluster has reported.
    cluster_revision: u64,
    /// The highest term that the cluster has reported.
    term: u64,
    /// The revision of the latest change of users or roles, as polls report it. An access check from
    /// before this revision is out of date.
    permissions_revision: u64,
    /// Set when the worker takes the shared poll, and cleared when it returns the result.
    is_shared_poll_in_flight: bool,
    /// The streams that are queued for a catch-up job.
    catch_up_queue: VecDeque<Serial>,
    catch_up_jobs_in_flight: usize,
    /// The streams with a pending progress request.
    awaiting_progress: BTreeSet<Serial>,
    /// Set while the worker waits for a job.
    worker_waker: Option<Waker>,
}

/// One `Watch` call by a client. Each of its watches is in either `synced` or `unsynced`.
struct WatchStream {
    /// Whether the client prefers an error to waiting for a leader.
    requires_leader: bool,
    /// The messages that the client hasn't read yet. While the outbox is full, the watches get no
    /// events.
    outbox: Outbox,
    /// Maps the watch ids that the client knows to serials.
    serials_by_id: HashMap<i64, Serial>,
    /// The first id to try when the client lets the gate choose one.
    next_id: i64,
    /// The synced watches as `(next_revision, serial)`, so the oldest position comes first.
    synced: BTreeSet<(u64, Serial)>,
    /// The unsynced watches, in the same form.
    unsynced: BTreeSet<(u64, Serial)>,
    /// Whether a catch-up job for this stream is queued or in flight.
    has_catch_up_job: bool,
    /// `Some` exactly while the stream is in the feed's `awaiting_progress`.
    progress_requests: Option<ProgressRequests>,
}

struct Watch {
    stream: Serial,
    id: i64,
    keys: WatchRange,
    /// The first revision that the watch still needs. The shared poll advances only the feed's
    /// `next_revision`, so the effective position of a synced watch is the maximum of the two.
    next_revision: u64,
    /// The revision at which the cluster last confirmed that the user may read the keys.
    access_checked_at: u64,
    // The options of the request that created the watch.
    wants_puts: bool,
    wants_deletions: bool,
    prev_kv: bool,
    fragment: bool,
    /// Counts the watch against the gate's limit until it is dropped.
    _permit: Permit,
}

impl Watch {
    /// Whether the watch's last access check was made at this revision or later.
    const fn is_checked_since(&self, revision: u64) -> bool {
        self.access_checked_at >= revision
    }
}

impl WatchFeed {
    /// Creates a feed without streams. `backlog` is shared with the gate's other feeds.
    pub fn new(backlog: Arc<Backlog>) -> WatchFeed {
        WatchFeed { backlog, ..WatchFeed::default() }
    }

    /// Opens a stream. With `requires_leader`, an outage of the cluster ends it.
    pub fn open_stream(&mut self, requires_leader: bool) -> Serial {
        let stream = WatchStream {
            requires_leader,
            outbox: Outbox::new(Arc::clone(&self.backlog)),
            serials_by_id: HashMap::new(),
            next_id: 0,
            synced: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            has_catch_up_job: false,
            progress_requests: None,
        };
        let stream_serial = self.allocate_serial();
        self.streams.insert(stream_serial, stream);
        stream_serial
    }

    /// Sends a stream its last messages: the progress of its watches, followed by `error`.
    pub fn end_stream(&mut self, stream_serial: Serial, error: EtcdError) {
        self.send_final_progress(stream_serial);
        self.send(stream_serial, NO_WATCH_ID, MessageContent::Failed(error));
    }

    /// Removes a stream and its watches after the client has disconnected.
    pub fn close_stream(&mut self, stream_serial: Serial) {
        if let Some(stream) = self.streams.remove(&stream_serial) {
            for watch_serial in stream.serials_by_id.into_values() {
                self.remove_watch(watch_serial);
            }
        }
        self.awaiting_progress.remove(&stream_serial);
        // If that was the last stream, the worker can remove the feed and exit.
        wake(&mut self.worker_waker);
    }

    pub(super) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Records the revision and the term of a cluster response.
    pub fn observe_header(&mut self, header: &ResponseHeader) {
        self.cluster_revision = self.cluster_revision.max(header.revision.cast_unsigned());
        self.term = self.term.max(header.raft_term);
    }

    /// Cancels the watch with this client-visible id. As in etcd, an unknown id gets no response.
    pub fn cancel_watch(&mut self, stream_serial: Serial, id: i64) {
        let Some(stream) = self.streams.get(&stream_serial) else { return };
        if let Some(&watch_serial) = stream.serials_by_id.get(&id) {
            self.end_watch(watch_serial, Cancellation::REQUESTED);
        }
    }

    /// Sends a message other than events or progress. Its header gets the cluster's latest
    /// revision, even if the watch is unsynced: clients don't resume from such a message.
    pub(super) fn send(&mut self, stream_serial: Serial, watch_id: i64, content: MessageContent) {
        if let Some(stream) = self.streams.get_mut(&stream_serial) {
            stream.outbox.push(WatchMessage { watch_id, revision: self.cluster_revision, content });
        }
    }

    /// Takes the messages for the client of a stream.
    pub fn poll_take(&mut self, stream_serial: Serial, waker: &Waker) -> Poll<Vec<WatchMessage>> {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return Poll::Pending };
        let messages = stream.outbox.poll_take(waker);
        // The outbox may have capacity again.
        self.resume_stream(stream_serial);
        messages
    }

    /// Polls until the stream's outbox has capacity for the responses to further requests.
    pub(super) fn poll_capacity(&mut self, stream_serial: Serial, waker: &Waker) -> Poll<()> {
        match self.streams.get_mut(&stream_serial) {
            Some(stream) => stream.outbox.poll_capacity(waker),
            None => Poll::Pending,
        }
    }

    fn allocate_serial(&mut self) -> Serial {
        self.last_serial += 1;
        self.last_serial
    }

    /// All watches, in the order of their creation.
    fn all_watches(&self) -> Vec<Serial> {
        let mut serials: Vec<Serial> = self.watches.keys().copied().collect();
        serials.sort_unstable();
        serials
    }

    fn is_synced(&self, watch_serial: Serial) -> bool {
        let Some(watch) = self.watches.get(&watch_serial) else { return false };
        let Some(stream) = self.streams.get(&watch.stream) else { return false };
        stream.synced.contains(&(watch.next_revision, watch_serial))
    }

    /// Records that a watch has received all events before `next_revision`, and classifies it as
    /// synced or unsynced. A watch never moves backwards, so passing its current position only
    /// reclassifies it.
    fn advance_watch(&mut self, watch_serial: Serial, next_revision: u64) {
        let Some(watch) = self.watches.get_mut(&watch_serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };

        // The sets are ordered by position, so the watch must leave them before it moves.
        let was_synced = stream.synced.remove(&(watch.next_revision, watch_serial));
        if was_synced {
            self.tree.remove(&watch.keys, watch_serial);
        }
        stream.unsynced.remove(&(watch.next_revision, watch_serial));
        watch.next_revision = watch.next_revision.max(next_revision);
        self.notifier.mark_advanced();

        let is_check_current = watch.is_checked_since(self.permissions_revision);
        // A node omits from a poll the keys that the user may not read. Suppose that the shared
        // poll omits a key at revision 11, the user is granted access at 12, and a watch from 11 on
        // passes its check before the poll response arrives. If it were synced, the watch would
        // miss revision 11. So it uses catch-up polls up to the revision of its check.
        let is_past_check = watch.next_revision > watch.access_checked_at;
        let has_caught_up = watch.next_revision >= self.next_revision;
        if is_check_current && is_past_check && has_caught_up {
            stream.synced.insert((watch.next_revision, watch_serial));
            self.tree.insert(&watch.keys, watch_serial);
        } else {
            stream.unsynced.insert((watch.next_revision, watch_serial));
            let stream_serial = watch.stream;
            self.resume_stream(stream_serial);
        }
    }

    fn end_watch(&mut self, watch_serial: Serial, cancellation: Cancellation) {
        let Some(Watch { stream, id, .. }) = self.remove_watch(watch_serial) else { return };
        self.send(stream, id, MessageContent::Canceled(cancellation));
        // A progress request may have been waiting only for this watch.
        self.resume_stream(stream);
    }

    fn remove_watch(&mut self, watch_serial: Serial) -> Option<Watch> {
        let watch = self.watches.remove(&watch_serial)?;
        self.tree.remove(&watch.keys, watch_serial);
        self.coverage.remove(&watch.keys, watch.prev_kv);
        self.notifier.remove(watch_serial);
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.serials_by_id.remove(&watch.id);
            stream.synced.remove(&(watch.next_revision, watch_serial));
            stream.unsynced.remove(&(watch.next_revision, watch_serial));
        }
        Some(watch)
    }

    /// Responds to a stream's progress requests and queues it for a catch-up job, as needed. Both
    /// add messages, so if the outbox is full, this does nothing until the client has read.
    fn resume_stream(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get(&stream_serial) else { return };
        if !stream.outbox.is_full() {
            self.respond_to_progress_requests(stream_serial);
            self.schedule_catch_up(stream_serial);
        }
    }
}
