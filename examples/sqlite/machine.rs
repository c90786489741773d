//! The machine: a SQLite database in which each batch of commands is one transaction.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_node::machine::{Bookmark, BytesMut, Chunks, Commit, Context, Error, Machine};
use rusqlite::Connection;
use sha2::{Digest, Sha256};

use super::sql;

const DATABASE: &str = "db.sqlite";
const INCOMING: &str = "incoming.sqlite";
const CHUNK_BYTES: u64 = 1 << 20;
const MAX_QUERY_TIME: Duration = Duration::from_secs(3);
const STEPS_PER_CHECK: i32 = 1000;

/// These can undo a whole batch, or reach tables that differ between nodes.
const FORBIDDEN_WORDS: [&str; 5] =
    ["rollback", "autoincrement", "raft_bookmark", "raft_hash", "dbstat"];

pub(crate) struct Sqlite {
    directory: PathBuf,
    pub(crate) db: Connection,
    /// The same file, for snapshots. It stays open, because closing it would release SQLite's locks.
    file: Arc<File>,
}

impl Sqlite {
    pub(crate) fn open(directory: &Path) -> Result<Sqlite, Error> {
        fs::create_dir_all(directory)?;
        let db = sql::connect(&directory.join(DATABASE))?;
        let file = Arc::new(File::open(directory.join(DATABASE))?);
        Ok(Sqlite { directory: directory.to_owned(), db, file })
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
        let words: Vec<String> = serde_json::from_slice(command)?;
        let statement = words.first().ok_or("there is no statement")?.to_lowercase();
        let mut tokens = statement.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        match tokens.find(|token| FORBIDDEN_WORDS.contains(token)) {
            Some(word) => Err(format!("a statement must not contain {word:?}").into()),
            None => Ok(words),
        }
    }

    fn apply(
        &mut self,
        _: &Context<'_>,
        words: Vec<String>,
        out: &mut BytesMut,
    ) -> Result<(), Error> {
        self.begin_batch()?;
        let reply = sql::run(&mut self.db, &words[0], &words[1..])?;
        // Hashing all rows would take too long, so the hash covers each command and its reply.
        let digest = Sha256::digest(serde_json::to_vec(&(self.hash()?, words, &reply))?);
        self.db.execute("UPDATE raft_hash SET hash = ?", [&digest[..size_of::<u128>()]])?;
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
        let words = Sqlite::decode(query)?;
        self.db.execute_batch("PRAGMA query_only = ON")?;
        let deadline = Instant::now() + MAX_QUERY_TIME;
        self.db.progress_handler(STEPS_PER_CHECK, Some(move || Instant::now() > deadline))?;
        let reply = sql::run(&mut self.db, &words[0], &words[1..]);
        self.db.progress_handler(0, None::<fn() -> bool>)?;
        self.db.execute_batch("PRAGMA query_only = OFF")?;
        out.extend_from_slice(reply?.as_bytes());
        Ok(())
    }

    fn hash(&mut self) -> Result<u128, Error> {
        let bytes = self.db.query_row("SELECT hash FROM raft_hash", [], |row| row.get(0))?;
        Ok(u128::from_le_bytes(bytes))
    }

    fn disk_bytes(&mut self) -> Result<u64, Error> {
        let size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
        let bytes: i64 = self.db.query_row(size, [], |row| row.get(0))?;
        Ok(bytes.try_into()?)
    }

    fn grows(words: &Vec<String>) -> bool {
        let statement = words[0].trim_start().to_lowercase();
        !statement.starts_with("delete") && !statement.starts_with("drop")
    }

    fn snapshot(&mut self) -> Result<Chunks, Error> {
        // This moves all commits into the file, and syncs it.
        let is_busy = self.db.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
        if is_busy {
            return Err("another process is reading the database".into());
        }
        // While this transaction is open, later commits stay in the write-ahead log.
        let reader = Connection::open(self.directory.join(DATABASE))?;
        reader.execute_batch("BEGIN; SELECT count(*) FROM raft_hash")?;
        let file = Arc::clone(&self.file);
        let length = file.metadata()?.len();
        Ok(Box::new((0..length).step_by(CHUNK_BYTES as usize).map(move |offset| {
            let _keep_open = &reader;
            let mut chunk = vec![0; CHUNK_BYTES.min(length - offset) as usize];
            file.read_exact_at(&mut chunk, offset)?;
            Ok(chunk)
        })))
    }

    fn clear(&mut self) -> Result<(), Error> {
        // Closing the database ends its batch.
        self.db = Connection::open_in_memory()?;
        // Each step leaves a database that opens: SQLite ignores the write-ahead log of a missing one.
        fs::remove_file(self.directory.join(DATABASE))?;
        fs::remove_dir_all(&self.directory)?;
        *self = Sqlite::open(&self.directory)?;
        Ok(())
    }

    fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        let path = self.directory.join(INCOMING);
        let mut file = File::options().create(true).append(true).open(path)?;
        file.write_all(chunk)?;
        Ok(file.sync_data()?)
    }

    fn restored(&mut self) -> Result<(), Error> {
        let incoming = self.directory.join(INCOMING);
        // The snapshot has the bookmark of its writer. Neither file may take a write-ahead log into the rename.
        Connection::open(&incoming)?
            .execute_batch("PRAGMA journal_mode = DELETE; DELETE FROM raft_bookmark")?;
        self.db.execute_batch("PRAGMA journal_mode = DELETE")?;
        fs::rename(incoming, self.directory.join(DATABASE))?;
        *self = Sqlite::open(&self.directory)?;
        Ok(())
    }
}
