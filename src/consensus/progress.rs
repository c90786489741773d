//! The leader's view of each peer's replication progress (`nextIndex` and `matchIndex`), and flow
//! control.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{Index, IndexRange, Member, Round, Time};

use super::apply_backlog::LeadershipReadiness;
use super::snapshot_sender::OutgoingSnapshot;

/// The replication progress of one peer.
///
/// `match_index < next_index` always holds, and `match_index` never decreases. A peer that has lost
/// state gets a new `Progress`.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) member: Member,
    /// The paper's `matchIndex`: the highest index up to which the peer's log matches the leader's
    /// and is durable.
    pub(super) match_index: Index,
    /// The paper's `nextIndex`: the index of the next entry to send to the peer.
    pub(super) next_index: Index,
    pub(super) state: ProgressState,
    pub(super) inflights: Inflights,
    /// Identifies the pending disk read of entries or a snapshot chunk for this peer.
    pub(super) pending_read_ticket: Option<u64>,
    /// When the peer last responded, or when this node became leader.
    pub(super) last_contact: Time,
    /// While the peer abstains from quorums because it may have lost state, the time of its last
    /// response before it started abstaining.
    pub(super) abstaining_since: Option<Time>,
    pub(super) has_responded_in_term: bool,
    /// Whether the peer last reported entries that it has received, but not made durable.
    pub(super) has_unsynced_entries: bool,
    /// Whether the peer has disconnected since its last response.
    pub(super) is_disconnected: bool,
    /// Whether an event has reported that the peer hasn't responded for an election timeout.
    pub(super) is_silence_reported: bool,
    /// The latest heartbeat round that the peer acknowledged.
    pub(super) round: Round,
    pub(super) round_trip: Option<Duration>,
    /// The time until which the leader may rely on the peer not to grant a vote.
    pub(super) lease_granted_until: Time,
    /// Whether an event has reported that neither the log nor a snapshot has the entries that the
    /// peer needs.
    pub(super) is_missing_snapshot_reported: bool,
    pub(super) leadership_readiness: LeadershipReadiness,
    catch_up_round: CatchUpRound,
}

/// Measures how fast a peer catches up (dissertation, section 4.2.1). A round ends when the peer
/// reaches the entry that was the leader's last at the start of the round. A peer whose rounds are
/// shorter than an election timeout won't delay commits for longer than that once it is a voter.
#[derive(Clone, Copy, Debug)]
struct CatchUpRound {
    /// The leader's last index at the start of this round.
    target_index: Index,
    started_at: Time,
    /// The duration of the previous round.
    prev_duration: Option<Duration>,
}

/// How the leader currently replicates to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProgressState {
    /// The leader doesn't know where the logs match, and sends one probe per heartbeat interval.
    Probe { last_sent_at: Option<Time> },
    /// The leader pipelines entries up to the inflight limit.
    Replicate,
    /// The peer is dropping entries because its disk is slow. The leader sends one message per
    /// heartbeat interval until the peer's durable index advances.
    Busy { last_sent_at: Time },
    /// The peer needs compacted entries, so the leader sends it a snapshot.
    Snapshot(OutgoingSnapshot),
}

/// The sliding window of unacknowledged AppendEntries messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Inflights {
    /// The last index and the size of each message, oldest first.
    messages: VecDeque<(Index, u64)>,
    bytes: u64,
    /// When the first message was sent, or when the peer last acknowledged one.
    last_advanced_at: Time,
}

impl Progress {
    pub(super) fn new(member: Member, next_index: Index, now: Time) -> Progress {
        Progress {
            member,
            match_index: Index::ZERO,
            next_index,
            state: ProgressState::Probe { last_sent_at: None },
            inflights: Inflights::default(),
            pending_read_ticket: None,
            last_contact: now,
            abstaining_since: None,
            has_responded_in_term: false,
            has_unsynced_entries: false,
            is_disconnected: false,
            is_silence_reported: false,
            round: Round::ZERO,
            round_trip: None,
            lease_granted_until: Time::ZERO,
            is_missing_snapshot_reported: false,
            leadership_readiness: LeadershipReadiness::Unknown,
            catch_up_round: CatchUpRound {
                target_index: next_index.previous(),
                started_at: now,
                prev_duration: None,
            },
        }
    }

    /// The time of the peer's last response that counted towards the leader's quorum.
    pub(super) fn last_voting_contact(&self) -> Time {
        self.abstaining_since.unwrap_or(self.last_contact)
    }

    /// Whether the peer responded less than `timeout` ago and hasn't disconnected since.
    pub(super) fn is_live(&self, now: Time, timeout: Duration) -> bool {
        self.has_responded_in_term
            && !self.is_disconnected
            && now < self.last_voting_contact() + timeout
    }

    /// Whether the peer hasn't responded yet, but this node became leader less than `timeout` ago.
    pub(super) fn is_awaiting_first_response(&self, now: Time, timeout: Duration) -> bool {
        !self.has_responded_in_term && now < self.last_contact + timeout
    }

    /// Starts the next catch-up round, up to the leader's `last_index`, if the peer has finished
    /// the current one.
    pub(super) fn update_catch_up_round(&mut self, last_index: Index, now: Time) {
        if self.match_index >= self.catch_up_round.target_index {
            let prev_duration = Some(now.since(self.catch_up_round.started_at));
            self.catch_up_round =
                CatchUpRound { target_index: last_index, started_at: now, prev_duration };
        }
    }

    /// Whether the peer is live and catches up fast enough to become a voter: its previous round
    /// took less than `timeout`, and so has the current round so far.
    pub(super) fn has_caught_up(&self, now: Time, timeout: Duration) -> bool {
        let CatchUpRound { started_at, prev_duration, .. } = self.catch_up_round;
        let was_fast = prev_duration.is_some_and(|prev_duration| prev_duration < timeout);
        was_fast && now < started_at + timeout && self.is_live(now, timeout)
    }

    /// How long the peer has been working on its current catch-up round.
    pub(super) fn catch_up_time(&self, now: Time) -> Duration {
        now.since(self.catch_up_round.started_at)
    }

    pub(super) const fn record_contact(&mut self, now: Time) {
        self.last_contact = now;
        self.has_responded_in_term = true;
        self.is_disconnected = false;
        self.is_silence_reported = false;
    }

    /// Records that the peer's log matches the leader's up to `matched` and is durable up to
    /// `durable`. Returns whether `match_index` advanced.
    pub(super) fn on_ack(&mut self, matched: Index, durable: Index, now: Time) -> bool {
        let has_advanced = durable > self.match_index;
        self.has_unsynced_entries = matched > durable;
        // Only durable entries count towards a commit, and a delayed response must not decrease the
        // index.
        self.match_index = self.match_index.max(durable);
        let can_replicate = match self.state {
            ProgressState::Probe { .. } => matched.next() >= self.next_index,
            ProgressState::Busy { .. } => has_advanced || matched >= self.next_index,
            ProgressState::Replicate => true,
            ProgressState::Snapshot(transfer) => matched >= transfer.snapshot.last.index,
        };
        if can_replicate {
            if self.outgoing_snapshot().is_some() {
                self.pending_read_ticket = None;
            }
            self.state = ProgressState::Replicate;
        }
        if self.state == ProgressState::Replicate {
            self.next_index = self.next_index.max(matched.next());
        }
        self.next_index = self.next_index.max(self.match_index.next());
        // Free the window for received entries, not just durable ones, so that sending doesn't wait
        // for an fsync.
        self.inflights.free_to(matched.max(self.match_index), now);
        has_advanced
    }

    /// Checks the `matched` index of a heartbeat response. If it is lower than what the peer had
    /// accepted, the peer has restarted or stopped following for a while, so the leader probes
    /// again. Otherwise the peer would never learn the commit index, nor recover entries that it
    /// lost before they were durable.
    pub(super) fn probe_if_regressed(&mut self, matched: Index) {
        let is_all_acked = self.inflights.count() == 0;
        let has_regressed =
            matched < self.match_index || is_all_acked && matched < self.next_index.previous();
        if self.state == ProgressState::Replicate && has_regressed {
            self.become_probe(None);
        }
    }

    /// Handles a rejected AppendEntries: the peer's log doesn't contain the entry at `rejected`, so
    /// the leader backs up to `next_index`. Stale rejections are ignored.
    pub(super) fn on_conflict(&mut self, rejected: Index, next_index: Index) {
        let next_index = next_index.max(self.match_index.next());
        if rejected > self.match_index
            && next_index < self.next_index
            && self.outgoing_snapshot().is_none()
        {
            self.next_index = next_index;
            self.become_probe(None);
        }
    }

    /// Throttles replication because the peer dropped the entries after `matched`.
    pub(super) fn become_busy(&mut self, matched: Index, now: Time) {
        if self.outgoing_snapshot().is_some() {
            return;
        }
        self.next_index = matched.max(self.match_index).next();
        self.inflights.clear();
        self.state = ProgressState::Busy { last_sent_at: now };
    }

    /// Returns to probing because inflight messages may have been lost. If entries are missing, the
    /// response indicates where to resume. The next probe is timed from `last_sent_at`, or sent
    /// immediately for `None`. The leader never probes below `base`, its last compacted index.
    pub(super) fn restart_probing(&mut self, base: Index, last_sent_at: Option<Time>) {
        self.pending_read_ticket = None;
        if let ProgressState::Snapshot(transfer) = &mut self.state {
            return transfer.restart_probing(last_sent_at);
        }
        self.next_index = self.next_index.max(base.next());
        self.is_missing_snapshot_reported = false;
        self.become_probe(last_sent_at);
    }

    /// Switches from sending entries to sending a snapshot.
    pub(super) fn become_snapshot(&mut self, transfer: OutgoingSnapshot) {
        self.state = ProgressState::Snapshot(transfer);
        self.pending_read_ticket = None;
        self.is_missing_snapshot_reported = false;
        self.inflights.clear();
    }

    /// Returns to probing because there is no snapshot left to send.
    pub(super) fn abort_snapshot(&mut self, now: Time) {
        self.pending_read_ticket = None;
        self.become_probe(Some(now));
    }

    /// The snapshot transfer to this peer, if one is in progress.
    pub(super) const fn outgoing_snapshot(&self) -> Option<OutgoingSnapshot> {
        match self.state {
            ProgressState::Snapshot(transfer) => Some(transfer),
            _ => None,
        }
    }

    fn become_probe(&mut self, last_sent_at: Option<Time>) {
        self.state = ProgressState::Probe { last_sent_at };
        self.inflights.clear();
    }
}

impl Inflights {
    pub(super) fn push(&mut self, range: IndexRange, bytes: u64, now: Time) {
        if self.messages.is_empty() {
            self.last_advanced_at = now;
        }
        self.messages.push_back((range.last, bytes));
        self.bytes += bytes;
    }

    fn free_to(&mut self, matched: Index, now: Time) {
        while let Some((_, bytes)) = self.messages.front().filter(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
            self.last_advanced_at = now;
            self.messages.pop_front();
        }
    }

    pub(super) const fn restart_timeout(&mut self, now: Time) {
        self.last_advanced_at = now;
    }

    fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn count(&self) -> usize {
        self.messages.len()
    }

    /// When the leader started waiting for the next acknowledgement. `None` if nothing is in
    /// flight.
    pub(super) fn waiting_since(&self) -> Option<Time> {
        (!self.messages.is_empty()).then_some(self.last_advanced_at)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, LogId, NodeId, SnapshotId, Term};

    use super::*;

    const NOW: Time = Time::ZERO;

    fn new_progress(next_index: u64) -> Progress {
        let member = Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(2) };
        Progress::new(member, Index(next_index), NOW)
    }

    fn acknowledge(progress: &mut Progress, matched: u64, durable: u64) {
        progress.on_ack(Index(matched), Index(durable), NOW);
    }

    fn send_up_to(progress: &mut Progress, last: u64) {
        let range = IndexRange { first: progress.next_index, last: Index(last) };
        progress.inflights.push(range, 10, NOW);
        progress.next_index = Index(last + 1);
    }

    #[test]
    fn acknowledged_probe_starts_replication() {
        let mut progress = new_progress(10);
        acknowledge(&mut progress, 4, 4);
        assert_eq!(
            progress.state,
            ProgressState::Probe { last_sent_at: None },
            "a stale response doesn't end probing"
        );
        acknowledge(&mut progress, 9, 6);
        assert_eq!(
            (progress.state, progress.match_index, progress.next_index),
            (ProgressState::Replicate, Index(6), Index(10))
        );
    }

    #[test]
    fn peer_is_caught_up_when_rounds_are_shorter_than_the_timeout() {
        let timeout = Duration::from_millis(100);
        let at = |now_ms| NOW + Duration::from_millis(now_ms);
        let mut progress = new_progress(9);
        let mut is_caught_up_after_ack = |matched, leader_last_index, now_ms| {
            progress.record_contact(at(now_ms));
            progress.on_ack(Index(matched), Index(matched), at(now_ms));
            progress.update_catch_up_round(Index(leader_last_index), at(now_ms));
            progress.has_caught_up(at(now_ms), timeout)
        };
        assert!(!is_caught_up_after_ack(7, 20, 50), "the first round isn't finished");
        assert!(!is_caught_up_after_ack(8, 30, 120), "the first round took too long");
        assert!(!is_caught_up_after_ack(29, 40, 200));
        assert!(is_caught_up_after_ack(30, 50, 210));
        assert!(is_caught_up_after_ack(45, 60, 300), "the current round is within the timeout");
        assert!(!is_caught_up_after_ack(49, 60, 310), "the current round is taking too long");
        assert!(!is_caught_up_after_ack(70, 70, 395));
        assert!(is_caught_up_after_ack(70, 70, 400));
        assert!(!progress.has_caught_up(at(600), timeout), "the peer has stopped responding");
    }

    #[test]
    fn reordered_responses_never_decrease_match_index() {
        let mut progress = new_progress(1);
        acknowledge(&mut progress, 0, 0);
        send_up_to(&mut progress, 5);
        send_up_to(&mut progress, 9);
        acknowledge(&mut progress, 9, 9);
        acknowledge(&mut progress, 5, 5);
        progress.on_conflict(Index(4), Index(2));
        assert_eq!((progress.match_index, progress.next_index), (Index(9), Index(10)));
        assert_eq!((progress.inflights.bytes(), progress.state), (0, ProgressState::Replicate));
    }

    #[test]
    fn conflict_below_match_index_is_ignored() {
        let mut progress = new_progress(1);
        acknowledge(&mut progress, 0, 0);
        send_up_to(&mut progress, 9);
        acknowledge(&mut progress, 5, 5);
        progress.on_conflict(Index(4), Index(2));
        assert_eq!((progress.next_index, progress.state), (Index(10), ProgressState::Replicate));
    }

    #[test]
    fn conflict_decreases_next_index_and_duplicate_is_ignored() {
        let mut progress = new_progress(100);
        progress.state = ProgressState::Probe { last_sent_at: Some(NOW) };
        progress.on_conflict(Index(99), Index(40));
        assert_eq!(
            (progress.next_index, progress.state),
            (Index(40), ProgressState::Probe { last_sent_at: None })
        );
        progress.state = ProgressState::Probe { last_sent_at: Some(NOW) };
        progress.on_conflict(Index(99), Index(40));
        assert_eq!(progress.state, ProgressState::Probe { last_sent_at: Some(NOW) });
    }

    #[test]
    fn snapshot_state_ends_only_when_its_last_entry_is_acknowledged() {
        let mut progress = new_progress(10);
        let last = LogId::new(Term(1), Index(8));
        progress.become_snapshot(OutgoingSnapshot::new(SnapshotId { last, bytes: 100, hash: 0 }));
        progress.on_conflict(Index(9), Index(4));
        progress.become_busy(Index(3), NOW);
        progress.probe_if_regressed(Index(0));
        acknowledge(&mut progress, 7, 7);
        assert!(progress.outgoing_snapshot().is_some());
        progress.pending_read_ticket = Some(1);
        acknowledge(&mut progress, 8, 2);
        assert_eq!(
            (progress.state, progress.pending_read_ticket),
            (ProgressState::Replicate, None)
        );
    }

    #[test]
    fn busy_peer_is_throttled_until_its_durable_index_advances() {
        let mut progress = new_progress(5);
        progress.become_busy(Index(4), NOW);
        acknowledge(&mut progress, 4, 0);
        assert_eq!(progress.state, ProgressState::Busy { last_sent_at: NOW });
        acknowledge(&mut progress, 4, 1);
        assert_eq!((progress.state, progress.next_index), (ProgressState::Replicate, Index(5)));
        progress.become_busy(Index(4), NOW);
        acknowledge(&mut progress, 6, 1);
        assert_eq!((progress.state, progress.next_index), (ProgressState::Replicate, Index(7)));
    }

    #[test]
    fn acknowledgement_restarts_the_inflight_timeout() {
        let later = NOW + Duration::from_millis(30);
        let mut progress = new_progress(1);
        acknowledge(&mut progress, 0, 0);
        assert_eq!(progress.inflights.waiting_since(), None);
        send_up_to(&mut progress, 4);
        send_up_to(&mut progress, 8);
        assert_eq!(progress.inflights.waiting_since(), Some(NOW));
        progress.on_ack(Index(4), Index(0), later);
        assert_eq!(progress.inflights.waiting_since(), Some(later));
        progress.on_ack(Index(8), Index(0), later);
        assert_eq!(progress.inflights.waiting_since(), None);
    }

    #[test]
    fn peer_that_reports_a_regressed_index_is_probed() {
        let replicating = || {
            let mut progress = new_progress(1);
            acknowledge(&mut progress, 0, 0);
            send_up_to(&mut progress, 8);
            progress
        };
        let mut unacked = replicating();
        unacked.probe_if_regressed(Index(5));
        assert_eq!(
            unacked.state,
            ProgressState::Replicate,
            "the remaining entries may be in flight"
        );
        let mut acked = replicating();
        acknowledge(&mut acked, 8, 3);
        acked.probe_if_regressed(Index(8));
        assert_eq!(acked.state, ProgressState::Replicate);
        acked.probe_if_regressed(Index(5));
        assert_eq!(
            acked.state,
            ProgressState::Probe { last_sent_at: None },
            "entries 6 to 8 were lost in a power loss"
        );
        acked.on_conflict(Index(8), Index(6));
        assert_eq!(acked.next_index, Index(6));
    }

    #[test]
    fn replication_resumes_after_received_entries_on_reconnect() {
        let mut progress = new_progress(1);
        acknowledge(&mut progress, 0, 0);
        send_up_to(&mut progress, 8);
        acknowledge(&mut progress, 8, 3);
        progress.restart_probing(Index(0), None);
        assert_eq!((progress.next_index, progress.inflights.count()), (Index(9), 0));
        progress.on_conflict(Index(8), Index(6));
        assert_eq!(
            (progress.next_index, progress.state),
            (Index(6), ProgressState::Probe { last_sent_at: None })
        );
        progress.on_conflict(Index(8), Index(2));
        assert_eq!(progress.next_index, Index(4), "next_index stays above match_index");
    }
}
