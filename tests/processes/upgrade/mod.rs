//! A cluster of version 0.1 is upgraded node by node, while clients of both versions use it.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use raft_node::client::{Failure, Reason};
use raft_node::kv::{Action, FEATURE_LEVEL, TransactionBuilder};
use raft_node::wire::RefusalCode;
use rustix::process::Signal;

use crate::bench::{Cluster, Earlier, Load, Process, Shape, lead, program, raft_ctl, wait_for};
use crate::forming::wait_for_level;

/// A transaction that needs a higher feature level than version 0.1 has.
const NEWER: &str = "if version(greeting) >= 1; then put newer yes";

/// The client of version 0.1, which counts its changes.
struct Old<'a> {
    programs: &'a Earlier,
    changes: u32,
}

impl Old<'_> {
    /// Runs a command, which must succeed, and returns what it printed.
    #[track_caller]
    fn ctl(&self, cluster: &Cluster, arguments: &[&str]) -> String {
        wait_for("the cluster to serve a client of version 0.1", || {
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

/// Requests a change that needs the highest feature level, and returns why it was refused.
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
    let programs = Earlier::find();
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
            assert_refused(&cluster);
        }
    }
    restart(&mut cluster, &old, 3, Version::Present, 1);
    wait_for("the new commands", || newest(&cluster).is_none().then_some(()));
    assert_eq!(newer(&cluster).0, Some(0));
    old.use_all(&cluster);
    load.wait_for_writes(30);
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();

    // From now on, a node of version 0.1 refuses to start, and changes nothing.
    cluster.node(1).signal(Signal::TERM);
    assert_eq!(cluster.node(1).wait(), 0);
    cluster.start_node_of(1, &programs.raft());
    assert_eq!(cluster.node(1).wait(), 78, "{}", cluster.node(1).output());
    cluster.start_node(1);
    cluster.wait_until_all_have_caught_up();
}

#[test]
#[ignore = "needs the git history"]
fn founders_of_two_versions_begin_with_the_level_of_the_older_one() {
    let programs = Earlier::find();
    programs.build();
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.start_node_of(3, &programs.raft());
    cluster.node(1).wait_for_output("serving");
    cluster.node(3).kill();
    // Only the founder has certainly met all the others.
    lead(&cluster, 1);
    wait_for_level(&cluster, 1);
    cluster.start_node_of(3, &programs.raft());
    cluster.client().put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
}

#[test]
#[ignore = "needs the git history"]
fn a_node_that_does_not_know_the_feature_level_is_not_added() {
    let programs = Earlier::find();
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
    assert!(told.contains(r#""code":"unsupported""#) && told.contains("node 3 supports"), "{told}");
    assert_eq!(cluster.wait_for_leading().configuration.seats().len(), 2);
}

#[test]
#[ignore = "needs the git history"]
fn programs_that_were_written_for_version_0_1_compile() {
    Earlier::find().check_programs();
}

#[test]
#[ignore = "needs the git history"]
fn the_library_has_everything_that_version_0_1_had() {
    Earlier::find().compare_library();
}

#[test]
#[ignore = "needs the git history"]
fn an_old_client_gets_no_answer_that_it_cannot_read() {
    let programs = Earlier::find();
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

/// The examples of messages on these pages, by name: their bytes as hexadecimal digits.
fn messages(pages: &str) -> BTreeMap<&str, Vec<&str>> {
    let blocks = pages.split("```hex ").skip(1).filter_map(|block| block.split("\n```").next());
    let parts = blocks.filter_map(|block| block.split_once('\n'));
    parts
        .map(|(name, lines)| {
            // Text after two spaces in a line is a comment.
            let digits = lines.lines().filter_map(|line| line.split("  ").next());
            (name, digits.flat_map(str::split_whitespace).collect())
        })
        .collect()
}

#[test]
#[ignore = "needs the git history"]
fn every_message_has_the_bytes_that_it_had_in_version_0_1() {
    let earlier = Earlier::find();
    let before = earlier.read("docs/wire-protocol.md");
    let now =
        concat!(include_str!("../../docs/wire-protocol.md"), include_str!("../wire-vectors.md"));
    let (before, now) = (messages(&before), messages(now));
    assert!(before.len() > 50, "{:?}", before.keys());
    for (name, bytes) in before {
        assert_eq!(now.get(name), Some(&bytes), "{name}");
    }
}

/// Commands that change nothing, so that two programs can run them one after the other. DIR is a
/// data directory.
const QUESTIONS: &[&str] = &[
    "get greeting nothing",
    "get",
    "put greeting hello --dry-run",
    "cas greeting other never",
    "incr greeting",
    "txn @missing",
    "ttl greeting",
    "elect nothing",
    "scan --limit 1",
    "export",
    "session ls",
    "outcome --client-id job --seq 1",
    "outcome --client-id job --seq 9",
    "status",
    "health",
    "metrics",
    "wait --leader",
    "ping --count 1",
    "members ls",
    "members set 1 --yes",
    "members rm 1 --yes",
    "transfer-leader",
    "hash",
    "snapshot ls",
    "log ls DIR",
    "log dump DIR",
    "log show DIR 1",
    "log show DIR 999",
    "log verify DIR",
    "log stat DIR",
    "log diff DIR DIR",
    "log tail DIR",
    "meta show DIR",
    "repair plan DIR",
    "recover survey DIR",
];

/// Commands whose second word says what to do.
const GROUPS: &[&str] = &["session", "members", "snapshot", "log", "meta", "repair", "recover"];

/// The names of all fields in lines of JSON.
fn fields(json: &str) -> BTreeSet<&str> {
    json.match_indices("\":").filter_map(|(at, _)| json[..at].rsplit('"').next()).collect()
}

/// The options that a help text describes.
fn options(help: &str) -> BTreeSet<&str> {
    let lines = help.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
    let words = lines.flat_map(|line| line.split([' ', ',']).take(3));
    words.filter(|word| word.starts_with('-')).collect()
}

#[test]
#[ignore = "needs the git history"]
fn raft_ctl_keeps_the_options_exit_codes_and_json_keys_of_version_0_1() {
    let programs = Earlier::find();
    programs.build();
    let mut cluster = Cluster::start(&Shape { nodes: 1, ..Shape::default() });
    cluster.client().put_until_done("greeting", "hello");
    let directory = cluster.data_directory(1).display().to_string();
    let run = |mut program: Command, arguments: &[&str]| {
        let output = program.args(arguments).output().expect("raft-ctl starts");
        (output.status.code(), String::from_utf8(output.stdout).expect("it writes UTF-8"))
    };
    let counted = ["--client-id", "job", "--seq", "1", "incr", "counted"];
    assert_eq!(run(programs.raft_ctl(&cluster), &counted).0, Some(0));
    for question in QUESTIONS {
        let words: Vec<&str> = question.split(' ').collect();
        let name = if GROUPS.contains(&words[0]) { 2 } else { 1 };
        let help = [&words[..name], &["--help"]].concat();
        let [before, now] =
            [programs.raft_ctl(&cluster), raft_ctl(&cluster)].map(|program| run(program, &help).1);
        let gone: Vec<&str> = options(&before).difference(&options(&now)).copied().collect();
        assert!(gone.is_empty(), "{question}: {gone:?}");

        let words = words.iter().map(|word| if *word == "DIR" { &directory } else { *word });
        let words: Vec<&str> = words.chain(["--json"]).collect();
        let [before, now] =
            [programs.raft_ctl(&cluster), raft_ctl(&cluster)].map(|program| run(program, &words));
        assert_eq!(before.0, now.0, "{question}: {} {}", before.1, now.1);
        let gone: Vec<&str> = fields(&before.1).difference(&fields(&now.1)).copied().collect();
        assert!(gone.is_empty(), "{question}: {gone:?} of {}", before.1);
    }
    cluster.node(1).kill();
}
