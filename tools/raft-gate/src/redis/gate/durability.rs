//! `WAIT` and `WAITAOF`. A write is acknowledged only when a majority has synced it, so there is
//! nothing to wait for. The reply counts the copies that are certain; more nodes usually have the write.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::time::Duration;

use raft_commands::redis::{Mistake, Reply, Words};
use raft_model::Time;

use super::Gate;

/// How often a gate that has just started checks whether it knows the size of its cluster.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

impl Gate {
    /// Answers `WAIT replicas timeout`.
    pub(super) fn wait(&self, place: usize, words: &mut Words<'_>) -> Result<Reply, Mistake> {
        words.integer()?;
        self.check_timeout(words)?;
        let replicas = self.synced_copies(place).saturating_sub(1);
        Ok(Reply::count(replicas))
    }

    /// Answers `WAITAOF local replicas timeout`.
    pub(super) fn wait_for_sync(
        &self,
        place: usize,
        words: &mut Words<'_>,
    ) -> Result<Reply, Mistake> {
        if !(0..=1).contains(&words.integer()?) {
            return Err(Mistake::Other("value is out of range, value must between 0 and 1"));
        }
        if words.integer()? < 0 {
            return Err(Mistake::Other("value is out of range, must be positive"));
        }
        self.check_timeout(words)?;
        let copies = self.synced_copies(place);
        // One copy counts as the local one, even if the leader isn't among the first to sync.
        let local = copies.min(1);
        Ok(Reply::Array(vec![Reply::count(local), Reply::count(copies - local)]))
    }

    /// How many nodes certainly have the client's last write.
    fn synced_copies(&self, place: usize) -> usize {
        if self.clients[place].has_unknown_outcome { 0 } else { self.majority.unwrap_or(0) }
    }

    fn check_timeout(&self, words: &mut Words<'_>) -> Result<(), Mistake> {
        match words.integer() {
            Err(_) => Err(Mistake::Other("timeout is not an integer or out of range")),
            Ok(..0) => Err(Mistake::Other("timeout is negative")),
            Ok(milliseconds) if milliseconds.checked_add(self.now.wall).is_none() => {
                Err(Mistake::Other("timeout is out of range"))
            }
            Ok(_) => Ok(()),
        }
    }

    /// Whether a `WAIT` must be put off, because the gate's first probe of the cluster isn't over. The client
    /// is then woken to try again.
    pub(super) fn defers_wait(&mut self, place: usize) -> bool {
        let is_probing = self.majority.is_none() && self.health.check().is_ok();
        if is_probing {
            self.deferred_waits.insert(self.clients[place].id);
        }
        is_probing
    }

    pub(super) fn deadline_of_waits(&self) -> Option<Time> {
        self.deferred_waits.first().map(|_| self.now.time + RETRY_PAUSE)
    }
}
