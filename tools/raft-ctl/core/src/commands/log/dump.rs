//! `log dump`: print entries, one per line.

use raft_ctl_args::{DumpArgs, GlobalArgs};

use super::listing::{EntryLister, column_layout, print_header};
use super::source::LogSource;
use crate::commands::entries::EntryFilter;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

pub(super) fn run(
    args: &DumpArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let filter =
        EntryFilter::new(&args.listing.filter, args.range.from, args.range.to).validate()?;
    let mut source = LogSource::open(args.source.dir.as_deref(), global)?;
    let layout = column_layout(&source, &args.listing, args.offsets, out)?;
    let mut lister = EntryLister::new(&source, &filter, &args.listing, layout)?;
    print_header(&source, layout, out)?;
    let last_index = *filter.indexes.end();
    let print_result = lister.print_up_to(&mut source, last_index, out);
    lister.print_warnings();
    source.print_compaction_note(&filter);
    source.warn_if_out_of_range([args.range.from, args.range.to]);
    // Report corruption even if a reader such as head(1) has closed the pipe.
    source.check_integrity_up_to(last_index).and(print_result)?;
    source.warn_if_live(out)?;
    Ok(Exit::Success)
}
