//! `log dump`: print entries, one per line.

use raft_ctl_args::{DumpArgs, Global};

use super::listing::Listing;
use super::source::Source;
use crate::commands::entries::{Filter, Layout};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{DIM, Output, or_dash, styled};

pub(super) fn run(args: &DumpArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let filter = Filter::new(&args.listing.filter, args.range.from, args.range.to).checked()?;
    let source = Source::open(args.source.dir.as_deref(), global)?;
    let mut listing = Listing::new(&source, &filter, &args.listing, out)?;
    if !out.is_json() {
        out.line(styled(DIM, head(&source)?))?;
        out.line(Layout::of(out, args.listing.full).header())?;
    }
    let last = *filter.indexes.end();
    let printed = listing.print(&source, last, out);
    listing.warn();
    source.note_beginning(&filter);
    source.warn_of_absent([args.range.from, args.range.to]);
    // Damage is named even if `head` has closed the pipe.
    source.check_up_to(last).and(printed)?;
    source.note_live(out)?;
    Ok(Exit::Done)
}

/// `# node 3  cluster 6f1d2c00  term 7  voted_for 2  first 120001  last 883411  snapshot 120000@4`
fn head(source: &Source) -> Result<String, CliError> {
    let meta = source.directory.as_ref().and_then(|directory| directory.meta().ok());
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
