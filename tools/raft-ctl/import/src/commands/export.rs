//! `export`: prints keys as JSON lines for `import`, or as Redis commands.
//!
//! Records are printed as the scan returns them. A large collection is split into several records,
//! called *chunks*. If a node fails between two chunks, the scan resumes on another node, where the
//! collection may no longer exist. The chunks that were already printed are then retracted.

use std::collections::HashMap;

use bytes::Bytes;
use raft_commands::redis::typed_scan::{ScanDetail, TypedRecord};
use raft_ctl_args::{ExportArgs, ExportFormat};
use raft_ctl_core::commands::scan::{RecordObject, format_key_argument, scan_from_args};
use raft_ctl_core::commands::scanner::KeyScanner;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Blob, Output};
use raft_ctl_core::progress::Progress;
use raft_state::kv::MapKind;
use serde_json::json;

use crate::redis::PipeEncoder;

/// An expiry time that is certainly in the past, in Unix milliseconds.
const ALREADY_EXPIRED_MS: i64 = 0;

/// The expiry time of each key in a page, in Unix milliseconds, or `None` for a permanent key. The
/// lookup happens after the scan, so a key that has disappeared in between is missing.
type ExpiryTimes = HashMap<Vec<u8>, Option<i64>>;

/// Prints records in one of the two formats.
struct RecordPrinter {
    /// Encodes records as Redis commands. If `None`, the output is JSON lines.
    redis_encoder: Option<PipeEncoder>,
    /// Set if the last record was a collection chunk with more to follow.
    partial: Option<PartialCollection>,
}

/// A collection whose last chunk is still to come.
struct PartialCollection {
    key: Bytes,
    kind: MapKind,
    expires_at_ms: Option<i64>,
}

pub fn run(args: &ExportArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let redis_encoder = (args.format == ExportFormat::Redis).then(PipeEncoder::default);
    if redis_encoder.is_some() && out.is_terminal() {
        return Err(CliError::usage(
            "Redis commands are binary and can't be printed to a terminal",
        )
        .hint("send them to a file, or to `redis-cli --pipe`"));
    }
    let include_ttl = args.ttl || redis_encoder.is_some();
    let mut scanner = KeyScanner::new(context, scan_from_args(&args.keys)?, ScanDetail::Full);
    // On a terminal, the progress line would interleave with the keys.
    let mut progress =
        if out.is_terminal() { Progress::hidden() } else { Progress::counter("exported") };
    let mut printer = RecordPrinter { redis_encoder, partial: None };
    let result = scanner.for_each_page(|page, keys_read| {
        let keys: Vec<_> = page.answer.records.iter().map(|record| &record.key[..]).collect();
        let expiry_times = if include_ttl {
            Some(context.request(|client| crate::expiry_times(client, &keys))?)
        } else {
            None
        };
        for record in &page.answer.records {
            printer.print(record, expiry_times.as_ref(), out)?;
        }
        progress.set_position(keys_read);
        out.flush()
    });
    if let Err(error) = result {
        progress.clear();
        out.flush()?;
        return Err(add_resume_position(&scanner, error, context));
    }
    printer.retract_partial(out)?;
    let ttl_note = if include_ttl { "" } else { ", without TTLs: --ttl keeps them" };
    progress.finish(&format!(
        "{} exported{ttl_note}",
        output::pluralize(scanner.keys_read, "key", "keys")
    ));
    scanner.print_notes();
    if let Some(staleness) = scanner.staleness {
        staleness.print();
    }
    Ok(Exit::Success)
}

impl RecordPrinter {
    /// Prints one record. `expiry_times` is `None` if TTLs aren't exported.
    fn print(
        &mut self,
        record: &TypedRecord,
        expiry_times: Option<&ExpiryTimes>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let chunk = record.collection();
        let is_continuation = chunk.is_some_and(|chunk| chunk.offset > 0);
        let partial = if is_continuation { self.partial.take() } else { None };
        // If a partial collection is still pending, this record doesn't continue it.
        self.retract_partial(out)?;
        let expires_at_ms = match (expiry_times, partial) {
            (None, _) => None,
            // All chunks of a collection have the same expiry time.
            (Some(_), Some(partial)) => partial.expires_at_ms,
            // A key that has expired since the scan began must not become permanent.
            (Some(expiry_times), None) => {
                expiry_times.get(&record.key[..]).copied().unwrap_or(Some(ALREADY_EXPIRED_MS))
            }
        };
        if let Some(chunk) = chunk.filter(|chunk| chunk.has_more) {
            let key = record.key.clone();
            self.partial = Some(PartialCollection { key, kind: chunk.kind, expires_at_ms });
        }
        match &mut self.redis_encoder {
            Some(encoder) => out.write_raw(&encoder.encode_record(record, expires_at_ms)),
            None => out.print_json(&RecordObject::for_export(record, expires_at_ms)),
        }
    }

    /// Retracts a partially printed collection whose remaining chunks won't arrive, because it
    /// changed during a failover. For JSON, this prints an empty collection, which makes `import`
    /// delete the key.
    fn retract_partial(&mut self, out: &mut Output) -> Result<(), CliError> {
        let Some(PartialCollection { key, kind, .. }) = self.partial.take() else { return Ok(()) };
        match &mut self.redis_encoder {
            Some(encoder) => out.write_raw(&encoder.encode_delete(&key)),
            None => {
                out.print_json(&json!({ "key": Blob(&key), "type": kind.name(), "elements": [] }))
            }
        }
    }
}

/// Adds the number of exported keys and the key to resume from to `error`.
fn add_resume_position(scanner: &KeyScanner<'_>, error: CliError, context: &Context) -> CliError {
    let next_key = scanner.cursor.as_deref().unwrap_or_default();
    let option = if scanner.scan.backward { "--to" } else { "--from" };
    error.detail(format!(
        "{} keys were printed: for the rest, run it again with `{option} {}`, and append the output",
        output::format_count(scanner.keys_read),
        format_key_argument(next_key, context)
    ))
}
