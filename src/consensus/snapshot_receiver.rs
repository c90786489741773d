//! The follower's side of a snapshot transfer, and how a received snapshot changes the log.

use raft_model::{
    Body, Chunk, ChunkReply, Configuration, Index, LogId, LogTime, Member, Receipt, SnapshotId,
};

use super::core::{Raft, Role};
use super::event::Event;
use super::io::Output;
use super::snapshot_sender::MAX_WINDOW_BYTES;

/// A snapshot that this node is receiving. It outlives a change of leaders: any leader that has the
/// same snapshot can continue the transfer.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotReceiving {
    snapshot: SnapshotId,
    /// How many bytes are stored.
    has: u64,
    /// How many bytes were given out to be stored.
    taken: u64,
    /// How many chunks were given out and not yet reported as stored.
    storing: u64,
    /// Whether a leader has offered this snapshot since the node started.
    is_wanted: bool,
    /// Whether all bytes have arrived and the file is being verified and loaded.
    is_loading: bool,
}

/// The snapshot that the leader of this term offers, and what this node last answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct OfferedSnapshot {
    snapshot: SnapshotId,
    reported: Option<(SnapshotId, u64)>,
    /// Whether the leader must get an answer even if nothing has changed.
    owed: bool,
}

/// How the log relates to a snapshot.
enum Coverage {
    /// The log holds the snapshot's last entry, or is committed beyond it. The snapshot isn't
    /// needed.
    Held,
    /// The log lacks entries that the snapshot covers.
    Missing,
    /// The snapshot contradicts the log. No leader of this cluster has it.
    Contradicts,
}

impl SnapshotReceiving {
    /// What an earlier run of this node left of the file.
    pub(super) fn left(snapshot: SnapshotId, has: u64) -> SnapshotReceiving {
        let has = has.min(snapshot.bytes);
        let (taken, storing) = (has, 0);
        SnapshotReceiving { snapshot, has, taken, storing, is_wanted: false, is_loading: false }
    }

    pub(super) const fn progress(&self) -> (SnapshotId, u64) {
        (self.snapshot, self.has)
    }

    const fn is_complete(&self) -> bool {
        self.has == self.snapshot.bytes
    }

    /// Checks what must always hold.
    pub(super) fn check(&self) {
        assert!(self.has <= self.taken && self.taken <= self.snapshot.bytes, "{self:?}");
        assert!(!self.is_loading || self.is_complete(), "loads what isn't complete: {self:?}");
    }
}

impl Raft {
    pub(super) fn on_chunk(&mut self, from: Member, chunk: Chunk) {
        if !self.follow(from) {
            return self.dropped(from, "a second leader in one term");
        }
        let snapshot = chunk.snapshot;
        let last = snapshot.last.index;
        match self.coverage(snapshot.last) {
            Coverage::Contradicts => {
                return self.dropped(from, "a snapshot contradicts what is committed or matched");
            }
            // A snapshot covers only committed entries, so its end is a commit index, too.
            Coverage::Held => self.matched_to(last, last),
            Coverage::Missing => {}
        }
        self.snapshot_offered(snapshot, chunk.bytes.is_empty());
        if last <= self.commit {
            return;
        }
        match self.receiving {
            Some(receiving) if receiving.snapshot == snapshot => {}
            // A complete snapshot is installed before this node receives another one.
            Some(receiving) if receiving.is_loading => return,
            // The leader learns from the answer which snapshot this node already has a part of, and
            // may continue with that one.
            Some(receiving) if receiving.taken > 0 && chunk.bytes.is_empty() => return,
            Some(_) | None if chunk.offset > 0 => return,
            other => self.begin_receiving(snapshot, other),
        }
        self.take_chunk(chunk);
    }

    /// How the log relates to a snapshot that ends with `last`. A snapshot covers only committed
    /// entries. So if the log holds the last of them, it holds all (log matching: paper, section
    /// 5.3).
    fn coverage(&self, last: LogId) -> Coverage {
        let held = self.log.term(last.index);
        if held == Some(last.term) || held.is_none() && last.index <= self.commit {
            Coverage::Held
        } else if last.index <= self.fixed() {
            Coverage::Contradicts
        } else {
            Coverage::Missing
        }
    }

    /// The leader offers a snapshot and must learn how much of it there is. If it sent bytes, the
    /// answer follows when they are stored.
    fn snapshot_offered(&mut self, snapshot: SnapshotId, asks: bool) {
        let Role::Follower(following) = &mut self.role else { return };
        let before = following.offered.take();
        let (reported, owed) = before.map_or((None, false), |it| (it.reported, it.owed));
        following.offered =
            Some(Box::new(OfferedSnapshot { snapshot, reported, owed: owed || asks }));
    }

    fn begin_receiving(&mut self, snapshot: SnapshotId, before: Option<SnapshotReceiving>) {
        if let Some(SnapshotReceiving { snapshot, has, .. }) = before {
            let what = "is dropped for another snapshot";
            self.event(Event::Receiving { snapshot, has, what });
        }
        self.receiving = Some(SnapshotReceiving::left(snapshot, 0));
        self.event(Event::Receiving { snapshot, has: 0, what: "begins" });
    }

    fn take_chunk(&mut self, chunk: Chunk) {
        let Some(receiving) = &mut self.receiving else { return };
        let (snapshot, has) = receiving.progress();
        let goes_on = !receiving.is_wanted && has > 0;
        receiving.is_wanted = true;
        let bytes = chunk.bytes.len() as u64;
        let waiting = receiving.taken - receiving.has;
        let has_room = waiting + bytes <= MAX_WINDOW_BYTES;
        if bytes > 0 && chunk.offset == receiving.taken && has_room && !receiving.is_loading {
            receiving.taken += bytes;
            receiving.storing += 1;
            let Chunk { snapshot, offset, bytes } = chunk;
            self.outputs.push_back(Output::StoreChunk { snapshot, offset, bytes });
        } else if bytes > 0 {
            self.owe_receipt();
        }
        if goes_on {
            self.event(Event::Receiving { snapshot, has, what: "goes on" });
        }
    }

    fn owe_receipt(&mut self) {
        if let Role::Follower(following) = &mut self.role
            && let Some(offered) = &mut following.offered
        {
            offered.owed = true;
        }
    }

    pub(super) fn chunk_stored(&mut self, snapshot: SnapshotId, has: u64) {
        if let Some(receiving) = &mut self.receiving
            && receiving.snapshot == snapshot
            && !receiving.is_loading
            && has <= receiving.taken
        {
            receiving.has = has;
            receiving.storing = receiving.storing.saturating_sub(1);
            // The missing bytes were damaged, or there was no space for them. The leader must send
            // them again.
            if receiving.storing == 0 {
                receiving.taken = has;
            }
        }
    }

    /// Whether this node is receiving a snapshot that a leader has offered since its start.
    #[must_use]
    pub fn is_receiving_snapshot(&self) -> bool {
        self.receiving.is_some_and(|receiving| receiving.is_wanted)
    }

    /// Drops a partly received snapshot that is no longer needed, or has a complete one loaded.
    /// Loading waits until the term is durable, because the file's final name can make an entry of
    /// that term durable.
    pub(super) fn load_received(&mut self) {
        let Some(receiving) = self.receiving.filter(|receiving| !receiving.is_loading) else {
            return;
        };
        if !matches!(self.coverage(receiving.snapshot.last), Coverage::Missing) {
            self.receiving = None;
            self.outputs.push_back(Output::DiscardReceived(receiving.snapshot));
        } else if receiving.is_complete() && receiving.is_wanted && self.gates.term_is_durable() {
            self.receiving = Some(SnapshotReceiving { is_loading: true, ..receiving });
            self.outputs.push_back(Output::LoadReceived(receiving.snapshot));
        }
    }

    pub(super) fn snapshot_refused(&mut self, snapshot: SnapshotId, has: u64) {
        self.loaded(snapshot);
        // If it isn't known which bytes are damaged, all of them must be sent again.
        let has = if has < snapshot.bytes { has } else { 0 };
        self.receiving =
            Some(SnapshotReceiving { is_wanted: true, ..SnapshotReceiving::left(snapshot, has) });
        self.event(Event::Receiving { snapshot, has, what: "is damaged" });
        self.owe_receipt();
    }

    /// Loading has ended, whether it succeeded or not.
    fn loaded(&mut self, snapshot: SnapshotId) {
        let asked = self.receiving.take().filter(|it| it.is_loading && it.snapshot == snapshot);
        assert!(asked.is_some(), "{snapshot} was never asked to be loaded");
    }

    pub(super) fn snapshot_received(
        &mut self,
        snapshot: SnapshotId,
        configuration: (Index, Configuration),
        log_time: LogTime,
    ) {
        self.loaded(snapshot);
        let last = snapshot.last;
        let coverage = self.coverage(last);
        let is_missing = matches!(coverage, Coverage::Missing);
        let leads = matches!(self.role, Role::Leader(_));
        let lies = matches!(coverage, Coverage::Contradicts) || configuration.0 > last.index;
        if lies || is_missing && leads {
            self.snapshots.refuse();
            let (has, what) = (snapshot.bytes, "contradicts the log");
            return self.event(Event::Receiving { snapshot, has, what });
        }
        self.snapshots.add(snapshot);
        // The entries themselves arrived first and are being applied. The state must not go back.
        if last.index <= self.apply_issued {
            return;
        }
        let applied_before = self.applied;
        self.outputs.push_back(Output::Install { snapshot, begins_anew: is_missing });
        if is_missing {
            let kept = self.fixed();
            self.log.restart_after(last);
            self.gates.restart_after(kept, last);
            self.restart_configurations(configuration);
        }
        self.observe_log_time(last.term, log_time);
        self.commit = self.commit.max(last.index);
        self.apply_issued = last.index;
        self.applied_to(last.index);
        self.event(Event::Installed { snapshot, applied_before });
        if let Role::Follower(following) = &self.role
            && following.offered.as_ref().is_some_and(|offered| offered.snapshot == snapshot)
        {
            self.matched_to(last.index, last.index);
        }
    }

    /// Tells the leader how much of its snapshot is stored, if that has changed or the leader has
    /// asked.
    pub(super) fn answer_about_snapshot(&mut self) {
        let (commit, durable) = (self.commit, self.gates.durable_index());
        let Role::Follower(following) = &mut self.role else { return };
        let (Some(leader), Some(offered)) = (following.leader, &mut following.offered) else {
            return;
        };
        if !self.gates.term_is_durable() {
            return;
        }
        let last = offered.snapshot.last.index;
        let reply = if last <= commit {
            // The leader counts `Done` as an acknowledgement, so the entries must be durable.
            if durable.min(following.matched) < last {
                return;
            }
            let snapshot = offered.snapshot;
            following.offered = None;
            following.acknowledged = following.acknowledged.max(last);
            ChunkReply { snapshot, receipt: Receipt::Done }
        } else {
            let Some(receiving) = &self.receiving else { return };
            let state = Some(receiving.progress());
            if offered.reported == state && !offered.owed {
                return;
            }
            (offered.reported, offered.owed) = (state, false);
            ChunkReply { snapshot: receiving.snapshot, receipt: Receipt::Has(receiving.has) }
        };
        self.send(leader, Body::PieceReply(reply));
    }
}
