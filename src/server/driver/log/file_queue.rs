//! The work for the file thread. It does one thing at a time, the most urgent first.

use std::any::Any;
use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, MAX_CHUNK_BYTES, SnapshotId, Time};
use raft_storage::{FileWork, SnapshotHead, SnapshotSink, SnapshotSource};

use super::read_queue::{DiskRead, ReadQueue, Source};

/// How much of a snapshot is written or loaded in one step.
pub(crate) const STEP_BYTES: u64 = 1 << 20;

/// While clients write, the file thread pauses after each step of writing a snapshot for this many
/// times as long as the step took. That leaves most of the disk to the log.
const PAUSE_FACTOR: u32 = 3;

/// How long to wait before trying to create a spare segment again, if there was no space for one.
const SPARE_RETRY: Duration = Duration::from_secs(1);

/// If a step of writing a snapshot has waited this long, it goes before all other work except spare
/// segments.
const PATIENCE: Duration = Duration::from_secs(1);

/// Whose work comes next. They take turns, so that none can keep the others waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Turn {
    Peers,
    Clients,
    /// The node's own work.
    #[default]
    Own,
}

impl Turn {
    const COUNT: usize = 3;

    const fn next(self) -> Turn {
        match self {
            Turn::Peers => Turn::Clients,
            Turn::Clients => Turn::Own,
            Turn::Own => Turn::Peers,
        }
    }
}

/// The removal of segments that are no longer needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Removal {
    pub(crate) through: Index,
    pub(crate) wanted: Index,
    pub(crate) max_bytes: u64,
}

/// The work on a snapshot whose next step waits for the snapshot thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Held {
    Writing,
    Loading,
}

/// What the file thread is doing, and the work that waits for it.
#[derive(Debug, Default)]
pub(crate) struct FileQueue {
    pub(super) reads: ReadQueue,
    spares_wanted: usize,
    /// Whether one of them is unfinished.
    has_begun_spare: bool,
    /// When the next step of creating one may begin.
    spare_at: Time,
    /// What to do with the snapshot that is being received, in order.
    receiving: VecDeque<FileWork>,
    /// The next step of loading it.
    loading: Option<FileWork>,
    /// The snapshots to keep when the others are deleted.
    keep_only: Option<Vec<SnapshotId>>,
    removal: Option<Removal>,
    /// Whether the space of the file system is to be measured.
    wants_space: bool,
    /// Whether a finished segment may lack its outline.
    wants_outline: bool,
    /// Values that take long to drop.
    to_free: VecDeque<Box<dyn Any + Send>>,
    /// The next step of writing a snapshot, and when it may begin.
    writing: Option<FileWork>,
    write_at: Time,
    held: Option<Held>,
    /// Whose work was done last.
    turn: Turn,
    /// What the file thread is doing, and since when.
    task: Option<Task>,
    since: Time,
    last_ticket: u64,
}

/// What the file thread is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Task {
    MakeSpare,
    /// A read, with its ticket.
    Read(u64, DiskRead),
    Remove(Removal),
    Free,
    Other,
}

impl FileQueue {
    pub(crate) fn read(&mut self, read: DiskRead) {
        self.reads.push(read);
    }

    /// Drops the read for the state machine, whose state was replaced. Returns whether there was
    /// one. A read that the file thread has begun isn't affected.
    pub(crate) fn cancel_read_for_machine(&mut self) -> bool {
        self.reads.for_machine.take().is_some()
    }

    pub(crate) const fn reads(&self) -> &ReadQueue {
        &self.reads
    }

    pub(crate) const fn held(&self) -> Option<Held> {
        self.held
    }

    pub(crate) const fn set_held(&mut self, held: Option<Held>) {
        self.held = held;
    }

    /// Has the finished segments outlined.
    pub(crate) const fn want_outlines(&mut self) {
        self.wants_outline = true;
    }

    /// Sets how many spare segments are missing.
    pub(super) fn want_spares(&mut self, count: usize) {
        self.spares_wanted = count;
    }

    /// Stores a chunk of the snapshot that is being received.
    pub(crate) fn store(&mut self, snapshot: SnapshotId, offset: u64, bytes: Bytes) {
        self.receiving.push_back(FileWork::StoreChunk { snapshot, offset, bytes });
    }

    /// Deletes what was received of a snapshot.
    pub(crate) fn discard(&mut self, snapshot: SnapshotId) {
        self.receiving.push_back(FileWork::DiscardReceived { snapshot });
    }

    /// Verifies a received snapshot and loads it into `sink`.
    pub(crate) fn load(&mut self, snapshot: SnapshotId, sink: Box<dyn SnapshotSink>) {
        self.loading = Some(FileWork::LoadReceived { snapshot, sink });
    }

    /// Loads a kept snapshot into `sink`.
    pub(crate) fn load_kept(&mut self, snapshot: SnapshotId, sink: Box<dyn SnapshotSink>) {
        self.loading = Some(FileWork::LoadKept { snapshot, sink });
    }

    /// Writes a snapshot.
    pub(crate) fn write_snapshot(
        &mut self,
        head: SnapshotHead,
        source: Box<dyn SnapshotSource>,
        now: Time,
    ) {
        self.writing = Some(FileWork::BeginSnapshot { head, source });
        self.write_at = now;
    }

    /// Deletes all snapshots but these.
    pub(crate) fn keep_only(&mut self, snapshots: Vec<SnapshotId>) {
        self.keep_only = Some(snapshots);
    }

    /// Removes segments of the log.
    pub(super) fn remove(&mut self, removal: Removal) {
        self.removal = Some(removal);
    }

    /// Removes the segments of a log that has restarted after a snapshot. Every removal does that.
    pub(super) fn remove_void(&mut self) {
        let (through, wanted) = (Index::ZERO, Index::ZERO);
        self.removal.get_or_insert(Removal { through, wanted, max_bytes: u64::MAX });
    }

    pub(crate) const fn measure_space(&mut self) {
        self.wants_space = true;
    }

    /// Drops a value that takes long to drop.
    pub(super) fn free(&mut self, value: Box<dyn Any + Send>) {
        self.to_free.push_back(value);
    }

    /// Whether memory or segments are about to be freed.
    pub(crate) fn has_space_to_free(&self) -> bool {
        let is_removing = self.removal.is_some() || matches!(self.task, Some(Task::Remove(_)));
        is_removing || !self.to_free.is_empty()
    }

    /// How long the file thread has been busy with the disk.
    pub(super) fn busy_for(&self, now: Time) -> Option<Duration> {
        self.uses_disk().then(|| now.since(self.since))
    }

    /// Whether the file thread is busy with the disk. If freeing memory takes long, that isn't the
    /// disk's fault.
    fn uses_disk(&self) -> bool {
        self.task.is_some_and(|task| task != Task::Free)
    }

    /// Counts the time of the present task from now.
    pub(super) const fn restart_clock(&mut self, now: Time) {
        self.since = now;
    }

    /// When the file thread will have been busy with the disk for this long.
    pub(super) fn busy_until(&self, age: Duration) -> Option<Time> {
        self.uses_disk().then(|| self.since + age)
    }

    /// Whether the node or another one can't go on before the file thread does. A missing spare
    /// segment holds up nothing: the log thread creates one itself if it needs one.
    pub(super) fn is_waited_for(&self) -> bool {
        let waits = matches!(self.task, Some(task) if task != Task::MakeSpare);
        waits || self.reads.holds_up_cluster()
    }

    /// Takes the next work for the file thread. `None` if the thread is busy or has nothing to do.
    pub(super) fn next_work(&mut self, now: Time) -> Option<FileWork> {
        if self.task.is_some() {
            return None;
        }
        let (task, work) = self.most_urgent(now)?;
        self.task = Some(task);
        self.since = now;
        Some(work)
    }

    /// When [`FileQueue::next_work`] may return something without further input.
    pub(super) fn deadline(&self) -> Option<Time> {
        let spare = self.has_begun_spare.then_some(self.spare_at);
        let writing = self.may_write().then_some(self.write_at);
        spare.into_iter().chain(writing).min().filter(|_| self.task.is_none())
    }

    fn may_write(&self) -> bool {
        self.writing.is_some() && self.held != Some(Held::Writing)
    }

    fn most_urgent(&mut self, now: Time) -> Option<(Task, FileWork)> {
        if self.spares_wanted > 0 && self.spare_at <= now {
            return Some((Task::MakeSpare, FileWork::MakeSpare));
        }
        if self.write_at + PATIENCE <= now
            && self.may_write()
            && let Some(step) = self.writing.take()
        {
            return Some((Task::Other, step));
        }
        if let Some(read) = self.reads.for_machine.take() {
            return Some(self.begin_read(read));
        }
        // A peer or client that gets its answer may ask again at once, without end. So after each
        // work for one group, the others have their turn.
        (0..Turn::COUNT).find_map(|_| {
            self.turn = self.turn.next();
            match self.turn {
                Turn::Peers => self.reads.for_peers.pop_front().map(|read| self.begin_read(read)),
                Turn::Clients => {
                    self.reads.for_clients.pop_front().map(|read| self.begin_read(read))
                }
                Turn::Own => self.next_of_own(now),
            }
        })
    }

    fn begin_read(&mut self, read: DiskRead) -> (Task, FileWork) {
        self.last_ticket += 1;
        let (ticket, max_bytes) = (self.last_ticket, read.max_bytes);
        let work = match read.source {
            Source::Entries { first, last } => FileWork::Read { ticket, first, last, max_bytes },
            Source::Snapshot { id: snapshot, offset } => {
                let max_bytes = max_bytes.min(MAX_CHUNK_BYTES as u64) as usize;
                FileWork::ReadChunk { ticket, snapshot, offset, max_bytes }
            }
        };
        (Task::Read(ticket, read), work)
    }

    fn next_of_own(&mut self, now: Time) -> Option<(Task, FileWork)> {
        if mem::take(&mut self.wants_space) {
            return Some((Task::Other, FileWork::MeasureSpace));
        }
        let next_load = || self.loading.take_if(|_| self.held != Some(Held::Loading));
        if let Some(work) = self.receiving.pop_front().or_else(next_load) {
            return Some((Task::Other, work));
        }
        // Entries are removed before the snapshots that cover them.
        if let Some(removal) = self.removal.take() {
            let Removal { through, wanted, max_bytes } = removal;
            let work = FileWork::RemoveThrough { through, wanted, max_bytes };
            return Some((Task::Remove(removal), work));
        }
        if let Some(keep) = self.keep_only.take() {
            return Some((Task::Other, FileWork::DropSnapshots { keep }));
        }
        if let Some(value) = self.to_free.pop_front() {
            return Some((Task::Free, FileWork::Free(value)));
        }
        if mem::take(&mut self.wants_outline) {
            return Some((Task::Other, FileWork::Outline));
        }
        let is_due = self.may_write() && self.write_at <= now;
        self.writing.take_if(|_| is_due).map(|step| (Task::Other, step))
    }

    /// Whether the file thread does nothing and no work but reads and freeing waits for it.
    pub(super) fn is_idle(&self) -> bool {
        self.task.is_none()
            && self.held.is_none()
            && self.writing.is_none()
            && self.loading.is_none()
            && self.receiving.is_empty()
            && self.keep_only.is_none()
            && self.removal.is_none()
    }

    /// A step of creating a spare segment is finished, and there are more. The log gets most of the
    /// disk.
    pub(super) fn continue_spare(&mut self, now: Time) {
        self.done();
        self.spare_at = now + now.since(self.since) * PAUSE_FACTOR;
        self.has_begun_spare = true;
    }

    /// A spare segment was created. If there was no space for it, none is tried for a while.
    pub(super) fn spare_done(&mut self, now: Time, made: bool) {
        self.done();
        self.has_begun_spare = false;
        if made {
            self.spares_wanted = self.spares_wanted.saturating_sub(1);
        } else {
            self.spare_at = now + SPARE_RETRY;
        }
    }

    /// The read with this ticket is finished or has failed. Returns it.
    pub(crate) fn read_done(&mut self, ticket: u64) -> DiskRead {
        match self.done() {
            Task::Read(begun, read) if begun == ticket => read,
            other => panic!("the file thread reports on read {ticket}, but it was given {other:?}"),
        }
    }

    /// A step of writing a snapshot is finished, and there are more. `is_paced`: clients write, so
    /// the log gets most of the disk.
    pub(crate) fn continue_writing(&mut self, now: Time, is_paced: bool) {
        self.done();
        let took = now.since(self.since);
        self.write_at = if is_paced { now + took * PAUSE_FACTOR } else { now };
        self.writing = Some(FileWork::ContinueSnapshot { budget: STEP_BYTES });
    }

    /// A step of loading a snapshot is finished, and there are more.
    pub(crate) fn continue_loading(&mut self) {
        self.done();
        self.loading = Some(FileWork::ContinueLoad { budget: STEP_BYTES });
    }

    /// Segments were removed. `has_more`: others are left to remove.
    pub(super) fn removed(&mut self, has_more: bool) {
        if let (Task::Remove(removal), true) = (self.done(), has_more) {
            self.removal.get_or_insert(removal);
        }
    }

    /// A snapshot was written or received. It is kept, although the core has chosen the snapshots
    /// to keep without knowing of it.
    pub(crate) fn snapshot_done(&mut self, snapshot: SnapshotId) {
        self.done();
        if let Some(keep) = &mut self.keep_only {
            keep.push(snapshot);
        }
    }

    /// Any other work is finished.
    pub(crate) fn other_done(&mut self) {
        self.done();
    }

    fn done(&mut self) -> Task {
        self.task.take().expect("the file thread reports only on work that it was given")
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, LogId, Member, NodeId, Term};

    use super::*;
    use crate::driver::ClientId;
    use crate::driver::log::read_queue::{LogFetch, Reader};
    use crate::driver::service::Loading;

    fn peer(id: u16) -> Member {
        Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(id.into()) }
    }

    fn entries(reader: Reader, first: u64) -> DiskRead {
        let source = Source::Entries { first: Index(first), last: Index(99) };
        DiskRead { reader, source, max_bytes: 1000 }
    }

    fn chunk(reader: Reader) -> DiskRead {
        let source = Source::Snapshot { id: snapshot(50), offset: 0 };
        DiskRead { reader, source, max_bytes: 10 }
    }

    #[test]
    fn spares_go_before_the_state_machine_and_that_before_peers() {
        let mut files = FileQueue::default();
        files.reads.push(entries(Reader::Peer { peer: peer(2), ticket: 7 }, 20));
        files.reads.push(entries(Reader::Machine, 10));
        files.want_spares(1);
        assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::MakeSpare)));
        assert!(files.next_work(Time::ZERO).is_none());
        files.spare_done(Time::ZERO, true);
        for expected in [10, 20] {
            let Some(FileWork::Read { ticket, first, .. }) = files.next_work(Time::ZERO) else {
                panic!("a read is next");
            };
            assert_eq!(first, Index(expected));
            assert!(files.next_work(Time::ZERO).is_none());
            assert_eq!(files.read_done(ticket).source, Source::Entries { first, last: Index(99) });
        }
        assert!(files.next_work(Time::ZERO).is_none());
    }

    #[test]
    fn the_steps_of_a_spare_leave_time_for_others() {
        let mut files = FileQueue::default();
        files.want_spares(1);
        assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::MakeSpare)));
        let later = Time::ZERO + Duration::from_millis(5);
        files.continue_spare(later);
        files.reads.push(entries(Reader::Machine, 10));
        let Some(FileWork::Read { ticket, .. }) = files.next_work(later) else {
            panic!("the read is next");
        };
        files.read_done(ticket);
        assert!(files.next_work(later).is_none());
        let due = files.deadline().unwrap();
        assert_eq!(due, later + Duration::from_millis(15));
        assert!(matches!(files.next_work(due), Some(FileWork::MakeSpare)));
        files.spare_done(due, true);
        assert_eq!(files.deadline(), None);
    }

    #[test]
    fn only_the_latest_read_of_a_connected_peer_is_kept() {
        let mut files = FileQueue::default();
        files.reads.push(entries(Reader::Peer { peer: peer(2), ticket: 1 }, 20));
        files.reads.push(entries(Reader::Peer { peer: peer(3), ticket: 2 }, 30));
        files.reads.push(entries(Reader::Peer { peer: peer(2), ticket: 3 }, 25));
        files.reads.drop_for_peer(peer(3));
        let Some(FileWork::Read { first, ticket, .. }) = files.next_work(Time::ZERO) else {
            panic!("a read is next");
        };
        assert_eq!(first, Index(25));
        files.read_done(ticket);
        assert!(files.next_work(Time::ZERO).is_none());
    }

    fn snapshot(index: u64) -> SnapshotId {
        let last = LogId::new(Term(1), Index(index));
        SnapshotId { last, bytes: 100, hash: index.into() }
    }

    fn removal(through: u64) -> Removal {
        Removal { through: Index(through), wanted: Index(through), max_bytes: 0 }
    }

    #[test]
    fn memory_that_takes_long_to_free_is_not_a_stalled_disk() {
        let mut files = FileQueue::default();
        files.free(Box::new(vec![0_u8; 10]));
        assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::Free(_))));
        let later = Time::ZERO + Duration::from_secs(60);
        assert_eq!(files.busy_for(later), None);
        assert_eq!(files.busy_until(Duration::from_secs(20)), None);
        files.other_done();
        files.reads.push(entries(Reader::Machine, 1));
        assert!(files.next_work(later).is_some());
        assert_eq!(files.busy_for(later + Duration::from_secs(1)), Some(Duration::from_secs(1)));
    }

    #[test]
    fn a_snapshot_that_completes_while_others_wait_to_be_deleted_is_kept() {
        let mut files = FileQueue::default();
        files.load(snapshot(50), Loading::sink_without_memory());
        assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::LoadReceived { .. })));
        files.keep_only(vec![snapshot(30)]);
        files.snapshot_done(snapshot(50));
        let Some(FileWork::DropSnapshots { keep }) = files.next_work(Time::ZERO) else {
            panic!("the others are dropped");
        };
        assert_eq!(keep, [snapshot(30), snapshot(50)]);
    }

    #[test]
    fn entries_are_removed_before_the_snapshots_that_cover_them() {
        let mut files = FileQueue::default();
        files.remove(removal(20));
        files.keep_only(vec![snapshot(50)]);
        for again in [true, false] {
            let work = files.next_work(Time::ZERO);
            assert!(matches!(work, Some(FileWork::RemoveThrough { .. })), "{work:?}");
            files.removed(again);
        }
        assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::DropSnapshots { .. })));
    }

    #[test]
    fn without_space_no_further_spare_is_tried_for_a_while() {
        let mut files = FileQueue::default();
        files.want_spares(2);
        assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::MakeSpare)));
        files.spare_done(Time::ZERO, false);
        files.want_spares(2);
        assert!(files.next_work(Time::ZERO).is_none());
        let later = Time::ZERO + SPARE_RETRY;
        assert!(matches!(files.next_work(later), Some(FileWork::MakeSpare)));
    }

    #[test]
    fn clients_that_ask_without_end_hold_up_nothing_else() {
        let client = ClientId(1);
        let fetch = LogFetch { client, request: 1, prev: LogId::ORIGIN, until: None };
        let chunk = chunk(Reader::Client { client, request: 2 });
        let mut files = FileQueue::default();
        files.free(Box::new(vec![0_u8; 10]));
        files.remove(removal(20));
        let mut done = Vec::new();
        while done.len() < 2 {
            files.reads.push(entries(Reader::LogFetch(fetch), 10));
            files.reads.push(chunk);
            match files.next_work(Time::ZERO).expect("there is always something") {
                FileWork::RemoveThrough { .. } => done.push("the log"),
                FileWork::Free(_) => done.push("memory"),
                _ => {}
            }
            files.other_done();
            assert!(files.last_ticket < 10, "only clients have their turn: {done:?}");
        }
        assert_eq!(done, ["the log", "memory"]);
    }

    #[test]
    fn a_peer_that_asks_without_end_holds_up_neither_other_peers_nor_the_node() {
        let mut files = FileQueue::default();
        files.reads.push(chunk(Reader::Peer { peer: peer(3), ticket: 1 }));
        files.remove(removal(20));
        files.keep_only(vec![snapshot(50)]);
        let mut done = Vec::new();
        while done.len() < 3 {
            files.reads.push(entries(Reader::Peer { peer: peer(2), ticket: 2 }, 10));
            match files.next_work(Time::ZERO).expect("there is always something") {
                FileWork::ReadChunk { .. } => done.push("a piece"),
                FileWork::RemoveThrough { .. } => done.push("the log"),
                FileWork::DropSnapshots { .. } => done.push("snapshots"),
                _ => {}
            }
            files.other_done();
            assert!(files.last_ticket < 10, "only one peer has its turn: {done:?}");
        }
    }
}
