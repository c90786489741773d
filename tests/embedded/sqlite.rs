//! The machine of examples/sqlite, in the simulator and on real nodes.

#[path = "../../examples/sqlite/machine.rs"]
mod machine;
#[path = "../../examples/sqlite/sql.rs"]
mod sql;

use std::fs;

use raft_node::embedded::Node;
use raft_node::machine::{BytesMut, Commit, Context, Machine};
use raft_node::model::{Index, LogTime};
use raft_sim::{Random, Request, Summary, simulate_with};
use tempfile::TempDir;

use self::machine::Sqlite;
use crate::{Hosts, eventually};

const ENDLESS: &str = "WITH c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT count(*) FROM c";

fn encoded(statement: &str) -> Vec<u8> {
    serde_json::to_vec(&[statement]).expect("it is text")
}

fn workload(random: &mut Random) -> Request {
    let from = random.below(8);
    let to = random.below(8);
    let statement = match random.below(10) {
        0 => "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance CHECK (balance >= 0))".into(),
        1 => format!("INSERT INTO accounts VALUES ({from}, 100)"),
        2 | 3 => return Request::Query(encoded("SELECT * FROM accounts")),
        _ => format!(
            "UPDATE accounts SET balance = balance + iif(id = {to}, 30, -30) WHERE id IN ({from}, {to})
             AND (SELECT count(*) FROM accounts WHERE id IN ({from}, {to})) = 2 RETURNING balance"
        ),
    };
    Request::Command(encoded(&statement))
}

fn sum_holds(sqlite: &Sqlite) -> Result<(), String> {
    match sqlite.db.query_row("SELECT total(balance - 100) FROM accounts", [], |row| row.get(0)) {
        Ok(0.0_f64) => Ok(()),
        Err(error) if error.to_string().contains("no such table") => Ok(()),
        surplus => Err(format!("the surplus is {surplus:?}")),
    }
}

#[test]
fn transfers_survive_crashes_that_lose_unsynced_writes() {
    let seeds = std::env::var("SQLITE_SEEDS").map_or(4, |count| count.parse().unwrap());
    let run = |seed| simulate_with(seed, Sqlite::open, workload, sum_holds).unwrap();
    let runs: Vec<Summary> = (1..=seeds).map(run).collect();
    let total = |count: fn(&Summary) -> u64| runs.iter().map(count).sum::<u64>();
    assert!(total(|run| run.commands) > 300 && total(|run| run.queries) > 50, "{runs:?}");
    assert!(total(|run| run.lossy_crashes) > 2 && total(|run| run.resumes) > 2, "{runs:?}");
    assert!(total(|run| run.installed_snapshots) > 2, "{runs:?}");
}

#[test]
fn statements_that_would_differ_or_end_the_batch_are_refused() {
    let directory = TempDir::new().unwrap();
    let mut sqlite = Sqlite::open(directory.path()).unwrap();
    let context = Context::for_test(Index(1), LogTime(0));
    let mut succeeds = |statement| {
        let Ok(command) = Sqlite::decode(&encoded(statement)) else { return false };
        let mut reply = BytesMut::new();
        sqlite.apply(&context, command, &mut reply).expect(statement);
        reply.starts_with(br#"{"Ok""#)
    };
    assert!(succeeds("CREATE TABLE t (a UNIQUE, b DEFAULT CURRENT_TIMESTAMP)"));
    assert!(succeeds("INSERT INTO t VALUES (1, 2)"));
    assert!(succeeds("ALTER TABLE t RENAME b TO rollback_at"));
    for statement in [
        "INSERT INTO t VALUES (random(), 2)",
        "INSERT INTO t (a) VALUES (3)",
        "INSERT OR ROLLBACK INTO t VALUES (1, 2)",
        "CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT)",
        "CREATE VIRTUAL TABLE u USING fts5(a)",
        ENDLESS,
        "COMMIT",
        "VACUUM",
        "PRAGMA query_only = ON",
        "ATTACH ':memory:' AS other",
        "CREATE TEMP TABLE u (a)",
        "DROP TABLE Raft_Bookmark",
        "SELECT 1; SELECT 2",
        "SELECT ?",
        "nonsense",
        "-- nothing",
    ] {
        assert!(!succeeds(statement), "{statement}");
    }
    sqlite.commit(&Commit::default()).unwrap();
    let mut reply = BytesMut::new();
    sqlite.query(&context, &encoded(ENDLESS), &mut reply).unwrap_err();
    sqlite.query(&context, &encoded("DELETE FROM t"), &mut reply).unwrap_err();
    sqlite.query(&context, &encoded("SELECT * FROM t"), &mut reply).unwrap();
    assert_eq!(reply, r#"{"Ok":[[1,2]]}"#);
}

#[test]
fn a_database_survives_restarts_and_the_loss_of_its_files() {
    let hosts = Hosts::new(1);
    let directory = hosts.data(1).join("machine");
    let start = || Node::start_with(hosts.options(1), Sqlite::open(&directory).unwrap()).unwrap();
    let mut node = start();
    let mut client = crate::in_session(&node);
    client.propose_bytes("sqlite", &encoded("CREATE TABLE t AS SELECT 0 AS n")).unwrap();
    for round in 1..=4 {
        let reply = client.propose_bytes("sqlite", &encoded("UPDATE t SET n = n + 1 RETURNING n"));
        assert_eq!(reply.unwrap().answer, format!(r#"{{"Ok":[[{round}]]}}"#).as_bytes());
        if round == 2 {
            eventually(|| client.take_snapshot());
        }
        node.shut_down().unwrap();
        if round == 3 {
            fs::remove_dir_all(&directory).unwrap();
        }
        node = start();
    }
    node.shut_down().unwrap();
}

#[test]
fn the_example_has_at_most_300_lines() {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/sqlite")).unwrap();
    let texts = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap());
    assert!(texts.map(|text| text.lines().count()).sum::<usize>() <= 300);
}
