//! Chooses the time in a new file's name, and notices steps of the leader's clock.
//!
//! A name has the log's *date* (see `log_dates.rs`). A file without such a record inherits the
//! offset from the previous name. The archiver's own clock only tells a step from an outage.

use std::time::Duration;

use raft_model::{Batch, ClockOffset, EntryKind, LogId, LogTime, Term, log_target};

use super::Archiver;
use super::source::LogSource;
use crate::catalog::MAX_CLOCK_SKEW;
use crate::clock_step::{ClockReading, ClockStep, MAX_DATE_JITTER};
use crate::file_name::FileTag;
use crate::log_dates::clock_offset;
use crate::{ArchiveError, ArchiveTarget, DualTimestamp, FileKind, FileName};

/// Drops the entries from the next change of the clock offset on, so that a file's name dates all of
/// its entries.
pub(super) fn truncate_at_new_offset(entries: Batch) -> Batch {
    let first = entries.first();
    let next_start = entries.iter().find_map(|entry| {
        let new_term_start = (entry.id().term != first.term).then_some(entry.id().index);
        let offset_start = clock_offset(entry).map(|offset| offset.first_index);
        new_term_start.or(offset_start).filter(|start| *start > first.index)
    });
    next_start.and_then(|start| entries.slice(first.index, start.previous())).unwrap_or(entries)
}

/// Returns the timestamp for the log time `time` in `term`. `offset` is the one that the new file
/// records, and `previous` is the file before it.
pub(super) fn timestamp_at(
    archiver: &Archiver,
    source: &LogSource,
    (term, time): (Term, LogTime),
    offset: Option<ClockOffset>,
    previous: Option<FileName>,
) -> DualTimestamp {
    let own_time = source.head.timestamp.at_log_time(time);
    match (offset, previous) {
        (Some(offset), _) => own_time.dated_by(offset),
        (None, Some(previous)) if previous.last.term == term => {
            previous.timestamp.at_log_time(time)
        }
        (None, _) => expected_date(archiver, source).at_log_time(time),
    }
}

/// Returns the date of the log head, as far as the archive's last file shows it.
pub(super) fn current_date(archiver: &Archiver, source: &LogSource) -> DualTimestamp {
    let moment = (source.head.last.term, source.head.timestamp.log_time());
    timestamp_at(archiver, source, moment, None, archiver.state().last_file)
}

/// Returns the latest date that the log head can have, unless a clock was stepped.
fn expected_date(archiver: &Archiver, source: &LogSource) -> DualTimestamp {
    let own_time = source.head.timestamp;
    let state = archiver.state();
    let Some((seen_at, date)) = state.last_date.or(state.inherited_date) else { return own_time };
    DualTimestamp { wall: date.saturating_add(source.head_read.end.since(seen_at)), ..own_time }
}

/// Remembers the date of the log head, and warns if the archiver's clock differs from it. A date that
/// is only inherited may be wrong, so it is kept separately. It replaces no earlier one, since log
/// time may have paused in the meantime.
pub(super) fn record_head_date(
    archiver: &Archiver,
    source: &LogSource,
    date: DualTimestamp,
    is_inherited: bool,
) {
    let mut state = archiver.lock_state();
    if is_inherited {
        state.inherited_date.get_or_insert((source.head_read.start, date.wall));
        return;
    }
    state.last_date = Some((source.head_read.start, date.wall));
    let own_time = source.head.timestamp.wall;
    let skew = own_time.abs_diff(date.wall);
    let did_differ = std::mem::replace(&mut state.do_clocks_differ, skew > MAX_CLOCK_SKEW);
    if state.do_clocks_differ && !did_differ {
        log::warn!(target: log_target::ARCHIVE,
            "this host's clock is {} {} the dates in the log. Restores go by those dates, which \
             come from the leader's clock: correct the clock that is wrong",
            humantime::format_duration(Duration::from_secs(skew.as_secs())),
            if own_time > date.wall { "ahead of" } else { "behind" }
        );
    }
}

/// Warns and stores a marker if the leader's clock was stepped between `previous` and `entries`.
/// Without the marker, a new leader whose clock is ahead would look like an outage.
pub(super) fn mark_clock_step(
    archiver: &Archiver,
    target: &ArchiveTarget,
    source: &LogSource,
    previous: &FileName,
    entries: &Batch,
) -> Result<(), ArchiveError> {
    let new_offsets = entries.iter().filter(|entry| entry.kind() == EntryKind::CLOCK);
    let Some((offset, first)) =
        new_offsets.filter_map(clock_offset).last().zip(entries.iter().next())
    else {
        return Ok(());
    };
    let last = LogId::new(previous.last.term, offset.first_index.previous());
    let old_time = previous.timestamp.at_log_time(first.time());
    let before = ClockReading { last, timestamp: previous.timestamp, is_dated: true };
    let after = ClockReading { last: first.id(), timestamp: old_time.dated_by(offset), ..before };
    let expected = expected_date(archiver, source);
    let (date, own_time) = (expected.dated_by(offset).wall, source.head.timestamp.wall);
    let is_ahead = if archiver.state().last_date.is_some() {
        date.since(expected.wall) > MAX_DATE_JITTER
    } else {
        // Either the previous name or this host's clock may be wrong, so both must disagree.
        let is_name_wrong = date.abs_diff(own_time) <= MAX_CLOCK_SKEW
            && old_time.wall.since(after.timestamp.wall) > MAX_CLOCK_SKEW;
        if is_name_wrong && last.term != first.id().term {
            return Ok(());
        }
        date.since(expected.wall.max(own_time)) > MAX_CLOCK_SKEW
    };
    let Some(step) = ClockStep::between(before, after, is_ahead) else { return Ok(()) };
    log::warn!(target: log_target::ARCHIVE,
        "{step}. Times that it skipped or repeats can't be restored; indexes can"
    );
    let marker = archiver.file_name(FileKind::Gap, last.index, last, old_time, FileTag::NONE);
    archiver.store_file(target, &marker, |_| Ok(()))
}
