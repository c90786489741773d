//! `backup ls`: list the recovery windows, the time ranges that can be restored. Besides the file
//! names, it reads only the few files with the log's dates, unless they are encrypted.

use raft_archive::{ArchiveError, Catalog, FIRST_TIMELINE, Timeline, WallTime};
use raft_ctl_args::TargetArgs;
use serde::{Serialize, Serializer};

use super::{Archive, list_timelines};
use crate::archive::Identities;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{JSON_VERSION, Output, Table, or_dash};

/// Limits the warnings about a clock that keeps jumping.
const MAX_PRINTED_STEPS: usize = 10;

#[derive(Serialize)]
struct ListJson {
    v: u32,
    #[serde(flatten, serialize_with = "serialize_windows")]
    periods: Vec<RecoveryWindowJson>,
}

#[derive(Serialize)]
pub(super) struct RecoveryWindowJson {
    /// Both times are `None` if a step of the clock has left only indexes to restore by.
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<WallTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    until: Option<WallTime>,
    first_index: u64,
    last_index: u64,
    /// The number of full backups.
    bases: usize,
    /// The archive starts a new timeline whenever the cluster is rolled back.
    timeline: u32,
}

/// Lists the windows without times under a separate key, so that each of `periods` has both.
pub(super) fn serialize_windows<S: Serializer>(
    windows: &[RecoveryWindowJson],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let (timed, index_only): (Vec<_>, Vec<_>) =
        windows.iter().partition(|window| window.from.is_some());
    serializer.collect_map([("periods", timed), ("index_periods", index_only)])
}

pub(super) fn run(args: &TargetArgs, out: &mut Output) -> Result<Exit, CliError> {
    let mut archive =
        Archive { timelines: list_timelines(args)?, identities: Identities::default() };
    archive.read_dates_or_warn();
    let timelines = archive.timelines;
    let timeline_windows = |timeline: &Timeline| recovery_windows(&timeline.catalog, timeline);
    let windows: Vec<RecoveryWindowJson> = timelines.iter().flat_map(timeline_windows).collect();
    if windows.is_empty() {
        return Err(ArchiveError::Empty(args.target.clone()).into());
    }
    if out.is_json() {
        out.print_json(&ListJson { v: JSON_VERSION, periods: windows })?
    } else {
        out.print_table(&windows_table(&windows))?
    }
    out.flush()?;
    for timeline in &timelines {
        warn_about_gaps(timeline);
        warn_about_clock_steps(timeline);
        // A gap is a range that the archiver skipped, whereas a hole is left by a missing file.
        if !timeline.catalog.holes().is_empty() {
            log::warn!("files are missing: `raft-ctl backup verify` names them");
        }
    }
    Ok(Exit::Success)
}

pub(super) fn warn_about_clock_steps(timeline: &Timeline) {
    let steps = timeline.chronology.steps();
    for step in &steps[steps.len().saturating_sub(MAX_PRINTED_STEPS)..] {
        log::warn!("{step}, so the times on one side of that entry may be wrong");
    }
}

pub(super) fn warn_about_gaps(Timeline { catalog, chronology, .. }: &Timeline) {
    let windows = catalog.recovery_windows();
    for (i, window) in windows.iter().enumerate() {
        let last_index = window.last_file.last.index;
        if catalog.gaps.iter().any(|gap| (gap.after..gap.last.index).contains(&last_index)) {
            let next_window = windows.get(i + 1);
            let end = next_window.map_or_else(
                || "the next full backup".to_owned(),
                |next_window| chronology.time_of(&next_window.backup).to_string(),
            );
            log::warn!(
                "the archive has a gap from {} to {end}",
                chronology.time_of(&window.last_file)
            );
        }
    }
}

/// Describes what can be restored from `catalog`, which has some or all of the timeline's files.
pub(super) fn recovery_windows(catalog: &Catalog, timeline: &Timeline) -> Vec<RecoveryWindowJson> {
    let windows = timeline.chronology.periods(catalog).into_iter().map(|period| {
        let index_range = period.first_index..=period.last_index;
        let (from, until) = period.times.unzip();
        RecoveryWindowJson {
            from,
            until,
            first_index: index_range.start().0,
            last_index: index_range.end().0,
            bases: catalog
                .full_backups
                .iter()
                .filter(|backup| index_range.contains(&backup.last.index))
                .count(),
            timeline: timeline.number(),
        }
    });
    windows.collect()
}

/// Builds the table, with times and indexes in the format that `--until` accepts.
pub(super) fn windows_table(windows: &[RecoveryWindowJson]) -> Table {
    let needs_timeline_column = windows.iter().any(|window| window.timeline != FIRST_TIMELINE);
    let mut columns = vec!["FROM", "UNTIL", "FIRST", "LAST", "BASES"];
    columns.extend(needs_timeline_column.then_some("TIMELINE"));
    let mut table = Table::new(&columns);
    for window in windows {
        let mut cells = vec![
            or_dash(window.from, |time| time.to_string()),
            or_dash(window.until, |time| time.to_string()),
            window.first_index.to_string(),
            window.last_index.to_string(),
            window.bases.to_string(),
        ];
        cells.extend(needs_timeline_column.then(|| window.timeline.to_string()));
        table.add_row(cells, None);
    }
    table
}
