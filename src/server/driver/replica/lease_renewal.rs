//! Renews every lease of etcd's clients after a restart of the cluster, as etcd does. Log time stood still
//! meanwhile, but clients back off during an outage, and may need more time to return than was left.

use raft_model::{EntryKind, Index, Time};
use raft_state::machine::sessions::Due;

use super::Replica;
use crate::driver::core::Core;

/// How many sessions are looked at before the leader waits until their renewals are applied.
const SESSIONS_PER_ROUND: usize = 1024;

/// How many election timeouts a leader gets for all renewals.
const RENEWAL_TIMEOUTS: u32 = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum LeaseRenewal {
    /// This node has known no working leader since its start. If it becomes leader, it renews the
    /// leases.
    #[default]
    Wanted,
    /// Another leader may be renewing the leases until then. If it fails earlier, its successor
    /// must do so.
    Watching { until: Time },
    /// This node renews them, in rounds.
    Running(Progress),
    /// The leases are renewed, or the cluster has run without this node.
    Done,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// A lease that was active after this entry needs no renewal.
    began_after: Index,
    /// The last session that was looked at. Sessions are visited in the order in which they expire.
    last_seen: Due,
    /// The last renewal of the previous round. The next round begins when it is applied.
    awaited: Index,
}

impl Replica {
    /// Proposes the next renewals, if any are due. Returns whether it has made progress.
    pub(crate) fn renew_leases(
        &mut self,
        core: &mut Core,
        follows_leader: bool,
        may_propose: bool,
    ) -> bool {
        if matches!(self.lease_renewal, LeaseRenewal::Done) {
            return false;
        }
        if follows_leader {
            self.leave_renewal_to_leader(core);
            return false;
        }
        let applied = self.state().applied();
        // Only an applied entry of its own term shows a leader that it knows all leases.
        if core.leading_term() != Some(applied.term) || !may_propose {
            return false;
        }
        let progress = match self.lease_renewal {
            LeaseRenewal::Done => return false,
            LeaseRenewal::Running(progress) if applied.index < progress.awaited => return false,
            LeaseRenewal::Running(progress) => progress,
            LeaseRenewal::Wanted | LeaseRenewal::Watching { .. } => Progress {
                began_after: applied.index,
                last_seen: Due::default(),
                awaited: applied.index,
            },
        };
        self.renew_next_leases(core, progress)
    }

    /// On a follower: gives the leader some time for the renewals, and then takes them as done.
    fn leave_renewal_to_leader(&mut self, core: &Core) {
        // The leader can't begin before an entry of its term is committed.
        let (term, _) = core.raft().term_and_leader();
        if self.state().applied().term != term {
            return;
        }
        self.lease_renewal = match self.lease_renewal {
            LeaseRenewal::Watching { until } if until <= core.now() => LeaseRenewal::Done,
            watching @ LeaseRenewal::Watching { .. } => watching,
            _ => {
                let until = core.now() + core.election_timeout() * RENEWAL_TIMEOUTS;
                LeaseRenewal::Watching { until }
            }
        };
    }

    /// Runs one round, and returns whether it has made progress.
    fn renew_next_leases(&mut self, core: &mut Core, mut progress: Progress) -> bool {
        let state = self.machine.common();
        let mut sessions = state.sessions.due_after(progress.last_seen).peekable();
        if sessions.peek().is_none() {
            self.lease_renewal = LeaseRenewal::Done;
            return false;
        }
        let mut has_progressed = false;
        for (due, name) in sessions.take(SESSIONS_PER_ROUND) {
            let (_, last_active) = due;
            if last_active <= progress.began_after
                && let Some(command) = state.lease_renewal(name)
            {
                let Some(index) = core.try_propose_own(EntryKind::COMMAND, command) else { break };
                progress.awaited = index;
            }
            progress.last_seen = due;
            has_progressed = true;
        }
        self.lease_renewal = LeaseRenewal::Running(progress);
        has_progressed
    }
}
