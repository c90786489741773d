//! The leader dies at each step of a membership change: the next one completes the change, or it
//! has never begun.

use std::collections::BTreeMap;
use std::fs;

use raft_model::{MemberInfo, MemberRole};
use raft_test_cluster::harness::{
    Cluster, Shape, Tap, Taps, Withheld, label, wait_for, wait_until,
};
use raft_wire::{StatusReply, StatusRole};

use crate::load::Load;

/// A membership change that an operator asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Procedure {
    /// Node 4 is added.
    Add,
    /// The follower with the highest number is removed.
    Remove,
    /// The follower with the highest number has lost its disk and is replaced.
    Replace,
}

/// What becomes of a change whose leader dies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    /// No other node has received it.
    NeverBegun,
    /// The next leader completes it while the dead one stays down.
    GoesOn,
    /// The same, but the dead leader's vote is needed.
    GoesOnWithIt,
}

/// A cluster whose members talk to each other through taps.
pub(crate) struct Tapped {
    pub(crate) taps: Taps,
    /// For each node, the tap at its address, and the flag that makes the node listen at another
    /// one.
    nodes: BTreeMap<u16, (Tap, String)>,
    pub(crate) cluster: Cluster,
}

impl Tapped {
    pub(crate) fn start(shape: Shape) -> Tapped {
        let cluster = Cluster::new(&Shape { spares: 1, ..shape });
        let taps = Taps::default();
        let tap = |id| {
            let (host, port) = cluster.address(id);
            let behind = cluster.another_port();
            let listen = format!("Node.{}.Listen={host}:{behind}", label(id));
            (id, (taps.tap((host, port), (host, behind)), listen))
        };
        let tapped = cluster.ids().map(tap).collect();
        let mut tapped = Tapped { taps, nodes: tapped, cluster };
        for id in 1..=shape.nodes {
            tapped.start_node(id, &[]);
        }
        tapped.cluster.wait_for_leader();
        tapped
    }

    pub(crate) fn start_node(&mut self, id: u16, flags: &[&str]) {
        let (_, listen) = &self.nodes[&id];
        let flags = [&["--set", listen], flags].concat();
        self.cluster.start_node_with(id, &flags);
    }

    /// The status of the leader.
    fn leader(&self) -> Option<StatusReply> {
        let all = self.cluster.ids().filter_map(|id| self.cluster.status(id));
        let leaders = all.filter(|status| status.role == StatusRole::Leader);
        leaders.max_by_key(|status| status.term)
    }

    /// The configuration, once a leader reports it as committed.
    fn committed_members(&self) -> Vec<MemberInfo> {
        wait_for("a leader to be sure of the members", || {
            let leader = self.leader()?;
            let is_sure = leader.commit == leader.last && leader.applied == leader.commit;
            (is_sure || leader.commit > leader.configuration_index).then_some(leader)
        })
        .configuration
        .members()
        .to_vec()
    }

    fn wait_for_voters(&self, voters: &[u16]) {
        wait_for("the change to be over", || {
            let leader = self.leader()?;
            let members = leader.configuration.members();
            let is_over = members.iter().all(|member| member.standing == MemberRole::Voter)
                && members.iter().map(|member| member.id.number()).eq(voters.iter().copied());
            (is_over && leader.commit >= leader.configuration_index).then_some(())
        });
    }
}

impl Procedure {
    /// Prepares the change. Returns the arguments for `raft-ctl`, and the voters after the
    /// change.
    fn prepare(self, tapped: &mut Tapped) -> (String, Vec<u16>) {
        let leader = tapped.cluster.wait_for_leader();
        let newcomer = tapped.cluster.ids().last().expect("there is a spare node");
        let all = 1..newcomer;
        let follower = all.clone().rfind(|id| *id != leader).expect("there are several");
        match self {
            Procedure::Add => {
                tapped.start_node(newcomer, &["--join"]);
                tapped.cluster.wait_for_status(newcomer);
                let (host, port) = tapped.cluster.address(newcomer);
                (format!("members add {host}:{port}"), (1..=newcomer).collect())
            }
            Procedure::Remove => {
                let rest = all.filter(|id| *id != follower);
                (format!("members rm {follower}"), rest.collect())
            }
            Procedure::Replace => {
                tapped.cluster.node(follower).kill();
                let lost = tapped.cluster.data_directory(follower);
                fs::remove_dir_all(lost).expect("it can be removed");
                tapped.start_node(follower, &["--join"]);
                tapped.cluster.wait_for_status(follower);
                (format!("members replace {follower}"), all.collect())
            }
        }
    }
}

/// Kills the leader when it has appended the entry that is withheld, so that no other node has it.
fn the_leader_dies(procedure: Procedure, withheld: Withheld, end: End) {
    the_leader_dies_of(3, procedure, withheld, end);
}

fn the_leader_dies_of(nodes: u16, procedure: Procedure, withheld: Withheld, end: End) {
    // The test must kill the leader before the others miss it.
    let mut tapped = Tapped::start(Shape { nodes, election_timeout: "2s", ..Shape::USUAL });
    let load = Load::running(&tapped.cluster);
    let (words, voters) = procedure.prepare(&mut tapped);
    let before = tapped.committed_members();
    tapped.taps.withhold(Some(withheld));
    let operator = tapped.cluster.start_ctl(&format!("{words} --no-wait"));
    let leader = wait_for("an entry to be withheld", || tapped.taps.withheld_from());
    // Otherwise it would retry at the next leader.
    drop(operator);
    if matches!(withheld, Withheld::EntriesFor(_)) {
        wait_for("the change to be prepared", || {
            let leader = tapped.leader().filter(|leader| leader.configuration.is_prepared())?;
            (leader.commit >= leader.configuration_index).then_some(())
        });
    }
    if (procedure, end) == (Procedure::Replace, End::NeverBegun) {
        let new = voters.iter().copied().rfind(|id| *id != leader).expect("there are several");
        tapped.cluster.node(new).wait_for_output(" serving ");
    }
    tapped.cluster.node(leader).kill();
    tapped.taps.withhold(None);
    match end {
        End::NeverBegun => {
            assert_eq!(tapped.committed_members(), before, "{procedure:?} {withheld:?}");
            tapped.start_node(leader, &[]);
            ask_again(&tapped, &words);
        }
        End::GoesOn => {
            tapped.wait_for_voters(&voters);
            load.wait_for_writes(30);
            tapped.start_node(leader, &[]);
        }
        End::GoesOnWithIt => tapped.start_node(leader, &[]),
    }
    tapped.wait_for_voters(&voters);
    load.wait_for_writes(30);
    load.stop_and_check(&tapped.cluster);
    // A retry reports that the change is done.
    ask_again(&tapped, &words);
}

fn ask_again(tapped: &Tapped, words: &str) {
    let line = format!("{words} --timeout 10s");
    wait_until("the change to be done", || tapped.cluster.try_ctl(&line).code == 0);
}

#[test]
fn a_leader_that_dies_before_anybody_has_heard_of_a_new_node_leaves_no_change_behind() {
    the_leader_dies(Procedure::Add, Withheld::Prepared, End::NeverBegun);
}

#[test]
fn a_new_node_that_had_begun_to_catch_up_is_taken_in_by_the_next_leader() {
    the_leader_dies(Procedure::Add, Withheld::EntriesFor(4), End::GoesOn);
}

#[test]
fn a_new_node_whose_leader_has_died_with_the_joint_configuration_is_taken_in_by_the_next() {
    the_leader_dies(Procedure::Add, Withheld::Joint, End::GoesOn);
}

#[test]
fn a_new_node_whose_leader_has_died_with_the_last_configuration_is_taken_in_by_the_next() {
    the_leader_dies(Procedure::Add, Withheld::Over, End::GoesOn);
}

#[test]
fn a_leader_that_dies_before_anybody_has_heard_that_a_node_leaves_leaves_no_change_behind() {
    the_leader_dies(Procedure::Remove, Withheld::Joint, End::NeverBegun);
}

#[test]
fn a_node_whose_leaving_both_sets_have_decided_leaves_though_the_leader_has_died() {
    the_leader_dies(Procedure::Remove, Withheld::Over, End::GoesOnWithIt);
}

#[test]
fn a_node_that_one_member_alone_has_taken_in_waits_until_the_others_do() {
    the_leader_dies_of(5, Procedure::Replace, Withheld::Prepared, End::NeverBegun);
}

#[test]
fn a_lost_node_is_replaced_though_the_leader_has_died_at_each_step() {
    for withheld in [Withheld::Prepared, Withheld::Joint, Withheld::Over] {
        the_leader_dies(Procedure::Replace, withheld, End::GoesOnWithIt);
    }
}
