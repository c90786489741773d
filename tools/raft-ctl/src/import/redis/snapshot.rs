//! Fetches all keys of a running Redis into a temporary RDB file.

use std::fs::File;
use std::io::{self, BufRead, BufWriter, Read, Write};

use bytes::Bytes;
use raft_node::redis::DATABASES;

use super::link::{Info, Link};
use super::rdb;
use super::resp::{Replies, closed, is_refusal, put_command, unexpected};
use crate::import::source::now_ms;
use crate::output;
use crate::progress::Progress;

/// Redis holds the values of so many keys at once for a scan.
const SCAN_KEYS: &str = "256";

/// After its value, the reply to `DUMP` has a version and a checksum.
const DUMP_TRAILER_BYTES: u64 = 10;

/// The version of Valkey whose dumps the import reads.
const VALKEY_VERSION: &str = "9.1.0";

/// A place in the replication stream.
#[derive(Clone)]
pub(super) struct Position {
    /// The replication id, which names the stream.
    pub(super) id: String,
    /// How many bytes come before.
    pub(super) offset: u64,
}

/// Asks for the stream from a position on, or else for a snapshot first. Returns the words of the answer.
pub(super) fn psync(link: &mut Link, from: Option<&Position>) -> io::Result<Vec<String>> {
    // With `eof`, Redis needn't write the snapshot to its disk.
    link.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
    // Otherwise Valkey writes an older format, and hangs up if a key doesn't fit. Redis doesn't know the option.
    link.ask(&["REPLCONF", "version", VALKEY_VERSION]).map(drop).or_else(unless_refusal)?;
    let (id, next) = from.map_or(("?", "-1".into()), |it| (&it.id, (it.offset + 1).to_string()));
    Ok(link.ask(&["PSYNC", id, &next])?.split(' ').map(str::to_owned).collect())
}

/// Gets a snapshot as a replica does. With `follows`, the link goes on with the changes since.
pub(super) fn replicate(link: &mut Link, follows: bool) -> io::Result<(File, Position)> {
    let mut spool = Spool::new()?;
    if !follows {
        // Redis then keeps no changes for this link. Before 6.2 it doesn't know the option.
        link.ask(&["REPLCONF", "rdb-only", "1"]).map(drop).or_else(unless_refusal)?;
    }
    let answer = psync(link, None)?;
    let position = match &answer[..] {
        [kind, id, offset] if kind == "+FULLRESYNC" => offset
            .parse::<i64>()
            .ok()
            .map(|it| Position { id: id.clone(), offset: it.unsigned_abs() }),
        _ => None,
    };
    let position = position.ok_or_else(|| unexpected(&answer.join(" ")))?;
    let line = link.replies.line()?;
    match (line.strip_prefix("$EOF:"), line.strip_prefix('$').map(str::parse)) {
        (Some(mark), _) => copy_until(mark.as_bytes(), &mut link.replies, &mut spool)?,
        (_, Some(Ok(bytes))) => link.replies.copy(bytes, &mut spool)?,
        _ => return Err(unexpected(&line)),
    }
    Ok((spool.finish()?, position))
}

fn unless_refusal(error: io::Error) -> io::Result<()> {
    if is_refusal(&error) { Ok(()) } else { Err(error) }
}

/// Redis sends nothing after the mark until it is acknowledged.
fn copy_until(mark: &[u8], from: &mut impl BufRead, to: &mut impl Write) -> io::Result<()> {
    let mut tail = Vec::new();
    while tail != mark {
        let read = Some(from.fill_buf()?).filter(|read| !read.is_empty()).ok_or_else(closed)?;
        let bytes = read.len();
        tail.extend(read);
        from.consume(bytes);
        let certain = tail.len().saturating_sub(mark.len());
        to.write_all(&tail[..certain])?;
        tail.drain(..certain);
    }
    Ok(())
}

/// How many of the cluster's databases a server lets this user select.
pub(super) fn count_databases(link: &mut Link) -> io::Result<u64> {
    // A proxy that accepts any number ignores it, and would give database 0 again and again.
    match link.ask(&["SELECT", &i32::MAX.to_string()]) {
        Ok(_) => return Ok(1),
        Err(error) => unless_refusal(error)?,
    }
    for database in 1..u64::from(DATABASES) {
        if let Err(error) = link.ask(&["SELECT", &database.to_string()]) {
            return unless_refusal(error).map(|()| database);
        }
    }
    Ok(DATABASES.into())
}

/// Makes the file from `SCAN` and `DUMP`, which gives a value as RDB has it. The link is a new one, and the
/// databases are in order.
pub(super) fn scan(link: &mut Link, info: &Info, databases: &[u64]) -> io::Result<File> {
    let mut spool = Spool::new()?;
    let is_valkey = info.get("server_name") == Some("valkey");
    spool.write_all(if is_valkey { b"VALKEY080" } else { b"REDIS0012" })?;
    for &database in databases {
        // Some proxies have only database 0, and no SELECT.
        if database > 0 {
            link.ask(&["SELECT", &database.to_string()])?;
        }
        spool.write_all(&[&[rdb::DATABASE][..], &rdb::number(database)].concat())?;
        let mut cursor = Some("0".to_owned());
        while let Some(at) = cursor {
            link.send(&["SCAN", &at, "COUNT", SCAN_KEYS])?;
            link.replies.number('*')?;
            let next = String::from_utf8_lossy(&link.replies.word()?).into_owned();
            let keys = link.replies.words()?;
            dump(link, &keys, &mut spool)?;
            cursor = Some(next).filter(|next| next != "0");
        }
    }
    // A checksum of 0 isn't checked.
    spool.write_all(&[rdb::END, 0, 0, 0, 0, 0, 0, 0, 0])?;
    spool.finish()
}

fn dump(link: &mut Link, keys: &[Bytes], spool: &mut Spool) -> io::Result<()> {
    let mut requests = Vec::new();
    for key in keys {
        put_command(&[b"PTTL", &key[..]], &mut requests);
        put_command(&[b"DUMP", &key[..]], &mut requests);
    }
    link.write(&requests)?;
    let replies = &mut link.replies;
    for key in keys {
        let left_ms = replies.number(':')?;
        let Ok(bytes) = u64::try_from(replies.number('$')?) else { continue };
        // With -2, the key was deleted during the scan, and then written again.
        let value_bytes = if left_ms == -2 { 0 } else { bytes.saturating_sub(DUMP_TRAILER_BYTES) };
        if value_bytes > 0 {
            if left_ms >= 0 {
                spool.write_all(&[rdb::DEADLINE_MS])?;
                spool.write_all(&now_ms().saturating_add(left_ms).to_le_bytes())?;
            }
            let mut encoding = [0];
            replies.read_exact(&mut encoding)?;
            spool.write_all(&[&encoding[..], &rdb::number(key.len() as u64), key].concat())?;
            replies.copy(value_bytes - 1, spool)?;
        }
        replies.copy(bytes - value_bytes + 2, &mut io::sink())?;
    }
    Ok(())
}

/// The temporary file, and the progress of filling it.
struct Spool {
    file: BufWriter<File>,
    bytes: u64,
    progress: Progress,
}

/// Tells an error of a temporary file from one of the connection.
pub(super) fn unwritable(error: io::Error) -> io::Error {
    let folder = std::env::temp_dir();
    let text = format!("its data can't be kept in {} (see TMPDIR): {error}", folder.display());
    io::Error::new(io::ErrorKind::StorageFull, text)
}

impl Spool {
    fn new() -> io::Result<Spool> {
        let mut progress = Progress::waiting_for();
        progress.say("waiting for a snapshot of Redis".to_owned());
        let file = BufWriter::new(tempfile::tempfile().map_err(unwritable)?);
        Ok(Spool { file, bytes: 0, progress })
    }

    fn finish(self) -> io::Result<File> {
        self.file.into_inner().map_err(|error| unwritable(error.into_error()))
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let before = self.bytes;
        self.bytes += bytes.len() as u64;
        if before >> 20 != self.bytes >> 20 {
            self.progress.say(format!("received {} from Redis", output::bytes(self.bytes)));
        }
        self.file.write_all(bytes).map(|()| bytes.len()).map_err(unwritable)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
