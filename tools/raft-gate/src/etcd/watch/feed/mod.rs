//! The streams and watches of one user, without sockets or clocks.
//!
//! A client opens a *stream*, and creates any number of *watches* on it. A watch is a position in the
//! log: the next revision that it needs. The feed gets changes from the cluster with *jobs*, which its
//! worker runs. A watch is in one of two states:
//!
//! - *In step*: it gets its events from the *shared poll*, with which the feed follows the leader.
//! - *Behind*: it begins in the past, its client reads too slowly, or the user's rights must be checked
//!   again. *Catch-up jobs* of its stream check the rights and poll for the missing events, until the
//!   watch is in step.
//!
//! ```text
//! revisions   ... 17 18 19 20 21 22 23 24 25 26 ...
//!                    ^              ^        ^
//!                    |              |        a watch that begins in the future: in step
//!                    |              `Feed::next_revision`, where all other watches in step are
//!                    a watch that is behind
//! ```
//!
//! [`Feed::advance`] alone decides between the two states. This file has the data; the rules are in:
//!
//! | Module | Subject |
//! |---|---|
//! | `creation` | requests for new watches |
//! | `jobs`, `outcomes` | what the feed asks the cluster, and what it does with the answer |
//! | `delivery` | which watch gets which events of a poll |
//! | `progress`, `notifications` | telling clients how far their watches have got: on request, and unasked |

mod creation;
mod delivery;
mod jobs;
#[cfg(test)]
mod model;
mod notifications;
mod outcomes;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use raft_commands::etcd::problem::Problem;

pub(super) use self::creation::EMPTY_RANGE;
pub use self::jobs::{Job, Question, access_check};
use self::notifications::Notifier;
pub use self::outcomes::JobResult;
use self::progress::ProgressRequests;
use super::coverage::Coverage;
use super::keys::Keys;
use super::outbox::{Backlog, Cancellation, Content, Message, NO_WATCH, Outbox, wake};
use super::tree::WatchTree;
use crate::etcd::messages::ResponseHeader;
use crate::etcd::quota::Permit;

/// The key of a watch or of a stream in its feed. One counter numbers both, so a serial is never reused.
/// The *id* of a watch is something else: its client may choose and reuse that.
pub type Serial = u64;

/// The streams and watches of one user.
///
/// No message depends on the order of the hash maps, so the simulator can repeat a run.
#[derive(Default)]
pub struct Feed {
    streams: HashMap<Serial, Stream>,
    watches: HashMap<Serial, Watch>,
    last_serial: Serial,
    /// Counts the unsent bytes of all streams of the gate, also those of other feeds.
    backlog: Arc<Backlog>,
    /// The watches that are in step, indexed by their keys.
    tree: WatchTree,
    /// Which keys the shared poll must ask for.
    coverage: Coverage,
    /// Decides when watches with `progress_notify` are notified.
    notifier: Notifier,
    /// Where the shared poll continues. The watches that are in step have all events before this revision.
    next_revision: u64,
    /// The highest revision that the cluster has reported.
    revision: u64,
    /// The highest term that the cluster has reported.
    term: u64,
    /// The revision of the latest change of users or roles, as polls report it. An access check from
    /// before this revision is out of date.
    rights_changed_at: u64,
    /// Set when the worker takes the shared poll, and cleared when it returns the outcome.
    is_shared_poll_in_flight: bool,
    /// The streams that are queued for a catch-up job.
    catch_up_queue: VecDeque<Serial>,
    catch_up_jobs_in_flight: usize,
    /// The streams with an unanswered request for progress.
    awaiting_progress: BTreeSet<Serial>,
    /// Wakes the worker, while that waits for a job.
    worker: Option<Waker>,
}

/// One call of `Watch` by a client. Each of its watches is in either `in_step` or `behind`.
struct Stream {
    /// Whether its client prefers an error to waiting for a leader.
    requires_leader: bool,
    /// The messages that its client hasn't read yet. While it is full, the watches get no events.
    outbox: Outbox,
    /// The serials of its watches, by the ids that its client knows.
    ids: HashMap<i64, Serial>,
    /// The first id to try when the client lets the gate choose one.
    next_id: i64,
    /// Its watches that are in step, as `(next_revision, serial)`, so the oldest position comes first.
    in_step: BTreeSet<(u64, Serial)>,
    /// Its other watches, in the same form.
    behind: BTreeSet<(u64, Serial)>,
    /// Whether a catch-up job for this stream is queued or in flight.
    has_catch_up_job: bool,
    /// `Some` exactly while the stream is in the feed's `awaiting_progress`.
    progress_requests: Option<ProgressRequests>,
}

struct Watch {
    stream: Serial,
    id: i64,
    keys: Keys,
    /// The first revision that the watch still needs. The shared poll advances only the feed's
    /// `next_revision`, so a watch that is in step really stands at the higher of the two.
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
    /// Whether its last access check was made at this revision or later.
    const fn is_checked_since(&self, revision: u64) -> bool {
        self.access_checked_at >= revision
    }
}

impl Feed {
    /// A feed without streams. It shares the backlog with the other feeds of the gate.
    pub fn new(backlog: Arc<Backlog>) -> Feed {
        Feed { backlog, ..Feed::default() }
    }

    /// Opens a stream. With `requires_leader`, an outage of the cluster ends it.
    pub fn open(&mut self, requires_leader: bool) -> Serial {
        let stream = Stream {
            requires_leader,
            outbox: Outbox::new(Arc::clone(&self.backlog)),
            ids: HashMap::new(),
            next_id: 0,
            in_step: BTreeSet::new(),
            behind: BTreeSet::new(),
            has_catch_up_job: false,
            progress_requests: None,
        };
        let stream_serial = self.new_serial();
        self.streams.insert(stream_serial, stream);
        stream_serial
    }

    /// Sends a stream its last messages: how far its watches have got, and then this error.
    pub fn end_stream(&mut self, stream_serial: Serial, problem: Problem) {
        self.notify_at_end(stream_serial);
        self.send(stream_serial, NO_WATCH, Content::Failed(problem));
    }

    /// Removes a stream whose client has left, with its watches.
    pub fn close(&mut self, stream_serial: Serial) {
        if let Some(stream) = self.streams.remove(&stream_serial) {
            for watch_serial in stream.ids.into_values() {
                self.remove_watch(watch_serial);
            }
        }
        self.awaiting_progress.remove(&stream_serial);
        // If that was the last stream, the worker can remove the feed and exit.
        wake(&mut self.worker);
    }

    pub(super) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Notes the revision and the term of an answer of the cluster.
    pub fn note_header(&mut self, header: &ResponseHeader) {
        self.revision = self.revision.max(header.revision.cast_unsigned());
        self.term = self.term.max(header.raft_term);
    }

    /// Cancels the watch that the client knows by this id. As in etcd, an unknown id gets no answer.
    pub fn cancel(&mut self, stream_serial: Serial, id: i64) {
        let Some(stream) = self.streams.get(&stream_serial) else { return };
        if let Some(&watch_serial) = stream.ids.get(&id) {
            self.end_watch(watch_serial, Cancellation::REQUESTED);
        }
    }

    /// Sends a message that is neither events nor progress. Its header gets the cluster's latest revision,
    /// even if the watch is behind: clients don't resume from such a message.
    pub(super) fn send(&mut self, stream_serial: Serial, id: i64, content: Content) {
        if let Some(stream) = self.streams.get_mut(&stream_serial) {
            stream.outbox.push(Message { id, revision: self.revision, content });
        }
    }

    /// Takes the messages for the client of a stream.
    pub fn poll_take(&mut self, stream_serial: Serial, waker: &Waker) -> Poll<Vec<Message>> {
        let Some(stream) = self.streams.get_mut(&stream_serial) else { return Poll::Pending };
        let messages = stream.outbox.poll_take(waker);
        // The outbox may have room again.
        self.serve_stream_if_room(stream_serial);
        messages
    }

    /// Waits until a stream has room for the answers to further requests.
    pub(super) fn poll_room(&mut self, stream_serial: Serial, waker: &Waker) -> Poll<()> {
        match self.streams.get_mut(&stream_serial) {
            Some(stream) => stream.outbox.poll_room(waker),
            None => Poll::Pending,
        }
    }

    fn new_serial(&mut self) -> Serial {
        self.last_serial += 1;
        self.last_serial
    }

    /// All watches, in the order of their creation.
    fn all_watches(&self) -> Vec<Serial> {
        let mut serials: Vec<Serial> = self.watches.keys().copied().collect();
        serials.sort_unstable();
        serials
    }

    fn is_in_step(&self, watch_serial: Serial) -> bool {
        let Some(watch) = self.watches.get(&watch_serial) else { return false };
        let Some(stream) = self.streams.get(&watch.stream) else { return false };
        stream.in_step.contains(&(watch.next_revision, watch_serial))
    }

    /// Notes that a watch has all events before `next_revision`, and files it as in step or behind.
    /// A watch never moves backwards, so a call with its present position only files it anew.
    fn advance(&mut self, watch_serial: Serial, next_revision: u64) {
        let Some(watch) = self.watches.get_mut(&watch_serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };

        // The sets are ordered by position, so the watch must leave them before it moves.
        let was_in_step = stream.in_step.remove(&(watch.next_revision, watch_serial));
        if was_in_step {
            self.tree.remove(&watch.keys, watch_serial);
        }
        stream.behind.remove(&(watch.next_revision, watch_serial));
        watch.next_revision = watch.next_revision.max(next_revision);
        self.notifier.note_movement();

        let is_check_current = watch.is_checked_since(self.rights_changed_at);
        // A node omits from a poll the keys that the user may not read. Suppose that the shared poll is
        // answered without a key at revision 11, the user gets the right at 12, and a watch from 11 on
        // passes its check before that answer arrives. In step, the watch would miss revision 11. So it
        // uses polls of its own up to the revision of its check.
        let is_past_check = watch.next_revision > watch.access_checked_at;
        let has_caught_up = watch.next_revision >= self.next_revision;
        if is_check_current && is_past_check && has_caught_up {
            stream.in_step.insert((watch.next_revision, watch_serial));
            self.tree.insert(&watch.keys, watch_serial);
        } else {
            stream.behind.insert((watch.next_revision, watch_serial));
            let stream_serial = watch.stream;
            self.serve_stream_if_room(stream_serial);
        }
    }

    fn end_watch(&mut self, watch_serial: Serial, cancellation: Cancellation) {
        let Some(Watch { stream, id, .. }) = self.remove_watch(watch_serial) else { return };
        self.send(stream, id, Content::Canceled(cancellation));
        // A request for progress may have waited only for this watch.
        self.serve_stream_if_room(stream);
    }

    fn remove_watch(&mut self, watch_serial: Serial) -> Option<Watch> {
        let watch = self.watches.remove(&watch_serial)?;
        self.tree.remove(&watch.keys, watch_serial);
        self.coverage.remove(&watch.keys, watch.prev_kv);
        self.notifier.remove(watch_serial);
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.ids.remove(&watch.id);
            stream.in_step.remove(&(watch.next_revision, watch_serial));
            stream.behind.remove(&(watch.next_revision, watch_serial));
        }
        Some(watch)
    }

    /// Answers a stream's requests for progress, and queues it for a catch-up job, as far as it needs
    /// either. Both add messages, so with a full outbox they wait until the client has read.
    fn serve_stream_if_room(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get(&stream_serial) else { return };
        if !stream.outbox.is_full() {
            self.answer_progress_requests(stream_serial);
            self.schedule_catch_up(stream_serial);
        }
    }
}
