//! `backup ls`: the moments that can be restored, by the names of the files.

use serde::Serialize;

use super::nothing_archived;
use crate::archive::{Catalog, Target, WallTime};
use crate::cli::TargetArgs;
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
}

pub(super) fn run(args: &TargetArgs, out: &mut Output) -> Result<Exit, CliError> {
    let target = Target::new(&args.target)?;
    let catalog = Catalog::read(&target)?;
    let periods = periods(&catalog);
    if periods.is_empty() {
        return Err(nothing_archived(&target));
    }
    match out.is_json() {
        true => out.json(&ListObject { v: VERSION, periods })?,
        false => out.table(&table(&periods))?,
    }
    if !catalog.holes().is_empty() {
        log::warn!("files are missing: `raft-ctl backup verify` names them");
    }
    Ok(Exit::Done)
}

pub(super) fn periods(catalog: &Catalog) -> Vec<PeriodObject> {
    let objects = catalog.periods().into_iter().map(|period| {
        let entries = period.first..=period.end.last.index;
        PeriodObject {
            from: period.from,
            until: period.until,
            first_index: entries.start().0,
            last_index: entries.end().0,
            bases: catalog.bases.iter().filter(|base| entries.contains(&base.last.index)).count(),
        }
    });
    objects.collect()
}

/// Times and indexes are written as `--until` takes them.
pub(super) fn table(periods: &[PeriodObject]) -> Table {
    let mut table = Table::new(&["FROM", "UNTIL", "FIRST", "LAST", "BASES"]);
    for period in periods {
        let cells = vec![
            period.from.to_string(),
            period.until.to_string(),
            period.first_index.to_string(),
            period.last_index.to_string(),
            period.bases.to_string(),
        ];
        table.row(cells, None);
    }
    table
}
