//! Progress notifications, for the watches that were created with `progress_notify`.
//!
//! After a broken stream, a client resumes each watch from its last message. etcd keeps its history on
//! disk, and can afford to notify a quiet watch every ten minutes. A node's history ends at a restart or
//! after some megabytes, so an old position is soon "compacted", and Kubernetes then rebuilds a cache. So
//! a watch is notified soon after its position has moved, and once more when its stream ends.
//!
//! A watch *moves* when the feed learns that it has all its events up to a later revision, even if there
//! were none. The feed has no timer: after each successful poll it asks whether a *round* is due, which
//! visits all these watches.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::Time;

use super::{Feed, Serial};
use crate::etcd::watch::outbox::{Content, Message};

/// The pause between two rounds grows by this much for each watch, so a feed sends at most 250
/// notifications a second until the pause reaches [`MAX_PAUSE`].
const PAUSE_PER_WATCH: Duration = Duration::from_millis(4);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// A watch without a message for so long is notified even if it hasn't moved.
const HEARTBEAT: Duration = Duration::from_secs(60);

/// The pause between two rounds while no watch moves. These rounds only send heartbeats.
const IDLE_PAUSE: Duration = Duration::from_secs(5);

/// Decides when notifications are due.
#[derive(Default)]
pub(super) struct Notifier {
    /// The last message of each watch that wants notifications.
    last_messages: BTreeMap<Serial, LastMessage>,
    /// When the last round began.
    last_round: Time,
    /// Whether any watch may have moved since the last round.
    has_moved: bool,
}

#[derive(Clone, Copy)]
struct LastMessage {
    /// The client resumes after this revision.
    revision: u64,
    /// When the message was sent, roughly. Only a round knows the time, so this is `None` until the next
    /// round fills it in.
    sent: Option<Time>,
}

impl Notifier {
    /// Adds a watch that begins after this revision.
    pub(super) fn add(&mut self, watch: Serial, revision: u64) {
        self.last_messages.insert(watch, LastMessage { revision, sent: None });
    }

    pub(super) fn remove(&mut self, watch: Serial) {
        self.last_messages.remove(&watch);
    }

    /// Notes that a watch was sent a message with this revision.
    pub(super) fn note_message(&mut self, watch: Serial, revision: u64) {
        if let Some(last) = self.last_messages.get_mut(&watch) {
            *last = LastMessage { revision, sent: None };
        }
    }

    pub(super) fn note_movement(&mut self) {
        self.has_moved = true;
    }

    fn is_round_due(&self, now: Time) -> bool {
        let watch_count = u32::try_from(self.last_messages.len()).unwrap_or(u32::MAX);
        let shortest_pause = if self.has_moved { MIN_PAUSE } else { IDLE_PAUSE };
        let pause = (PAUSE_PER_WATCH * watch_count).clamp(shortest_pause, MAX_PAUSE);
        now.since(self.last_round) >= pause
    }

    /// Begins a round. Returns each watch with the lowest revision that is worth a notification.
    fn begin_round(&mut self, now: Time) -> Vec<(Serial, u64)> {
        self.last_round = now;
        self.has_moved = false;
        let mut watches = Vec::with_capacity(self.last_messages.len());
        for (&watch, last) in &mut self.last_messages {
            let sent = *last.sent.get_or_insert(now);
            let needs_heartbeat = now.since(sent) >= HEARTBEAT;
            // Except for heartbeats, a notification must have a later revision than the last message.
            // Older Go clients resume *at* the revision of a notification. If that were the revision of
            // their last event, they would get this event twice.
            let lowest = if needs_heartbeat { last.revision } else { last.revision + 1 };
            watches.push((watch, lowest));
        }
        watches
    }
}

impl Feed {
    /// Notifies the watches that have moved or have long been quiet, unless the last round was too recent.
    pub(super) fn notify_if_due(&mut self, now: Time) {
        if !self.notifier.is_round_due(now) {
            return;
        }
        for (watch, lowest) in self.notifier.begin_round(now) {
            if self.has_room_for(watch) {
                self.notify(watch, lowest);
            }
        }
    }

    /// Notifies the watches of a stream that have moved. That is at most one message for each, so even a
    /// full outbox takes them.
    pub(super) fn notify_at_end(&mut self, stream_serial: Serial) {
        let Some(stream) = self.streams.get(&stream_serial) else { return };
        let positions = stream.in_step.iter().chain(&stream.behind);
        let watches: Vec<Serial> = positions.map(|(_, watch)| *watch).collect();
        for watch in watches {
            if let Some(&last) = self.notifier.last_messages.get(&watch) {
                self.notify(watch, last.revision + 1);
            }
        }
    }

    /// Tells a watch up to which revision it has all events, if that is at least `lowest`.
    fn notify(&mut self, watch_serial: Serial, lowest: u64) {
        let is_in_step = self.is_in_step(watch_serial);
        let Some(watch) = self.watches.get(&watch_serial) else { return };
        let Some(stream) = self.streams.get_mut(&watch.stream) else { return };
        // A watch that is in step with the feed has got as far as the feed. Any other has its own position.
        // That may lie in the future, so the feed's position caps it: a notification must name a revision
        // that exists.
        let next_revision = if is_in_step {
            self.next_revision
        } else {
            watch.next_revision.min(self.next_revision)
        };
        let revision = next_revision - 1;
        if revision >= lowest {
            stream.outbox.push(Message { id: watch.id, revision, content: Content::Progress });
            self.notifier.note_message(watch_serial, revision);
        }
    }
}
