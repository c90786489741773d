//! `log diff`: compare the logs of two nodes, entry by entry.

use std::ops::RangeInclusive;

use raft_ctl_args::{DiffArgs, GlobalArgs};
use raft_model::{Batch, BootstrapEntry, ClusterId, EntryRef, Index};
use raft_storage::Inspector;
use serde::Serialize;

use super::RangeJson;
use super::listing::COMPACTED_MESSAGE;
use super::remote::Page;
use super::source::{LogSource, SourceItem, print_json_result};
use crate::commands::entries::{ColumnLayout, EntryFilter, EntryPrinter, SelectedEntry};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{
    self, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, WARNING_STYLE, styled,
};

/// The logs are compared in batches, which grow up to a size that bounds memory use.
const FIRST_BATCH_ENTRIES: u64 = 1 << 10;
const MAX_BATCH_ENTRIES: u64 = 1 << 17;

#[derive(Serialize)]
struct DiffJson {
    v: u32,
    /// `None` if the logs have no entry in common, or if corruption or compaction may hide a
    /// difference.
    agree: Option<bool>,
    /// The index range that both logs contain, without entries that were compacted meanwhile.
    #[serde(flatten)]
    common: RangeJson,
    difference: Option<Divergence>,
    logs: [LogJson; 2],
    #[serde(skip_serializing_if = "Option::is_none")]
    different_clusters: Option<[String; 2]>,
}

#[derive(Serialize)]
struct LogJson {
    #[serde(flatten)]
    range: RangeJson,
    commit: Option<u64>,
}

impl LogJson {
    fn new(source: &LogSource) -> LogJson {
        LogJson { range: RangeJson::new(source.range()), commit: source.commit_index() }
    }
}

/// The first entry that differs.
#[derive(Clone, Copy, Serialize)]
struct Divergence {
    index: u64,
    terms: [u64; 2],
}

/// Identifies an entry. The checksum covers the whole entry, including its timestamp.
#[derive(Clone, Copy, PartialEq, Eq)]
struct EntryFingerprint {
    index: Index,
    term: u64,
    checksum: u32,
}

pub(super) fn run(
    args: &DiffArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut sources = [
        LogSource::open(Some(&args.log), global)?,
        LogSource::open(args.other.as_deref(), global)?,
    ];
    let log_ranges = sources.each_ref().map(|source| source.range());
    let common_range = log_ranges[0]
        .zip(log_ranges[1])
        .map(|(left, right)| (left.0.max(right.0), left.1.min(right.1)));
    let common_range = common_range.filter(|(first, last)| first <= last);
    let different_clusters =
        find_cluster_mismatch(&sources)?.map(|ids| ids.map(|id| id.to_string()));
    // Comparing the entries of different clusters isn't worth a transfer.
    let is_needed = different_clusters.is_none() || sources.iter().all(|it| it.files().is_some());
    let Comparison { common_range, skipped, divergence } = match common_range {
        Some(range) if is_needed => compare_entries(&mut sources, range)?,
        _ => Comparison { common_range, skipped: None, divergence: None },
    };
    let logs_differ = divergence.is_some() || different_clusters.is_some();
    let outcome = decide_outcome(&sources, skipped, logs_differ);
    if out.is_json() {
        let is_known = logs_differ || (common_range.is_some() && outcome.is_ok());
        let agree = is_known.then_some(!logs_differ);
        let common_range = RangeJson::new(common_range);
        let report = DiffJson {
            v: JSON_VERSION,
            agree,
            common: common_range,
            difference: divergence,
            logs: sources.each_ref().map(LogJson::new),
            different_clusters,
        };
        return print_json_result(&report, outcome, out);
    }
    for (source, log_range) in sources.iter().zip(log_ranges) {
        out.print_line(format!("{}  {}", format_range(log_range), source.name()))?;
        out.print_line(format!("  {}", source.describe_commit()))?;
        source.warn_if_live(out)?;
    }
    let label = styled(ERROR_STYLE, "different clusters");
    match (different_clusters, divergence) {
        (Some([left, right]), _) if left == right => {
            out.print_wrapped(
                &format!("{label}: both have the id {left}, but they were bootstrapped separately"),
                2,
            )?;
        }
        (Some([left, right]), _) => {
            out.print_wrapped(&format!("{label}: {left} and {right}"), 2)?
        }
        (None, Some(divergence)) => print_divergence(divergence, &mut sources, out)?,
        _ if skipped.is_some() => {
            let label = styled(WARNING_STYLE, "incomplete");
            out.print_line(format!("{label}: {} were compared", format_range(common_range)))?
        }
        _ if common_range.is_none() => out.print_line("the logs have no entry in common")?,
        _ if outcome.is_err() => {
            out.print_line(format!(
                "{}: the intact ones of {} agree",
                styled(ERROR_STYLE, "damaged"),
                format_range(common_range)
            ))?;
        }
        _ => out.print_line(format!(
            "{}: both hold {}",
            styled(SUCCESS_STYLE, "equal"),
            format_range(common_range)
        ))?,
    }
    outcome
}

/// Fails if entries that weren't compared may hide a difference.
fn decide_outcome(
    sources: &[LogSource; 2],
    skipped: IndexRange,
    logs_differ: bool,
) -> Result<Exit, CliError> {
    if let Some((first, last)) = skipped {
        let error = CliError::local_io(format!("entries {first}..{last}"), COMPACTED_MESSAGE);
        if !logs_differ {
            return Err(error.hint("run the command again"));
        }
        log::warn!("{}", error.message());
    }
    match sources.each_ref().map(LogSource::check_integrity) {
        [Err(left), Err(right)] => Err(left.detail(right.summary())),
        [left, right] => {
            left.and(right).map(|()| if logs_differ { Exit::NegativeResult } else { Exit::Success })
        }
    }
}

/// Returns both cluster ids if the logs belong to different clusters. With `ClusterId` configured,
/// the ids may be equal, and only the bootstrap entries differ.
fn find_cluster_mismatch(
    [left, right]: &[LogSource; 2],
) -> Result<Option<[ClusterId; 2]>, CliError> {
    let cluster_id = |source: &LogSource| match source {
        LogSource::Files(files) => files.view.identity()?.cluster.map(|(cluster_id, _)| cluster_id),
        LogSource::Remote(log) => log.status.cluster,
    };
    let Some(ids) = cluster_id(left).zip(cluster_id(right)) else { return Ok(None) };
    let bootstrap_hashes = bootstrap_entry_hash(left)?.zip(bootstrap_entry_hash(right)?);
    let is_mismatch = ids.0 != ids.1 || bootstrap_hashes.is_some_and(|(left, right)| left != right);
    Ok(is_mismatch.then_some(ids.into()))
}

/// Returns the hash of the cluster's first entry, which is read from the log or else from a
/// snapshot header.
fn bootstrap_entry_hash(source: &LogSource) -> Result<Option<u128>, CliError> {
    let source = match source {
        LogSource::Files(files) => files,
        LogSource::Remote(log) => return Ok(log.history_hash),
    };
    let snapshots = source.directory.as_ref().map(Inspector::snapshots).transpose()?;
    let mut headers = snapshots.into_iter().flatten().filter_map(|snapshot| snapshot.metadata.ok());
    let mut bootstrap = headers.next().map(|(_, header)| header.founding);
    let first = BootstrapEntry::ID.index;
    source.read::<CliError>(first..=first, &mut |item| {
        if let SourceItem::Entry(stored) = item {
            let batch = Batch::parse(stored.entry.bytes().to_vec().into());
            bootstrap = batch.and_then(BootstrapEntry::new).ok();
        }
        Ok(())
    })?;
    Ok(bootstrap.map(|entry| entry.history_id().hash))
}

fn format_range(range: Option<(Index, Index)>) -> String {
    let Some((first, last)) = range else { return "no entries".to_owned() };
    format!("entries {}..{}", output::format_count(first.0), output::format_count(last.0))
}

type IndexRange = Option<(Index, Index)>;

struct Comparison {
    common_range: IndexRange,
    /// The entries before `common_range` that a node compacted before they were read.
    skipped: IndexRange,
    divergence: Option<Divergence>,
}

/// Starts with the newest entries, because running nodes may compact the oldest ones meanwhile.
fn compare_entries(
    [left, right]: &mut [LogSource; 2],
    (first, last): (Index, Index),
) -> Result<Comparison, CliError> {
    let (mut batch_end, mut batch_len) = (last, FIRST_BATCH_ENTRIES);
    let (mut compacted, mut divergence) = (first.previous(), None);
    while batch_end > compacted {
        let batch_start = Index(batch_end.0.saturating_sub(batch_len)).max(compacted).next();
        let left_batch = read_fingerprints(left, batch_start..=batch_end, &mut compacted)?;
        let right_batch = read_fingerprints(right, batch_start..=batch_end, &mut compacted)?;
        // Corrupt entries are missing from a batch, so match by log index rather than by position.
        let difference = right_batch.iter().find_map(|right| {
            let position = left_batch.binary_search_by_key(&right.index, |left| left.index).ok()?;
            let left = &left_batch[position];
            (left != right)
                .then_some(Divergence { index: left.index.0, terms: [left.term, right.term] })
        });
        divergence = difference.or(divergence);
        (batch_end, batch_len) = (batch_start.previous(), (batch_len * 2).min(MAX_BATCH_ENTRIES));
    }
    Ok(Comparison {
        common_range: (compacted < last).then(|| (compacted.next(), last)),
        skipped: (compacted >= first).then(|| (first, compacted.min(last))),
        divergence,
    })
}

/// Reads the intact entries in `range`. Raises `compacted` if the node has removed some of them.
fn read_fingerprints(
    source: &mut LogSource,
    range: RangeInclusive<Index>,
    compacted: &mut Index,
) -> Result<Vec<EntryFingerprint>, CliError> {
    let mut fingerprints = Vec::new();
    let mut add = |entry: EntryRef<'_>| {
        let (index, term, checksum) = (entry.id().index, entry.id().term.0, entry.checksum());
        fingerprints.push(EntryFingerprint { index, term, checksum });
    };
    let mut add_gap = |last: Index| *compacted = last.max(*compacted);
    match source {
        LogSource::Files(files) => files.read(range, &mut |item| {
            match item {
                SourceItem::Entry(stored) => add(stored.entry),
                SourceItem::Compacted { last, .. } => add_gap(last),
                SourceItem::Corrupt { .. } => {}
            }
            Ok(())
        }),
        LogSource::Remote(log) => log.read_pages(range, |page| match page {
            Page::Entries(batch) => batch.iter().for_each(&mut add),
            Page::Compacted { last, .. } => add_gap(*last),
        }),
    }?;
    Ok(fingerprints)
}

/// Prints the diverging entry of each log, and explains what the difference means.
fn print_divergence(
    Divergence { index, terms }: Divergence,
    sources: &mut [LogSource; 2],
    out: &mut Output,
) -> Result<(), CliError> {
    out.print_line(format!(
        "{} from entry {} on",
        styled(ERROR_STYLE, "different"),
        output::format_count(index)
    ))?;
    let layout = ColumnLayout::new(out, false, Index(index));
    out.print_line(layout.header())?;
    let mut printer = EntryPrinter::new(layout, EntryFilter::ALL);
    for source in sources {
        source.read(Index(index)..=Index(index), |item| {
            let SourceItem::Entry(stored) = item else { return Ok(()) };
            printer.print(&SelectedEntry::without_outcome(stored), Some(stored), out)
        })?;
        printer.finish(out)?;
    }
    let explanation = if terms[0] == terms[1] {
        "the logs hold different entries of this index and term. No crash can cause that: stop \
         both nodes, keep copies of their directories, and compare them with a third node"
    } else {
        "two leaders wrote an entry here, and at most one of them was committed: the node with \
         the other one replaces it as soon as it hears from its leader"
    };
    out.print_wrapped(&format!("{} {explanation}", styled(WARNING_STYLE, "!")), 2)
}
