//! Aggregates sizes by name, in bounded memory.

use std::cmp::Reverse;
use std::collections::HashMap;

/// Beyond this many names, the half with the fewest bytes is evicted. Heavy hitters still stand
/// out.
const MAX_NAMES: usize = 1 << 14;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct SizeStats {
    pub(super) count: u64,
    pub(super) bytes: u64,
    pub(super) largest_bytes: u64,
}

#[derive(Default)]
pub(super) struct SizeTally {
    buckets: Vec<(Vec<u8>, SizeStats)>,
    /// The position of each name in `buckets`.
    positions: HashMap<Vec<u8>, usize>,
    /// The position of the most recent name. The next name is often the same, which saves a hash
    /// lookup.
    last_position: usize,
    /// Whether names were evicted, so that per-name totals may be too low.
    pub(super) is_approximate: bool,
    pub(super) total: SizeStats,
}

impl SizeStats {
    fn record(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
    }
}

impl SizeTally {
    pub(super) fn record(&mut self, name: &[u8], bytes: usize) {
        if self.buckets.get(self.last_position).is_none_or(|(last_name, _)| last_name != name) {
            self.last_position = self.find_or_insert(name);
        }
        self.buckets[self.last_position].1.record(bytes as u64);
        self.total.record(bytes as u64);
    }

    /// Returns the names by descending total size.
    pub(super) fn sorted_by_size(&self) -> impl Iterator<Item = (&[u8], SizeStats)> {
        let mut sorted: Vec<_> =
            self.buckets.iter().map(|(name, stats)| (&name[..], *stats)).collect();
        sorted.sort_by_key(|(name, stats)| (Reverse(stats.bytes), *name));
        sorted.into_iter()
    }

    fn find_or_insert(&mut self, name: &[u8]) -> usize {
        if let Some(position) = self.positions.get(name) {
            return *position;
        }
        if self.buckets.len() == MAX_NAMES {
            self.buckets
                .select_nth_unstable_by_key(MAX_NAMES / 2, |(_, stats)| Reverse(stats.bytes));
            self.buckets.truncate(MAX_NAMES / 2);
            self.positions = self.buckets.iter().map(|(name, _)| name.clone()).zip(0..).collect();
            self.is_approximate = true;
        }
        self.positions.insert(name.to_vec(), self.buckets.len());
        self.buckets.push((name.to_vec(), SizeStats::default()));
        self.buckets.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_hitter_survives_eviction() {
        let mut tally = SizeTally::default();
        for i in 0..100_000_u32 {
            tally.record(&i.to_le_bytes(), 10);
            tally.record(b"large", 2);
        }
        let expected = SizeStats { count: 100_000, bytes: 200_000, largest_bytes: 2 };
        assert_eq!(tally.sorted_by_size().next(), Some((&b"large"[..], expected)));
        assert!(tally.is_approximate && tally.positions.len() <= MAX_NAMES);
        assert_eq!(tally.total.bytes, 1_200_000);
    }
}
