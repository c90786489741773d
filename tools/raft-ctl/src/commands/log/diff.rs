//! `log diff`: compare the logs of two nodes, entry by entry.

use raft_node::model::Index;
use raft_node::storage::{Inspection, RealDisk, StoredEntry};
use serde::Serialize;

use super::dump::print;
use super::entry::Layout;
use super::{Range, note_live, open};
use crate::cli::DiffArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, GOOD, Output, VERSION, WARN, styled};

#[derive(Serialize)]
struct DiffObject {
    v: u32,
    /// `None` if they have no entry in common.
    agree: Option<bool>,
    /// The entries that both hold.
    #[serde(flatten)]
    common: Range,
    difference: Option<Difference>,
    logs: [Range; 2],
}

/// The first entry that differs.
#[derive(Clone, Copy, Serialize)]
struct Difference {
    index: u64,
    terms: [u64; 2],
}

pub(super) fn run(args: &DiffArgs, out: &mut Output) -> Result<Exit, CliError> {
    let directories = [&args.dir, &args.other];
    let inspections = [open(&args.dir)?, open(&args.other)?];
    let logs = [inspections[0].range()?, inspections[1].range()?];
    let common = logs[0].zip(logs[1]).map(|(one, other)| (one.0.max(other.0), one.1.min(other.1)));
    let common = common.filter(|(first, last)| first <= last);
    let difference = match common {
        Some(range) => first_difference(&inspections, range)?,
        None => None,
    };
    let exit = if difference.is_some() { Exit::Negative } else { Exit::Done };
    if out.is_json() {
        let agree = common.map(|_| difference.is_none());
        let common = Range::of(common);
        let logs = logs.map(Range::of);
        out.json(&DiffObject { v: VERSION, agree, common, difference, logs })?;
        return Ok(exit);
    }
    for ((directory, log), inspection) in directories.iter().zip(logs).zip(&inspections) {
        out.line(format!("{}  {}", held(log), directory.display()))?;
        note_live(inspection, log.map(|(_, last)| last.0), out)?;
    }
    match (common, difference) {
        (None, _) => out.line("the logs have no entry in common")?,
        (Some(range), None) => {
            out.line(format!("{}: both hold {}", styled(GOOD, "equal"), held(Some(range))))?;
        }
        (Some(_), Some(difference)) => explain(difference, &inspections, out)?,
    }
    Ok(exit)
}

fn held(log: Option<(Index, Index)>) -> String {
    let Some((first, last)) = log else { return "no entries".to_owned() };
    format!("entries {}..{}", output::count(first.0), output::count(last.0))
}

fn first_difference(
    inspections: &[Inspection<RealDisk>; 2],
    (first, last): (Index, Index),
) -> Result<Option<Difference>, CliError> {
    // The checksum covers all of an entry, including index and time.
    let mark = |entry: &StoredEntry| (entry.header.id.term.0, entry.checksum);
    let mut marks = Vec::new();
    inspections[0].entries(first, last, &mut |entry| {
        marks.push(mark(&entry));
        true
    })?;
    let mut marks = marks.into_iter();
    let mut difference = None;
    inspections[1].entries(first, last, &mut |entry| {
        let (Some(one), other) = (marks.next(), mark(&entry)) else { return false };
        let index = entry.header.id.index.0;
        difference = (one != other).then_some(Difference { index, terms: [one.0, other.0] });
        difference.is_none()
    })?;
    Ok(difference)
}

/// Prints the entry of both logs, and what the difference means.
fn explain(
    Difference { index, terms }: Difference,
    inspections: &[Inspection<RealDisk>; 2],
    out: &mut Output,
) -> Result<(), CliError> {
    out.line(format!("{} from entry {} on", styled(BAD, "different"), output::count(index)))?;
    let layout = Layout::of(out, false);
    out.line(layout.header())?;
    for inspection in inspections {
        print(inspection, (Index(index), Index(index)), layout, out)?;
    }
    let meaning = match terms[0] == terms[1] {
        true => {
            "the logs hold different entries of this index and term. No crash can cause that: \
             stop both nodes, keep copies of their directories, and compare them with a third node"
        }
        false => {
            "two leaders wrote an entry here, and at most one of them was committed: the \
             node with the other one replaces it as soon as it hears from its leader"
        }
    };
    out.words(&format!("{} {meaning}", styled(WARN, "!")), 2)
}
