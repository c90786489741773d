//! Limits the memory of the large requests that clients are still sending.
//!
//! A large frame *reserves* its whole length before the node reads more than its beginning. So a
//! frame that has a reservation can always finish, and the others wait in their sockets. Small
//! frames and peers need no reservation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_model::Time;

use crate::connections::connection::ConnectionId;

/// The limit on all reservations. It exceeds the length of any request.
const MAX_RESERVED_BYTES: usize = 32 << 20;

/// A frame is *stalled* if fewer than `MIN_PROGRESS_BYTES` of it arrive in this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_PROGRESS_BYTES: usize = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct ReceiveBudget {
    reservations: BTreeMap<ConnectionId, Reservation>,
    reserved_bytes: usize,
    /// The turn and the length of each waiting frame.
    waiting: BTreeMap<ConnectionId, (u64, usize)>,
    /// The waiting frames, ordered by the virtual time at which each would be complete if all shared
    /// the node equally. So shorter frames pass a longer one, but only for a while.
    turns: BTreeSet<(u64, ConnectionId)>,
    virtual_time: u64,
}

#[derive(Debug)]
struct Reservation {
    bytes: usize,
    /// How much of the frame had arrived at `progressed_at`.
    received_bytes: usize,
    progressed_at: Time,
}

impl ReceiveBudget {
    pub(crate) fn is_reserved(&self, id: ConnectionId) -> bool {
        self.reservations.contains_key(&id)
    }

    /// Queues a connection's frame, unless it is queued or reserved already.
    pub(crate) fn request(&mut self, id: ConnectionId, bytes: usize) {
        if !self.is_reserved(id) && !self.waiting.contains_key(&id) {
            let turn = self.virtual_time + bytes as u64;
            self.waiting.insert(id, (turn, bytes));
            self.turns.insert((turn, id));
        }
    }

    /// Reserves memory for the next waiting frame if it fits, and returns its connection.
    pub(crate) fn grant_next(&mut self, now: Time) -> Option<ConnectionId> {
        let (_, id) = *self.turns.first()?;
        let (_, bytes) = self.waiting[&id];
        if self.reserved_bytes + bytes > MAX_RESERVED_BYTES {
            return None;
        }
        self.virtual_time += bytes.div_ceil(self.waiting.len()) as u64;
        self.turns.pop_first();
        self.waiting.remove(&id);
        self.reserved_bytes += bytes;
        self.reservations.insert(id, Reservation { bytes, received_bytes: 0, progressed_at: now });
        Some(id)
    }

    /// Ends a connection's reservation, or its wait for one.
    pub(crate) fn release(&mut self, id: ConnectionId) {
        if let Some(reservation) = self.reservations.remove(&id) {
            self.reserved_bytes -= reservation.bytes;
        } else if let Some((turn, _)) = self.waiting.remove(&id) {
            self.turns.remove(&(turn, id));
        }
    }

    /// Records that a reserved frame has been waiting for this node until `now`, and not for its client.
    pub(crate) fn excuse_delay(&mut self, now: Time, id: ConnectionId) {
        self.reservations.entry(id).and_modify(|reservation| reservation.progressed_at = now);
    }

    /// Records how much of a reserved frame has arrived. Returns whether it is stalled while other
    /// frames wait.
    pub(crate) fn check_stall(&mut self, now: Time, id: ConnectionId, received: usize) -> bool {
        let Some(reservation) = self.reservations.get_mut(&id) else { return false };
        if received >= reservation.received_bytes + MIN_PROGRESS_BYTES {
            (reservation.received_bytes, reservation.progressed_at) = (received, now);
        }
        !self.waiting.is_empty() && now.since(reservation.progressed_at) >= STALL_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use raft_wire::{FRAME_HEADER_BYTES, FrameKind};

    use super::*;

    const MIB: usize = 1 << 20;

    fn grant_all(budget: &mut ReceiveBudget) -> Vec<usize> {
        iter::from_fn(|| budget.grant_next(Time::ZERO)).map(|id| id.0).collect()
    }

    fn budget_with_requests(lengths: &[usize]) -> ReceiveBudget {
        let mut budget = ReceiveBudget::default();
        for (id, bytes) in lengths.iter().enumerate() {
            budget.request(ConnectionId(id), *bytes);
        }
        budget
    }

    #[test]
    fn longest_request_fits() {
        let length = FRAME_HEADER_BYTES + FrameKind::Request.bounds().1;
        assert_eq!(grant_all(&mut budget_with_requests(&[length])), [0]);
    }

    #[test]
    fn released_memory_goes_to_next_frame_that_still_waits() {
        let mut budget = budget_with_requests(&[16 * MIB; 5]);
        assert_eq!(grant_all(&mut budget), [0, 1]);
        budget.release(ConnectionId(2));
        assert_eq!(grant_all(&mut budget), [0; 0]);
        budget.release(ConnectionId(0));
        assert_eq!(grant_all(&mut budget), [3]);
    }

    #[test]
    fn shorter_frames_pass_long_one_but_do_not_starve_it() {
        let mut budget = budget_with_requests(&[17 * MIB, MIB, MIB, MIB]);
        let passed_count = (0..1000).position(|_| {
            let id = budget.grant_next(Time::ZERO).expect("nothing is reserved");
            budget.release(id);
            budget.request(id, MIB);
            id.0 == 0
        });
        assert!(passed_count.is_some_and(|count| count > 3), "{passed_count:?}");
    }

    #[test]
    fn trickling_frame_is_stalled_only_while_others_wait() {
        let mut budget = budget_with_requests(&[16 * MIB; 2]);
        grant_all(&mut budget);
        let later = Time::ZERO + STALL_TIMEOUT;
        assert!(!budget.check_stall(later, ConnectionId(0), 100));
        budget.request(ConnectionId(2), MIB);
        assert!(budget.check_stall(later, ConnectionId(0), 200));
        assert!(!budget.check_stall(later, ConnectionId(1), MIN_PROGRESS_BYTES));
        assert!(!budget.check_stall(later, ConnectionId(2), 0));
        budget.excuse_delay(later, ConnectionId(0));
        assert!(!budget.check_stall(later, ConnectionId(0), 200));
    }
}
