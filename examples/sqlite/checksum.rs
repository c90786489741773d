//! A checksum of the schema and all rows. It is the sum of their digests, so triggers can update it row by row.

use std::io;

use raft_node::machine::Error;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, Result};
use sha2::{Digest, Sha256};

/// Digests and sums have 62 bits, since SQLite's integers don't wrap.
const MASK: i64 = (1 << 62) - 1;
/// A table can have more columns than the argument limit of an SQL function.
const COLUMNS_PER_CALL: usize = 100;
const DML_VERBS: [&str; 6] = ["insert", "update", "delete", "replace", "select", "with"];
pub(crate) const SCHEMA: &str = "(SELECT * FROM sqlite_schema WHERE tbl_name NOT GLOB 'sqlite_*'
    AND tbl_name NOT IN ('raft_bookmark', 'raft_checksum', 'raft_hash'))";

/// Creates the checksum if it is missing, verifies it, and installs the triggers that update it.
pub(crate) fn install(db: &Connection) -> Result<(), Error> {
    if !db.table_exists(None, "raft_checksum")? {
        db.execute("CREATE TABLE raft_checksum AS SELECT ? AS sum", [compute(db)?])?;
    }
    let transaction = db.unchecked_transaction()?;
    verify(db)?;
    create_triggers(db)?;
    Ok(transaction.commit()?)
}

pub(crate) fn stored(db: &Connection) -> Result<i64> {
    db.query_row("SELECT sum FROM raft_checksum", [], |row| row.get(0))
}

/// Compares the rows with the checksum, and the indexes with the rows.
pub(crate) fn verify(db: &Connection) -> Result<(), Error> {
    let corrupt = |text: &str| Err(io::Error::new(io::ErrorKind::InvalidData, text).into());
    if compute(db)? != stored(db)? {
        return corrupt("the database's rows don't match their checksum");
    }
    match db.query_row("PRAGMA integrity_check(1)", [], |row| row.get::<_, String>(0)) {
        Ok(result) if result != "ok" => corrupt(&format!("SQLite finds {result:?}")),
        // `Unknown` is an error in a client's expression, such as a generated column.
        Err(error) if error.sqlite_error_code() != Some(ErrorCode::Unknown) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Runs a statement and updates the checksum: by triggers if possible, or else by two full scans.
pub(crate) fn track(
    db: &mut Connection,
    sql: &str,
    run: impl FnOnce(&mut Connection) -> Result<String>,
) -> Result<String> {
    let sql = sql.trim_start().to_lowercase();
    // A client's trigger could change a row after SQLite has read it for the checksum trigger.
    let has_triggers = !object_names(db, SCHEMA, "trigger")?.is_empty();
    let uses_triggers = !has_triggers && DML_VERBS.iter().any(|verb| sql.starts_with(verb));
    // Without this, REPLACE deletes rows without firing the delete triggers.
    db.pragma_update(None, "recursive_triggers", uses_triggers)?;
    if uses_triggers {
        return run(db);
    }
    for trigger in object_names(db, "sqlite_temp_schema", "trigger")? {
        db.execute_batch(&format!("DROP TRIGGER temp.{trigger}"))?;
    }
    let before = compute(db)?;
    let reply = run(db)?;
    // Apply only the difference: storing the new sum would mask earlier corruption.
    db.execute("UPDATE raft_checksum SET sum = (sum + ?) & ?", [compute(db)? - before, MASK])?;
    create_triggers(db)?;
    Ok(reply)
}

fn compute(db: &Connection) -> Result<i64> {
    db.create_scalar_function("raft_digest", -1, FunctionFlags::SQLITE_UTF8, digest)?;
    let mut selects = vec![format!("SELECT raft_digest(sql) FROM {SCHEMA}")];
    for table in object_names(db, SCHEMA, "table")? {
        let digest = digest_sql(db, &table, "t")?;
        selects.push(format!("SELECT {digest} FROM {} AS t NOT INDEXED", quoted(&table)));
    }
    let mut sum = 0;
    for select in selects {
        for digest in db.prepare(&select)?.query_map([], |row| row.get::<_, i64>(0))? {
            sum = (sum + digest?) & MASK;
        }
    }
    Ok(sum)
}

/// The triggers are per connection, so a write by another program is detected as corruption.
fn create_triggers(db: &Connection) -> Result<()> {
    for (index, table) in object_names(db, SCHEMA, "table")?.iter().enumerate() {
        let old = digest_sql(db, table, "old")?;
        let new = digest_sql(db, table, "new")?;
        let table = quoted(table);
        let events = [("insert", "0", &*new), ("update", &old, &new), ("delete", &old, "0")];
        for (event, old, new) in events {
            db.execute_batch(&format!(
                "CREATE TEMP TRIGGER {event}_{index} AFTER {event} ON main.{table}
                 BEGIN UPDATE raft_checksum SET sum = (sum - {old} + {new}) & {MASK}; END"
            ))?;
        }
    }
    Ok(())
}

/// Returns an SQL expression for the digest of the row `alias` of `table`.
fn digest_sql(db: &Connection, table: &str, alias: &str) -> Result<String> {
    let mut columns = Vec::new();
    db.pragma(None, "table_info", table, |column| {
        columns.push(format!("{alias}.{}", quoted(&column.get::<_, String>("name")?)));
        Ok(())
    })?;
    let name = format!("'{}'", table.replace('\'', "''"));
    let nest = |inner, columns: &[String]| format!("raft_digest({inner}, {})", columns.join(", "));
    Ok(columns.chunks(COLUMNS_PER_CALL).fold(name, nest))
}

fn digest(args: &mut Context<'_>) -> Result<i64> {
    let mut hasher = Sha256::new();
    for index in 0..args.len() {
        let (tag, bytes): (u8, &[u8]) = match args.get_raw(index) {
            ValueRef::Null => (b'0', &[]),
            ValueRef::Integer(number) => (b'i', &number.to_le_bytes()),
            // A trigger may see 1 where a query sees 1.0.
            ValueRef::Real(real) if real == real as i64 as f64 => {
                (b'i', &(real as i64).to_le_bytes())
            }
            ValueRef::Real(real) => (b'r', &real.to_le_bytes()),
            ValueRef::Text(bytes) => (b't', bytes),
            ValueRef::Blob(bytes) => (b'b', bytes),
        };
        hasher.update([tag]);
        hasher.update((bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    }
    Ok(i64::from_le_bytes(*hasher.finalize().first_chunk().expect("SHA-256 is 32 bytes")) & MASK)
}

fn object_names(db: &Connection, schema: &str, kind: &str) -> Result<Vec<String>> {
    let mut select = db.prepare(&format!("SELECT name FROM {schema} WHERE type = ?"))?;
    select.query_map([kind], |row| row.get(0))?.collect()
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
