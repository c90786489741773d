//! The health problems that a node reports about other members: missing connections, packet loss
//! and, on the leader, members that are out of sync.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_consensus::{PeerStatus, SyncProblem};
use raft_model::events::HealthCode;
use raft_model::{MemberInfo, NodeId};
use raft_ops::metrics::quorum::LARGE_MESSAGES_ADVICE;
use raft_wire::HealthReason;

use super::MembershipManager;
use crate::driver::consensus::RaftHandle;

/// No commit waits for a member without a vote, which may be far away. So it is only reported once
/// it has been behind for this long.
const MAX_LEARNER_LAG: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(crate) enum LinkFailureKind {
    /// The connection ended, or couldn't be established.
    Down,
    /// This node rejected the peer's handshake.
    Rejected,
}

/// Why the last connection to each disconnected member failed.
pub(super) type LinkFailures = BTreeMap<NodeId, (LinkFailureKind, String)>;

impl MembershipManager {
    pub(crate) fn record_link_failure(
        &mut self,
        consensus: &RaftHandle,
        node: NodeId,
        kind: LinkFailureKind,
        reason: &str,
    ) {
        let members = consensus.raft().configuration().1.members();
        self.link_failures.insert(node, (kind, reason.to_owned()));
        self.link_failures.retain(|id, _| members.iter().any(|member| member.id == *id));
    }

    pub(crate) fn record_packet_loss(&mut self, percentages: Vec<(NodeId, i64)>) {
        self.packet_loss = percentages;
    }

    /// Sends a small frame from a follower to the other voters. Followers exchange nothing else, so
    /// packet loss between them would stay unnoticed until one of them leads. The frame is a leader
    /// hint, which a peer accepts at any time.
    pub(crate) fn probe_links(&self, consensus: &mut RaftHandle) {
        let (_, configuration) = consensus.raft().configuration();
        if !configuration.is_voter(consensus.local_member()) {
            return;
        }
        let peers = consensus.peers().connected().map(|(peer, _)| peer);
        let voters: Vec<_> = peers.filter(|peer| configuration.is_voter(*peer)).collect();
        for voter in voters {
            self.announce_leader(consensus, Some(voter));
        }
    }

    /// The problems of the other members, most important first.
    pub(crate) fn peer_health_reasons(&self, consensus: &RaftHandle) -> Vec<HealthReason> {
        let status = consensus.raft().status();
        let (_, configuration) = &status.configuration;
        let (voters, mut learners): (Vec<_>, Vec<_>) = status.peers.iter().partition(|peer| {
            configuration.member(peer.member).is_some_and(|info| info.standing.votes())
        });
        learners.retain(|peer| peer.catch_up_time >= MAX_LEARNER_LAG);
        let out_of_sync = voters.into_iter().chain(learners).filter_map(sync_reason);

        // Two voters that both follow the leader need each other as soon as it stops.
        let is_leader = consensus.raft().leadership_term().is_some();
        let is_needed = |info: &&MemberInfo| is_leader || status.is_voter && info.standing.votes();
        let needed_members = configuration.members().iter().filter(is_needed);
        let links = needed_members.filter_map(|info| self.link_reason(consensus, info));
        let losses = self.packet_loss.iter().map(|(peer, percent)| {
            let local_id = consensus.local_member().id;
            let message = format!("{percent} % lost from node {local_id} to node {peer}");
            HealthReason::new(HealthCode::PacketLoss, Some(*peer), message)
        });
        out_of_sync.chain(links).chain(losses).collect()
    }

    fn link_reason(&self, consensus: &RaftHandle, info: &MemberInfo) -> Option<HealthReason> {
        let local_id = consensus.local_member().id;
        if info.id == local_id || consensus.peers().is_connected(info.identity()?) {
            return None;
        }
        let (code, message) = match self.link_failures.get(&info.id)? {
            (LinkFailureKind::Down, reason) => {
                (HealthCode::LinkDown, format!("node {local_id} has no connection to it: {reason}"))
            }
            (LinkFailureKind::Rejected, reason) => {
                (HealthCode::Rejected, format!("node {local_id} rejects its connections: {reason}"))
            }
        };
        Some(HealthReason::new(code, Some(info.id), message))
    }
}

fn sync_reason(peer: &PeerStatus) -> Option<HealthReason> {
    let message = match (peer.sync_problem?, peer.since_last_contact) {
        (SyncProblem::LargeMessagesLost, _) => format!(
            "small messages from the leader arrive, and large ones don't. {LARGE_MESSAGES_ADVICE}"
        ),
        (SyncProblem::Silent, Some(elapsed)) => {
            format!("the leader has had no response from it for {elapsed:.1?}")
        }
        (SyncProblem::Silent, None) => "the leader has had no response from it".to_owned(),
        (SyncProblem::Abstaining, _) => {
            "it has no vote yet: it has just started, or may have lost state".to_owned()
        }
        (SyncProblem::Lagging, _) => format!(
            "it responds, but doesn't keep up: it has stored the log up to entry {} of {}",
            peer.match_index,
            peer.match_index + peer.lag_entries
        ),
    };
    Some(HealthReason::new(HealthCode::OutOfSync, Some(peer.member.id), message))
}
