//! `log tail`: print the last entries, and new ones as they are written.

use std::collections::VecDeque;
use std::time::Duration;

use raft_ctl_args::{GlobalArgs, TailArgs};
use raft_model::{EntryHeader, Index};

use super::lag::LagReporter;
use super::listing::{COMPACTED_MESSAGE, EntryLister, build_selector, column_layout, print_header};
use super::source::{Discontinuity, LogSource, SourceItem};
use crate::codes::ErrorCode;
use crate::commands::entries::EntryFilter;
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
    if args.follow && source.files().is_some_and(|files| files.directory.is_none()) {
        return Err(CliError::usage(
            "--follow needs a data directory, since the log continues in other files",
        ));
    }
    let layout = column_layout(&source, &args.listing, args.offsets, out)?;
    let mut filter = EntryFilter::new(&args.listing.filter, None, None);
    source.narrow(&mut filter)?;
    let mut lag = LagReporter::new(source.last_index());
    let mut on_entry = |entry| {
        if args.follow {
            lag.observe(entry);
        }
    };
    filter.indexes = tail_start_index(&mut source, &filter, args, &mut on_entry)?..=MAX_INDEX;
    let mut lister = EntryLister::new(&mut source, &filter, &args.listing, layout)?;
    print_header(&source, layout, out)?;
    let mut outage = OutageReporter { is_following: args.follow, is_reported: false };
    outage.tolerate(lister.print_up_to(&mut source, MAX_INDEX, on_entry, out))?;
    lister.print_warnings();
    source.check_integrity()?;
    if !args.follow {
        source.warn_if_live(out)?;
        return Ok(Exit::Success);
    }
    loop {
        out.sleep(POLL_INTERVAL)?;
        let Some(discontinuity) = outage.tolerate(source.advance())? else { continue };
        lag.start_round(source.last_index(), source.end_time()?);
        if let Some(discontinuity) = discontinuity {
            print_discontinuity(&discontinuity, &source, &mut lister, out)?;
            // A replay can neither rewind nor skip entries, so start over.
            drop(lister);
            filter.indexes = discontinuity.first_new..=MAX_INDEX;
            lister = loop {
                // A replay may download a snapshot.
                let result = EntryLister::new(&mut source, &filter, &args.listing, layout);
                match outage.tolerate(result)? {
                    Some(lister) => break lister,
                    None => out.sleep(POLL_INTERVAL)?,
                }
            };
        }
        let result = lister.print_up_to(&mut source, MAX_INDEX, |entry| lag.observe(entry), out);
        if outage.tolerate(result)?.is_some() {
            lag.finish_round();
        }
        source.check_integrity()?;
    }
}

/// Lets `--follow` wait for a node that is down, with one warning for each outage.
struct OutageReporter {
    is_following: bool,
    is_reported: bool,
}

impl OutageReporter {
    /// Returns `None` after an error that may pass.
    fn tolerate<T>(&mut self, result: Result<T, CliError>) -> Result<Option<T>, CliError> {
        match result {
            Err(error) if self.is_following && error.code().is_retry_safe() => {
                // The next look at the log shows what has changed.
                if error.code() != ErrorCode::LogChanged && !self.is_reported {
                    log::warn!("{}; waiting for the node", error.summary());
                    self.is_reported = true;
                }
                Ok(None)
            }
            result => {
                self.is_reported = false;
                result.map(Some)
            }
        }
    }
}

fn print_discontinuity(
    &Discontinuity { first_new, first_replaced, last_replaced }: &Discontinuity,
    source: &LogSource,
    lister: &mut EntryLister,
    out: &mut Output,
) -> Result<(), CliError> {
    let commit = source.commit_index().map_or(Index::ZERO, Index);
    lister.printer.print_late_commits(commit.min(first_new.previous()), out)?;
    for (first, last, reason) in [
        (first_replaced, last_replaced, REPLACED_MESSAGE),
        (first_new, source.base().index, COMPACTED_MESSAGE),
    ] {
        if first <= last {
            lister.printer.print_gap((first, last), reason, out)?;
        }
    }
    Ok(())
}

/// Returns the index of the first of the last `args.lines` entries that match the filter. If
/// compacted entries may be among them, the listing starts early enough to report these.
fn tail_start_index(
    source: &mut LogSource,
    filter: &EntryFilter,
    args: &TailArgs,
    mut on_entry: impl FnMut(EntryHeader),
) -> Result<Index, CliError> {
    if filter.filters_only_by_index() || args.lines == 0 {
        return Ok(Index(source.last_index().0.saturating_sub(args.lines)).next());
    }
    let mut selector = build_selector(source, filter, &args.listing)?;
    let mut recent_matches = VecDeque::new();
    let mut first_compacted = None;
    // A replay needs the entries before the requested ones.
    let first =
        if args.listing.replay { selector.first_required_index() } else { *filter.indexes.start() };
    source.read(first..=MAX_INDEX, |item| {
        if let SourceItem::Entry(stored) = &item {
            on_entry(stored.entry.header());
        }
        if let SourceItem::Compacted { first, .. } = item {
            first_compacted.get_or_insert(first);
        } else if let SourceItem::Entry(stored) = item
            && selector.select(stored.entry, stored.date, stored.is_committed)?.is_some()
        {
            if recent_matches.len() as u64 == args.lines {
                recent_matches.pop_front();
            }
            recent_matches.push_back(stored.entry.id().index);
        }
        Ok(())
    })?;
    let first_match = recent_matches.front().copied().unwrap_or(source.last_index().next());
    let lacks_matches = (recent_matches.len() as u64) < args.lines;
    Ok(first_compacted.filter(|_| lacks_matches).map_or(first_match, |gap| gap.min(first_match)))
}
