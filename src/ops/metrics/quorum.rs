//! How close a cluster is to losing its majority.

use std::time::Duration;

use raft_model::{Index, MemberInfo, MemberRole};
use raft_wire::{PeerReport, StatusReply, StatusRole};

/// A voter that the leader hasn't heard for this long counts as failed, although it is still connected.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// A voter that lags by more than this many entries counts as failed. Heavy load alone causes less.
const MAX_LAG_ENTRIES: u64 = 100_000;

/// After this time without a new entry, a voter that lags at all counts as failed.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

pub(super) fn voter_count(status: &StatusReply) -> u64 {
    status.configuration.members().iter().filter(|member| member.standing.votes()).count() as u64
}

/// How many more voters may fail. Only a leader knows that.
pub(super) fn tolerated_failures(status: &StatusReply) -> Option<u64> {
    if status.role != StatusRole::Leader {
        return None;
    }
    // During a change of members there are two sets of voters, and both need a majority.
    let outgoing = spare_voters(status, MemberRole::votes_in_outgoing);
    let incoming = spare_voters(status, MemberRole::votes_in_incoming);
    Some(outgoing.min(incoming))
}

/// How many more working voters one set has than its majority needs.
fn spare_voters(leader: &StatusReply, is_in_set: fn(MemberRole) -> bool) -> u64 {
    let voters = leader.configuration.members().iter().filter(|member| is_in_set(member.standing));
    let majority = voters.clone().count() / 2 + 1;
    let healthy = voters.filter(|member| is_healthy_voter(member, leader)).count();
    healthy.saturating_sub(majority) as u64
}

fn is_healthy_voter(member: &MemberInfo, leader: &StatusReply) -> bool {
    // A member without an incarnation is a place that no node has taken yet.
    let Some(identity) = member.identity() else { return false };
    if identity == leader.node {
        return true;
    }
    // `log_time` is the leader's present log time, and `applied_time` that of its last applied entry.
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

/// Whether a voter stores what is committed. One with a full or stuck disk still answers heartbeats.
fn is_caught_up(matched: Index, commit: Index, since_last_entry: Duration) -> bool {
    let tolerated_lag = if since_last_entry < CATCH_UP_TIME { MAX_LAG_ENTRIES } else { 0 };
    matched + tolerated_lag >= commit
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
