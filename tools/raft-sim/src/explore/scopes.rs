//! The scopes that have names.

use super::scope::Scope;

/// A scope that `raft-sim explore` knows by its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Named {
    /// Its name.
    pub name: &'static str,
    /// What it is about.
    pub about: &'static str,
    /// The scope itself.
    pub scope: Scope,
}

/// A leader of term 1 whose first entry all nodes have committed.
const LED: &[&str] =
    &["quietly campaign 1", "quietly stabilize", "quietly tick 1 20ms", "quietly stabilize"];

/// The same, and two more entries that only the leader has.
const ALONE: &[&str] = &["cut 1", "quietly propose 1 x y", "persist 1", "heal 1"];

/// Node 3 lacks entries that the leader's log no longer holds.
const BEHIND: &[&str] = &[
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

/// The leader replaces itself by node 4.
const LEAVING: &[&str] = &["quietly members 1 voters=2,3,4", "quietly stabilize 1 4"];

/// Node 1 leads four nodes, and has begun to remove node 4 when it is cut off. From then on it only
/// reaches node 2, and node 3 only node 4.
const CHANGING: &[&str] =
    &["cut 1", "quietly members 1 voters=1,2,3", "persist 1", "heal 1", "cut 1-3 1-4 2-3"];

/// The leader replaces node 3 by node 4, which has caught up. Nodes 2 and 3 know nothing of it yet.
const REPLACING: &[&str] = &["quietly members 1 voters=1,2,4", "quietly stabilize 1 4"];

fn after(cluster: &str, commands: &[&[&str]]) -> String {
    format!("cluster {cluster} election=40ms\n\n{}", commands.concat().join("\n\n"))
}

/// All scopes with names.
#[must_use]
pub fn named() -> Vec<Named> {
    let new = Scope::two_elections();
    let led = Scope { elections: 1, setup: after("3 pre-vote=off", &[LED]), ..new.clone() };
    [
        elections(&new, &led),
        closed_ports(),
        requests(&led),
        members(&new, &led),
        snapshots(&led),
        rollbacks(),
    ]
    .concat()
}

/// An old image of a node, with the rules that protect against it.
fn rollbacks() -> Vec<Named> {
    let new = Scope { elections: 1, crashes: 1, recovery: 5, ..Scope::after("cluster 3") };
    vec![
        Named {
            name: "rollback",
            about: "a node returns on an old image, and the only witness has restarted",
            scope: Scope { rollback: Some(0), elections: 2, ..new.clone() },
        },
        Named {
            name: "rollback-one-term",
            about: "the image lacks a vote, so a term may get two leaders",
            scope: Scope { rollback: Some(1), entries: 1, ..new.clone() },
        },
        Named {
            name: "rollback-two-terms",
            about: "the witness may return with a higher term than the majority's",
            scope: Scope { rollback: Some(2), heartbeats: 1, ..new },
        },
    ]
}

/// Elections, crashes and logs that differ.
fn elections(new: &Scope, led: &Scope) -> Vec<Named> {
    vec![
        Named {
            name: "elections",
            about: "three elections, also with two candidates at a time",
            scope: Scope { elections: 3, ..new.clone() },
        },
        Named {
            name: "split-votes",
            about: "nodes whose clocks run in step, so that only chance ends a split vote",
            scope: Scope { recovery: 5, ..new.clone() },
        },
        Named {
            name: "crashes",
            about: "two elections and a crash",
            scope: Scope { crashes: 1, ..new.clone() },
        },
        Named {
            name: "entries",
            about: "two elections and an entry, with a message that arrives twice or out of order",
            scope: Scope { entries: 1, doubles: 1, reorderings: 1, ..led.clone() },
        },
        Named {
            name: "logs",
            about: "two elections after a leader has written entries that nobody else has",
            scope: Scope {
                elections: 2,
                recovery: 5,
                setup: after("3 pre-vote=off", &[LED, ALONE]),
                ..new.clone()
            },
        },
        Named {
            name: "pre-vote",
            about: "nodes that ask whether they would win, before they stand for election",
            scope: Scope {
                elections: 2,
                recovery: 20,
                setup: after("3", &[LED, ALONE]),
                ..new.clone()
            },
        },
    ]
}

/// Followers that don't wait for the timeout, although their leader may still run.
fn closed_ports() -> Vec<Named> {
    let connected: &[&str] = &["connect 2 3", "connect 3 2"];
    let scope = |cluster| Scope {
        closed_ports: 2,
        recovery: 50,
        ..Scope::after(&after(cluster, &[LED, connected]))
    };
    vec![
        Named {
            name: "closed-ports",
            about: "followers that find their leader's port closed, whether or not it runs",
            scope: scope("3"),
        },
        Named {
            name: "leases",
            about: "the same with followers that have granted leases",
            scope: Scope { elections: 1, ..scope("3 leases=on") },
        },
    ]
}

/// What clients and disks do to a leader.
fn requests(led: &Scope) -> Vec<Named> {
    vec![
        Named {
            name: "reads",
            about: "a read at any node, while a leader is replaced",
            scope: Scope { reads: 1, entries: 1, ..led.clone() },
        },
        Named {
            name: "reads-and-crashes",
            about: "two reads at nodes that crash",
            scope: Scope { elections: 0, reads: 2, entries: 1, crashes: 1, ..led.clone() },
        },
        Named {
            name: "full-disks",
            about: "nodes that have room for term and vote, but not for entries at first",
            scope: Scope { full_disks: 1, entries: 1, ..led.clone() },
        },
        Named {
            name: "transfers",
            about: "a leader that transfers its leadership, or should because its disk stands still",
            scope: Scope {
                elections: 0,
                transfers: 1,
                stalls: 1,
                entries: 1,
                heartbeats: 1,
                recovery: 500,
                ..led.clone()
            },
        },
    ]
}

/// Changes of members.
fn members(new: &Scope, led: &Scope) -> Vec<Named> {
    vec![
        Named {
            name: "members",
            about: "a change from three voters to others",
            scope: Scope {
                changes: 1,
                members: vec![0b1011, 0b1110],
                elections: 0,
                recovery: 100,
                setup: after("3 spare=1 pre-vote=off", &[LED]),
                ..led.clone()
            },
        },
        Named {
            name: "two-changes",
            about: "changes that two leaders of four nodes make",
            scope: Scope {
                changes: 2,
                members: vec![0b0111, 0b1110],
                setup: after("4 pre-vote=off", &[LED]),
                ..led.clone()
            },
        },
        Named {
            name: "joint",
            about: "the steps of a change of members, each with the leader or another node gone",
            scope: Scope {
                elections: 0,
                recovery: 1,
                setup: after("3 spare=1 pre-vote=off", &[LED, REPLACING]),
                ..new.clone()
            },
        },
        Named {
            name: "leaving",
            about: "a leader that is to be removed, and crashes",
            scope: Scope {
                elections: 0,
                crashes: 1,
                recovery: 500,
                setup: after("3 spare=1 pre-vote=off", &[LED, LEAVING]),
                ..new.clone()
            },
        },
        Named {
            name: "last-voter",
            about: "a leader of two nodes that removes itself, and crashes",
            scope: Scope {
                elections: 2,
                crashes: 1,
                recovery: 1,
                setup: after("2 pre-vote=off", &[LED, &["quietly members 1 voters=2"]]),
                ..led.clone()
            },
        },
        Named {
            name: "replaced-change",
            about: "a change of members that another leader replaces by its own",
            scope: Scope {
                elections: 2,
                heartbeats: 1,
                changes: 1,
                members: vec![0b1110],
                setup: after("4 pre-vote=off", &[LED, CHANGING]),
                ..new.clone()
            },
        },
    ]
}

/// Snapshots and removed entries.
fn snapshots(led: &Scope) -> Vec<Named> {
    vec![
        Named {
            name: "snapshots",
            about: "a snapshot for a member that lacks removed entries, while a leader is replaced",
            scope: Scope {
                recovery: 50,
                setup: after("3 pre-vote=off inflight=1600", &[LED, BEHIND]),
                ..led.clone()
            },
        },
        Named {
            name: "compaction",
            about: "nodes that remove entries which snapshots cover, and crash",
            scope: Scope {
                elections: 0,
                entries: 1,
                heartbeats: 1,
                crashes: 1,
                recovery: 500,
                setup: after("3 pre-vote=off inflight=1600", &[LED, BEHIND]),
                ..led.clone()
            },
        },
    ]
}
