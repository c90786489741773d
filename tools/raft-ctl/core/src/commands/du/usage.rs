//! Sums up keys by their prefixes. The memory that this takes doesn't depend on how many there are.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::AddAssign;

/// Some keys and the bytes that they and their values have.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Sum {
    pub bytes: u64,
    pub keys: u64,
}

impl AddAssign for Sum {
    fn add_assign(&mut self, more: Sum) {
        self.bytes += more.bytes;
        self.keys += more.keys;
    }
}

/// The prefixes with the most bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Largest {
    /// The largest one first.
    pub prefixes: Vec<(Vec<u8>, Sum)>,
    /// How many prefixes were left out, and their keys.
    pub left_out: u64,
    pub(crate) others: Sum,
}

impl Largest {
    /// All keys.
    pub fn total(&self) -> Sum {
        let mut total = self.others;
        self.prefixes.iter().for_each(|(_, sum)| total += *sum);
        total
    }
}

/// Takes keys in their order. Each counts for the longest prefix that ends with a delimiter and has
/// at most `depth` parts after the common one.
pub struct Usage<'a> {
    /// The length of the prefix that all keys have.
    common: usize,
    depth: u32,
    delimiters: &'a [u8],
    limit: usize,
    /// The prefixes of the last key that can still get more keys, the shortest first.
    open: Vec<(Vec<u8>, Sum)>,
    /// The largest of the others.
    finished: BinaryHeap<Reverse<(Sum, Vec<u8>)>>,
    left_out: u64,
    others: Sum,
}

impl Usage<'_> {
    pub fn new(common: usize, depth: u32, delimiters: &[u8], limit: u32) -> Usage<'_> {
        Usage {
            common,
            depth,
            delimiters,
            limit: limit as usize,
            open: Vec::new(),
            finished: BinaryHeap::new(),
            left_out: 0,
            others: Sum::default(),
        }
    }

    /// Adds a key, which must be above the one before, and the length of its value.
    pub fn add(&mut self, key: &[u8], value_bytes: u64) {
        while let Some((prefix, sum)) = self.open.pop_if(|(prefix, _)| !key.starts_with(prefix)) {
            self.close(prefix, sum);
        }
        let prefix =
            &key[..self.common + end_of_parts(&key[self.common..], self.depth, self.delimiters)];
        if self.open.last().is_none_or(|(open, _)| open != prefix) {
            self.open.push((prefix.to_vec(), Sum::default()));
        }
        if let Some((_, sum)) = self.open.last_mut() {
            *sum += Sum { bytes: key.len() as u64 + value_bytes, keys: 1 };
        }
    }

    fn close(&mut self, prefix: Vec<u8>, sum: Sum) {
        self.finished.push(Reverse((sum, prefix)));
        if self.finished.len() > self.limit
            && let Some(Reverse((sum, _))) = self.finished.pop()
        {
            self.left_out += 1;
            self.others += sum;
        }
    }

    pub fn finish(mut self) -> Largest {
        for (prefix, sum) in std::mem::take(&mut self.open) {
            self.close(prefix, sum);
        }
        let sorted = self.finished.into_sorted_vec().into_iter();
        let prefixes = sorted.map(|Reverse((sum, prefix))| (prefix, sum)).collect();
        Largest { prefixes, left_out: self.left_out, others: self.others }
    }
}

/// Where the last of the first `depth` parts ends. Delimiters at the beginning of a part belong to
/// it, as in `/registry/pods`.
pub(crate) fn end_of_parts(rest: &[u8], depth: u32, delimiters: &[u8]) -> usize {
    let is_delimiter = |byte: &u8| delimiters.contains(byte);
    let mut end = 0;
    for _ in 0..depth {
        let Some(begin) = rest[end..].iter().position(|byte| !is_delimiter(byte)) else {
            break;
        };
        let Some(length) = rest[end + begin..].iter().position(is_delimiter) else { break };
        end += begin + length + 1;
    }
    end
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn largest(keys: &[&str], common: usize, depth: u32, limit: u32) -> Largest {
        let mut usage = Usage::new(common, depth, b"/:", limit);
        keys.iter().for_each(|key| usage.add(key.as_bytes(), 100));
        usage.finish()
    }

    fn shown(largest: &Largest) -> Vec<(&str, u64)> {
        let prefixes = largest.prefixes.iter();
        prefixes.map(|(prefix, sum)| (str::from_utf8(prefix).unwrap(), sum.keys)).collect()
    }

    #[test]
    fn keys_count_for_their_first_parts() {
        let keys = ["/app/a/1", "/app/a/2", "/app/b", "a", "user", "user:1", "user:2:x", "v"];
        assert_eq!(shown(&largest(&keys, 0, 1, 9)), [("/app/", 3), ("", 3), ("user:", 2)]);
        let deep = largest(&keys, 0, 2, 9);
        let expected = [("", 3), ("/app/a/", 2), ("user:2:", 1), ("user:", 1), ("/app/", 1)];
        assert_eq!(shown(&deep), expected);
        assert_eq!(shown(&largest(&keys[..3], 5, 1, 9)), [("/app/a/", 2), ("/app/", 1)]);
    }

    #[test]
    fn any_keys_are_summed_up_as_if_all_prefixes_were_kept() {
        let mut random = SmallRng::seed_from_u64(7);
        for _ in 0..500 {
            let count = random.random_range(0..60);
            let key = |random: &mut SmallRng| -> String {
                let length = random.random_range(1..8);
                (0..length).map(|_| ['/', ':', 'a', 'b'][random.random_range(0..4)]).collect()
            };
            let keys: BTreeSet<String> = (0..count).map(|_| key(&mut random)).collect();
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            let depth = random.random_range(1..4);
            let limit = random.random_range(1..9);
            let found = largest(&keys, 0, depth, limit);

            let mut sums: BTreeMap<&str, Sum> = BTreeMap::new();
            for key in &keys {
                let prefix = &key[..end_of_parts(key.as_bytes(), depth, b"/:")];
                *sums.entry(prefix).or_default() += Sum { bytes: key.len() as u64 + 100, keys: 1 };
            }
            let mut sums: Vec<(Sum, &str)> =
                sums.into_iter().map(|(prefix, sum)| (sum, prefix)).collect();
            sums.sort_by(|one, other| other.cmp(one));
            let kept = sums.len().min(limit as usize);
            let expected: Vec<(&str, u64)> =
                sums[..kept].iter().map(|(sum, prefix)| (*prefix, sum.keys)).collect();
            assert_eq!(shown(&found), expected, "{keys:?}");
            assert_eq!(found.left_out, (sums.len() - kept) as u64);
            assert_eq!(found.total().keys, keys.len() as u64);
        }
    }
}
