//! Renews all etcd leases, which are stored as sessions, after a cluster restart, as etcd does. Log
//! time doesn't advance during the outage, but clients back off, and may need longer than their
//! remaining TTL to reconnect.

use raft_model::{EntryKind, Index, Time};
use raft_state::machine::sessions::SessionDeadline;

use super::Replica;
use crate::driver::consensus::RaftHandle;
use crate::driver::log::Log;

/// How many sessions the leader visits before it waits for their renewals to be applied.
const SESSIONS_PER_ROUND: usize = 1024;

/// The time allowed for a leader to renew all leases, in election timeouts.
const RENEWAL_ELECTION_TIMEOUTS: u32 = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum LeaseRenewal {
    /// This node hasn't seen a working leader since startup. If it becomes leader, it renews the
    /// leases.
    #[default]
    Pending,
    /// Another node is the leader, and may be renewing the leases. If it fails before `until`, its
    /// successor must renew them.
    AwaitingLeader { until: Time },
    /// This node is renewing the leases in rounds.
    Running(RenewalProgress),
    /// The leases are renewed, or the cluster has run without this node.
    Done,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RenewalProgress {
    /// A lease that was active after this entry needs no renewal.
    start_index: Index,
    /// The expiry time and last active index of the last session visited. Sessions are visited in
    /// that order.
    cursor: SessionDeadline,
    /// The last renewal of the previous round. The next round starts once it is applied.
    last_proposed: Index,
}

impl Replica {
    /// Proposes the next renewals, if any are due. Returns whether it has made progress.
    pub(crate) fn renew_leases(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        follows_leader: bool,
        can_propose: bool,
    ) -> bool {
        if matches!(self.lease_renewal, LeaseRenewal::Done) {
            return false;
        }
        if follows_leader {
            self.await_leader_renewal(consensus);
            return false;
        }
        let applied = self.common_state().applied();
        // A leader is sure to know all leases only after it has applied an entry of its own term.
        if consensus.leader_term() != Some(applied.term) || !can_propose {
            return false;
        }
        let progress = match self.lease_renewal {
            LeaseRenewal::Done => return false,
            LeaseRenewal::Running(progress) if applied.index < progress.last_proposed => {
                return false;
            }
            LeaseRenewal::Running(progress) => progress,
            LeaseRenewal::Pending | LeaseRenewal::AwaitingLeader { .. } => RenewalProgress {
                start_index: applied.index,
                cursor: SessionDeadline::default(),
                last_proposed: applied.index,
            },
        };
        self.run_renewal_round(consensus, log, progress)
    }

    /// On a follower, gives the leader time to renew the leases, and then assumes that it has done
    /// so.
    fn await_leader_renewal(&mut self, consensus: &RaftHandle) {
        // The leader can't start until an entry of its term is committed.
        let (term, _) = consensus.raft().term_and_leader();
        if self.common_state().applied().term != term {
            return;
        }
        self.lease_renewal = match self.lease_renewal {
            LeaseRenewal::AwaitingLeader { until } if until <= consensus.now() => {
                LeaseRenewal::Done
            }
            awaiting @ LeaseRenewal::AwaitingLeader { .. } => awaiting,
            _ => {
                let until =
                    consensus.now() + consensus.election_timeout() * RENEWAL_ELECTION_TIMEOUTS;
                LeaseRenewal::AwaitingLeader { until }
            }
        };
    }

    /// Runs one round, and returns whether it has made progress.
    fn run_renewal_round(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        mut progress: RenewalProgress,
    ) -> bool {
        let state = self.machine.common();
        let mut sessions = state.sessions.expiring_after(progress.cursor).peekable();
        if sessions.peek().is_none() {
            self.lease_renewal = LeaseRenewal::Done;
            return false;
        }
        let mut made_progress = false;
        for (deadline, name) in sessions.take(SESSIONS_PER_ROUND) {
            let (_, last_active_index) = deadline;
            if last_active_index <= progress.start_index
                && let Some(command) = state.lease_renewal_command(name)
            {
                let Some(index) = log.propose_internal(consensus, EntryKind::COMMAND, &command)
                else {
                    break;
                };
                progress.last_proposed = index;
            }
            progress.cursor = deadline;
            made_progress = true;
        }
        self.lease_renewal = LeaseRenewal::Running(progress);
        made_progress
    }
}
