//! `log dump`: print entries, one per line.

use raft_node::model::{EntryHeader, Index, LogId};
use raft_node::storage::{Inspection, Meta, RealDisk};

use super::entry::{EntryObject, Layout};
use super::{note_live, open};
use crate::cli::DumpArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::log_time;
use crate::output::{DIM, Output, or_dash, styled};

pub(super) fn run(args: &DumpArgs, out: &mut Output) -> Result<Exit, CliError> {
    if let (Some(from), Some(to)) = (args.from, args.to)
        && from > to
    {
        return Err(CliError::usage(format!("--from {from} is greater than --to {to}")));
    }
    let inspection = open(&args.dir)?;
    let meta = inspection.meta()?;
    let range = inspection.range()?;
    let snapshot = inspection.snapshots()?.first().map(|stored| stored.last);
    let layout = Layout::of(out, args.full);
    if !out.is_json() {
        out.line(styled(DIM, head(&meta, range, snapshot)))?;
        out.line(layout.header())?;
    }
    let from = Index(args.from.unwrap_or(0));
    let to = Index(args.to.unwrap_or(u64::MAX));
    let printed = print(&inspection, (from, to), layout, out)?;
    compare(printed, out);
    note_live(&inspection, range.map(|range| range.1.0), out)?;
    Ok(Exit::Done)
}

/// `# node 3  cluster 6f1d2c...  term 7  voted_for 2  first 120001  last 883411  snapshot 120000@4`
fn head(meta: &Meta, range: Option<(Index, Index)>, snapshot: Option<LogId>) -> String {
    let cluster = meta
        .identity
        .cluster
        .map_or_else(|| "none yet".to_owned(), |cluster| cluster.0.to_string());
    let vote = meta.hard_state.vote.map_or_else(|| "nobody".to_owned(), |vote| vote.to_string());
    let first = or_dash(range, |(first, _)| first.to_string());
    let last = or_dash(range, |(_, last)| last.to_string());
    let snapshot = snapshot.map_or_else(String::new, |snapshot| format!("  snapshot {snapshot}"));
    format!(
        "# node {}  cluster {cluster:.8}  term {}  voted_for {vote}  first {first}  last {last}\
         {snapshot}",
        meta.identity.node, meta.hard_state.term
    )
}

/// Compares the time of the last entry that was printed with this machine's clock.
pub(super) fn compare(printed: Option<EntryHeader>, out: &Output) {
    if let Some(header) = printed.filter(|_| !out.is_json()) {
        log_time::compare_entry(header.id.index.0, header.time.0);
    }
}

/// Prints a range of entries, and returns the header of the last one.
pub(super) fn print(
    inspection: &Inspection<RealDisk>,
    (from, to): (Index, Index),
    layout: Layout,
    out: &mut Output,
) -> Result<Option<EntryHeader>, CliError> {
    let mut last = None;
    let mut result = Ok(());
    let read = inspection.entries(from, to, &mut |entry| {
        result = match out.is_json() {
            true => out.json(&EntryObject::new(&entry)),
            false => out.line(layout.line(&entry)),
        };
        last = Some(entry.header);
        result.is_ok()
    });
    // The entries before the damage are intact.
    out.flush()?;
    result?;
    read?;
    Ok(last)
}
