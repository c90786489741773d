//! Runs a client's statement so that it has the same result on every node.

use std::path::Path;

use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error, ErrorCode, Result, params_from_iter};
use serde_json::{Value, json};

/// The results of these functions depend on the node. Clients pass such values as parameters.
const NONDETERMINISTIC_FUNCTIONS: &str = "random randomblob changes total_changes \
                                          last_insert_rowid current_date current_time \
                                          current_timestamp date time datetime julianday strftime \
                                          timediff unixepoch sqlite_version sqlite_source_id";

pub(crate) fn connect(path: &Path) -> Result<Connection> {
    let db = Connection::open(path)?;
    // A column added later could turn a double-quoted string into an identifier and break an index.
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DDL, false)?;
    // A commit needs no sync, since the node's log has its commands. A deferred foreign key would fail a whole batch.
    db.execute_batch(
        "PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL; PRAGMA journal_size_limit = 16000000;
         PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = OFF;
         CREATE TABLE IF NOT EXISTS raft_bookmark (key BLOB PRIMARY KEY, value BLOB);",
    )?;
    for name in NONDETERMINISTIC_FUNCTIONS.split(' ') {
        db.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, move |_| -> Result<i64> {
            Err(Error::UserFunctionError(format!("{name}() differs between nodes").into()))
        })?;
    }
    Ok(db)
}

/// Returns `{"Ok": rows}`, or `{"Err": text}` for a client error. Fails on host-local errors.
pub(crate) fn run(db: &mut Connection, sql: &str, parameters: &[String]) -> Result<String> {
    use ErrorCode::*;
    let is_command = !db.is_autocommit();
    db.authorizer(Some(move |context: AuthContext<'_>| authorize(context, is_command)))?;
    let rows = query_rows(db, sql, parameters);
    db.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    match rows.as_ref().err().and_then(Error::sqlite_error_code).unwrap_or(Unknown) {
        Unknown | ConstraintViolation | TypeMismatch | TooBig | AuthorizationForStatementDenied => {
            Ok(json!(rows.map_err(|error| error.to_string())).to_string())
        }
        _ => Err(rows.expect_err("only an error has an error code")),
    }
}

/// Denies access to the batch's transaction, and to state that snapshots don't include.
fn authorize(context: AuthContext<'_>, is_command: bool) -> Authorization {
    use AuthAction::*;
    let is_denied = match context.action {
        Transaction { .. } | Savepoint { .. } | Pragma { .. } => true,
        Attach { .. } | CreateVtable { .. } => true,
        Insert { .. } => context.database_name == Some("temp"),
        // A recursive CTE may never terminate, and only queries can be interrupted.
        Recursive => is_command,
        _ => false,
    };
    if is_denied { Authorization::Deny } else { Authorization::Allow }
}

fn query_rows(db: &Connection, sql: &str, parameters: &[String]) -> Result<Vec<Vec<Value>>> {
    let mut statement = db.prepare(sql)?;
    let column_count = statement.column_count();
    let rows = statement.query_map(params_from_iter(parameters), |row| {
        (0..column_count).map(|column| row.get_ref(column).map(to_json)).collect()
    })?;
    rows.collect()
}

fn to_json(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => json!(number),
        ValueRef::Real(number) => json!(number),
        ValueRef::Text(bytes) => json!(String::from_utf8_lossy(bytes)),
        ValueRef::Blob(bytes) => json!(bytes),
    }
}
