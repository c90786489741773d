//! `log tail`: print the last entries, and new ones as they are written.

use std::time::Duration;

use raft_node::model::Index;

use super::dump::{compare, print};
use super::entry::Layout;
use super::{note_live, open};
use crate::cli::TailArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::signals;

/// How often the log is checked for new entries.
const INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn run(args: &TailArgs, out: &mut Output) -> Result<Exit, CliError> {
    if args.follow {
        signals::end_is_success()?;
    }
    let inspection = open(&args.dir)?;
    let range = inspection.range()?;
    let layout = Layout::of(out, args.full);
    if !out.is_json() {
        out.line(layout.header())?;
    }
    let last = range.map_or(Index::ZERO, |range| range.1);
    let first = Index(last.0.saturating_sub(args.lines) + 1);
    if range.is_some() && args.lines > 0 {
        compare(print(&inspection, (first, last), layout, out)?, out);
    }
    if !args.follow {
        note_live(&inspection, range.map(|range| range.1.0), out)?;
        return Ok(Exit::Done);
    }
    let mut seen = last;
    loop {
        out.pause(INTERVAL)?;
        // An inspection sees only the files that existed when it was opened.
        let inspection = open(&args.dir)?;
        let rest = (seen.next(), Index(u64::MAX));
        if let Some(last) = print(&inspection, rest, layout, out)? {
            seen = last.id.index;
        }
    }
}
