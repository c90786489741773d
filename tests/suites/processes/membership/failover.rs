//! Kills the leader at each step of a membership change. Either the next leader completes the
//! change, or the change leaves no trace.
//!
//! A change has up to three configuration entries: prepared (the new members catch up), joint and
//! final. The nodes communicate through proxies that can withhold any of these entries.

use std::collections::BTreeMap;
use std::fs;

use raft_model::{MemberInfo, MemberRole};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, DropRule, FaultInjector, FaultProxy, node_label, wait_for, wait_until,
};
use raft_wire::{StatusReply, StatusRole};

use crate::load::Load;

/// A membership change that an operator requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MembershipOp {
    /// Node 4 is added.
    Add,
    /// The follower with the highest id is removed.
    Remove,
    /// The follower with the highest id has lost its disk and is replaced.
    Replace,
}

/// The expected outcome of a membership change whose leader is killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExpectedOutcome {
    /// No other node has received the change.
    NeverStarted,
    /// The next leader completes the change while the old leader stays down.
    Completes,
    /// The change completes only after the old leader restarts, because its vote is needed.
    CompletesAfterRestart,
}

/// A cluster whose members communicate through fault-injecting proxies.
pub(crate) struct ProxiedCluster {
    pub(crate) faults: FaultInjector,
    /// For each node, the proxy on its advertised address, and the setting that makes the node
    /// itself listen on another port.
    nodes: BTreeMap<u16, (FaultProxy, String)>,
    pub(crate) cluster: Cluster,
}

impl ProxiedCluster {
    pub(crate) fn start(spec: ClusterSpec) -> ProxiedCluster {
        let cluster = Cluster::new(&ClusterSpec { spare_count: 1, ..spec });
        let faults = FaultInjector::default();
        let start_proxy = |id| {
            let (host, port) = cluster.address(id);
            let backend_port = cluster.allocate_port();
            let listen = format!("Node.{}.Listen={host}:{backend_port}", node_label(id));
            (id, (faults.start_proxy((host, port), (host, backend_port)), listen))
        };
        let proxies = cluster.ids().map(start_proxy).collect();
        let mut proxied = ProxiedCluster { faults, nodes: proxies, cluster };
        for id in 1..=spec.node_count {
            proxied.start_node(id, &[]);
        }
        proxied.cluster.wait_for_leader();
        proxied
    }

    pub(crate) fn start_node(&mut self, id: u16, flags: &[&str]) {
        let (_, listen) = &self.nodes[&id];
        let flags = [&["--set", listen], flags].concat();
        self.cluster.start_node_with(id, &flags);
    }

    /// Closes a node's advertised port for good. Its established connections stay open.
    pub(crate) fn refuse_new_connections(&mut self, id: u16) {
        self.nodes.remove(&id);
        let address = self.cluster.address(id);
        wait_until("the proxy to close", || std::net::TcpStream::connect(address).is_err());
    }

    /// Returns the status of the leader with the highest term.
    fn leader_status(&self) -> Option<StatusReply> {
        let statuses = self.cluster.ids().filter_map(|id| self.cluster.status(id));
        let leaders = statuses.filter(|status| status.role == StatusRole::Leader);
        leaders.max_by_key(|status| status.term)
    }

    /// Returns the members, once a leader reports its configuration as committed.
    fn committed_members(&self) -> Vec<MemberInfo> {
        wait_for("a leader with a committed configuration", || {
            let leader = self.leader_status()?;
            let is_fully_applied = leader.commit == leader.last && leader.applied == leader.commit;
            (is_fully_applied || leader.commit > leader.configuration_index).then_some(leader)
        })
        .configuration
        .members()
        .to_vec()
    }

    fn wait_for_voters(&self, voters: &[u16]) {
        wait_for("the membership change to complete", || {
            let leader = self.leader_status()?;
            let members = leader.configuration.members();
            let is_complete = members.iter().all(|member| member.standing == MemberRole::Voter)
                && members.iter().map(|member| member.id.number()).eq(voters.iter().copied());
            (is_complete && leader.commit >= leader.configuration_index).then_some(())
        });
    }
}

impl MembershipOp {
    /// Prepares the change. Returns the arguments for `raft-ctl`, and the voters after the
    /// change.
    fn prepare(self, proxied: &mut ProxiedCluster) -> (String, Vec<u16>) {
        let leader = proxied.cluster.wait_for_leader();
        let new_node = proxied.cluster.ids().last().expect("there is a spare node");
        let member_ids = 1..new_node;
        let follower =
            member_ids.clone().rfind(|id| *id != leader).expect("there should be a follower");
        match self {
            MembershipOp::Add => {
                proxied.start_node(new_node, &["--join"]);
                proxied.cluster.wait_for_status(new_node);
                let (host, port) = proxied.cluster.address(new_node);
                (format!("members add {host}:{port}"), (1..=new_node).collect())
            }
            MembershipOp::Remove => {
                let remaining = member_ids.filter(|id| *id != follower);
                (format!("members rm {follower}"), remaining.collect())
            }
            MembershipOp::Replace => {
                proxied.cluster.node(follower).kill();
                let data_dir = proxied.cluster.data_directory(follower);
                fs::remove_dir_all(data_dir).expect("failed to remove the directory");
                proxied.start_node(follower, &["--join"]);
                proxied.cluster.wait_for_status(follower);
                (format!("members replace {follower}"), member_ids.collect())
            }
        }
    }
}

/// Runs `op` on three nodes, and kills the leader once it has appended an entry that `drop_rule`
/// withholds.
fn kill_leader_during(op: MembershipOp, drop_rule: DropRule, outcome: ExpectedOutcome) {
    kill_leader_in_cluster_of(3, op, drop_rule, outcome);
}

fn kill_leader_in_cluster_of(
    node_count: u16,
    op: MembershipOp,
    drop_rule: DropRule,
    outcome: ExpectedOutcome,
) {
    // The long election timeout lets the test kill the leader before the followers time out.
    let mut proxied = ProxiedCluster::start(ClusterSpec {
        node_count,
        election_timeout: "2s",
        ..ClusterSpec::DEFAULT
    });
    let load = Load::start_and_warm_up(&proxied.cluster);
    let (args, voters) = op.prepare(&mut proxied);
    let initial_members = proxied.committed_members();
    proxied.faults.set_drop_rule(Some(drop_rule));
    let ctl_process = proxied.cluster.start_ctl(&format!("{args} --no-wait"));
    let leader = wait_for("an entry to be withheld", || proxied.faults.dropped_sender());
    // Stop `raft-ctl`, which would otherwise retry at the next leader.
    drop(ctl_process);
    if matches!(drop_rule, DropRule::EntriesFor(_)) {
        wait_for("the change to be prepared", || {
            let leader =
                proxied.leader_status().filter(|leader| leader.configuration.is_prepared())?;
            (leader.commit >= leader.configuration_index).then_some(())
        });
    }
    if (op, outcome) == (MembershipOp::Replace, ExpectedOutcome::NeverStarted) {
        let replacement =
            voters.iter().copied().rfind(|id| *id != leader).expect("there should be a follower");
        proxied.cluster.node(replacement).wait_for_output(" serving ");
    }
    proxied.cluster.node(leader).kill();
    proxied.faults.set_drop_rule(None);
    match outcome {
        ExpectedOutcome::NeverStarted => {
            assert_eq!(proxied.committed_members(), initial_members, "{op:?} {drop_rule:?}");
            proxied.start_node(leader, &[]);
            retry_change(&proxied, &args);
        }
        ExpectedOutcome::Completes => {
            proxied.wait_for_voters(&voters);
            load.wait_for_writes(30);
            proxied.start_node(leader, &[]);
        }
        ExpectedOutcome::CompletesAfterRestart => proxied.start_node(leader, &[]),
    }
    proxied.wait_for_voters(&voters);
    load.wait_for_writes(30);
    load.stop_and_check(&proxied.cluster);
    // A retry reports that the change is done.
    retry_change(&proxied, &args);
}

fn retry_change(proxied: &ProxiedCluster, args: &str) {
    let line = format!("{args} --timeout 10s");
    wait_until("the change to be done", || proxied.cluster.try_ctl(&line).code == 0);
}

#[test]
fn add_leaves_no_trace_if_leader_dies_before_replicating_it() {
    kill_leader_during(MembershipOp::Add, DropRule::PreparedConfig, ExpectedOutcome::NeverStarted);
}

#[test]
fn add_completes_if_leader_dies_during_catch_up() {
    kill_leader_during(MembershipOp::Add, DropRule::EntriesFor(4), ExpectedOutcome::Completes);
}

#[test]
fn add_completes_if_leader_dies_before_replicating_joint_configuration() {
    kill_leader_during(MembershipOp::Add, DropRule::JointConfig, ExpectedOutcome::Completes);
}

#[test]
fn add_completes_if_leader_dies_before_replicating_final_configuration() {
    kill_leader_during(MembershipOp::Add, DropRule::FinalConfig, ExpectedOutcome::Completes);
}

#[test]
fn remove_leaves_no_trace_if_leader_dies_before_replicating_it() {
    kill_leader_during(MembershipOp::Remove, DropRule::JointConfig, ExpectedOutcome::NeverStarted);
}

#[test]
fn remove_completes_if_leader_dies_after_committing_joint_configuration() {
    kill_leader_during(
        MembershipOp::Remove,
        DropRule::FinalConfig,
        ExpectedOutcome::CompletesAfterRestart,
    );
}

#[test]
fn replacement_admitted_only_by_dead_leader_waits_for_other_members() {
    kill_leader_in_cluster_of(
        5,
        MembershipOp::Replace,
        DropRule::PreparedConfig,
        ExpectedOutcome::NeverStarted,
    );
}

#[test]
fn replace_completes_if_leader_dies_at_any_step() {
    for drop_rule in [DropRule::PreparedConfig, DropRule::JointConfig, DropRule::FinalConfig] {
        kill_leader_during(
            MembershipOp::Replace,
            drop_rule,
            ExpectedOutcome::CompletesAfterRestart,
        );
    }
}
