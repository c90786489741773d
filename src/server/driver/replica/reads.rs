//! When a read may be answered.
//!
//! Unless it is stale, it waits until the core has confirmed its read index, and the machine has applied that. If it
//! then meets a key that has expired since the last entry, it is *held* until the next one deletes or hides the key. A
//! node can't hide it without an entry: the next leader's log time may be a little earlier, and show the key again.

use std::collections::VecDeque;

use raft_consensus::Input;
use raft_model::{Index, LogTime};
use raft_wire::Consistency;

use super::Replica;
use crate::driver::clients::{ClientRead, Clients, RequestError};
use crate::driver::consensus::{ClientId, RaftHandle, TokenKind};

/// The most bytes of unanswered queries. A single query may be longer.
const MAX_PENDING_QUERY_BYTES: usize = 64 << 20;

impl Replica {
    pub(crate) fn add_read(
        &mut self,
        consensus: &RaftHandle,
        clients: &Clients,
        read: ClientRead,
    ) -> Result<(), RequestError> {
        let pending_bytes = self.query_bytes(clients);
        if pending_bytes > 0 && pending_bytes + read.query.len() > MAX_PENDING_QUERY_BYTES {
            return Err(RequestError::busy(consensus));
        }
        match read.consistency {
            // Another node can answer sooner.
            _ if self.is_loading_in_place => Err(RequestError::LoadingSnapshot),
            Consistency::Stale => {
                self.reads.push_ready(read);
                Ok(())
            }
            _ if consensus.is_stopping() => Err(RequestError::Stopping),
            Consistency::Linearizable if self.is_far_behind_leader(consensus) => {
                Err(catching_up_error(consensus))
            }
            Consistency::Linearizable | Consistency::Lease => {
                self.checkpoints.on_read(consensus.now());
                self.reads.add(read).map_err(|_| RequestError::busy(consensus))
            }
        }
    }

    /// Asks the core for one read index for the reads of this turn. Returns whether there were any.
    pub(crate) fn request_read_index(&mut self, consensus: &mut RaftHandle) -> bool {
        let Some((group_id, allow_lease)) = self.reads.close_group() else { return false };
        consensus.handle(Input::Read { token: TokenKind::Read(group_id).to_token(), allow_lease });
        true
    }

    pub(crate) fn confirm_reads(&mut self, group_id: u64, read_index: Index) {
        self.reads.confirm(group_id, read_index);
        self.reads.on_applied(self.applied_index());
    }

    /// The state has got up to `applied`.
    pub(super) fn release_reads(&mut self, applied: Index) {
        self.reads.on_applied(applied);
        self.reads.release_deferred(self.machine.next_key_expiry());
    }

    pub(crate) fn pop_ready_read(&mut self) -> Option<ClientRead> {
        self.reads.pop_ready()
    }

    /// A client has read some of its replies, so its streams and these parked reads can go on.
    pub(crate) fn resume_client(
        &mut self,
        clients: &Clients,
        client: ClientId,
        parked: VecDeque<ClientRead>,
    ) {
        for read in parked {
            self.reads.push_ready(read);
        }
        self.machine.resume_client(client, clients);
    }

    /// Whether the answer might show a key that had expired by `log_time`, and must not.
    pub(crate) fn must_defer_read(&self, read: &ClientRead, log_time: LogTime) -> bool {
        read.consistency != Consistency::Stale
            && self.machine.might_read_expired(&read.query, log_time)
    }

    /// Holds a read whose answer would show an expired key, until an entry has deleted or hidden it.
    pub(crate) fn defer_read(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        read: ClientRead,
    ) {
        self.checkpoints.on_read(consensus.now());
        if let Err(read) = self.reads.defer(read) {
            clients.reject_read(&read, &RequestError::busy(consensus));
        }
    }

    pub(crate) fn pending_reads(&self) -> usize {
        self.reads.pending_count()
    }

    /// The length of all unanswered queries, also of the parked ones.
    pub(crate) const fn query_bytes(&self, clients: &Clients) -> usize {
        self.reads.query_bytes() + clients.parked_bytes()
    }
}

/// Reads that get no answer.
impl Replica {
    pub(crate) fn reject_reads(
        &mut self,
        clients: &mut Clients,
        group_id: u64,
        error: &RequestError,
    ) {
        for read in self.reads.reject(group_id) {
            clients.reject_read(&read, error);
        }
    }

    /// Refuses the held reads, because the leader is lost that was to delete the keys. Clients can
    /// repeat them at another node.
    pub(crate) fn reject_deferred_reads(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        for read in self.reads.take_deferred() {
            clients.reject_read(&read, &RequestError::leadership_lost(consensus));
        }
    }

    /// Sends the waiting reads to the leader once this node is far from it.
    pub(crate) fn redirect_waiting_reads(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        if self.is_far_behind_leader(consensus) {
            for read in self.reads.take_waiting() {
                clients.reject_read(&read, &catching_up_error(consensus));
            }
        }
    }

    pub(crate) fn expire_reads(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        proposals_blocked: bool,
    ) {
        for read in self.reads.take_expired(consensus.now()) {
            let error = match read.log_time {
                None => RequestError::ReadNotConfirmed,
                // The entry that would delete the expired key waits for the job.
                Some(_) if proposals_blocked => RequestError::ExecutorBusy,
                Some(_) => RequestError::ExpiredKeyNotDeleted,
            };
            clients.reject_read(&read, &error);
        }
    }
}

/// Refuses a read that the leader can answer much sooner.
fn catching_up_error(consensus: &RaftHandle) -> RequestError {
    RequestError::CatchingUp.with_leader(consensus.leader_hint())
}
