//! Totals and limits for the Redis subscriptions of all links.
//!
//! The *weight* of a topic (such as a channel or pattern) is an estimate of its memory usage in
//! bytes. A topic counts once for each link that subscribes to it.

use raft_commands::redis::Subscriptions;
use raft_commands::redis::link::{Topic, TopicKind};

const MAX_TOTAL_WEIGHT: usize = 64 << 20;

/// Patterns have a tighter limit, because each `PUBLISH` is matched against all of them and must
/// not exhaust its step budget.
pub(super) const MAX_PATTERN_WEIGHT: usize = 2 << 20;

/// The extra weight of each byte after a pattern's first `*`. Such a byte may be compared with
/// every byte of a channel name.
const TAIL_BYTE_WEIGHT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct SubscriptionTotals {
    /// The number of subscribers per topic.
    pub(super) counts: Subscriptions,
    pub(super) total_weight: usize,
    pattern_weight: usize,
}

impl SubscriptionTotals {
    /// Whether a link may add this topic.
    pub(super) fn has_capacity_for(&self, topic: &Topic) -> bool {
        let is_pattern = topic.kind == TopicKind::Pattern;
        self.total_weight < MAX_TOTAL_WEIGHT
            && (!is_pattern || self.pattern_weight < MAX_PATTERN_WEIGHT)
    }

    /// Records that a link's number of subscribers to `topic` has changed from `old_count` to
    /// `new_count`.
    pub(super) fn update_count(&mut self, topic: &Topic, old_count: u32, new_count: u32) {
        self.counts.update(topic, old_count, new_count);
        if old_count == 0 && new_count > 0 {
            self.total_weight += topic.weight();
            self.pattern_weight += pattern_weight(topic);
        } else if old_count > 0 && new_count == 0 {
            self.total_weight -= topic.weight();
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
