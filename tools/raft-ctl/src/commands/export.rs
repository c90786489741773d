//! `export`: print keys as the lines that `import` reads, or as commands for Redis.

use bytes::Bytes;
use raft_node::kv::MapKind;
use raft_node::redis::typed_scan::Detail;
use serde_json::json;

use super::reading::Reading;
use super::scan::{RecordObject, scan_of};
use crate::cli::{ExportArgs, ExportFormat};
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::import::{self, redis::Pipe};
use crate::output::{self, Blob, Output};
use crate::progress::Progress;

/// A collection whose last record is still to come.
struct Unfinished {
    key: Bytes,
    kind: MapKind,
    expires_at_ms: Option<i64>,
}

pub(crate) fn run(
    args: &ExportArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut pipe = (args.format == ExportFormat::Redis).then(Pipe::default);
    if pipe.is_some() && out.is_terminal() {
        return Err(CliError::usage("the commands for Redis aren't text for a terminal")
            .hint("send them to a file, or to `redis-cli --pipe`"));
    }
    let has_ttl = args.ttl || pipe.is_some();
    let mut reading = Reading::new(context, scan_of(&args.keys)?, Detail::All);
    // On a terminal, the line of progress would mix with the keys.
    let mut progress =
        if out.is_terminal() { Progress::hidden() } else { Progress::counting("exported") };
    let mut unfinished: Option<Unfinished> = None;
    let result = reading.each_page(|page, keys_read| {
        let keys: Vec<_> = page.answer.records.iter().map(|record| &record.key[..]).collect();
        let deadlines =
            has_ttl.then(|| context.request(|it| import::deadlines(it, &keys))).transpose()?;
        for record in &page.answer.records {
            let collection = record.collection();
            let continued = unfinished.take_if(|_| collection.is_some_and(|it| it.offset > 0));
            withdraw(unfinished.take(), pipe.as_mut(), out)?;
            let expires_at_ms = match (&deadlines, continued) {
                (None, _) => None,
                (_, Some(before)) => before.expires_at_ms,
                // A key that has expired since the scan began mustn't become permanent.
                (Some(all), None) => all.get(&record.key[..]).copied().unwrap_or(Some(0)),
            };
            unfinished = collection.filter(|it| it.has_more).map(|it| Unfinished {
                key: record.key.clone(),
                kind: it.kind,
                expires_at_ms,
            });
            match &mut pipe {
                Some(pipe) => out.raw(&pipe.record(record, expires_at_ms))?,
                None => out.json(&RecordObject::new(record, true).expiring(expires_at_ms))?,
            }
        }
        progress.set(keys_read);
        out.flush()
    });
    if let Err(error) = result {
        progress.clear();
        out.flush()?;
        return Err(stopped(&reading, error));
    }
    withdraw(unfinished, pipe.as_mut(), out)?;
    progress.finish(&format!("{} keys exported", output::count(reading.keys_read)));
    reading.note_moments();
    Ok(Exit::Done)
}

/// If a collection has changed while a node failed, its lines so far aren't all of it. An empty one makes
/// `import` delete them again.
fn withdraw(
    unfinished: Option<Unfinished>,
    pipe: Option<&mut Pipe>,
    out: &mut Output,
) -> Result<(), CliError> {
    let Some(Unfinished { key, kind, .. }) = unfinished else { return Ok(()) };
    match pipe {
        Some(pipe) => out.raw(&pipe.delete(&key)),
        None => out.json(&json!({ "key": Blob(&key), "type": kind.name(), "elements": [] })),
    }
}

/// Adds to the error how far the command got.
fn stopped(reading: &Reading<'_>, error: CliError) -> CliError {
    let next = reading.cursor.as_deref().unwrap_or_default();
    let (before, on) = match reading.scan.backward {
        true => ("below", "--to"),
        false => ("equal to or above", "--from"),
    };
    error.detail(format!(
        "{} keys were printed; the next one is {before} {}: continue with {on}",
        output::count(reading.keys_read),
        output::quoted(next)
    ))
}
