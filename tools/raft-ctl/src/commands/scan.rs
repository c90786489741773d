//! `scan` and `export`: print keys in order, all as of one entry.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use raft_node::client::{Page, Record, Seen};
use raft_node::kv::{MAX_KEY_BYTES, Scan};
use raft_node::model::Index;
use serde::Serialize;

use super::answers;
use crate::age::Age;
use crate::cli::{KeysArgs, ScanArgs};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::output::{self, Blob, DIM, Output, VERSION, styled};
use crate::progress::Progress;

/// A key, as `--json` and `export` print it.
#[derive(Serialize)]
struct RecordObject<'a> {
    key: Blob<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Blob<'a>>,
    version: u64,
    mod_index: u64,
}

/// The last line of `scan --json`.
#[derive(Serialize)]
struct EndObject<'a> {
    v: u32,
    end: bool,
    keys: u64,
    read_index: u64,
    cursor: Option<Blob<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    age_seconds: Option<Age>,
}

impl<'a> From<&'a Record> for RecordObject<'a> {
    fn from(record: &'a Record) -> RecordObject<'a> {
        RecordObject {
            key: Blob(&record.key),
            value: record.value.as_deref().map(Blob),
            version: record.version,
            mod_index: record.mod_index.0,
        }
    }
}

pub(crate) fn scan(args: &ScanArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let mut reading = Reading::new(context, &args.keys, args.limit, args.keys_only)?;
    let (mut oldest, room) = (None, answers::room(args.full, out));
    reading.each_page(|page, _| {
        oldest = Age::of(page, context).map(|age| age.or_older(oldest));
        for record in &page.answer.records {
            if out.is_json() {
                out.json(&RecordObject::from(record))?;
            } else {
                out.line(answers::pair(&record.key, record.value.as_deref(), room))?;
            }
        }
        out.flush()
    })?;
    reading.note_moments();
    let cursor = reading.cursor.as_deref();
    if out.is_json() {
        let (keys, cursor) = (reading.keys_read, cursor.map(Blob));
        // If a node failed in the middle, the pages are of several entries. A watch from the lowest
        // one repeats some changes, and misses none.
        let read_index = reading.moments.map_or(0, |(lowest, _)| lowest.0);
        let age_seconds = oldest;
        out.json(&EndObject { v: VERSION, end: true, keys, read_index, cursor, age_seconds })?;
        return Ok(Exit::Done);
    }
    if out.is_terminal() {
        let on = if args.keys.reverse { "--to" } else { "--from" };
        let more = cursor.map_or(String::new(), |cursor| {
            format!("; more follow: {on} {}", output::shell_quoted(cursor))
        });
        let keys = output::counted(reading.keys_read, "key", "keys");
        out.line(styled(DIM, format!("{keys}{more}")))?;
    }
    if let Some(age) = oldest {
        out.flush()?;
        age.print();
    }
    Ok(Exit::Done)
}

pub(crate) fn export(
    keys: &KeysArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut reading = Reading::new(context, keys, None, false)?;
    let mut progress = Progress::counting("exported", !out.is_terminal());
    let result = reading.each_page(|page, keys_read| {
        for record in &page.answer.records {
            out.json(&RecordObject::from(record))?;
        }
        progress.set(keys_read);
        out.flush()
    });
    if let Err(error) = result {
        progress.clear();
        out.flush()?;
        return Err(reading.stopped(error));
    }
    progress.finish(&format!("{} keys exported", output::count(reading.keys_read)));
    reading.note_moments();
    Ok(Exit::Done)
}

fn bounded<'a>(what: &str, key: &'a OsString) -> Result<&'a [u8], CliError> {
    let bytes = key.as_bytes();
    if bytes.len() <= MAX_KEY_BYTES as usize {
        return Ok(bytes);
    }
    let message = format!("{what} has {} bytes, {MAX_KEY_BYTES} are allowed", bytes.len());
    Err(CliError::new(Code::TooLarge, message).hint("nothing was sent"))
}

/// Reads keys in order: all as of one entry, if no node fails in the middle.
struct Reading<'a> {
    context: &'a Context,
    scan: Scan<'a>,
    /// How many keys are requested.
    limit: u64,
    /// Where the next page begins, or `None` after the last page. In reverse order, the next page
    /// begins below this key.
    cursor: Option<Vec<u8>>,
    /// How many keys were read so far.
    keys_read: u64,
    /// The lowest and the highest entry as of which a page was read.
    moments: Option<(Index, Index)>,
}

impl<'a> Reading<'a> {
    fn new(
        context: &'a Context,
        keys: &'a KeysArgs,
        limit: Option<u64>,
        keys_only: bool,
    ) -> Result<Reading<'a>, CliError> {
        let scan = Scan {
            prefix: bounded("PREFIX", &keys.prefix)?,
            from: bounded("--from", &keys.from)?,
            to: bounded("--to", &keys.to)?,
            backward: keys.reverse,
            keys_only,
            ..Scan::ALL
        };
        let limit = limit.unwrap_or(u64::MAX);
        let cursor = Some(scan.cursor().to_vec());
        Ok(Reading { context, scan, limit, cursor, keys_read: 0, moments: None })
    }

    /// Passes every page to `each`, with the number of keys so far. If a node fails in the middle,
    /// another one continues with a later state.
    fn each_page(
        &mut self,
        mut each: impl FnMut(&Seen<Page>, u64) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut client = self.context.client();
        while let Some(cursor) = self.cursor.clone().filter(|_| self.keys_read < self.limit) {
            let before = self.keys_read;
            let limit = u32::try_from(self.limit - before).unwrap_or(u32::MAX);
            let scan = Scan { limit, ..self.scan.behind(&cursor) };
            let pages = client.pages(&scan);
            for page in pages.map_err(|failure| explain::failed(&failure, self.context))? {
                let page = match page {
                    Ok(page) => page,
                    Err(interrupted) if self.keys_read == before => {
                        return Err(CliError::new(Code::TimedOut, interrupted.to_string())
                            .hint("try again, or see `raft-ctl status`"));
                    }
                    Err(_) => break,
                };
                self.keys_read += page.answer.records.len() as u64;
                let at = page.read_index;
                let (lowest, highest) = self.moments.unwrap_or((at, at));
                self.moments = Some((lowest.min(at), highest.max(at)));
                each(&page, self.keys_read)?;
                self.cursor = page.answer.cursor;
            }
        }
        Ok(())
    }

    /// Prints a note if not all keys are as of one entry.
    fn note_moments(&self) {
        if let Some((lowest, highest)) = self.moments.filter(|(lowest, highest)| lowest != highest)
        {
            let (lowest, highest) = (output::count(lowest.0), output::count(highest.0));
            output::note(&format!(
                "note: a node failed in the middle, so the keys were read between entries {lowest} and \
                 {highest}, not at one moment: of a key that was changed meanwhile, you may see the old \
                 or the new value"
            ));
        }
    }

    /// Adds to the error how far the command got.
    fn stopped(&self, error: CliError) -> CliError {
        let next = self.cursor.as_deref().unwrap_or_default();
        let (before, on) = match self.scan.backward {
            true => ("below", "--to"),
            false => ("equal to or above", "--from"),
        };
        error.detail(format!(
            "{} keys were printed; the next one is {before} {}: continue with {on}",
            output::count(self.keys_read),
            output::quoted(next)
        ))
    }
}
