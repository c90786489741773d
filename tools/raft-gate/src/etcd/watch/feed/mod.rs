//! The streams and watches of one user, without sockets or clocks.
//!
//! A watch is a position in the log. If it is *in step*, it gets its events from the one poll with which
//! the feed follows the leader. It is *behind* if it begins in the past, if its client reads too slowly,
//! or if rights have changed. Then jobs of its stream bring it in step again.
//!
//! ```text
//! revisions   ... 17 18 19 20 21 22 23 24 25 26 ...
//!                    ^              ^        ^
//!                    |              |        a watch that begins in the future: in step
//!                    |              `Feed::next`, where all other watches in step are
//!                    a watch that is behind
//! ```

mod creation;
mod delivery;
mod jobs;
#[cfg(test)]
mod model;
mod notifications;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use raft_node::etcd::problem::Problem;

pub(super) use self::creation::EMPTY_RANGE;
pub use self::jobs::{Job, Outcome, Question, access_check};
use self::notifications::Notifier;
use self::progress::ProgressRequests;
use super::coverage::Coverage;
use super::keys::Keys;
use super::outbox::{Backlog, Cancellation, Content, Message, NO_WATCH, Outbox, wake};
use super::tree::WatchTree;
use crate::etcd::messages::ResponseHeader;
use crate::etcd::quota::Permit;

/// Identifies a watch or a stream within its feed. Unlike the id that a client knows, it is never used
/// again.
pub type Serial = u64;

/// The streams and watches of one user.
///
/// No message depends on the order of the hash maps, so the simulator can repeat a run.
#[derive(Default)]
pub struct Feed {
    streams: HashMap<Serial, Stream>,
    watches: HashMap<Serial, Watch>,
    last_serial: Serial,
    backlog: Arc<Backlog>,
    /// The watches that are in step.
    tree: WatchTree,
    coverage: Coverage,
    notifier: Notifier,
    /// The watches that are in step have all events before this revision.
    next: u64,
    /// The highest revision and term that the cluster has told.
    revision: u64,
    term: u64,
    /// No later revision is known to have changed users or roles.
    rights_since: u64,
    /// Whether the poll that follows the leader is in flight.
    is_following: bool,
    /// The streams that wait for a job to catch up, and how many have one.
    awaiting_job: VecDeque<Serial>,
    catch_up_jobs: usize,
    /// The streams with an unanswered request for progress.
    awaiting_progress: BTreeSet<Serial>,
    /// The worker, while it waits for a job.
    worker: Option<Waker>,
}

struct Stream {
    /// Whether its client prefers an error to waiting for a leader.
    requires_leader: bool,
    outbox: Outbox,
    /// Its watches, by the ids that its client knows.
    ids: HashMap<i64, Serial>,
    /// Where the search for an unused id goes on.
    next_id: i64,
    /// Each watch is in one of these, as its `next` and its serial.
    in_step: BTreeSet<(u64, Serial)>,
    behind: BTreeSet<(u64, Serial)>,
    /// Whether it has a job, or waits for one.
    is_scheduled: bool,
    progress_requests: Option<ProgressRequests>,
}

struct Watch {
    stream: Serial,
    id: i64,
    keys: Keys,
    /// The first revision that it still needs. While it is in step, this field isn't updated, and the
    /// feed's `next` counts if that is higher.
    next: u64,
    /// The latest revision at which the user was found to have the right to read the keys.
    checked: u64,
    /// The options of its request.
    wants_puts: bool,
    wants_deletions: bool,
    prev_kv: bool,
    fragment: bool,
    _permit: Permit,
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
            is_scheduled: false,
            progress_requests: None,
        };
        let serial = self.new_serial();
        self.streams.insert(serial, stream);
        serial
    }

    /// Sends a stream its last messages: how far its watches have got, and then this error.
    pub fn end_stream(&mut self, stream: Serial, problem: Problem) {
        self.notify_at_end(stream);
        self.tell(stream, NO_WATCH, Content::Failed(problem));
    }

    /// Removes a stream whose client has left, with its watches.
    pub fn close(&mut self, serial: Serial) {
        if let Some(stream) = self.streams.remove(&serial) {
            for watch in stream.ids.into_values() {
                self.remove_watch(watch);
            }
        }
        self.awaiting_progress.remove(&serial);
        // The worker may retire the feed now.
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
    pub fn cancel(&mut self, stream: Serial, id: i64) {
        if let Some(&watch) = self.streams.get(&stream).and_then(|stream| stream.ids.get(&id)) {
            self.end_watch(watch, Cancellation::REQUESTED);
        }
    }

    /// Sends a message whose revision promises nothing about events.
    pub(super) fn tell(&mut self, stream: Serial, id: i64, content: Content) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.outbox.push(Message { id, revision: self.revision, content });
        }
    }

    /// Takes the messages for the client of a stream.
    pub fn poll_take(&mut self, serial: Serial, waker: &Waker) -> Poll<Vec<Message>> {
        let Some(stream) = self.streams.get_mut(&serial) else { return Poll::Pending };
        let messages = stream.outbox.poll_take(waker);
        // The outbox may have room again.
        self.attend(serial);
        messages
    }

    /// Waits until a stream has room for the answers to further requests.
    pub(super) fn poll_room(&mut self, stream: Serial, waker: &Waker) -> Poll<()> {
        match self.streams.get_mut(&stream) {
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

    fn is_in_step(&self, serial: Serial) -> bool {
        let Some(watch) = self.watches.get(&serial) else { return false };
        let Some(stream) = self.streams.get(&watch.stream) else { return false };
        stream.in_step.contains(&(watch.next, serial))
    }

    /// Notes that a watch has all events before `next`, and decides whether it is in step.
    fn advance(&mut self, serial: Serial, next: u64) {
        let Some(watch) = self.watches.get_mut(&serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };
        let was_in_step = stream.in_step.remove(&(watch.next, serial));
        if was_in_step {
            self.tree.remove(&watch.keys, serial);
        }
        stream.behind.remove(&(watch.next, serial));
        watch.next = watch.next.max(next);
        self.notifier.note_movement();

        let is_checked = watch.checked >= self.rights_since;
        // The poll in flight may be older than the check, and lack what was forbidden before it.
        let is_past_check = watch.next > watch.checked;
        if is_checked && is_past_check && watch.next >= self.next {
            stream.in_step.insert((watch.next, serial));
            self.tree.insert(&watch.keys, serial);
        } else {
            stream.behind.insert((watch.next, serial));
            let stream = watch.stream;
            self.attend(stream);
        }
    }

    fn end_watch(&mut self, serial: Serial, cancellation: Cancellation) {
        let Some(Watch { stream, id, .. }) = self.remove_watch(serial) else { return };
        self.tell(stream, id, Content::Canceled(cancellation));
        // A request for progress may have waited only for this watch.
        self.attend(stream);
    }

    fn remove_watch(&mut self, serial: Serial) -> Option<Watch> {
        let watch = self.watches.remove(&serial)?;
        self.tree.remove(&watch.keys, serial);
        self.coverage.remove(&watch.keys, watch.prev_kv);
        self.notifier.remove(serial);
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.ids.remove(&watch.id);
            stream.in_step.remove(&(watch.next, serial));
            stream.behind.remove(&(watch.next, serial));
        }
        Some(watch)
    }

    /// Does what a stream is waiting for, if its outbox has room: tells its progress, and queues it for
    /// a job.
    fn attend(&mut self, stream: Serial) {
        if self.streams.get(&stream).is_some_and(|stream| !stream.outbox.is_full()) {
            self.answer_progress_requests(stream);
            self.schedule_catch_up(stream);
        }
    }
}
