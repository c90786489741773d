//! Progress notifications, for the etcd watches that were created with `progress_notify`. A feed
//! identifies each watch by a `Serial`.
//!
//! After a broken stream, a client resumes each watch from its last message. etcd keeps its history
//! on disk, and can afford to notify an idle watch every ten minutes. A node's history is lost at a
//! restart and limited to some megabytes, so an old position is soon "compacted", and Kubernetes
//! then rebuilds a cache. So a watch is notified soon after its position has advanced, and once
//! more when its stream ends.
//!
//! A watch *advances* when the feed learns that the watch has all its events up to a later
//! revision, even if there were none. The feed has no timer: after each successful poll it checks
//! whether a *round* is due, which visits all these watches.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::Time;

use super::{Serial, WatchFeed};
use crate::etcd::watch::outbox::{MessageContent, WatchMessage};

/// The interval between rounds grows by this much per watch, so a feed sends at most 250
/// notifications per second until the interval reaches [`MAX_ROUND_INTERVAL`].
const INTERVAL_PER_WATCH: Duration = Duration::from_millis(4);
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(100);
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(60);

/// A watch that has had no message for this long is notified even if it hasn't advanced.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between rounds while no watch advances. These rounds only send heartbeats.
const IDLE_ROUND_INTERVAL: Duration = Duration::from_secs(5);

/// Decides when notifications are due.
#[derive(Default)]
pub(super) struct ProgressNotifier {
    /// The last message of each watch that wants notifications.
    last_messages: BTreeMap<Serial, LastMessage>,
    last_round_at: Time,
    /// Whether any watch may have advanced since the last round.
    has_advanced: bool,
}

#[derive(Clone, Copy)]
struct LastMessage {
    /// The client resumes after this revision.
    revision: u64,
    /// When the message was sent, roughly. Only a round knows the time, so this is `None` until the next
    /// round fills it in.
    sent_at: Option<Time>,
}

impl ProgressNotifier {
    /// Adds a watch that starts after this revision.
    pub(super) fn add(&mut self, watch: Serial, revision: u64) {
        self.last_messages.insert(watch, LastMessage { revision, sent_at: None });
    }

    pub(super) fn remove(&mut self, watch: Serial) {
        self.last_messages.remove(&watch);
    }

    /// Records that a watch was sent a message with this revision.
    pub(super) fn record_message(&mut self, watch: Serial, revision: u64) {
        if let Some(last_message) = self.last_messages.get_mut(&watch) {
            *last_message = LastMessage { revision, sent_at: None };
        }
    }

    pub(super) fn mark_advanced(&mut self) {
        self.has_advanced = true;
    }

    fn is_round_due(&self, now: Time) -> bool {
        let watch_count = u32::try_from(self.last_messages.len()).unwrap_or(u32::MAX);
        let min_interval = if self.has_advanced { MIN_ROUND_INTERVAL } else { IDLE_ROUND_INTERVAL };
        let interval = (INTERVAL_PER_WATCH * watch_count).clamp(min_interval, MAX_ROUND_INTERVAL);
        now.since(self.last_round_at) >= interval
    }

    /// Starts a round. Returns each watch with the minimum revision that justifies a notification.
    fn start_round(&mut self, now: Time) -> Vec<(Serial, u64)> {
        self.last_round_at = now;
        self.has_advanced = false;
        let mut watches = Vec::with_capacity(self.last_messages.len());
        for (&watch, last_message) in &mut self.last_messages {
            let sent_at = *last_message.sent_at.get_or_insert(now);
            let needs_heartbeat = now.since(sent_at) >= HEARTBEAT_INTERVAL;
            // Except for heartbeats, a notification must have a later revision than the last message.
            // Older Go clients resume *at* the revision of a notification. If that were the revision of
            // their last event, they would get this event twice.
            let min_revision =
                if needs_heartbeat { last_message.revision } else { last_message.revision + 1 };
            watches.push((watch, min_revision));
        }
        watches
    }
}

impl WatchFeed {
    /// Notifies the watches that have advanced or need a heartbeat, unless the last round was too
    /// recent.
    pub(super) fn notify_if_due(&mut self, now: Time) {
        if !self.notifier.is_round_due(now) {
            return;
        }
        for (watch, min_revision) in self.notifier.start_round(now) {
            if self.has_capacity_for(watch) {
                self.send_progress(watch, min_revision);
            }
        }
    }

    /// Notifies the watches of an ending stream that have advanced. This adds at most one message
    /// per watch, so it is done even if the outbox is full.
    pub(super) fn send_final_progress(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get(&stream_serial) else { return };
        let positions = stream.synced.iter().chain(&stream.unsynced);
        let watches: Vec<Serial> = positions.map(|(_, watch)| *watch).collect();
        for watch in watches {
            if let Some(&last_message) = self.notifier.last_messages.get(&watch) {
                self.send_progress(watch, last_message.revision + 1);
            }
        }
    }

    /// Sends a watch the revision up to which it has all events, if that is at least
    /// `min_revision`.
    fn send_progress(&mut self, watch_serial: Serial, min_revision: u64) {
        let is_synced = self.is_synced(watch_serial);
        let Some(watch) = self.watches.get(&watch_serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };
        // A synced watch is at the feed's position. An unsynced watch has its own position, which
        // may lie in the future, so the feed's position caps it: a notification must carry a
        // revision that exists.
        let next_revision = if is_synced {
            self.next_revision
        } else {
            watch.next_revision.min(self.next_revision)
        };
        let revision = next_revision - 1;
        if revision >= min_revision {
            stream.outbox.push(WatchMessage {
                watch_id: watch.id,
                revision,
                content: MessageContent::Progress,
            });
            self.notifier.record_message(watch_serial, revision);
        }
    }
}
