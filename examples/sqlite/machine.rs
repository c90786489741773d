//! The state machine: a SQLite database in which each batch of commands is one transaction.

use std::cell::LazyCell;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::iter;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_node::machine::{Bookmark, BytesMut, Commit, Context, Error, Machine, SnapshotChunks};
use rusqlite::backup::NO_PROGRESS;
use rusqlite::{Connection, ErrorCode, MAIN_DB};

use super::{checksum, sql};

const DB_FILE: &str = "db.sqlite";
const INCOMING_FILE: &str = "incoming.sqlite";
const OUTGOING_FILE: &str = "outgoing.sqlite";
const CHUNK_BYTES: u64 = 1 << 20;
const MAX_QUERY_TIME: Duration = Duration::from_secs(3);
const STEPS_PER_CHECK: i32 = 1000;

/// Statements with these words could undo a whole batch, or read tables that differ per node.
const FORBIDDEN_WORDS: [&str; 6] =
    ["rollback", "autoincrement", "raft_bookmark", "raft_checksum", "raft_hash", "dbstat"];

pub(crate) struct Sqlite {
    directory: PathBuf,
    pub(crate) db: Connection,
}

impl Sqlite {
    pub(crate) fn open(directory: &Path) -> Result<Sqlite, Error> {
        fs::create_dir_all(directory)?;
        let db = sql::connect(&directory.join(DB_FILE)).map_err(mark_corruption)?;
        checksum::install(&db).map_err(mark_corruption)?;
        Ok(Sqlite { directory: directory.to_owned(), db })
    }

    fn begin_batch(&self) -> rusqlite::Result<()> {
        if self.db.is_autocommit() { self.db.execute_batch("BEGIN") } else { Ok(()) }
    }
}

impl Machine for Sqlite {
    const NAME: &'static str = "sqlite";
    /// A statement, followed by its parameters. It is encoded as JSON.
    type Command<'a> = Vec<String>;

    fn decode(command: &[u8]) -> Result<Vec<String>, Error> {
        let args: Vec<String> = serde_json::from_slice(command)?;
        let statement = args.first().ok_or("there is no statement")?.to_lowercase();
        let mut tokens = statement.split(|c: char| !c.is_alphanumeric() && c != '_');
        match tokens.find(|token| FORBIDDEN_WORDS.contains(token)) {
            Some(word) => Err(format!("a statement must not contain {word:?}").into()),
            None => Ok(args),
        }
    }

    fn apply(
        &mut self,
        _: &Context<'_>,
        args: Vec<String>,
        out: &mut BytesMut,
    ) -> Result<(), Error> {
        self.begin_batch()?;
        self.db.execute_batch("DROP TABLE IF EXISTS raft_hash")?;
        let run = |db: &mut Connection| sql::run(db, &args[0], &args[1..]);
        let reply = checksum::track(&mut self.db, &args[0], run)?;
        out.extend_from_slice(reply.as_bytes());
        Ok(())
    }

    fn commit(&mut self, commit: &Commit) -> Result<(), Error> {
        self.begin_batch()?;
        let mut put = self.db.prepare("REPLACE INTO raft_bookmark VALUES (?, ?)")?;
        let mut delete = self.db.prepare("DELETE FROM raft_bookmark WHERE key = ?")?;
        for (key, value) in commit.bookmark_changes() {
            match value {
                Some(value) => put.execute([key, value])?,
                None => delete.execute([key])?,
            };
        }
        Ok(self.db.execute_batch("COMMIT")?)
    }

    fn bookmark(&mut self) -> Result<Option<Bookmark>, Error> {
        let mut select = self.db.prepare("SELECT key, value FROM raft_bookmark")?;
        let rows = select.query_map([], |row| row.try_into())?;
        Ok(Some(rows.collect::<Result<_, _>>()?))
    }

    fn query(&mut self, _: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        let args = Sqlite::decode(query)?;
        self.db.execute_batch("PRAGMA query_only = ON")?;
        let deadline = Instant::now() + MAX_QUERY_TIME;
        self.db.progress_handler(STEPS_PER_CHECK, Some(move || Instant::now() > deadline))?;
        let reply = sql::run(&mut self.db, &args[0], &args[1..]);
        self.db.progress_handler(0, None::<fn() -> bool>)?;
        self.db.execute_batch("PRAGMA query_only = OFF")?;
        out.extend_from_slice(reply?.as_bytes());
        Ok(())
    }

    fn hash(&mut self) -> Result<u128, Error> {
        // A 0.9 database keeps its old hash until the next command, to match its bookmark.
        if self.db.table_exists(None, "raft_hash")? {
            let bytes = self.db.query_row("SELECT hash FROM raft_hash", [], |row| row.get(0))?;
            return Ok(u128::from_le_bytes(bytes));
        }
        Ok(checksum::stored(&self.db)?.try_into()?)
    }

    fn disk_bytes(&mut self) -> Result<u64, Error> {
        let size_sql = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
        let bytes: i64 = self.db.query_row(size_sql, [], |row| row.get(0))?;
        Ok(bytes.try_into()?)
    }

    fn grows(args: &Vec<String>) -> bool {
        let statement = args[0].trim_start().to_lowercase();
        !statement.starts_with("delete") && !statement.starts_with("drop")
    }

    fn snapshot(&mut self) -> Result<SnapshotChunks, Error> {
        // A passive checkpoint syncs the commits without waiting for readers.
        self.db.execute_batch("PRAGMA wal_checkpoint(PASSIVE)")?;
        // This read transaction pins the current state while later commands are applied.
        let reader = Connection::open(self.directory.join(DB_FILE))?;
        reader.execute_batch("BEGIN; SELECT count(*) FROM raft_checksum")?;
        let path = self.directory.join(OUTGOING_FILE);
        // Copy lazily in the iterator, which doesn't block commands.
        let copy = LazyCell::new(move || verified_copy(&reader, &path));
        let next_chunk = move || {
            let file = copy.as_ref().map_err(ToString::to_string)?;
            let mut chunk = Vec::new();
            file.take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            Ok((!chunk.is_empty()).then_some(chunk))
        };
        Ok(Box::new(iter::from_fn(move || next_chunk().transpose())))
    }

    fn is_empty(&mut self) -> Result<bool, Error> {
        let mut select = self.db.prepare(&format!("SELECT 1 FROM {}", checksum::SCHEMA))?;
        Ok(!select.exists([])?)
    }

    fn clear(&mut self) -> Result<(), Error> {
        // Closing the database discards its open batch.
        self.db = Connection::open_in_memory()?;
        // The database still opens after a crash here: SQLite ignores the WAL of a missing file.
        fs::remove_file(self.directory.join(DB_FILE))?;
        fs::remove_dir_all(&self.directory)?;
        *self = Sqlite::open(&self.directory)?;
        Ok(())
    }

    fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        let path = self.directory.join(INCOMING_FILE);
        let mut file = File::options().create(true).append(true).open(path)?;
        Ok(file.write_all(chunk)?)
    }

    fn restored(&mut self) -> Result<(), Error> {
        let incoming = self.directory.join(INCOMING_FILE);
        // Discard the bookmark (the record of applied entries) of the snapshot's source node.
        Connection::open(&incoming)?.execute_batch("DELETE FROM raft_bookmark")?;
        self.db.restore(MAIN_DB, &incoming, NO_PROGRESS)?;
        fs::remove_file(incoming)?;
        *self = Sqlite::open(&self.directory)?;
        Ok(())
    }
}

/// Copies the reader's view of the database into an unlinked file, and verifies the copy.
fn verified_copy(reader: &Connection, path: &Path) -> Result<File, Error> {
    // Truncate any file left over from a crash.
    File::create(path)?;
    reader.backup(MAIN_DB, path, NO_PROGRESS)?;
    checksum::verify(&Connection::open(path)?)?;
    let file = File::open(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Maps corruption to `InvalidData`, for which the node prints how to rebuild the database.
fn mark_corruption(error: impl Into<Error>) -> Error {
    use ErrorCode::{DatabaseCorrupt, NotADatabase, Unknown};
    let error = error.into();
    match error.downcast_ref().map(rusqlite::Error::sqlite_error_code) {
        // The example's own statements and conversions also fail only on corruption.
        Some(Some(DatabaseCorrupt | NotADatabase | Unknown) | None) => {
            io::Error::new(io::ErrorKind::InvalidData, error).into()
        }
        _ => error,
    }
}
