//! `WAIT` and `WAITAOF`. A write is acknowledged only after a majority has synced it, so there is
//! nothing to wait for. The reply counts the guaranteed copies; usually more nodes have the write.
//!
//! A client's *slot* is its index in `Gate::clients`.

use std::time::Duration;

use raft_commands::redis::{ArgError, Args, Reply};
use raft_model::Time;

use super::Gate;

/// How often the commands in `Gate::deferred_waits` are retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl Gate {
    /// Executes `WAIT replicas timeout`.
    pub(super) fn handle_wait(&self, slot: usize, args: &mut Args<'_>) -> Result<Reply, ArgError> {
        args.next_integer()?;
        self.validate_timeout(args)?;
        let replica_count = self.synced_copy_count(slot).saturating_sub(1);
        Ok(Reply::count(replica_count))
    }

    /// Executes `WAITAOF local replicas timeout`.
    pub(super) fn handle_waitaof(
        &self,
        slot: usize,
        args: &mut Args<'_>,
    ) -> Result<Reply, ArgError> {
        if !(0..=1).contains(&args.next_integer()?) {
            return Err(ArgError::Other("value is out of range, value must between 0 and 1"));
        }
        if args.next_integer()? < 0 {
            return Err(ArgError::Other("value is out of range, must be positive"));
        }
        self.validate_timeout(args)?;
        let copy_count = self.synced_copy_count(slot);
        // One copy counts as the local one, even if the leader isn't among the first to sync.
        let local_count = copy_count.min(1);
        Ok(Reply::Array(vec![Reply::count(local_count), Reply::count(copy_count - local_count)]))
    }

    /// The number of nodes that are guaranteed to have the client's last write.
    fn synced_copy_count(&self, slot: usize) -> usize {
        if self.clients[slot].has_unknown_outcome { 0 } else { self.quorum_size.unwrap_or(0) }
    }

    fn validate_timeout(&self, args: &mut Args<'_>) -> Result<(), ArgError> {
        match args.next_integer() {
            Err(_) => Err(ArgError::Other("timeout is not an integer or out of range")),
            Ok(..0) => Err(ArgError::Other("timeout is negative")),
            Ok(milliseconds) if milliseconds.checked_add(self.now.unix_millis).is_none() => {
                Err(ArgError::Other("timeout is out of range"))
            }
            Ok(_) => Ok(()),
        }
    }

    /// Defers a `WAIT` if the gate's first cluster probe hasn't finished, and returns whether it
    /// did. The client is woken later to retry.
    pub(super) fn defer_wait_if_probing(&mut self, slot: usize) -> bool {
        let is_probing = self.quorum_size.is_none() && self.health.check_writable().is_ok();
        if is_probing {
            self.deferred_waits.insert(self.clients[slot].id);
        }
        is_probing
    }

    pub(super) fn deferred_wait_deadline(&self) -> Option<Time> {
        self.deferred_waits.first().map(|_| self.now.time + RETRY_INTERVAL)
    }
}
