//! The streams and watches of one user, without sockets or clocks.
//!
//! A watch is a position in the log. If it is *in step*, it gets its events from the one poll with which
//! the feed follows the leader. It is *behind* if it begins in the past, if its client reads too slowly,
//! or if rights have changed. Then [jobs] of its stream bring it in step again.

mod jobs;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use raft_node::etcd::problem::{BUSY, COMPACTED, NO_LEADER};

pub(super) use self::jobs::{Job, Outcome, Question};
use super::cover::Cover;
use super::index::{Index, Keys, Serial, revision_of};
use super::outbox::{Backlog, Body, End, Message, NO_WATCH, Outbox};
use crate::etcd::messages::{Event, EventType, Filter, WatchCreateRequest};
use crate::etcd::places::Place;

/// A watch with `progress_notify` is told its progress after this many ticks without a message.
pub(super) const QUIET_TICKS: u8 = 6;

pub(super) const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

#[derive(Default)]
pub(super) struct Feed {
    streams: HashMap<Serial, Stream>,
    watches: HashMap<Serial, Watch>,
    last_serial: Serial,
    backlog: Arc<Backlog>,
    /// The watches that are in step.
    index: Index,
    cover: Cover,
    /// The watches that are in step have all events before this revision.
    next: u64,
    /// The highest revision and term that the cluster has told.
    revision: u64,
    term: u64,
    /// No later revision is known to have changed users or roles.
    rights_since: u64,
    /// Whether the poll that follows the leader is under way.
    is_following: bool,
    /// The streams that wait for a job, and how many have one.
    waiting: VecDeque<Serial>,
    jobs: usize,
    /// The streams that wait for progress.
    asking: BTreeSet<Serial>,
    /// It waits for a job.
    worker: Option<Waker>,
}

#[derive(Default)]
struct Stream {
    requires_leader: bool,
    outbox: Outbox,
    ids: HashMap<i64, Serial>,
    next_id: i64,
    /// Each watch is in one of these, with its `next`.
    in_step: BTreeSet<(u64, Serial)>,
    behind: BTreeSet<(u64, Serial)>,
    /// Whether it has a job, or waits for one.
    is_scheduled: bool,
    /// The revisions of the first and the last request for progress that have no answer yet.
    progress: Option<(u64, u64)>,
}

struct Watch {
    stream: Serial,
    id: i64,
    keys: Keys,
    /// The first revision that it still needs. In step, that is at least the feed's `next`, and this
    /// field isn't updated.
    next: u64,
    /// The latest revision at which the user was found to have the right to read the keys.
    checked: u64,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
    fragment: bool,
    /// The ticks since its last message, if it wants to be told its progress.
    quiet_ticks: Option<u8>,
    _place: Place,
}

impl Watch {
    fn wants(&self, event: &Event) -> bool {
        let is_put = event.r#type() == EventType::Put;
        revision_of(event) >= self.next && !if is_put { self.no_put } else { self.no_delete }
    }
}

impl Stream {
    fn unused_id(&mut self) -> i64 {
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// The revision up to which all watches have their events, unless one of them is further. A client
    /// resumes after that revision, and would get events twice, or some from before its start.
    fn common_revision(&self, next: u64) -> Option<u64> {
        let is_common = self.behind.is_empty() && self.in_step.last()?.0 <= next;
        is_common.then(|| next - 1)
    }
}

impl Feed {
    pub(super) fn new(backlog: Arc<Backlog>) -> Feed {
        Feed { backlog, ..Feed::default() }
    }

    pub(super) fn open(&mut self, requires_leader: bool) -> Serial {
        self.last_serial += 1;
        let outbox = Outbox::new(Arc::clone(&self.backlog));
        self.streams
            .insert(self.last_serial, Stream { requires_leader, outbox, ..Stream::default() });
        self.last_serial
    }

    pub(super) fn close(&mut self, stream: Serial) {
        let watches = self.streams.remove(&stream).map(|stream| stream.ids).unwrap_or_default();
        watches.into_values().for_each(|watch| drop(self.remove(watch)));
        self.asking.remove(&stream);
        self.wake_worker();
    }

    pub(super) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Notes what the header of an answer of the cluster has told.
    pub(super) fn saw(&mut self, revision: u64, term: u64) {
        (self.revision, self.term) = (self.revision.max(revision), self.term.max(term));
    }

    /// Answers a request for a watch. Since the request, the user could read its keys at `revision`.
    pub(super) fn create(
        &mut self,
        stream: Serial,
        request: &WatchCreateRequest,
        revision: u64,
        place: Option<Place>,
    ) {
        let Some(owner) = self.streams.get_mut(&stream) else { return };
        let is_duplicate = request.watch_id != 0 && owner.ids.contains_key(&request.watch_id);
        let admitted = match (Keys::of(&request.key, &request.range_end), place) {
            _ if request.start_revision < 0 => Err(COMPACTED.text),
            (None, _) => Err(EMPTY_RANGE.into()),
            _ if is_duplicate => Err(DUPLICATE_ID.into()),
            (_, None) => Err(BUSY.text),
            (Some(keys), Some(place)) => Ok((keys, place)),
        };
        let (keys, place) = match admitted {
            Ok(admitted) => admitted,
            Err(reason) => return self.tell(stream, NO_WATCH, Body::Refused(reason)),
        };
        let id = if request.watch_id == 0 { owner.unused_id() } else { request.watch_id };
        let next = match request.start_revision {
            0 => revision + 1,
            start => start.cast_unsigned(),
        };
        self.last_serial += 1;
        owner.ids.insert(id, self.last_serial);
        owner.outbox.push(Message { id, revision, body: Body::Created });
        if self.watches.is_empty() {
            self.next = self.next.max(revision + 1);
        }
        self.cover.add(&keys, request.prev_kv);
        let watch = Watch {
            stream,
            id,
            keys,
            next,
            checked: revision,
            no_put: request.filters().any(|filter| filter == Filter::Noput),
            no_delete: request.filters().any(|filter| filter == Filter::Nodelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            quiet_ticks: request.progress_notify.then_some(0),
            _place: place,
        };
        self.watches.insert(self.last_serial, watch);
        self.move_to(self.last_serial, next);
        if !self.is_following {
            self.wake_worker();
        }
    }

    /// As in etcd, an unknown id gets no answer.
    pub(super) fn cancel(&mut self, stream: Serial, id: i64) {
        if let Some(watch) = self.streams.get(&stream).and_then(|stream| stream.ids.get(&id)) {
            self.end(*watch, End::default());
        }
    }

    /// Has the stream told its progress once that has reached `revision`.
    pub(super) fn request_progress(&mut self, stream: Serial, revision: u64) {
        let Some(Stream { progress, .. }) = self.streams.get_mut(&stream) else { return };
        let (first, last) = progress.unwrap_or((revision, revision));
        *progress = Some((first, last.max(revision)));
        self.asking.insert(stream);
        self.attend(stream);
    }

    /// Sends a message that says nothing about events.
    pub(super) fn tell(&mut self, stream: Serial, id: i64, body: Body) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.outbox.push(Message { id, revision: self.revision, body });
        }
    }

    /// Takes the messages for the client of a stream.
    pub(super) fn poll_take(&mut self, stream: Serial, waker: &Waker) -> Poll<Vec<Message>> {
        let Some(Stream { outbox, .. }) = self.streams.get_mut(&stream) else {
            return Poll::Pending;
        };
        let messages = outbox.poll_take(waker);
        self.attend(stream);
        messages
    }

    /// Whether a stream has room for the answers to further requests.
    pub(super) fn poll_room(&mut self, stream: Serial, waker: &Waker) -> Poll<()> {
        self.streams.get_mut(&stream).map_or(Poll::Pending, |it| it.outbox.poll_room(waker))
    }

    /// Tells the watches that have been quiet for long their progress, if they want that.
    pub(super) fn tick(&mut self) {
        for watch in self.watches.values_mut() {
            let Some(ticks) = &mut watch.quiet_ticks else { continue };
            let Some(stream) = self.streams.get_mut(&watch.stream) else { continue };
            *ticks = ticks.saturating_add(1);
            let is_level = watch.next <= self.next && stream.behind.is_empty();
            if *ticks >= QUIET_TICKS && is_level && !stream.outbox.is_full() {
                let (id, revision) = (watch.id, self.next - 1);
                stream.outbox.push(Message { id, revision, body: Body::Progress });
                *ticks = 0;
            }
        }
    }

    /// Ends the streams that don't want to wait for a leader.
    fn lose_leader(&mut self) {
        for stream in self.streams.values_mut() {
            if std::mem::take(&mut stream.requires_leader) {
                let body = Body::Failed(NO_LEADER);
                stream.outbox.push(Message { id: NO_WATCH, revision: 0, body });
            }
        }
    }

    /// These watches, in the order of their creation.
    fn serials(&self, is_meant: impl Fn(&Watch) -> bool) -> BTreeSet<Serial> {
        self.watches.iter().filter(|(_, it)| is_meant(it)).map(|(serial, _)| *serial).collect()
    }

    fn is_in_step(&self, serial: Serial) -> bool {
        let Some(watch) = self.watches.get(&serial) else { return false };
        self.streams.get(&watch.stream).is_some_and(|it| it.in_step.contains(&(watch.next, serial)))
    }

    /// Notes that a watch has all events before `next`, and decides whether it is in step.
    fn move_to(&mut self, serial: Serial, next: u64) {
        let Some(watch) = self.watches.get_mut(&serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };
        if stream.in_step.remove(&(watch.next, serial)) {
            self.index.remove(&watch.keys, serial);
        }
        stream.behind.remove(&(watch.next, serial));
        watch.next = watch.next.max(next);
        // The poll that is under way may be older than the check, and lack what was forbidden then.
        let is_allowed = watch.checked >= self.rights_since && watch.next > watch.checked;
        if is_allowed && watch.next >= self.next {
            stream.in_step.insert((watch.next, serial));
            self.index.insert(&watch.keys, serial);
        } else {
            stream.behind.insert((watch.next, serial));
            let stream = watch.stream;
            self.attend(stream);
        }
    }

    fn end(&mut self, serial: Serial, end: End) {
        let Some(Watch { stream, id, .. }) = self.remove(serial) else { return };
        self.tell(stream, id, Body::Canceled(end));
        self.attend(stream);
    }

    fn remove(&mut self, serial: Serial) -> Option<Watch> {
        let watch = self.watches.remove(&serial)?;
        self.index.remove(&watch.keys, serial);
        self.cover.remove(&watch.keys, watch.prev_kv);
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.ids.remove(&watch.id);
            stream.in_step.remove(&(watch.next, serial));
            stream.behind.remove(&(watch.next, serial));
        }
        Some(watch)
    }

    /// Does what a stream with room is waiting for, if that is possible now.
    fn attend(&mut self, serial: Serial) {
        let Some(stream) = self.streams.get_mut(&serial).filter(|it| !it.outbox.is_full()) else {
            return;
        };
        if let Some((first, last)) = stream.progress
            && let Some(revision) =
                if stream.ids.is_empty() { Some(last) } else { stream.common_revision(self.next) }
            && revision >= first
        {
            stream.outbox.push(Message { id: NO_WATCH, revision, body: Body::Progress });
            stream.progress = (revision < last).then_some((last, last));
            if stream.progress.is_none() {
                self.asking.remove(&serial);
            }
        }
        if !stream.behind.is_empty() && !std::mem::replace(&mut stream.is_scheduled, true) {
            self.waiting.push_back(serial);
            self.wake_worker();
        }
    }

    fn wake_worker(&mut self) {
        self.worker.take().into_iter().for_each(Waker::wake);
    }
}
