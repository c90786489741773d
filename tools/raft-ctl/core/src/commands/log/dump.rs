//! `log dump`: print entries, one per line.

use raft_ctl_args::{DumpArgs, GlobalArgs};

use super::listing::EntryLister;
use super::source::LogSource;
use crate::commands::entries::{ColumnLayout, EntryFilter};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{DIM, Output, or_dash, styled};

pub(super) fn run(
    args: &DumpArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let filter =
        EntryFilter::new(&args.listing.filter, args.range.from, args.range.to).validate()?;
    let source = LogSource::open(args.source.dir.as_deref(), global)?;
    let mut lister = EntryLister::new(&source, &filter, &args.listing, out)?;
    if !out.is_json() {
        out.print_line(styled(DIM, format_header(&source)?))?;
        out.print_line(ColumnLayout::new(out, args.listing.full).header())?;
    }
    let last_index = *filter.indexes.end();
    let print_result = lister.print_up_to(&source, last_index, out);
    lister.print_warnings();
    source.print_compaction_note(&filter);
    source.warn_if_out_of_range([args.range.from, args.range.to]);
    // Report corruption even if a reader such as head(1) has closed the pipe.
    source.check_integrity_up_to(last_index).and(print_result)?;
    source.warn_if_live(out)?;
    Ok(Exit::Success)
}

/// `# node 3  cluster 6f1d2c00  term 7  voted_for 2  first 120001  last 883411  snapshot 120000@4`
fn format_header(source: &LogSource) -> Result<String, CliError> {
    let meta = source.directory.as_ref().and_then(|directory| directory.metadata().ok());
    let mut parts = Vec::new();
    if let Some(identity) = meta.as_ref().map(|meta| meta.identity).or(source.view.identity()) {
        let cluster =
            identity.cluster.map_or_else(|| "none yet".to_owned(), |(id, _)| id.to_string());
        parts.push(format!("node {}  cluster {cluster:.8}", identity.node));
    }
    if let Some(meta) = meta {
        let vote =
            meta.hard_state.vote.map_or_else(|| "nobody".to_owned(), |vote| vote.to_string());
        parts.push(format!("term {}  voted_for {vote}", meta.hard_state.term));
    }
    let range = source.view.range();
    parts.push(format!("first {}", or_dash(range, |(first, _)| first.to_string())));
    parts.push(format!("last {}", or_dash(range, |(_, last)| last.to_string())));
    if let Some(directory) = &source.directory
        && let Some(newest) = directory.snapshots()?.first()
    {
        parts.push(format!("snapshot {}", newest.last));
    }
    Ok(format!("# {}", parts.join("  ")))
}
