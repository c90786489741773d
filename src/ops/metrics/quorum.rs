//! Reads from the leader's status which members are *in sync*, that is, would count towards a commit
//! now. The node's metrics and all commands of `raft-ctl` use these functions.

use std::time::Duration;

use raft_model::events::HealthCode;
use raft_model::{Member, MemberInfo, MemberRole};
use raft_wire::{PeerReport, StatusReply, StatusRole};

pub const LARGE_MESSAGES_ADVICE: &str =
    "Check that the hosts, and the switches and tunnels between them, agree on the MTU";

/// A leader of release 0.10 or earlier reports no `out_of_sync`. Its status still shows a member
/// that has been silent, or has lacked an entry, for this long.
const EVIDENT_DELAY: Duration = Duration::from_secs(5);

/// Why `member` is out of sync, or `None` if it is in sync or isn't a peer of this leader.
#[must_use]
pub fn sync_problem(leader: &StatusReply, member: Member) -> Option<&str> {
    let peer = leader.peers.iter().find(|peer| peer.member == member)?;
    let mut reasons = leader.reasons.iter();
    reasons
        .find(|reason| reason.has_code(HealthCode::OutOfSync) && reason.node == Some(member.id))
        .map(|reason| reason.message.as_str())
        .or_else(|| evident_problem(leader, peer))
}

fn evident_problem(leader: &StatusReply, peer: &PeerReport) -> Option<&'static str> {
    // Both times are on the clock with which the leader timestamps entries.
    let since_last_entry =
        Duration::from_nanos(leader.log_time.0.saturating_sub(leader.applied_time.0));
    // With a long heartbeat interval, all peers are equally silent.
    let silence = |peer: &PeerReport| peer.heard_ago.unwrap_or(leader.role_for);
    let shortest_silence = leader.peers.iter().map(silence).min().unwrap_or_default();
    if !peer.connected || silence(peer) - shortest_silence >= EVIDENT_DELAY {
        Some("the leader gets no response from it")
    } else {
        (peer.matched < leader.applied && since_last_entry >= EVIDENT_DELAY)
            .then_some("it responds, but hasn't stored the committed entries")
    }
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
