//! Liveness checks: whether a cluster recovers once the faults have stopped.

use raft_consensus::Input;
use raft_model::{Index, Member, MemberInfo, Message};

use super::host::ScriptHost;

/// The number of election timeouts within which a cluster must recover.
const MAX_ELECTION_TIMEOUTS: u32 = 40;

/// How often the clocks are advanced in an election timeout.
const TICKS_PER_TIMEOUT: u32 = 14;

/// Delivers all messages, completes all disk I/O and advances time until there is a leader and all
/// members commit a new entry. Returns whether that happens in time. Nodes that are down stay down.
/// If all members are running, any membership change must complete too.
pub fn try_recover(hosts: &mut [ScriptHost], network: &mut Vec<Message>) -> bool {
    let last_indexes =
        hosts.iter().filter_map(|host| host.raft.as_ref()).map(|raft| raft.last_log_id().index);
    let target_index = last_indexes.max().unwrap_or(Index::ZERO).next();
    for _ in 0..MAX_ELECTION_TIMEOUTS * TICKS_PER_TIMEOUT {
        for message in std::mem::take(network) {
            if let Some(receiver) =
                running_hosts(hosts).find(|host| host.local_member() == message.to)
            {
                receiver.handle(Input::Message(message));
                receiver.drain_outputs(|_, _| {});
            }
        }
        for host in running_hosts(hosts) {
            host.advance(host.config.election_timeout / TICKS_PER_TIMEOUT);
            host.complete_io();
            host.drain_outputs(|_, _| {});
            network.extend(host.outbox.drain(..));
        }
        if has_converged(hosts, target_index) {
            return true;
        }
        let leader = running_hosts(hosts).find(|host| host.raft().status().has_committed_in_term);
        if let Some(leader) = leader.filter(|leader| leader.last_index() < target_index) {
            leader.append_run(vec![b"new".to_vec()]);
            leader.drain_outputs(|_, _| {});
        }
    }
    false
}

/// Advances time by three election timeouts on a leader that receives no messages. Returns whether
/// it is still the leader.
pub fn stays_leader_when_isolated(leader: &mut ScriptHost) -> bool {
    for _ in 0..3 * TICKS_PER_TIMEOUT {
        leader.advance(leader.config.election_timeout / TICKS_PER_TIMEOUT);
        leader.drain_outputs(|_, _| {});
        leader.outbox.clear();
    }
    leader.raft().leadership_term().is_some()
}

fn running_hosts(hosts: &mut [ScriptHost]) -> impl Iterator<Item = &mut ScriptHost> {
    hosts.iter_mut().filter(|host| host.raft.is_some())
}

/// Whether all running members have committed the same log, at least up to `target_index`. If no
/// member is down, the leader must also be a voter, with no membership change in progress.
fn has_converged(hosts: &[ScriptHost], target_index: Index) -> bool {
    let running = || hosts.iter().filter(|host| host.raft.is_some());
    let Some(leader) = running().find(|host| host.raft().status().has_committed_in_term) else {
        return false;
    };
    let status = leader.raft().status();
    let configuration = &status.configuration.1;
    let is_member = |member: Member| configuration.member(member).is_some();
    let is_running = |member: Member| running().any(|host| host.local_member() == member);
    let all_running =
        configuration.members().iter().filter_map(MemberInfo::identity).all(is_running);
    let last_id = status.last_log_id;
    (!all_running || status.is_voter && status.membership_change.is_none())
        && last_id.index >= target_index
        && running().filter(|host| is_member(host.local_member())).all(|host| {
            host.raft().last_log_id() == last_id && host.raft().commit_index() == last_id.index
        })
}
