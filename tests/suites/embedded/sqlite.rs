//! Tests the state machine of examples/sqlite, in the simulator and on real nodes.

#[path = "../../../examples/sqlite/checksum.rs"]
mod checksum;
#[path = "../../../examples/sqlite/machine.rs"]
mod machine;
#[path = "../../../examples/sqlite/sql.rs"]
mod sql;

use std::{fs, io};

use raft_node::embedded::Node;
use raft_node::machine::{BytesMut, Commit, Context, Machine};
use raft_node::model::{Index, LogTime};
use raft_sim::{Random, Request, Summary, simulate_with};
use rusqlite::{Connection, OpenFlags};
use tempfile::TempDir;

use self::machine::Sqlite;
use crate::{TestHosts, eventually};

const ENDLESS_QUERY: &str =
    "WITH c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT count(*) FROM c";

fn encode_statement(statement: &str) -> Vec<u8> {
    serde_json::to_vec(&[statement]).expect("a string serializes to JSON")
}

fn workload(rng: &mut Random) -> Request {
    let from = rng.below(8);
    let to = rng.below(8);
    let statement = match rng.below(10) {
        0 => "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance CHECK (balance >= 0))".into(),
        1 => format!("INSERT INTO accounts VALUES ({from}, 100)"),
        2 | 3 => return Request::Query(encode_statement("SELECT * FROM accounts")),
        _ => format!(
            "UPDATE accounts SET balance = balance + iif(id = {to}, 30, -30) WHERE id IN ({from}, {to})
             AND (SELECT count(*) FROM accounts WHERE id IN ({from}, {to})) = 2 RETURNING balance"
        ),
    };
    Request::Command(encode_statement(&statement))
}

/// Checks that transfers conserve money. Each account starts with 100.
fn check_total_balance(sqlite: &Sqlite) -> Result<(), String> {
    match sqlite.db.query_row("SELECT total(balance - 100) FROM accounts", [], |row| row.get(0)) {
        Ok(0.0_f64) => Ok(()),
        Err(error) if error.to_string().contains("no such table") => Ok(()),
        surplus => Err(format!("the surplus is {surplus:?}")),
    }
}

#[test]
fn transfers_survive_crashes_that_lose_unsynced_writes() {
    let seed_count = std::env::var("SQLITE_SEEDS").map_or(4, |count| count.parse().unwrap());
    let run = |seed| simulate_with(seed, Sqlite::open, workload, check_total_balance).unwrap();
    let runs: Vec<Summary> = (1..=seed_count).map(run).collect();
    let total = |count: fn(&Summary) -> u64| runs.iter().map(count).sum::<u64>();
    assert!(total(|run| run.commands) > 300 && total(|run| run.queries) > 50, "{runs:?}");
    assert!(total(|run| run.lossy_crashes) > 2 && total(|run| run.resumes) > 2, "{runs:?}");
    assert!(total(|run| run.installed_snapshots) > 2, "{runs:?}");
}

#[test]
fn nondeterministic_or_batch_ending_statements_are_rejected() {
    let directory = TempDir::new().unwrap();
    let mut sqlite = Sqlite::open(directory.path()).unwrap();
    let context = Context::for_test(Index(1), LogTime(0));
    let mut succeeds = |statement| {
        let Ok(command) = Sqlite::decode(&encode_statement(statement)) else { return false };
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
        ENDLESS_QUERY,
        "COMMIT",
        "VACUUM",
        "PRAGMA query_only = ON",
        "ATTACH ':memory:' AS other",
        "CREATE TEMP TABLE u (a)",
        "DROP TABLE Raft_Bookmark",
        "DELETE FROM raft_checksum",
        "DROP TRIGGER insert_0",
        "SELECT 1; SELECT 2",
        "SELECT ?",
        "nonsense",
        "-- nothing",
    ] {
        assert!(!succeeds(statement), "{statement}");
    }
    sqlite.commit(&Commit::default()).unwrap();
    let mut reply = BytesMut::new();
    sqlite.query(&context, &encode_statement(ENDLESS_QUERY), &mut reply).unwrap_err();
    sqlite.query(&context, &encode_statement("DELETE FROM t"), &mut reply).unwrap_err();
    sqlite.query(&context, &encode_statement("SELECT * FROM t"), &mut reply).unwrap();
    assert_eq!(reply, r#"{"Ok":[[1,2]]}"#);
}

#[test]
fn database_survives_restarts_and_loss_of_its_files() {
    let hosts = TestHosts::new(1);
    let directory = hosts.data_dir(1).join("machine");
    let start = || Node::start_with(hosts.options(1), Sqlite::open(&directory).unwrap()).unwrap();
    let mut node = start();
    let mut client = crate::session_client(&node);
    client.propose_bytes("sqlite", &encode_statement("CREATE TABLE t AS SELECT 0 AS n")).unwrap();
    for round in 1..=4 {
        let reply =
            client.propose_bytes("sqlite", &encode_statement("UPDATE t SET n = n + 1 RETURNING n"));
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
fn new_node_rejects_an_existing_database_and_keeps_it() {
    let hosts = TestHosts::new(1);
    let directory = hosts.data_dir(1).join("machine");
    fs::create_dir_all(&directory).unwrap();
    let open = || Connection::open(directory.join("db.sqlite")).unwrap();
    open().execute_batch(&ACCOUNTS_SETUP.join(";")).unwrap();
    // A service manager tries again, when the data directory already exists.
    for _ in 0..2 {
        let result = Node::start_with(hosts.options(1), Sqlite::open(&directory).unwrap());
        let balance = open().query_row("SELECT balance FROM accounts", [], |row| row.get(0));
        assert_eq!((balance, result.err().map(|error| error.code)), (Ok(100), Some(78)));
    }
}

const ACCOUNTS_SETUP: [&str; 2] = [
    "CREATE TABLE accounts (name UNIQUE, balance)",
    "INSERT INTO accounts VALUES ('annabel', 100)",
];

/// Applies and commits a statement, and returns whether it succeeded.
fn execute(sqlite: &mut Sqlite, statement: &str) -> bool {
    let context = Context::for_test(Index(1), LogTime(0));
    let mut reply = BytesMut::new();
    sqlite.apply(&context, vec![statement.to_owned()], &mut reply).expect(statement);
    sqlite.commit(&Commit::default()).expect(statement);
    reply.starts_with(br#"{"Ok""#)
}

fn create_database(statements: &[&str]) -> (Sqlite, TempDir) {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut sqlite = Sqlite::open(directory.path()).expect("failed to open the database");
    for statement in statements {
        assert!(execute(&mut sqlite, statement), "{statement}");
    }
    (sqlite, directory)
}

/// Opens a read transaction, as another program would.
fn open_reader(directory: &TempDir) -> Connection {
    let path = directory.path().join("db.sqlite");
    let reader = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)
        .expect("failed to open the database");
    reader
        .execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema")
        .expect("failed to start a read transaction");
    reader
}

#[test]
fn hash_depends_on_data_not_on_commands() {
    let hash = |statements: &[&str]| {
        let (mut sqlite, _directory) =
            create_database(&[&["CREATE TABLE t (a)"], statements].concat());
        sqlite.hash().unwrap()
    };
    let expected = hash(&["INSERT INTO t VALUES (1), (2)"]);
    assert_eq!(hash(&["INSERT INTO t VALUES (4), (2)", "UPDATE t SET a = a / 2"]), expected);
    assert_ne!(hash(&["INSERT INTO t VALUES (1), ('2')"]), expected);
    assert_ne!(hash(&["INSERT INTO t VALUES (1), (2)", "CREATE INDEX i ON t (a)"]), expected);
}

#[test]
fn checksum_tracks_every_kind_of_statement() {
    let (mut sqlite, _directory) = create_database(&[]);
    let columns = Vec::from_iter((0..1500).map(|index| format!("c{index}")));
    let create_wide_table = format!("CREATE TABLE wide ({})", columns.join(", "));
    for statement in include_str!("statements.sql")
        .lines()
        .chain([&create_wide_table, "INSERT INTO wide (c1499) VALUES (1)"])
    {
        assert_eq!(
            execute(&mut sqlite, statement),
            !statement.ends_with("-- fails"),
            "{statement}"
        );
        checksum::verify(&sqlite.db).expect(statement);
    }
}

#[test]
fn tampered_row_fails_snapshots_and_changes_hash_after_write() {
    let (mut intact, _intact_directory) = create_database(&ACCOUNTS_SETUP);
    let (mut corrupt, directory) = create_database(&ACCOUNTS_SETUP);
    let external_connection = Connection::open(directory.path().join("db.sqlite")).unwrap();
    external_connection.execute_batch("UPDATE accounts SET balance = 900").unwrap();
    for statement in ["CREATE TABLE t (a)", "UPDATE accounts SET balance = balance + 1"] {
        assert!(execute(&mut intact, statement) && execute(&mut corrupt, statement));
        let error = corrupt.snapshot().unwrap().next().unwrap().unwrap_err();
        assert_eq!(error.to_string(), "the database's rows don't match their checksum");
    }
    assert_ne!(corrupt.hash().unwrap(), intact.hash().unwrap());
}

#[test]
fn corrupt_header_schema_row_or_index_is_invalid_data() {
    let (sqlite, directory) = create_database(&ACCOUNTS_SETUP);
    drop(sqlite);
    let path = directory.path().join("db.sqlite");
    let intact = fs::read(&path).unwrap();
    let is_target = |offset: &usize| {
        let texts = ["SQLite format", "TABLE accounts", "balance", "annabel"];
        texts.iter().any(|text| intact[*offset..].starts_with(text.as_bytes()))
    };
    let offsets = Vec::from_iter((0..intact.len()).filter(is_target));
    assert_eq!(offsets.len(), 5, "the name is in the row and in the index");
    for offset in offsets {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1;
        fs::write(&path, bytes).unwrap();
        let error = Sqlite::open(directory.path()).err().unwrap();
        assert_eq!(error.downcast::<io::Error>().unwrap().kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn snapshot_is_point_in_time_despite_readers_and_later_commands() {
    let (mut source, source_directory) = create_database(&ACCOUNTS_SETUP);
    let _source_reader = open_reader(&source_directory);
    assert!(execute(&mut source, "INSERT INTO accounts VALUES ('bob', zeroblob(2500000))"));
    let hash = source.hash().unwrap();
    let chunks = source.snapshot().unwrap();
    assert!(execute(&mut source, "DELETE FROM accounts"));

    let (mut target, target_directory) = create_database(&ACCOUNTS_SETUP);
    let _early_reader = open_reader(&target_directory);
    target.clear().unwrap();
    let _late_reader = open_reader(&target_directory);
    for chunk in chunks {
        target.restore(&Context::for_test(Index(1), LogTime(0)), &chunk.unwrap()).unwrap();
    }
    target.restored().unwrap();
    assert_eq!(target.hash().unwrap(), hash);
    assert!(execute(&mut target, "DELETE FROM accounts"));
    assert_eq!(target.hash().unwrap(), source.hash().unwrap());
}

#[test]
fn the_example_has_at_most_470_lines() {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/sqlite")).unwrap();
    let texts = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap());
    assert!(texts.map(|text| text.lines().count()).sum::<usize>() <= 470);
}
