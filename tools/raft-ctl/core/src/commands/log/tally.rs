//! Sums up bytes by name, in bounded memory.

use std::cmp::Reverse;
use std::collections::HashMap;

/// With more names than this, the smaller half is dropped. Large ones then still stand out.
const MAX_NAMES: usize = 1 << 14;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Sum {
    pub(super) count: u64,
    pub(super) bytes: u64,
    pub(super) largest_bytes: u64,
}

#[derive(Default)]
pub(super) struct Tally {
    sums: Vec<(Vec<u8>, Sum)>,
    positions: HashMap<Vec<u8>, usize>,
    /// The position of the last name. The next one is often the same, which saves hashing it.
    latest: usize,
    /// Whether names were dropped, so that sums may be too low.
    pub(super) is_approximate: bool,
    pub(super) total: Sum,
}

impl Sum {
    fn add(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
    }
}

impl Tally {
    pub(super) fn add(&mut self, name: &[u8], bytes: usize) {
        if self.sums.get(self.latest).is_none_or(|(latest, _)| latest != name) {
            self.latest = self.position_of(name);
        }
        self.sums[self.latest].1.add(bytes as u64);
        self.total.add(bytes as u64);
    }

    /// The names with the most bytes first.
    pub(super) fn ranked(&self) -> impl Iterator<Item = (&[u8], Sum)> {
        let mut ranked: Vec<_> = self.sums.iter().map(|(name, sum)| (&name[..], *sum)).collect();
        ranked.sort_by_key(|(name, sum)| (Reverse(sum.bytes), *name));
        ranked.into_iter()
    }

    fn position_of(&mut self, name: &[u8]) -> usize {
        if let Some(position) = self.positions.get(name) {
            return *position;
        }
        if self.sums.len() == MAX_NAMES {
            self.sums.select_nth_unstable_by_key(MAX_NAMES / 2, |(_, sum)| Reverse(sum.bytes));
            self.sums.truncate(MAX_NAMES / 2);
            self.positions = self.sums.iter().map(|(name, _)| name.clone()).zip(0..).collect();
            self.is_approximate = true;
        }
        self.positions.insert(name.to_vec(), self.sums.len());
        self.sums.push((name.to_vec(), Sum::default()));
        self.sums.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_name_stands_out_among_more_small_ones_than_are_kept() {
        let mut tally = Tally::default();
        for number in 0..100_000_u32 {
            tally.add(&number.to_le_bytes(), 10);
            tally.add(b"large", 2);
        }
        let expected = Sum { count: 100_000, bytes: 200_000, largest_bytes: 2 };
        assert_eq!(tally.ranked().next(), Some((&b"large"[..], expected)));
        assert!(tally.is_approximate && tally.positions.len() <= MAX_NAMES);
        assert_eq!(tally.total.bytes, 1_200_000);
    }
}
