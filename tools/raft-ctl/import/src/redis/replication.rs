//! The replica's side of the Redis replication handshake: full and partial resynchronization.

use std::fs::File;
use std::io::{self, BufRead, Write};

use super::ImportMode;
use super::connection::RedisConnection;
use super::resp::{BULK_MARKER, ReadResp, connection_closed, is_error_reply, unexpected_reply};
use super::spool::SpoolFile;

/// The latest version of Valkey whose dumps the import can read.
const VALKEY_VERSION: &str = "9.1.0";

/// A position in the replication stream.
#[derive(Clone)]
pub(super) struct ReplicationPosition {
    /// The replication id, which identifies the stream.
    pub(super) id: String,
    /// How many bytes of the stream precede this position.
    pub(super) offset: u64,
}

/// Fetches a snapshot into a temporary file, and returns the position at which it was taken. With
/// [`ImportMode::Follow`], the connection then carries the replication stream from that position.
pub(super) fn fetch_snapshot(
    connection: &mut RedisConnection,
    mode: ImportMode,
) -> io::Result<(File, ReplicationPosition)> {
    let mut spool = SpoolFile::new()?;
    if mode == ImportMode::Snapshot {
        // Redis then buffers no writes for this connection. The option requires Redis 6.2.
        set_option_if_supported(connection, "rdb-only", "1")?;
    }
    // These arguments request a full resynchronization.
    let reply = psync(connection, "?", "-1")?;
    let position = parse_full_resync(&reply).ok_or_else(|| unexpected_reply(&reply))?;

    // The snapshot follows "$LENGTH". If Redis doesn't know the length yet, it sends "$EOF:MARKER",
    // and repeats the random marker at the end.
    let header = connection.reader.read_text_line()?;
    if let Some(marker) = header.strip_prefix("$EOF:") {
        copy_until(marker.as_bytes(), &mut connection.reader, &mut spool)?;
    } else if let Some(Ok(length)) = header.strip_prefix(BULK_MARKER).map(str::parse) {
        connection.reader.copy_to(length, &mut spool)?;
    } else {
        return Err(unexpected_reply(&header));
    }
    Ok((spool.finish()?, position))
}

/// Requests the stream from `position`, and returns its replication id, which changes after a
/// failover. Returns `None` if Redis can't resume there.
pub(super) fn resume_at(
    connection: &mut RedisConnection,
    position: &ReplicationPosition,
) -> io::Result<Option<String>> {
    // PSYNC counts bytes from 1.
    let next_offset = position.offset + 1;
    let reply = psync(connection, &position.id, &next_offset.to_string())?;
    let mut fields = reply.split(' ');
    if fields.next() != Some("+CONTINUE") {
        return Ok(None);
    }
    let id = fields.next().unwrap_or(&position.id);
    Ok(Some(id.to_owned()))
}

/// Announces the replica's capabilities, sends `PSYNC`, and returns the reply.
fn psync(connection: &mut RedisConnection, id: &str, offset: &str) -> io::Result<String> {
    // With `eof`, Redis needn't write the snapshot to its disk. With `psync2`, it reports a new
    // replication id.
    connection.request(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
    // Without this option, Valkey writes an older format, and disconnects if a key can't be
    // represented in it. Redis doesn't support the option.
    set_option_if_supported(connection, "version", VALKEY_VERSION)?;
    connection.request(&["PSYNC", id, offset])
}

/// Sets a `REPLCONF` option, and ignores an error reply.
fn set_option_if_supported(
    connection: &mut RedisConnection,
    option: &str,
    value: &str,
) -> io::Result<()> {
    match connection.request(&["REPLCONF", option, value]) {
        Err(error) if !is_error_reply(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Parses `+FULLRESYNC ID OFFSET`.
fn parse_full_resync(reply: &str) -> Option<ReplicationPosition> {
    let fields: Vec<&str> = reply.split(' ').collect();
    let ["+FULLRESYNC", id, offset] = fields[..] else { return None };
    let offset = offset.parse().ok()?;
    Some(ReplicationPosition { id: id.to_owned(), offset })
}

/// Copies all bytes before `marker`. Only the end of the received data is checked for the marker,
/// since Redis sends nothing after it until the replica acknowledges the snapshot.
fn copy_until(marker: &[u8], source: &mut impl BufRead, target: &mut impl Write) -> io::Result<()> {
    // The last bytes received. They are held back because they may be part of the marker.
    let mut tail = Vec::new();
    while tail != marker {
        let chunk = source.fill_buf()?;
        let chunk_len = chunk.len();
        if chunk_len == 0 {
            return Err(connection_closed());
        }
        tail.extend(chunk);
        source.consume(chunk_len);
        let data_bytes = tail.len().saturating_sub(marker.len());
        target.write_all(&tail[..data_bytes])?;
        tail.drain(..data_bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_offset_is_rejected() {
        let parse_offset = |reply: &str| parse_full_resync(reply).map(|position| position.offset);
        assert_eq!(parse_offset("+FULLRESYNC abc 7"), Some(7));
        assert_eq!(parse_offset("+FULLRESYNC abc -7"), None);
    }
}
