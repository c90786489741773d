//! The problems that `raft-ctl health` reports for a node that is in doubt or whose log has forked
//! from a peer's.

use raft_consensus::Raft;
use raft_model::DoubtReason;
use raft_model::events::HealthCode;
use raft_wire::HealthReason;

use super::protection::RollbackProtection;

const RECOVER_HINT: &str = "If that is impossible, see `raft-ctl recover`";

impl RollbackProtection {
    pub(crate) fn health_reasons(&self, raft: &Raft) -> Vec<HealthReason> {
        let reasons =
            [self.doubt_reason(raft), self.election_floor_reason(raft), self.fork_reason(raft)];
        let node = Some(self.local_member.id);
        let reasons = reasons.into_iter().flatten();
        reasons.map(|(code, message)| HealthReason::new(code, node, message)).collect()
    }

    fn doubt_reason(&self, raft: &Raft) -> Option<(HealthCode, String)> {
        let (code, cause) = match self.provenance.doubt? {
            DoubtReason::Regressed => {
                (HealthCode::DataLost, "its directory is an older copy or has lost writes")
            }
            DoubtReason::Suspended => {
                (HealthCode::Suspended, "its directory may lack what it has acknowledged")
            }
        };
        if !self.is_awaiting_reports() {
            return Some((code, format!("{cause}. It is catching up")));
        }
        let advice = self.missing_voters_advice(raft);
        Some((
            code,
            format!("{cause}, so it has no vote until the other voters have responded. {advice}"),
        ))
    }

    /// Reports that no leader is known and the log is below the election floor, the entry that a
    /// candidate needs for this node's vote.
    fn election_floor_reason(&self, raft: &Raft) -> Option<(HealthCode, String)> {
        let floor = self.provenance.election_floor;
        (floor > raft.last_log_id() && raft.term_and_leader().1.is_none()).then(|| {
            let advice = self.missing_voters_advice(raft);
            let cause = if floor == self.provenance.lost_commit {
                format!("its log has lost the committed entry {floor}")
            } else {
                format!("another member has reported entry {floor}")
            };
            (
                HealthCode::EntriesMissing,
                format!("{cause}, so only a node with that entry can be elected. {advice}"),
            )
        })
    }

    fn missing_voters_advice(&self, raft: &Raft) -> String {
        let missing_voters =
            Vec::from_iter(self.voters_without_report(raft).iter().map(|id| format!("node {id}")));
        if missing_voters.is_empty() {
            return format!("Keep all members running. {RECOVER_HINT}");
        }
        format!("Start {}. {RECOVER_HINT}", missing_voters.join(" and "))
    }

    fn fork_reason(&self, raft: &Raft) -> Option<(HealthCode, String)> {
        let (peer, fork) = self.forks.iter().max_by_key(|(_, fork)| fork.is_serving)?;
        let advice = match (self.is_serving(raft), fork.is_serving) {
            (true, true) => {
                "Both sides serve, so neither yields. Stop the nodes of the side that you give \
                 up, and keep their directories"
            }
            (false, false) => {
                "Neither side has a leader. Start all voters. If that is impossible, run \
                 `raft-ctl recover` with the directories of one side"
            }
            _ => {
                "The side without a majority quarantines its log once it reaches the other \
                 side's leader"
            }
        };
        Some((
            HealthCode::Forked,
            format!(
                "its log differs from that of node {}, from entry {} on. {advice}",
                peer.id, fork.fork_index
            ),
        ))
    }
}
