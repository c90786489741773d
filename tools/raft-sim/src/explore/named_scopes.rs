//! The predefined scopes of the model checker, `raft-sim explore`. A *scope* defines an initial
//! cluster and limits the events to explore. The setup commands are described in
//! `script/commands.rs`.
//!
//! `recovery_interval: n` checks in every n-th state that the cluster can recover. `voter_sets` are
//! the targets of membership changes, as bit masks in which bit 0 is node 1.

use super::scope::Scope;

/// A scope that can be selected by name in `raft-sim explore`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedScope {
    /// The name used on the command line.
    pub name: &'static str,
    /// A one-line description, printed by `--list`.
    pub description: &'static str,
    /// The scope itself.
    pub scope: Scope,
}

/// Node 1 becomes the leader of term 1, and all nodes commit its first entry.
const ELECT_LEADER: &[&str] =
    &["quietly campaign 1", "quietly stabilize", "quietly tick 1 20ms", "quietly stabilize"];

/// The leader appends two entries that no other node receives.
const APPEND_UNREPLICATED: &[&str] = &["cut 1", "quietly propose 1 x y", "persist 1", "heal 1"];

/// Node 3 lacks entries that the leader has compacted.
const COMPACT_PAST_FOLLOWER: &[&str] = &[
    "cut 3",
    "quietly propose 1 a",
    "quietly stabilize 1 2",
    "quietly snapshot 1 2",
    "quietly propose 1 b",
    "quietly stabilize 1 2",
    "quietly snapshot 1 2",
    "quietly compact 1 to=99",
    "heal 3",
    "connect 1 3",
];

/// The leader replaces itself with node 4.
const REPLACE_LEADER: &[&str] = &["quietly members 1 voters=2,3,4", "quietly stabilize 1 4"];

/// Node 1 leads four nodes, and has started to remove node 4 when it is partitioned. From then on
/// it reaches only node 2, and node 3 reaches only node 4.
const PARTITION_DURING_REMOVAL: &[&str] =
    &["cut 1", "quietly members 1 voters=1,2,3", "persist 1", "heal 1", "cut 1-3 1-4 2-3"];

/// The leader replaces node 3 with node 4, which has caught up. Nodes 2 and 3 haven't received the
/// change yet.
const REPLACE_FOLLOWER: &[&str] = &["quietly members 1 voters=1,2,4", "quietly stabilize 1 4"];

fn setup_script(cluster_args: &str, commands: &[&[&str]]) -> String {
    format!("cluster {cluster_args} election=40ms\n\n{}", commands.concat().join("\n\n"))
}

/// Returns all predefined scopes.
#[must_use]
pub fn predefined_scopes() -> Vec<NamedScope> {
    let new_cluster = Scope::two_elections();
    let with_leader = Scope {
        max_elections: 1,
        setup: setup_script("3 pre-vote=off", &[ELECT_LEADER]),
        ..new_cluster.clone()
    };
    [
        election_scopes(&new_cluster, &with_leader),
        closed_port_scopes(),
        request_scopes(&with_leader),
        membership_scopes(&new_cluster, &with_leader),
        snapshot_scopes(&with_leader),
        rollback_scopes(),
    ]
    .concat()
}

/// Scopes in which a node restarts from an old disk image, to test the rollback protocol. The image
/// lacks one write and `rollback_terms` terms. The *witness* is the only other node that holds that
/// write.
fn rollback_scopes() -> Vec<NamedScope> {
    let base = Scope {
        max_elections: 1,
        max_crashes: 1,
        recovery_interval: 5,
        ..Scope::with_setup("cluster 3")
    };
    vec![
        NamedScope {
            name: "rollback",
            description: "a node restarts from an old disk image, and the only witness has restarted",
            scope: Scope { rollback_terms: Some(0), max_elections: 2, ..base.clone() },
        },
        NamedScope {
            name: "rollback-one-term",
            description: "the image lacks a vote, so a term may get two leaders",
            scope: Scope { rollback_terms: Some(1), max_entries: 1, ..base.clone() },
        },
        NamedScope {
            name: "rollback-two-terms",
            description: "the witness may return with a higher term than the majority's",
            scope: Scope { rollback_terms: Some(2), max_heartbeats: 1, ..base.clone() },
        },
        NamedScope {
            name: "rollback-paused-leader",
            description: "the leader of the image's term resumes, and reads old responses",
            scope: Scope {
                rollback_terms: Some(1),
                has_paused_leader: true,
                max_crashes: 0,
                max_entries: 1,
                max_heartbeats: 2,
                ..base
            },
        },
    ]
}

/// Scopes for elections, crashes and diverging logs.
fn election_scopes(new_cluster: &Scope, with_leader: &Scope) -> Vec<NamedScope> {
    vec![
        NamedScope {
            name: "elections",
            description: "three elections, including concurrent candidates",
            scope: Scope { max_elections: 3, ..new_cluster.clone() },
        },
        NamedScope {
            name: "split-votes",
            description: "nodes whose clocks run in step, so that only randomness resolves a split vote",
            scope: Scope { recovery_interval: 5, ..new_cluster.clone() },
        },
        NamedScope {
            name: "crashes",
            description: "two elections and a crash",
            scope: Scope { max_crashes: 1, ..new_cluster.clone() },
        },
        NamedScope {
            name: "entries",
            description: "two elections and an entry, with a message that arrives twice or out of order",
            scope: Scope {
                max_entries: 1,
                max_duplicates: 1,
                max_reorderings: 1,
                ..with_leader.clone()
            },
        },
        NamedScope {
            name: "runs",
            description: "two elections and two entries, appended singly or as one run",
            scope: Scope { max_entries: 2, ..with_leader.clone() },
        },
        NamedScope {
            name: "logs",
            description: "two elections after a leader has written unreplicated entries",
            scope: Scope {
                max_elections: 2,
                recovery_interval: 5,
                setup: setup_script("3 pre-vote=off", &[ELECT_LEADER, APPEND_UNREPLICATED]),
                ..new_cluster.clone()
            },
        },
        NamedScope {
            name: "pre-vote",
            description: "nodes that run a pre-vote before they campaign",
            scope: Scope {
                max_elections: 2,
                recovery_interval: 20,
                setup: setup_script("3", &[ELECT_LEADER, APPEND_UNREPLICATED]),
                ..new_cluster.clone()
            },
        },
    ]
}

/// Scopes in which followers don't wait for the election timeout, although their leader may still
/// be running.
fn closed_port_scopes() -> Vec<NamedScope> {
    let connect_followers: &[&str] = &["connect 2 3", "connect 3 2"];
    let scope = |cluster_args| Scope {
        max_closed_ports: 2,
        recovery_interval: 50,
        ..Scope::with_setup(&setup_script(cluster_args, &[ELECT_LEADER, connect_followers]))
    };
    vec![
        NamedScope {
            name: "closed-ports",
            description: "followers that find their leader's port closed, whether or not it runs",
            scope: scope("3"),
        },
        NamedScope {
            name: "leases",
            description: "like closed-ports, with followers that have granted leases",
            scope: Scope { max_elections: 1, ..scope("3 leases=on") },
        },
    ]
}

/// Scopes for client requests and disk faults.
fn request_scopes(with_leader: &Scope) -> Vec<NamedScope> {
    vec![
        NamedScope {
            name: "reads",
            description: "a read at any node, while a leader is replaced",
            scope: Scope { max_reads: 1, max_entries: 1, ..with_leader.clone() },
        },
        NamedScope {
            name: "reads-and-crashes",
            description: "two reads at nodes that crash",
            scope: Scope {
                max_elections: 0,
                max_reads: 2,
                max_entries: 1,
                max_crashes: 1,
                ..with_leader.clone()
            },
        },
        NamedScope {
            name: "full-disks",
            description: "nodes that have disk space for the term and vote, but initially not for entries",
            scope: Scope { max_full_disks: 1, max_entries: 1, ..with_leader.clone() },
        },
        NamedScope {
            name: "transfers",
            description: "a leader that transfers its leadership, or should because its disk is stalled",
            scope: Scope {
                max_elections: 0,
                max_transfers: 1,
                max_stalls: 1,
                max_entries: 1,
                max_heartbeats: 1,
                recovery_interval: 500,
                ..with_leader.clone()
            },
        },
    ]
}

/// Scopes for membership changes.
fn membership_scopes(new_cluster: &Scope, with_leader: &Scope) -> Vec<NamedScope> {
    vec![
        NamedScope {
            name: "members",
            description: "a membership change that replaces one of three voters",
            scope: Scope {
                max_membership_changes: 1,
                voter_sets: vec![0b1011, 0b1110],
                max_elections: 0,
                recovery_interval: 100,
                setup: setup_script("3 spare=1 pre-vote=off", &[ELECT_LEADER]),
                ..with_leader.clone()
            },
        },
        NamedScope {
            name: "two-changes",
            description: "membership changes by two leaders in a cluster of four nodes",
            scope: Scope {
                max_membership_changes: 2,
                voter_sets: vec![0b0111, 0b1110],
                setup: setup_script("4 pre-vote=off", &[ELECT_LEADER]),
                ..with_leader.clone()
            },
        },
        NamedScope {
            name: "joint",
            description: "each step of a membership change, with the leader or another node down",
            scope: Scope {
                max_elections: 0,
                recovery_interval: 1,
                setup: setup_script("3 spare=1 pre-vote=off", &[ELECT_LEADER, REPLACE_FOLLOWER]),
                ..new_cluster.clone()
            },
        },
        NamedScope {
            name: "leaving",
            description: "a leader that crashes while it is being removed",
            scope: Scope {
                max_elections: 0,
                max_crashes: 1,
                recovery_interval: 500,
                setup: setup_script("3 spare=1 pre-vote=off", &[ELECT_LEADER, REPLACE_LEADER]),
                ..new_cluster.clone()
            },
        },
        NamedScope {
            name: "last-voter",
            description: "a leader of two nodes that removes itself, and crashes",
            scope: Scope {
                max_elections: 2,
                max_crashes: 1,
                recovery_interval: 1,
                setup: setup_script(
                    "2 pre-vote=off",
                    &[ELECT_LEADER, &["quietly members 1 voters=2"]],
                ),
                ..with_leader.clone()
            },
        },
        NamedScope {
            name: "replaced-change",
            description: "a membership change that another leader replaces with its own",
            scope: Scope {
                max_elections: 2,
                max_heartbeats: 1,
                max_membership_changes: 1,
                voter_sets: vec![0b1110],
                setup: setup_script("4 pre-vote=off", &[ELECT_LEADER, PARTITION_DURING_REMOVAL]),
                ..new_cluster.clone()
            },
        },
    ]
}

/// Scopes for snapshots and log compaction.
fn snapshot_scopes(with_leader: &Scope) -> Vec<NamedScope> {
    vec![
        NamedScope {
            name: "snapshots",
            description: "a snapshot for a member that lacks compacted entries, while a leader is replaced",
            scope: Scope {
                recovery_interval: 50,
                setup: setup_script(
                    "3 pre-vote=off inflight=1600",
                    &[ELECT_LEADER, COMPACT_PAST_FOLLOWER],
                ),
                ..with_leader.clone()
            },
        },
        NamedScope {
            name: "compaction",
            description: "nodes that compact their logs and crash",
            scope: Scope {
                max_elections: 0,
                max_entries: 1,
                max_heartbeats: 1,
                max_crashes: 1,
                recovery_interval: 500,
                setup: setup_script(
                    "3 pre-vote=off inflight=1600",
                    &[ELECT_LEADER, COMPACT_PAST_FOLLOWER],
                ),
                ..with_leader.clone()
            },
        },
    ]
}
