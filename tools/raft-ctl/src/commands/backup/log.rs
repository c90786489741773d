//! `backup log`: print archived entries, so that an operator can find the one that did harm.

use raft_node::model::{EntryRef, Index};
use raft_node::storage::Dates;

use super::{check_is_unique, nothing_archived, open, read_logs};
use crate::archive::{Catalog, Name, Reader, WallTime};
use crate::cli::ArchivedLogArgs;
use crate::codes::Code;
use crate::commands::entries::{Date, Filter, Layout, Printer, Replay, Selector};
use crate::commands::snapshot::state;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

/// How much later than the log's date the archiver's time may be.
const TOLERANCE_MS: u64 = 750;

pub(super) fn run(args: &ArchivedLogArgs, out: &mut Output) -> Result<Exit, CliError> {
    let (reader, catalog) = open(&args.archive)?;
    check_is_unique(args.end.until, &catalog)?;
    let filter = Filter::new(&args.listing.filter, args.from, args.end.until);
    let replay =
        args.listing.replay.then(|| begin_replay(&reader, &catalog, &filter)).transpose()?;
    let replayed_to = replay.as_ref().map(|replay| replay.applied().index);
    let mut names: Vec<Name> = catalog.logs;
    names.retain(|name| {
        let is_replayed = replayed_to.is_some_and(|index| name.last.index > index);
        is_replayed || !filter.is_early(name.last.index, name.moment.wall)
    });
    let mut selector = Selector::new(filter.clone(), replay)?;
    let mut printer = Printer::new(Layout::of(out, args.listing.full), filter.clone());
    let mut dates = Dates::default();
    let mut exit = Exit::Done;
    let mut seen: Option<Index> = None;
    'files: for read in read_logs(&reader, &names) {
        let file = match read? {
            Ok(file) => file,
            Err(finding) => {
                log::warn!("{finding}");
                exit = Exit::Corrupt;
                continue;
            }
        };
        let entries = || file.entries.iter().flat_map(|batch| batch.iter());
        // An offset follows the first entry that it dates.
        entries().for_each(|entry| dates.learn(&entry));
        for entry in entries() {
            let index = entry.id().index;
            let time = date_of(entry, &file.name, &dates);
            // Files may overlap.
            if Some(index) <= seen {
                continue;
            }
            if filter.is_late(index, time) {
                break 'files;
            }
            if let Some(expected) = seen.map(Index::next).filter(|expected| *expected < index) {
                log::warn!("the archive lacks entries {expected} to {}", index.previous());
            }
            if let Some(selected) = selector.select(entry, Date::Known(time))? {
                printer.print(&selected, None, out)?;
            }
            seen = Some(index);
        }
    }
    printer.finish(out)?;
    selector.warn();
    Ok(exit)
}

/// The archiver's time, by which `restore` goes, unless the log shows that an outage has made it too late.
fn date_of(entry: EntryRef<'_>, file: &Name, dates: &Dates) -> WallTime {
    let estimate = file.moment.at(entry.time()).wall;
    let date = dates.date_nanos(entry.header()).map(WallTime::of_nanos);
    date.filter(|date| date.0 + TOLERANCE_MS < estimate.0).unwrap_or(estimate)
}

/// Loads the newest base before the wanted entries, or else the oldest.
fn begin_replay(reader: &Reader, catalog: &Catalog, filter: &Filter) -> Result<Replay, CliError> {
    let is_early = |base: &&Name| filter.is_early(base.last.index, base.moment.wall);
    let name = catalog.bases.iter().rfind(is_early).or(catalog.bases.first());
    let name = name.ok_or_else(|| nothing_archived(&reader.target))?;
    let base = reader.base(name, &mut |_| {})?.map_err(|finding| {
        CliError::new(Code::Corrupt, finding.to_string())
            .hint("another --from begins the replay with another base")
    })?;
    state::load(&base.path()).map(Replay::new)
}
