//! Which calls may make the store larger while memory is short.

use crate::redis::keyspace::Keyspace;
use crate::redis::{Halt, MEMORY_FULL, Reply};

/// The most that a call may add if it is to count as taking a lock.
const LOCK_BYTES: u64 = 4 << 10;

/// The commands that take data away or hand it on. A worker needs them to empty a queue, and they may need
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
    /// The same with the reserve for locks.
    pub max_bytes_for_locks: u64,
    /// The same with the reserve for the consumers of queues, which includes that for locks.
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
    /// Refuses a call that has made the store larger than it may be. It had `before` bytes.
    pub(super) fn check_memory(&self, before: u64) -> Result<(), Halt> {
        let size = self.store().size();
        let spare = self.environment.spare;
        let is_lock = !self.adds_lasting_data && size <= before + LOCK_BYTES;
        let fits = size <= before.max(spare.max_bytes)
            || is_lock && size <= spare.max_bytes_for_locks
            || self.is_consumer() && size <= spare.max_bytes_for_consumers;
        if fits { Ok(()) } else { Err(Halt::Limit(Reply::Error(MEMORY_FULL.into()))) }
    }

    /// As in a script of Redis, the first write decides about all that follow. Here it must have changed
    /// something, so that a producer doesn't use up the reserve by deleting an absent key first.
    fn is_consumer(&self) -> bool {
        let consumes = |name| CONSUMING.split(' ').any(|consuming| consuming == name);
        self.allows_oom || self.first_writer.is_some_and(consumes)
    }
}
