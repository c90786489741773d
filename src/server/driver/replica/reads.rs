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
use crate::driver::clients::{ClientRead, Clients, RequestRefusal};
use crate::driver::core::{ClientId, Core, TokenKind};

/// The most bytes of unanswered queries. A single query may be longer.
const QUERY_BYTES: usize = 64 << 20;

impl Replica {
    pub(crate) fn add_read(
        &mut self,
        core: &Core,
        clients: &Clients,
        read: ClientRead,
    ) -> Result<(), RequestRefusal> {
        let waiting = self.query_bytes(clients);
        if waiting > 0 && waiting + read.query.len() > QUERY_BYTES {
            return Err(RequestRefusal::busy(core));
        }
        match read.consistency {
            // Another node can answer sooner.
            _ if self.is_loading_in_place => Err(RequestRefusal::LoadingSnapshot),
            Consistency::Stale => {
                self.reads.push_answerable(read);
                Ok(())
            }
            _ if core.is_stopping() => Err(RequestRefusal::Stopping),
            Consistency::Linearizable if self.is_far_from_leader(core) => Err(catching_up(core)),
            Consistency::Linearizable | Consistency::Lease => {
                self.checkpoints.read(core.now());
                self.reads.add(read).map_err(|_| RequestRefusal::busy(core))
            }
        }
    }

    /// Asks the core for one read index for the reads of this turn. Returns whether there were any.
    pub(crate) fn request_read_index(&mut self, core: &mut Core) -> bool {
        let Some((number, by_lease)) = self.reads.close_group() else { return false };
        core.handle(Input::Read { token: TokenKind::Read(number).token(), by_lease });
        true
    }

    pub(crate) fn confirm_reads(&mut self, group: u64, read_index: Index) {
        self.reads.confirm(group, read_index);
        self.reads.applied(self.applied());
    }

    /// The state has got up to `applied`.
    pub(super) fn release_reads(&mut self, applied: Index) {
        self.reads.applied(applied);
        self.reads.release(self.machine.next_expiry());
    }

    pub(crate) fn pop_answerable_read(&mut self) -> Option<ClientRead> {
        self.reads.pop_answerable()
    }

    /// A client has read some of its replies, so its streams and these parked reads can go on.
    pub(crate) fn resume(
        &mut self,
        clients: &Clients,
        client: ClientId,
        parked: VecDeque<ClientRead>,
    ) {
        for read in parked {
            self.reads.push_answerable(read);
        }
        self.machine.resume(client, clients);
    }

    /// Whether the answer might show a key that had expired by `log_time`, and must not.
    pub(crate) fn must_hold(&self, read: &ClientRead, log_time: LogTime) -> bool {
        read.consistency != Consistency::Stale
            && self.machine.might_show_expired(&read.query, log_time)
    }

    /// Holds a read whose answer would show an expired key, until an entry has deleted or hidden it.
    pub(crate) fn hold_read(&mut self, core: &Core, clients: &mut Clients, read: ClientRead) {
        self.checkpoints.read(core.now());
        if let Err(read) = self.reads.hold(read) {
            clients.refuse_read(&read, &RequestRefusal::busy(core));
        }
    }

    pub(crate) fn pending_reads(&self) -> usize {
        self.reads.unanswered()
    }

    /// The length of all unanswered queries, also of the parked ones.
    pub(crate) const fn query_bytes(&self, clients: &Clients) -> usize {
        self.reads.bytes() + clients.parked_bytes()
    }
}

/// Reads that get no answer.
impl Replica {
    pub(crate) fn refuse_reads(
        &mut self,
        clients: &mut Clients,
        group: u64,
        refusal: &RequestRefusal,
    ) {
        for read in self.reads.refuse(group) {
            clients.refuse_read(&read, refusal);
        }
    }

    /// Refuses the held reads, because the leader is lost that was to delete the keys. Clients can
    /// repeat them at another node.
    pub(crate) fn refuse_held_reads(&mut self, core: &Core, clients: &mut Clients) {
        for read in self.reads.take_held() {
            clients.refuse_read(&read, &RequestRefusal::leadership_lost(core));
        }
    }

    /// Sends the waiting reads to the leader once this node is far from it.
    pub(crate) fn refer_waiting_reads(&mut self, core: &Core, clients: &mut Clients) {
        if self.is_far_from_leader(core) {
            for read in self.reads.take_waiting() {
                clients.refuse_read(&read, &catching_up(core));
            }
        }
    }

    pub(crate) fn expire_reads(&mut self, core: &Core, clients: &mut Clients, job_holds_log: bool) {
        for read in self.reads.expired(core.now()) {
            let refusal = match read.log_time {
                None => RequestRefusal::ReadNotConfirmed,
                // The entry that would delete the expired key waits for the job.
                Some(_) if job_holds_log => RequestRefusal::ExecutorBusy,
                Some(_) => RequestRefusal::ExpiredKeyNotDeleted,
            };
            clients.refuse_read(&read, &refusal);
        }
    }
}

/// Refuses a read that the leader can answer much sooner.
fn catching_up(core: &Core) -> RequestRefusal {
    RequestRefusal::CatchingUp.with_leader(core.leader_hint())
}
