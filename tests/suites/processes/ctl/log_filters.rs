//! Tests that the filters of `raft-ctl log` select the right entries, and explain an empty result.

use raft_state::kv::{Action, Operation, TransactionBuilder};
use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, repo_path, run};

use super::log_reading::{parse_indexes, put};
use crate::compatibility::versions::cluster_from_fixture;
use crate::gate::{Gate, redis_query};

fn transact(cluster: &Cluster, actions: &[Action<'_>]) {
    let mut builder = TransactionBuilder::default();
    for action in actions {
        builder.then_do(action);
    }
    let transaction = builder.transaction().expect("the transaction should be valid");
    cluster.retrying_client().transact(&transaction).expect("the transaction should succeed");
}

#[test]
fn type_and_key_must_match_the_same_write() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let put = Action::Change(Operation::Put { key: b"kept", value: b"1" });
    let delete = Action::Change(Operation::Delete { key: b"gone" });
    transact(&cluster, &[put, delete]);
    let gate = Gate::start_with(&cluster, &["--allow-flush"]);
    let mut redis = gate.connect();
    for command in ["SET single 1", "MULTI", "DEL single", "FLUSHALL", "SET later 1", "EXEC"] {
        let _: () = redis_query(&mut redis, command).unwrap();
    }

    for (filter, expected_count) in [
        ("--type put --key gone", 0),
        ("--type del --key gone", 1),
        ("--type txn --key gone", 1),
        ("--type del --key kept", 1),
        ("--type flush --key kept", 1),
        ("--type flush --key single", 0),
        ("--type del,flush --prefix late", 0),
        ("--type put --prefix late", 1),
    ] {
        let output = cluster.ctl(&format!("-n 1 log dump --json {filter}"));
        assert_eq!(output.lines().count(), expected_count, "{filter}: {output}");
    }
    assert!(!cluster.ctl("-n 1 log stat --type del").contains("later"));
    assert_contains(&cluster.ctl("-n 1 log dump --key single"), &["del \"single\""]);
}

#[test]
fn checks_of_an_import_are_not_listed_as_writes() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    put(&cluster, "imported v");
    std::fs::write(cluster.directory().join("keys.jsonl"), cluster.ctl("export")).unwrap();
    cluster.ctl("del imported");
    cluster.ctl("import --from keys.jsonl");
    for (filter, expected_count) in [("--key other", 0), ("--type del", 1), ("--key imported", 3)] {
        let output = cluster.ctl(&format!("log dump 1 --json {filter}"));
        assert_eq!(output.lines().count(), expected_count, "{filter}: {output}");
    }
    assert_contains(&cluster.ctl("log dump 1 --type txn"), &["no change"]);
}

#[test]
fn limit_counts_matching_entries_and_says_where_to_continue() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let indexes = ["a 1", "b 2", "a 3", "a 4"].map(|pair| put(&cluster, pair));
    cluster.write_remote_config();
    for dump in ["log dump 1 --key a --json", "-c remote.ini log dump 1 --key a --json"] {
        let output = cluster.try_ctl(&format!("{dump} --limit 2"));
        assert_contains(&output.stderr, &[&format!("continue with --from {}", indexes[2] + 1)]);
        assert_eq!(parse_indexes(&output.expect_code(0)), [indexes[0], indexes[2]]);

        let output = cluster.try_ctl(&format!("{dump} --limit 2 --from {}", indexes[2] + 1));
        assert!(!output.stderr.contains("--limit"), "{output:?}");
        assert_eq!(parse_indexes(&output.expect_code(0)), [indexes[3]]);
        cluster.try_ctl(&format!("{dump} --limit 0")).expect_code(2);
    }
}

#[test]
fn stat_and_dump_warn_of_missing_users_and_dates() {
    let cluster = cluster_from_fixture(&repo_path("tests/data/versions/0.1"), "stopped");
    for command in ["dump", "stat", "stat --json"] {
        let output = cluster.try_ctl(&format!("log {command} data/1 --user ann --since 1h"));
        assert_contains(&output.stderr, &["no entry names a user", "some entries have no date"]);
    }
}

#[test]
fn unix_seconds_in_place_of_an_index_get_a_hint() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    for command in ["dump --from", "dump --to", "stat --from"] {
        let output = cluster.try_ctl(&format!("-n 1 log {command} 1798576012"));
        assert_contains(&output.stderr, &["beyond the end", "2026-12-29T20:26:52", "@1798576012"]);
        output.expect_code(0);
    }
}

#[test]
fn time_options_accept_common_timestamp_formats() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("put needle value");
    for (command, expected) in [
        ("-n 1 log dump --from", "needle"),
        ("-n 1 log tail --since", "needle"),
        ("events --json --since", "leader"),
    ] {
        let run_with_time = |time: &str| run(cluster.ctl_command(command).arg(time)).expect_code(0);
        assert_contains(&run_with_time("2020-12-29 20:26:52 UTC"), &[expected]);
        // This Unix time is in the year 2100.
        assert!(!run_with_time("@4102444800").contains(expected), "{command}");
    }
    cluster.ctl("explain --since @1600000000");
}
