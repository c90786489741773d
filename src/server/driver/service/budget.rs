//! How much memory and space a piece of work may take. The part `capacity` computes these.

/// The memory that a piece of work may take.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    pub bytes: usize,
    /// The part of it that other replies don't hold, and so may stay with the reply.
    pub(crate) free_bytes: usize,
    /// Whether a request that doesn't fit may get more later, so that it mustn't be refused for good.
    pub can_grow: bool,
}

impl MemoryBudget {
    /// Whether a reply of this size must wait until earlier ones are read.
    pub const fn must_defer_reply(self, reply_bytes: usize) -> bool {
        self.free_bytes < self.bytes && self.free_bytes < reply_bytes
    }

    /// What is left once earlier requests of the job hold so much.
    pub const fn reduced_by(self, used_bytes: usize) -> MemoryBudget {
        MemoryBudget { bytes: self.bytes - used_bytes, ..self }
    }
}

/// By how much each kind of write may still grow the data. Above its limit this is negative: otherwise a push could
/// take what a deletion in the same job has freed, and so use up a reserve bit by bit.
#[derive(Clone, Copy, Debug)]
pub struct WriteHeadroom {
    pub for_all: i64,
    pub for_records: i64,
    pub for_locks: i64,
    pub for_consumers: i64,
    /// Whether the volume sets `for_all`, and not the memory.
    pub is_volume_limited: bool,
}
