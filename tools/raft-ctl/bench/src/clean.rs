//! `bench clean`: deletes the keys that benchmarks have written.

use raft_client::{Client, ClientError, Options, Record};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Output};
use raft_ctl_core::progress::Progress;
use raft_state::kv::{Action, MAX_RANGE_KEYS, Scan, TransactionBuilder};
use raft_wire::Consistency;
use serde::Serialize;

use super::plan::KEY_PREFIX;

/// The scan page size, which is the maximum number of keys that one transaction may delete.
const KEYS_PER_PAGE: u32 = MAX_RANGE_KEYS as u32;

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct CleanSummary {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    deleted: u64,
    /// The number of keys that have the benchmark prefix but weren't written by a benchmark.
    kept: u64,
}

/// Suggests `bench clean` for the cluster of `context`.
pub(super) fn hint(context: &Context) -> String {
    format!("`{} bench clean` deletes the keys", context.command_prefix())
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let dry_run = context.global.dry_run;
    let mut summary =
        CleanSummary { v: output::JSON_VERSION, outcome: "ok", dry_run, deleted: 0, kept: 0 };
    let options = Options { consistency: Consistency::Linearizable, ..context.client_options() };
    let result =
        delete_bench_keys(&mut Client::from_setup(options.with_auth(&context.auth)), &mut summary);
    let deleted_keys = output::pluralize(summary.deleted, "key", "keys");
    if let Err(error) = result {
        let is_partial = summary.deleted > 0 && !dry_run;
        let detail = is_partial
            .then(|| format!("deleted {deleted_keys} so far; run the command again for the rest"));
        return Err(diagnose::to_cli_error(&error, context).details(detail));
    }
    if out.is_json() {
        return out.print_json(&summary).map(|()| Exit::Success);
    }
    out.print_line(format!("{} {deleted_keys}", if dry_run { "would delete" } else { "deleted" }))?;
    if summary.kept > 0 {
        let unrelated_keys = output::pluralize(summary.kept, "key", "keys");
        out.print_line(format!(
            "kept {unrelated_keys} under {} that no benchmark writes",
            output::quote(KEY_PREFIX)
        ))?;
    }
    Ok(Exit::Success)
}

fn delete_bench_keys(client: &mut Client, summary: &mut CleanSummary) -> Result<(), ClientError> {
    let mut progress = Progress::counter("keys");
    let scan = Scan { prefix: KEY_PREFIX, limit: KEYS_PER_PAGE, keys_only: true, ..Scan::ALL };
    let mut cursor = Some(Vec::new());
    while let Some(from) = cursor {
        let page = client.scan(&scan.next_page(&from))?.answer;
        for adjacent_records in page.records.split(is_unrelated_key) {
            if !summary.dry_run {
                delete_range(client, adjacent_records)?;
            }
            summary.deleted += adjacent_records.len() as u64;
        }
        summary.kept +=
            page.records.iter().filter(|record| is_unrelated_key(record)).count() as u64;
        progress.set_position(summary.deleted);
        cursor = page.cursor;
    }
    Ok(())
}

/// Whether the key doesn't have the form of a benchmark key: the prefix followed by digits.
fn is_unrelated_key(record: &Record) -> bool {
    let number = record.key.strip_prefix(KEY_PREFIX).unwrap_or_default();
    number.is_empty() || !number.iter().all(u8::is_ascii_digit)
}

/// Deletes a run of adjacent keys with one range deletion.
fn delete_range(client: &mut Client, adjacent_records: &[Record]) -> Result<(), ClientError> {
    let Some((first, last)) = adjacent_records.first().zip(adjacent_records.last()) else {
        return Ok(());
    };
    let after_last = [&last.key[..], &[0]].concat();
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::DeleteRange {
        from: &first.key,
        to: &after_last,
        most: KEYS_PER_PAGE,
    });
    client.transact(&builder.transaction().expect("a scan returns valid keys")).map(drop)
}
