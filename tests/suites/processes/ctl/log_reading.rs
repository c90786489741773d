//! Tests of `raft-ctl log` on the logs of real nodes, as described in docs/guide/how-to/log.md.
//!
//! An entry's `date` is wall-clock time. Its `time` is log time, which doesn't advance during an
//! outage. Exit code 7 means corrupt data.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, SystemTime};

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, assert_contains, copy_directory, data_files,
    find_in_file, flip_file_bit, number_after, repo_path, run, wait_for, wait_until,
};
use raft_test_support::certificates::write_private_file;
use serde_json::Value;

use crate::archive::Archive;
use crate::compatibility::versions::cluster_from_fixture;
use crate::ctl::collections::start_single_node;
use crate::gate::{Gate, redis_query};
use crate::membership::members::{node_address, start_joining_node};

pub(super) fn parse_json_lines(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect()
}

pub(super) fn parse_indexes(lines: &str) -> Vec<u64> {
    parse_json_lines(lines).iter().filter_map(|object| object["index"].as_u64()).collect()
}

/// Runs `raft-ctl put`, and returns the index of the write.
pub(super) fn put(cluster: &Cluster, args: &str) -> u64 {
    number_after(&cluster.ctl(&format!("put {args} --json")), "\"index\":")
}

/// Returns the type and data of each entry in a listing, without the session.
fn parse_listing(listing: &str, skipped_columns: usize) -> Vec<String> {
    let entries =
        listing.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_digit()));
    let content = |line: &str| {
        let line = line.split("  [").next().unwrap_or(line);
        line.split_whitespace().skip(skipped_columns).collect::<Vec<_>>().join(" ")
    };
    entries.map(content).collect()
}

/// Runs `raft-ctl log` for node 1, and returns the type and data of each listed entry.
fn list_entries(cluster: &Cluster, line: &str) -> Vec<String> {
    // A node records a commit in its directory only after it has acknowledged the write.
    wait_for("the listed entries to be recorded as committed", || {
        let listing = cluster.ctl(&format!("-n 1 log {line}"));
        (!listing.contains("UNCOMMITTED?")).then(|| parse_listing(&listing, 3))
    })
}

/// Whether `log tail -f` has printed entry `index` as committed, or has reported its commit since.
fn shows_commit(output: &str, index: u64) -> bool {
    let prefix = format!("{index} ");
    output.lines().any(|line| line.starts_with(&prefix) && !line.contains("UNCOMMITTED?"))
        || output.contains(&format!("# entry {index}: now committed"))
}

/// Writes and takes snapshots until the node has removed all segments that it has now.
pub(super) fn compact_log(cluster: &Cluster) {
    let newest = data_files(cluster, 1, "log", "seg").pop().expect("there should be a segment");
    let value = "x".repeat(1 << 19);
    let mut client = cluster.client();
    wait_until("the compaction", || {
        client.put_until_acked("filler", &value);
        cluster.ctl("snapshot trigger");
        !newest.exists()
    });
}

#[test]
fn log_commands_report_corruption_and_continue_reading() {
    let mut cluster = start_single_node();
    let write_indexes: Vec<u64> =
        (0..20).map(|number| put(&cluster, &format!("k{number} value-{number}-"))).collect();
    cluster.node(1).shut_down();
    copy_directory(&cluster.data_directory(1), &cluster.directory().join("good"));
    let mut intact_indexes = parse_indexes(&cluster.ctl("log dump good --json"));
    let segment = data_files(&cluster, 1, "log", "seg").remove(0);
    flip_file_bit(&segment, find_in_file(&segment, "value-4-"));
    let (corrupt_index, later_index) = (write_indexes[4], write_indexes[15]);
    intact_indexes.retain(|index| *index != corrupt_index);

    let data_dir = cluster.data_directory(1).display().to_string();
    let run_log = |line: &str| {
        let output = cluster.try_ctl(&format!("log {}", line.replace("DIR", &data_dir)));
        assert_contains(&output.stderr, &["is damaged", "checksum", &corrupt_index.to_string()]);
        output.expect_code(7)
    };
    assert!(!run_log("diff good DIR").contains("equal"));
    assert_eq!(parse_json_lines(&run_log("diff DIR good --json"))[0]["agree"], Value::Null);
    assert_eq!(parse_indexes(&run_log("dump DIR --json")), intact_indexes);
    assert_eq!(
        parse_indexes(&run_log(&format!("dump {} --json", segment.display()))),
        intact_indexes
    );
    assert_eq!(
        parse_indexes(&run_log("tail DIR --json")),
        intact_indexes[intact_indexes.len() - 10..]
    );
    assert_eq!(
        parse_indexes(&run_log(&format!(
            "dump DIR --from {later_index} --to {later_index} --json"
        ))),
        [later_index]
    );
    assert_contains(&run_log("dump DIR"), &[&format!("\n# entry {corrupt_index}: damaged\n")]);
    assert_contains(&run_log(&format!("show DIR --full {later_index}")), &["value-15-"]);
    assert_eq!(run_log(&format!("show DIR {corrupt_index}")), "");
    assert_eq!(
        parse_json_lines(&run_log("ls DIR --json"))[0]["segments"][0]["last"].as_u64(),
        intact_indexes.last().copied()
    );
    let [stat] = &parse_json_lines(&run_log("stat DIR --json"))[..] else {
        panic!("expected one JSON object")
    };
    assert_eq!(stat["types"]["put"]["entries"], 19);
    assert_eq!(stat["error"]["code"], "corrupt");

    let earlier_entry = cluster.try_ctl(&format!("-n 1 log show {}", write_indexes[0]));
    assert_contains(&earlier_entry.stderr, &["warning: ", "is damaged"]);
    assert_contains(&earlier_entry.expect_code(0), &["value-0-"]);
    assert_eq!(parse_indexes(&cluster.ctl("log dump 1 --limit 2 --json")), [1, 2]);
}

#[test]
fn corrupt_snapshot_is_detected_and_repaired_as_advised() {
    let mut cluster = start_single_node();
    for pair in ["a:1 first", "a:2 second", "b third"] {
        put(&cluster, pair);
    }
    cluster.ctl("snapshot trigger");
    cluster.node(1).shut_down();
    let snapshot = data_files(&cluster, 1, "snapshots", "snap").remove(0);
    let show = |options| format!("snapshot show {} {options}", snapshot.display());
    assert_eq!(cluster.ctl(&show("--keys")), "\"a:1\"\n\"a:2\"\n\"b\"\n");
    assert_eq!(cluster.ctl(&show("--prefix b --values")), "\"b\" = \"third\"\n");

    flip_file_bit(&snapshot, find_in_file(&snapshot, "second"));
    assert_eq!(cluster.try_ctl(&show("--keys")).expect_code(7), "");
    let report = cluster.try_ctl("-n 1 log verify").expect_code(7);
    assert_contains(&report, &["BAD  snapshots/", "snapshot trigger"]);
    cluster.start_node(1);
    cluster.ctl("snapshot trigger");
    cluster.ctl("snapshot trigger");
    wait_until("intact snapshots", || cluster.try_ctl("-n 1 log verify").code == 0);
}

#[test]
fn log_diff_detects_different_clusters() {
    let (first, second) = (start_single_node(), start_single_node());
    let line = format!("-n 1 log diff {}", second.data_directory(1).display());
    let output = first.try_ctl(&line).expect_code(1);
    assert!(output.contains("different clusters: ") && !output.contains("No crash"), "{output}");
}

#[test]
fn log_readers_survive_compaction_and_restart() {
    let mut cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let value = "x".repeat(1 << 19);
    let mut client = cluster.client();
    wait_until("several segments", || {
        client.put_until_acked("filler", &value);
        data_files(&cluster, 1, "log", "seg").len() > 2
    });
    let last_index = put(&cluster, "mark before");
    let mut tail = cluster.start_ctl("-n 1 log tail -f --key mark");
    tail.wait_for_output("before");
    wait_until("the commit of `before`", || shows_commit(&tail.output(), last_index));

    // The dump blocks once the pipe is full, as it would under a pager.
    let mut dump = cluster.ctl_command(&format!("-n 1 log dump --json --to {last_index}"));
    let mut dump = dump.stdout(Stdio::piped()).spawn().expect("failed to start the process");
    let mut lines = BufReader::new(dump.stdout.take().expect("the stream should be piped")).lines();
    let mut next_index = || Some(number_after(&lines.next()?.ok()?, "\"index\":"));
    assert_eq!(next_index(), Some(1));
    compact_log(&cluster);
    assert!(std::iter::from_fn(next_index).eq(2..=last_index));
    assert!(dump.wait().expect("failed to wait for the process").success());

    let index = put(&cluster, "mark between");
    tail.wait_for_output("between");
    wait_until("the commit of `between`", || shows_commit(&tail.output(), index));
    cluster.node(1).kill();
    cluster.start_node(1);
    let index = put(&cluster, "mark after");
    tail.wait_for_output("after");
    wait_until("the commit of `after`", || shows_commit(&tail.output(), index));
    // A slow node may record a commit only after the entry was printed.
    assert_eq!(
        parse_listing(&tail.output().replace("UNCOMMITTED? ", ""), 6),
        ["\"before\"", "\"between\"", "\"after\""]
    );
}

/// Writes `key`, and checks that the entry's date matches the wall clock. Returns a time just
/// before the write.
#[track_caller]
fn put_and_check_date(cluster: &Cluster, key: &str) -> SystemTime {
    const TOLERANCE: Duration = Duration::from_millis(300);
    let before = SystemTime::now();
    let index = put(cluster, &format!("{key} v"));
    let after = SystemTime::now();
    let entry = parse_json_lines(&cluster.ctl(&format!("-n 1 log show {index} --json"))).remove(0);
    let [date, log_time] = ["date", "time"].map(|name| {
        humantime::parse_rfc3339(entry[name].as_str().expect("the entry should have the timestamp"))
            .expect("an RFC 3339 timestamp")
    });
    assert!((before - TOLERANCE..after + TOLERANCE).contains(&date), "{entry}");
    assert!(log_time + Duration::from_secs(1) < date, "log time must not catch up: {entry}");
    before - TOLERANCE
}

#[test]
fn dates_are_accurate_after_outage_and_compaction() {
    const OUTAGE: Duration = Duration::from_secs(2);
    let mut cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let archive = Archive::local();
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    archiver.kill();
    put(&cluster, "early v");
    wait_until("a checkpoint", || {
        list_entries(&cluster, "tail --lines 1") == ["checkpoint compare state hashes"]
    });
    cluster.node(1).shut_down();
    thread::sleep(OUTAGE); // pauses a process
    cluster.start_node(1);
    let restart_time = humantime::format_rfc3339_millis(put_and_check_date(&cluster, "late"));
    assert_eq!(
        list_entries(&cluster, &format!("dump --type put --from {restart_time}")),
        [r#"put "late" = "v""#]
    );
    assert_eq!(
        list_entries(&cluster, &format!("dump --type put --to {restart_time}")),
        [r#"put "early" = "v""#]
    );
    assert_eq!(list_entries(&cluster, "dump --type put --since 1h").len(), 2);
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    archiver.kill();
    let logged = parse_json_lines(&cluster.ctl("-n 1 log dump --key early --json"));
    let archived =
        parse_json_lines(&archive.run(&cluster, "log --key early --json").expect_code(0));
    assert_eq!(archived[0]["time"], logged[0]["date"]);
    compact_log(&cluster);
    put_and_check_date(&cluster, "compacted");
}

#[test]
fn missing_dates_of_old_log_are_reported() {
    let cluster = cluster_from_fixture(&repo_path("tests/data/versions/0.9-released"), "stopped");
    let output = cluster.try_ctl("log dump data/1 --key greeting");
    assert_contains(&output.combined(), &["Z~ ", "~ marks log time"]);
    let output = cluster.try_ctl("log dump data/1 --since 2026-01-01 --type put,clock --json");
    assert_contains(&output.stderr, &["some entries have no date"]);
    let entry = &parse_json_lines(&output.stdout)[0];
    assert_eq!(entry["date"], Value::Null);
}

#[test]
fn failed_writes_and_expiries_appear_in_log_and_archive() {
    let cluster = start_single_node();
    let archive = Archive::local();
    let _archiver = archive.start_archiver(&cluster, "");
    archive.wait_until_caught_up(&cluster);
    put(&cluster, "k text");
    cluster.try_ctl("cas k other new").expect_code(1);
    cluster.try_ctl("incr k").expect_code(2);
    let put_index = put(&cluster, "k 1 --client-id job --seq 1");
    put(&cluster, "k 1 --client-id job --seq 1");
    cluster.ctl("snapshot trigger");
    let incr_index = number_after(&cluster.ctl("incr k --json"), "\"index\":");
    put(&cluster, "other v");
    cluster.ctl("ttl k 10ms");
    wait_until("the expiry", || cluster.try_ctl("get k").code == 1);
    archive.wait_until_caught_up(&cluster);

    let duplicate_put = format!(r#"put REPEATS {put_index}: "k" = "1""#);
    let as_logged = [
        r#"put "k" = "text""#,
        r#"cas? "k" "other" -> "new""#,
        r#"incr? "k" +1"#,
        r#"put "k" = "1""#,
        &duplicate_put,
        r#"incr? "k" +1"#,
        r#"ttl? "k" 10ms"#,
    ];
    let replayed = [
        r#"put "k" = "text""#,
        r#"cas UNCHANGED: "k" "other" -> "new""#,
        r#"incr REFUSED (not_a_number): "k" +1"#,
        r#"put "k" = "1""#,
        &duplicate_put,
        r#"incr "k" +1 = 2"#,
        r#"ttl "k" 10ms"#,
        r#"expired "k""#,
    ];
    for (options, expected) in [
        ("--key k", &as_logged[..]),
        ("--key k --replay", &replayed),
        (&format!("--key k --replay --from {incr_index}"), &replayed[5..]),
        (&format!("--key k --from 2020-01-01 --to {put_index}"), &as_logged[..4]),
        ("--type expired --replay", &replayed[7..]),
    ] {
        assert_eq!(list_entries(&cluster, &format!("dump {options}")), expected);
        assert_eq!(
            parse_listing(&archive.run(&cluster, &format!("log {options}")).expect_code(0), 2),
            expected
        );
    }
    assert_eq!(list_entries(&cluster, "tail --key k --lines 3"), as_logged[4..]);
    let entries = parse_json_lines(&cluster.ctl("-n 1 log dump --type incr --replay --json"));
    assert_eq!([&entries[0]["result"], &entries[0]["reason"]], ["refused", "not_a_number"]);
    assert_eq!(entries[1]["changes"][0]["value"], "2");

    cluster.ctl("session close job");
    cluster.try_ctl("put late v --client-id job --seq 2").expect_code(5);
    assert_eq!(list_entries(&cluster, "dump --key late"), [r#"put? "late" = "v""#]);
}

#[test]
fn replay_shows_ttls() {
    let cluster = start_single_node();
    let gate = Gate::start(&cluster);
    let mut client = gate.connect();
    for command in ["SET k 1 EX 3600", "EXPIRE k 7200", "INCR k", "SET k 5"] {
        redis_query::<redis::Value>(&mut client, command).expect("the command should succeed");
    }
    let lines = list_entries(&cluster, "dump --key k --replay");
    assert_eq!(lines[..2], [r#"txn put "k" "1" for 1h"#, r#"txn ttl "k" 2h"#]);
    assert_contains(&lines[2], &[r#"put "k" "2" for "#]);
    assert_eq!(lines[3], r#"txn put "k" "5""#);
    let entries = parse_json_lines(&cluster.ctl("-n 1 log dump --key k --replay --json"));
    assert_eq!(entries[0]["changes"][0]["ttl_seconds"], 3600.0);
}

#[test]
fn log_displays_filters_and_aggregates_users_and_prefixes() {
    let cluster = start_single_node();
    cluster.ctl("role set root --admin");
    for user in ["ann", "bob"] {
        cluster.ctl(&format!("user add {user} --role root"));
        let token = cluster.ctl(&format!("user token {user}"));
        write_private_file(&cluster.directory().join(user), &token);
    }
    cluster.ctl("user enable ann --token-file ann");
    put(&cluster, "user:1 a --token-file ann");
    put(&cluster, "user:2 b --token-file bob");
    put(&cluster, "job/1 c --token-file bob");
    assert_eq!(list_entries(&cluster, "dump --key user:1"), [r#"put ann: "user:1" = "a""#]);
    assert_eq!(
        list_entries(&cluster, "dump --prefix user: --user bob"),
        [r#"put bob: "user:2" = "b""#]
    );
    let stat = parse_json_lines(&cluster.ctl("-n 1 log stat --type put --json")).remove(0);
    assert_eq!([&stat["users"]["ann"]["entries"], &stat["users"]["bob"]["entries"]], [1, 2]);
    let prefixes = serde_json::json!([
        { "prefix": "user:", "writes": 2, "bytes": 14 },
        { "prefix": "job/", "writes": 1, "bytes": 6 },
    ]);
    assert_eq!(stat["prefixes"], prefixes);

    // The key expires at an entry of bob's, but bob doesn't delete it.
    let txn = "txn --token-file bob --client-id job --seq 1";
    run(cluster.ctl_command(txn).arg("put user:1 d for session")).expect_code(0);
    cluster.ctl("session close job --token-file bob");
    wait_until("the expiry", || cluster.try_ctl("get user:1 --token-file ann").code == 1);
    let text = cluster.ctl("history user:1 --token-file ann");
    assert_contains(&text, &[r#"Z ann: "a""#, r#"Z bob: "d""#, "Z deleted"]);
}

#[test]
fn administrative_entries_show_their_author_and_outcome() {
    let spec = ClusterSpec { spare_count: 1, ..ClusterSpec::SINGLE_NODE };
    let mut cluster = Cluster::start_and_elect(&spec);
    start_joining_node(&mut cluster, 2);
    cluster.ctl("role set root --admin");
    for user in ["ann", "bob"] {
        cluster.ctl(&format!("user add {user} --role root"));
        let token = cluster.ctl(&format!("user token {user}"));
        write_private_file(&cluster.directory().join(user), &token);
    }
    cluster.ctl("user enable ann --token-file ann");
    cluster.ctl("session open job --token-file bob");
    let add = format!("members add {} --learner-only", node_address(&cluster, 2));
    for line in ["session close job", "user rm bob", &add] {
        cluster.ctl(&format!("{line} --token-file ann"));
    }
    assert_ne!(cluster.try_ctl("user rm ann --token-file ann").code, 0);
    cluster.ctl("user disable --token-file ann");

    let dump = "dump --type permissions_on,session_close,user_rm,permissions_off";
    let as_logged = [
        "permissions_on? ann",
        "session_close? ann: \"job\"",
        "user_rm? ann: bob",
        "user_rm? ann: ann",
        "permissions_off ann",
    ];
    assert_eq!(list_entries(&cluster, dump), as_logged);
    let mut replayed = as_logged.map(|line| line.replace('?', ""));
    replayed[3] = "user_rm ann: REFUSED (last_admin): ann".to_owned();
    assert_eq!(list_entries(&cluster, &format!("{dump} --replay")), replayed);

    let by_ann = parse_indexes(&cluster.ctl("log dump 1 --user ann --json"));
    assert_eq!(by_ann.len(), 6);
    let changes = cluster.ctl("log dump 1 --type configuration");
    assert_contains(&changes, &["configuration ann: "]);
    assert_contains(&cluster.ctl(&format!("log show 1 {}", by_ann[0])), &["may have failed"]);
}

#[test]
fn administrative_entries_of_old_log_have_no_author() {
    let cluster = cluster_from_fixture(&repo_path("tests/data/versions/0.12-released"), "stopped");
    let dump = cluster.ctl("log dump data/1 --type session_close,user_add");
    assert_contains(&dump, &["session_close? \"closed\"\n", "user_add? cron\n"]);
}

#[test]
fn redis_writes_are_displayed_as_redis_commands() {
    let cluster = start_single_node();
    let gate = Gate::start_with(&cluster, &["--allow-flush"]);
    let mut client = gate.connect();
    let commands = [
        ("HSET c:h name ann age 7", "HSET c:h name ann; HSET c:h age 7"),
        ("HDEL c:h age", "HDEL/SREM c:h age"),
        ("SADD c:s \x1b[2J", r#"SADD c:s "\u{1b}[2J""#),
        ("ZADD c:z 1.5 ann -2 bob", "ZADD c:z 1.5 ann; ZADD c:z -2 bob"),
        ("ZINCRBY c:z 1 ann", "ZADD c:z 2.5 ann"),
        ("ZREM c:z bob", "ZREM c:z bob"),
        ("LPUSH c:l a b", "list put c:l a at 0; list put c:l b at -1"),
        ("LPOP c:l", "list remove c:l -1"),
        ("XADD c:x 5-1 job mail", "XADD c:x 5-1 job mail"),
        ("XGROUP CREATE c:x g 0", "XGROUP SETID c:x g 0-0"),
        ("XDEL c:x 5-1", "XDEL c:x 5-1"),
    ];
    for (command, _) in commands {
        redis_query::<redis::Value>(&mut client, command).expect("the command should succeed");
    }
    assert_eq!(
        list_entries(&cluster, "dump --prefix c:"),
        commands.map(|(_, text)| format!("exec {text}"))
    );

    let pairs: Vec<String> = (0..9000).map(|number| format!("k{number:04} v")).collect();
    // On a busy host, one command with all keys would outlast the gate's timeout.
    for chunk in pairs.chunks(500) {
        redis_query::<()>(&mut client, &format!("MSET {}", chunk.join(" ")))
            .expect("the command should succeed");
    }
    redis_query::<()>(&mut client, "FLUSHALL").expect("the command should succeed");
    let [flush] = &list_entries(&cluster, "dump --type flush")[..] else {
        panic!("expected one line")
    };
    assert_contains(
        flush,
        &[r#"exec FLUSHALL/FLUSHDB 9,005 keys, "c:h" to "k8999", up to entry "#],
    );
    let history = [r#"exec put "k5000" "v""#, r#"exec FLUSHALL/FLUSHDB "k5000""#];
    assert_eq!(list_entries(&cluster, "dump --key k5000"), history);
}
