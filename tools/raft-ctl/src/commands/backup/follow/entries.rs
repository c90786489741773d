//! Stores the committed entries, a file at a time.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_node::model::{Batch, Index, LogId};

use super::Archiver;
use super::events::Event;
use super::leader::{Front, Leader, no_leader};
use crate::archive::{FULL_BYTES, Kind, LogFile, Name};
use crate::codes::Code;
use crate::error::CliError;

/// How often the leader is asked. A write is archived after this time and one write to the target.
const INTERVAL: Duration = Duration::from_secs(1);

/// After a round with so many bytes, the next one comes sooner. At full load, the leader's log holds only
/// the entries of about a second.
const BUSY_BYTES: usize = FULL_BYTES / 2;
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// How often an idle cluster gets a file without entries. That proves that nothing has happened until
/// then, and that the target still works.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Entries {
    leader: Option<Leader>,
    /// When this process has last stored a log file.
    stored_at: Option<Instant>,
    /// The log time of the last round.
    log_ms: Option<u64>,
}

impl Entries {
    /// Stores everything that the leader has applied by now. Returns the pause until the next call.
    pub(super) fn store_next(&mut self, archiver: &Archiver) -> Result<Duration, CliError> {
        // It is put back only after a success.
        let mut leader = match self.leader.take() {
            Some(leader) => leader,
            None => Leader::find(&archiver.context())?,
        };
        archiver.check_lineage(leader.lineage)?;
        let front = leader.front()?;
        // Log time stands still on a leader without a quorum. Another node may lead by now.
        let earlier_ms = self.log_ms.replace(front.moment.log_ms);
        let is_current = earlier_ms.is_some_and(|earlier_ms| earlier_ms < front.moment.log_ms);
        let archived = archiver.tail().end;
        let mut end = match archived {
            Some(end) if end.last.index >= front.compacted => end,
            _ => skip_to(&front, archived, archiver)?,
        };
        let mut stored_bytes = 0;
        while end.last != front.last || (is_current && self.is_file_due()) {
            let entries = fetch(&mut leader, end.last, &front)?;
            stored_bytes += entries.as_ref().map_or(0, Batch::bytes_len);
            end = store(end, entries, &front, archiver)?;
            self.stored_at = Some(Instant::now());
        }
        if !is_current {
            // The first round has nothing to compare with.
            return if earlier_ms.is_none() { Ok(BUSY_INTERVAL) } else { Err(no_leader()) };
        }
        archiver.tail().complete_at = Some((front.asked_at, front.moment));
        self.leader = Some(leader);
        let interval = if stored_bytes >= BUSY_BYTES { BUSY_INTERVAL } else { INTERVAL };
        Ok(interval.saturating_sub(front.asked_at.elapsed()))
    }

    fn is_file_due(&self) -> bool {
        self.stored_at.is_none_or(|stored_at| stored_at.elapsed() >= IDLE_INTERVAL)
    }
}

/// Records that the archive continues at the front: it is new, or has fallen behind the leader's log.
fn skip_to(front: &Front, end: Option<Name>, archiver: &Archiver) -> Result<Name, CliError> {
    let after = end.map_or(Index::ZERO, |end| end.last.index);
    let gap = archiver.name(Kind::Gap, after, front.last, front.moment);
    archiver.store(&gap, |_| Ok(()))?;
    if let Some(end) = end {
        let last_index = front.last.index.0;
        archiver.tell(Event::Gap {
            first_index: after.next().0,
            last_index,
            from: end.moment.wall,
        });
    }
    let mut tail = archiver.tail();
    tail.end = Some(gap);
    tail.unbroken_after = front.last.index;
    Ok(gap)
}

/// Fetches the entries for one file. `None` if `after` is the front.
fn fetch(leader: &mut Leader, mut after: LogId, front: &Front) -> Result<Option<Batch>, CliError> {
    let mut bytes = BytesMut::new();
    while after != front.last && bytes.len() < FULL_BYTES {
        let entries = leader.entries(after, front)?;
        bytes.extend_from_slice(&entries.bytes());
        after = entries.last();
    }
    let joined = (!bytes.is_empty()).then(|| Batch::parse(bytes.freeze())).transpose();
    joined.map_err(|error| CliError::new(Code::Corrupt, error.to_string()))
}

/// Stores the file that follows `previous`, and returns its name.
fn store(
    previous: Name,
    entries: Option<Batch>,
    front: &Front,
    archiver: &Archiver,
) -> Result<Name, CliError> {
    let after = previous.last.index;
    let last_entry = entries.as_ref().and_then(|batch| batch.entry(batch.last().index));
    let (last, moment) = match last_entry {
        Some(entry) if entry.id() != front.last => (entry.id(), front.moment.at(entry.time())),
        _ => (front.last, front.moment),
    };
    let name = archiver.name(Kind::Log, after, last, moment);
    let has_checkpoint = (after.next()..=last.index).contains(&front.checkpoint.index);
    let checkpoint = has_checkpoint.then_some(front.checkpoint);
    let base = archiver.tail().newest_base;
    let content = LogFile { name, previous: Some(previous), base, checkpoint, entries }.encode();
    archiver.store(&name, |write| write(&content))?;
    let mut tail = archiver.tail();
    tail.end = Some(name);
    tail.bytes_since_base += content.len() as u64;
    Ok(name)
}
