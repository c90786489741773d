//! Which calls may make the store larger while memory is short.
//!
//! Two reserves lie above the normal limit, so that a full cluster can be emptied again: workers can still
//! take locks, and consume their queues. A *call*, which is a client's command, script or transaction, is checked
//! after it has run, and rolled back if it has passed its limit.

use crate::redis::keyspace::Keyspace;
use crate::redis::{Halt, MEMORY_FULL, Reply};

/// The most that a call may add if it is to count as taking a lock.
const LOCK_BYTES: u64 = 4 << 10;

/// The commands that remove or move data. A worker needs them to empty a queue, and they may need
/// a little memory first: a pending entry, or the key of a destination.
///
/// These are the writes that Redis doesn't flag `denyoom`, and the moves between lists.
const CONSUMING: &str = "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin del delex expire \
    expireat flushall flushdb getdel getex hdel lmove lmpop lpop lrem ltrim move persist pexpire pexpireat \
    rename renamenx rpop rpoplpush smove spop srem unlink xack xautoclaim xclaim xdel xgroup xreadgroup \
    xtrim zmpop zpopmax zpopmin zrem zremrangebylex zremrangebyrank zremrangebyscore";

/// How large the store may become, as `Store::size` counts it. A call that doesn't grow it always runs.
#[derive(Clone, Copy, Debug)]
pub struct Spare {
    pub max_bytes: u64,
    /// The limit for a call that only takes a lock: `max_bytes` plus a reserve.
    pub max_bytes_for_locks: u64,
    /// The limit for a call that consumes a queue. Its reserve includes the one for locks.
    pub max_bytes_for_consumers: u64,
}

impl Spare {
    pub(super) const UNLIMITED: Spare = Spare {
        max_bytes: u64::MAX,
        max_bytes_for_locks: u64::MAX,
        max_bytes_for_consumers: u64::MAX,
    };
}

impl Keyspace<'_> {
    /// Refuses a call that has grown the store beyond the limit for its kind of call.
    pub(super) fn check_memory(&self, size_before: u64) -> Result<(), Halt> {
        let size = self.store().size();
        let spare = self.environment.spare;
        let is_lock = !self.adds_lasting_data && size <= size_before + LOCK_BYTES;
        let fits = size <= size_before
            || size <= spare.max_bytes
            || (is_lock && size <= spare.max_bytes_for_locks)
            || (self.is_consumer() && size <= spare.max_bytes_for_consumers);
        if fits { Ok(()) } else { Err(Halt::Limit(Reply::Error(MEMORY_FULL.into()))) }
    }

    /// Whether the call may use the reserve for consumers.
    ///
    /// As in a script of Redis, the first write command decides for the whole call. Unlike there, only a
    /// command that has changed something counts. Otherwise a producer that begins by deleting an absent
    /// key would pass for a consumer, and use up the reserve.
    fn is_consumer(&self) -> bool {
        let consumes = |name| CONSUMING.split(' ').any(|consuming| consuming == name);
        self.allows_oom || self.first_writer.is_some_and(consumes)
    }
}
