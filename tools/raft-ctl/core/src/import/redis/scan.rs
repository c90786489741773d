//! Builds an RDB file from `SCAN` and `DUMP`, for a Redis that refuses replication.

use std::fs::File;
use std::io::{self, Write};

use bytes::Bytes;
use raft_commands::redis::DATABASES;

use super::link::{Info, Link};
use super::rdb;
use super::resp::{ARRAY, INTEGER, LINE_END, ReadResp, STRING, is_refusal, put_command};
use super::spool::Spool;
use crate::import::source::now_ms;

/// How many keys are fetched together. Redis buffers all their values at once.
const KEYS_PER_PAGE: &str = "256";

/// A scan begins with this cursor, and has ended when Redis returns it.
const FIRST_CURSOR: &str = "0";

/// The reply to `DUMP` is a value type and a value as in an RDB file, and then a version and a checksum
/// of this size.
const DUMP_TRAILER_BYTES: u64 = 10;

/// The reply of `PTTL` for a missing key. That for a key without a time to live is -1.
const NO_SUCH_KEY: i64 = -2;

/// How many of the cluster's databases the server lets this user select.
pub(super) fn count_databases(link: &mut Link) -> io::Result<u64> {
    // A proxy that accepts any number ignores it, and would return database 0 again and again.
    let accepts_any_number = try_select(link, i32::MAX as u64)?;
    if accepts_any_number {
        return Ok(1);
    }
    for database in 1..u64::from(DATABASES) {
        let exists = try_select(link, database)?;
        if !exists {
            return Ok(database);
        }
    }
    Ok(DATABASES.into())
}

/// Returns whether the server has accepted the `SELECT`.
fn try_select(link: &mut Link, database: u64) -> io::Result<bool> {
    match link.ask(&["SELECT", &database.to_string()]) {
        Ok(_) => Ok(true),
        Err(error) if is_refusal(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Copies the keys of these databases into a temporary RDB file. The link must be in database 0, and
/// the numbers in ascending order.
pub(super) fn fetch_keys(link: &mut Link, info: &Info, databases: &[u64]) -> io::Result<File> {
    let mut spool = Spool::new()?;
    // The header tells the parser whose value types follow. It ignores the version in it.
    let is_valkey = info.get("server_name") == Some("valkey");
    let header = if is_valkey { b"VALKEY080" } else { b"REDIS0012" };
    spool.write_all(header)?;
    for &database in databases {
        // Some proxies have only database 0, and no SELECT.
        if database > 0 {
            link.ask(&["SELECT", &database.to_string()])?;
        }
        spool.write_all(&[rdb::DATABASE])?;
        spool.write_all(&rdb::number(database))?;
        copy_database(link, &mut spool)?;
    }
    spool.write_all(&[rdb::END])?;
    // A checksum of 0 isn't checked.
    spool.write_all(&[0; rdb::CHECKSUM_BYTES as usize])?;
    spool.finish()
}

fn copy_database(link: &mut Link, spool: &mut Spool) -> io::Result<()> {
    let mut cursor = FIRST_CURSOR.to_owned();
    loop {
        link.send(&["SCAN", &cursor, "COUNT", KEYS_PER_PAGE])?;
        // The reply is an array of two values: the next cursor, and the keys.
        link.replies.read_number(ARRAY)?;
        cursor = String::from_utf8_lossy(&link.replies.read_word()?).into_owned();
        let keys = link.replies.read_words()?;
        copy_keys(link, &keys, spool)?;
        if cursor == FIRST_CURSOR {
            return Ok(());
        }
    }
}

/// Sends `PTTL` and `DUMP` for all keys at once, and then copies the replies.
fn copy_keys(link: &mut Link, keys: &[Bytes], spool: &mut Spool) -> io::Result<()> {
    let mut requests = Vec::new();
    for key in keys {
        put_command(&[b"PTTL".as_slice(), &key[..]], &mut requests);
        put_command(&[b"DUMP".as_slice(), &key[..]], &mut requests);
    }
    link.write(&requests)?;
    for key in keys {
        copy_key(key, &mut link.replies, spool)?;
    }
    Ok(())
}

/// Reads the replies to `PTTL` and `DUMP`, and writes the records of the key. The value passes through
/// without being held in memory.
fn copy_key(key: &[u8], replies: &mut impl ReadResp, spool: &mut Spool) -> io::Result<()> {
    let time_to_live_ms = replies.read_number(INTEGER)?;
    let Ok(dump_bytes) = u64::try_from(replies.read_number(STRING)?) else {
        // A negative length: the key was deleted after SCAN had listed it.
        return Ok(());
    };
    let copied_bytes = match time_to_live_ms {
        // The key was deleted, and written again between the two commands. Its deadline is unknown.
        NO_SUCH_KEY => 0,
        _ => dump_bytes.saturating_sub(DUMP_TRAILER_BYTES),
    };
    if copied_bytes > 0 {
        if time_to_live_ms >= 0 {
            let deadline_ms = now_ms().saturating_add(time_to_live_ms);
            spool.write_all(&[rdb::DEADLINE_MS])?;
            spool.write_all(&deadline_ms.to_le_bytes())?;
        }
        // In a file, the key lies between the value type and the value.
        let mut value_type = [0];
        replies.read_exact(&mut value_type)?;
        spool.write_all(&value_type)?;
        spool.write_all(&rdb::number(key.len() as u64))?;
        spool.write_all(key)?;
        replies.copy_to(copied_bytes - value_type.len() as u64, spool)?;
    }
    // What wasn't copied is discarded, so that the next reply can be read.
    let rest_of_reply = dump_bytes - copied_bytes + LINE_END.len() as u64;
    replies.copy_to(rest_of_reply, &mut io::sink())
}
