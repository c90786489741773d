//! The leader's view of which peers would count towards a commit, and of why the others wouldn't.
//!
//! Responses to heartbeats don't show this. A peer also sends them while its disk is stuck, or while
//! the network drops every packet that is large enough to carry the next entry.

use std::time::Duration;

use raft_model::{Index, Member};

use super::core::{Raft, Role};
use super::event::Event;
use super::progress::Progress;

/// A peer may lag by max(election timeout, `MIN_TOLERATED_LAG`). The minimum allows for an
/// occasional slow fsync.
const MIN_TOLERATED_LAG: Duration = Duration::from_secs(1);

/// After this many silences at the same position, an ordinary partition is an unlikely cause.
const SUSPICIOUS_SILENCE_COUNT: u32 = 3;

/// Why a peer is *out of sync*: it wouldn't store a new entry in time to count towards its commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncProblem {
    /// The peer responds, but falls silent whenever it is sent the data that it lacks.
    LargeMessagesLost,
    /// The peer is disconnected, or hasn't responded for an election timeout.
    Silent,
    /// The peer may have lost state; see abstention.rs.
    Abstaining,
    /// The peer responds, but doesn't store entries fast enough.
    Lagging,
}

/// How much a peer has stored: its match index, and the bytes of a snapshot in transfer.
type StoredPosition = (Index, u64);

/// Counts how often a peer fell silent without having stored anything since the last time.
///
/// This is how a path MTU black hole looks. A large packet blocks the TCP connection until it times
/// out, and the next connection works until the leader sends the same data. The count outlives a
/// term, because each silence deposes a leader that needs this peer.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct RepeatedSilences {
    position: StoredPosition,
    count: u32,
}

impl RepeatedSilences {
    fn count_at(&self, position: StoredPosition) -> u32 {
        if self.position == position { self.count } else { 0 }
    }
}

fn stored_position(progress: &Progress) -> StoredPosition {
    (progress.match_index, progress.outgoing_snapshot().map_or(0, |transfer| transfer.acked_bytes))
}

impl Raft {
    /// Why a peer is out of sync, or `None` if it is in sync.
    pub(super) fn sync_problem(&self, progress: &Progress) -> Option<SyncProblem> {
        if !progress.is_disconnected && self.loses_large_messages(progress) {
            Some(SyncProblem::LargeMessagesLost)
        } else if progress.abstaining_since.is_some() && !progress.is_disconnected {
            Some(SyncProblem::Abstaining)
        } else if !progress.is_live(self.now, self.config.election_timeout) {
            Some(SyncProblem::Silent)
        } else {
            self.is_lagging(progress).then_some(SyncProblem::Lagging)
        }
    }

    /// Whether a peer lacks entries, and hasn't shown that it catches up in time.
    pub(super) fn is_lagging(&self, progress: &Progress) -> bool {
        let tolerated_lag = self.config.election_timeout.max(MIN_TOLERATED_LAG);
        progress.match_index < self.log.last_index()
            && !progress.has_caught_up(self.now, tolerated_lag)
    }

    fn loses_large_messages(&self, progress: &Progress) -> bool {
        self.connections.get(&progress.member).is_some_and(|connection| {
            connection.silences.count_at(stored_position(progress)) >= SUSPICIOUS_SILENCE_COUNT
        })
    }

    /// Emits one event for each peer that hasn't responded for an election timeout.
    pub(super) fn report_silent_peers(&mut self) {
        for (peer, since_last_contact) in self.detect_silences() {
            let is_connected = self.is_connected(peer);
            self.emit_event(Event::PeerSilent { peer, since_last_contact, is_connected });
        }
    }

    /// Returns the peers that have fallen silent since the last call, each with the time since its
    /// last response.
    pub(super) fn detect_silences(&mut self) -> Vec<(Member, Duration)> {
        let (now, election_timeout) = (self.now, self.config.election_timeout);
        let Role::Leader(leader_state) = &mut self.role else { return Vec::new() };
        let mut silent_peers = Vec::new();
        for progress in &mut leader_state.peers {
            if !progress.is_silence_reported && progress.last_contact + election_timeout <= now {
                progress.is_silence_reported = true;
                silent_peers.push((progress.member, now.since(progress.last_contact)));
            }
        }
        for (peer, _) in &silent_peers {
            self.count_silence(*peer);
        }
        silent_peers
    }

    fn count_silence(&mut self, peer: Member) {
        let Role::Leader(leader_state) = &self.role else { return };
        let Some(progress) = leader_state.peer(peer) else { return };
        let Some(connection) = self.connections.get_mut(&peer) else { return };
        // Entries that wait for the peer's disk have arrived, so the network didn't lose them.
        let awaits_data =
            progress.match_index < self.log.last_index() && !progress.has_unsynced_entries;
        if !awaits_data || !progress.has_responded_in_term || !connection.is_connected {
            return;
        }
        let position = stored_position(progress);
        let count = connection.silences.count_at(position).saturating_add(1);
        connection.silences = RepeatedSilences { position, count };
        if count >= SUSPICIOUS_SILENCE_COUNT {
            self.emit_event(Event::LargeMessagesLost { peer });
        }
    }
}
