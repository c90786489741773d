//! Reads from the leader's status which members are *in sync*, that is, would count towards a commit
//! now. The node's metrics and all commands of `raft-ctl` use these functions.

use raft_model::events::HealthCode;
use raft_model::{Member, MemberInfo, MemberRole};
use raft_wire::{StatusReply, StatusRole};

pub const LARGE_MESSAGES_ADVICE: &str =
    "Check that the hosts, and the switches and tunnels between them, agree on the MTU";

/// Why `member` is out of sync, or `None` if it is in sync or isn't a peer of this leader.
#[must_use]
pub fn sync_problem(leader: &StatusReply, member: Member) -> Option<&str> {
    let peer = leader.peers.iter().find(|peer| peer.member == member)?;
    let mut reasons = leader.reasons.iter();
    reasons
        .find(|reason| reason.has_code(HealthCode::OutOfSync) && reason.node == Some(member.id))
        .map(|reason| reason.message.as_str())
        .or((!peer.connected).then_some("the leader gets no response from it"))
}

/// Returns how many more voters may fail, or `None` if the node isn't the leader. `is_up` lets the
/// caller exclude voters that the leader still counts.
pub fn tolerated_failures(leader: &StatusReply, is_up: impl Fn(Member) -> bool) -> Option<u64> {
    if leader.role != StatusRole::Leader {
        return None;
    }
    let counts = |voter: &Member| is_up(*voter) && is_in_sync(leader, *voter);
    let spare_count = |is_in_set: fn(MemberRole) -> bool| {
        let voters = leader.configuration.members().iter().filter(|info| is_in_set(info.standing));
        let majority = voters.clone().count() / 2 + 1;
        // A voter without an identity is a placeholder that no node has taken yet.
        voters.filter_map(MemberInfo::identity).filter(counts).count().saturating_sub(majority)
    };
    // During a membership change there are two voter sets, and each needs a majority.
    let outgoing = spare_count(MemberRole::votes_in_outgoing);
    Some(outgoing.min(spare_count(MemberRole::votes_in_incoming)) as u64)
}

/// Whether `member`, which may be the leader itself, is in sync.
#[must_use]
pub fn is_in_sync(leader: &StatusReply, member: Member) -> bool {
    if member == leader.node { leader.disk_ok } else { sync_problem(leader, member).is_none() }
}
