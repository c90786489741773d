//! A cluster of each release is upgraded node by node, while clients of both versions use it.
//! `gate/earlier.rs` does that with gates and users.

pub(crate) mod interfaces;

use raft_node::client::{Failure, Reason};
use raft_node::kv::{Action, FEATURE_LEVEL, TransactionBuilder};
use raft_node::wire::RefusalCode;
use rustix::process::Signal;

use crate::bench::{
    Cluster, Earlier, Load, Process, Release, Shape, lead, program, raft_ctl, wait_for,
};
use crate::forming::wait_for_level;

/// A transaction that needs a higher feature level than version 0.1 has.
const NEWER: &str = "if version(greeting) >= 1; then put newer yes";

/// The client of a release, which counts its changes.
struct Old<'a> {
    programs: &'a Earlier,
    changes: u32,
}

impl Old<'_> {
    /// Runs a command, which must succeed, and returns what it printed.
    #[track_caller]
    fn ctl(&self, cluster: &Cluster, arguments: &[&str]) -> String {
        wait_for("the cluster to serve an old client", || {
            let output = self.programs.raft_ctl(cluster).args(arguments).output();
            let output = output.expect("raft-ctl starts");
            let errors = String::from_utf8_lossy(&output.stderr);
            let code = output.status.code();
            // While leadership changes, a request may be refused or its outcome unknown.
            assert!(matches!(code, Some(0 | 4 | 5)), "{arguments:?}: {code:?} {errors}");
            (code == Some(0)).then(|| String::from_utf8(output.stdout).expect("it writes UTF-8"))
        })
    }

    /// Uses the cluster in every way. Each change takes effect exactly once.
    #[track_caller]
    fn use_all(&mut self, cluster: &Cluster) {
        self.changes += 1;
        let number = self.changes.to_string();
        self.ctl(cluster, &["--client-id", "old", "--seq", &number, "incr", "old"]);
        let found = self.ctl(cluster, &["get", "old", "--raw"]);
        assert_eq!(found.trim_end(), self.changes.to_string());
        self.ctl(cluster, &["status", "--json"]);
        self.ctl(cluster, &["members", "ls", "--json"]);
        self.ctl(cluster, &["session", "ls", "--json"]);
        self.ctl(cluster, &["snapshot", "trigger", "--json"]);
        self.ctl(cluster, &["snapshot", "ls", "--json"]);
        self.ctl(cluster, &["export"]);
    }
}

/// Requests a change that needs a higher feature level than version 0.1 has, and returns why it was refused.
fn newest(cluster: &Cluster) -> Option<Reason> {
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::Replace { key: b"newest", value: b"yes" });
    let transaction = builder.transaction().expect("it is short");
    match cluster.library_client().transact(&transaction) {
        Err(Failure::Refused(refused)) => Some(refused.reason),
        Err(Failure::Unknown(unknown)) => panic!("no leader has failed: {unknown}"),
        Ok(_) => None,
    }
}

/// Runs `NEWER` with the present `raft-ctl`, and returns its exit code and output.
fn newer(cluster: &Cluster) -> (Option<i32>, String) {
    let output = raft_ctl(cluster).args(["txn", NEWER, "--json"]).output().expect("it starts");
    (output.status.code(), String::from_utf8(output.stdout).expect("it writes UTF-8"))
}

#[track_caller]
fn assert_refused(cluster: &Cluster) {
    let (code, output) = newer(cluster);
    assert!(code == Some(2) && output.contains("\"unsupported\""), "{code:?} {output}");
    let reason = newest(cluster);
    let is_unsupported =
        matches!(reason, Some(Reason::Node { code: RefusalCode::Unsupported, .. }));
    assert!(is_unsupported, "{reason:?}");
}

/// Checks that all nodes have the same state hash at a checkpoint that covers all entries committed
/// so far.
#[track_caller]
pub(crate) fn assert_same_state(cluster: &Cluster) {
    let commit = cluster.wait_for_leading().commit;
    let hashes = wait_for("all nodes to reach the same checkpoint", || {
        // A snapshot begins with a checkpoint.
        raft_ctl(cluster).args(["snapshot", "trigger"]).output().expect("raft-ctl starts");
        let all: Vec<_> = cluster.ids().map(|id| cluster.wait_for_status(id)).collect();
        let checkpoint = all[0].state_hash_index;
        let is_reached =
            checkpoint >= commit && all.iter().all(|it| it.state_hash_index == checkpoint);
        is_reached.then(|| all.iter().map(|it| it.state_hash).collect::<Vec<_>>())
    });
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "the states differ: {hashes:x?}");
}

/// The two versions of `raft`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Version {
    Old,
    Present,
}

/// Restarts a node with this version. Meanwhile the `leader` writes so much, and removes so much of
/// its log, that the node must read a snapshot which the leader's version has written.
#[track_caller]
fn restart(cluster: &mut Cluster, old: &Old<'_>, id: u16, version: Version, leader: u16) {
    lead(cluster, leader);
    let last = cluster.wait_for_status(id).last;
    cluster.node(id).signal(Signal::TERM);
    assert_eq!(cluster.node(id).wait(), 0, "{}", cluster.node(id).output());
    let (mut client, large) = (cluster.client(), "x".repeat(1 << 20));
    for _ in 0..17 {
        client.put_until_done("large", &large);
    }
    wait_for("the log to be compacted", || {
        old.ctl(cluster, &["snapshot", "trigger"]);
        (cluster.status(leader)?.first > last.next()).then_some(())
    });
    match version {
        Version::Old => cluster.start_node_of(id, &old.programs.raft()),
        Version::Present => cluster.start_node(id),
    }
    cluster.node(id).wait_for_output("snapshot_installed");
    cluster.wait_until_all_answer();
}

#[test]
#[ignore = "needs the git history"]
fn a_cluster_is_upgraded_node_by_node_and_new_commands_wait_for_the_last_node() {
    Earlier::find_since(Release::V0_1).for_each(upgrade);
}

fn upgrade(programs: &Earlier) {
    programs.build();
    // The same leader must stay while a request is tried.
    let mut cluster = Cluster::new(&Shape { election_timeout: "2s", ..Shape::default() });
    cluster.configure("[Snapshot]\nKeepEntries = 0\nMaxLagSize = 0B");
    for id in cluster.ids() {
        cluster.start_node_of(id, &programs.raft());
    }
    cluster.wait_for_leader();
    let load = Load::start(&cluster, 2);
    let mut old = Old { programs, changes: 0 };
    old.use_all(&cluster);
    old.ctl(&cluster, &["put", "greeting", "hello"]);

    // Until the last node is upgraded, each of them can go back.
    for (id, version, leader) in [
        (1, Version::Present, 3),
        (2, Version::Old, 1),
        (1, Version::Old, 3),
        (1, Version::Present, 2),
        (2, Version::Present, 3),
    ] {
        restart(&mut cluster, &old, id, version, leader);
        for leader in [id, 3] {
            lead(&cluster, leader);
            load.wait_for_writes(30);
            old.use_all(&cluster);
            assert_same_state(&cluster);
            assert_eq!(
                cluster.wait_for_status(leader).feature_level,
                programs.release.feature_level()
            );
            // Level 6 has no command that a client could send.
            if programs.release == Release::V0_1 {
                assert_refused(&cluster);
            }
        }
    }
    restart(&mut cluster, &old, 3, Version::Present, 1);
    wait_for_level(&cluster, FEATURE_LEVEL);
    wait_for("the new commands", || newest(&cluster).is_none().then_some(()));
    assert_eq!(newer(&cluster).0, Some(0));
    old.use_all(&cluster);
    load.wait_for_writes(30);
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();

    // From now on, an old node refuses to start, and changes nothing.
    cluster.node(1).signal(Signal::TERM);
    assert_eq!(cluster.node(1).wait(), 0);
    cluster.start_node_of(1, &programs.raft());
    assert_eq!(cluster.node(1).wait(), 78, "{}", cluster.node(1).output());
    cluster.start_node(1);
    cluster.wait_until_all_have_caught_up();
}

#[test]
#[ignore = "needs the git history"]
fn initial_members_of_two_versions_begin_with_the_level_of_the_older_one() {
    for programs in Earlier::find_since(Release::V0_1) {
        programs.build();
        let mut cluster = Cluster::new(&Shape::default());
        cluster.start_node(1);
        cluster.start_node(2);
        cluster.start_node_of(3, &programs.raft());
        cluster.node(1).wait_for_output("serving");
        cluster.node(3).kill();
        // Only the founder has certainly met all the others.
        lead(&cluster, 1);
        wait_for_level(&cluster, programs.release.feature_level());
        cluster.start_node_of(3, &programs.raft());
        cluster.client().put_until_done("greeting", "hello");
        cluster.wait_until_all_have_caught_up();
    }
}

#[test]
#[ignore = "needs the git history"]
fn a_node_that_does_not_know_the_feature_level_is_not_added() {
    for programs in Earlier::find_since(Release::V0_1) {
        programs.build();
        let mut cluster = Cluster::new(&Shape::default());
        cluster.start_node_with(1, &["--form"]);
        cluster.start_node_with(2, &["--form"]);
        wait_for_level(&cluster, FEATURE_LEVEL);
        let members = |arguments: &[&str]| {
            let mut command = raft_ctl(&cluster);
            command.arg("members").args(arguments).args(["--yes", "--json", "--timeout", "60s"]);
            String::from_utf8(command.output().expect("it starts").stdout).expect("it writes UTF-8")
        };
        members(&["rm", "3"]);
        let mut old = program(&programs.raft());
        old.current_dir(cluster.directory())
            .arg("-c")
            .arg(cluster.config_path())
            .args(["-n", "3", "--join"]);
        let _old = Process::start(old, "the old node", cluster.directory().join("old"));
        let (host, port) = cluster.address(3);
        let told = members(&["add", &format!("{host}:{port}")]);
        assert!(
            told.contains(r#""code":"unsupported""#) && told.contains("node 3 supports"),
            "{told}"
        );
        assert_eq!(cluster.wait_for_leading().configuration.members().len(), 2);
    }
}

#[test]
#[ignore = "needs the git history"]
fn an_old_client_gets_no_answer_that_it_cannot_read() {
    let programs = Earlier::find(Release::V0_1);
    programs.build();
    let cluster = Cluster::start(&Shape { nodes: 1, ..Shape::default() });
    wait_for("the new commands", || newest(&cluster).is_none().then_some(()));
    let (mut inner, mut outer) = (TransactionBuilder::default(), TransactionBuilder::default());
    inner.then_do(&Action::Get { key: b"newest" });
    outer.then_do(&Action::Nested(inner.transaction().expect("it is short")));
    let mut client = cluster.library_client();
    client.open_session(b"newer").expect("the cluster serves");
    client.transact(&outer.transaction().expect("it is short")).expect("the cluster serves");
    let outcomes = ["1", "2"].map(|number| {
        let mut outcome = programs.raft_ctl(&cluster);
        outcome.args(["--client-id", "newer", "--seq", number, "outcome", "--json"]);
        String::from_utf8(outcome.output().expect("it starts").stdout).expect("it writes UTF-8")
    });
    let is_refused = |outcome: &String| outcome.contains("\"code\":\"unsupported\"");
    assert_eq!(outcomes.iter().filter(|outcome| is_refused(outcome)).count(), 1, "{outcomes:?}");
}
