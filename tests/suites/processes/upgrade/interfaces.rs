//! What programs and scripts could use of a release is still there: its examples, its messages, its
//! command lines and the names in its monitoring.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{
    Cluster, Earlier, Release, Shape, program, run, tool, wait_until,
};

use crate::archive::damage::unpack_archive;

/// With these flags, `raft-ctl` doesn't give up only because the machine is busy.
pub(crate) const PATIENT: [&str; 2] = ["--timeout", "50s"];

/// Checks that everything of a release is still there, and that there was something.
#[track_caller]
pub(crate) fn assert_kept(what: &str, before: &BTreeSet<&str>, now: &BTreeSet<&str>) {
    assert!(!before.is_empty(), "{what}: nothing to compare");
    let gone: Vec<_> = before.difference(now).collect();
    assert!(gone.is_empty(), "{what}: {gone:?} are gone");
}

#[test]
#[ignore = "needs the git history and --full"]
fn programs_that_were_written_for_a_release_compile() {
    Earlier::find_since(Release::V0_1).for_each(Earlier::check_programs);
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
fn every_message_has_the_bytes_that_it_had_in_a_release() {
    let now = messages(include_str!("../../../data/wire-vectors.md"));
    for earlier in Earlier::find_since(Release::V0_1) {
        let mut before = earlier.read("docs/wire-protocol.md");
        if earlier.release > Release::V0_1 {
            before += &earlier.read("tests/wire-vectors.md");
        }
        let before = messages(&before);
        assert!(before.len() > 50, "{:?}", before.keys());
        for (name, bytes) in before {
            assert_eq!(now.get(name), Some(&bytes), "{name}");
        }
    }
}

/// The names in the first column of the table after this heading.
fn documented<'a>(page: &'a str, heading: &str) -> BTreeSet<&'a str> {
    let (_, section) =
        page.split_once(&format!("# {heading}\n")).expect("the page has the section");
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    let cells = lines.filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

/// `tests/suites/tidy/main.rs` checks that the programs log the events of the present page.
#[test]
#[ignore = "needs the git history"]
fn the_events_of_nodes_and_gates_keep_their_names() {
    let now = include_str!("../../../../docs/monitoring.md");
    for earlier in Earlier::find_since(Release::V0_4) {
        let before = earlier.read("docs/monitoring.md");
        for heading in ["Events", "Events of raft-gate"] {
            assert_kept(heading, &documented(&before, heading), &documented(now, heading));
        }
    }
}

/// The options and environment variables that a help text describes.
fn options(help: &str) -> BTreeSet<&str> {
    let lines = help.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
    let words = lines.flat_map(|line| line.split([' ', ',']).take(3));
    let variables = help.split("[env: ").skip(1).filter_map(|rest| rest.split('=').next());
    words.filter(|word| word.starts_with('-')).chain(variables).collect()
}

/// The subcommands that a help text lists.
fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let lines = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let lines = lines.take_while(|line| !line.starts_with("Options"));
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| name.starts_with(char::is_lowercase) && *name != "help")
}

/// Compares the options of a command and of all its subcommands. Returns how many commands that were.
fn compare_options(programs: [&Path; 2], command: &[&str]) -> usize {
    let [before, now] = programs.map(|path| run(program(path).args(command).arg("--help")).out);
    assert_kept(
        &format!("{} {command:?}", programs[1].display()),
        &options(&before),
        &options(&now),
    );
    let below =
        subcommands(&before).map(|name| compare_options(programs, &[command, &[name]].concat()));
    1 + below.sum::<usize>()
}

#[test]
#[ignore = "needs the git history"]
fn the_programs_keep_their_commands_and_options() {
    for earlier in Earlier::built_since(Release::V0_1) {
        compare_options([&earlier.raft(), &tool("raft")], &[]);
        let ctl = earlier.raft().with_file_name("raft-ctl");
        let commands = compare_options([&ctl, &tool("raft-ctl")], &[]);
        assert!(commands > 50, "only {commands} commands were found");
        if earlier.release > Release::V0_1 {
            compare_options([&earlier.raft_gate(), &tool("raft-gate")], &[]);
        }
    }
}

/// Commands that change nothing, so that two programs can run them one after the other.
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
];

/// More of them, which version 0.1 doesn't have.
const LATER_QUESTIONS: &[&str] =
    &["du", "events --level info", "explain", "log-level", "user ls", "user whoami", "role ls"];

/// Those that version 0.8 has added.
const QUESTIONS_OF_0_8: &[&str] = &["history greeting", "get greeting --at 1"];

/// Those that version 0.9 has added.
const QUESTIONS_OF_0_9: &[&str] = &[
    "report",
    "get --escaped greeting",
    "backup ls archive",
    "backup log archive",
    "backup export archive",
    "backup verify archive",
    "backup restore archive restored.snap --force",
];

/// The commands and output formats that version 0.10 has added. `archive/upgrade.rs` compares `backup base`.
const QUESTIONS_OF_0_10: &[&str] = &[
    "backup log archive --replay",
    "backup export archive --timeline 1 --all-databases --expired ever",
    "backup verify archive --since @0",
    "bench clean",
    "log dump data/1 --replay",
    "log dump data/1 --key greeting --type put",
    "log stat data/1 --prefix greet",
    "log wire sent",
    "log wire received",
    "snapshot show restored.snap --keys",
    "snapshot show restored.snap --values",
];

/// Writes both directions of a recorded connection to the files `sent` and `received`, for `log wire`.
fn write_captures(cluster: &Cluster) {
    let recording = include_str!("../../../data/versions/0.10-released/wire.txt");
    for (file, prefix) in [("sent", "0 > "), ("received", "0 < ")] {
        let hex: String = recording.lines().filter_map(|line| line.strip_prefix(prefix)).collect();
        let bytes: Vec<u8> = (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("the digits are hexadecimal"))
            .collect();
        fs::write(cluster.directory().join(file), bytes).expect("the capture can be written");
    }
}

/// The questions whose answers may change with a slow sync between two runs.
const TELL_OF_SLOW_SYNCS: [&str; 6] =
    ["status", "health", "metrics", "events", "explain", "report"];

/// Releases before 0.9 retry this on a lone node until their timeout, so they get a short one. On a busy machine,
/// that may end before any answer.
const USES_WHOLE_TIMEOUT: &str = "transfer-leader";

/// The names of all fields in lines of JSON.
pub(crate) fn fields(json: &str) -> BTreeSet<&str> {
    json.match_indices("\":").filter_map(|(at, _)| json[..at].rsplit('"').next()).collect()
}

/// The same without what a release prints in place of the entries of later feature levels.
fn known_fields(json: &str) -> BTreeSet<&str> {
    let known = json.lines().filter(|line| !line.contains("\"known\":false"));
    known.flat_map(fields).filter(|name| !name.starts_with("kind ")).collect()
}

#[test]
#[ignore = "needs the git history"]
fn raft_ctl_keeps_its_exit_codes_and_json_keys() {
    for programs in Earlier::built_since(Release::V0_1) {
        let cluster = Cluster::start(&Shape::LONE);
        cluster.client().put_until_done("greeting", "hello");
        let mut changes = vec!["--client-id job --seq 1 incr counted"];
        let mut questions = QUESTIONS.to_vec();
        if programs.release > Release::V0_1 {
            changes.extend(["role set all --admin", "user add ann --role all", "user token ann"]);
            questions.extend(LATER_QUESTIONS);
        }
        if programs.release >= Release::V0_8 {
            changes.push("role set operator --monitor --backup");
            questions.extend(QUESTIONS_OF_0_8);
        }
        if programs.release >= Release::V0_9 {
            unpack_archive(&cluster);
            questions.extend(QUESTIONS_OF_0_9);
        }
        if programs.release >= Release::V0_10 {
            write_captures(&cluster);
            questions.extend(QUESTIONS_OF_0_10);
        }
        let old = |line: &str| {
            let timeout =
                if line.starts_with(USES_WHOLE_TIMEOUT) { ["--timeout", "1s"] } else { PATIENT };
            run(programs.raft_ctl(&cluster).args(line.split(' ')).args(timeout))
        };
        for change in changes {
            old(change).expect(0);
        }
        for question in questions {
            let line = format!("{question} --json");
            wait_until(&format!("the same code and keys for {question}"), || {
                let (before, now) = (old(&line), cluster.try_ctl(&line));
                println!("{before:?}\n{now:?}");
                let is_kept = before.code == now.code
                    && known_fields(&before.out).is_subset(&fields(&now.out));
                let may_vary = TELL_OF_SLOW_SYNCS.iter().any(|name| question.starts_with(name));
                assert!(is_kept || may_vary || question == USES_WHOLE_TIMEOUT);
                is_kept
            });
        }
    }
}
