//! What one link subscribes to.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::redis::link::{Topic, TopicKind};

#[derive(Debug, Default)]
pub(super) struct Topics {
    /// The number of subscribers for each name, by kind.
    counts: [BTreeMap<Bytes, u32>; TopicKind::ALL.len()],
    /// The literal prefixes of the patterns, and how many have each. The link gets all channels that begin
    /// with one, so the event loop never matches a pattern: the gate does.
    prefixes: BTreeMap<Bytes, u32>,
}

impl Topics {
    pub(super) fn is_empty(&self) -> bool {
        self.counts.iter().all(BTreeMap::is_empty)
    }

    pub(super) fn count(&self, topic: &Topic) -> u32 {
        self.counts[topic.kind as usize].get(&topic.name).copied().unwrap_or(0)
    }

    pub(super) fn any(&self) -> Option<Topic> {
        TopicKind::ALL.into_iter().find_map(|kind| {
            Some(Topic { kind, name: self.counts[kind as usize].first_key_value()?.0.clone() })
        })
    }

    /// Sets the number of subscribers, and returns the previous one.
    pub(super) fn set(&mut self, topic: &Topic, count: u32) -> u32 {
        let before = put(&mut self.counts[topic.kind as usize], topic.name.clone(), count);
        if let Some(prefix) = topic.prefix() {
            let patterns = self.prefixes.get(prefix).unwrap_or(&0) + count.min(1) - before.min(1);
            put(&mut self.prefixes, Bytes::copy_from_slice(prefix), patterns);
        }
        before
    }

    /// Whether the link gets the messages of a channel, as an entry names it. Adds its work to `steps`.
    pub(super) fn want(&self, channel: &[u8], steps: &mut usize) -> bool {
        let (kind, mut name) = Topic::of_entry(channel);
        let is_named = self.counts[kind as usize].contains_key(name);
        if is_named || kind == TopicKind::Shard {
            return is_named;
        }
        // A prefix of the name is also a prefix of everything that sorts between the two.
        while let Some((nearest, _)) =
            self.prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(name))).next_back()
        {
            *steps += 1;
            let common = nearest.iter().zip(name).take_while(|(one, other)| one == other).count();
            if common == nearest.len() {
                return true;
            }
            name = &name[..common];
        }
        false
    }
}

fn put(counts: &mut BTreeMap<Bytes, u32>, name: Bytes, count: u32) -> u32 {
    if count == 0 { counts.remove(&name) } else { counts.insert(name, count) }.unwrap_or(0)
}
