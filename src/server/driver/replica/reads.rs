//! Decides when a read may be served.
//!
//! Unless it is a stale read, it waits until the Raft core has confirmed its read index and the
//! state machine has applied that index. The reads of one event loop iteration form a *group*,
//! which shares one read index.
//!
//! If a read then encounters a key that has expired since the last entry, it is *deferred* until
//! the next entry deletes or hides the key. A node can't hide the key without an entry: the next
//! leader's log time may be slightly earlier, which would make the key visible again.

use std::collections::VecDeque;

use raft_consensus::Input;
use raft_model::{Index, LogTime};
use raft_wire::Consistency;

use super::Replica;
use crate::driver::clients::{ClientRead, Clients, RequestError};
use crate::driver::consensus::{ClientId, RaftHandle, TokenKind};

/// The maximum total size of the pending queries. A single query may exceed it.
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
            // This node has dropped its data to load a snapshot. Another node can respond sooner.
            _ if self.is_loading_in_place => Err(RequestError::LoadingSnapshot),
            Consistency::Stale => {
                self.check_read_floor(consensus)?;
                self.reads.push_ready(read);
                Ok(())
            }
            _ if consensus.is_stopping() => Err(RequestError::Stopping),
            Consistency::Linearizable if self.would_stall_reads(consensus) => {
                Err(catching_up_error(consensus))
            }
            Consistency::Linearizable | Consistency::Lease => {
                self.checkpoints.on_read(consensus.now());
                self.reads.add(read).map_err(|_| RequestError::busy(consensus))
            }
        }
    }

    /// Makes this iteration request a read index, even if no client needs one.
    pub(crate) const fn add_empty_read(&mut self) {
        self.reads.has_empty_read = true;
    }

    /// Requests one read index from the core for this iteration's reads. Returns whether there were
    /// any.
    pub(crate) fn request_read_index(&mut self, consensus: &mut RaftHandle) -> bool {
        let Some((group_id, allow_lease)) = self.reads.close_group() else { return false };
        consensus.handle(Input::Read { token: TokenKind::Read(group_id).to_token(), allow_lease });
        true
    }

    pub(crate) fn confirm_reads(&mut self, group_id: u64, read_index: Index) {
        self.reads.confirm(group_id, read_index);
        self.reads.on_applied(self.applied_index());
    }

    /// Releases the reads that can be served now that the entries up to `applied` are applied.
    pub(super) fn release_reads(&mut self, applied: Index) {
        self.reads.on_applied(applied);
        self.reads.release_deferred(self.machine.next_key_expiry());
    }

    pub(crate) fn pop_ready_read(&mut self) -> Option<ClientRead> {
        self.reads.pop_ready()
    }

    /// Resumes a client's streams and parked reads after it has consumed some of its replies.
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

    /// Whether the read might observe a key that had expired by `log_time`, and isn't allowed to.
    pub(crate) fn must_defer_read(&self, read: &ClientRead, log_time: LogTime) -> bool {
        read.consistency != Consistency::Stale
            && self.machine.might_read_expired(&read.query, log_time)
    }

    /// Defers a read that would observe an expired key until an entry has deleted or hidden the
    /// key.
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

    pub(crate) fn pending_read_count(&self) -> usize {
        self.reads.pending_count()
    }

    /// The total size of all pending queries, including those that are parked until their client
    /// has read earlier replies.
    pub(crate) const fn query_bytes(&self, clients: &Clients) -> usize {
        self.reads.query_bytes() + clients.parked_bytes()
    }
}

/// Rejecting reads.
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

    /// Rejects the deferred reads on the loss of the leader that would have deleted the expired
    /// keys. Clients can retry on another node.
    pub(crate) fn reject_deferred_reads(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        for read in self.reads.take_deferred() {
            clients.reject_read(&read, &RequestError::leadership_lost(consensus));
        }
    }

    /// Redirects the waiting reads to the leader if this node is far behind it.
    pub(crate) fn redirect_waiting_reads(&mut self, consensus: &RaftHandle, clients: &mut Clients) {
        if self.would_stall_reads(consensus) {
            for read in self.reads.take_waiting() {
                clients.reject_read(&read, &catching_up_error(consensus));
            }
        }
    }

    /// Rejects the reads that have timed out. `proposals_blocked` is set while a job on the
    /// executor thread prevents new entries.
    pub(crate) fn reject_timed_out_reads(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        proposals_blocked: bool,
    ) {
        for read in self.reads.take_timed_out(consensus.now()) {
            // Only a deferred read has a log time, which its first attempt has set.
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

/// The error for a read that the leader can serve much sooner.
fn catching_up_error(consensus: &RaftHandle) -> RequestError {
    RequestError::CatchingUp.with_leader(consensus.leader_hint())
}
