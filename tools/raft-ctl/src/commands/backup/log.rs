//! `backup log`: print archived entries, so that an operator can find the one that did harm.

use raft_node::model::{EntryRef, Index};
use serde::Serialize;
use serde_json::{Map, Value};

use super::{check_is_unique, open, read_logs};
use crate::archive::{Name, WallTime};
use crate::cli::ArchivedLogArgs;
use crate::commands::log::{Content, shortened};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

#[derive(Serialize)]
struct EntryObject {
    index: u64,
    term: u64,
    time: WallTime,
    #[serde(rename = "type")]
    kind: String,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

pub(super) fn run(args: &ArchivedLogArgs, out: &mut Output) -> Result<Exit, CliError> {
    let (reader, catalog) = open(&args.archive)?;
    check_is_unique(args.end.until, &catalog)?;
    let is_early =
        |index, time| args.from.is_some_and(|from| from.compared_to(index, time).is_gt());
    let is_late =
        |index, time| args.end.until.is_some_and(|end| end.compared_to(index, time).is_lt());
    let mut names: Vec<Name> = catalog.logs;
    names.retain(|name| !is_early(name.last.index, name.moment.wall));
    let mut exit = Exit::Done;
    let mut printed: Option<Index> = None;
    for read in read_logs(&reader, &names) {
        let file = match read? {
            Ok(file) => file,
            Err(finding) => {
                log::warn!("{finding}");
                exit = Exit::Corrupt;
                continue;
            }
        };
        for entry in file.entries.iter().flat_map(|batch| batch.iter()) {
            let index = entry.id().index;
            let time = file.name.moment.at(entry.time()).wall;
            // Files may overlap.
            if Some(index) <= printed || is_early(index, time) {
                continue;
            }
            if is_late(index, time) {
                return Ok(exit);
            }
            if let Some(expected) = printed.map(Index::next).filter(|expected| *expected < index) {
                log::warn!("the archive lacks entries {expected} to {}", index.previous());
            }
            print(entry, time, out)?;
            printed = Some(index);
        }
    }
    Ok(exit)
}

fn print(entry: EntryRef<'_>, time: WallTime, out: &mut Output) -> Result<(), CliError> {
    let id = entry.id();
    let room = (out.is_terminal() && !out.is_json()).then(|| out.width());
    let Content { kind, text, fields } = Content::of_payload(entry.kind(), entry.payload(), room);
    if out.is_json() {
        return out.json(&EntryObject { index: id.index.0, term: id.term.0, time, kind, fields });
    }
    let line = format!("{:<8} {time} {kind:<5} {text}", id.index.0);
    out.line(shortened(line.trim_end(), room.unwrap_or(usize::MAX)))
}
