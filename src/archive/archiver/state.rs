//! What the archiver's tasks know of their timeline, and what that means for the cluster's health.

use std::time::Duration;

use raft_model::{Index, Time};
use raft_wire::ArchiverStatus;

use super::Settings;
use crate::{FIRST_TIMELINE, Moment, Name, WallTime};

/// Without a failure, a base may be late by this time, or by a whole interval.
const MIN_GRACE: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Default)]
pub(super) struct State {
    pub(super) timeline: u32,
    /// The file with the newest entry.
    pub(super) end: Option<Name>,
    /// Only a base at this entry or later counts: a gap, damage or a doubt precedes it.
    pub(super) min_base: Index,
    pub(super) audit: Option<Audit>,
    /// Whether a missing base is a loss, and not the beginning of the archive.
    pub(super) had_base: bool,
    /// Whether somebody else may have changed the end of the archive.
    pub(super) is_end_in_doubt: bool,
    /// How many bytes of entries this process has stored since its last base.
    pub(super) bytes_since_base: u64,
    /// Whether the attempts at a base have failed for too long.
    pub(super) do_bases_fail: bool,
    /// When it last had a failure or an alarm, until it has told that this is over.
    pub(super) troubled_at: Option<Time>,
    /// Since when the target has no room for new entries.
    pub(super) full_since: Option<Time>,
    /// When the archive last had all committed entries, by the monotonic clock and by the others.
    pub(super) complete_at: Option<(Time, Moment)>,
}

/// What a listing of the target has shown.
#[derive(Clone, Copy)]
pub(super) struct Audit {
    pub(super) begun_at: Time,
    pub(super) verdict: Verdict,
    /// The newest base for the keys of this archiver. Earlier keys may be lost.
    pub(super) base: Option<Name>,
    /// When the first entry after that base was archived, and how many files follow it.
    pub(super) changed_at: Option<WallTime>,
    pub(super) files: usize,
    pub(super) is_marked_overdue: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// All entries follow the base without a break.
    Whole,
    /// Some are being fetched again.
    Mending,
    NeedsBase,
}

impl State {
    pub(super) fn of_timeline(timeline: u32) -> State {
        State { timeline, had_base: timeline > FIRST_TIMELINE, ..State::default() }
    }

    pub(super) const fn extend_to(&mut self, file: Name, bytes: usize) {
        self.end = Some(file);
        self.bytes_since_base += bytes as u64;
    }

    pub(super) fn require_base_from(&mut self, index: Index) {
        self.min_base = self.min_base.max(index);
    }

    /// The base from which the newest entries can be restored.
    pub(super) fn good_base(&self) -> Option<Name> {
        let audit = self.audit.filter(|audit| audit.verdict == Verdict::Whole)?;
        audit.base.filter(|base| base.last.index >= self.min_base)
    }

    fn is_base_overdue(&self, interval: Duration) -> bool {
        self.do_bases_fail
            || self.audit.is_some_and(|audit| audit.is_marked_overdue)
            || self.lateness_of_base(interval) > Some(interval.max(MIN_GRACE))
    }

    /// It goes by the archive alone, since an archiver that keeps restarting never sees a failure.
    fn lateness_of_base(&self, interval: Duration) -> Option<Duration> {
        let (audit, (_, now)) = self.audit.zip(self.complete_at)?;
        let beyond_interval = now.wall.since(audit.base?.moment.wall).saturating_sub(interval);
        Some(beyond_interval.min(now.wall.since(audit.changed_at?)))
    }

    /// Says so once after each trouble.
    pub(super) fn has_caught_up(&mut self, settings: &Settings, now: Time) -> bool {
        let status = self.status(settings, now);
        if status.is_broken || status.is_base_overdue {
            self.troubled_at = Some(now);
        }
        let is_over = |at: &mut Time| status.age.is_some_and(|age| age < now.since(*at));
        self.troubled_at.take_if(is_over).is_some()
    }

    pub(super) fn status(&self, settings: &Settings, now: Time) -> ArchiverStatus {
        let is_restorable = self.good_base().is_some() && self.full_since.is_none();
        let complete_at = self.complete_at.filter(|_| is_restorable);
        ArchiverStatus {
            archiver: settings.id,
            // The last archived entry is compared with the cluster's before the next ones are stored.
            last: self.end.map_or(Index::ZERO, |end| Index(end.last.index.0.saturating_sub(1))),
            age: complete_at.map(|(at, _)| now.since(at)),
            audit_age: self.audit.map_or(Duration::ZERO, |audit| now.since(audit.begun_at)),
            is_broken: self.had_base && self.audit.is_some() && !is_restorable,
            is_base_overdue: self.is_base_overdue(settings.base_interval),
        }
    }
}
