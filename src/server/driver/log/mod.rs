//! The log: its end in memory, and the work of the two threads that use the disk.
//!
//! It guards durability: the core hears that a write is durable only after the log thread has synced it. Each thread
//! has one piece of work at a time, and a stalled disk ends the node.

mod archive;
mod file_queue;
mod group_commit;
mod log_queue;
mod monitor;
mod read_queue;
mod recent;
mod repair_source;
mod replication;
mod reports;
mod wall_clock;

use std::mem;

use raft_consensus::Write;
use raft_model::{Batch, EntryHeader, Index, LogTime, Time};
use raft_ops::metrics::Histogram;
use raft_storage::Memo;

pub use self::archive::ArchiveWatch;
use self::file_queue::Removal;
pub(crate) use self::file_queue::{FileQueue, Held, STEP_BYTES};
use self::group_commit::LogWrite;
use self::log_queue::LogQueue;
pub(crate) use self::log_queue::{STALLED, WritePacing};
use self::monitor::DiskMonitor;
pub(crate) use self::monitor::{STALLED_COMMIT, sync_problem};
pub(crate) use self::read_queue::{DiskRead, Reader, Source};
pub(crate) use self::recent::Recent;
pub(crate) use self::replication::EntriesFor;
use self::replication::Replication;
pub(crate) use self::reports::FileResult;
use self::wall_clock::WallClock;
use super::core::{About, Core, DriverOutput, Outbox, earliest};

#[derive(Debug)]
pub(crate) struct Log {
    recent: Recent,
    writes: LogQueue,
    files: FileQueue,
    monitor: DiskMonitor,
    replication: Replication,
    wall_clock: WallClock,
    archive: ArchiveWatch,
    figures: LogFigures,
}

#[derive(Debug, Default)]
pub(crate) struct LogFigures {
    disk_bytes: u64,
    pub(crate) segments: u32,
    pub(crate) writes: u64,
    pub(crate) syncs: Histogram,
}

impl Log {
    pub(crate) fn new(about: &About, max_batch_bytes: u64) -> Log {
        Log {
            recent: Recent::default(),
            writes: LogQueue::new(max_batch_bytes),
            files: FileQueue::default(),
            monitor: DiskMonitor::new(about.election_timeout),
            replication: Replication::default(),
            wall_clock: WallClock::default(),
            archive: ArchiveWatch::default(),
            figures: LogFigures {
                disk_bytes: about.log_bytes,
                segments: about.segments,
                ..LogFigures::default()
            },
        }
    }

    pub(crate) const fn figures(&self) -> &LogFigures {
        &self.figures
    }

    pub(crate) const fn disk_bytes(&self) -> u64 {
        self.figures.disk_bytes
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_idle() && self.files.is_idle()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.writes.deadline(), self.files.deadline(), self.next_check()])
    }
}

/// The entries in memory.
impl Log {
    pub(crate) const fn recent(&self) -> &Recent {
        &self.recent
    }

    /// Encodes an entry of this leader. One that was executed keeps the log time of its execution.
    pub(crate) fn append(
        &mut self,
        now: Time,
        header: EntryHeader,
        executed_at: Option<LogTime>,
        payload: &[u8],
    ) {
        self.wall_clock.observe(header, now);
        let time = executed_at.unwrap_or(header.time);
        self.recent.append(EntryHeader { time, ..header }, payload);
    }

    /// See [`Recent::seal`].
    pub(crate) fn seal(&mut self) {
        self.recent.seal();
    }

    /// Replaces the entries after `keep` by those of the leader.
    pub(crate) fn truncate_and_append(&mut self, keep: Index, batch: &Batch) {
        // The entries lie in a buffer for reading, among heartbeats and free space. They may stay in
        // memory for days, where only their own length is counted.
        self.recent.truncate_and_append(keep, batch.copied());
    }

    /// Drops the entries up to `index` from memory.
    pub(crate) fn release(&mut self, index: Index) {
        self.recent.release(index);
    }

    /// Drops all entries from memory, since the log restarts after a snapshot.
    pub(crate) fn release_all(&mut self, outbox: &mut Outbox) {
        outbox.free(Box::new(mem::take(&mut self.recent)));
    }
}

/// Work for the log thread.
impl Log {
    pub(crate) const fn writes(&self) -> &LogQueue {
        &self.writes
    }

    /// Adds a write to the next group commit.
    pub(crate) fn queue_write(&mut self, write: Write) {
        let Write { seq, hard_state, keep, span, reset } = write;
        let batches = span.map_or_else(Vec::new, |span| self.recent.slices(span).collect());
        let is_reset = reset.is_some();
        self.writes.push(LogWrite { seq, hard_state, keep, is_reset, batches });
    }

    /// Has the log thread store this for the next start.
    pub(crate) fn remember(&mut self, memo: Memo) {
        self.writes.remember(memo);
    }

    /// Gives the log thread its next work, if it is idle. Returns whether it has got any.
    pub(crate) fn begin_write(&mut self, core: &mut Core, pacing: WritePacing) -> bool {
        if core.is_closing() {
            self.writes.stop();
        }
        self.writes.pacing = pacing;
        let Some(work) = self.writes.next_work(core.now()) else { return false };
        self.monitor.log_begun(core.now());
        core.output(DriverOutput::Log(work));
        true
    }
}

/// Work for the file thread.
impl Log {
    /// Other parts queue their work for that thread here.
    pub(crate) const fn files(&mut self) -> &mut FileQueue {
        &mut self.files
    }

    /// Removes the segments up to `through`. Those after `wanted` stay for members that lag, up to `max_bytes`.
    pub(crate) fn compact(&mut self, through: Index, wanted: Index, max_bytes: u64) {
        // The archiver counts as a member that lags. Followers keep its entries, too, since they may soon lead.
        let wanted = self.archive.wanted_after().map_or(wanted, |last| wanted.min(last));
        self.files.remove(Removal { through, wanted, max_bytes });
    }

    /// Gives the file thread its next work, if it is idle. Returns whether it has got any.
    pub(crate) fn begin_file_work(&mut self, outbox: &mut Outbox) -> bool {
        while let Some(value) = outbox.pop_garbage() {
            self.files.free(value);
        }
        let Some(work) = self.files.next_work(outbox.now()) else { return false };
        outbox.output(DriverOutput::File(work));
        true
    }
}
