//! The clock for *log time*: the timestamp that a leader puts into each entry, by which keys and
//! sessions expire.

use std::time::Duration;

use raft_model::{LogTime, Term, Time};

/// A log time, and the term of the leader whose clock produced it.
///
/// Times from different terms aren't comparable. A new leader continues from the last time that it
/// knows, which may be far behind what its predecessor announced to other nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct LeaderTimestamp {
    pub(super) term: Term,
    pub(super) time: LogTime,
}

/// This node's view of log time.
///
/// Log time advances with the leader's clock, and only while there is an active leader, because
/// clients can't renew their TTLs without one. The first election timeout without a leader still
/// counts, since until then a missing leader is indistinguishable from a slow network.
///
/// Nothing expires early, because the log time between two entries never exceeds the real time
/// between them. Two rules ensure this: the clock only follows the leader that created the last
/// entry in the local log, and it never catches up after a pause.
#[derive(Clone, Debug)]
pub(super) struct LogClock {
    /// The clock's reading at `anchored_at`, with the term of the log's last entry.
    anchor: LeaderTimestamp,
    anchored_at: Time,
    /// The local time at which log time pauses.
    runs_until: Time,
    now: Time,
    /// How long the log time advances after the leader was last active: an election timeout.
    election_timeout: Duration,
    /// The latest time from the latest leader, even if the log has none of that leader's entries
    /// yet.
    announced: LeaderTimestamp,
}

impl LogClock {
    /// Creates a clock that is paused at the log's last entry until there is an active leader.
    pub(super) const fn new(
        last_timestamp: LeaderTimestamp,
        now: Time,
        election_timeout: Duration,
    ) -> LogClock {
        LogClock {
            anchor: last_timestamp,
            anchored_at: now,
            runs_until: now,
            now,
            election_timeout,
            announced: last_timestamp,
        }
    }

    pub(super) fn advance_to(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// The log time for an entry that this node creates now.
    pub(super) fn read(&self) -> LogTime {
        self.anchor.time + self.now.min(self.runs_until).since(self.anchored_at)
    }

    /// The latest log time announced by the latest leader, which is a lower bound on that leader's
    /// clock.
    pub(super) const fn announced(&self) -> LogTime {
        self.announced.time
    }

    /// The latest time that the leader of the log's last entry is known to have reached. Unlike
    /// [`LogClock::read`], it includes no guess of how that leader's clock has advanced since.
    pub(super) const fn anchor(&self) -> LeaderTimestamp {
        self.anchor
    }

    /// Records a timestamp from a leader's entry or message. `last_term` is the term of the log's
    /// last entry, which may be the observed entry itself.
    pub(super) fn observe(&mut self, observed: LeaderTimestamp, last_term: Term) {
        self.announced = self.announced.max(observed);
        let is_stale = observed.term == self.anchor.term && observed.time < self.anchor.time;
        if observed.term == last_term && !is_stale {
            self.anchor = observed;
            self.anchored_at = self.now;
            self.runs_until = self.now + self.election_timeout;
        }
    }

    /// Keeps the clock running while this node leads `term`. A quorum last responded at
    /// `quorum_contact`.
    pub(super) fn on_leader_active(&mut self, term: Term, quorum_contact: Time) {
        self.anchor = LeaderTimestamp { term, time: self.read() };
        self.announced = self.anchor;
        self.anchored_at = self.now;
        self.runs_until = self.runs_until.max(quorum_contact + self.election_timeout);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(nanoseconds: u64) -> Time {
        Time::from_nanos(nanoseconds)
    }

    /// The log time `time`, as announced by the leader of `term`.
    const fn timestamp(term: u64, time: u64) -> LeaderTimestamp {
        LeaderTimestamp { term: Term(term), time: LogTime(time) }
    }

    /// A clock created at local time 50, with an election timeout of 10. The last entry has term 1
    /// and log time 1000. All times are in nanoseconds.
    fn new_clock() -> LogClock {
        LogClock::new(timestamp(1, 1000), at(50), Duration::from_nanos(10))
    }

    impl LogClock {
        fn read_at(&mut self, now: u64) -> u64 {
            self.advance_to(at(now));
            self.read().0
        }

        /// Acts as the leader of term 9, to which a quorum has just responded.
        fn lead_at(&mut self, now: u64) {
            self.advance_to(at(now));
            self.on_leader_active(Term(9), at(now));
        }

        fn observe_at(&mut self, now: u64, observed: LeaderTimestamp, last_term: u64) {
            self.advance_to(at(now));
            self.observe(observed, Term(last_term));
        }
    }

    #[test]
    fn clock_advances_while_leader_has_a_quorum() {
        let mut clock = new_clock();
        assert_eq!(clock.read_at(70), 1000, "there has been no leader yet");
        for now in 70..100 {
            clock.lead_at(now);
            assert_eq!(clock.read_at(now), 1000 + now - 70);
        }
    }

    #[test]
    fn only_the_first_election_timeout_without_a_leader_counts() {
        let mut clock = new_clock();
        clock.lead_at(60);
        assert_eq!(clock.read_at(65), 1005);
        assert_eq!(clock.read_at(500), 1010);
        clock.lead_at(500);
        assert_eq!(clock.read_at(500), 1010);
        assert_eq!(clock.read_at(507), 1017);
    }

    #[test]
    fn clock_does_not_catch_up_after_a_pause() {
        let mut clock = new_clock();
        clock.lead_at(60);
        assert_eq!(clock.read_at(76), 1010);
        clock.on_leader_active(Term(9), at(69));
        assert_eq!(clock.read_at(76), 1010, "an entry may have just been given this time");
        assert_eq!(clock.read_at(78), 1012);
    }

    #[test]
    fn new_leader_continues_from_last_announced_time() {
        let mut clock = new_clock();
        clock.observe_at(80, timestamp(1, 2000), 1);
        clock.observe_at(81, timestamp(1, 1500), 1);
        assert_eq!(clock.announced(), LogTime(2000), "a stale timestamp is ignored");
        clock.lead_at(84);
        assert_eq!(clock.read_at(84), 2004);
    }

    #[test]
    fn entry_from_new_leader_with_earlier_time_sets_clock_back() {
        let mut clock = new_clock();
        clock.observe_at(80, timestamp(1, 9000), 1);
        clock.observe_at(90, timestamp(2, 1001), 2);
        assert_eq!(clock.announced(), LogTime(1001));
        clock.lead_at(92);
        assert_eq!(clock.read_at(92), 1003);
    }

    #[test]
    fn a_leader_whose_entries_are_missing_does_not_move_the_clock() {
        let mut clock = new_clock();
        clock.observe_at(80, timestamp(2, 9000), 1);
        assert_eq!(clock.announced(), LogTime(9000));
        clock.lead_at(82);
        assert_eq!(clock.read_at(82), 1000, "the last entry may be a lock that was just taken");
    }
}
