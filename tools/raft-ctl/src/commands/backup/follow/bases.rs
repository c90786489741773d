//! Stores snapshots. They pass from a node to the target a chunk at a time.

use std::time::{Duration, Instant};
use std::{mem, thread};

use raft_node::model::Index;

use super::events::Event;
use super::leader::{Leader, lineage_of_snapshot};
use super::{Archiver, Tail};
use crate::archive::Kind;
use crate::codes::Code;
use crate::commands::snapshot::{chunks, kept::Kept, trigger};
use crate::error::CliError;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How often the bases are listed. Another archiver may have added one, or somebody may have deleted them.
const LIST_INTERVAL: Duration = Duration::from_secs(60);

/// No base is begun while the entries are further behind: the cluster or the target fails.
const MAX_LAG: Duration = Duration::from_secs(30);

/// How long the leader may take to write a snapshot. `--timeout` is meant for shorter requests.
const SNAPSHOT_TIME: Duration = Duration::from_secs(3600);

/// A base is due before its time when the entries since the last one exceed both of these. That bounds the
/// replay of a restore.
const MIN_LOG_BYTES: u64 = 1 << 30;
const LOG_BYTES_PER_BASE_BYTE: u64 = 4;

pub(super) struct Bases {
    interval: Duration,
    listed_at: Instant,
    /// The size of the last base that this process has stored.
    base_bytes: u64,
}

impl Bases {
    pub(super) fn new(interval: Duration) -> Bases {
        Bases { interval, listed_at: Instant::now(), base_bytes: 0 }
    }

    /// Returns the pause until the next call.
    pub(super) fn store_if_due(&mut self, archiver: &Archiver) -> Result<Duration, CliError> {
        if self.listed_at.elapsed() >= LIST_INTERVAL {
            let listed = archiver.list_bases()?;
            archiver.tail().newest_base = archiver.newest_own(&listed);
            self.listed_at = Instant::now();
        }
        let tail = *archiver.tail();
        if self.is_due(&tail) {
            self.store(archiver)?;
        }
        Ok(CHECK_INTERVAL)
    }

    fn is_due(&self, tail: &Tail) -> bool {
        let Some((end, (complete_at, now))) = tail.end.zip(tail.complete_at) else { return false };
        if complete_at.elapsed() > MAX_LAG {
            return false;
        }
        let Some(base) = tail.newest_base.filter(|_| tail.is_restorable()) else { return true };
        // The wall clock may have been set back.
        let age = Duration::from_millis(now.wall.0.abs_diff(base.moment.wall.0));
        let max_log_bytes = MIN_LOG_BYTES.max(LOG_BYTES_PER_BASE_BYTE * self.base_bytes);
        let has_changed = end.last.index > base.last.index;
        has_changed && (age >= self.interval || tail.bytes_since_base > max_log_bytes)
    }

    fn store(&mut self, archiver: &Archiver) -> Result<(), CliError> {
        let context = &archiver.context();
        let snapshot = trigger::take_within(SNAPSHOT_TIME, context)?;
        let id = snapshot.id;
        let sources = Kept::ask(context)?.sources(id);
        if sources.is_empty() {
            return Err(CliError::new(
                Code::SnapshotGone,
                "no node that answers has the new snapshot",
            ));
        }
        let now = Leader::find(context)?.front()?.moment;
        let name = archiver.name(Kind::Base, id.last.index, id.last, now.at(snapshot.log_time));
        archiver.store(&name, |write| {
            let mut is_first = true;
            let mut pass_on = |chunk: &[u8]| {
                if mem::take(&mut is_first) {
                    archiver.check_lineage(lineage_of_snapshot(chunk)?)?;
                }
                write(chunk)
            };
            chunks::copy(id, sources, &mut pass_on, context)?;
            wait_for_entries(archiver, id.last.index)
        })?;
        self.base_bytes = id.bytes;
        let mut tail = archiver.tail();
        tail.newest_base = Some(name);
        tail.bytes_since_base = 0;
        archiver.tell(Event::Base { index: id.last.index.0, bytes: id.bytes });
        Ok(())
    }
}

/// Waits until the entries up to a base are archived. After a restart the archiver continues from the newest
/// base, so they would otherwise be missing for good.
fn wait_for_entries(archiver: &Archiver, last: Index) -> Result<(), CliError> {
    let deadline = Instant::now() + MAX_LAG;
    while archiver.tail().end.is_none_or(|end| end.last.index < last) {
        // The unfinished base may take the very space that they need.
        if Instant::now() > deadline {
            return Err(CliError::new(
                Code::NotYet,
                "the entries before a new base aren't archived",
            ));
        }
        thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}
