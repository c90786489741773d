//! `log tail`: print the last entries, and new ones as they are written.

use std::collections::VecDeque;
use std::time::Duration;

use raft_ctl_args::{Global, TailArgs};
use raft_model::Index;
use raft_storage::LogItem;

use super::listing::{COMPACTED, Listing, selector};
use super::source::Source;
use crate::commands::entries::{Filter, Layout};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::signals;

/// How often the log is checked for new entries.
const INTERVAL: Duration = Duration::from_millis(100);

const REPLACED: &str = "never committed, and now replaced";

const NO_END: Index = Index(u64::MAX);

pub(super) fn run(args: &TailArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    if args.follow {
        signals::end_is_success()?;
    }
    let mut source = Source::open(args.source.dir.as_deref(), global)?;
    if args.follow && source.directory.is_none() {
        return Err(CliError::usage(
            "--follow needs a data directory, since the log goes on in other files",
        ));
    }
    let mut filter = Filter::new(&args.listing.filter, None, None);
    filter.indexes = first_shown(&source, &filter, args)?..=NO_END;
    let mut listing = Listing::new(&source, &filter, &args.listing, out)?;
    if !out.is_json() {
        out.line(Layout::of(out, args.listing.full).header())?;
    }
    listing.print(&source, NO_END, out)?;
    listing.warn();
    source.check()?;
    while let Some(directory) = source.directory.as_ref().filter(|_| args.follow) {
        out.pause(INTERVAL)?;
        let last_seen = source.last();
        let first_new = source.view.advance(directory)?;
        if first_new <= last_seen.max(source.view.base().index) {
            // A replay can neither go back nor skip entries, so everything begins anew.
            source = Source::at(source.path)?;
            for (last, what) in [(last_seen, REPLACED), (source.view.base().index, COMPACTED)] {
                if first_new <= last {
                    listing.printer.remark((first_new, last), what, out)?;
                }
            }
            drop(listing);
            filter.indexes = first_new..=NO_END;
            listing = Listing::new(&source, &filter, &args.listing, out)?;
        }
        listing.print(&source, NO_END, out)?;
        source.check()?;
    }
    source.note_live(out)?;
    Ok(Exit::Done)
}

/// The first of the last entries that pass the filter.
fn first_shown(source: &Source, filter: &Filter, args: &TailArgs) -> Result<Index, CliError> {
    if filter.admits_all() || args.lines == 0 {
        return Ok(Index(source.last().0.saturating_sub(args.lines)).next());
    }
    let mut selector = selector(source, filter, &args.listing)?;
    let mut latest = VecDeque::new();
    source.read(Index::ZERO..=NO_END, |item| {
        if let LogItem::Entry(placed) = item
            && selector.select(placed.entry, source.date(placed.entry.header()))?.is_some()
        {
            if latest.len() as u64 == args.lines {
                latest.pop_front();
            }
            latest.push_back(placed.entry.id().index);
        }
        Ok(())
    })?;
    Ok(latest.front().copied().unwrap_or(source.last().next()))
}
