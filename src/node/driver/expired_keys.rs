//! Reads of keys that have expired since the last entry. They wait for the next one, which deletes or hides
//! the key. A node can't hide it without an entry: the next leader's log time may be a little earlier, and
//! it would show the key again.

use std::time::Duration;

use super::Driver;
use super::clients::ClientRead;
use super::service::Service;
use crate::model::Time;
use crate::raft::{Raft, Refusal};

impl Driver {
    /// Holds a read whose answer would show an expired key, until an entry has deleted or hidden it.
    pub(super) fn hold_read(&mut self, read: ClientRead) {
        self.replica.checkpoints.read(self.now);
        if let Err(read) = self.requests.reads.hold(read) {
            self.refuse(read.client, read.request, Refusal::Busy);
        }
    }

    /// Refuses the held reads, because the leader is lost that was to delete the keys. Clients can
    /// repeat them at another node.
    pub(super) fn refuse_held_reads(&mut self) {
        for read in self.requests.reads.take_held() {
            self.refuse(read.client, read.request, Refusal::LeadershipLost);
        }
    }
}

/// When the next key or session expires, by the clock of this leader.
pub(super) fn due_at(machine: &dyn Service, raft: &Raft, now: Time) -> Option<Time> {
    let left = machine.due()?.0.saturating_sub(raft.log_time().0);
    Some(now + Duration::from_nanos(left))
}
