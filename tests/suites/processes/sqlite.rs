//! The program of examples/sqlite, whose machine is on disk, in the hands of an operator.

use std::fs;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, NOTHING_STAYS, Shape, assert_contains, field, files, in_project, program, run,
    wait_for, wait_until,
};
use rusqlite::Connection;

use crate::archive::{Archive, restore_cluster};
use crate::coordination::example;
use crate::damage::damage_first_segment;
use crate::members::place;
use crate::own_machine::{compact_short_logs, ctl};

const RESUMES: &str = "the state machine resumes after entry";

fn databases(shape: &Shape) -> Cluster {
    let mut cluster = Cluster::new(shape);
    cluster.program = example("sqlite");
    cluster
}

/// Repeats a statement with the example's client until it succeeds, and returns the rows.
#[track_caller]
fn sql(cluster: &Cluster, verb: &str, statement: &str) -> String {
    wait_for(statement, || {
        let mut client = program(&example("sqlite"));
        client.current_dir(cluster.directory()).args([verb, statement]);
        let output = client.output().expect("it can be started");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    })
}

#[track_caller]
fn insert(cluster: &Cluster, number: u64) {
    sql(cluster, "execute", "CREATE TABLE IF NOT EXISTS t (n INTEGER PRIMARY KEY)");
    sql(cluster, "execute", &format!("REPLACE INTO t VALUES ({number})"));
}

#[track_caller]
fn assert_resumes_with(cluster: &mut Cluster, rows: &str) {
    cluster.node(1).kill();
    cluster.start_node(1);
    cluster.node(1).wait_for_output(RESUMES);
    assert_eq!(sql(cluster, "query", "SELECT * FROM t"), rows);
}

#[test]
fn a_database_outlives_a_damaged_log_a_new_member_and_a_lost_majority() {
    let mut cluster = databases(&Shape { spares: 1, ..Shape::default() });
    cluster.configure(NOTHING_STAYS);
    cluster.start_all();
    insert(&cluster, 1);
    ctl(&cluster, "hash");
    damage_first_segment(&mut cluster, 2);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("log_repaired");

    compact_short_logs(&mut cluster);
    cluster.start_node_with(4, &["--join"]);
    ctl(&cluster, &format!("members add {}", place(&cluster, 4)));
    cluster.node(4).wait_for_output("snapshot_installed");
    insert(&cluster, 2);
    for id in [1, 4] {
        let mut client = cluster.stale_client_of([id]);
        let mut rows = || client.query_bytes("sqlite", br#"["SELECT * FROM t"]"#).ok();
        wait_for("both rows", || rows().filter(|rows| rows.answer == br#"{"Ok":[[1],[2]]}"#));
    }

    (1..=4).for_each(|id| cluster.node(id).kill());
    let plan = cluster.ctl("recover plan --json data/1 data/4");
    let hash = field(&plan, "hash").expect("a plan has one");
    cluster.ctl(&format!("recover apply --plan {hash} data/1 data/4"));
    cluster.start_node(1);
    cluster.start_node(4);
    insert(&cluster, 3);
    cluster.node(4).kill();
    cluster.start_node(4);
    assert_eq!(sql(&cluster, "query", "SELECT * FROM t"), "[[1],[2],[3]]");
}

#[test]
fn a_database_is_restored_from_its_archive_and_resumes_there() {
    let mut cluster = databases(&Shape::LONE);
    cluster.start_all();
    let archive = Archive::local();
    let archiver = archive.follow(&cluster, "");
    for number in [1, 2] {
        insert(&cluster, number);
        ctl(&cluster, "snapshot trigger");
        archive.wait_until_complete(&cluster);
    }
    drop(archiver);
    let program = format!("--program {}", example("sqlite").display());
    archive.run(&cluster, &format!("verify {program}")).expect(0);
    archive.run(&cluster, &format!("restore db.snap {program}")).expect(0);
    restore_cluster(&mut cluster, "db.snap");
    insert(&cluster, 3);
    assert_resumes_with(&mut cluster, "[[1],[2],[3]]");
}

#[test]
fn explain_names_a_slow_query() {
    let mut cluster = databases(&Shape::LONE);
    cluster.start_all();
    let mut rows = 100_000_u64;
    wait_for("a query that is slow enough", || {
        rows = (2 * rows).min(5_000_000);
        let numbers = format!("SELECT 1 UNION ALL SELECT n + 1 FROM t LIMIT {rows}");
        sql(&cluster, "query", &format!("WITH t(n) AS ({numbers}) SELECT sum(n) FROM t"));
        ctl(&cluster, "explain").contains("its state machine's `query`").then_some(())
    });
}

#[test]
fn a_database_with_the_first_format_of_bookmarks_and_outlines_resumes() {
    let mut cluster = databases(&Shape::LONE);
    let packed = in_project("tests/data/versions/bookmark-1.tar.gz");
    run(Command::new("tar").arg("-xf").arg(packed).current_dir(cluster.directory())).expect(0);
    cluster.start_node(1);
    cluster.node(1).wait_for_output(RESUMES);
    insert(&cluster, 4);
    assert_resumes_with(&mut cluster, "[[1],[2],[3],[4]]");
}

fn open_database(cluster: &Cluster, id: u16) -> Connection {
    Connection::open(cluster.data_directory(id).join("machine/db.sqlite")).expect("it opens")
}

#[test]
fn snapshots_with_other_bytes_agree_unless_the_states_are_disputed() {
    let mut cluster = databases(&Shape { nodes: 2, ..Shape::STEADY });
    cluster.start_all();
    insert(&cluster, 1);
    // It takes several steps to write this one.
    sql(&cluster, "execute", "CREATE TABLE IF NOT EXISTS large AS SELECT zeroblob(2500000)");
    cluster.ctl("snapshot save --trigger first.snap");
    wait_until("both snapshots", || cluster.ctl("snapshot ls --json").contains(r#""agree":true"#));
    let bytes_of = |id| fs::read(&files(&cluster, id, "snapshots", "snap")[0]).unwrap();
    assert!(bytes_of(1) != bytes_of(2));
    assert!(!cluster.ctl("snapshot ls").contains("DIFFERENT"));
    cluster.ctl("snapshot save second.snap");
    let saved = fs::read(cluster.directory().join("second.snap")).unwrap();
    assert!(saved == bytes_of(cluster.wait_for_leader()));

    open_database(&cluster, 2).execute_batch("UPDATE t SET n = 900").unwrap();
    sql(&cluster, "execute", "DELETE FROM t");
    wait_until("a dispute", || cluster.try_ctl("snapshot ls").all().contains("DIFFERENT"));
    assert_contains(&cluster.try_ctl("hash").expect(1), &["DIFFERENT"]);
    cluster.try_ctl("snapshot save third.snap").expect(6);
}

#[test]
fn a_database_is_closed_at_a_shutdown_and_refused_with_a_remedy_after_a_change() {
    let mut cluster = databases(&Shape::LONE);
    cluster.start_all();
    insert(&cluster, 100);
    ctl(&cluster, "snapshot trigger");
    insert(&cluster, 200);
    cluster.node(1).shut_down();
    let machine = cluster.data_directory(1).join("machine");
    assert!(!machine.join("db.sqlite-wal").exists(), "the machine wasn't dropped");

    open_database(&cluster, 1).execute_batch("UPDATE t SET n = 900 WHERE n = 100").unwrap();
    cluster
        .spawn_node(1, &[])
        .ends_with(65, &["don't match their checksum", "Move that directory"]);
    fs::rename(machine, cluster.directory().join("damaged")).unwrap();
    cluster.start_node(1);
    assert_eq!(sql(&cluster, "query", "SELECT * FROM t"), "[[100],[200]]");
}
