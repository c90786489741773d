//! What may still be written once [memory](super::memory) or the [volume](super::volume) is full.
//!
//! A full store can be emptied only if workers can record their jobs, take locks and consume queues. So each of these
//! kinds of write has a *reserve* above the limit. Each reserve includes those before it, so a flood of one kind
//! can't starve the later ones.

use raft_model::Index;

use crate::driver::consensus::RaftHandle;
use crate::driver::replica::Replica;

/// From which size of the data the reserves count. The limit won't do: writes that were on their way overshoot it,
/// and it falls when other programs write, or when recent entries and Lua take more memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ReserveBaseline {
    /// This node refuses no data.
    #[default]
    Inactive,
    /// The entries up to this index were accepted before the refusals began.
    Pending(Index),
    /// The size of the data when these had been applied.
    Measured(u64),
}

impl ReserveBaseline {
    /// The next state of a baseline, while this leader refuses data.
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
        let is_applied = replica.state().applied().index >= last_accepted;
        if is_applied {
            ReserveBaseline::Measured(data_bytes)
        } else {
            ReserveBaseline::Pending(last_accepted)
        }
    }

    /// What data of this size leaves of a reserve.
    pub(super) const fn remaining_reserve(self, reserve_bytes: i64, data_bytes: u64) -> i64 {
        match self {
            ReserveBaseline::Inactive | ReserveBaseline::Pending(_) => reserve_bytes,
            ReserveBaseline::Measured(bytes) => reserve_bytes + headroom(bytes, data_bytes),
        }
    }
}

/// `limit - used`. No size reaches 2^63.
pub(super) const fn headroom(limit: u64, used: u64) -> i64 {
    limit.cast_signed() - used.cast_signed()
}
