//! The subscriptions of all links together, and their limits.
//!
//! The *weight* of a topic is an estimate of its memory in bytes. It counts once for each link that
//! has the topic.

use raft_commands::redis::Subscriptions;
use raft_commands::redis::link::{Topic, TopicKind};

const MAX_TOTAL_WEIGHT: usize = 64 << 20;

/// Each `PUBLISH` is matched against all patterns. This lower limit keeps it from running out of steps.
pub(super) const MAX_PATTERN_WEIGHT: usize = 2 << 20;

/// A byte after a pattern's first star may be compared with each byte of a channel, so it adds this
/// much.
const TAIL_BYTE_WEIGHT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct SubscriptionTotals {
    /// The number of clients for each topic.
    pub(super) counts: Subscriptions,
    pub(super) weight: usize,
    pattern_weight: usize,
}

impl SubscriptionTotals {
    /// Whether a link may add this topic.
    pub(super) fn has_capacity_for(&self, topic: &Topic) -> bool {
        let is_pattern = topic.kind == TopicKind::Pattern;
        self.weight < MAX_TOTAL_WEIGHT && (!is_pattern || self.pattern_weight < MAX_PATTERN_WEIGHT)
    }

    /// Records that a link had `old_count` subscribers of the topic, and has `new_count` now.
    pub(super) fn update_count(&mut self, topic: &Topic, old_count: u32, new_count: u32) {
        self.counts.update(topic, old_count, new_count);
        if old_count == 0 && new_count > 0 {
            self.weight += topic.weight();
            self.pattern_weight += pattern_weight(topic);
        } else if old_count > 0 && new_count == 0 {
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
