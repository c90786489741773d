//! Reserves for the writes that are still accepted once [memory](super::memory) or the
//! [volume](super::volume) is full.
//!
//! A full store can only be drained if an application's workers can still record their jobs, take
//! locks and consume queues. So each of these kinds of write has a *reserve* above the limit. Each
//! reserve includes the previous ones, so a flood of one kind can't starve the later kinds.

use raft_model::Index;

use crate::driver::consensus::RaftHandle;
use crate::driver::replica::Replica;

/// The data size from which reserves are measured. It can't be the limit itself, because in-flight
/// writes overshoot the limit, and because the limit drops when other programs write, or when
/// recent entries and Lua use more memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ReserveBaseline {
    /// This node isn't rejecting data.
    #[default]
    Inactive,
    /// Waiting for the entries up to this index, which were accepted before the rejections started,
    /// to be applied.
    Pending(Index),
    /// The data size once all accepted entries were applied.
    Measured(u64),
}

impl ReserveBaseline {
    /// Returns the next state of the baseline while this leader is rejecting data.
    pub(super) fn advance(
        self,
        consensus: &RaftHandle,
        replica: &Replica,
        data_bytes: u64,
    ) -> ReserveBaseline {
        let last_accepted = match self {
            ReserveBaseline::Inactive => consensus.raft().last_log_id().index,
            ReserveBaseline::Pending(index) => index,
            ReserveBaseline::Measured(_) => return self,
        };
        let is_applied = replica.common_state().applied().index >= last_accepted;
        if is_applied {
            ReserveBaseline::Measured(data_bytes)
        } else {
            ReserveBaseline::Pending(last_accepted)
        }
    }

    /// How much of a reserve remains when the data size is `data_bytes`.
    pub(super) const fn remaining_reserve(self, reserve_bytes: i64, data_bytes: u64) -> i64 {
        match self {
            ReserveBaseline::Inactive | ReserveBaseline::Pending(_) => reserve_bytes,
            ReserveBaseline::Measured(baseline_bytes) => {
                reserve_bytes + headroom(baseline_bytes, data_bytes)
            }
        }
    }
}

/// `limit - used`. No size reaches 2^63.
pub(super) const fn headroom(limit: u64, used: u64) -> i64 {
    limit.cast_signed() - used.cast_signed()
}
