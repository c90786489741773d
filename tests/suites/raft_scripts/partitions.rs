//! Runs three nodes with every combination of broken one-way links. If two nodes reach each other
//! in both directions, the cluster must commit entries. In any case, terms must not grow without
//! bound.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_consensus::{Input, RoleKind};
use raft_model::Member;
use raft_sim_script::{ScriptHost, bootstrapped_disk, member, test_config, voters};

const STEP_DURATION: Duration = Duration::from_millis(10);

struct TestCluster {
    hosts: Vec<ScriptHost>,
    cut_links: BTreeSet<(Member, Member)>,
}

impl TestCluster {
    fn new(seed: u64) -> TestCluster {
        let mut hosts: Vec<ScriptHost> = (1..=3)
            .map(|id| ScriptHost::new(test_config(member(id)), bootstrapped_disk(&voters(3))))
            .collect();
        for (host, seed_offset) in hosts.iter_mut().zip(1..) {
            host.start(seed * 10 + seed_offset);
        }
        TestCluster { hosts, cut_links: BTreeSet::new() }
    }

    /// Runs the cluster for `duration`, proposing an entry to each leader in every step.
    fn run_for(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / STEP_DURATION.as_millis() {
            let mut messages = Vec::new();
            for host in &mut self.hosts {
                if host.raft().status().role == RoleKind::Leader {
                    host.append_run(vec![b"entry".to_vec()]);
                }
                host.advance(STEP_DURATION);
                host.persist(usize::MAX);
                host.read_log();
                host.drain_outputs(|_, _| {});
                messages.extend(host.outbox.drain(..));
            }
            for message in messages {
                if !self.cut_links.contains(&(message.from, message.to)) {
                    let to = usize::from(message.to.id.number()) - 1;
                    self.hosts[to].handle(Input::Message(message));
                    self.hosts[to].drain_outputs(|_, _| {});
                }
            }
        }
    }

    fn max_commit(&self) -> u64 {
        self.hosts.iter().map(|host| host.raft().status().commit_index.0).max().unwrap_or(0)
    }

    fn max_term(&self) -> u64 {
        self.hosts.iter().map(|host| host.raft().status().term.0).max().unwrap_or(0)
    }
}

#[test]
fn any_connected_pair_keeps_committing_with_stable_terms() {
    let links: Vec<(Member, Member)> = (1..=3)
        .flat_map(|from| (1..=3).map(move |to| (from, to)))
        .filter(|(from, to)| from != to)
        .map(|(from, to)| (member(from), member(to)))
        .collect();
    // Bit `i` of the mask cuts `links[i]`.
    for mask in 0..1_u32 << links.len() {
        let mut cluster = TestCluster::new(u64::from(mask));
        cluster.run_for(Duration::from_millis(500));
        assert!(cluster.max_commit() > 1, "mask {mask}: no leader although all links are up");
        let is_cut = |i: &usize| mask >> i & 1 == 1;
        cluster.cut_links = (0..links.len()).filter(is_cut).map(|i| links[i]).collect();
        let can_commit = links.iter().any(|&(from, to)| {
            !cluster.cut_links.contains(&(from, to)) && !cluster.cut_links.contains(&(to, from))
        });
        // Long enough for the old leader to step down, and for several elections.
        cluster.run_for(Duration::from_millis(1500));
        let (commit_before, term_before) = (cluster.max_commit(), cluster.max_term());
        cluster.run_for(Duration::from_millis(1500));
        let new_commits = cluster.max_commit() - commit_before;
        assert_eq!(new_commits > 0, can_commit, "links {mask:06b}: {new_commits} committed");
        let term_increase = cluster.max_term() - term_before;
        assert!(term_increase <= 1, "links {mask:06b}: the term rose by {term_increase}");
        cluster.cut_links.clear();
        cluster.run_for(Duration::from_millis(800));
        let terms: BTreeSet<u64> =
            cluster.hosts.iter().map(|host| host.raft().status().term.0).collect();
        assert_eq!(terms.len(), 1, "links {mask:06b}: terms differ after healing");
    }
}
