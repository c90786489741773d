//! Builds an RDB file with `SCAN` and `DUMP`, for a Redis server that doesn't allow replication.

use std::fs::File;
use std::io::{self, Write};

use bytes::Bytes;
use raft_commands::redis::DATABASE_COUNT;
use raft_ctl_core::output;

use super::connection::{RedisConnection, ServerInfo};
use super::rdb;
use super::resp::{
    ARRAY_MARKER, BULK_MARKER, CRLF, INTEGER_MARKER, ReadResp, encode_command, is_error_reply,
};
use super::spool::SpoolFile;
use crate::source::{SourceItem, now_ms};

/// How many keys are fetched together. Redis buffers all their values at once.
const KEYS_PER_PAGE: &str = "256";

/// A scan begins with this cursor, and has ended when Redis returns it.
const INITIAL_CURSOR: &str = "0";

/// The size of the version and checksum at the end of a `DUMP` reply. They follow the value type
/// and the value, which are encoded as in an RDB file.
const DUMP_TRAILER_BYTES: u64 = 10;

/// How much of a `DUMP` reply is held in memory. The key's metadata must fit into this.
const MAX_DUMP_START_BYTES: u64 = 1 << 20;

/// The `PTTL` reply for a missing key. For a key without a TTL, the reply is -1.
const PTTL_NO_SUCH_KEY: i64 = -2;

/// Returns how many databases the Redis server lets this user select, up to the `DATABASE_COUNT`
/// that the cluster supports.
pub(super) fn count_databases(connection: &mut RedisConnection) -> io::Result<u64> {
    // A proxy that accepts any number ignores it, and would return database 0 again and again.
    let accepts_any_number = try_select(connection, i32::MAX as u64)?;
    if accepts_any_number {
        return Ok(1);
    }
    for database in 1..u64::from(DATABASE_COUNT) {
        let exists = try_select(connection, database)?;
        if !exists {
            return Ok(database);
        }
    }
    Ok(DATABASE_COUNT.into())
}

/// Returns whether the server has accepted the `SELECT`.
fn try_select(connection: &mut RedisConnection, database: u64) -> io::Result<bool> {
    match connection.request(&["SELECT", &database.to_string()]) {
        Ok(_) => Ok(true),
        Err(error) if is_error_reply(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Compares the server's `INFO` from before and after a scan. A scan is no snapshot: it misses a key
/// that is renamed meanwhile, for example. `rejection` is the server's reply to replication.
pub(super) fn check_for_writes(
    before: &ServerInfo,
    after: &ServerInfo,
    rejection: &io::Error,
) -> Option<SourceItem> {
    const CHANGE_COUNT: &str = "rdb_changes_since_last_save";

    let cause = format!(
        "Redis rejected the snapshot request ({rejection}), so its keys were read one by one"
    );
    if before.get(CHANGE_COUNT).is_none() {
        return Some(SourceItem::Warning(format!("{cause}: concurrent writes may be missing")));
    }
    // A save resets the count.
    let has_changed = [CHANGE_COUNT, "rdb_last_save_time"]
        .into_iter()
        .any(|field| before.get(field) != after.get(field));
    has_changed.then(|| {
        SourceItem::Unsupported(format!(
            "{cause}, and it has written or saved keys meanwhile; stop its writers, and try again"
        ))
    })
}

/// Copies the keys of `databases` into a temporary RDB file. The connection must have database 0
/// selected, and `databases` must be in ascending order.
pub(super) fn fetch_keys(
    connection: &mut RedisConnection,
    info: &ServerInfo,
    databases: &[u64],
) -> io::Result<File> {
    let mut spool = SpoolFile::new()?;
    // The header determines whether the parser expects Redis or Valkey value types. Version 0
    // stands for an unknown one.
    let is_valkey = info.get("server_name") == Some("valkey");
    let header = if is_valkey { b"VALKEY000" } else { b"REDIS0000" };
    spool.write_all(header)?;
    for &database in databases {
        // Some proxies have only database 0, and no SELECT.
        if database > 0 {
            connection.request(&["SELECT", &database.to_string()])?;
        }
        spool.write_all(&[rdb::OPCODE_SELECT_DB])?;
        spool.write_all(&rdb::encode_number(database))?;
        copy_database(connection, &mut spool)?;
    }
    spool.write_all(&[rdb::OPCODE_EOF])?;
    // A checksum of 0 isn't checked.
    spool.write_all(&[0; rdb::CHECKSUM_BYTES as usize])?;
    spool.finish()
}

fn copy_database(connection: &mut RedisConnection, spool: &mut SpoolFile) -> io::Result<()> {
    let mut cursor = INITIAL_CURSOR.to_owned();
    loop {
        connection.send(&["SCAN", &cursor, "COUNT", KEYS_PER_PAGE])?;
        // The reply is an array of two values: the next cursor, and the keys.
        connection.reader.read_number(ARRAY_MARKER)?;
        cursor = String::from_utf8_lossy(&connection.reader.read_bulk()?).into_owned();
        let keys = connection.reader.read_bulk_array()?;
        copy_keys(connection, &keys, spool)?;
        if cursor == INITIAL_CURSOR {
            return Ok(());
        }
    }
}

/// Sends `PTTL` and `DUMP` for all keys at once, and then copies the replies.
fn copy_keys(
    connection: &mut RedisConnection,
    keys: &[Bytes],
    spool: &mut SpoolFile,
) -> io::Result<()> {
    let mut requests = Vec::new();
    for key in keys {
        encode_command(&[b"PTTL".as_slice(), &key[..]], &mut requests);
        encode_command(&[b"DUMP".as_slice(), &key[..]], &mut requests);
    }
    connection.send_raw(&requests)?;
    for key in keys {
        copy_key(key, &mut connection.reader, spool)?;
    }
    Ok(())
}

/// Reads the replies to `PTTL` and `DUMP`, and writes the key's RDB records. The value is streamed,
/// not held in memory.
fn copy_key(key: &[u8], reader: &mut impl ReadResp, spool: &mut SpoolFile) -> io::Result<()> {
    let ttl_ms = reader.read_number(INTEGER_MARKER)?;
    let Ok(dump_bytes) = u64::try_from(reader.read_number(BULK_MARKER)?) else {
        // A negative length: the key was deleted after SCAN had listed it.
        return Ok(());
    };
    let bytes_to_copy = match ttl_ms {
        // The key was deleted, and then recreated between the two commands. Its expiry is unknown.
        PTTL_NO_SUCH_KEY => 0,
        _ => dump_bytes.saturating_sub(DUMP_TRAILER_BYTES),
    };
    if bytes_to_copy > 0 {
        if ttl_ms >= 0 {
            let expires_at_ms = now_ms().saturating_add(ttl_ms);
            spool.write_all(&[rdb::OPCODE_EXPIRE_TIME_MS])?;
            spool.write_all(&expires_at_ms.to_le_bytes())?;
        }
        // In a file, the key lies between the value type and the value.
        let mut start = vec![0; bytes_to_copy.min(MAX_DUMP_START_BYTES) as usize];
        reader.read_exact(&mut start)?;
        let (before_key, value_start) =
            start.split_at(rdb::value_offset(&start).ok_or_else(|| {
                let key = output::quote_short(key);
                io::Error::other(format!("the metadata of the key {key} is malformed or too large"))
            })?);
        spool.write_all(before_key)?;
        spool.write_all(&rdb::encode_number(key.len() as u64))?;
        spool.write_all(key)?;
        spool.write_all(value_start)?;
        reader.copy_to(bytes_to_copy - start.len() as u64, spool)?;
    }
    // Discard the rest of the reply, so that the next reply can be read.
    let remaining_bytes = dump_bytes - bytes_to_copy + CRLF.len() as u64;
    reader.copy_to(remaining_bytes, &mut io::sink())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};

    use super::*;

    #[test]
    fn key_is_inserted_after_its_metadata_and_value_type() {
        for before_key in [&b"\0"[..], b"\xf3\x01abcd\x05\x02xy\0\0"] {
            let dump = [before_key, b"\x01v", &[0; DUMP_TRAILER_BYTES as usize]].concat();
            let replies =
                [format!(":-1\r\n${}\r\n", dump.len()).as_bytes(), &dump, b"\r\n"].concat();
            let mut spool = SpoolFile::new().unwrap();
            copy_key(b"k", &mut &replies[..], &mut spool).unwrap();
            let (mut file, mut records) = (spool.finish().unwrap(), Vec::new());
            file.rewind().unwrap();
            file.read_to_end(&mut records).unwrap();
            assert_eq!(records, [before_key, b"\x01k\x01v"].concat());
        }
    }
}
