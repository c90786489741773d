//! `log diff`: compare the logs of two nodes, entry by entry.

use std::ops::ControlFlow;

use raft_ctl_args::{DiffArgs, Global};
use raft_model::{Batch, BootstrapEntry, ClusterId, Index};
use raft_storage::{Inspection, LogItem};
use serde::Serialize;

use super::Range;
use super::listing::COMPACTED;
use super::source::{Source, print_object};
use crate::commands::entries::{Filter, Layout, Printer, Selected};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, GOOD, Output, VERSION, WARN, styled};

/// The logs are compared in steps of so many entries, which bounds the memory.
const STEP_ENTRIES: usize = 1 << 17;

#[derive(Serialize)]
struct DiffObject {
    v: u32,
    /// `None` if they have no entry in common, or damage may hide a difference.
    agree: Option<bool>,
    /// The entries that both hold.
    #[serde(flatten)]
    common: Range,
    difference: Option<Difference>,
    logs: [Range; 2],
    #[serde(skip_serializing_if = "Option::is_none")]
    different_clusters: Option<[String; 2]>,
}

/// The first entry that differs.
#[derive(Clone, Copy, Serialize)]
struct Difference {
    index: u64,
    terms: [u64; 2],
}

/// Stands for an entry. The checksum covers all of it, including its time.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Fingerprint {
    index: Index,
    term: u64,
    checksum: u32,
}

pub(super) fn run(args: &DiffArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let sources = [Source::at(args.dir.clone())?, Source::open(args.other.as_deref(), global)?];
    let logs = sources.each_ref().map(|source| source.view.range());
    let common = logs[0].zip(logs[1]).map(|(one, other)| (one.0.max(other.0), one.1.min(other.1)));
    let common = common.filter(|(first, last)| first <= last);
    let difference = match common {
        Some(range) => first_difference(&sources, range)?,
        None => None,
    };
    let different_clusters = different_clusters(&sources)?.map(|ids| ids.map(|id| id.to_string()));
    let differ = difference.is_some() || different_clusters.is_some();
    let outcome = match sources.each_ref().map(Source::check) {
        [Err(one), Err(other)] => Err(one.detail(other.summary())),
        [one, other] => one.and(other).map(|()| if differ { Exit::Negative } else { Exit::Done }),
    };
    if out.is_json() {
        let is_known = differ || (common.is_some() && outcome.is_ok());
        let agree = is_known.then_some(!differ);
        let common = Range::of(common);
        let logs = logs.map(Range::of);
        let object = DiffObject { v: VERSION, agree, common, difference, logs, different_clusters };
        return print_object(&object, outcome, out);
    }
    for (source, log) in sources.iter().zip(logs) {
        out.line(format!("{}  {}", held(log), source.path.display()))?;
        source.note_live(out)?;
    }
    let label = styled(BAD, "different clusters");
    match (different_clusters, difference) {
        (Some([one, other]), _) if one == other => {
            out.words(
                &format!("{label}: both have the id {one}, but each was formed on its own"),
                2,
            )?;
        }
        (Some([one, other]), _) => out.words(&format!("{label}: {one} and {other}"), 2)?,
        (None, Some(difference)) => explain(difference, &sources, out)?,
        _ if common.is_none() => out.line("the logs have no entry in common")?,
        _ if outcome.is_err() => {
            out.line(format!(
                "{}: the intact ones of {} agree",
                styled(BAD, "damaged"),
                held(common)
            ))?;
        }
        _ => out.line(format!("{}: both hold {}", styled(GOOD, "equal"), held(common)))?,
    }
    outcome
}

/// The ids of the two clusters, if they aren't one. With `ClusterId`, only their first entries differ.
fn different_clusters([one, other]: &[Source; 2]) -> Result<Option<[ClusterId; 2]>, CliError> {
    let id = |source: &Source| source.view.identity()?.cluster.map(|(id, _)| id);
    let Some(ids) = id(one).zip(id(other)) else { return Ok(None) };
    let histories = history(one)?.zip(history(other)?);
    let differ = ids.0 != ids.1 || histories.is_some_and(|(one, other)| one != other);
    Ok(differ.then_some(ids.into()))
}

fn history(source: &Source) -> Result<Option<u128>, CliError> {
    let snapshots = source.directory.as_ref().map(Inspection::snapshots).transpose()?;
    let mut heads = snapshots.into_iter().flatten().filter_map(|stored| stored.about.ok());
    let mut bootstrap = heads.next().map(|(_, head)| head.founding);
    let first = BootstrapEntry::ID.index;
    source.read(first..=first, |item| {
        if let LogItem::Entry(placed) = item {
            let batch = Batch::parse(placed.entry.bytes().to_vec().into());
            bootstrap = batch.and_then(BootstrapEntry::new).ok();
        }
        Ok(())
    })?;
    Ok(bootstrap.map(|entry| entry.history().hash))
}

fn held(log: Option<(Index, Index)>) -> String {
    let Some((first, last)) = log else { return "no entries".to_owned() };
    format!("entries {}..{}", output::count(first.0), output::count(last.0))
}

fn first_difference(
    [one, other]: &[Source; 2],
    (mut next, last): (Index, Index),
) -> Result<Option<Difference>, CliError> {
    loop {
        let ours = fingerprints(one, next, last)?;
        let Some(step_end) = ours.last().map(|last| last.index) else { return Ok(None) };
        let theirs = fingerprints(other, next, step_end)?;
        for their in &theirs {
            let position = ours.binary_search_by_key(&their.index, |our| our.index);
            if let Some(our) =
                position.ok().map(|position| ours[position]).filter(|our| our != their)
            {
                return Ok(Some(Difference { index: our.index.0, terms: [our.term, their.term] }));
            }
        }
        next = theirs.last().map_or(step_end, |last| last.index).next();
    }
}

/// One step of the intact entries from `first` to `last`.
fn fingerprints(source: &Source, first: Index, last: Index) -> Result<Vec<Fingerprint>, CliError> {
    let mut found = Vec::new();
    let mut compacted = None;
    source.view.read(first..=last, &mut |item| {
        match item {
            LogItem::Entry(placed) => {
                let id = placed.entry.id();
                found.push(Fingerprint {
                    index: id.index,
                    term: id.term.0,
                    checksum: placed.entry.checksum(),
                });
            }
            LogItem::Compacted { first, last } => compacted = Some((first, last)),
            _ => {}
        }
        if found.len() < STEP_ENTRIES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    match compacted {
        Some((first, last)) => Err(CliError::local(format!("entries {first}..{last}"), COMPACTED)
            .hint("run the command again")),
        None => Ok(found),
    }
}

/// Prints the entry of both logs, and what the difference means.
fn explain(
    Difference { index, terms }: Difference,
    sources: &[Source; 2],
    out: &mut Output,
) -> Result<(), CliError> {
    out.line(format!("{} from entry {} on", styled(BAD, "different"), output::count(index)))?;
    let layout = Layout::of(out, false);
    out.line(layout.header())?;
    let mut printer = Printer::new(layout, Filter::ALL);
    for source in sources {
        source.read(Index(index)..=Index(index), |item| {
            let LogItem::Entry(placed) = item else { return Ok(()) };
            let selected = Selected::alone(placed.entry, source.date(placed.entry.header()));
            printer.print(&selected, Some(placed), out)
        })?;
        printer.finish(out)?;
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
