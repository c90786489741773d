//! A cluster of each release is upgraded node by node, while clients of both versions use it.
//! `gate/earlier.rs` does that with gates and users.

mod held_level;
pub(crate) mod interfaces;

use raft_client::{Failure, Reason};
use raft_state::kv::{Action, FEATURE_LEVEL, TransactionBuilder};
use raft_test_cluster::harness::{
    Cluster, Earlier, NOTHING_STAYS, Ran, Release, Shape, assert_contains, lead, program, run,
    wait_for, wait_until,
};
use raft_wire::RefusalCode;

use crate::collections::{self, ALL_TYPES, export, import};
use crate::forming::wait_for_level;
use crate::load::Load;

/// A transaction that needs a higher feature level than version 0.1 has.
const NEWER: &str = "if version(greeting) >= 1; then put newer yes";

const A_LIST: &str = r#"{"key":"list","type":"list","elements":["a"]}"#;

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
            let ran = run(self.programs.raft_ctl(cluster).args(arguments));
            // While leadership changes, a request may be refused or its outcome unknown.
            assert!(matches!(ran.code, 0 | 4 | 5), "{arguments:?}: {ran:?}");
            (ran.code == 0).then_some(ran.out)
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
    match cluster.patient_client().transact(&transaction) {
        Err(Failure::Refused(refused)) => Some(refused.reason),
        Err(Failure::Unknown(unknown)) => panic!("no leader has failed: {unknown}"),
        Ok(_) => None,
    }
}

/// Runs `NEWER` with the present `raft-ctl`.
fn newer(cluster: &Cluster) -> Ran {
    run(cluster.ctl_command("txn --json").arg(NEWER))
}

#[track_caller]
fn assert_refused(cluster: &Cluster) {
    assert_contains(&newer(cluster).expect(2), &["\"unsupported\""]);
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
        cluster.try_ctl("snapshot trigger");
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
    cluster.node(id).shut_down();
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
    Earlier::built_since(Release::V0_1).for_each(upgrade);
}

fn upgrade(programs: &Earlier) {
    // The same leader must stay while a request is tried.
    let mut cluster = Cluster::new(&Shape { election_timeout: "2s", ..Shape::default() });
    cluster.configure(NOTHING_STAYS);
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
            let has_collections = programs.release >= Release::V0_8;
            assert_eq!(import(&cluster, A_LIST).code, if has_collections { 0 } else { 2 });
            if programs.release == Release::V0_1 {
                assert_refused(&cluster);
            }
        }
    }
    restart(&mut cluster, &old, 3, Version::Present, 1);
    wait_for_level(&cluster, FEATURE_LEVEL);
    wait_until("the new commands", || newest(&cluster).is_none());
    newer(&cluster).expect(0);
    import(&cluster, A_LIST).expect(0);
    assert_same_state(&cluster);
    old.use_all(&cluster);
    load.wait_for_writes(30);
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();

    cluster.node(1).shut_down();
    cluster.start_node_of(1, &programs.raft());
    if programs.release.feature_level() < FEATURE_LEVEL {
        // From now on, an old node refuses to start, and changes nothing.
        assert_eq!(cluster.node(1).wait(), 78);
    } else {
        assert_same_state(&cluster);
        cluster.node(1).shut_down();
    }
    cluster.start_node(1);
    cluster.wait_until_all_have_caught_up();
}

#[test]
#[ignore = "needs the git history"]
fn initial_members_of_two_versions_begin_with_the_level_of_the_older_one() {
    for programs in Earlier::built_since(Release::V0_1) {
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
#[ignore = "needs the git history and --full"]
fn a_node_that_does_not_know_the_feature_level_is_not_added() {
    let releases = Earlier::find_since(Release::V0_1).map(|earlier| earlier.release);
    let outdated = releases.filter(|release| release.feature_level() < FEATURE_LEVEL);
    for programs in outdated.map(Earlier::built) {
        let mut cluster = Cluster::new(&Shape::default());
        cluster.start_node_with(1, &["--form"]);
        cluster.start_node_with(2, &["--form"]);
        wait_for_level(&cluster, FEATURE_LEVEL);
        cluster.try_ctl("members rm 3 --yes");
        let mut old = program(&programs.raft());
        old.args(["-c", "raft.ini", "-n", "3", "--join"]);
        let _old = cluster.launch(old, "the old node");
        let (host, port) = cluster.address(3);
        let told = cluster.try_ctl(&format!("members add {host}:{port} --yes --json")).out;
        assert_contains(&told, &[r#""code":"unsupported""#, "node 3 supports"]);
        assert_eq!(cluster.wait_for_leading().configuration.members().len(), 2);
    }
}

#[test]
#[ignore = "needs the git history and --full"]
fn an_old_client_gets_no_answer_that_it_cannot_read() {
    let programs = Earlier::built(Release::V0_1);
    let cluster = Cluster::start(&Shape::LONE);
    wait_until("the new commands", || newest(&cluster).is_none());
    let (mut inner, mut outer) = (TransactionBuilder::default(), TransactionBuilder::default());
    inner.then_do(&Action::Get { key: b"newest" });
    outer.then_do(&Action::Nested(inner.transaction().expect("it is short")));
    let mut client = cluster.patient_client();
    client.open_session(b"newer").expect("the cluster serves");
    client.transact(&outer.transaction().expect("it is short")).expect("the cluster serves");
    let outcomes = ["1", "2"].map(|number| {
        let mut outcome = programs.raft_ctl(&cluster);
        run(outcome.args(["--client-id", "newer", "--seq", number, "outcome", "--json"])).out
    });
    let is_refused = |outcome: &String| outcome.contains("\"code\":\"unsupported\"");
    assert_eq!(outcomes.iter().filter(|outcome| is_refused(outcome)).count(), 1, "{outcomes:?}");
}

#[test]
#[ignore = "needs the git history and --full"]
fn an_old_client_reads_a_collection_as_an_empty_value() {
    for programs in [Release::V0_1, Release::V0_4].map(Earlier::built) {
        let cluster = collections::start();
        import(&cluster, ALL_TYPES).expect(0);
        let old = Old { programs, changes: 0 };
        let exported = old.ctl(&cluster, &["export"]);
        for key in ["hash", "list", "set", "zset", "stream"] {
            assert_eq!(old.ctl(&cluster, &["get", key]), "\n");
            assert_contains(&exported, &[&format!(r#"{{"key":"{key}","value":"","#)]);
            assert_eq!(run(programs.raft_ctl(&cluster).args(["incr", key])).code, 2);
        }
        assert_eq!(export(&cluster), ALL_TYPES);
    }
}
