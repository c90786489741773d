//! Delivers the events in a poll response to the watches of a feed.
//!
//! The shared poll serves all synced watches, which advance with the feed's `next_revision`. An
//! *unsynced* watch has its own position, and gets its events from *catch-up polls*.
//! `advance_watch(watch, revision)` records that a watch needs the events from `revision` on. If
//! the feed is already past that revision, the watch becomes unsynced.
//!
//! A response contains all changes to the polled keys up to the revision `through`. If the node no
//! longer has the first of them, the response contains only `compact_revision`, the oldest
//! available revision.

use raft_commands::etcd::PollResponse;

use super::{Serial, Watch, WatchFeed};
use crate::etcd::messages::{Event, EventType};
use crate::etcd::watch::events::{EventIndex, event_revision};
use crate::etcd::watch::outbox::{Cancellation, MessageContent, WatchMessage};

impl WatchFeed {
    /// Delivers the response to the shared poll, which started at the feed's `next_revision`.
    pub(super) fn deliver_shared_poll(&mut self, changes: &PollResponse) {
        // A watch was created while the poll was in flight, and needs keys or previous values that
        // the poll didn't request. The response is discarded, and a wider poll requests the same
        // revisions.
        if self.coverage.has_grown() {
            return;
        }
        let from = self.next_revision;
        let is_compacted = changes.compact_revision != 0;
        if is_compacted {
            self.next_revision = from.max(changes.compact_revision);
            // The history may be missing for only some of the polled keys. So no watch is canceled
            // here: each stays at `from`, becomes unsynced, and learns from its catch-up poll
            // whether it is compacted.
            for watch_serial in self.all_watches() {
                if self.is_synced(watch_serial) {
                    self.advance_watch(watch_serial, from);
                }
            }
            return;
        }
        let has_new_revisions = changes.through >= from;
        if !has_new_revisions {
            return;
        }
        // This advances all synced watches, including those without events.
        self.next_revision = changes.through + 1;
        self.notifier.mark_advanced();
        let events = EventIndex::new(&changes.events);
        for watch_serial in self.tree.matching_watches(events.keys()) {
            if self.has_capacity_for(watch_serial) {
                self.deliver_events(watch_serial, &events);
            } else {
                // The watch becomes unsynced, and polls for these events again once its client has
                // read.
                self.advance_watch(watch_serial, from);
            }
        }
    }

    /// Delivers the response to a catch-up poll, which started at the oldest position of these
    /// watches.
    pub(super) fn deliver_catch_up_poll(&mut self, watches: &[Serial], changes: &PollResponse) {
        let events = EventIndex::new(&changes.events);
        for &watch_serial in watches {
            // The watch may have ended while the poll was in flight.
            let Some(watch) = self.watches.get(&watch_serial) else { continue };
            let is_compacted = changes.compact_revision != 0;
            // If permissions have changed since the watch's access check, the node may have omitted
            // some of its events. The watch then stays unsynced, and its next job is a new check.
            let is_check_current = watch.is_checked_since(self.permissions_revision);
            if is_compacted {
                // A watch whose position is still in the history stays unsynced, and gets another
                // poll.
                if watch.next_revision < changes.compact_revision {
                    self.end_watch(watch_serial, Cancellation::compacted(changes.compact_revision));
                }
            } else if is_check_current && self.has_capacity_for(watch_serial) {
                self.deliver_events(watch_serial, &events);
                self.advance_watch(watch_serial, changes.through + 1);
            }
        }
    }

    /// Whether the outbox of a watch's stream can accept another message.
    pub(super) fn has_capacity_for(&self, watch_serial: Serial) -> bool {
        let Some(watch) = self.watches.get(&watch_serial) else { return false };
        let Some(stream) = self.streams.get(&watch.stream) else { return false };
        !stream.outbox.is_full()
    }

    /// Sends a watch its matching events in one message.
    fn deliver_events(&mut self, watch_serial: Serial, events: &EventIndex) {
        let Some(watch) = self.watches.get(&watch_serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };
        let events = events.select(&watch.keys, |event| watch.accepts_event(event));
        let Some(last_event) = events.last() else { return };
        let revision = event_revision(&last_event.event);
        let content =
            MessageContent::Events { events, prev_kv: watch.prev_kv, fragment: watch.fragment };
        stream.outbox.push(WatchMessage { watch_id: watch.id, revision, content });
        self.notifier.record_message(watch_serial, revision);
    }
}

impl Watch {
    fn accepts_event(&self, event: &Event) -> bool {
        let passes_filters = match event.r#type() {
            EventType::Put => self.wants_puts,
            EventType::Delete => self.wants_deletions,
        };
        // Watches share polls, so a poll may begin before the position of this watch.
        passes_filters && event_revision(event) >= self.next_revision
    }
}
