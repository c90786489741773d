//! `log tail`: print the last entries, and new ones as they are written.

use std::collections::VecDeque;
use std::time::Duration;

use raft_ctl_args::{GlobalArgs, TailArgs};
use raft_model::Index;
use raft_storage::LogItem;

use super::listing::{COMPACTED_MESSAGE, EntryLister, build_selector, print_header};
use super::source::LogSource;
use crate::commands::entries::{ColumnLayout, EntryFilter};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::signals;

/// How often the log is checked for new entries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const REPLACED_MESSAGE: &str = "never committed, and now replaced";

const MAX_INDEX: Index = Index(u64::MAX);

pub(super) fn run(
    args: &TailArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    if args.follow {
        signals::exit_successfully_on_signal()?;
    }
    let mut source = LogSource::open(args.source.dir.as_deref(), global)?;
    if args.follow && source.directory.is_none() {
        return Err(CliError::usage(
            "--follow needs a data directory, since the log continues in other files",
        ));
    }
    let mut filter = EntryFilter::new(&args.listing.filter, None, None);
    filter.indexes = tail_start_index(&source, &filter, args)?..=MAX_INDEX;
    let layout =
        ColumnLayout::new(out, args.listing.full, source.last_index()).with_offsets(args.offsets);
    let mut lister = EntryLister::new(&source, &filter, &args.listing, layout)?;
    print_header(&source, layout, out)?;
    lister.print_up_to(&source, MAX_INDEX, out)?;
    lister.print_warnings();
    source.check_integrity()?;
    while let Some(directory) = source.directory.as_ref().filter(|_| args.follow) {
        out.sleep(POLL_INTERVAL)?;
        let last_seen_index = source.last_index();
        let first_new_index = source.view.advance(directory)?;
        if first_new_index <= last_seen_index.max(source.view.base().index) {
            // Printed entries were overwritten, or unread ones were compacted. A replay can neither
            // rewind nor skip entries, so start over.
            source = LogSource::from_path(source.path)?;
            let last_kept = first_new_index.previous();
            let commit = source.commit_index().map_or(Index::ZERO, Index);
            lister.printer.print_late_commits(commit.min(last_kept), out)?;
            for (last, reason) in
                [(last_seen_index, REPLACED_MESSAGE), (source.view.base().index, COMPACTED_MESSAGE)]
            {
                if first_new_index <= last {
                    lister.printer.print_gap((first_new_index, last), reason, out)?;
                }
            }
            drop(lister);
            filter.indexes = first_new_index..=MAX_INDEX;
            lister = EntryLister::new(&source, &filter, &args.listing, layout)?;
        } else {
            source.update_commit(source.last_index() > last_seen_index);
        }
        lister.print_up_to(&source, MAX_INDEX, out)?;
        source.check_integrity()?;
    }
    source.warn_if_live(out)?;
    Ok(Exit::Success)
}

/// Returns the index of the first of the last `args.lines` entries that match the filter.
fn tail_start_index(
    source: &LogSource,
    filter: &EntryFilter,
    args: &TailArgs,
) -> Result<Index, CliError> {
    if filter.filters_only_by_index() || args.lines == 0 {
        return Ok(Index(source.last_index().0.saturating_sub(args.lines)).next());
    }
    let mut selector = build_selector(source, filter, &args.listing)?;
    let mut recent_matches = VecDeque::new();
    source.read(Index::ZERO..=MAX_INDEX, |item| {
        if let LogItem::Entry(located) = item
            && let date = source.entry_date(located.entry.header())
            && selector.select(located.entry, date, source.is_committed(located.entry))?.is_some()
        {
            if recent_matches.len() as u64 == args.lines {
                recent_matches.pop_front();
            }
            recent_matches.push_back(located.entry.id().index);
        }
        Ok(())
    })?;
    Ok(recent_matches.front().copied().unwrap_or(source.last_index().next()))
}
