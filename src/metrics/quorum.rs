//! How close a cluster is to losing its majority.

use std::time::Duration;

use crate::model::{MemberInfo, MemberRole};
use crate::wire::{PeerReport, StatusReply, StatusRole};

/// A voter that the leader hasn't heard for this long counts as failed, although it is still connected.
const SILENCE: Duration = Duration::from_secs(5);

pub(super) fn voters(status: &StatusReply) -> u64 {
    status.configuration.members().iter().filter(|member| member.standing.votes()).count() as u64
}

/// How many more voters may fail. Only a leader knows that.
pub(super) fn tolerated_failures(status: &StatusReply) -> Option<u64> {
    if status.role != StatusRole::Leader {
        return None;
    }
    let surplus = |is_in_set: fn(MemberRole) -> bool| {
        let set = status.configuration.members().iter().filter(|member| is_in_set(member.standing));
        let majority = set.clone().count() / 2 + 1;
        let working = set.filter(|member| works(member, status)).count();
        working.saturating_sub(majority) as u64
    };
    // While the voters change, both sets need a majority.
    Some(surplus(MemberRole::votes_in_outgoing).min(surplus(MemberRole::votes_in_incoming)))
}

fn works(member: &MemberInfo, leader: &StatusReply) -> bool {
    let Some(identity) = member.identity() else { return false };
    let answers = |peer: &PeerReport| {
        peer.connected && peer.heard_ago.is_some_and(|silence| silence < SILENCE)
    };
    identity == leader.node
        || leader.peers.iter().any(|peer| peer.member == identity && answers(peer))
}
