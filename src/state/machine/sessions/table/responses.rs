//! The cached responses of one session.
//!
//! They are nearly always added at one end and dropped at the other, so they are kept in a ring.
//! Clones share the ring until one of them changes it.

use std::collections::VecDeque;

use raft_model::LogId;
use triomphe::Arc;

use crate::machine::key::Key;
use crate::machine::prefetch::prefetch_start;
use crate::machine::relocation::Relocator;
use crate::machine::sessions::CACHED_RESPONSE_OVERHEAD;
use crate::machine::sessions::hash::response_hash;
use crate::machine::snapshot::ResponseRecord;

const PREFETCHED_RESPONSES: usize = 32;

#[derive(Clone, Debug)]
pub(super) struct CachedResponse {
    pub(super) seq: u64,
    /// The entry that executed the command.
    id: LogId,
    /// A `Key` holds a short response without an allocation.
    response: Key,
    hash: u128,
}

const _: () = assert!(size_of::<CachedResponse>() as u64 <= CACHED_RESPONSE_OVERHEAD);

impl CachedResponse {
    #[inline]
    pub(super) fn to_record(&self) -> ResponseRecord<'_> {
        ResponseRecord { seq: self.seq, id: self.id, response: self.response.as_bytes() }
    }

    #[inline]
    pub(super) fn charged_bytes(&self) -> u64 {
        self.response.as_bytes().len() as u64 + CACHED_RESPONSE_OVERHEAD
    }
}

/// The sums over the responses of all sessions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResponseTotals {
    pub(super) charged_bytes: u64,
    pub(super) hash_sum: u128,
}

impl ResponseTotals {
    #[inline]
    pub(super) fn subtract(&mut self, cached: &CachedResponse) {
        self.charged_bytes -= cached.charged_bytes();
        self.hash_sum = self.hash_sum.wrapping_sub(cached.hash);
    }
}

/// Responses in the order of their sequence numbers. A lease has none, and needs no allocation.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponseRing(Option<Arc<VecDeque<CachedResponse>>>);

impl ResponseRing {
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |ring| ring.len())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &CachedResponse> {
        self.0.iter().flat_map(|ring| ring.iter())
    }

    pub(super) fn is_shared_with(&self, other: &ResponseRing) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }

    /// Prefetches the responses that the next commands will probably drop.
    pub(super) fn prefetch(&self) {
        self.iter().take(PREFETCHED_RESPONSES).for_each(prefetch_start);
    }

    #[inline(always)]
    pub(super) fn get(&self, seq: u64) -> Option<ResponseRecord<'_>> {
        let ring = self.0.as_ref()?;
        if ring.back()?.seq < seq {
            return None;
        }
        Some(ring[ring.binary_search_by_key(&seq, |cached| cached.seq).ok()?].to_record())
    }

    /// Adds the response to a sequence number that has none yet.
    #[inline(always)]
    pub(super) fn insert(
        &mut self,
        session: &[u8],
        record: &ResponseRecord<'_>,
        totals: &mut ResponseTotals,
    ) {
        let ResponseRecord { seq, id, response } = *record;
        let (response, hash) = (Key::new(response), response_hash(session, record));
        let cached = CachedResponse { seq, id, response, hash };
        totals.charged_bytes += cached.charged_bytes();
        totals.hash_sum = totals.hash_sum.wrapping_add(hash);
        let ring = Arc::make_mut(self.0.get_or_insert_default());
        if ring.back().is_none_or(|last| last.seq < seq) {
            ring.push_back(cached);
        } else {
            ring.insert(ring.partition_point(|earlier| earlier.seq < seq), cached);
        }
    }

    /// Drops the responses below `lowest_seq`, and returns their number.
    pub(super) fn drop_below(&mut self, lowest_seq: u64, totals: &mut ResponseTotals) -> usize {
        let Some(ring) = self.0.as_mut().map(Arc::make_mut) else { return 0 };
        let count = ring.iter().take_while(|cached| cached.seq < lowest_seq).count();
        ring.drain(..count).for_each(|cached| totals.subtract(&cached));
        count
    }

    pub(super) fn relocate(&mut self, relocator: &mut Relocator) {
        let Some(ring) = &mut self.0 else { return };
        relocator.relocate(ring);
        let ring = Arc::make_mut(ring);
        relocator.relocate(ring);
        for cached in ring {
            relocator.relocate(&mut cached.response);
        }
    }

    /// Frees the space that a burst of commands has left unused.
    pub(super) fn trim(&mut self) {
        self.0.take_if(|ring| ring.is_empty());
        if let Some(ring) = self.0.as_mut().filter(|ring| ring.capacity() > 2 * ring.len() + 4) {
            Arc::make_mut(ring).shrink_to_fit();
        }
    }
}
