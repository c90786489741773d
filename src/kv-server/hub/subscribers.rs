//! The subscriptions of all links together, and their limits.
//!
//! The *weight* of a topic is an estimate of its memory in bytes. It counts once for each link that
//! has the topic.

use raft_commands::redis::Subscriptions;
use raft_commands::redis::link::{Topic, TopicKind};

const MAX_WEIGHT: usize = 64 << 20;

/// Each `PUBLISH` is matched against all patterns. This lower limit keeps it from running out of steps.
pub(super) const MAX_PATTERN_WEIGHT: usize = 2 << 20;

/// A byte after a pattern's first star may be compared with each byte of a channel, so it adds this
/// much.
const TAIL_BYTE_WEIGHT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    /// The number of clients for each topic.
    pub(super) counts: Subscriptions,
    pub(super) weight: usize,
    pattern_weight: usize,
}

impl Subscribers {
    /// Whether a link may add this topic.
    pub(super) fn has_room_for(&self, topic: &Topic) -> bool {
        let is_pattern = topic.kind == TopicKind::Pattern;
        self.weight < MAX_WEIGHT && (!is_pattern || self.pattern_weight < MAX_PATTERN_WEIGHT)
    }

    /// Records that a link had `before` subscribers of the topic, and has `after` now.
    pub(super) fn change(&mut self, topic: &Topic, before: u32, after: u32) {
        self.counts.change(topic, before, after);
        if before == 0 && after > 0 {
            self.weight += topic.weight();
            self.pattern_weight += pattern_weight(topic);
        } else if before > 0 && after == 0 {
            self.weight -= topic.weight();
            self.pattern_weight -= pattern_weight(topic);
        }
    }
}

fn pattern_weight(topic: &Topic) -> usize {
    match topic.kind {
        TopicKind::Pattern => topic.weight() + TAIL_BYTE_WEIGHT * topic.tail_bytes(),
        _ => 0,
    }
}
