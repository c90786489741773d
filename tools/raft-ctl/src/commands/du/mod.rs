//! `du`: show which prefixes take the most space.

mod usage;

use std::os::unix::ffi::OsStrExt;

use raft_node::kv::{KeyRange, RangeQuery};
use raft_node::model::Index;
use serde::Serialize;

use self::usage::{Largest, Sum, Usage};
use crate::age::Age;
use crate::cli::DuArgs;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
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

/// What was read, and as of which entries.
struct Reading {
    largest: Largest,
    /// The lowest and the highest entry. They differ if a node failed in the middle.
    moments: (Index, Index),
    age: Option<Age>,
}

pub(crate) fn run(args: &DuArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let Reading { largest, moments: (lowest, highest), age } = read(args, context)?;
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
            read_index: lowest.0,
            age_seconds: age,
        })?;
    } else {
        print(&largest, total, out)?;
        out.flush()?;
        if let Some(age) = age {
            age.print();
        }
    }
    if lowest != highest {
        output::note(&format!(
            "note: a node failed in the middle, so the keys were read between entries {} and {}, not \
             at one moment",
            output::count(lowest.0),
            output::count(highest.0)
        ));
    }
    Ok(Exit::Done)
}

/// Reads the keys and the lengths of their values. If a node fails in the middle, another one
/// continues with a later state.
fn read(args: &DuArgs, context: &Context) -> Result<Reading, CliError> {
    let prefix = args.prefix.as_bytes();
    let range = match prefix {
        [] => KeyRange::all(),
        _ => KeyRange::prefix(input::key(&args.prefix)?),
    };
    let mut usage = Usage::new(prefix.len(), args.depth, args.delimiter.as_bytes(), args.limit);
    let mut progress = Progress::counting("keys read", true);
    let (mut moments, mut age, mut keys_read) = (None, None, 0);
    let mut client = context.client();
    let mut next = Some(range.from().to_vec());
    while let Some(from) = next.take() {
        let to = range.to().unwrap_or_default();
        let query = RangeQuery { keys_only: true, ..RangeQuery::new(&from, to) };
        let pages = client.inspected_pages(&query);
        for page in pages.map_err(|failure| explain::failed(&failure, context))? {
            let page = match page {
                Ok(page) => page,
                Err(interrupted) if interrupted.next == from => {
                    return Err(CliError::new(Code::TimedOut, interrupted.to_string())
                        .hint("try again, or see `raft-ctl status`"));
                }
                Err(interrupted) => {
                    next = Some(interrupted.next);
                    break;
                }
            };
            for key in &page.answer {
                usage.add(&key.key, u64::from(key.length));
            }
            keys_read += page.answer.len() as u64;
            progress.set(keys_read);
            let at = page.read_index;
            let (lowest, highest) = moments.unwrap_or((at, at));
            moments = Some((lowest.min(at), highest.max(at)));
            age = Age::of(&page, context).map(|age_of_page| age_of_page.or_older(age));
        }
    }
    Ok(Reading { largest: usage.finish(), moments: moments.unwrap_or_default(), age })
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
    let (keys, bytes) = (output::counted(total.keys, "key", "keys"), output::bytes(total.bytes));
    out.line(styled(DIM, format!("{keys}, {bytes} with their values")))
}
