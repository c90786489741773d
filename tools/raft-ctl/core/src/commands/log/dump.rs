//! `log dump`: print entries, one per line.

use raft_ctl_args::{DumpArgs, GlobalArgs};

use super::listing::{EntryLister, column_layout, print_header};
use super::source::LogSource;
use crate::commands::entries::EntryFilter;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output};

pub(super) fn run(
    args: &DumpArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut filter =
        EntryFilter::new(&args.listing.filter, args.range.from, args.range.to).validate()?;
    let mut source = LogSource::open(args.source.dir.as_deref(), global)?;
    source.narrow(&mut filter)?;
    let layout = column_layout(&source, &args.listing, args.offsets, out)?;
    let mut lister =
        EntryLister::new(&mut source, &filter, &args.listing, layout)?.with_limit(args.limit);
    print_header(&source, layout, out)?;
    let last_index = *filter.indexes.end();
    let print_result = lister.print_up_to(&mut source, last_index, |_| {}, out);
    lister.print_warnings();
    let limit_index = lister.limit_index();
    if let Some(index) = limit_index.filter(|index| *index < last_index.min(source.last_index())) {
        output::print_note(&format!(
            "note: --limit is reached; continue with --from {}",
            index.next()
        ));
    }
    source.print_compaction_note(&filter);
    source.warn_if_out_of_range([args.range.from, args.range.to]);
    // Report corruption even if a reader such as head(1) has closed the pipe.
    source.check_integrity_up_to(limit_index.unwrap_or(last_index)).and(print_result)?;
    source.warn_if_live(out)?;
    Ok(Exit::Success)
}
