//! `bench clean`: deletes the keys that benchmarks have written.

use raft_client::{Client, ClientError, Record};
use raft_ctl_core::commands::scanner::for_each_current_page;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Output};
use raft_ctl_core::progress::Progress;
use raft_state::kv::{Action, TransactionBuilder};
use serde::Serialize;

use super::footprint::{BENCH_KEYS, KEYS_PER_PAGE, is_from_benchmark};
use super::plan::KEY_PREFIX;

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
    let result = delete_bench_keys(context, &mut summary);
    let deleted_keys = output::pluralize(summary.deleted, "key", "keys");
    if let Err(error) = result {
        let is_partial = summary.deleted > 0 && !dry_run;
        let detail = is_partial
            .then(|| format!("deleted {deleted_keys} so far; run the command again for the rest"));
        return Err(error.details(detail));
    }
    if out.is_json() {
        return out.print_json(&summary).map(|()| Exit::Success);
    }
    out.print_line(format!("{} {deleted_keys}", if dry_run { "would delete" } else { "deleted" }))?;
    if summary.kept > 0 {
        let unrelated_keys = output::pluralize(summary.kept, "key", "keys");
        out.print_line(format!(
            "kept {unrelated_keys} under {} that no benchmark has written",
            output::quote(KEY_PREFIX)
        ))?;
    }
    Ok(Exit::Success)
}

fn delete_bench_keys(context: &Context, summary: &mut CleanSummary) -> Result<(), CliError> {
    let mut progress = Progress::counter("keys");
    for_each_current_page(BENCH_KEYS, context, |records| {
        let deleted_before = summary.deleted;
        for adjacent_records in records.split(|record| !is_from_benchmark(record)) {
            if !summary.dry_run {
                context.request(|client| delete_range(client, adjacent_records))?;
            }
            summary.deleted += adjacent_records.len() as u64;
        }
        summary.kept += records.len() as u64 - (summary.deleted - deleted_before);
        progress.set_position(summary.deleted);
        Ok(())
    })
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
