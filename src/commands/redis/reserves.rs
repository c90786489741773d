//! Decides which calls may grow a full store. Some kinds of call get a *reserve* above the normal
//! size limit, so that clients can still take locks and drain their job queues.
//!
//! After a call has run, it is classified by its `WriteFootprint`, and rolled back if the store
//! exceeds the size limit for that kind of call:
//!
//! | Kind | What it does | Example |
//! |---|---|---|
//! | any | | `SET`, or `HSET` and `RPUSH` of a new job |
//! | record | writes hashes, sets or sorted sets but pushes nothing, or removes an element | `HSET` of a popped job |
//! | lock | adds a few bytes, to short-lived strings or counters | `SET NX PX` |
//! | consumer | begins by removing or moving data | `LMOVE`, `XREADGROUP` |
//!
//! Some workers pop a job and record it in two calls, even on two connections. A producer can take the freed memory
//! in between, so without a reserve for records, the job would be lost.

use std::time::Duration;

use raft_state::kv::MapKind;

use super::{AbortError, MEMORY_FULL, Reply, VOLUME_FULL};

/// A lock or lease has at most this many bytes, and belongs to a session or expires within this time.
pub const MAX_LOCK_BYTES: usize = 4 << 10;
pub const MAX_LOCK_TTL: Duration = Duration::from_secs(3600);

/// An existing string may grow to this length using the reserve for locks, since lock holders often
/// update a counter.
pub const MAX_COUNTER_BYTES: usize = 128;

/// The maximum `Store::memory_usage` for each kind of call. A call that doesn't grow the store is
/// always allowed.
#[derive(Clone, Copy, Debug)]
pub struct StoreSizeLimits {
    pub max_bytes: u64,
    pub max_bytes_for_records: u64,
    pub max_bytes_for_locks: u64,
    pub max_bytes_for_consumers: u64,
    /// Whether `max_bytes` is determined by disk space rather than by memory.
    pub is_disk_bound: bool,
}

impl StoreSizeLimits {
    pub(super) const UNLIMITED: StoreSizeLimits = StoreSizeLimits {
        max_bytes: u64::MAX,
        max_bytes_for_records: u64::MAX,
        max_bytes_for_locks: u64::MAX,
        max_bytes_for_consumers: u64::MAX,
        is_disk_bound: false,
    };

    /// Rejects a call that has grown the store beyond the limit for its kind.
    pub(super) fn check_growth(
        &self,
        footprint: &WriteFootprint,
        size_before: u64,
        size_after: u64,
    ) -> Result<(), AbortError> {
        let fits = size_after <= size_before
            || size_after <= self.max_bytes
            || (footprint.is_record() && size_after <= self.max_bytes_for_records)
            || (footprint.is_lock(size_after - size_before)
                && size_after <= self.max_bytes_for_locks)
            || (footprint.is_consumer() && size_after <= self.max_bytes_for_consumers);
        let error = if self.is_disk_bound { VOLUME_FULL } else { MEMORY_FULL };
        if fits { Ok(()) } else { Err(AbortError::WithReply(Reply::Error(error.into()))) }
    }
}

/// A summary of a call's writes so far.
#[derive(Debug, Default)]
pub(super) struct WriteFootprint {
    /// Whether the call has written a list or stream, copied a collection, or grown a string that
    /// is neither a lock nor a counter.
    pub(super) is_producer: bool,
    /// Whether the call has written a hash, a set or a sorted set.
    writes_record: bool,
    removes_element: bool,
    /// The name of the call's first command that modified a key.
    first_write_command: Option<&'static str>,
    /// Whether one of the call's scripts has the `allow-oom` flag.
    pub(super) allows_oom: bool,
}

impl WriteFootprint {
    /// Records a string that is new, or longer than before.
    pub(super) fn on_string_grown(
        &mut self,
        existed: bool,
        length: usize,
        remaining_ttl: Option<Duration>,
    ) {
        let may_be_lock = remaining_ttl.is_some_and(|ttl| ttl <= MAX_LOCK_TTL);
        let may_be_counter = existed && length <= MAX_COUNTER_BYTES;
        self.is_producer |= !may_be_lock && !may_be_counter;
    }

    pub(super) const fn on_field_set(&mut self, kind: MapKind) {
        match kind {
            MapKind::List | MapKind::Stream => self.is_producer = true,
            MapKind::Hash | MapKind::Set | MapKind::SortedSet => self.writes_record = true,
        }
    }

    /// Records a command that modified a key. Commands without effect don't count, or a producer
    /// that deletes an absent key would be classified as a consumer.
    pub(super) fn on_write_command(&mut self, name: &'static str) {
        self.first_write_command.get_or_insert(name);
        self.removes_element |= removes_element(name);
    }

    const fn is_record(&self) -> bool {
        self.removes_element || (self.writes_record && !self.is_producer)
    }

    const fn is_lock(&self, added_bytes: u64) -> bool {
        !self.writes_record && !self.is_producer && added_bytes <= MAX_LOCK_BYTES as u64
    }

    /// Whether the call counts as a consumer. As for scripts in Redis, the first write decides for
    /// the whole call.
    fn is_consumer(&self) -> bool {
        self.allows_oom || self.first_write_command.is_some_and(is_consumer_command)
    }
}

/// Whether a command takes single elements out of a collection. Trimming doesn't count, since producers do that.
#[rustfmt::skip]
fn removes_element(name: &str) -> bool {
    matches!(name,
        "blmove" | "blmpop" | "blpop" | "brpop" | "brpoplpush" | "bzmpop" | "bzpopmax" | "bzpopmin" | "hdel"
        | "lmove" | "lmpop" | "lpop" | "lrem" | "rpop" | "rpoplpush" | "smove" | "spop" | "srem" | "xack"
        | "xdel" | "zmpop" | "zpopmax" | "zpopmin" | "zrem")
}

/// Whether a command removes or moves data. These are the writes that Redis doesn't flag `denyoom`, and the moves
/// between lists. They may need a little memory first: a pending entry, or the key of a destination.
#[rustfmt::skip]
fn is_consumer_command(name: &str) -> bool {
    removes_element(name) || matches!(name,
        "del" | "delex" | "expire" | "expireat" | "flushall" | "flushdb" | "getdel" | "getex" | "ltrim" | "move"
        | "persist" | "pexpire" | "pexpireat" | "rename" | "renamenx" | "unlink" | "xautoclaim" | "xclaim"
        | "xgroup" | "xreadgroup" | "xtrim" | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore")
}
