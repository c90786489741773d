//! `backup ls`: the moments that can be restored, by the names of the files.

use raft_archive::{Catalog, Error, FIRST_TIMELINE, Timeline, WallTime};
use raft_ctl_args::TargetArgs;
use serde::Serialize;

use super::list;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{Output, Table, VERSION};

#[derive(Serialize)]
struct ListObject {
    v: u32,
    periods: Vec<PeriodObject>,
}

#[derive(Serialize)]
pub(super) struct PeriodObject {
    from: WallTime,
    until: WallTime,
    first_index: u64,
    last_index: u64,
    bases: usize,
    timeline: u32,
}

pub(super) fn run(args: &TargetArgs, out: &mut Output) -> Result<Exit, CliError> {
    let timelines = list(args)?;
    let of_timeline = |timeline: &Timeline| periods(&timeline.catalog, timeline.number());
    let periods: Vec<PeriodObject> = timelines.iter().flat_map(of_timeline).collect();
    if periods.is_empty() {
        return Err(Error::Empty(args.target.clone()).into());
    }
    match out.is_json() {
        true => out.json(&ListObject { v: VERSION, periods })?,
        false => out.table(&table(&periods))?,
    }
    out.flush()?;
    for Timeline { catalog, .. } in &timelines {
        warn_of_gaps(catalog);
        if !catalog.holes().is_empty() {
            log::warn!("files are missing: `raft-ctl backup verify` names them");
        }
    }
    Ok(Exit::Done)
}

pub(super) fn warn_of_gaps(catalog: &Catalog) {
    let periods = catalog.periods();
    for (number, period) in periods.iter().enumerate() {
        let last = period.end.last.index;
        if catalog.gaps.iter().any(|gap| (gap.after..gap.last.index).contains(&last)) {
            let next = periods.get(number + 1);
            let end = next.map_or_else(|| "the next base".to_owned(), |next| next.from.to_string());
            log::warn!("the archive has a gap from {} to {end}", period.until);
        }
    }
}

pub(super) fn periods(catalog: &Catalog, timeline: u32) -> Vec<PeriodObject> {
    let objects = catalog.periods().into_iter().map(|period| {
        let entries = period.first..=period.end.last.index;
        PeriodObject {
            from: period.from,
            until: period.until,
            first_index: entries.start().0,
            last_index: entries.end().0,
            bases: catalog.bases.iter().filter(|base| entries.contains(&base.last.index)).count(),
            timeline,
        }
    });
    objects.collect()
}

/// Times and indexes are written as `--until` takes them.
pub(super) fn table(periods: &[PeriodObject]) -> Table {
    let has_timelines = periods.iter().any(|period| period.timeline != FIRST_TIMELINE);
    let mut columns = vec!["FROM", "UNTIL", "FIRST", "LAST", "BASES"];
    columns.extend(has_timelines.then_some("TIMELINE"));
    let mut table = Table::new(&columns);
    for period in periods {
        let mut cells = vec![
            period.from.to_string(),
            period.until.to_string(),
            period.first_index.to_string(),
            period.last_index.to_string(),
            period.bases.to_string(),
        ];
        cells.extend(has_timelines.then(|| period.timeline.to_string()));
        table.row(cells, None);
    }
    table
}
