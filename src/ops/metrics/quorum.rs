//! Computes how many more voter failures a cluster can tolerate before it loses its quorum.

use std::time::Duration;

use raft_model::{Index, MemberInfo, MemberRole};
use raft_wire::{PeerReport, StatusReply, StatusRole};

/// A voter that has sent the leader nothing for this long counts as failed, even if it is still
/// connected.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// A voter that lags by more than this many entries counts as failed. Heavy load alone causes less.
const MAX_LAG_ENTRIES: u64 = 100_000;

/// After this time without a new entry, a voter that lags at all counts as failed.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// Returns how many more voters may fail, or `None` if the node isn't the leader.
pub(super) fn tolerated_failures(status: &StatusReply) -> Option<u64> {
    if status.role != StatusRole::Leader {
        return None;
    }
    // During a membership change there are two voter sets, and each needs a majority.
    let outgoing = spare_voter_count(status, MemberRole::votes_in_outgoing);
    let incoming = spare_voter_count(status, MemberRole::votes_in_incoming);
    Some(outgoing.min(incoming))
}

/// Returns the number of healthy voters in one set, minus the set's majority.
fn spare_voter_count(leader: &StatusReply, is_in_set: fn(MemberRole) -> bool) -> u64 {
    let voters = leader.configuration.members().iter().filter(|member| is_in_set(member.standing));
    let majority = voters.clone().count() / 2 + 1;
    let healthy_count = voters.filter(|member| is_healthy_voter(member, leader)).count();
    healthy_count.saturating_sub(majority) as u64
}

fn is_healthy_voter(member: &MemberInfo, leader: &StatusReply) -> bool {
    // A member without an incarnation (the id of a data directory) is a placeholder that no node
    // has taken yet.
    let Some(identity) = member.identity() else { return false };
    if identity == leader.node {
        return true;
    }
    // Both times are on the clock with which the leader timestamps entries: `log_time` is its
    // current reading, and `applied_time` is the timestamp of the last applied entry.
    let since_last_entry =
        Duration::from_nanos(leader.log_time.0.saturating_sub(leader.applied_time.0));
    let is_healthy = |peer: &PeerReport| {
        let has_recent_contact = peer.heard_ago.is_some_and(|elapsed| elapsed < CONTACT_TIMEOUT);
        peer.connected
            && has_recent_contact
            && is_caught_up(peer.matched, leader.commit, since_last_entry)
    };
    leader.peers.iter().any(|peer| peer.member == identity && is_healthy(peer))
}

/// Whether a voter keeps up with the commit index. Heartbeats don't show this: a voter with a full
/// or stuck disk still responds to them.
fn is_caught_up(match_index: Index, commit_index: Index, since_last_entry: Duration) -> bool {
    let tolerated_lag = if since_last_entry < CATCH_UP_TIME { MAX_LAG_ENTRIES } else { 0 };
    match_index + tolerated_lag >= commit_index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_may_lag_under_load_but_not_when_idle() {
        let commit = Index(200_000);
        assert!(is_caught_up(Index(190_000), commit, Duration::ZERO));
        assert!(!is_caught_up(Index(90_000), commit, Duration::ZERO));
        assert!(is_caught_up(commit, commit, CATCH_UP_TIME));
        assert!(!is_caught_up(commit.previous(), commit, CATCH_UP_TIME));
    }
}
