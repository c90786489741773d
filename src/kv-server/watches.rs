//! Watches: which keys each client watches, and up to which entry it has received their changes.
//!
//! No events are queued. A watch that has caught up gets the events of each batch of entries when the
//! batch is applied. A watch that begins in the past, or whose client doesn't read its replies, is a
//! position in the [`History`] and catches up from there.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::{Index, Time};
use raft_server::driver::{ClientId, Clients};
use raft_state::kv::{DetailedEvent, KeyRange, WatchQuery};
use raft_wire::{Reply, ReplyBody, open_events};

use super::history::History;
use super::interests::Interests;

/// The most watches of all clients together, and of one client.
const MAX_WATCHES: usize = 16_384;
const MAX_WATCHES_OF_CLIENT: usize = 1024;

/// The most bytes of events in one reply, unless one event alone has more.
const REPLY_BYTES: usize = 64 << 10;

/// The cost of a reply, in addition to its bytes: writing it to a socket takes as long as encoding
/// this many.
const WRITING_BYTES: usize = 8 << 10;

/// How often watches get the current index, even if none of their keys has changed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The most pairs of a change and a watch that are sorted at once. With more, the watches read the
/// changes from the history, a part at a time.
const MAX_FOUND: usize = 1 << 16;

/// Unpacking the changes of an entry takes as long as comparing a key with this many ranges.
const COMPARISONS_PER_ENTRY: usize = 8;

/// The id of a watch: its client, and a number that is never reused.
pub(crate) type WatchId = (ClientId, u64);

#[derive(Debug, Default)]
pub(crate) struct Watches {
    open: BTreeMap<WatchId, Watch>,
    interests: Interests,
    /// The watches that have to catch up and can, by the next entry that each needs.
    behind: BTreeSet<(Index, WatchId)>,
    /// The watches that have to catch up, but whose clients must read some replies first.
    held_up: BTreeSet<WatchId>,
    last_number: u64,
    /// When the next progress notification is due, which tells all watches the current index.
    progress_due_at: Time,
    /// The bytes of the entries that were applied since the last progress notification.
    bytes_since_progress: usize,
}

#[derive(Debug)]
struct Watch {
    request: u64,
    keys: Arc<KeyRange>,
    is_detailed: bool,
    /// The first entry whose events weren't all sent. If the watch has caught up, this may be an earlier
    /// entry that didn't change its keys.
    next: Index,
    /// How many events of that entry were sent.
    sent_of_next: usize,
    /// The index in its last reply: all changes up to there were sent.
    through: Index,
    has_caught_up: bool,
}

/// How many of the available events were sent to a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Delivery {
    /// All of them.
    All,
    /// Some. The client must read some replies first.
    UntilClientIsFull,
    /// Some. The budget of this turn is used up.
    UntilBudgetIsSpent,
}

impl Watches {
    /// Whether this client may open another watch.
    pub(crate) fn has_room(&self, client: ClientId) -> bool {
        let own = self.open.range((client, 0)..=(client, u64::MAX)).count();
        self.open.len() < MAX_WATCHES && own < MAX_WATCHES_OF_CLIENT
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Opens a watch of these keys, from the entry `next` on. `last` is the last applied entry.
    pub(crate) fn open(
        &mut self,
        (client, request): (ClientId, u64),
        query: WatchQuery,
        next: Index,
        last: Index,
    ) {
        let WatchQuery { keys, is_detailed } = query;
        self.last_number += 1;
        let id = (client, self.last_number);
        let keys = Arc::new(keys);
        self.interests.add(id, Arc::clone(&keys));
        let has_caught_up = next > last;
        if !has_caught_up {
            self.behind.insert((next, id));
        }
        let through = next.previous();
        let watch =
            Watch { request, keys, is_detailed, next, sent_of_next: 0, through, has_caught_up };
        self.open.insert(id, watch);
    }

    /// Sends the changes that were just applied to the watches that have caught up, until `bytes` is used
    /// up. The rest fall behind.
    pub(crate) fn tell_latest(
        &mut self,
        history: &History,
        clients: &mut Clients,
        bytes: &mut usize,
    ) {
        let Some(batch) = history.latest().filter(|_| !self.is_empty()) else { return };
        self.interests.settle();
        let events = batch.events(Index::ZERO);
        // Each pair is a watch, and the position in `events` of an event for it.
        let mut found: Vec<(WatchId, usize)> = Vec::new();
        for (at, event) in events.iter().enumerate() {
            self.interests.find(event.event.key, &mut |id| found.push((id, at)));
            if found.len() > MAX_FOUND {
                // That is too much for one turn. Let all watches catch up from the history instead.
                self.bytes_since_progress += batch.bytes();
                return self.fall_behind(batch.first().previous());
            }
        }
        found.sort_unstable();
        for of_watch in found.chunk_by(|one, other| one.0 == other.0) {
            let (id, _) = of_watch[0];
            let (client, _) = id;
            let Some(watch) = self.open.get_mut(&id).filter(|watch| watch.has_caught_up) else {
                continue;
            };
            let events = of_watch.iter().map(|(_, at)| &events[*at]);
            let told = watch.send_events(client, events, batch.last(), clients, bytes);
            if told != Delivery::All {
                watch.has_caught_up = false;
                self.note_behind(id, told);
            }
        }
        self.bytes_since_progress += batch.bytes();
    }

    /// Queues a watch that hasn't caught up: until its client has read some replies, or for the next batch.
    fn note_behind(&mut self, id: WatchId, told: Delivery) {
        match told {
            Delivery::UntilClientIsFull => {
                self.held_up.insert(id);
            }
            Delivery::All | Delivery::UntilBudgetIsSpent => {
                if let Some(watch) = self.open.get(&id) {
                    self.behind.insert((watch.next, id));
                }
            }
        }
    }

    /// Whether a watch can catch up now.
    pub(crate) fn has_work(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Takes the watch that is furthest behind through the next batch of the history, together with all
    /// others that need the same batch. Stops when `bytes` or `most` comparisons of a key with a range
    /// are used up. Returns the number of comparisons, or `None` if no watch is behind.
    pub(crate) fn catch_up(
        &mut self,
        history: &History,
        clients: &mut Clients,
        bytes: &mut usize,
        most: usize,
    ) -> Option<usize> {
        let (next, id) = *self.behind.first()?;
        let Some(batch) = history.batch_with(next) else {
            self.behind.pop_first();
            return Some(self.leave_history(id, next, history, clients));
        };
        let events = batch.events(next);
        let mut comparisons = batch.len() * COMPARISONS_PER_ENTRY;
        while let Some(&(next, id)) = self.behind.first()
            && next <= batch.last()
            && *bytes > 0
        {
            self.behind.pop_first();
            comparisons += events.len().max(1);
            let Some(watch) = self.open.get_mut(&id) else { continue };
            let keys = Arc::clone(&watch.keys);
            let events = events.iter().filter(|detailed| keys.contains(detailed.event.key));
            let (client, _) = id;
            let told = watch.send_events(client, events, batch.last(), clients, bytes);
            self.note_behind(id, told);
            // Checked last, so that each call makes progress with at least one watch.
            if comparisons >= most {
                break;
            }
        }
        Some(comparisons)
    }

    /// The entry `next`, which a watch needs, isn't in the history. Either it hasn't been applied yet,
    /// and the watch has caught up, or the history no longer has it, and the watch ends. Returns how
    /// many comparisons that counts as.
    fn leave_history(
        &mut self,
        id: WatchId,
        next: Index,
        history: &History,
        clients: &mut Clients,
    ) -> usize {
        let Some(watch) = self.open.get_mut(&id) else { return 1 };
        if next > history.last() {
            watch.has_caught_up = true;
            return 1;
        }
        let reply = Reply { id: watch.request, body: ReplyBody::Gone { first: history.first() } };
        clients.tell(id.0, |out| reply.encode(out));
        // Ending a watch looks at all open ones.
        let comparisons = self.open.len();
        self.end(&[id].into());
        comparisons
    }

    /// The client has read some replies, so its watches may continue.
    pub(crate) fn resume(&mut self, client: ClientId, clients: &Clients) {
        if self.held_up.is_empty() || !clients.takes_more(client) {
            return;
        }
        let of_client = (client, 0)..=(client, u64::MAX);
        let held_up: Vec<WatchId> = self.held_up.range(of_client).copied().collect();
        for id in held_up {
            self.held_up.remove(&id);
            if let Some(watch) = self.open.get(&id) {
                self.behind.insert((watch.next, id));
            }
        }
    }

    /// Whether all watches should get the current index now. That is after a second, or once entries of
    /// half the history's limit, `most_bytes`, were applied. The latter keeps the index from which a client would
    /// resume within the history.
    pub(crate) fn are_due(&self, now: Time, most_bytes: usize) -> bool {
        !self.is_empty()
            && (self.progress_due_at <= now || self.bytes_since_progress > most_bytes / 2)
    }

    /// When the next progress notification is due; `None` without watches.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.is_empty()).then_some(self.progress_due_at)
    }

    /// Tells the watches that have caught up that they have received all changes up to `last`.
    pub(crate) fn tell_progress(&mut self, now: Time, last: Index, clients: &mut Clients) {
        self.progress_due_at = now + PROGRESS_INTERVAL;
        self.bytes_since_progress = 0;
        for ((client, _), watch) in &mut self.open {
            if watch.has_caught_up && watch.through < last && clients.takes_more(*client) {
                watch.next = last.next();
                watch.through = last;
                let body = ReplyBody::Events { through: last, events: Bytes::new() };
                clients.tell(*client, |out| Reply { id: watch.request, body }.encode(out));
            }
        }
    }

    /// The history restarts, or can't serve all watches at once. Those that have caught up have received
    /// all changes up to `last`, and continue from there.
    pub(crate) fn fall_behind(&mut self, last: Index) {
        for (id, watch) in &mut self.open {
            if watch.has_caught_up {
                watch.has_caught_up = false;
                watch.next = watch.next.max(last.next());
                self.behind.insert((watch.next, *id));
            }
        }
    }

    /// The client has disconnected.
    pub(crate) fn forget(&mut self, client: ClientId) {
        if self.open.range((client, 0)..=(client, u64::MAX)).next().is_some() {
            self.open.retain(|id, _| id.0 != client);
            self.interests.retain(|id| id.0 != client);
            self.behind.retain(|(_, id)| id.0 != client);
            self.held_up.retain(|id| id.0 != client);
        }
    }

    /// All watches, with their requests and keys.
    pub(crate) fn all(&self) -> Vec<(WatchId, u64, Arc<KeyRange>)> {
        let all = self.open.iter();
        all.map(|(id, watch)| (*id, watch.request, Arc::clone(&watch.keys))).collect()
    }

    /// Ends these watches. That takes as long for one as for many.
    pub(crate) fn end(&mut self, ids: &BTreeSet<WatchId>) {
        if !ids.is_empty() {
            self.open.retain(|id, _| !ids.contains(id));
            self.interests.retain(|id| !ids.contains(&id));
            self.held_up.retain(|id| !ids.contains(id));
        }
    }

    /// Ends all watches, and returns their clients and requests.
    pub(crate) fn take_all(&mut self) -> Vec<(ClientId, u64)> {
        let all = std::mem::take(self);
        self.last_number = all.last_number;
        all.open.into_iter().map(|((client, _), watch)| (client, watch.request)).collect()
    }
}

impl Watch {
    /// Sends events, as many as the client accepts and `bytes` allows. `events` has all events for this
    /// watch up to the entry `last`, including those that were sent before.
    fn send_events<'e, 'a: 'e>(
        &mut self,
        client: ClientId,
        events: impl Iterator<Item = &'e DetailedEvent<'a>>,
        last: Index,
        clients: &mut Clients,
        bytes: &mut usize,
    ) -> Delivery {
        let next = self.next;
        let from_next = events.filter(|detailed| detailed.event.index >= next);
        let mut events = from_next.skip(self.sent_of_next).peekable();
        while let Some(DetailedEvent { event, .. }) = events.peek() {
            if event.index > self.next {
                self.move_to(event.index);
            }
            if !clients.takes_more(client) {
                return Delivery::UntilClientIsFull;
            }
            if *bytes == 0 {
                return Delivery::UntilBudgetIsSpent;
            }
            let length = clients.tell(client, |out| self.put_reply(&mut events, last, out));
            *bytes = bytes.saturating_sub(length + WRITING_BYTES);
        }
        let after_all = self.next.max(last.next());
        self.move_to(after_all);
        Delivery::All
    }

    /// Continues with this entry, of which no event was sent yet.
    fn move_to(&mut self, next: Index) {
        self.next = next;
        self.sent_of_next = 0;
    }

    /// Appends one reply with as many of the events as fit into it.
    fn put_reply<'e, 'a: 'e>(
        &mut self,
        events: &mut Peekable<impl Iterator<Item = &'e DetailedEvent<'a>>>,
        last: Index,
        out: &mut BytesMut,
    ) {
        let frame = open_events(self.request, out);
        let mut bytes = 0;
        // The first event is always included, however long it is.
        while let Some(detailed) =
            events.next_if(|detailed| bytes == 0 || bytes + detailed.encoded_bytes() <= REPLY_BYTES)
        {
            bytes += detailed.encoded_bytes();
            match self.is_detailed {
                true => detailed.encode(out),
                false => detailed.event.encode(out),
            }
            if detailed.event.index > self.next {
                self.move_to(detailed.event.index);
            }
            self.sent_of_next += 1;
        }
        // An entry counts as reported only when all its events are sent.
        self.through = events.peek().map_or(last, |unsent| unsent.event.index.previous());
        frame.seal(self.through, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_left_of_a_watch_that_ends_while_its_client_does_not_read() {
        let mut watches = Watches::default();
        let query = WatchQuery { keys: KeyRange::all(), is_detailed: false };
        watches.open((ClientId(1), 1), query, Index(1), Index(0));
        let (id, ..) = watches.all()[0];
        watches.note_behind(id, Delivery::UntilClientIsFull);
        watches.end(&[id].into());
        assert!(watches.is_empty() && watches.held_up.is_empty());
    }
}
