//! The Redis subscriptions of one link. A *topic* is a channel, a shard channel, a pattern, or a
//! set of keys tracked for client-side caching.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_commands::redis::find_prefixes;
use raft_commands::redis::link::{Topic, TopicKind};

/// A count for each name. Names whose count is 0 are absent.
type NameCounts = BTreeMap<Bytes, u32>;

#[derive(Debug, Default)]
pub(super) struct SubscribedTopics {
    /// The number of subscribers for each name, by kind.
    subscriber_counts: [NameCounts; TopicKind::ALL.len()],
    /// The number of patterns with each literal prefix (the text before the first wildcard). The
    /// link receives all channels that start with such a prefix, so pattern matching happens in the
    /// gate, never on the event loop.
    pattern_prefixes: NameCounts,
}

impl SubscribedTopics {
    pub(super) fn is_empty(&self) -> bool {
        self.subscriber_counts.iter().all(BTreeMap::is_empty)
    }

    pub(super) fn subscriber_count(&self, topic: &Topic) -> u32 {
        self.subscriber_counts[topic.kind as usize].get(&topic.name).copied().unwrap_or(0)
    }

    /// Returns the first topic that has subscribers, if any.
    pub(super) fn first_topic(&self) -> Option<Topic> {
        TopicKind::ALL.into_iter().find_map(|kind| {
            let (name, _) = self.subscriber_counts[kind as usize].first_key_value()?;
            Some(Topic { kind, name: name.clone() })
        })
    }

    /// Sets the number of subscribers to a topic, and returns the previous number.
    pub(super) fn set_subscriber_count(&mut self, topic: &Topic, count: u32) -> u32 {
        let old_count = replace_count(
            &mut self.subscriber_counts[topic.kind as usize],
            topic.name.clone(),
            count,
        );
        if let Some(prefix) = topic.pattern_prefix() {
            // The pattern counts once for its prefix, however many subscribers it has.
            let old_pattern_count = self.pattern_prefixes.get(prefix).copied().unwrap_or(0);
            let pattern_count = old_pattern_count + u32::from(count > 0) - u32::from(old_count > 0);
            replace_count(
                &mut self.pattern_prefixes,
                Bytes::copy_from_slice(prefix),
                pattern_count,
            );
        }
        old_count
    }

    /// Whether the link receives the messages on `channel`, which is named as in a log entry. Adds
    /// the number of lookups to `steps`.
    pub(super) fn matches_channel(&self, channel: &[u8], steps: &mut usize) -> bool {
        let (kind, name) = Topic::parse_logged_channel(channel);
        if self.subscriber_counts[kind as usize].contains_key(name) {
            return true;
        }
        // Patterns don't apply to shard channels.
        kind != TopicKind::Shard
            && find_prefixes(name, &self.pattern_prefixes, steps).next().is_some()
    }

    /// Whether the link may receive messages on any channel that starts with `prefix`.
    pub(super) fn may_match_prefix(&self, prefix: &'static [u8]) -> bool {
        let has_name_with_prefix = |names: &NameCounts| {
            let first = names.range(Bytes::from_static(prefix)..).next();
            first.is_some_and(|(name, _)| name.starts_with(prefix))
        };
        let channels = &self.subscriber_counts[TopicKind::Channel as usize];
        has_name_with_prefix(channels)
            || has_name_with_prefix(&self.pattern_prefixes)
            || self.matches_channel(prefix, &mut 0)
    }

    /// Whether the link tracks changes to any keys.
    pub(super) fn has_key_tracking(&self) -> bool {
        TopicKind::TRACKING
            .into_iter()
            .any(|kind| !self.subscriber_counts[kind as usize].is_empty())
    }

    /// Whether the link tracks changes to keys with this name. Adds the number of lookups to
    /// `steps`.
    pub(super) fn tracks_key(&self, name: &[u8], steps: &mut usize) -> bool {
        let prefixes = &self.subscriber_counts[TopicKind::KeyPrefix as usize];
        let tracks_all = !self.subscriber_counts[TopicKind::ReadKeys as usize].is_empty();
        tracks_all || find_prefixes(name, prefixes, steps).next().is_some()
    }
}

/// Sets the count for `name`, and returns the previous count.
fn replace_count(counts: &mut NameCounts, name: Bytes, count: u32) -> u32 {
    let old_count = if count == 0 { counts.remove(&name) } else { counts.insert(name, count) };
    old_count.unwrap_or(0)
}
