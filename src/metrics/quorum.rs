//! How close a cluster is to losing its majority.

use std::time::Duration;

use crate::model::{Index, MemberInfo, MemberRole};
use crate::wire::{PeerReport, StatusReply, StatusRole};

/// A voter that the leader hasn't heard for this long counts as failed, although it is still connected.
const SILENCE: Duration = Duration::from_secs(5);

/// So does one that has stored this many entries too few. Heavy load alone causes less.
const MAX_LAG_ENTRIES: u64 = 100_000;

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
        let is_heard = peer.heard_ago.is_some_and(|silence| silence < SILENCE);
        peer.connected && is_heard && keeps_up(peer.matched, leader.commit, leader.state_hash_index)
    };
    identity == leader.node
        || leader.peers.iter().any(|peer| peer.member == identity && answers(peer))
}

/// Whether a voter stores what is committed. One with a full or stuck disk still answers heartbeats.
fn keeps_up(matched: Index, commit: Index, checkpoint: Index) -> bool {
    // A checkpoint follows the last write after a second. Only the checkpoint may still be on its way.
    let is_quiet = commit == checkpoint;
    let tolerated = if is_quiet { 1 } else { MAX_LAG_ENTRIES };
    matched + tolerated >= commit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_may_lag_under_load_but_not_once_the_cluster_is_quiet() {
        let checkpoint = Index(200_000);
        assert!(keeps_up(Index(190_000), Index(200_500), checkpoint));
        assert!(!keeps_up(Index(90_000), Index(200_500), checkpoint));
        assert!(keeps_up(Index(199_999), checkpoint, checkpoint));
        assert!(!keeps_up(Index(199_998), checkpoint, checkpoint));
    }
}
