//! Lists the entries of a node's log, for `log dump` and `log tail`.

use raft_ctl_args::ListingArgs;
use raft_model::{EntryHeader, Index};

use super::files::LogFiles;
use super::replay_state::load_state_before;
use super::source::{LogSource, SourceItem};
use crate::commands::entries::{
    ColumnLayout, EntryFilter, EntryPrinter, EntryReplayer, EntrySelector,
};
use crate::error::CliError;
use crate::output::{DIM, Output, or_dash, styled, wrap_parts};

pub(super) const COMPACTED_MESSAGE: &str = "the node has compacted its log before they were read";

/// Over the network, about this much of the log before a listing is searched for the first attempts
/// of retried writes.
const REMOTE_LOOKBACK_BYTES: u64 = 4 << 20;

pub(super) struct EntryLister {
    selector: EntrySelector,
    pub(super) printer: EntryPrinter,
    first_requested: Index,
    /// The next entry to read. It may start before `first_requested`, because the selector needs
    /// earlier entries to determine outcomes.
    next_index: Index,
    /// How many more entries may be printed.
    remaining_count: u64,
}

/// Why a listing ends before its last index.
enum ListingEnd {
    LimitReached,
    Failed(CliError),
}

impl From<CliError> for ListingEnd {
    fn from(error: CliError) -> ListingEnd {
        ListingEnd::Failed(error)
    }
}

impl EntryLister {
    pub(super) fn new(
        source: &mut LogSource,
        filter: &EntryFilter,
        args: &ListingArgs,
        layout: ColumnLayout,
    ) -> Result<EntryLister, CliError> {
        let selector = build_selector(source, filter, args)?;
        let first_requested = *filter.indexes.start();
        let mut next_index = selector.first_required_index();
        if let LogSource::Remote(log) = source
            && !args.replay
        {
            let lookback = log.entries_in(REMOTE_LOOKBACK_BYTES);
            next_index = next_index.max(Index(first_requested.0.saturating_sub(lookback)));
            // The replacement of an entry is noticed only if that entry was read.
            next_index = next_index.min(log.commit.next());
        }
        Ok(EntryLister {
            next_index,
            selector,
            printer: EntryPrinter::new(layout, filter.clone()),
            first_requested,
            remaining_count: u64::MAX,
        })
    }

    /// Ends the listing after `limit` entries, which must not be zero.
    pub(super) fn with_limit(self, limit: Option<u64>) -> EntryLister {
        EntryLister { remaining_count: limit.unwrap_or(u64::MAX), ..self }
    }

    /// Returns the last listed index if the limit is reached.
    pub(super) fn limit_index(&self) -> Option<Index> {
        (self.remaining_count == 0).then(|| self.next_index.previous())
    }

    /// Continues the listing up to and including index `last`. After an error, another call resumes
    /// it. `on_entry` gets each entry from the first requested one on, even if it doesn't match.
    pub(super) fn print_up_to(
        &mut self,
        source: &mut LogSource,
        last: Index,
        mut on_entry: impl FnMut(EntryHeader),
        out: &mut Output,
    ) -> Result<(), CliError> {
        self.printer.print_late_commits(source.commit_index().map_or(Index::ZERO, Index), out)?;
        let result = source.try_read(self.next_index..=last, |item| {
            if let SourceItem::Entry(stored) = &item
                && stored.entry.id().index >= self.first_requested
            {
                on_entry(stored.entry.header());
            }
            self.print_item(item, out)?;
            if self.remaining_count == 0 { Err(ListingEnd::LimitReached) } else { Ok(()) }
        });
        self.printer.finish(out)?;
        match result {
            Ok(()) | Err(ListingEnd::LimitReached) => Ok(()),
            Err(ListingEnd::Failed(error)) => Err(error),
        }
    }

    fn print_item(&mut self, item: SourceItem<'_>, out: &mut Output) -> Result<(), CliError> {
        match item {
            SourceItem::Entry(stored) => {
                self.next_index = stored.entry.id().index.next();
                let selected = self.selector.select(stored.entry, stored.date, stored.is_committed);
                let Some(selected) = selected? else { return Ok(()) };
                self.remaining_count -= 1;
                self.printer.print(&selected, Some(stored), out)
            }
            SourceItem::Corrupt { first, last } => self.print_gap((first, last), "damaged", out),
            SourceItem::Compacted { first, last } => {
                self.print_gap((first, last), COMPACTED_MESSAGE, out)
            }
        }
    }

    pub(super) fn print_warnings(&self) {
        self.selector.print_warnings();
    }

    fn print_gap(
        &mut self,
        (first, last): (Index, Index),
        reason: &str,
        out: &mut Output,
    ) -> Result<(), CliError> {
        self.next_index = last.next();
        if last < self.first_requested {
            return Ok(());
        }
        self.printer.print_gap((first.max(self.first_requested), last), reason, out)
    }
}

pub(super) fn column_layout(
    source: &LogSource,
    args: &ListingArgs,
    has_offsets: bool,
    out: &Output,
) -> Result<ColumnLayout, CliError> {
    if has_offsets {
        source.require_files("--offsets")?;
    }
    Ok(ColumnLayout::new(out, args.full, source.last_index()).with_offsets(has_offsets))
}

pub(super) fn build_selector(
    source: &mut LogSource,
    filter: &EntryFilter,
    args: &ListingArgs,
) -> Result<EntrySelector, CliError> {
    let machine =
        args.replay.then(|| load_state_before(source, *filter.indexes.start())).transpose()?;
    EntrySelector::new(filter.clone(), machine.map(EntryReplayer::new))
}

/// Prints `# node 3  cluster 6f1d2c00  term 7  voted_for 2  first 1  last 83  commit 82`, and the
/// names of the columns.
pub(super) fn print_header(
    source: &LogSource,
    layout: ColumnLayout,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        return Ok(());
    }
    let mut parts = match source {
        LogSource::Files(files) => describe_owner(files),
        LogSource::Remote(log) => {
            let status = &log.status;
            let cluster = or_dash(status.cluster, |id| id.to_string());
            let role = status.role.name().replace('_', "-");
            let node = format!("node {}  cluster {cluster:.8}", status.node.id);
            vec![node, format!("term {}  {role}", status.term)]
        }
    };
    let range = source.range();
    parts.push(format!("first {}", or_dash(range, |(first, _)| first.to_string())));
    parts.push(format!("last {}", or_dash(range, |(_, last)| last.to_string())));
    let commit =
        source.commit_index().map_or_else(|| "unknown".to_owned(), |index| index.to_string());
    parts.push(format!("commit {commit}"));
    if let Some(directory) = source.files().and_then(|files| files.directory.as_ref())
        && let Some(newest) = directory.snapshots()?.first()
    {
        parts.push(format!("snapshot {}", newest.last));
    }
    let width = if out.is_terminal() { out.width().saturating_sub("# ".len()) } else { usize::MAX };
    for line in wrap_parts(&parts, width) {
        out.print_line(styled(DIM, format!("# {line}")))?;
    }
    out.print_line(layout.header())
}

/// Returns the header's parts about the node that has written the files.
fn describe_owner(files: &LogFiles) -> Vec<String> {
    let meta = files.directory.as_ref().and_then(|directory| directory.metadata().ok());
    let mut parts = Vec::new();
    if let Some(identity) = meta.as_ref().map(|meta| meta.identity).or(files.view.identity()) {
        let cluster =
            identity.cluster.map_or_else(|| "none yet".to_owned(), |(id, _)| id.to_string());
        parts.push(format!("node {}  cluster {cluster:.8}", identity.node));
    }
    if let Some(meta) = meta {
        let vote =
            meta.hard_state.vote.map_or_else(|| "nobody".to_owned(), |vote| vote.to_string());
        parts.push(format!("term {}  voted_for {vote}", meta.hard_state.term));
    }
    parts
}
