//! Checks that the public interfaces of the previous release still work: its example programs, wire
//! messages, command lines and monitoring names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, ProcessOutput, binary_path, isolated_command, run,
    wait_until,
};

use crate::archive::corruption::unpack_fixture_archive;

/// Flags that keep `raft-ctl` from timing out on a busy host.
pub(crate) const LONG_TIMEOUT_ARGS: [&str; 2] = ["--timeout", "50s"];

/// Asserts that `released` is not empty and is a subset of `current`.
#[track_caller]
pub(crate) fn assert_none_removed(
    label: &str,
    released: &BTreeSet<&str>,
    current: &BTreeSet<&str>,
) {
    assert!(!released.is_empty(), "{label}: nothing to compare");
    let removed: Vec<_> = released.difference(current).collect();
    assert!(removed.is_empty(), "{label}: {removed:?} were removed");
}

#[test]
#[ignore = "needs the git history and --full"]
fn programs_written_for_previous_release_still_compile() {
    PreviousRelease::unpacked().check_api_compatibility();
}

/// Returns the example messages in `markdown` by name, each as a list of hex strings.
fn parse_wire_vectors(markdown: &str) -> BTreeMap<&str, Vec<&str>> {
    let blocks = markdown.split("```hex ").skip(1).filter_map(|block| block.split("\n```").next());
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
fn wire_vectors_match_previous_release() {
    let current = parse_wire_vectors(include_str!("../../../../data/wire-vectors.md"));
    let old_build = PreviousRelease::unpacked();
    let released = old_build.read_source("tests/data/wire-vectors.md");
    let released = parse_wire_vectors(&released);
    assert!(released.len() > 50, "{:?}", released.keys());
    for (name, bytes) in released {
        assert_eq!(current.get(name), Some(&bytes), "{name}");
    }
}

/// Returns the names in the first column of the tables under `heading` and its subheadings.
fn documented_names<'a>(page: &'a str, heading: &str) -> BTreeSet<&'a str> {
    let (before, section) =
        page.split_once(&format!("# {heading}\n")).expect("the page has the section");
    let subheading = format!("{}##", &before[before.trim_end_matches('#').len()..]);
    let lines =
        section.lines().take_while(|line| !line.starts_with('#') || line.starts_with(&subheading));
    let cells = lines.filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

/// The tidy suite checks that the current docs list the events that the programs define.
#[test]
#[ignore = "needs the git history"]
fn node_and_gate_events_keep_their_names() {
    let current = include_str!("../../../../../docs/guide/reference/events.md");
    let old_build = PreviousRelease::unpacked();
    let released = old_build.read_source("docs/guide/reference/events.md");
    for program in ["Node", "Audit", "Trace", "Supervisor", "Gate"] {
        let heading = format!("{program} events");
        let [mut old, new] = [&*released, current].map(|page| documented_names(page, &heading));
        // The upgrade notes name the health reason that replaces it.
        old.remove("anonymous_admin");
        assert_none_removed(&heading, &old, &new);
    }
}

/// The options and environment variables that a help text describes.
fn parse_options(help: &str) -> BTreeSet<&str> {
    // A line of wrapped prose may also start with an option, but has another indentation.
    let lines = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let words = lines.flat_map(|line| line.trim_start().split([' ', ',']).take(3));
    let variables = help.split("[env: ").skip(1).filter_map(|rest| rest.split('=').next());
    // A subcommand of raft-ctl names several global options on each line.
    let summary = help.lines().skip_while(|line| *line != "Global options:");
    let summary = summary.filter(|line| line.starts_with("  -") && !line.contains('<'));
    let words = words.chain(summary.flat_map(|line| line.split([' ', ','])));
    words.filter(|word| word.starts_with('-')).chain(variables).collect()
}

/// The subcommands that a help text lists.
fn parse_subcommands(help: &str) -> impl Iterator<Item = &str> {
    let lines = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let lines = lines.take_while(|line| !line.starts_with("Options"));
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| name.starts_with(char::is_lowercase) && *name != "help")
}

/// Compares the options of a command and, recursively, of its subcommands. Returns the number of
/// commands compared.
fn compare_options(programs: [&Path; 2], command: &[&str]) -> usize {
    let [released, current] =
        programs.map(|path| run(isolated_command(path).args(command).arg("--help")).stdout);
    assert_none_removed(
        &format!("{} {command:?}", programs[1].display()),
        &parse_options(&released),
        &parse_options(&current),
    );
    let subcommand_counts = parse_subcommands(&released)
        .map(|name| compare_options(programs, &[command, &[name]].concat()));
    1 + subcommand_counts.sum::<usize>()
}

#[test]
#[ignore = "needs the git history"]
fn programs_keep_their_commands_and_options() {
    let old_build = PreviousRelease::built();
    compare_options([&old_build.raft_binary(), &binary_path("raft")], &[]);
    let old_ctl = old_build.raft_binary().with_file_name("raft-ctl");
    let command_count = compare_options([&old_ctl, &binary_path("raft-ctl")], &[]);
    assert!(command_count > 50, "only {command_count} commands were found");
    compare_options([&old_build.gate_binary(), &binary_path("raft-gate")], &[]);
}

/// Commands without side effects, so that the old and the current `raft-ctl` can both run them on
/// the same cluster. `archive/upgrade.rs` compares `backup base`.
const QUERIES: &[&str] = &[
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
    "log ls data/1",
    "log dump data/1",
    "log show data/1 1",
    "log show data/1 999",
    "log verify data/1",
    "log stat data/1",
    "log diff data/1 data/1",
    "log tail data/1",
    "meta show data/1",
    "repair plan data/1",
    "recover survey data/1",
    "du",
    "events --level info",
    "explain",
    "log-level",
    "user ls",
    "user whoami",
    "role ls",
    "history greeting",
    "get greeting --at 1",
    "report",
    "get --escaped greeting",
    "backup ls archive",
    "backup log archive",
    "backup export archive",
    "backup verify archive",
    "backup restore archive restored.snap --force",
    "backup log archive --replay",
    "backup export archive --timeline 1 --all-databases --expired ever",
    "backup verify archive --since @0",
    "bench clean",
    "log dump data/1 --key greeting --type put",
    "log stat data/1 --prefix greet",
    "log wire sent",
    "log wire received",
    "snapshot show restored.snap --keys",
    "snapshot show restored.snap --values",
    "GET greeting",
    "get --prefix greet",
    "del --prefix greet --dry-run",
    "member list",
    "log dump data/1 --offsets",
    "log tail data/1 --offsets",
    "log dump data/1 --term 1 --type bootstrap --type checkpoint",
    "log show data/1 1,000",
    "log diff 1 data/1",
    "-c remote.ini -n 1 log dump",
    "-c remote.ini -n 1 log show 1",
    "-c remote.ini -n 1 log stat",
    "-c remote.ini -n 1 log tail",
];

/// Writes both directions of a recorded connection to the files `sent` and `received`, for `log wire`.
fn write_captures(cluster: &Cluster) {
    let recording = include_str!("../../../../data/versions/0.13-released/wire.txt");
    for (file, prefix) in [("sent", "0 > "), ("received", "0 < ")] {
        let hex: String = recording.lines().filter_map(|line| line.strip_prefix(prefix)).collect();
        let bytes: Vec<u8> = (0..hex.len())
            .step_by(2)
            .map(|offset| {
                u8::from_str_radix(&hex[offset..offset + 2], 16)
                    .expect("the digits are hexadecimal")
            })
            .collect();
        fs::write(cluster.directory().join(file), bytes).expect("the capture can be written");
    }
}

/// Queries whose output can change if a slow sync occurs between two runs.
const SLOW_SYNC_SENSITIVE_QUERIES: [&str; 6] =
    ["status", "health", "metrics", "events", "explain", "report"];

/// Returns all object keys in the given JSON lines.
pub(crate) fn json_keys(json: &str) -> BTreeSet<&str> {
    json.match_indices("\":").filter_map(|(offset, _)| json[..offset].rsplit('"').next()).collect()
}

/// Like `json_keys`, but skips the placeholders that an old release prints for entries of later
/// feature levels.
fn known_json_keys(json: &str) -> BTreeSet<&str> {
    let known_lines = json.lines().filter(|line| !line.contains("\"known\":false"));
    known_lines.flat_map(json_keys).filter(|name| !name.starts_with("kind ")).collect()
}

#[test]
#[ignore = "needs the git history"]
fn raft_ctl_keeps_its_exit_codes_and_json_keys() {
    let old_build = PreviousRelease::built();
    let cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    cluster.client().put_until_acked("greeting", "hello");
    unpack_fixture_archive(&cluster);
    write_captures(&cluster);
    cluster.write_remote_config();
    for command in [
        "--client-id job --seq 1 incr counted",
        "role set all --admin",
        "user add ann --role all",
        "user token ann",
        "role set operator --monitor --backup",
    ] {
        run_old_ctl(old_build, &cluster, command).expect_code(0);
    }
    for query in QUERIES {
        assert_same_code_and_keys(old_build, &cluster, query);
    }
}

/// A release can only replay a log whose feature level it supports.
#[test]
#[ignore = "needs the git history"]
fn log_replay_keeps_its_json_keys() {
    let old_build = PreviousRelease::built();
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let setting = format!("Cluster.MaxFeatureLevel={}", PreviousRelease::FEATURE_LEVEL);
    cluster.start_node_with(1, &["--set", &setting]);
    cluster.client().put_until_acked("greeting", "hello");
    for command in [
        "--client-id job --seq 1 incr counted",
        "role set all --admin",
        "user add ann --role all",
        "log dump data/1 --replay",
    ] {
        run_old_ctl(old_build, &cluster, command).expect_code(0);
    }
    assert_same_code_and_keys(old_build, &cluster, "log dump data/1 --replay");
}

fn run_old_ctl(old_build: &PreviousRelease, cluster: &Cluster, line: &str) -> ProcessOutput {
    run(old_build.raft_ctl(cluster).args(line.split(' ')).args(LONG_TIMEOUT_ARGS))
}

#[track_caller]
fn assert_same_code_and_keys(old_build: &PreviousRelease, cluster: &Cluster, query: &str) {
    let line = format!("{query} --json");
    wait_until(&format!("the same code and keys for {query}"), || {
        let (released, current) = (run_old_ctl(old_build, cluster, &line), cluster.try_ctl(&line));
        println!("{released:?}\n{current:?}");
        let is_compatible = released.code == current.code
            && known_json_keys(&released.stdout).is_subset(&json_keys(&current.stdout));
        let may_vary = SLOW_SYNC_SENSITIVE_QUERIES.iter().any(|name| query.starts_with(name));
        assert!(is_compatible || may_vary);
        is_compatible
    });
}
