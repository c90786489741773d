//! The memory and disk budgets of requests, and of jobs on the executor thread. The driver's
//! `capacity` module computes them.

/// The memory that a job or request may use.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    pub bytes: usize,
    /// The part of `bytes` that other replies aren't using, and that the reply may therefore
    /// retain.
    pub(crate) free_bytes: usize,
    /// Whether the budget may be larger later, so a request that doesn't fit must not be rejected
    /// permanently.
    pub can_grow: bool,
}

impl MemoryBudget {
    /// What a small read gets even if large replies hold all memory.
    pub(crate) const FOR_SMALL_READ: MemoryBudget =
        MemoryBudget { bytes: 32 << 10, free_bytes: 32 << 10, can_grow: true };

    /// Whether a reply of this size must wait until earlier replies have been read.
    pub const fn must_defer_reply(self, reply_bytes: usize) -> bool {
        self.free_bytes < self.bytes && self.free_bytes < reply_bytes
    }

    /// The remaining budget once the job's earlier requests use `used_bytes`.
    pub const fn reduced_by(self, used_bytes: usize) -> MemoryBudget {
        MemoryBudget { bytes: self.bytes - used_bytes, ..self }
    }
}

/// How many bytes each kind of write may still add to the data. Some kinds have a *reserve* above
/// the limit, so that a full store can be drained.
///
/// A value is negative above its limit. If it were clamped to 0, a push could reuse what a deletion
/// in the same job freed, and gradually exhaust a reserve.
#[derive(Clone, Copy, Debug)]
pub struct WriteHeadroom {
    /// The headroom for any write.
    pub for_all: i64,
    /// The headroom for writes with which an application's queue workers record their work.
    pub for_records: i64,
    /// The headroom for writes that take locks.
    pub for_locks: i64,
    /// The headroom for writes that consume queues.
    pub for_consumers: i64,
    /// Whether `for_all` is limited by the volume rather than by memory.
    pub is_volume_limited: bool,
}
