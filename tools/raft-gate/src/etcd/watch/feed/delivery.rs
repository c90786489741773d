//! Hands the changes that a poll has brought to the watches.

use raft_node::etcd::Changes;

use super::{Feed, Serial, Watch};
use crate::etcd::messages::{Event, EventType};
use crate::etcd::watch::events::{PolledEvents, revision_of};
use crate::etcd::watch::outbox::{Cancellation, Content, Message};

impl Feed {
    /// Takes the answer to the poll that follows the leader, for the watches that are in step.
    pub(super) fn follow(&mut self, changes: &Changes) {
        // A watch has joined whose keys this poll hasn't asked for. The next poll repeats it with them.
        if self.coverage.has_grown() {
            return;
        }
        let from = self.next;
        if changes.compact_revision != 0 {
            self.next = from.max(changes.compact_revision);
            // The keys of some watches may have a longer history. Their own polls will tell.
            for watch in self.all_watches() {
                if self.is_in_step(watch) {
                    self.advance(watch, from);
                }
            }
            return;
        }
        if changes.through < from {
            return;
        }
        // This moves all watches that are in step, also those without events.
        self.next = changes.through + 1;
        self.notifier.note_movement();
        let events = PolledEvents::new(&changes.events);
        for watch in self.tree.watches_of(events.keys()) {
            if self.has_room_for(watch) {
                self.deliver(watch, &events);
            } else {
                // It falls behind, and polls for these events again when its client has read.
                self.advance(watch, from);
            }
        }
    }

    /// Takes the answer to a poll for watches that are behind. It began at the oldest of them.
    pub(super) fn catch_up(&mut self, watches: &[Serial], changes: &Changes) {
        let events = PolledEvents::new(&changes.events);
        for &serial in watches {
            let Some(watch) = self.watches.get(&serial) else { continue };
            if changes.compact_revision != 0 {
                // Later watches stay behind, and get another poll.
                if watch.next < changes.compact_revision {
                    self.end_watch(serial, Cancellation::compacted(changes.compact_revision));
                }
            } else if watch.checked >= self.rights_since && self.has_room_for(serial) {
                self.deliver(serial, &events);
                self.advance(serial, changes.through + 1);
            }
        }
    }

    /// Whether the outbox of a watch's stream takes another message.
    pub(super) fn has_room_for(&self, watch: Serial) -> bool {
        let stream = self.watches.get(&watch).and_then(|watch| self.streams.get(&watch.stream));
        stream.is_some_and(|stream| !stream.outbox.is_full())
    }

    /// Sends a watch those events that it wants, in one message.
    fn deliver(&mut self, serial: Serial, events: &PolledEvents) {
        let Some(watch) = self.watches.get(&serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };
        let events = events.select(&watch.keys, |event| watch.wants(event));
        let Some(last) = events.last() else { return };
        let revision = revision_of(&last.event);
        let content = Content::Events { events, prev_kv: watch.prev_kv, fragment: watch.fragment };
        stream.outbox.push(Message { id: watch.id, revision, content });
        self.notifier.note_message(serial, revision);
    }
}

impl Watch {
    fn wants(&self, event: &Event) -> bool {
        let passes_filters = match event.r#type() {
            EventType::Put => self.wants_puts,
            EventType::Delete => self.wants_deletions,
        };
        // Watches share polls, so a poll may begin before this one's position.
        passes_filters && revision_of(event) >= self.next
    }
}
