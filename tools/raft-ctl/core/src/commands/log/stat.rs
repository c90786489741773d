//! `log stat`: count entries by type and user, and their writes by prefix.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use raft_ctl_args::{GlobalArgs, StatArgs};
use raft_model::EntryHeader;
use serde::Serialize;

use super::listing::COMPACTED_MESSAGE;
use super::source::{LogSource, SourceItem, print_json_result};
use super::tally::{SizeStats, SizeTally};
use crate::archive::WallTime;
use crate::commands::du::usage::components_len;
use crate::commands::entries::{
    DecodedEntry, EntryDate, EntryFilter, FilterWarnings, KeyWrite, NodeEntry, UNDATED_NOTE,
    display_name,
};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, JSON_VERSION, Output, Table};

/// Longer prefixes are truncated in the table.
const MAX_PREFIX_WIDTH: usize = 28;

#[derive(Serialize)]
struct StatJson<'a> {
    v: u32,
    live: bool,
    first: Option<u64>,
    last: Option<u64>,
    entries: u64,
    bytes: u64,
    /// `None` over the network.
    blocks: Option<u64>,
    first_term: Option<u64>,
    last_term: Option<u64>,
    /// The `time` fields are log time, and the `date` fields are wall-clock time.
    first_time: Option<String>,
    last_time: Option<String>,
    seconds: f64,
    types: BTreeMap<String, EntryStatsJson>,
    first_date: Option<WallTime>,
    last_date: Option<WallTime>,
    users: BTreeMap<String, EntryStatsJson>,
    prefixes: Vec<PrefixJson<'a>>,
    /// Whether there were too many prefixes to count all, so that their sums may be too low.
    approximate: bool,
    commit: Option<u64>,
    /// How many entries the node compacted before they could be counted, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<u64>,
}

#[derive(Serialize)]
struct EntryStatsJson {
    entries: u64,
    bytes: u64,
    largest_bytes: u64,
}

#[derive(Serialize)]
struct PrefixJson<'a> {
    prefix: Blob<'a>,
    writes: u64,
    bytes: u64,
}

#[derive(Default)]
struct LogStats {
    first: Option<(EntryHeader, EntryDate)>,
    last: Option<(EntryHeader, EntryDate)>,
    block_count: u64,
    skipped_count: u64,
    types: SizeTally,
    users: SizeTally,
    /// Counts the bytes of keys and values, rather than of whole entries.
    prefixes: SizeTally,
}

pub(super) fn run(
    args: &StatArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut filter = EntryFilter::new(&args.filter, args.range.from, args.range.to).validate()?;
    if filter.requests_expiries() {
        return Err(CliError::usage("the log has no entry for an expiry")
            .hint("`raft-ctl log dump --replay --type expired` lists them"));
    }
    let mut source = LogSource::open(args.source.dir.as_deref(), global)?;
    source.narrow(&mut filter)?;
    let mut warnings = FilterWarnings::default();
    let mut stats = LogStats::default();
    source.read(filter.indexes.clone(), |item| {
        match item {
            SourceItem::Entry(stored) => {
                let decoded = DecodedEntry::new(stored.entry);
                warnings.observe(&decoded, stored.date);
                if filter.is_in_range(stored.entry.id(), stored.date) && filter.matches(&decoded) {
                    stats.record_entry(stored, &decoded, &filter, args);
                }
            }
            SourceItem::Compacted { first, last } => {
                stats.skipped_count += last.next().0 - first.0;
                log::warn!("entries {first}..{last}: {COMPACTED_MESSAGE}")
            }
            SourceItem::Corrupt { .. } => {}
        }
        Ok(())
    })?;
    warnings.print(&filter);
    source.print_compaction_note(&filter);
    source.warn_if_out_of_range([args.range.from, args.range.to]);
    let outcome = source.check_integrity_up_to(*filter.indexes.end()).map(|()| Exit::Success);
    let limit = args.grouping.limit as usize;
    if out.is_json() {
        return print_json_result(&stats.to_json(&source, limit), outcome, out);
    }
    stats.print(&source, limit, out)?;
    source.warn_if_live(out)?;
    outcome
}

/// Returns the prefix that `key` is grouped under. As in `du`, the depth is counted after the
/// requested prefix.
fn group_prefix<'a>(key: &'a [u8], args: &StatArgs) -> &'a [u8] {
    let requested = args.filter.prefixes.iter().find(|prefix| key.starts_with(prefix.as_bytes()));
    let common_prefix_len = requested.map_or(0, |prefix| prefix.len());
    let grouping = &args.grouping;
    &key[..common_prefix_len
        + components_len(&key[common_prefix_len..], grouping.depth, grouping.delimiter.as_bytes())]
}

impl LogStats {
    fn record_entry(
        &mut self,
        stored: NodeEntry<'_>,
        decoded: &DecodedEntry<'_>,
        filter: &EntryFilter,
        args: &StatArgs,
    ) {
        let entry = stored.entry;
        self.first.get_or_insert((entry.header(), stored.date));
        self.last = Some((entry.header(), stored.date));
        self.block_count += u64::from(stored.location.is_some_and(|located| located.ends_block));
        self.types.record(decoded.type_name().as_bytes(), entry.bytes().len());
        if let Some(user) = decoded.user {
            self.users.record(user.as_bytes(), entry.bytes().len());
        }
        filter.for_each_matching_write(decoded, |write| {
            let (key, extra_bytes) = match write {
                KeyWrite::Key { key, value_bytes } => (key, value_bytes),
                KeyWrite::Range { from, to } => (from, to.len()),
            };
            self.prefixes.record(group_prefix(key, args), key.len() + extra_bytes);
        });
    }

    fn to_json(&self, source: &LogSource, limit: usize) -> StatJson<'_> {
        let bounds = [self.first, self.last].map(|bound| bound.map(|(header, _)| header));
        let [first, last] = bounds.map(|header| Some(header?.id.index.0));
        let [first_term, last_term] = bounds.map(|header| Some(header?.id.term.0));
        let [first_time, last_time] =
            bounds.map(|header| Some(output::format_wall_time(header?.time.0)));
        let [first_date, last_date] = [self.first, self.last].map(|bound| bound?.1.wall_clock());
        let [start_nanos, end_nanos] =
            bounds.map(|header| header.map_or(0, |header| header.time.0));
        let prefixes = self.prefixes.sorted_by_size().take(limit);
        StatJson {
            v: JSON_VERSION,
            live: source.is_live(),
            first,
            last,
            entries: self.types.total.count,
            bytes: self.types.total.bytes,
            blocks: source.files().map(|_| self.block_count),
            first_term,
            last_term,
            first_time,
            last_time,
            seconds: Duration::from_nanos(end_nanos.saturating_sub(start_nanos)).as_secs_f64(),
            types: entries_by_name(&self.types),
            first_date,
            last_date,
            users: entries_by_name(&self.users),
            prefixes: prefixes
                .map(|(prefix, stats)| PrefixJson {
                    prefix: Blob(prefix),
                    writes: stats.count,
                    bytes: stats.bytes,
                })
                .collect(),
            approximate: self.prefixes.is_approximate,
            commit: source.commit_index(),
            skipped: Some(self.skipped_count).filter(|count| *count > 0),
        }
    }

    fn print(&self, source: &LogSource, limit: usize, out: &mut Output) -> Result<(), CliError> {
        let (Some((first, first_date)), Some((last, last_date))) = (self.first, self.last) else {
            return out.print_line(if source.range().is_some() {
                "no entry matches"
            } else {
                "the log is empty"
            });
        };
        let total = self.types.total;
        let blocks = source.files().map(|_| {
            let mean = total.count as f64 / self.block_count.max(1) as f64;
            format!("  {} blocks, {mean:.1} entries each", output::format_count(self.block_count))
        });
        out.print_line(format!(
            "entries {}..{}  {}{}",
            output::format_count(first.id.index.0),
            output::format_count(last.id.index.0),
            output::format_bytes(total.bytes),
            blocks.unwrap_or_default()
        ))?;
        out.print_line(format!(
            "terms {}..{}  {first_date} .. {last_date}",
            first.id.term, last.id.term
        ))?;
        out.print_line(source.describe_commit())?;
        let escape_name = |(name, stats)| (output::escape_bytes(name), stats);
        let quote_prefix =
            |(prefix, stats)| (output::quote_truncated(prefix, MAX_PREFIX_WIDTH), stats);
        print_table(
            ["TYPE", ">ENTRIES"],
            self.types
                .sorted_by_size()
                .map(escape_name)
                .map(|(name, stats)| (display_name(&name).to_owned(), stats)),
            total,
            out,
        )?;
        print_table(
            ["PREFIX", ">WRITES"],
            self.prefixes.sorted_by_size().take(limit).map(quote_prefix),
            self.prefixes.total,
            out,
        )?;
        print_table(
            ["USER", ">ENTRIES"],
            self.users.sorted_by_size().take(limit).map(escape_name),
            total,
            out,
        )?;
        out.flush()?;
        if self.prefixes.is_approximate {
            output::print_note(
                "note: there are too many prefixes to count all; these sums may be too low",
            );
        }
        if first_date.wall_clock().and(last_date.wall_clock()).is_none() {
            output::print_note(UNDATED_NOTE);
        }
        Ok(())
    }
}

fn entries_by_name(tally: &SizeTally) -> BTreeMap<String, EntryStatsJson> {
    let to_json = |(name, SizeStats { count, bytes, largest_bytes })| {
        (
            String::from_utf8_lossy(name).into_owned(),
            EntryStatsJson { entries: count, bytes, largest_bytes },
        )
    };
    tally.sorted_by_size().map(to_json).collect()
}

/// Prints a table, or nothing if there are no rows.
fn print_table(
    [name_heading, count_heading]: [&'static str; 2],
    rows: impl Iterator<Item = (String, SizeStats)>,
    total: SizeStats,
    out: &mut Output,
) -> Result<(), CliError> {
    let mut rows = rows.peekable();
    if rows.peek().is_none() {
        return Ok(());
    }
    let mut table =
        Table::new(&[name_heading, count_heading, ">BYTES", ">SHARE", ">MEAN", ">LARGEST"]);
    for (name, stats) in rows {
        let cells = vec![
            name,
            output::format_count(stats.count),
            output::format_bytes(stats.bytes),
            format!("{:.1} %", 100.0 * stats.bytes as f64 / total.bytes.max(1) as f64),
            output::format_bytes(stats.bytes / stats.count),
            output::format_bytes(stats.largest_bytes),
        ];
        table.add_row(cells, None);
    }
    out.print_line("")?;
    out.print_table(&table)
}
