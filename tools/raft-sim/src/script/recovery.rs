//! Whether a cluster works again once nothing goes wrong any more.

use raft_consensus::{Input, Token};
use raft_model::{Index, Member, MemberInfo, Message};

use super::host::Host;

/// How many election timeouts a cluster gets.
const MAX_ELECTION_TIMEOUTS: u32 = 40;

/// How often the clocks are advanced in an election timeout.
const STEPS: u32 = 14;

/// Delivers all messages, completes all work of the disks and lets time pass, until the nodes have
/// a leader and all members commit a new entry. Returns whether they do. Nodes that are down stay
/// down. If no member is, a change of members must be over too.
pub(crate) fn recovers(hosts: &mut [Host], network: &mut Vec<Message>) -> bool {
    let highest = hosts.iter().filter_map(|host| host.raft.as_ref()).map(|raft| raft.last().index);
    let goal = highest.max().unwrap_or(Index::ZERO).next();
    for _ in 0..MAX_ELECTION_TIMEOUTS * STEPS {
        for message in std::mem::take(network) {
            if let Some(to) = running(hosts).find(|host| host.me() == message.to) {
                to.handle(Input::Message(message));
                to.drain(|_, _| {});
            }
        }
        for host in running(hosts) {
            host.advance(host.config.election_timeout / STEPS);
            host.work();
            host.drain(|_, _| {});
            network.extend(host.outbox.drain(..));
        }
        if is_done(hosts, goal) {
            return true;
        }
        let leader = running(hosts).find(|host| host.raft().status().committed_in_term);
        if let Some(leader) = leader.filter(|leader| leader.last_index() < goal) {
            leader.propose(Token(0), b"new".to_vec());
            leader.drain(|_, _| {});
        }
    }
    false
}

/// Lets time pass at a leader to which no message arrives. Returns whether it still leads.
pub(crate) fn leads_alone(leader: &mut Host) -> bool {
    for _ in 0..3 * STEPS {
        leader.advance(leader.config.election_timeout / STEPS);
        leader.drain(|_, _| {});
        leader.outbox.clear();
    }
    leader.raft().leads().is_some()
}

fn running(hosts: &mut [Host]) -> impl Iterator<Item = &mut Host> {
    hosts.iter_mut().filter(|host| host.raft.is_some())
}

/// Whether all members that run have committed the same log, up to `goal` at least.
fn is_done(hosts: &[Host], goal: Index) -> bool {
    let running = || hosts.iter().filter(|host| host.raft.is_some());
    let Some(leader) = running().find(|host| host.raft().status().committed_in_term) else {
        return false;
    };
    let status = leader.raft().status();
    let configuration = &status.configuration.1;
    let is_member = |member: Member| configuration.member(member).is_some();
    let runs = |member: Member| running().any(|host| host.me() == member);
    let all_run = configuration.members().iter().filter_map(MemberInfo::identity).all(runs);
    let last = status.last;
    (!all_run || status.voter && status.change.is_none())
        && last.index >= goal
        && running()
            .filter(|host| is_member(host.me()))
            .all(|host| host.raft().last() == last && host.raft().commit() == last.index)
}

#[cfg(test)]
mod tests {
    use super::super::World;
    use super::*;

    fn cluster(commands: &[&str]) -> (Vec<Host>, Vec<Message>) {
        let mut world = World::default();
        for command in commands {
            world.command(command);
        }
        (world.hosts.into_values().collect(), world.network)
    }

    #[test]
    fn a_cluster_recovers_as_long_as_a_majority_runs() {
        let (mut hosts, mut network) = cluster(&["cluster 3", "crash 2"]);
        assert!(recovers(&mut hosts, &mut network));
        let (mut hosts, mut network) = cluster(&["cluster 3", "crash 2", "crash 3"]);
        assert!(!recovers(&mut hosts, &mut network));
    }

    #[test]
    fn a_leader_steps_down_unless_it_is_the_only_voter() {
        for (nodes, expected) in [("cluster 3", false), ("cluster 1", true)] {
            let (mut hosts, _) = cluster(&[nodes, "campaign 1", "stabilize"]);
            assert!(hosts[0].raft().leads().is_some());
            assert_eq!(leads_alone(&mut hosts[0]), expected);
        }
    }
}
