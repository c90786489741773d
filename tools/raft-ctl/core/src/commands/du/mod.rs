//! `du`: show which prefixes take the most space.

pub mod usage;

use raft_commands::redis::typed_scan::{Content, Detail};
use raft_ctl_args::{DuArgs, GroupingArgs};
use raft_state::kv::Scan;
use serde::Serialize;

use self::usage::{Largest, Sum, Usage};
use super::reading::Reading;
use crate::age::Age;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::input;
use crate::output::{self, Blob, DIM, Output, Table, VERSION, styled};
use crate::progress::Progress;

#[derive(Serialize)]
struct DuObject<'a> {
    v: u32,
    keys: u64,
    bytes: u64,
    prefixes: Vec<PrefixObject<'a>>,
    /// The prefixes beyond --limit.
    others: OthersObject,
    read_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    age_seconds: Option<Age>,
}

#[derive(Serialize)]
struct PrefixObject<'a> {
    prefix: Blob<'a>,
    keys: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct OthersObject {
    prefixes: u64,
    keys: u64,
    bytes: u64,
}

pub fn run(args: &DuArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let prefix = if args.prefix.is_empty() { &[] } else { input::key(&args.prefix)? };
    let scan = Scan { prefix, keys_only: true, ..Scan::ALL };
    let mut reading = Reading::new(context, scan, Detail::Nothing);
    reading.needs_lengths = true;
    let GroupingArgs { depth, delimiter, limit } = &args.grouping;
    let mut usage = Usage::new(prefix.len(), *depth, delimiter.as_bytes(), *limit);
    let mut progress = Progress::counting("keys read");
    let mut age = None;
    reading.each_page(|page, keys_read| {
        for record in &page.answer.records {
            usage.add(&record.key, value_bytes(&record.content));
        }
        progress.set(keys_read);
        age = Age::of(page, context).map(|age_of_page| age_of_page.or_older(age));
        Ok(())
    })?;
    drop(progress);
    let largest = usage.finish();
    let total = largest.total();
    if out.is_json() {
        let prefixes = largest.prefixes.iter().map(|(prefix, Sum { keys, bytes })| PrefixObject {
            prefix: Blob(prefix),
            keys: *keys,
            bytes: *bytes,
        });
        let Sum { keys, bytes } = largest.others;
        out.json(&DuObject {
            v: VERSION,
            keys: total.keys,
            bytes: total.bytes,
            prefixes: prefixes.collect(),
            others: OthersObject { prefixes: largest.left_out, keys, bytes },
            read_index: reading.lowest_read_index().0,
            age_seconds: age,
        })?;
    } else {
        print(&largest, total, out)?;
        out.flush()?;
        if let Some(age) = age {
            age.print();
        }
    }
    reading.note_if_interrupted();
    Ok(Exit::Done)
}

/// The length of a string, or the memory that the elements of a collection take.
pub fn value_bytes(content: &Content) -> u64 {
    match content {
        Content::Length(length) => u64::from(*length),
        Content::Value(value) => value.len() as u64,
        Content::Collection(collection) => collection.bytes,
    }
}

fn print(largest: &Largest, total: Sum, out: &mut Output) -> Result<(), CliError> {
    let share = |bytes: u64| format!("{:.0}%", 100.0 * bytes as f64 / total.bytes.max(1) as f64);
    let row = |sum: Sum, name: String| {
        vec![output::bytes(sum.bytes), share(sum.bytes), output::count(sum.keys), name]
    };
    let mut table = Table::new(&[">SIZE", ">SHARE", ">KEYS", "PREFIX"]);
    for (prefix, sum) in &largest.prefixes {
        table.row(row(*sum, output::quoted_within(prefix, out.width().saturating_sub(32))), None);
    }
    if largest.left_out > 0 {
        let name = format!("{} more", output::counted(largest.left_out, "prefix", "prefixes"));
        table.row(row(largest.others, name), Some(DIM));
    }
    out.table(&table)?;
    let keys = output::counted(total.keys, "key", "keys");
    let bytes = output::bytes(total.bytes);
    out.line(styled(DIM, format!("{keys}, {bytes} with their values")))
}
