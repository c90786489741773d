//! `log stat`: count entries by type and user, and their writes by prefix.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use raft_ctl_args::{Global, StatArgs};
use raft_model::EntryHeader;
use raft_storage::{LogItem, PlacedEntry};
use serde::Serialize;

use super::listing::COMPACTED;
use super::source::{Source, print_object};
use super::tally::{Sum, Tally};
use crate::archive::WallTime;
use crate::commands::du::usage::end_of_parts;
use crate::commands::entries::{BlindSpots, Decoded, Filter, UNDATED_NOTE, Write};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, Output, Table, VERSION};

/// A longer prefix is cut in the table.
const PREFIX_COLUMNS: usize = 28;

#[derive(Serialize)]
struct StatObject<'a> {
    v: u32,
    live: bool,
    first: Option<u64>,
    last: Option<u64>,
    entries: u64,
    bytes: u64,
    blocks: u64,
    first_term: Option<u64>,
    last_term: Option<u64>,
    first_time: Option<String>,
    last_time: Option<String>,
    seconds: f64,
    types: BTreeMap<String, EntriesObject>,
    first_date: Option<WallTime>,
    last_date: Option<WallTime>,
    users: BTreeMap<String, EntriesObject>,
    prefixes: Vec<PrefixObject<'a>>,
    approximate: bool,
}

#[derive(Serialize)]
struct EntriesObject {
    entries: u64,
    bytes: u64,
    largest_bytes: u64,
}

#[derive(Serialize)]
struct PrefixObject<'a> {
    prefix: Blob<'a>,
    writes: u64,
    bytes: u64,
}

#[derive(Default)]
struct Statistics {
    first: Option<EntryHeader>,
    last: Option<EntryHeader>,
    blocks: u64,
    types: Tally,
    users: Tally,
    /// The bytes of keys and values.
    prefixes: Tally,
}

pub(super) fn run(args: &StatArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let filter = Filter::new(&args.filter, args.range.from, args.range.to).checked()?;
    if filter.asks_for_expiries() {
        return Err(CliError::usage("the log has no entry for an expiry")
            .hint("`raft-ctl log dump --replay --type expired` lists them"));
    }
    let source = Source::open(args.source.dir.as_deref(), global)?;
    let mut blind_spots = BlindSpots::default();
    let mut statistics = Statistics::default();
    source.read(filter.indexes.clone(), |item| {
        match item {
            LogItem::Entry(placed) => {
                let decoded = Decoded::of(placed.entry);
                let date = source.date(placed.entry.header());
                blind_spots.observe(&decoded, date);
                if filter.admits_place(placed.entry.id().index, date) && filter.admits(&decoded) {
                    statistics.add(placed, &decoded, &filter, args);
                }
            }
            LogItem::Compacted { first, last } => {
                log::warn!("entries {first}..{last}: {COMPACTED}")
            }
            _ => {}
        }
        Ok(())
    })?;
    blind_spots.warn(&filter);
    source.note_beginning(&filter);
    source.warn_of_absent([args.range.from, args.range.to]);
    let outcome = source.check_up_to(*filter.indexes.end()).map(|()| Exit::Done);
    let limit = args.grouping.limit as usize;
    if out.is_json() {
        return print_object(&statistics.object(&source, limit), outcome, out);
    }
    statistics.print(&source, limit, out)?;
    source.note_live(out)?;
    outcome
}

/// As in `du`, the parts are counted after the prefix that was asked for.
fn prefix_of<'a>(key: &'a [u8], args: &StatArgs) -> &'a [u8] {
    let asked = args.filter.prefixes.iter().find(|prefix| key.starts_with(prefix.as_bytes()));
    let common = asked.map_or(0, |prefix| prefix.len());
    let grouping = &args.grouping;
    &key[..common + end_of_parts(&key[common..], grouping.depth, grouping.delimiter.as_bytes())]
}

impl Statistics {
    fn add(
        &mut self,
        placed: PlacedEntry<'_>,
        decoded: &Decoded<'_>,
        filter: &Filter,
        args: &StatArgs,
    ) {
        let entry = placed.entry;
        self.first.get_or_insert(entry.header());
        self.last = Some(entry.header());
        self.blocks += u64::from(placed.ends_block);
        self.types.add(decoded.type_name().as_bytes(), entry.bytes().len());
        if let Some(user) = decoded.user {
            self.users.add(user.as_bytes(), entry.bytes().len());
        }
        filter.each_admitted_write(decoded, |write| {
            let (key, more_bytes) = match write {
                Write::Key { key, value_bytes } => (key, value_bytes),
                Write::Range { from, to } => (from, to.len()),
            };
            self.prefixes.add(prefix_of(key, args), key.len() + more_bytes);
        });
    }

    fn object(&self, source: &Source, limit: usize) -> StatObject<'_> {
        let ends = [self.first, self.last];
        let [first, last] = ends.map(|end| Some(end?.id.index.0));
        let [first_term, last_term] = ends.map(|end| Some(end?.id.term.0));
        let [first_time, last_time] = ends.map(|end| Some(output::wall_time(end?.time.0)));
        let [first_date, last_date] = ends.map(|end| source.date(end?).known());
        let [began, ended] = ends.map(|end| end.map_or(0, |end| end.time.0));
        let prefixes = self.prefixes.ranked().take(limit);
        StatObject {
            v: VERSION,
            live: source.is_live(),
            first,
            last,
            entries: self.types.total.count,
            bytes: self.types.total.bytes,
            blocks: self.blocks,
            first_term,
            last_term,
            first_time,
            last_time,
            seconds: Duration::from_nanos(ended.saturating_sub(began)).as_secs_f64(),
            types: entries_by_name(&self.types),
            first_date,
            last_date,
            users: entries_by_name(&self.users),
            prefixes: prefixes
                .map(|(prefix, sum)| PrefixObject {
                    prefix: Blob(prefix),
                    writes: sum.count,
                    bytes: sum.bytes,
                })
                .collect(),
            approximate: self.prefixes.is_approximate,
        }
    }

    fn print(&self, source: &Source, limit: usize, out: &mut Output) -> Result<(), CliError> {
        let (Some(first), Some(last)) = (self.first, self.last) else {
            return out.line(if source.view.range().is_some() {
                "no entry matches"
            } else {
                "the log is empty"
            });
        };
        let total = self.types.total;
        out.line(format!(
            "entries {}..{}  {}  {} blocks, {:.1} entries each",
            output::count(first.id.index.0),
            output::count(last.id.index.0),
            output::bytes(total.bytes),
            output::count(self.blocks),
            total.count as f64 / self.blocks.max(1) as f64
        ))?;
        let [began, ended] = [first, last].map(|end| source.date(end));
        out.line(format!("terms {}..{}  {began} .. {ended}", first.id.term, last.id.term))?;
        let named = |(name, sum)| (output::escaped(name), sum);
        let quoted = |(prefix, sum)| (output::quoted_within(prefix, PREFIX_COLUMNS), sum);
        print_table(["TYPE", ">ENTRIES"], self.types.ranked().map(named), total, out)?;
        print_table(
            ["PREFIX", ">WRITES"],
            self.prefixes.ranked().take(limit).map(quoted),
            self.prefixes.total,
            out,
        )?;
        print_table(["USER", ">ENTRIES"], self.users.ranked().take(limit).map(named), total, out)?;
        out.flush()?;
        if self.prefixes.is_approximate {
            output::note(
                "note: there are too many prefixes to count all; these sums may be too low",
            );
        }
        if began.known().and(ended.known()).is_none() {
            output::note(UNDATED_NOTE);
        }
        Ok(())
    }
}

fn entries_by_name(tally: &Tally) -> BTreeMap<String, EntriesObject> {
    let pair = |(name, Sum { count, bytes, largest_bytes })| {
        (
            String::from_utf8_lossy(name).into_owned(),
            EntriesObject { entries: count, bytes, largest_bytes },
        )
    };
    tally.ranked().map(pair).collect()
}

/// Prints nothing without rows.
fn print_table(
    [name, count]: [&'static str; 2],
    rows: impl Iterator<Item = (String, Sum)>,
    total: Sum,
    out: &mut Output,
) -> Result<(), CliError> {
    let mut rows = rows.peekable();
    if rows.peek().is_none() {
        return Ok(());
    }
    let mut table = Table::new(&[name, count, ">BYTES", ">SHARE", ">MEAN", ">LARGEST"]);
    for (name, sum) in rows {
        let cells = vec![
            name,
            output::count(sum.count),
            output::bytes(sum.bytes),
            format!("{:.1} %", 100.0 * sum.bytes as f64 / total.bytes.max(1) as f64),
            output::bytes(sum.bytes / sum.count),
            output::bytes(sum.largest_bytes),
        ];
        table.row(cells, None);
    }
    out.line("")?;
    out.table(&table)
}
