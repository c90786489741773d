//! Divides a range of etcd's keys into requests.
//!
//! etcd counts all keys up to the end of a request's range, whatever its limit. So asking for "the
//! next 1,000 of all" would take quadratic time. Requests end with a prefix of their first key
//! instead, which gets longer if it has many keys, and shorter when it has no more.

use bytes::Bytes;
use raft_node::kv::KeyRange;

use super::messages::{RangeRequest, RangeResponse};

const FIRST_LIMIT: i64 = 16;
const MAX_LIMIT: i64 = 8192;

/// The size of a page that the limit aims at.
const PAGE_BYTES: usize = 1 << 20;

/// A prefix with more pages than this is divided.
const MAX_PAGES: i64 = 8;

pub(super) struct Pages {
    /// The lowest key that wasn't read yet; `None` after the last page.
    next: Option<Vec<u8>>,
    /// The length of the prefix of all keys, and of the one in which the next request stays.
    least_depth: usize,
    depth: usize,
    limit: i64,
}

/// `key` and `range_end` of etcd, which writes a missing bound as a zero byte.
pub(super) fn bounds(from: &[u8], to: Option<&[u8]>) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(from.max(b"\0")), Bytes::copy_from_slice(to.unwrap_or(b"\0")))
}

impl Pages {
    pub(super) fn new(prefix: &[u8]) -> Pages {
        let depth = prefix.len();
        Pages { next: Some(prefix.to_vec()), least_depth: depth, depth, limit: FIRST_LIMIT }
    }

    pub(super) fn request(&self, revision: i64) -> Option<RangeRequest> {
        let next = self.next.as_ref()?;
        let (key, range_end) = bounds(next, KeyRange::prefix(&next[..self.depth]).to());
        Some(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision,
            ..RangeRequest::default()
        })
    }

    /// Makes the next request smaller. Returns false if that is impossible.
    pub(super) fn shrink(&mut self) -> bool {
        let smaller = (self.limit / 8).max(1);
        std::mem::replace(&mut self.limit, smaller) > 1
    }

    /// Moves past the answer to the last request.
    pub(super) fn advance(&mut self, page: &RangeResponse) {
        let Some(next) = self.next.take() else { return };
        if let (true, Some(first), Some(last)) = (page.more, page.kvs.first(), page.kvs.last()) {
            if page.count > MAX_PAGES * self.limit {
                let common = first.key.iter().zip(&last.key).take_while(|(a, b)| a == b).count();
                self.depth = common.max(self.depth + 1);
            }
            self.depth = self.depth.min(last.key.len());
            self.next = Some([&last.key[..], b"\0"].concat());
            let bytes: usize = page.kvs.iter().map(|it| 32 + it.key.len() + it.value.len()).sum();
            let fitting = (PAGE_BYTES * page.kvs.len() / bytes) as i64;
            self.limit = fitting.clamp(1, MAX_LIMIT.min(4 * self.limit));
        } else if let Some(end) = KeyRange::prefix(&next[..self.depth]).to() {
            // The end of a prefix differs from it in its own last byte.
            self.depth = end.len() - 1;
            self.next = (self.depth >= self.least_depth).then(|| end.to_vec());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::messages::KeyValue;
    use super::*;

    /// The keys that are read, and how many etcd has counted for that. Each has a long value.
    fn read(keys: &BTreeSet<Vec<u8>>, prefix: &[u8], value_bytes: usize) -> (Vec<Bytes>, i64) {
        let keys: Vec<Bytes> = keys.iter().cloned().map(Bytes::from).collect();
        let (mut pages, mut found, mut counted) = (Pages::new(prefix), Vec::new(), 0);
        let value = Bytes::from(vec![0; value_bytes]);
        while let Some(RangeRequest { key, range_end, limit, .. }) = pages.request(1) {
            let end = keys.partition_point(|it| range_end == "\0" || *it < range_end);
            let range = &keys[keys.partition_point(|it| *it < key)..end];
            let pair = |key: &Bytes| KeyValue {
                key: key.clone(),
                value: value.clone(),
                ..KeyValue::default()
            };
            let (kvs, count) =
                (range.iter().take(limit as usize).map(pair).collect(), range.len() as i64);
            let page = RangeResponse { header: None, kvs, more: count > limit, count };
            pages.advance(&page);
            found.extend(page.kvs.into_iter().map(|it| it.key));
            counted += count;
        }
        (found, counted)
    }

    #[test]
    fn each_key_of_the_prefix_is_read_once() {
        for seed in 0..200 {
            let random = &mut StdRng::seed_from_u64(seed);
            let mut key = |lengths| -> Vec<u8> {
                (0..random.random_range(lengths))
                    .map(|_| [0, 1, 254, 255][random.random_range(0..4)])
                    .collect()
            };
            let (prefix, keys): (_, BTreeSet<_>) =
                (key(0..3), (0..600).map(|_| key(1..7)).collect());
            let expected: Vec<_> =
                keys.iter().filter(|it| it.starts_with(&prefix)).cloned().collect();
            assert_eq!(read(&keys, &prefix, PAGE_BYTES >> (seed % 4)).0, expected, "seed {seed}");
        }
    }

    #[test]
    fn etcd_counts_each_key_only_a_few_times() {
        let keys = (0..50_000).map(|it| format!("/registry/pods/default/{it:07}").into()).collect();
        // With 1,000 pages to the end of the range, it would count each 500 times.
        let (found, counted) = read(&keys, b"", PAGE_BYTES / 50);
        assert!(found.len() == 50_000 && counted < 25 * 50_000, "{counted}");
    }
}
