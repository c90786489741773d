//! `du`: show which prefixes take the most space.

pub mod usage;

use raft_commands::redis::typed_scan::{RecordContent, ScanDetail};
use raft_ctl_args::{DuArgs, GroupingArgs};
use raft_state::kv::Scan;
use serde::Serialize;

use self::usage::{SpaceUsage, UsageAggregator, UsageReport};
use super::scanner::KeyScanner;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::input;
use crate::output::{self, Blob, DIM, JSON_VERSION, Output, Table, styled};
use crate::progress::Progress;
use crate::staleness::Staleness;

#[derive(Serialize)]
struct DuJson<'a> {
    v: u32,
    keys: u64,
    bytes: u64,
    prefixes: Vec<PrefixJson<'a>>,
    /// The prefixes beyond --limit.
    others: OmittedJson,
    read_index: u64,
    #[serde(flatten)]
    staleness: Option<Staleness>,
}

#[derive(Serialize)]
struct PrefixJson<'a> {
    prefix: Blob<'a>,
    keys: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct OmittedJson {
    prefixes: u64,
    keys: u64,
    bytes: u64,
}

pub fn run(args: &DuArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let prefix = if args.prefix.is_empty() { &[] } else { input::parse_key(&args.prefix)? };
    let scan = Scan { prefix, keys_only: true, ..Scan::ALL };
    let mut scanner = KeyScanner::new(context, scan, ScanDetail::MetadataOnly);
    let GroupingArgs { depth, delimiter, limit } = &args.grouping;
    let mut aggregator = UsageAggregator::new(prefix.len(), *depth, delimiter.as_bytes(), *limit);
    let mut progress = Progress::counter("keys read");
    scanner.for_each_page(|page, keys_read| {
        for record in &page.answer.records {
            aggregator.add(&record.key, value_bytes(&record.content));
        }
        progress.set_position(keys_read);
        Ok(())
    })?;
    drop(progress);
    let report = aggregator.finish();
    let total = report.total();
    if out.is_json() {
        let prefixes = report.prefixes.iter().map(|(prefix, SpaceUsage { key_count, bytes })| {
            PrefixJson { prefix: Blob(prefix), keys: *key_count, bytes: *bytes }
        });
        let SpaceUsage { key_count, bytes } = report.omitted_usage;
        out.print_json(&DuJson {
            v: JSON_VERSION,
            keys: total.key_count,
            bytes: total.bytes,
            prefixes: prefixes.collect(),
            others: OmittedJson { prefixes: report.omitted_prefix_count, keys: key_count, bytes },
            read_index: scanner.read_index.0,
            staleness: scanner.staleness,
        })?;
    } else {
        print_table(&report, total, out)?;
        out.flush()?;
        if let Some(staleness) = scanner.staleness {
            staleness.print();
        }
    }
    scanner.print_notes();
    Ok(Exit::Success)
}

/// Returns the length of a string, or the memory used by the elements of a collection.
pub fn value_bytes(content: &RecordContent) -> u64 {
    match content {
        RecordContent::Length(length) => u64::from(*length),
        RecordContent::Value(value) => value.len() as u64,
        RecordContent::CollectionChunk(collection) => collection.memory_bytes,
    }
}

fn print_table(report: &UsageReport, total: SpaceUsage, out: &mut Output) -> Result<(), CliError> {
    let format_share =
        |bytes: u64| format!("{:.0}%", 100.0 * bytes as f64 / total.bytes.max(1) as f64);
    let row = |usage: SpaceUsage, name: String| {
        vec![
            output::format_bytes(usage.bytes),
            format_share(usage.bytes),
            output::format_count(usage.key_count),
            name,
        ]
    };
    let mut table = Table::new(&[">SIZE", ">SHARE", ">KEYS", "PREFIX"]);
    for (prefix, usage) in &report.prefixes {
        // Leave 32 columns for the numbers.
        table.add_row(
            row(*usage, output::quote_truncated(prefix, out.width().saturating_sub(32))),
            None,
        );
    }
    if report.omitted_prefix_count > 0 {
        let name = format!(
            "{} more",
            output::pluralize(report.omitted_prefix_count, "prefix", "prefixes")
        );
        table.add_row(row(report.omitted_usage, name), Some(DIM));
    }
    out.print_table(&table)?;
    let keys = output::pluralize(total.key_count, "key", "keys");
    let bytes = output::format_bytes(total.bytes);
    out.print_line(styled(DIM, format!("{keys}, {bytes} with their values")))
}
