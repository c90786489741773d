//! `bench clean`: deletes the keys that benchmarks have written.

use std::os::unix::ffi::OsStrExt;

use raft_client::{Client, Failure, Options, Record};
use raft_state::kv::{Action, MAX_RANGE_KEYS, Scan, TransactionBuilder};
use raft_wire::Consistency;
use serde::Serialize;

use super::plan::PREFIX;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::output::{self, Output};
use crate::progress::Progress;

/// As many keys as one transaction may delete.
const PAGE_KEYS: u32 = MAX_RANGE_KEYS as u32;

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Cleaned {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    deleted: u64,
    /// Keys with the same prefix that no benchmark writes.
    kept: u64,
}

/// The command that cleans the cluster of this context.
pub(super) fn command(context: &Context) -> String {
    let mut command = "raft-ctl".to_owned();
    if let Some(path) = &context.global.config {
        command += &format!(" -c {}", output::shell_quoted(path.as_os_str().as_bytes()));
    }
    if !context.global.endpoints.is_empty() {
        let endpoints = context.global.endpoints.join(",");
        command += &format!(" -e {}", output::shell_quoted(endpoints.as_bytes()));
    }
    command + " bench clean"
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let dry_run = context.global.dry_run;
    let mut cleaned = Cleaned { v: output::VERSION, outcome: "ok", dry_run, deleted: 0, kept: 0 };
    let options = Options { consistency: Consistency::Linearizable, ..context.options() };
    let result = delete_all(&mut Client::with(options.with(&context.access)), &mut cleaned);
    let keys = output::counted(cleaned.deleted, "key", "keys");
    if let Err(failure) = result {
        let has_begun = cleaned.deleted > 0 && !dry_run;
        let detail = has_begun.then(|| format!("deleted {keys} before; repeat it for the rest"));
        return Err(explain::failed(&failure, context).details(detail));
    }
    if out.is_json() {
        return out.json(&cleaned).map(|()| Exit::Done);
    }
    out.line(format!("{} {keys}", if dry_run { "would delete" } else { "deleted" }))?;
    if cleaned.kept > 0 {
        let kept = output::counted(cleaned.kept, "key", "keys");
        out.line(format!("kept {kept} under {} that no benchmark writes", output::quoted(PREFIX)))?;
    }
    Ok(Exit::Done)
}

fn delete_all(client: &mut Client, cleaned: &mut Cleaned) -> Result<(), Failure> {
    let mut progress = Progress::counting("keys");
    let all = Scan { prefix: PREFIX, limit: PAGE_KEYS, keys_only: true, ..Scan::ALL };
    let mut cursor = Some(Vec::new());
    while let Some(from) = cursor {
        let page = client.scan(&all.behind(&from))?.answer;
        for neighbours in page.records.split(is_foreign) {
            if !cleaned.dry_run {
                delete(client, neighbours)?;
            }
            cleaned.deleted += neighbours.len() as u64;
        }
        cleaned.kept += page.records.iter().filter(|record| is_foreign(record)).count() as u64;
        progress.set(cleaned.deleted);
        cursor = page.cursor;
    }
    Ok(())
}

/// Whether the key is anything but the prefix and a number.
fn is_foreign(record: &Record) -> bool {
    let number = record.key.strip_prefix(PREFIX).unwrap_or_default();
    number.is_empty() || !number.iter().all(u8::is_ascii_digit)
}

/// Deletes keys between which no other key lies.
fn delete(client: &mut Client, neighbours: &[Record]) -> Result<(), Failure> {
    let Some((first, last)) = neighbours.first().zip(neighbours.last()) else { return Ok(()) };
    let after_last = [&last.key[..], &[0]].concat();
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::DeleteRange { from: &first.key, to: &after_last, most: PAGE_KEYS });
    client.transact(&builder.transaction().expect("a scan returns valid keys")).map(drop)
}
