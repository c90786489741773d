//! What a leader knows of one other member's log, and what is in flight to it.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{Index, Member, Round, Span, Time};

use super::fitness::Fitness;
use super::snapshot_sender::SnapshotSending;

/// The leader's view of one member.
///
/// `matched < next` always holds, and `matched` never falls. A member that has lost state gets a new `Progress`.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) member: Member,
    /// The last index up to which the member's log equals the leader's and is durable.
    pub(super) matched: Index,
    pub(super) next: Index,
    pub(super) pace: Pace,
    pub(super) window: Window,
    /// The ticket of the pending read from disk for this member, of entries or of a snapshot.
    pub(super) reading: Option<u64>,
    /// When the member was last heard, or when leadership began.
    pub(super) heard: Time,
    /// While the member abstains: when it was last heard before that.
    pub(super) abstains_since: Option<Time>,
    pub(super) was_heard: bool,
    /// Whether the connection to the member has ended since it was last heard.
    pub(super) is_gone: bool,
    pub(super) is_silence_reported: bool,
    /// The latest heartbeat round that the member answered.
    pub(super) round: Round,
    pub(super) round_trip: Option<Duration>,
    /// Until when the leader may rely on the member to give no vote.
    pub(super) granted_until: Time,
    /// Whether it was reported that neither the log nor a snapshot holds what the member needs.
    pub(super) no_snapshot_reported: bool,
    pub(super) fitness: Fitness,
    lap: Lap,
}

/// Measures how fast a member catches up (dissertation, section 4.2.1). A lap is the time that the
/// member needs to reach the entry that was the leader's last one when the lap began. A member
/// whose laps are shorter than an election timeout won't delay commits for longer than that once it
/// votes.
#[derive(Clone, Copy, Debug)]
struct Lap {
    /// The end of the leader's log when this lap began.
    goal: Index,
    began: Time,
    /// How long the last lap took.
    took: Option<Duration>,
}

/// How the leader sends entries to the member, or a snapshot in their place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pace {
    /// It isn't known where the logs match. The leader asks once in a heartbeat interval.
    Probe { asked: Option<Time> },
    /// The leader sends entries as long as the window has room.
    Replicate,
    /// The member drops entries because its disk is slow. The leader sends one message in each
    /// heartbeat interval until the member's durable index rises.
    Busy { asked: Time },
    /// The member needs entries that the log no longer holds, and is sent a snapshot.
    Snapshot(SnapshotSending),
}

/// The messages with entries that are in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    /// The last index and the bytes of each message, in order.
    messages: VecDeque<(Index, u64)>,
    bytes: u64,
    /// When the first message was sent, or when the member last acknowledged one.
    moved: Time,
}

impl Progress {
    pub(super) fn new(member: Member, next: Index, now: Time) -> Progress {
        Progress {
            member,
            matched: Index::ZERO,
            next,
            pace: Pace::Probe { asked: None },
            window: Window::default(),
            reading: None,
            heard: now,
            abstains_since: None,
            was_heard: false,
            is_gone: false,
            is_silence_reported: false,
            round: Round::ZERO,
            round_trip: None,
            granted_until: Time::ZERO,
            no_snapshot_reported: false,
            fitness: Fitness::Unknown,
            lap: Lap { goal: next.previous(), began: now, took: None },
        }
    }

    /// When the member last counted towards the leader's quorum.
    pub(super) fn last_counted(&self) -> Time {
        self.abstains_since.unwrap_or(self.heard)
    }

    /// Whether the member was heard less than `timeout` ago, and its connection hasn't ended
    /// since.
    pub(super) fn is_live(&self, now: Time, timeout: Duration) -> bool {
        self.was_heard && !self.is_gone && now < self.last_counted() + timeout
    }

    /// Whether leadership began less than `timeout` ago, and the member hasn't had the time to
    /// answer yet.
    pub(super) fn is_unheard(&self, now: Time, timeout: Duration) -> bool {
        !self.was_heard && now < self.heard + timeout
    }

    /// The member was heard while the log ended at `last`. If it has finished its lap, the next one
    /// begins.
    pub(super) fn count_laps(&mut self, last: Index, now: Time) {
        if self.matched >= self.lap.goal {
            let took = Some(now.since(self.lap.began));
            self.lap = Lap { goal: last, began: now, took };
        }
    }

    /// Whether the member is live and catches up fast enough to get a vote: its last lap took less
    /// than `timeout`, and the present one hasn't taken longer yet.
    pub(super) fn has_caught_up(&self, now: Time, timeout: Duration) -> bool {
        let Lap { began, took, .. } = self.lap;
        let was_fast = took.is_some_and(|took| took < timeout);
        was_fast && now < began + timeout && self.is_live(now, timeout)
    }

    pub(super) const fn hear(&mut self, now: Time) {
        self.heard = now;
        self.was_heard = true;
        self.is_gone = false;
        self.is_silence_reported = false;
    }

    /// The member's log equals the leader's up to `matched`, and is durable up to `durable`.
    /// Returns whether the durable index has risen.
    pub(super) fn acknowledge(&mut self, matched: Index, durable: Index, now: Time) -> bool {
        let risen = durable > self.matched;
        // Only durable entries count for a commit, and a late answer must not lower the index.
        self.matched = self.matched.max(durable);
        let goes_on = match self.pace {
            Pace::Probe { .. } => matched.next() >= self.next,
            Pace::Busy { .. } => risen || matched >= self.next,
            Pace::Replicate => true,
            Pace::Snapshot(sending) => matched >= sending.snapshot.last.index,
        };
        if goes_on {
            if self.snapshot_sending().is_some() {
                self.reading = None;
            }
            self.pace = Pace::Replicate;
        }
        if self.pace == Pace::Replicate {
            self.next = self.next.max(matched.next());
        }
        self.next = self.next.max(self.matched.next());
        // Freed by what has arrived, not by what is durable: sending needn't wait for a sync.
        self.window.free(matched.max(self.matched), now);
        risen
    }

    /// Checks the `matched` index that the member reports with a heartbeat. If it is lower than what
    /// the member has taken, the member was restarted or didn't follow for a while. Then the leader
    /// asks where the logs match. Otherwise the member would never learn what is committed, nor get
    /// back entries that it lost before they were durable.
    pub(super) fn remind(&mut self, matched: Index) {
        let took_all = self.window.messages() == 0;
        let has_lost = matched < self.matched || took_all && matched < self.next.previous();
        if self.pace == Pace::Replicate && has_lost {
            self.probe(None);
        }
    }

    /// The member's log doesn't hold the entry at `rejected`. `next` is the next entry to try.
    /// Answers that arrive out of order change nothing.
    pub(super) fn conflict(&mut self, rejected: Index, next: Index) {
        let next = next.max(self.matched.next());
        if rejected > self.matched && next < self.next && self.snapshot_sending().is_none() {
            self.next = next;
            self.probe(None);
        }
    }

    /// The member dropped the entries after `matched`.
    pub(super) fn busy(&mut self, matched: Index, now: Time) {
        if self.snapshot_sending().is_some() {
            return;
        }
        self.next = matched.max(self.matched).next();
        self.window.clear();
        self.pace = Pace::Busy { asked: now };
    }

    /// Messages in flight may be lost, so the leader asks whether the member has all of them.
    /// `asked` is when it last asked; `None` asks at once. If entries are missing, the answer says
    /// where to continue. The leader never asks about entries below `base`.
    pub(super) fn reset(&mut self, base: Index, asked: Option<Time>) {
        self.reading = None;
        if let Pace::Snapshot(sending) = &mut self.pace {
            return sending.ask_again(asked);
        }
        self.next = self.next.max(base.next());
        self.no_snapshot_reported = false;
        self.probe(asked);
    }

    /// Sends the member a snapshot instead of entries.
    pub(super) fn send_snapshot(&mut self, sending: SnapshotSending) {
        self.pace = Pace::Snapshot(sending);
        self.reading = None;
        self.no_snapshot_reported = false;
        self.window.clear();
    }

    /// There is no snapshot to send any more. It isn't known where the logs match, either.
    pub(super) fn give_up_snapshot(&mut self, now: Time) {
        self.reading = None;
        self.probe(Some(now));
    }

    /// The snapshot transfer to this member, if one is under way.
    pub(super) const fn snapshot_sending(&self) -> Option<SnapshotSending> {
        match self.pace {
            Pace::Snapshot(sending) => Some(sending),
            _ => None,
        }
    }

    fn probe(&mut self, asked: Option<Time>) {
        self.pace = Pace::Probe { asked };
        self.window.clear();
    }
}

impl Window {
    pub(super) fn push(&mut self, span: Span, bytes: u64, now: Time) {
        if self.messages.is_empty() {
            self.moved = now;
        }
        self.messages.push_back((span.last, bytes));
        self.bytes += bytes;
    }

    fn free(&mut self, matched: Index, now: Time) {
        while let Some((_, bytes)) = self.messages.front().filter(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
            self.moved = now;
            self.messages.pop_front();
        }
    }

    fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn messages(&self) -> usize {
        self.messages.len()
    }

    /// Since when none of the messages in flight was acknowledged. `None` if none is in flight.
    pub(super) fn waiting_since(&self) -> Option<Time> {
        (!self.messages.is_empty()).then_some(self.moved)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, LogId, NodeId, SnapshotId, Term};

    use super::*;

    const NOW: Time = Time::ZERO;

    fn progress(next: u64) -> Progress {
        let member = Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(2) };
        Progress::new(member, Index(next), NOW)
    }

    fn acknowledge(progress: &mut Progress, matched: u64, durable: u64) {
        progress.acknowledge(Index(matched), Index(durable), NOW);
    }

    fn send(progress: &mut Progress, last: u64) {
        let span = Span { first: progress.next, last: Index(last) };
        progress.window.push(span, 10, NOW);
        progress.next = Index(last + 1);
    }

    #[test]
    fn an_answered_probe_opens_the_window() {
        let mut progress = progress(10);
        acknowledge(&mut progress, 4, 4);
        assert_eq!(progress.pace, Pace::Probe { asked: None }, "an older answer says too little");
        acknowledge(&mut progress, 9, 6);
        assert_eq!(
            (progress.pace, progress.matched, progress.next),
            (Pace::Replicate, Index(6), Index(10))
        );
    }

    #[test]
    fn a_member_has_caught_up_when_its_laps_are_shorter_than_the_patience() {
        let timeout = Duration::from_millis(100);
        let at = |millis| NOW + Duration::from_millis(millis);
        let mut progress = progress(9);
        let mut hear = |matched, last, millis| {
            progress.hear(at(millis));
            progress.acknowledge(Index(matched), Index(matched), at(millis));
            progress.count_laps(Index(last), at(millis));
            progress.has_caught_up(at(millis), timeout)
        };
        assert!(!hear(7, 20, 50), "it isn't where the log ended at first");
        assert!(!hear(8, 30, 120), "that took too long");
        assert!(!hear(29, 40, 200));
        assert!(hear(30, 50, 210));
        assert!(hear(45, 60, 300), "a new lap has begun");
        assert!(!hear(49, 60, 310), "which takes too long");
        assert!(!hear(70, 70, 395));
        assert!(hear(70, 70, 400));
        assert!(!progress.has_caught_up(at(600), timeout), "it isn't heard any more");
    }

    #[test]
    fn reordered_answers_never_lower_the_match_index() {
        let mut progress = progress(1);
        acknowledge(&mut progress, 0, 0);
        send(&mut progress, 5);
        send(&mut progress, 9);
        acknowledge(&mut progress, 9, 9);
        acknowledge(&mut progress, 5, 5);
        progress.conflict(Index(4), Index(2));
        assert_eq!((progress.matched, progress.next), (Index(9), Index(10)));
        assert_eq!((progress.window.bytes(), progress.pace), (0, Pace::Replicate));
    }

    #[test]
    fn a_conflict_below_what_is_durable_is_an_old_one() {
        let mut progress = progress(1);
        acknowledge(&mut progress, 0, 0);
        send(&mut progress, 9);
        acknowledge(&mut progress, 5, 5);
        progress.conflict(Index(4), Index(2));
        assert_eq!((progress.next, progress.pace), (Index(10), Pace::Replicate));
    }

    #[test]
    fn a_conflict_steps_back_once_and_its_duplicate_changes_nothing() {
        let mut progress = progress(100);
        progress.pace = Pace::Probe { asked: Some(NOW) };
        progress.conflict(Index(99), Index(40));
        assert_eq!((progress.next, progress.pace), (Index(40), Pace::Probe { asked: None }));
        progress.pace = Pace::Probe { asked: Some(NOW) };
        progress.conflict(Index(99), Index(40));
        assert_eq!(progress.pace, Pace::Probe { asked: Some(NOW) });
    }

    #[test]
    fn a_snapshot_transfer_ends_at_its_last_entry_and_not_by_late_answers() {
        let mut progress = progress(10);
        let last = LogId::new(Term(1), Index(8));
        progress.send_snapshot(SnapshotSending::new(SnapshotId { last, bytes: 100, hash: 0 }));
        progress.conflict(Index(9), Index(4));
        progress.busy(Index(3), NOW);
        progress.remind(Index(0));
        acknowledge(&mut progress, 7, 7);
        assert!(progress.snapshot_sending().is_some());
        progress.reading = Some(1);
        acknowledge(&mut progress, 8, 2);
        assert_eq!((progress.pace, progress.reading), (Pace::Replicate, None));
    }

    #[test]
    fn a_busy_member_gets_no_entries_until_its_durable_index_rises() {
        let mut progress = progress(5);
        progress.busy(Index(4), NOW);
        acknowledge(&mut progress, 4, 0);
        assert_eq!(progress.pace, Pace::Busy { asked: NOW });
        acknowledge(&mut progress, 4, 1);
        assert_eq!((progress.pace, progress.next), (Pace::Replicate, Index(5)));
        progress.busy(Index(4), NOW);
        acknowledge(&mut progress, 6, 1);
        assert_eq!((progress.pace, progress.next), (Pace::Replicate, Index(7)));
    }

    #[test]
    fn messages_in_flight_are_late_only_if_none_is_acknowledged() {
        let later = NOW + Duration::from_millis(30);
        let mut progress = progress(1);
        acknowledge(&mut progress, 0, 0);
        assert_eq!(progress.window.waiting_since(), None);
        send(&mut progress, 4);
        send(&mut progress, 8);
        assert_eq!(progress.window.waiting_since(), Some(NOW));
        progress.acknowledge(Index(4), Index(0), later);
        assert_eq!(progress.window.waiting_since(), Some(later));
        progress.acknowledge(Index(8), Index(0), later);
        assert_eq!(progress.window.waiting_since(), None);
    }

    #[test]
    fn a_member_that_reports_less_than_it_took_is_asked() {
        let replicating = || {
            let mut progress = progress(1);
            acknowledge(&mut progress, 0, 0);
            send(&mut progress, 8);
            progress
        };
        let mut underway = replicating();
        underway.remind(Index(5));
        assert_eq!(underway.pace, Pace::Replicate, "the rest may be on its way");
        let mut taken = replicating();
        acknowledge(&mut taken, 8, 3);
        taken.remind(Index(8));
        assert_eq!(taken.pace, Pace::Replicate);
        taken.remind(Index(5));
        assert_eq!(taken.pace, Pace::Probe { asked: None }, "6 to 8 were lost with a power cut");
        taken.conflict(Index(8), Index(6));
        assert_eq!(taken.next, Index(6));
    }

    #[test]
    fn after_a_new_connection_the_leader_continues_from_what_arrived() {
        let mut progress = progress(1);
        acknowledge(&mut progress, 0, 0);
        send(&mut progress, 8);
        acknowledge(&mut progress, 8, 3);
        progress.reset(Index(0), None);
        assert_eq!((progress.next, progress.window.messages()), (Index(9), 0));
        progress.conflict(Index(8), Index(6));
        assert_eq!((progress.next, progress.pace), (Index(6), Pace::Probe { asked: None }));
        progress.conflict(Index(8), Index(2));
        assert_eq!(progress.next, Index(4), "what is durable stays");
    }
}
