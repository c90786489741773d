//! `backup log`: print archived entries, so that an operator can find the one that did harm.

use raft_archive::{Catalog, Dating, Error, LogReader, Name, Point, Timeline, crosses_outage};
use raft_ctl_args::{ArchivedLogArgs, warn_of_absent};
use raft_model::Index;

use super::{Archive, note_choice};
use crate::archive::{Base, Identities};
use crate::codes::Code;
use crate::commands::entries::{Date, Filter, Layout, Printer, Replay, Selector};
use crate::commands::snapshot::state;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

pub(super) fn run(args: &ArchivedLogArgs, out: &mut Output) -> Result<Exit, CliError> {
    let Archive { timelines, identities } = Archive::open(&args.archive)?;
    let timeline = choose(&timelines, args)?;
    warn_of_strange_indexes(&timeline.catalog, args);
    let filter = Filter::new(&args.listing.filter, args.from, args.end.until);
    let replay =
        args.listing.replay.then(|| begin_replay(timeline, &identities, &filter)).transpose()?;
    let names = needed_files(&timeline.catalog, &filter, replay.is_some());
    let mut reader = LogReader::new(&timeline.target, &identities, &names);
    let mut selector = Selector::new(filter.clone(), replay)?;
    let mut printer = Printer::new(Layout::of(out, args.listing.full), filter.clone());
    let mut dating = Dating::default();
    let mut exit = Exit::Done;
    let mut seen: Option<Index> = None;
    let mut has_late_dates = false;
    'files: while let Some(read) = reader.next_from(seen.unwrap_or_default())? {
        let file = match read {
            Ok(file) => file,
            Err(finding) => {
                log::warn!("{finding}");
                exit = Exit::Corrupt;
                continue;
            }
        };
        dating.begin(&file);
        // Files may overlap.
        let seen_before = seen;
        for entry in file.iter().filter(|entry| Some(entry.id().index) > seen_before) {
            let index = entry.id().index;
            let date = dating.date(entry, &file);
            has_late_dates |= date.earliest < date.latest && !filter.is_early(index, date.latest);
            if filter.is_late(index, date.latest) {
                break 'files;
            }
            if let Some(expected) = seen.map(Index::next).filter(|expected| *expected < index) {
                log::warn!("the archive lacks entries {expected} to {}", index.previous());
            }
            if let Some(selected) = selector.select(entry, Date::Known(date.latest))? {
                printer.print(&selected, None, out)?;
            }
            seen = Some(index);
        }
        dating.finish(&file);
    }
    printer.finish(out)?;
    selector.warn();
    if has_late_dates {
        log::warn!(
            "some entries have no dates and were archived after an outage, so their times may be too late"
        );
    }
    Ok(exit)
}

/// The timeline that has the wanted time, or else the newest.
fn choose<'a>(timelines: &'a [Timeline], args: &ArchivedLogArgs) -> Result<&'a Timeline, Error> {
    let time = [args.end.until, args.from]
        .into_iter()
        .flatten()
        .find(|point| matches!(point, Point::Time(_)));
    let newest = timelines.last().expect("an archive has one");
    let chosen = Timeline::choose(timelines, time).unwrap_or(newest);
    note_choice(timelines, chosen.number());
    args.end.until.into_iter().try_for_each(|point| chosen.check_is_unique(point))?;
    Ok(chosen)
}

/// Such an index may be meant as a time.
fn warn_of_strange_indexes(catalog: &Catalog, args: &ArchivedLogArgs) {
    let first = catalog.logs.first().map_or(Index::ZERO, |log| log.after);
    let last = catalog.logs.iter().map(|log| log.last.index).max().unwrap_or_default();
    warn_of_absent([args.from, args.end.until], first, last);
}

/// The files with the wanted entries. A replay needs all since the base before them, and so do the dates
/// after an outage.
fn needed_files(catalog: &Catalog, filter: &Filter, is_replayed: bool) -> Vec<Name> {
    let first = base_before(catalog, filter).map_or(Index::ZERO, |base| base.last.index);
    let mut names: Vec<Name> = catalog.logs_from(first).copied().collect();
    let has_outage = names.windows(2).any(|pair| crosses_outage(&pair[0], &pair[1]));
    if !is_replayed && !has_outage {
        names.retain(|name| !filter.is_early(name.last.index, name.moment.wall));
    }
    names
}

fn base_before<'a>(catalog: &'a Catalog, filter: &Filter) -> Option<&'a Name> {
    catalog.bases.iter().rfind(|base| filter.is_early(base.last.index, base.moment.wall))
}

/// Loads the newest base before the wanted entries, or else the oldest.
fn begin_replay(
    timeline: &Timeline,
    identities: &Identities,
    filter: &Filter,
) -> Result<Replay, CliError> {
    let Timeline { target, catalog, .. } = timeline;
    let name = base_before(catalog, filter).or(catalog.bases.first());
    let name = name.ok_or_else(|| Error::Empty(target.to_string()))?;
    let base = Base::fetch(target, name, identities, &mut |_| {})?.map_err(|finding| {
        CliError::new(Code::Corrupt, finding.to_string())
            .hint("another --from begins the replay with another base")
    })?;
    state::load(&base.path()).map(Replay::new)
}
