//! `backup ls`: list the recovery windows, the time ranges that can be restored. Only file names
//! are read.

use raft_archive::{ArchiveError, Catalog, FIRST_TIMELINE, Timeline, WallTime};
use raft_ctl_args::TargetArgs;
use serde::Serialize;

use super::list_timelines;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{JSON_VERSION, Output, Table};

#[derive(Serialize)]
struct ListJson {
    v: u32,
    periods: Vec<RecoveryWindowJson>,
}

#[derive(Serialize)]
pub(super) struct RecoveryWindowJson {
    from: WallTime,
    until: WallTime,
    first_index: u64,
    last_index: u64,
    /// The number of full backups.
    bases: usize,
    /// The archive starts a new timeline whenever the cluster is rolled back.
    timeline: u32,
}

pub(super) fn run(args: &TargetArgs, out: &mut Output) -> Result<Exit, CliError> {
    let timelines = list_timelines(args)?;
    let timeline_windows =
        |timeline: &Timeline| recovery_windows(&timeline.catalog, timeline.number());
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
    for Timeline { catalog, .. } in &timelines {
        warn_about_gaps(catalog);
        // A gap is a range that the archiver skipped, whereas a hole is left by a missing file.
        if !catalog.holes().is_empty() {
            log::warn!("files are missing: `raft-ctl backup verify` names them");
        }
    }
    Ok(Exit::Success)
}

pub(super) fn warn_about_gaps(catalog: &Catalog) {
    let windows = catalog.recovery_windows();
    for (i, window) in windows.iter().enumerate() {
        let last_index = window.last_file.last.index;
        if catalog.gaps.iter().any(|gap| (gap.after..gap.last.index).contains(&last_index)) {
            let next_window = windows.get(i + 1);
            let end = next_window.map_or_else(
                || "the next full backup".to_owned(),
                |next_window| next_window.start_time.to_string(),
            );
            log::warn!("the archive has a gap from {} to {end}", window.end_time);
        }
    }
}

pub(super) fn recovery_windows(catalog: &Catalog, timeline_number: u32) -> Vec<RecoveryWindowJson> {
    let windows = catalog.recovery_windows().into_iter().map(|window| {
        let index_range = window.first_index..=window.last_file.last.index;
        RecoveryWindowJson {
            from: window.start_time,
            until: window.end_time,
            first_index: index_range.start().0,
            last_index: index_range.end().0,
            bases: catalog
                .full_backups
                .iter()
                .filter(|backup| index_range.contains(&backup.last.index))
                .count(),
            timeline: timeline_number,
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
            window.from.to_string(),
            window.until.to_string(),
            window.first_index.to_string(),
            window.last_index.to_string(),
            window.bases.to_string(),
        ];
        cells.extend(needs_timeline_column.then(|| window.timeline.to_string()));
        table.add_row(cells, None);
    }
    table
}
