//! `export`: print keys as the lines that `import` reads, or as commands for Redis.
//!
//! Records are printed as the scan returns them, and a large collection has several: its *parts*.
//! If a node fails between two parts, the scan continues at another node, where the collection may
//! be gone. The parts that were already printed are then withdrawn.

use std::collections::HashMap;

use bytes::Bytes;
use raft_commands::redis::typed_scan::{Detail, TypedRecord};
use raft_ctl_args::{ExportArgs, ExportFormat};
use raft_state::kv::MapKind;
use serde_json::json;

use super::reading::Reading;
use super::scan::{RecordObject, scan_of};
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::import::{self, redis::Pipe};
use crate::output::{self, Blob, Output};
use crate::progress::Progress;

/// A deadline that has certainly passed, in milliseconds since 1970.
const LONG_AGO_MS: i64 = 0;

/// When each key of a page expires, in milliseconds since 1970; `None` for a permanent key. The
/// look-up follows the scan, so a key that has disappeared in between is missing.
type Deadlines = HashMap<Vec<u8>, Option<i64>>;

/// Prints records in one of the two formats.
struct Printer {
    /// Makes the commands for Redis. Without it, the output is JSON lines.
    pipe: Option<Pipe>,
    /// Set if the last record has announced a further part.
    unfinished: Option<Unfinished>,
}

/// A collection whose last part is still to come.
struct Unfinished {
    key: Bytes,
    kind: MapKind,
    expires_at_ms: Option<i64>,
}

pub fn run(args: &ExportArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let pipe = (args.format == ExportFormat::Redis).then(Pipe::default);
    if pipe.is_some() && out.is_terminal() {
        return Err(CliError::usage("the commands for Redis aren't text for a terminal")
            .hint("send them to a file, or to `redis-cli --pipe`"));
    }
    let has_ttl = args.ttl || pipe.is_some();
    let mut reading = Reading::new(context, scan_of(&args.keys)?, Detail::All);
    // On a terminal, the line of progress would mix with the keys.
    let mut progress =
        if out.is_terminal() { Progress::hidden() } else { Progress::counting("exported") };
    let mut printer = Printer { pipe, unfinished: None };
    let result = reading.each_page(|page, keys_read| {
        let keys: Vec<_> = page.answer.records.iter().map(|record| &record.key[..]).collect();
        let deadlines = match has_ttl {
            true => Some(context.request(|client| import::deadlines(client, &keys))?),
            false => None,
        };
        for record in &page.answer.records {
            printer.print(record, deadlines.as_ref(), out)?;
        }
        progress.set(keys_read);
        out.flush()
    });
    if let Err(error) = result {
        progress.clear();
        out.flush()?;
        return Err(stopped(&reading, error));
    }
    printer.withdraw_unfinished(out)?;
    let omitted = if has_ttl { "" } else { ", without times to live: --ttl keeps them" };
    progress.finish(&format!("{} keys exported{omitted}", output::count(reading.keys_read)));
    reading.note_if_interrupted();
    Ok(Exit::Done)
}

impl Printer {
    /// `deadlines` is `None` if times to live aren't exported.
    fn print(
        &mut self,
        record: &TypedRecord,
        deadlines: Option<&Deadlines>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let part = record.collection();
        let is_later_part = part.is_some_and(|part| part.offset > 0);
        let earlier_parts = if is_later_part { self.unfinished.take() } else { None };
        // If there is still an unfinished collection, this record doesn't continue it.
        self.withdraw_unfinished(out)?;
        let expires_at_ms = match (deadlines, earlier_parts) {
            (None, _) => None,
            // All parts of a collection have the same deadline.
            (Some(_), Some(earlier_parts)) => earlier_parts.expires_at_ms,
            // A key that has expired since the scan began must not become permanent.
            (Some(deadlines), None) => {
                deadlines.get(&record.key[..]).copied().unwrap_or(Some(LONG_AGO_MS))
            }
        };
        if let Some(part) = part.filter(|part| part.has_more) {
            let key = record.key.clone();
            self.unfinished = Some(Unfinished { key, kind: part.kind, expires_at_ms });
        }
        match &mut self.pipe {
            Some(pipe) => out.raw(&pipe.record(record, expires_at_ms)),
            None => out.json(&RecordObject::for_export(record, expires_at_ms)),
        }
    }

    /// Takes back the parts of a collection whose rest won't come, because it changed while a node
    /// failed. For JSON, this prints an empty collection, which makes `import` delete the key.
    fn withdraw_unfinished(&mut self, out: &mut Output) -> Result<(), CliError> {
        let Some(Unfinished { key, kind, .. }) = self.unfinished.take() else { return Ok(()) };
        match &mut self.pipe {
            Some(pipe) => out.raw(&pipe.delete(&key)),
            None => out.json(&json!({ "key": Blob(&key), "type": kind.name(), "elements": [] })),
        }
    }
}

/// Adds to the error how far the command got.
fn stopped(reading: &Reading<'_>, error: CliError) -> CliError {
    let next = reading.cursor.as_deref().unwrap_or_default();
    let (position, option) = match reading.scan.backward {
        true => ("below", "--to"),
        false => ("equal to or above", "--from"),
    };
    error.detail(format!(
        "{} keys were printed; the next one is {position} {}: continue with {option}",
        output::count(reading.keys_read),
        output::quoted(next)
    ))
}
