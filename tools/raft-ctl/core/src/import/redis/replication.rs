//! Asks a running Redis for a snapshot, or for its changes, as a replica does.

use std::fs::File;
use std::io::{self, BufRead, Write};

use super::Mode;
use super::link::Link;
use super::resp::{ReadResp, STRING, closed, is_refusal, unexpected};
use super::spool::Spool;

/// The latest version of Valkey whose dumps the import can read.
const VALKEY_VERSION: &str = "9.1.0";

/// A position in the replication stream.
#[derive(Clone)]
pub(super) struct Position {
    /// The replication id, which identifies the stream.
    pub(super) id: String,
    /// How many bytes of the stream precede this position.
    pub(super) offset: u64,
}

/// Fetches a snapshot into a temporary file, and returns the position at which it was taken. With
/// [`Mode::Follow`], the link then carries the stream from that position on.
pub(super) fn fetch_snapshot(link: &mut Link, mode: Mode) -> io::Result<(File, Position)> {
    let mut spool = Spool::new()?;
    if mode == Mode::Snapshot {
        // Redis then buffers no changes for this link. Before 6.2 it doesn't know the option.
        set_if_known(link, "rdb-only", "1")?;
    }
    // These arguments say that the replica has nothing yet.
    let answer = psync(link, "?", "-1")?;
    let position = parse_full_resync(&answer).ok_or_else(|| unexpected(&answer))?;

    // The snapshot follows "$LENGTH". If Redis doesn't know the length yet, it sends "$EOF:MARK", and
    // repeats the random mark at the end.
    let header = link.replies.read_text_line()?;
    if let Some(mark) = header.strip_prefix("$EOF:") {
        copy_until(mark.as_bytes(), &mut link.replies, &mut spool)?;
    } else if let Some(Ok(length)) = header.strip_prefix(STRING).map(str::parse) {
        link.replies.copy_to(length, &mut spool)?;
    } else {
        return Err(unexpected(&header));
    }
    Ok((spool.finish()?, position))
}

/// Asks for the stream from `position` on, and returns the id under which it continues: after a
/// failover, that is a new one. Returns `None` if Redis can't continue there.
pub(super) fn continue_at(link: &mut Link, position: &Position) -> io::Result<Option<String>> {
    // PSYNC counts bytes from 1.
    let first_wanted = position.offset + 1;
    let answer = psync(link, &position.id, &first_wanted.to_string())?;
    let mut words = answer.split(' ');
    if words.next() != Some("+CONTINUE") {
        return Ok(None);
    }
    let id = words.next().unwrap_or(&position.id);
    Ok(Some(id.to_owned()))
}

/// Introduces the link as a replica, sends `PSYNC`, and returns the answer.
fn psync(link: &mut Link, id: &str, offset: &str) -> io::Result<String> {
    // With `eof`, Redis needn't write the snapshot to its disk. With `psync2`, it tells a new id.
    link.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
    // Without this, Valkey writes an older format, and hangs up if a key doesn't fit into it. Redis
    // doesn't know the option.
    set_if_known(link, "version", VALKEY_VERSION)?;
    link.ask(&["PSYNC", id, offset])
}

/// Sets an option of the replication, unless the server refuses it.
fn set_if_known(link: &mut Link, option: &str, value: &str) -> io::Result<()> {
    match link.ask(&["REPLCONF", option, value]) {
        Err(error) if !is_refusal(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Parses `+FULLRESYNC ID OFFSET`.
fn parse_full_resync(answer: &str) -> Option<Position> {
    let words: Vec<&str> = answer.split(' ').collect();
    let ["+FULLRESYNC", id, offset] = words[..] else { return None };
    let offset = offset.parse().ok()?;
    Some(Position { id: id.to_owned(), offset })
}

/// Copies all bytes before `mark`. It looks for the mark only at the end of what has arrived, since
/// Redis sends nothing after it until the replica acknowledges the snapshot.
fn copy_until(mark: &[u8], source: &mut impl BufRead, target: &mut impl Write) -> io::Result<()> {
    // The last bytes that have arrived. They are held back, because they may be part of the mark.
    let mut tail = Vec::new();
    while tail != mark {
        let arrived = source.fill_buf()?;
        let arrived_bytes = arrived.len();
        if arrived_bytes == 0 {
            return Err(closed());
        }
        tail.extend(arrived);
        source.consume(arrived_bytes);
        let data_bytes = tail.len().saturating_sub(mark.len());
        target.write_all(&tail[..data_bytes])?;
        tail.drain(..data_bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_offset_is_no_position() {
        let offset_in = |answer: &str| parse_full_resync(answer).map(|position| position.offset);
        assert_eq!(offset_in("+FULLRESYNC abc 7"), Some(7));
        assert_eq!(offset_in("+FULLRESYNC abc -7"), None);
    }
}
