//! Aggregates space usage by key prefix, in memory that is independent of the number of keys.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::AddAssign;

/// A number of keys, and the total size of those keys and their values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct SpaceUsage {
    pub bytes: u64,
    pub key_count: u64,
}

impl AddAssign for SpaceUsage {
    fn add_assign(&mut self, other: SpaceUsage) {
        self.bytes += other.bytes;
        self.key_count += other.key_count;
    }
}

/// The prefixes that use the most space.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsageReport {
    /// Sorted by descending size.
    pub prefixes: Vec<(Vec<u8>, SpaceUsage)>,
    /// The number of prefixes beyond the limit.
    pub omitted_prefix_count: u64,
    pub(crate) omitted_usage: SpaceUsage,
}

impl UsageReport {
    /// Returns the usage of all keys, including those of omitted prefixes.
    pub fn total(&self) -> SpaceUsage {
        let mut total = self.omitted_usage;
        self.prefixes.iter().for_each(|(_, usage)| total += *usage);
        total
    }
}

/// Aggregates keys that arrive in ascending order. Each key counts toward its longest prefix that
/// ends with a delimiter and has at most `depth` components after the common prefix.
pub struct UsageAggregator<'a> {
    /// The length of the prefix that all keys share.
    common_prefix_len: usize,
    depth: u32,
    delimiters: &'a [u8],
    max_prefixes: usize,
    /// The prefixes of the latest key, shortest first. Only these can still gain keys.
    open_prefixes: Vec<(Vec<u8>, SpaceUsage)>,
    /// The largest closed prefixes, as a min-heap.
    top_prefixes: BinaryHeap<Reverse<(SpaceUsage, Vec<u8>)>>,
    omitted_prefix_count: u64,
    omitted_usage: SpaceUsage,
}

impl UsageAggregator<'_> {
    pub fn new(
        common_prefix_len: usize,
        depth: u32,
        delimiters: &[u8],
        max_prefixes: u32,
    ) -> UsageAggregator<'_> {
        UsageAggregator {
            common_prefix_len,
            depth,
            delimiters,
            max_prefixes: max_prefixes as usize,
            open_prefixes: Vec::new(),
            top_prefixes: BinaryHeap::new(),
            omitted_prefix_count: 0,
            omitted_usage: SpaceUsage::default(),
        }
    }

    /// Adds a key and the size of its value. The key must be greater than the previous one.
    pub fn add(&mut self, key: &[u8], value_bytes: u64) {
        while let Some((prefix, usage)) =
            self.open_prefixes.pop_if(|(prefix, _)| !key.starts_with(prefix))
        {
            self.close_prefix(prefix, usage);
        }
        let prefix = &key[..self.common_prefix_len
            + components_len(&key[self.common_prefix_len..], self.depth, self.delimiters)];
        if self.open_prefixes.last().is_none_or(|(open, _)| open != prefix) {
            self.open_prefixes.push((prefix.to_vec(), SpaceUsage::default()));
        }
        if let Some((_, usage)) = self.open_prefixes.last_mut() {
            *usage += SpaceUsage { bytes: key.len() as u64 + value_bytes, key_count: 1 };
        }
    }

    fn close_prefix(&mut self, prefix: Vec<u8>, usage: SpaceUsage) {
        self.top_prefixes.push(Reverse((usage, prefix)));
        if self.top_prefixes.len() > self.max_prefixes
            && let Some(Reverse((usage, _))) = self.top_prefixes.pop()
        {
            self.omitted_prefix_count += 1;
            self.omitted_usage += usage;
        }
    }

    pub fn finish(mut self) -> UsageReport {
        for (prefix, usage) in std::mem::take(&mut self.open_prefixes) {
            self.close_prefix(prefix, usage);
        }
        let sorted = self.top_prefixes.into_sorted_vec().into_iter();
        let prefixes = sorted.map(|Reverse((usage, prefix))| (prefix, usage)).collect();
        UsageReport {
            prefixes,
            omitted_prefix_count: self.omitted_prefix_count,
            omitted_usage: self.omitted_usage,
        }
    }
}

/// Returns the length of the first `depth` delimiter-terminated components of `suffix`. Leading
/// delimiters belong to the component, as in `/registry/pods`.
pub(crate) fn components_len(suffix: &[u8], depth: u32, delimiters: &[u8]) -> usize {
    let is_delimiter = |byte: &u8| delimiters.contains(byte);
    let mut end = 0;
    for _ in 0..depth {
        let Some(start) = suffix[end..].iter().position(|byte| !is_delimiter(byte)) else {
            break;
        };
        let Some(len) = suffix[end + start..].iter().position(is_delimiter) else { break };
        end += start + len + 1;
    }
    end
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn aggregate(keys: &[&str], common_prefix_len: usize, depth: u32, limit: u32) -> UsageReport {
        let mut aggregator = UsageAggregator::new(common_prefix_len, depth, b"/:", limit);
        keys.iter().for_each(|key| aggregator.add(key.as_bytes(), 100));
        aggregator.finish()
    }

    fn key_counts(report: &UsageReport) -> Vec<(&str, u64)> {
        let prefixes = report.prefixes.iter();
        prefixes.map(|(prefix, usage)| (str::from_utf8(prefix).unwrap(), usage.key_count)).collect()
    }

    #[test]
    fn keys_are_grouped_by_leading_components() {
        let keys = ["/app/a/1", "/app/a/2", "/app/b", "a", "user", "user:1", "user:2:x", "v"];
        assert_eq!(key_counts(&aggregate(&keys, 0, 1, 9)), [("/app/", 3), ("", 3), ("user:", 2)]);
        let deep = aggregate(&keys, 0, 2, 9);
        let expected = [("", 3), ("/app/a/", 2), ("user:2:", 1), ("user:", 1), ("/app/", 1)];
        assert_eq!(key_counts(&deep), expected);
        assert_eq!(key_counts(&aggregate(&keys[..3], 5, 1, 9)), [("/app/a/", 2), ("/app/", 1)]);
    }

    #[test]
    fn random_keys_match_reference_model() {
        let mut rng = SmallRng::seed_from_u64(7);
        for _ in 0..500 {
            let key_count = rng.random_range(0..60);
            let random_key = |rng: &mut SmallRng| -> String {
                let length = rng.random_range(1..8);
                (0..length).map(|_| ['/', ':', 'a', 'b'][rng.random_range(0..4)]).collect()
            };
            let keys: BTreeSet<String> = (0..key_count).map(|_| random_key(&mut rng)).collect();
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            let depth = rng.random_range(1..4);
            let limit = rng.random_range(1..9);
            let report = aggregate(&keys, 0, depth, limit);

            let mut usages: BTreeMap<&str, SpaceUsage> = BTreeMap::new();
            for key in &keys {
                let prefix = &key[..components_len(key.as_bytes(), depth, b"/:")];
                *usages.entry(prefix).or_default() +=
                    SpaceUsage { bytes: key.len() as u64 + 100, key_count: 1 };
            }
            let mut usages: Vec<(SpaceUsage, &str)> =
                usages.into_iter().map(|(prefix, usage)| (usage, prefix)).collect();
            usages.sort_by(|a, b| b.cmp(a));
            let reported_len = usages.len().min(limit as usize);
            let expected: Vec<(&str, u64)> = usages[..reported_len]
                .iter()
                .map(|(usage, prefix)| (*prefix, usage.key_count))
                .collect();
            assert_eq!(key_counts(&report), expected, "{keys:?}");
            assert_eq!(report.omitted_prefix_count, (usages.len() - reported_len) as u64);
            assert_eq!(report.total().key_count, keys.len() as u64);
        }
    }
}
