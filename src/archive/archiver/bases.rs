//! Stores snapshots. They pass from a node to the target a chunk at a time.

use std::time::Duration;

use raft_model::{SnapshotId, Time};
use raft_wire::KeptSnapshot;

use super::outside::Event;
use super::source::{ROLLED_BACK, Source};
use super::state::{State, Verdict};
use super::{Archiver, SHORT_BACKOFF, audit, with_retries};
use crate::name::Tag;
use crate::{Error, Kind, Name};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// No base is begun while the entries are later than this: the cluster or the target fails.
const MAX_LAG: Duration = Duration::from_secs(30);

/// A base is due before its time when the entries since the last one exceed both of these. That bounds the
/// replay of a restore.
const MIN_LOG_BYTES: u64 = 1 << 30;
const LOG_BYTES_PER_BASE_BYTE: u64 = 4;

/// It is also due after so many log files, since each audit lists them.
const MAX_FILES: usize = 50_000;

/// A base is overdue when the attempts still fail after so long, or after a whole interval.
const MAX_FAILING_TIME: Duration = Duration::from_secs(45);

#[derive(Default)]
pub(super) struct Bases {
    /// The size of the last base that this process has stored.
    base_bytes: u64,
    fails_since: Option<Time>,
}

impl Bases {
    /// Returns the pause until the next call.
    pub(super) fn store_if_due(&mut self, archiver: &Archiver) -> Result<Duration, Error> {
        let state = archiver.state();
        let max_lag = MAX_LAG + archiver.settings.interval;
        if state.complete_at.is_none_or(|(at, _)| archiver.outside.now().since(at) > max_lag) {
            return Ok(CHECK_INTERVAL);
        }
        if state.audit.is_none() {
            // A new timeline shouldn't wait for the next regular audit.
            return audit::refresh(archiver).map(|()| CHECK_INTERVAL);
        }
        if self.is_due(&state, archiver.settings.base_interval) {
            let list =
                || with_retries(&*archiver.outside, SHORT_BACKOFF, || audit::refresh(archiver));
            self.base_bytes =
                store(archiver, list).inspect_err(|_| self.note_failure(archiver))?.bytes;
        }
        self.fails_since = None;
        archiver.lock().do_bases_fail = false;
        Ok(CHECK_INTERVAL)
    }

    /// Once the base is overdue, a marker tells that to `verify`, and to this archiver after a restart.
    fn note_failure(&mut self, archiver: &Archiver) {
        let now = archiver.outside.now();
        let since = *self.fails_since.get_or_insert(now);
        if now.since(since) < archiver.settings.base_interval.min(MAX_FAILING_TIME) {
            return;
        }
        archiver.lock().do_bases_fail = true;
        let (target, state) = archiver.timeline();
        let unmarked = state.audit.filter(|audit| !audit.is_marked_overdue);
        if let Some(base) = unmarked.and_then(|audit| audit.base) {
            // The nodes hear of it in any case.
            let _ = archiver.mark_base(&target, Kind::Overdue, &base);
        }
    }

    fn is_due(&self, state: &State, interval: Duration) -> bool {
        let (Some(audit), Some(end), Some((_, now))) = (state.audit, state.end, state.complete_at)
        else {
            return false;
        };
        let Some(base) = state.good_base() else { return audit.verdict != Verdict::Mending };
        // The wall clock may have been set back.
        let age = Duration::from_millis(now.wall.0.abs_diff(base.moment.wall.0));
        let max_log_bytes = MIN_LOG_BYTES.max(LOG_BYTES_PER_BASE_BYTE * self.base_bytes);
        let is_log_long = state.bytes_since_base > max_log_bytes || audit.files > MAX_FILES;
        let has_changed = end.last.index > base.last.index;
        has_changed && (age >= interval || is_log_long || audit.is_marked_overdue)
    }
}

/// `list` refreshes the audit after the upload, with as many attempts as the caller can wait for.
pub(super) fn store(
    archiver: &Archiver,
    list: impl FnOnce() -> Result<(), Error>,
) -> Result<SnapshotId, Error> {
    let (target, _) = archiver.timeline();
    let KeptSnapshot { id, log_time } = archiver.outside.take_snapshot()?;
    let index = id.last.index;
    let mut source = Source::new(archiver.leader()?)?;
    let fingerprint = source.find(id.last, |_, time| time == log_time)?.fingerprint()?;
    let moment = source.front.moment.at(log_time);
    let name = archiver.name(Kind::Base, index, id.last, moment, Tag::standalone(fingerprint));
    let taken_at = archiver.outside.now();
    archiver.store(&target, &name, |write| {
        archiver.outside.copy_snapshot(id, write)?;
        // A restarted archiver continues after the newest file, so the entries up to a base must come first.
        // That round also shows whether the snapshot belongs to this timeline.
        wait_until(archiver, |state| state.complete_at.is_some_and(|(at, _)| at >= taken_at))?;
        check_is_current(archiver, &name)?;
        if archiver.state().timeline == target.timeline() { Ok(()) } else { Err(ROLLED_BACK) }
    })?;
    archiver.update(&target, |state| state.bytes_since_base = 0);
    archiver.outside.tell(Event::Base { index, bytes: id.bytes });
    list()?;
    confirm(archiver, id)?;
    Ok(id)
}

/// A base counts only once the target lists it, with all entries after it.
fn confirm(archiver: &Archiver, base: SnapshotId) -> Result<(), Error> {
    match archiver.state().good_base() {
        Some(listed) if listed.last.index >= base.last.index => Ok(()),
        _ => Err(Error::NotYet("the target lacks the new base, or entries after it")),
    }
}

/// Waits for the task that stores the entries.
pub(super) fn wait_until(
    archiver: &Archiver,
    is_done: impl Fn(&State) -> bool,
) -> Result<(), Error> {
    let deadline = archiver.outside.now() + MAX_LAG + archiver.settings.interval;
    while !is_done(&archiver.state()) {
        // An unfinished base may take the very space that they need.
        if archiver.outside.now() > deadline {
            return Err(Error::NotYet("the entries before a new base aren't archived"));
        }
        archiver.outside.sleep(CHECK_INTERVAL.min(archiver.settings.interval))?;
    }
    Ok(())
}

/// Fails if the nodes have lost the entry of a base. It outlasts an election, which mustn't cost the upload.
fn check_is_current(archiver: &Archiver, base: &Name) -> Result<(), Error> {
    let deadline = archiver.outside.now() + MAX_LAG;
    let look_up = || Source::new(archiver.leader()?)?.find_end_of(base);
    loop {
        match look_up() {
            Err(error) if !error.is_fatal() && archiver.outside.now() < deadline => {
                archiver.outside.sleep(CHECK_INTERVAL)?
            }
            lookup => return lookup?.fingerprint().map(drop),
        }
    }
}
