//! Paginates an etcd key range.
//!
//! etcd counts all keys up to the end of a request's range, regardless of the limit. Repeatedly
//! requesting the next 1,000 keys of the whole range would therefore take quadratic time. Instead,
//! each request is limited to a *scope*: a prefix of its first key. The prefix gets longer if it
//! has many keys, and shorter once they are all read. For example:
//!
//! ```text
//! from            scope      response
//! ""              ""         /pods/a1 to /pods/a9, and very many more: narrow the scope
//! /pods/a9\0      /pods/a    the rest of these: widen the scope
//! /pods/b         /pods/     ...
//! ```

use bytes::Bytes;
use raft_commands::etcd::messages::{KeyValue, RangeRequest, RangeResponse};
use raft_state::kv::KeyRange;

/// The maximum number of keys per page starts low, since the size of the values is unknown.
const INITIAL_LIMIT: i64 = 16;
const MAX_LIMIT: i64 = 8192;

/// The limit grows by at most this factor from page to page.
const GROWTH_FACTOR: i64 = 4;

/// After an oversized response, the limit is divided by this factor.
const SHRINK_FACTOR: i64 = 8;

const TARGET_PAGE_BYTES: usize = 1 << 20;

/// The approximate size of a key's metadata in a page.
const KEY_OVERHEAD_BYTES: usize = 32;

/// A scope with more pages than this is narrowed.
const MAX_PAGES_IN_SCOPE: i64 = 8;

/// etcd's encoding of a missing lower or upper bound.
const UNBOUNDED: &[u8] = b"\0";

pub(super) struct RangePaginator {
    /// The lowest key that wasn't read yet; `None` after the last page.
    next_key: Option<Vec<u8>>,
    /// The scope of the next request is `next_key[..scope_len]`.
    scope_len: usize,
    /// The length of the prefix being imported, which is the minimum `scope_len`.
    prefix_len: usize,
    /// The maximum number of keys in the next request.
    limit: i64,
}

/// Returns the `key` field for a range that starts at `from`.
pub(super) fn range_start(from: &[u8]) -> Bytes {
    Bytes::copy_from_slice(if from.is_empty() { UNBOUNDED } else { from })
}

/// Returns the `range_end` field for a range that ends before `to`.
pub(super) fn range_end(to: Option<&[u8]>) -> Bytes {
    Bytes::copy_from_slice(to.unwrap_or(UNBOUNDED))
}

impl RangePaginator {
    pub(super) fn new(prefix: &[u8]) -> RangePaginator {
        RangePaginator {
            next_key: Some(prefix.to_vec()),
            scope_len: prefix.len(),
            prefix_len: prefix.len(),
            limit: INITIAL_LIMIT,
        }
    }

    /// Returns `None` if all keys were read.
    pub(super) fn next_request(&self, revision: i64) -> Option<RangeRequest> {
        let next_key = self.next_key.as_ref()?;
        let scope = KeyRange::prefix(&next_key[..self.scope_len]);
        Some(RangeRequest {
            key: range_start(next_key),
            range_end: range_end(scope.end()),
            limit: self.limit,
            revision,
            ..RangeRequest::default()
        })
    }

    pub(super) fn can_shrink_limit(&self) -> bool {
        self.limit > 1
    }

    /// Lowers the limit for the next request.
    pub(super) fn shrink_limit(&mut self) {
        self.limit = (self.limit / SHRINK_FACTOR).max(1);
    }

    /// Advances past the response to the last request.
    pub(super) fn advance(&mut self, page: &RangeResponse) {
        let Some(requested_key) = self.next_key.take() else { return };
        match (page.kvs.first(), page.kvs.last()) {
            (Some(first), Some(last)) if page.more => {
                // `count` is the number of keys from the first one to the end of the scope.
                if page.count > MAX_PAGES_IN_SCOPE * self.limit {
                    // Narrow the scope to the common prefix of this page's keys, and by at least
                    // one byte.
                    let common_len = common_prefix_len(&first.key, &last.key);
                    self.scope_len = common_len.max(self.scope_len + 1);
                }
                // The scope is a prefix of the last key, so it can't be longer than that.
                self.scope_len = self.scope_len.min(last.key.len());
                // This is the lowest key above the last one.
                self.next_key = Some([&last.key[..], b"\0"].concat());
                self.adapt_limit(&page.kvs);
            }
            _ => self.widen_scope(&requested_key[..self.scope_len]),
        }
    }

    /// Continues with a wider scope after an exhausted one. If no key with the imported prefix can
    /// follow, `next_key` stays `None`.
    fn widen_scope(&mut self, scope: &[u8]) {
        let range = KeyRange::prefix(scope);
        let Some(end) = range.end() else { return };
        // The end of "/pods/a" is "/pods/b", so the two share all but the last byte.
        self.scope_len = end.len() - 1;
        let is_within_prefix = self.scope_len >= self.prefix_len;
        self.next_key = is_within_prefix.then(|| end.to_vec());
    }

    /// Sets the limit so that a page of keys like these has about [`TARGET_PAGE_BYTES`].
    fn adapt_limit(&mut self, kvs: &[KeyValue]) {
        let size = |kv: &KeyValue| KEY_OVERHEAD_BYTES + kv.key.len() + kv.value.len();
        let total_bytes: usize = kvs.iter().map(size).sum();
        let keys_per_page = (TARGET_PAGE_BYTES * kvs.len() / total_bytes) as i64;
        let max_limit = MAX_LIMIT.min(GROWTH_FACTOR * self.limit);
        self.limit = keys_per_page.clamp(1, max_limit);
    }
}

fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Range;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Responds as etcd would if it had these sorted keys, all with the same value.
    fn mock_response(request: &RangeRequest, keys: &[Bytes], value: &Bytes) -> RangeResponse {
        let is_unbounded = request.range_end == UNBOUNDED;
        let start = keys.partition_point(|key| *key < request.key);
        let end = keys.partition_point(|key| is_unbounded || *key < request.range_end);
        let in_range = &keys[start..end];
        let to_kv = |key: &Bytes| KeyValue {
            key: key.clone(),
            value: value.clone(),
            ..KeyValue::default()
        };
        let kvs = in_range.iter().take(request.limit as usize).map(to_kv).collect();
        let count = in_range.len() as i64;
        RangeResponse { header: None, kvs, more: count > request.limit, count }
    }

    /// Reads all pages. Returns the keys, and how many keys etcd had to count in total.
    fn read_all(keys: &BTreeSet<Vec<u8>>, prefix: &[u8], value_bytes: usize) -> (Vec<Bytes>, i64) {
        let keys: Vec<Bytes> = keys.iter().cloned().map(Bytes::from).collect();
        let value = Bytes::from(vec![0; value_bytes]);
        let mut paginator = RangePaginator::new(prefix);
        let mut read_keys = Vec::new();
        let mut counted_keys = 0;
        while let Some(request) = paginator.next_request(1) {
            let page = mock_response(&request, &keys, &value);
            paginator.advance(&page);
            counted_keys += page.count;
            read_keys.extend(page.kvs.into_iter().map(|kv| kv.key));
        }
        (read_keys, counted_keys)
    }

    /// Returns a key made of the lowest and highest byte values, the edge cases for prefix ends.
    fn random_key(rng: &mut StdRng, lengths: Range<i32>) -> Vec<u8> {
        let length = rng.random_range(lengths);
        (0..length).map(|_| [0, 1, 254, 255][rng.random_range(0..4)]).collect()
    }

    #[test]
    fn each_key_of_the_prefix_is_read_once() {
        for seed in 0..200 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let prefix = random_key(rng, 0..3);
            let keys: BTreeSet<_> = (0..600).map(|_| random_key(rng, 1..7)).collect();
            let expected: Vec<_> =
                keys.iter().filter(|key| key.starts_with(&prefix)).cloned().collect();
            let (read_keys, _) = read_all(&keys, &prefix, TARGET_PAGE_BYTES >> (seed % 4));
            assert_eq!(read_keys, expected, "seed {seed}");
        }
    }

    #[test]
    fn etcd_counts_each_key_only_a_few_times() {
        let key = |i| format!("/registry/pods/default/{i:07}").into();
        let keys = (0..50_000).map(key).collect();
        // With 1,000 unscoped pages, etcd would count each key 500 times on average.
        let (read_keys, counted_keys) = read_all(&keys, b"", TARGET_PAGE_BYTES / 50);
        assert!(read_keys.len() == 50_000 && counted_keys < 25 * 50_000, "{counted_keys}");
    }
}
