//! `backup log`: print archived entries, so that an operator can find a harmful write.
//!
//! The entries come from one timeline. An archive starts a new timeline whenever the cluster is
//! rolled back. Log time stops during an *outage*, so an entry's wall-clock time may be known only
//! within bounds. `identities` are the private keys that decrypt the archive.

use raft_archive::{
    ArchiveError, Catalog, EntryTimeResolver, FileName, LogFileReader, RestorePoint, Timeline,
    crosses_outage,
};
use raft_ctl_args::{BackupLogArgs, warn_if_out_of_range};
use raft_model::Index;

use super::{Archive, warn_if_multiple_timelines};
use crate::archive::{FullBackupFile, Identities};
use crate::codes::ErrorCode;
use crate::commands::entries::{
    ColumnLayout, EntryDate, EntryFilter, EntryPrinter, EntryReplayer, EntrySelector,
};
use crate::commands::snapshot::state;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

pub(super) fn run(args: &BackupLogArgs, out: &mut Output) -> Result<Exit, CliError> {
    let Archive { timelines, identities } = Archive::open(&args.archive)?;
    let timeline = select_timeline(&timelines, args)?;
    warn_if_outside_archive(&timeline.catalog, args);
    let filter = EntryFilter::new(&args.listing.filter, args.from, args.until);
    let replayer =
        args.listing.replay.then(|| start_replay(timeline, &identities, &filter)).transpose()?;
    let file_names = required_files(timeline, &filter, replayer.is_some());
    let mut reader = LogFileReader::new(&timeline.target, &identities, &file_names);
    let mut selector = EntrySelector::new(filter.clone(), replayer)?;
    let layout = ColumnLayout::new(out, args.listing.full, last_index(&timeline.catalog));
    let mut printer = EntryPrinter::new(layout, filter.clone());
    let mut time_resolver = EntryTimeResolver::new(&timeline.chronology);
    let mut exit = Exit::Success;
    let mut last_seen: Option<Index> = None;
    let mut has_uncertain_times = false;
    'files: while let Some(result) = reader.next_from(last_seen.unwrap_or_default())? {
        let file = match result {
            Ok(file) => file,
            Err(error) => {
                log::warn!("{error}");
                exit = Exit::Corrupt;
                continue;
            }
        };
        time_resolver.start_file(&file);
        // Files may overlap.
        let last_seen_before_file = last_seen;
        for entry in file.iter().filter(|entry| Some(entry.id().index) > last_seen_before_file) {
            let index = entry.id().index;
            let time_bounds = time_resolver.resolve(entry, &file);
            has_uncertain_times |= time_bounds.earliest < time_bounds.latest
                && !filter.is_before_range(index, time_bounds.latest);
            if filter.is_after_range(index, time_bounds.latest) {
                break 'files;
            }
            if let Some(expected) = last_seen.map(Index::next).filter(|expected| *expected < index)
            {
                log::warn!("the archive lacks entries {expected} to {}", index.previous());
            }
            // The archiver fetches only committed entries.
            let is_committed = true;
            if let Some(selected) =
                selector.select(entry, EntryDate::WallClock(time_bounds.latest), is_committed)?
            {
                printer.print(&selected, None, out)?;
            }
            last_seen = Some(index);
        }
        time_resolver.finish_file(&file);
    }
    printer.finish(out)?;
    selector.print_warnings();
    if has_uncertain_times {
        log::warn!(
            "some entries have no dates and were archived after an outage, so their times may be too late"
        );
    }
    Ok(exit)
}

/// Selects the timeline that contains the requested time, or else the newest one.
fn select_timeline<'a>(
    timelines: &'a [Timeline],
    args: &BackupLogArgs,
) -> Result<&'a Timeline, ArchiveError> {
    let time = [args.until, args.from]
        .into_iter()
        .flatten()
        .find(|point| matches!(point, RestorePoint::Time(_)));
    let newest = timelines.last().expect("an archive has at least one timeline");
    let selected = Timeline::select(timelines, time).unwrap_or(newest);
    warn_if_multiple_timelines(timelines, selected.number());
    args.until.into_iter().try_for_each(|point| selected.check_unambiguous(point))?;
    Ok(selected)
}

/// Warns about indexes outside the archive, which the user may have meant as timestamps.
fn warn_if_outside_archive(catalog: &Catalog, args: &BackupLogArgs) {
    let base_index = catalog.logs.first().map_or(Index::ZERO, |log| log.after);
    warn_if_out_of_range([args.from, args.until], base_index, last_index(catalog));
}

fn last_index(catalog: &Catalog) -> Index {
    catalog.logs.iter().map(|log| log.last.index).max().unwrap_or_default()
}

/// Returns the log files that contain the requested entries. A replay needs every file since the
/// preceding full backup, and so does resolving entry times after an outage.
fn required_files(timeline: &Timeline, filter: &EntryFilter, with_replay: bool) -> Vec<FileName> {
    let Timeline { catalog, chronology, .. } = timeline;
    let backup_index =
        full_backup_before(timeline, filter).map_or(Index::ZERO, |backup| backup.last.index);
    let mut names: Vec<FileName> = catalog.logs_from(backup_index).copied().collect();
    let has_outage = names.windows(2).any(|pair| crosses_outage(&pair[0], &pair[1]));
    if !with_replay && !has_outage {
        names.retain(|name| !filter.is_before_range(name.last.index, chronology.time_of(name)));
    }
    names
}

fn full_backup_before<'a>(timeline: &'a Timeline, filter: &EntryFilter) -> Option<&'a FileName> {
    let is_before = |backup: &&FileName| {
        filter.is_before_range(backup.last.index, timeline.chronology.time_of(backup))
    };
    timeline.catalog.full_backups.iter().take_while(is_before).last()
}

/// Loads the newest full backup before the requested entries, or else the oldest one.
fn start_replay(
    timeline: &Timeline,
    identities: &Identities,
    filter: &EntryFilter,
) -> Result<EntryReplayer, CliError> {
    let Timeline { target, catalog, .. } = timeline;
    let name = full_backup_before(timeline, filter).or(catalog.full_backups.first());
    let name = name.ok_or_else(|| ArchiveError::Empty(target.to_string()))?;
    let backup =
        FullBackupFile::download(target, name, identities, &mut |_| {})?.map_err(|error| {
            CliError::new(ErrorCode::Corrupt, error.to_string())
                .hint("use a different --from to start the replay from another full backup")
        })?;
    state::load_store(&backup.path()).map(EntryReplayer::new)
}
