//! Runs operator procedures on examples/sqlite, whose state machine is stored on disk. After a
//! restart, it resumes from its database. See docs/guide/reference/custom-state-machines.md.

use std::fs;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, assert_contains, data_files, isolated_command,
    json_string_field, repo_path, run, wait_for, wait_until,
};
use rusqlite::Connection;

use crate::archive::{Archive, restore_cluster};
use crate::clients::coordination::example_path;
use crate::embedding::custom_machine::{restart_and_compact_logs, retry_ctl};
use crate::membership::members::node_address;
use crate::storage::corruption::corrupt_first_segment;

const RESUME_MESSAGE: &str = "the state machine resumes after entry";

fn sqlite_cluster(spec: &ClusterSpec) -> Cluster {
    let mut cluster = Cluster::new(spec);
    cluster.node_binary = example_path("sqlite");
    cluster
}

/// Repeats a statement with the example's client until it succeeds, and returns the rows.
#[track_caller]
fn run_sql(cluster: &Cluster, subcommand: &str, statement: &str) -> String {
    wait_for(statement, || {
        let mut client = isolated_command(&example_path("sqlite"));
        client.current_dir(cluster.directory()).args([subcommand, statement]);
        let output = client.output().expect("failed to run the program");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    })
}

#[track_caller]
fn insert(cluster: &Cluster, number: u64) {
    run_sql(cluster, "execute", "CREATE TABLE IF NOT EXISTS t (n INTEGER PRIMARY KEY)");
    run_sql(cluster, "execute", &format!("REPLACE INTO t VALUES ({number})"));
}

/// Restarts node 1, and checks that it resumes from its database with `expected_rows`.
#[track_caller]
fn assert_resumes_with(cluster: &mut Cluster, expected_rows: &str) {
    cluster.node(1).kill();
    cluster.start_node(1);
    cluster.node(1).wait_for_output(RESUME_MESSAGE);
    assert_eq!(run_sql(cluster, "query", "SELECT * FROM t"), expected_rows);
}

#[test]
fn database_survives_corrupt_log_new_member_and_lost_majority() {
    let mut cluster = sqlite_cluster(&ClusterSpec { spare_count: 1, ..ClusterSpec::default() });
    cluster.append_config(NO_LOG_RETENTION);
    cluster.start_all();
    insert(&cluster, 1);
    retry_ctl(&cluster, "hash");
    corrupt_first_segment(&mut cluster, 2);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("log_repaired");

    restart_and_compact_logs(&mut cluster);
    cluster.start_node_with(4, &["--join"]);
    retry_ctl(&cluster, &format!("members add {}", node_address(&cluster, 4)));
    cluster.node(4).wait_for_output("snapshot_installed");
    insert(&cluster, 2);
    for id in [1, 4] {
        let mut client = cluster.stale_client_for([id]);
        let mut rows = || client.query_bytes("sqlite", br#"["SELECT * FROM t"]"#).ok();
        wait_for("both rows", || rows().filter(|rows| rows.answer == br#"{"Ok":[[1],[2]]}"#));
    }

    (1..=4).for_each(|id| cluster.node(id).kill());
    let plan = cluster.ctl("recover plan --json data/1 data/4");
    let hash = json_string_field(&plan, "hash").expect("the plan should have a hash");
    cluster.ctl(&format!("recover apply --plan {hash} data/1 data/4"));
    cluster.start_node(1);
    cluster.start_node(4);
    insert(&cluster, 3);
    cluster.node(4).kill();
    cluster.start_node(4);
    assert_eq!(run_sql(&cluster, "query", "SELECT * FROM t"), "[[1],[2],[3]]");
}

#[test]
fn database_is_restored_from_archive_and_resumes() {
    let mut cluster = sqlite_cluster(&ClusterSpec::SINGLE_NODE);
    cluster.start_all();
    let archive = Archive::local();
    let archiver = archive.start_archiver(&cluster, "");
    for number in [1, 2] {
        insert(&cluster, number);
        retry_ctl(&cluster, "snapshot trigger");
        archive.wait_until_caught_up(&cluster);
    }
    drop(archiver);
    let program_flag = format!("--program {}", example_path("sqlite").display());
    archive.run(&cluster, &format!("verify {program_flag}")).expect_code(0);
    archive.run(&cluster, &format!("restore db.snap {program_flag}")).expect_code(0);
    restore_cluster(&mut cluster, "db.snap");
    insert(&cluster, 3);
    assert_resumes_with(&mut cluster, "[[1],[2],[3]]");
}

#[test]
fn explain_reports_slow_query() {
    let mut cluster = sqlite_cluster(&ClusterSpec::SINGLE_NODE);
    cluster.start_all();
    let mut row_count = 100_000_u64;
    wait_for("a query that is slow enough", || {
        row_count = (2 * row_count).min(5_000_000);
        let numbers = format!("SELECT 1 UNION ALL SELECT n + 1 FROM t LIMIT {row_count}");
        run_sql(&cluster, "query", &format!("WITH t(n) AS ({numbers}) SELECT sum(n) FROM t"));
        retry_ctl(&cluster, "explain").contains("its state machine's `query`").then_some(())
    });
}

#[test]
fn database_in_first_on_disk_format_resumes() {
    let mut cluster = sqlite_cluster(&ClusterSpec::SINGLE_NODE);
    let tarball = repo_path("tests/data/versions/bookmark-1.tar.gz");
    run(Command::new("tar").arg("-xf").arg(tarball).current_dir(cluster.directory()))
        .expect_code(0);
    cluster.start_node(1);
    cluster.node(1).wait_for_output(RESUME_MESSAGE);
    insert(&cluster, 4);
    assert_resumes_with(&mut cluster, "[[1],[2],[3],[4]]");
}

fn open_database(cluster: &Cluster, id: u16) -> Connection {
    Connection::open(cluster.data_directory(id).join("machine/db.sqlite"))
        .expect("failed to open the database")
}

#[test]
fn snapshots_with_different_bytes_agree_unless_states_diverge() {
    let mut cluster = sqlite_cluster(&ClusterSpec { node_count: 2, ..ClusterSpec::STABLE_LEADER });
    cluster.start_all();
    insert(&cluster, 1);
    // The table is large enough that writing the snapshot takes several steps.
    run_sql(&cluster, "execute", "CREATE TABLE IF NOT EXISTS large AS SELECT zeroblob(2500000)");
    cluster.ctl("snapshot save --trigger first.snap");
    wait_until("both snapshots", || cluster.ctl("snapshot ls --json").contains(r#""agree":true"#));
    let read_snapshot = |id| fs::read(&data_files(&cluster, id, "snapshots", "snap")[0]).unwrap();
    assert!(read_snapshot(1) != read_snapshot(2));
    assert!(!cluster.ctl("snapshot ls").contains("DIFFERENT"));
    cluster.ctl("snapshot save --existing second.snap");
    let saved = fs::read(cluster.directory().join("second.snap")).unwrap();
    assert!(saved == read_snapshot(cluster.wait_for_leader()));

    open_database(&cluster, 2).execute_batch("UPDATE t SET n = 900").unwrap();
    run_sql(&cluster, "execute", "DELETE FROM t");
    wait_until("the divergence to be detected", || {
        cluster.try_ctl("snapshot ls").combined().contains("DIFFERENT")
    });
    assert_contains(&cluster.try_ctl("hash").expect_code(1), &["DIFFERENT"]);
    cluster.try_ctl("snapshot save --existing third.snap").expect_code(6);
}

#[test]
fn database_is_closed_on_shutdown_and_rejected_if_modified_externally() {
    let mut cluster = sqlite_cluster(&ClusterSpec::SINGLE_NODE);
    cluster.start_all();
    insert(&cluster, 100);
    retry_ctl(&cluster, "snapshot trigger");
    insert(&cluster, 200);
    cluster.node(1).shut_down();
    let machine_dir = cluster.data_directory(1).join("machine");
    assert!(!machine_dir.join("db.sqlite-wal").exists(), "the state machine wasn't dropped");

    open_database(&cluster, 1).execute_batch("UPDATE t SET n = 900 WHERE n = 100").unwrap();
    cluster
        .spawn_node(1, &[])
        .expect_exit(65, &["don't match their checksum", "Move that directory"]);
    fs::rename(machine_dir, cluster.directory().join("damaged")).unwrap();
    cluster.start_node(1);
    assert_eq!(run_sql(&cluster, "query", "SELECT * FROM t"), "[[100],[200]]");
}
