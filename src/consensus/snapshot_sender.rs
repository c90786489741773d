//! The leader's side of a snapshot transfer (dissertation, chapter 5; paper, section 7). A member
//! gets a snapshot if it needs entries that the leader's log no longer holds.
//!
//! The leader asks how much of the snapshot the member has and sends the rest, a few chunks ahead
//! of what the member has stored. Whenever something may have been lost, it asks again.

use std::time::Duration;

use bytes::Bytes;
use raft_model::{
    Body, Chunk, ChunkReply, MAX_CHUNK_BYTES, Member, Message, Receipt, SnapshotId, Time,
};

use super::append_sender::Sender;
use super::core::{Raft, Role};
use super::event::Event;
use super::io::Output;
use super::progress::{Pace, Progress};

/// How many chunks may be in flight to one member. Members rely on it, so it is part of the protocol.
const CHUNKS: u64 = 4;

/// The most bytes that any leader sends beyond what a member has stored. The member must have room
/// for them, since a dropped chunk is sent again only after an election timeout.
pub(super) const MAX_WINDOW_BYTES: u64 = CHUNKS * MAX_CHUNK_BYTES as u64;

/// After this many election timeouts without progress, the leader sends the newest snapshot instead
/// of the one it began with. Until then that one is kept on disk. The limit keeps a member that
/// never comes back from filling the disk.
const HELD_TIMEOUTS: u32 = 10;

/// The transfer of a snapshot to one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SnapshotSending {
    pub(super) snapshot: SnapshotId,
    /// How many bytes the member has stored.
    pub(super) has: u64,
    pub(super) sent: u64,
    state: TransferState,
    /// When the member last stored more bytes. `None` before its first answer.
    progressed: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TransferState {
    /// The leader doesn't know how much the member has. `asked` is when it last asked.
    Asking { asked: Option<Time> },
    /// The leader sends bytes. `moved` is when the member last stored some, or when the leader sent
    /// the first ones that the member hasn't stored yet.
    Sending { moved: Time },
}

impl SnapshotSending {
    pub(super) const fn new(snapshot: SnapshotId) -> SnapshotSending {
        let state = TransferState::Asking { asked: None };
        SnapshotSending { snapshot, has: 0, sent: 0, state, progressed: None }
    }

    /// Bytes in flight may be lost, so the leader must ask how much the member has. `asked` is when
    /// it last asked; `None` asks at once.
    pub(super) const fn ask_again(&mut self, asked: Option<Time>) {
        self.state = TransferState::Asking { asked };
        self.sent = self.has;
    }

    /// The member has stored the first `has` bytes. Returns whether this changes what the leader
    /// must send next.
    fn receipt(&mut self, has: u64, now: Time) -> bool {
        let has = has.min(self.snapshot.bytes);
        let was_asking = matches!(self.state, TransferState::Asking { .. });
        let jumps = was_asking || has < self.has || has > self.sent;
        // A member that has all bytes is busy loading them, which counts as progress.
        if self.progressed.is_none() || has > self.has || has == self.snapshot.bytes {
            self.progressed = Some(now);
        }
        if was_asking || has != self.has {
            self.state = TransferState::Sending { moved: now };
        }
        if jumps {
            self.sent = has;
        }
        self.has = has;
        jumps
    }

    fn sent_more(&mut self, bytes: u64, now: Time) {
        if self.has == self.sent {
            self.state = TransferState::Sending { moved: now };
        }
        self.sent += bytes;
        assert!(
            self.sent <= self.snapshot.bytes,
            "a chunk from beyond the end of {}",
            self.snapshot
        );
    }

    /// Whether the member hasn't answered for `election_timeout`, although it owes an answer.
    fn has_waited(&self, now: Time, election_timeout: Duration) -> bool {
        let owes = self.has < self.sent || self.sent == self.snapshot.bytes;
        matches!(self.state, TransferState::Sending { moved } if owes && now >= moved + election_timeout)
    }

    /// Whether the leader may switch to another snapshot, because the member has made no progress
    /// for long or has never answered.
    fn may_change(&self, now: Time, election_timeout: Duration) -> bool {
        self.progressed.is_none_or(|at| now >= at + election_timeout * HELD_TIMEOUTS)
    }

    /// How many bytes to read next, if the window has room for them.
    fn room(&self, max_inflight_bytes: u64) -> Option<u64> {
        let chunk = (max_inflight_bytes / CHUNKS).clamp(1, MAX_CHUNK_BYTES as u64);
        let has_room = self.sent - self.has + chunk <= chunk * CHUNKS;
        (matches!(self.state, TransferState::Sending { .. })
            && has_room
            && self.sent < self.snapshot.bytes)
            .then_some(chunk)
    }
}

impl Raft {
    pub(super) fn on_chunk_reply(&mut self, from: Member, reply: ChunkReply) {
        let (now, last) = (self.now, reply.snapshot.last);
        let held = self.log.term(last.index);
        let is_of_this_log = held.is_none_or(|term| term == last.term);
        let is_kept = self.snapshots.holds(&reply.snapshot);
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(progress) = leading.peer_mut(from) else { return };
        progress.hear(now);
        let has = match reply.receipt {
            Receipt::Done if is_of_this_log => {
                return self.on_acknowledged(from, last.index, last.index);
            }
            Receipt::Done => return,
            Receipt::Has(has) => has,
        };
        let Pace::Snapshot(sending) = progress.pace else { return };
        if reply.snapshot == sending.snapshot {
            self.receipt(from, sending, has);
        } else if is_kept && has > 0 {
            // The member has part of another snapshot that this leader has too, so it gets the rest
            // of that one.
            self.receipt(from, SnapshotSending::new(reply.snapshot), has);
        } else {
            self.receipt(from, sending, 0);
        }
    }

    fn receipt(&mut self, from: Member, mut sending: SnapshotSending, has: u64) {
        let now = self.now;
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(progress) = leading.peer_mut(from) else { return };
        let asked = matches!(sending.state, TransferState::Asking { .. });
        if sending.receipt(has, now) {
            progress.reading = None;
        }
        progress.pace = Pace::Snapshot(sending);
        let (snapshot, has) = (sending.snapshot, sending.has);
        if asked && has < snapshot.bytes {
            let what = if has == 0 { "begins" } else { "goes on" };
            self.event(Event::Sending { to: from, snapshot, has, what });
        }
    }

    /// Bytes of a snapshot were read from disk.
    pub(super) fn chunk_read(&mut self, peer: Member, ticket: u64, bytes: u64) {
        let Some(mut sending) = self.awaited_chunk(peer, ticket) else { return };
        assert!(bytes > 0, "a chunk of {} without bytes", sending.snapshot);
        let (snapshot, offset) = (sending.snapshot, sending.sent);
        sending.sent_more(bytes, self.now);
        let term = self.gates.term();
        self.outputs.push_back(Output::SendChunk { to: peer, term, snapshot, offset, bytes });
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(progress) = leading.peer_mut(peer) else { return };
        progress.pace = Pace::Snapshot(sending);
    }

    /// The file of a snapshot is gone or damaged. Members that were receiving it get another one.
    pub(super) fn chunk_lost(&mut self, peer: Member, ticket: u64) {
        if let Some(sending) = self.awaited_chunk(peer, ticket)
            && self.snapshots.lose(&sending.snapshot)
        {
            self.event(Event::SnapshotLost(sending.snapshot));
        }
    }

    /// The transfer for which a chunk was read, unless the chunk is no longer useful.
    fn awaited_chunk(&mut self, peer: Member, ticket: u64) -> Option<SnapshotSending> {
        let Role::Leader(leading) = &mut self.role else { return None };
        let progress = leading.peer_mut(peer)?;
        // The transfer was restarted or given up while the disk was reading.
        if progress.reading != Some(ticket) {
            return None;
        }
        let sending = progress.snapshot_sending()?;
        progress.reading = None;
        Some(sending)
    }
}

impl Sender<'_> {
    /// Begins to send the newest snapshot. If there is none because all are damaged, reports that
    /// once.
    pub(super) fn begin_snapshot(&mut self, progress: &mut Progress) {
        match self.snapshots.newest() {
            Some(newest) => progress.send_snapshot(SnapshotSending::new(newest)),
            None if progress.no_snapshot_reported => {}
            None => {
                progress.no_snapshot_reported = true;
                let (peer, base) = (progress.member, self.log.base());
                self.outputs.push_back(Output::Event(Event::Behind { peer, base }));
            }
        }
    }

    /// Asks how much the member has, or has the next chunk read from disk.
    pub(super) fn pump_chunks(&mut self, progress: &mut Progress, sending: SnapshotSending) {
        let election_timeout = self.config.election_timeout;
        let may_change = sending.may_change(self.now, election_timeout);
        let mut sending = match self.snapshots.newest() {
            _ if self.snapshots.holds(&sending.snapshot) && !may_change => sending,
            Some(newest) if newest == sending.snapshot => sending,
            Some(newest) => self.begin_again(progress, sending, newest),
            None => return progress.give_up_snapshot(self.now),
        };
        if sending.has_waited(self.now, election_timeout) {
            sending.ask_again(None);
            progress.reading = None;
        }
        if let TransferState::Asking { asked } = &mut sending.state {
            if asked.is_none_or(|asked| self.interval_passed(asked)) {
                *asked = Some(self.now);
                self.ask_about(progress.member, sending.snapshot);
            }
        } else if progress.reading.is_none()
            && let Some(max_bytes) = sending.room(self.config.max_inflight_bytes)
        {
            *self.last_ticket += 1;
            let (peer, ticket) = (progress.member, *self.last_ticket);
            progress.reading = Some(ticket);
            let (snapshot, offset) = (sending.snapshot, sending.sent);
            self.outputs.push_back(Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes });
        }
        progress.pace = Pace::Snapshot(sending);
    }

    fn begin_again(
        &mut self,
        progress: &mut Progress,
        sending: SnapshotSending,
        newest: SnapshotId,
    ) -> SnapshotSending {
        progress.reading = None;
        if sending.progressed.is_some() {
            let (to, snapshot, has) = (progress.member, sending.snapshot, sending.has);
            let what = "is dropped for another snapshot";
            self.outputs.push_back(Output::Event(Event::Sending { to, snapshot, has, what }));
        }
        SnapshotSending::new(newest)
    }

    fn ask_about(&mut self, to: Member, snapshot: SnapshotId) {
        let body = Body::Piece(Chunk { snapshot, offset: 0, bytes: Bytes::new() });
        let (from, term) = (self.config.me, self.term);
        self.outputs.push_back(Output::Send(Message { from, to, term, body }));
    }
}
