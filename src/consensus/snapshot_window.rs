//! Flow control for a snapshot transfer: how far the leader sends beyond what the peer has stored.
//!
//! The upper limit is the smaller `max_inflight_bytes` of the two nodes. On a slow link, that much
//! would wait in network buffers, where heartbeats can't overtake it. So the window starts small,
//! and follows the measured rate. A *round* ends when the peer has stored a whole window. Then:
//!
//! window = rate of that round * (shortest round trip + tolerated queueing delay)
//!
//! Heartbeats measure the round trip. A round is only an upper bound, because it includes the time
//! to transmit the window.

use std::time::Duration;

use raft_model::{MAX_CHUNK_BYTES, Time};

/// The initial and smallest window. It is also the largest for a peer that advertises none.
const BASE_CHUNKS: u64 = 4;

/// The window that every receiver must accept, whatever it advertises.
pub(super) const BASE_WINDOW_BYTES: u64 = BASE_CHUNKS * MAX_CHUNK_BYTES as u64;

/// A negotiated limit is split into at least this many chunks, so that rounding wastes little of it.
const MIN_CHUNKS_PER_LIMIT: u64 = 8;

/// The largest factor by which the window grows in a round. A traffic shaper lets a short burst
/// pass, so one fast round proves little.
const MAX_GROWTH: u64 = 4;

/// Tolerated queueing delay = election timeout / `QUEUE_DELAY_DIVISOR`.
const QUEUE_DELAY_DIVISOR: u32 = 4;

/// How many election timeouts without progress it takes to resend more than the base window. A
/// pause of the link or the peer's disk is more likely than a loss, and duplicates would prolong it.
const LARGE_RESEND_TIMEOUTS: u32 = 4;

/// The window of one transfer, from the last time that its offset was reset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SnapshotWindow {
    chunk_bytes: u64,
    chunks: u64,
    max_chunks: u64,
    round_started_at: Time,
    /// The bytes that the peer has stored in this round.
    round_bytes: u64,
    /// The bytes that were in flight when this round started.
    carried_bytes: u64,
    shortest_round_trip: Duration,
}

impl SnapshotWindow {
    /// `peer_limit` is the window that the peer has advertised, if any.
    pub(super) fn new(local_limit: u64, peer_limit: Option<u64>, now: Time) -> SnapshotWindow {
        let limit = local_limit.min(peer_limit.unwrap_or(0).max(BASE_WINDOW_BYTES));
        let min_chunks = if peer_limit.is_some() { MIN_CHUNKS_PER_LIMIT } else { BASE_CHUNKS };
        let chunk_bytes = (limit / min_chunks).clamp(1, MAX_CHUNK_BYTES as u64);
        SnapshotWindow {
            chunk_bytes,
            chunks: BASE_CHUNKS,
            max_chunks: peer_limit.map_or(0, |_| limit / chunk_bytes).max(BASE_CHUNKS),
            round_started_at: now,
            round_bytes: 0,
            carried_bytes: 0,
            shortest_round_trip: Duration::MAX,
        }
    }

    /// The size of the next chunk, or `None` if `inflight_bytes` fill the window.
    pub(super) fn next_chunk_size(&self, inflight_bytes: u64) -> Option<u64> {
        (!self.is_filled_by(inflight_bytes)).then_some(self.chunk_bytes)
    }

    const fn is_filled_by(&self, bytes: u64) -> bool {
        bytes > (self.chunks - 1) * self.chunk_bytes
    }

    /// How long to wait for progress before `inflight_bytes` count as lost.
    pub(super) fn resend_timeout(
        &self,
        inflight_bytes: u64,
        election_timeout: Duration,
    ) -> Duration {
        let is_large = inflight_bytes > BASE_CHUNKS * self.chunk_bytes;
        election_timeout * if is_large { LARGE_RESEND_TIMEOUTS } else { 1 }
    }

    pub(super) fn record_round_trip(&mut self, round_trip: Duration) {
        self.shortest_round_trip = self.shortest_round_trip.min(round_trip);
    }

    /// Records that the peer has stored `bytes` more, which leaves `inflight_bytes`.
    pub(super) fn on_ack(
        &mut self,
        bytes: u64,
        inflight_bytes: u64,
        now: Time,
        election_timeout: Duration,
    ) {
        self.round_bytes += bytes;
        // A round includes a chunk that was sent in it, and so lasts at least one round trip.
        if !self.is_filled_by(self.round_bytes) || self.round_bytes <= self.carried_bytes {
            return;
        }
        let round = now.since(self.round_started_at);
        self.record_round_trip(round);
        let target = self.shortest_round_trip + election_timeout / QUEUE_DELAY_DIVISOR;
        let stored_chunks = u128::from(self.round_bytes.div_ceil(self.chunk_bytes));
        let chunks = (stored_chunks * target.as_nanos()).div_ceil(round.as_nanos().max(1));
        let max_chunks = self.max_chunks.min(self.chunks * MAX_GROWTH);
        *self = SnapshotWindow {
            chunks: u64::try_from(chunks).unwrap_or(u64::MAX).clamp(BASE_CHUNKS, max_chunks),
            round_started_at: now,
            round_bytes: 0,
            carried_bytes: inflight_bytes,
            ..*self
        };
    }
}

#[cfg(test)]
mod tests;
