//! Decides what a wall-clock time means in one timeline, for listing and restoring alike.
//!
//! The log's dates decide. The time in a file's name counts only where the dates are unknown, since
//! an older archiver took it from its own clock.
//!
//! [Steps of the clock](ClockStep) divide a recovery window into *spans*. A time can be restored if
//! it is in one span, and no other span may have it.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use raft_model::{Index, LogId};

use super::catalog::{Catalog, RecoveryWindow};
use super::clock_step::{ClockReading, ClockStep, MAX_DATE_JITTER};
use super::error::ArchiveError;
use super::file_name::FileName;
use super::log_dates::{DatedRange, LogDates, RangeStart};
use super::timestamp::{CLOCK_TOLERANCE, DualTimestamp, RestorePoint, WallTime};

const MILLISECOND: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub struct Chronology {
    pub(super) dates: LogDates,
    steps: Vec<ClockStep>,
    /// The times that several spans may have, sorted and disjoint.
    ambiguous_times: Vec<RangeInclusive<WallTime>>,
}

/// Entries and times that can all be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestorablePeriod {
    pub first_index: Index,
    pub last_index: Index,
    /// The first and the last time. `None` if the entries can be restored only by index.
    pub times: Option<(WallTime, WallTime)>,
}

/// A part of a recovery window without a step of the clock.
struct Span {
    start: ClockReading,
    end: ClockReading,
    /// Also includes the times up to the adjacent steps, whose exact positions may be unknown.
    possible_times: RangeInclusive<WallTime>,
}

/// A restore point, and the part of the archive that has it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocatedPoint {
    pub(super) point: RestorePoint,
    pub(super) window: RecoveryWindow,
    /// For a time, the first and last reading of its span. Other spans' times aren't comparable.
    span: Option<(ClockReading, ClockReading)>,
}

impl Chronology {
    /// `originals` are names from inside merged files, which locate steps more precisely.
    pub(super) fn new(catalog: &Catalog, dates: LogDates, originals: &[FileName]) -> Chronology {
        let mut chronology = Chronology { dates, steps: Vec::new(), ambiguous_times: Vec::new() };
        chronology.steps = chronology.find_steps(catalog, originals);
        if !chronology.steps.is_empty() {
            let windows = catalog.recovery_windows();
            let spans = windows.iter().flat_map(|window| chronology.spans(window));
            chronology.ambiguous_times = overlaps(spans.map(|span| span.possible_times).collect());
        }
        chronology
    }

    pub fn steps(&self) -> &[ClockStep] {
        &self.steps
    }

    /// Returns a time at which the file's last entry was the cluster's latest.
    pub fn time_of(&self, name: &FileName) -> WallTime {
        self.reading_of(name).timestamp.wall
    }

    /// Returns what can be restored from the files of `catalog`, in the order of the log.
    pub fn periods(&self, catalog: &Catalog) -> Vec<RestorablePeriod> {
        catalog.recovery_windows().iter().flat_map(|window| self.window_periods(window)).collect()
    }

    /// Finds `point` in `catalog`. Fails for a time that the clock has shown twice, since a guess
    /// could restore the wrong state.
    pub(super) fn locate(
        &self,
        catalog: &Catalog,
        point: RestorePoint,
    ) -> Result<Option<LocatedPoint>, ArchiveError> {
        let mut windows = catalog.recovery_windows().into_iter();
        let time = match point {
            RestorePoint::Time(time) => time,
            RestorePoint::Entry(index) => {
                let window = windows.find(|window| window.indexes().contains(&index));
                return Ok(window.map(|window| LocatedPoint::entry(index, window)));
            }
        };
        if self.ambiguous_times.iter().any(|times| times.contains(&time)) {
            self.check_not_repeated(time)?;
        }
        Ok(windows.find_map(|window| {
            let span = self.spans(&window).into_iter().find(|span| span.times().contains(&time))?;
            Some(LocatedPoint { point, window, span: Some((span.start, span.end)) })
        }))
    }

    /// Fails if the clock was set back across `time`.
    pub(super) fn check_not_repeated(&self, time: WallTime) -> Result<(), ArchiveError> {
        let step = self.steps.iter().find(|step| step.repeated_times().contains(&time));
        step.map_or(Ok(()), |&step| Err(ArchiveError::AmbiguousTime { time, step }))
    }

    /// Whether the file contains or adjoins a step that only file names show.
    pub(super) fn touches_undated_step(&self, name: &FileName) -> bool {
        let first = self.steps.partition_point(|step| step.after.last.index < name.after);
        let is_reached = |step: &&ClockStep| step.before.last.index <= name.last.index;
        self.steps[first..].iter().take_while(is_reached).any(|step| !step.is_dated())
    }

    pub(super) fn reading_of(&self, name: &FileName) -> ClockReading {
        let named = name.timestamp;
        let dated = self.dates.offset_at(name.last).map(|offset| named.dated_by(offset));
        // A name that is about right stays valid, because readers without the private key list it.
        let corrected = dated.filter(|dated| dated.wall.abs_diff(named.wall) > CLOCK_TOLERANCE);
        let timestamp = corrected.unwrap_or(named);
        ClockReading { last: name.last, timestamp, is_dated: dated.is_some() }
    }

    fn find_steps(&self, catalog: &Catalog, originals: &[FileName]) -> Vec<ClockStep> {
        let Catalog { full_backups, logs, step_markers, .. } = catalog;
        let names = full_backups.iter().chain(logs).chain(step_markers).chain(originals);
        let mut readings: Vec<ClockReading> = names.map(|name| self.reading_of(name)).collect();
        let mut confirmed_steps: BTreeSet<Index> =
            step_markers.iter().map(|marker| marker.last.index).collect();
        for range in self.dates.ranges() {
            let Some(start) = &range.start else { continue };
            // Read the old and the new clock at the same log time.
            let read_clock = |last: LogId| {
                let wall = WallTime::from_log(self.dates.offset_at(last)?, start.time);
                let timestamp = DualTimestamp::new(wall, start.time);
                Some(ClockReading { last, timestamp, is_dated: true })
            };
            readings.extend(start.previous_id.into_iter().chain([start.id]).filter_map(read_clock));
            if self.overtakes_names(range, start) {
                confirmed_steps.insert(start.id.index.previous());
            }
        }
        // Between a gap and the next full backup, the archiver may not have known the date yet.
        let windows = catalog.recovery_windows();
        readings.retain(|ClockReading { last, .. }| {
            let position = windows.partition_point(|window| *window.indexes().end() < last.index);
            windows.get(position).is_some_and(|window| window.indexes().contains(&last.index))
        });
        readings.sort_by_key(|reading| (reading.position(), reading.timestamp.wall));
        ClockStep::find_all(&readings, &confirmed_steps)
    }

    /// Whether the dates get ahead of the file names at the start of `range`. An older archiver
    /// stores no step markers, but its names show what its own clock did.
    fn overtakes_names(&self, range: &DatedRange, start: &RangeStart) -> bool {
        let named = start.file.timestamp;
        let lead_after = named.dated_by(range.offset).wall.since(named.wall);
        let lead_before =
            start.previous_file.map(|name| self.time_of(&name).since(name.timestamp.wall));
        lead_after.saturating_sub(lead_before.unwrap_or_default()) > MAX_DATE_JITTER
    }

    fn spans(&self, window: &RecoveryWindow) -> Vec<Span> {
        let mut start = self.reading_of(&window.backup);
        let mut earliest = start.timestamp.wall;
        let end = self.reading_of(&window.last_file);
        let first = self.steps.partition_point(|step| step.before.position() < start.position());
        let is_inside = |step: &&ClockStep| step.after.position() <= end.position();
        let mut spans = Vec::new();
        for step in self.steps[first..].iter().take_while(is_inside) {
            let possible_times = earliest..=step.latest_before().max(start.timestamp.wall);
            spans.push(Span { start, end: step.before, possible_times });
            (start, earliest) = (step.after, step.earliest_after());
        }
        let possible_times = earliest..=end.timestamp.wall.max(start.timestamp.wall);
        spans.push(Span { start, end, possible_times });
        spans
    }

    /// Returns at least one period. Together they have all entries of the window, since entries with
    /// ambiguous times are added to an adjacent period.
    fn window_periods(&self, window: &RecoveryWindow) -> Vec<RestorablePeriod> {
        let (first_index, last_index) = window.indexes().into_inner();
        let whole_window = RestorablePeriod { first_index, last_index, times: None };
        let mut periods: Vec<RestorablePeriod> = Vec::new();
        for span in self.spans(window) {
            let next_index = periods.last().map_or(first_index, |period| period.last_index.next());
            let unique_times = subtract(span.times(), &self.ambiguous_times);
            periods.extend(unique_times.into_iter().map(|times| RestorablePeriod {
                first_index: next_index.min(span.start.last.index),
                last_index: span.end.last.index,
                times: Some(times),
            }));
        }
        let last_period = periods.pop().unwrap_or(whole_window);
        periods.push(RestorablePeriod { last_index, ..last_period });
        periods
    }
}

impl Span {
    fn times(&self) -> RangeInclusive<WallTime> {
        let start_time = self.start.timestamp.wall;
        start_time..=self.end.timestamp.wall.max(start_time)
    }
}

impl LocatedPoint {
    pub(super) const fn entry(index: Index, window: RecoveryWindow) -> LocatedPoint {
        LocatedPoint { point: RestorePoint::Entry(index), window, span: None }
    }

    /// Whether this point is before, at or after a time at which `index` was the latest entry.
    pub(super) fn cmp_moment(&self, index: Index, timestamp: DualTimestamp) -> Ordering {
        let position = (index, timestamp.log_ms);
        match self.span {
            Some((start, _)) if position < start.position() => Ordering::Greater,
            Some((_, end)) if position > end.position() => Ordering::Less,
            _ => self.point.cmp_entry(index, timestamp.wall),
        }
    }
}

/// Returns the times that are in several of `ranges`, sorted and disjoint.
fn overlaps(mut ranges: Vec<RangeInclusive<WallTime>>) -> Vec<RangeInclusive<WallTime>> {
    ranges.sort_by_key(|range| *range.start());
    let mut overlaps: Vec<RangeInclusive<WallTime>> = Vec::new();
    let mut covered_until = None;
    for (start, end) in ranges.into_iter().map(RangeInclusive::into_inner) {
        if let Some(covered_until) = covered_until.filter(|until| start <= *until) {
            let end = end.min(covered_until);
            let joined = overlaps.pop_if(|last| start <= *last.end());
            overlaps.push(joined.map_or(start..=end, |last| *last.start()..=end.max(*last.end())));
        }
        covered_until = covered_until.max(Some(end));
    }
    overlaps
}

/// Returns the parts of `range` that are outside the sorted and disjoint ranges of `excluded`.
fn subtract(
    range: RangeInclusive<WallTime>,
    excluded: &[RangeInclusive<WallTime>],
) -> Vec<(WallTime, WallTime)> {
    let (mut start, end) = range.into_inner();
    let first = excluded.partition_point(|times| *times.end() < start);
    let mut parts = Vec::new();
    for times in excluded[first..].iter().take_while(|times| *times.start() <= end) {
        if start < *times.start() {
            parts.push((start, times.start().saturating_sub(MILLISECOND)));
        }
        start = times.end().saturating_add(MILLISECOND);
    }
    parts.extend((start <= end).then_some((start, end)));
    parts
}
