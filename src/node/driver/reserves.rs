//! What may still be written once [memory](super::memory) or the [volume](super::volume) is full.
//!
//! A full store can be emptied only if workers can record their jobs, take locks and consume queues. So each of these
//! kinds of write has a *reserve* above the limit. Each reserve includes those before it, so a flood of one kind
//! can't starve the later ones.

use super::Driver;
use crate::model::Index;

/// By how much each kind of write may still grow the data. Above its limit this is negative: otherwise a push could
/// take what a deletion in the same job has freed, and so use up a reserve bit by bit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpareBytes {
    pub(crate) for_all: i64,
    pub(crate) for_records: i64,
    pub(crate) for_locks: i64,
    pub(crate) for_consumers: i64,
    /// Whether the volume sets `for_all`, and not the memory.
    pub(crate) is_of_volume: bool,
}

/// From which size of the data the reserves count. The limit won't do: writes that were on their way overshoot it,
/// and it falls when other programs write, or when recent entries and Lua take more memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Baseline {
    /// This node refuses no data.
    #[default]
    Unneeded,
    /// The entries up to this index were accepted before the refusals began.
    After(Index),
    /// The size of the data when these had been applied.
    Bytes(u64),
}

impl Baseline {
    /// What data of this size leaves of a reserve.
    pub(super) const fn left_of(self, reserve_bytes: i64, data_bytes: u64) -> i64 {
        match self {
            Baseline::Unneeded | Baseline::After(_) => reserve_bytes,
            Baseline::Bytes(bytes) => reserve_bytes + headroom(bytes, data_bytes),
        }
    }
}

/// `limit - used`. No size reaches 2^63.
pub(super) const fn headroom(limit: u64, used: u64) -> i64 {
    limit.cast_signed() - used.cast_signed()
}

impl Driver {
    /// The next state of a baseline, while this leader refuses data.
    pub(super) fn settled(&self, baseline: Baseline, data_bytes: u64) -> Baseline {
        let last_accepted = match baseline {
            Baseline::Unneeded => self.raft.last().index,
            Baseline::After(index) => index,
            Baseline::Bytes(_) => return baseline,
        };
        let is_applied = self.state().applied().index >= last_accepted;
        if is_applied { Baseline::Bytes(data_bytes) } else { Baseline::After(last_accepted) }
    }

    /// What both memory and volume allow.
    pub(super) fn spare_bytes(&self) -> SpareBytes {
        let memory = self.spare_memory();
        let Some(volume) = self.spare_volume() else { return memory };
        SpareBytes {
            for_all: memory.for_all.min(volume.for_all),
            for_records: memory.for_records.min(volume.for_records),
            for_locks: memory.for_locks.min(volume.for_locks),
            for_consumers: memory.for_consumers.min(volume.for_consumers),
            is_of_volume: volume.for_all < memory.for_all,
        }
    }
}
