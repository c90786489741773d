//! Taking snapshots of this node's state, and clients that ask for snapshots.

use std::time::Duration;

use super::disk_reads::{DiskRead, Reader, Source};
use super::log::Yielding;
use super::proposals::Waiter;
use super::refusal::RequestRefusal;
use super::snapshots::Taking;
use super::{ClientId, Download, Driver, Notice};
use crate::machine::snapshot::Image;
use crate::model::{Index, LogId, LogTime, MAX_CHUNK_BYTES, SnapshotId, Time};
use crate::raft::{Input, Refusal};
use crate::storage::{SnapshotHead, SnapshotSource, StorageError};
use crate::wire::{Reply, ReplyBody};

/// A state of this size gets no snapshot during the replay.
const LARGE_STATE_BYTES: u64 = 32 << 20;

/// The most reads of snapshots that may wait for clients.
const MAX_READS: usize = 64;

/// A client that hasn't read a chunk for this long has given up its download.
const DOWNLOAD_PATIENCE: Duration = Duration::from_secs(30);

/// A snapshot that a client downloads. Its file stays even if newer snapshots replace it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PinnedSnapshot {
    pub(super) id: SnapshotId,
    pub(super) until: Time,
}

/// A snapshot that is written as soon as the log is durable up to its last entry. A snapshot must
/// not contain entries that the log could lose in a power cut, since it would then contradict the
/// log.
#[derive(Debug)]
pub(super) struct PendingSnapshot {
    head: SnapshotHead,
    /// `None` until a job has taken it from a program's own machine.
    image: Option<Image>,
}

impl Driver {
    /// Takes a snapshot for a client.
    pub(super) fn take_snapshot(&mut self, waiter: Waiter) {
        let (client, request) = (waiter.client, waiter.request);
        if self.stopping.is_stopping() {
            return self.refuse_stopping(client, request);
        }
        if self.leadership.leads.is_none() {
            let (_, leader) = self.raft.term_and_leader();
            return self.refuse(client, request, Refusal::NotLeader(leader));
        }
        if self.log.is_full() {
            return self.clients.refuse(client, request, &RequestRefusal::DiskFullBeforeSnapshot);
        }
        self.snapshots.schedule.wait(waiter, self.raft.last().index);
    }

    /// Refuses the clients whose snapshots wait for the log, because the disk has no space for it.
    pub(super) fn refuse_snapshots_of_full_log(&mut self) {
        let waiters = self.snapshots.schedule.take_unserved(self.raft.durable());
        self.refuse_all(waiters, &RequestRefusal::DiskFullBeforeSnapshot);
    }

    /// Begins a snapshot at a checkpoint that was just applied.
    pub(super) fn begin_snapshot(&mut self, last: LogId, time: LogTime, hash: u128) {
        self.note_data_size();
        // A replay can't be slowed down like clients. It would copy most pages of the image, which costs
        // memory and time.
        let is_large =
            self.treats_as_large || self.snapshots.schedule.data_bytes() >= LARGE_STATE_BYTES;
        if self.replica.applying.is_catching_up() && (is_large || self.lacks_memory_for_snapshot())
        {
            return self.snapshots.schedule.postpone(self.now);
        }
        if !self.snapshots.schedule.begin(last.index, time, self.now) {
            return;
        }
        self.snapshots.copied_before = self.replica.copied;
        let configuration = self.raft.configuration_as_of(last.index);
        let (index, configuration) =
            configuration.expect("the core keeps the configuration as of every applied entry");
        let head = SnapshotHead {
            cluster: self.about.cluster,
            epoch: self.about.epoch,
            last,
            time,
            configuration: (index, configuration.clone()),
            founding: self.bootstrap.clone(),
        };
        let image = (!self.runs_own_machine()).then(|| self.replica.machine.image(hash));
        self.snapshots.pending = Some(PendingSnapshot { head, image });
    }

    /// Whether a job has yet to take the image. No entry may be applied before that.
    pub(super) fn awaits_image(&self) -> bool {
        self.snapshots.pending.as_ref().is_some_and(|pending| pending.image.is_none())
    }

    pub(super) fn image_taken(&mut self, image: Image) {
        let pending = self.snapshots.pending.as_mut().expect("only an install drops it");
        pending.image = Some(image);
    }

    /// Counts the entries that a machine on disk has applied between the newest snapshot and this start. Otherwise
    /// frequent restarts would put the next snapshot off for ever.
    pub(super) fn count_resumed_log(&mut self) {
        let (snapshot, _) = self.newest_snapshot();
        let resumed = self.state().applied().index.0.saturating_sub(snapshot.0);
        if !self.runs_own_machine() || resumed == 0 {
            return;
        }
        let entries = self.raft.last().index.0 - self.raft.status().base.index.0;
        let bytes = self.about.log_bytes / entries * resumed;
        let log_time = self.state().log_time();
        self.snapshots.schedule.resumed(bytes, log_time);
    }

    /// Writes the pending snapshot if the log is durable up to its last entry.
    pub(super) fn write_pending_snapshot(&mut self) {
        let durable = self.raft.durable();
        if !self.awaits_image()
            && let Some(PendingSnapshot { head, image: Some(image) }) =
                self.snapshots.pending.take_if(|pending| pending.head.last.index <= durable)
        {
            let source = self.source_of(image);
            self.files.make(head, source, self.now);
        }
    }

    /// A part of the snapshot is written. With the last one, the image comes back as `used`.
    pub(super) fn continue_snapshot(&mut self, used: Option<Box<dyn SnapshotSource>>) {
        // While clients write, the log thread gets most of the disk, unless the log grows too fast,
        // or a load waits for the end of this snapshot.
        let mut is_paced = self.log.is_in_use() && !self.is_loading_in_place();
        if let Some(pace) = &mut self.snapshots.schedule.pace {
            pace.stepped(self.now);
            if used.is_some() {
                pace.end_copies();
            }
            is_paced &= pace.snapshot_may_pause();
        }
        if let Some(used) = used {
            self.files.free(Box::new(used));
        }
        self.files.continue_writing(self.now, is_paced);
        self.continue_dump();
    }

    /// Until when the log waits for the next step of the snapshot, if it does.
    fn log_waits_until(&self) -> Option<Time> {
        self.snapshots.schedule.pace?.log_waits_until(self.now)
    }

    pub(super) fn log_yielding(&self) -> Yielding {
        match self.log_waits_until() {
            None => Yielding::No,
            Some(_) if self.log_fills_volume() => Yielding::Fully,
            Some(_) => Yielding::Briefly,
        }
    }

    pub(super) fn snapshot_saved(&mut self, id: SnapshotId) {
        self.files.snapshot_done(id);
        let (Taking { begun, .. }, kept, waiters) = self.snapshots.schedule.saved(id);
        self.notice(Notice::SnapshotSaved { id, took: self.now.since(begun) });
        for waiter in waiters {
            let body = ReplyBody::Snapshots(vec![kept]);
            self.reply(waiter.client, Reply { id: waiter.request, body });
        }
        self.core(Input::SnapshotSaved(id));
    }

    pub(super) fn no_space_for_snapshot(&mut self, error: &StorageError) {
        self.files.other_done();
        self.abandon_dump();
        let (Taking { index, .. }, waiters) = self.snapshots.schedule.found_no_space(self.now);
        self.notice(Notice::NoRoomForSnapshot { index, text: error.to_string() });
        self.refuse_all(waiters, &RequestRefusal::NoSpaceForSnapshot);
    }

    fn refuse_all(&mut self, waiters: Vec<Waiter>, refusal: &RequestRefusal) {
        for waiter in waiters {
            self.clients.refuse(waiter.client, waiter.request, refusal);
        }
    }

    /// Drops the pending snapshot, because a newer state was installed.
    pub(super) fn drop_pending_snapshot(&mut self) {
        let Some(pending) = self.snapshots.pending.take() else { return };
        self.files.free(Box::new(pending));
        let waiters = self.snapshots.schedule.given_up();
        self.refuse_snapshot(waiters);
    }

    /// Refuses clients that wait for a snapshot, because this node no longer leads.
    pub(super) fn refuse_snapshot(&mut self, waiters: Vec<Waiter>) {
        for waiter in waiters {
            self.refuse(waiter.client, waiter.request, Refusal::LeadershipLost);
        }
    }

    pub(super) fn tell_snapshots(&mut self, client: ClientId, request: u64) {
        let body = ReplyBody::Snapshots(self.snapshots.schedule.kept().to_vec());
        self.reply(client, Reply { id: request, body });
    }

    pub(super) fn read_chunk_for_client(
        &mut self,
        client: ClientId,
        request: u64,
        snapshot: SnapshotId,
        offset: u64,
    ) {
        let is_pinned = self.snapshots.pinned.is_some_and(|pinned| pinned.id == snapshot);
        if !is_pinned && !self.snapshots.schedule.keeps(snapshot) {
            return self.tell_snapshot_gone(client, request);
        }
        if self.is_disputed(snapshot) {
            return self.clients.refuse(client, request, &RequestRefusal::SnapshotDisputed);
        }
        if self.files.reads.of_snapshots_for_clients() >= MAX_READS {
            return self.refuse(client, request, Refusal::Busy);
        }
        // Only one is pinned, so that downloads take a bounded space.
        if is_pinned || self.snapshots.pinned.is_none() {
            let until = self.now + DOWNLOAD_PATIENCE;
            self.snapshots.pinned = Some(PinnedSnapshot { id: snapshot, until });
        }
        self.note_download_part(client, Download::Snapshot(snapshot.last.index));
        let (reader, source) =
            (Reader::Client { client, request }, Source::Snapshot { id: snapshot, offset });
        self.files.reads.push(DiskRead { reader, source, max_bytes: MAX_CHUNK_BYTES as u64 });
    }

    /// Releases the pinned snapshot if its download has ended, or if the volume needs its space.
    pub(super) fn check_download(&mut self) {
        let Some(PinnedSnapshot { id, until }) = self.snapshots.pinned else { return };
        let schedule = &self.snapshots.schedule;
        if self.now < until && schedule.has_room_for_another(id.bytes) {
            return;
        }
        self.snapshots.pinned = None;
        if !schedule.keeps(id) {
            self.files.keep_only(schedule.kept().iter().map(|kept| kept.id).collect());
        }
    }

    pub(super) fn tell_snapshot_gone(&mut self, client: ClientId, request: u64) {
        self.clients.refuse(client, request, &RequestRefusal::SnapshotGone);
    }

    /// The last index and the log time of the newest snapshot.
    pub(super) fn newest_snapshot(&self) -> (Index, LogTime) {
        let newest = self.snapshots.schedule.kept().first();
        newest.map_or((Index::ZERO, LogTime(0)), |kept| (kept.id.last.index, kept.log_time))
    }

    pub(super) fn snapshots_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.snapshots.schedule.deadline(),
            self.snapshots.pinned.map(|pinned| pinned.until),
            self.files.deadline(),
            self.log_waits_until(),
        ];
        deadlines.into_iter().flatten().min()
    }
}
