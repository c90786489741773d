//! `log show`: print everything about one entry.

use raft_ctl_args::{Global, ShowArgs};
use raft_model::Index;
use raft_storage::{LogItem, PlacedEntry};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::source::{Source, print_object};
use crate::codes::Code;
use crate::commands::entries::Selected;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BOLD, Output, OwnedBlob, styled};

/// How many bytes of a payload are shown without `--full`.
const SHOWN_BYTES: usize = 512;

pub(super) fn run(args: &ShowArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let missing =
        || CliError::usage("<INDEX> is missing").hint("as in `raft-ctl -n 3 log show 812`");
    let (dir, index) = args.dir_and_index().ok_or_else(missing)?;
    let index = Index(index);
    let source = Source::open(dir, global)?;
    let checked = source.check_up_to(index).map(|()| Exit::Done);
    let mut shown = None;
    source.read(index..=index, |item| {
        let LogItem::Entry(placed) = item else { return Ok(()) };
        let selected = Selected::alone(placed.entry, source.date(placed.entry.header()));
        shown = Some(match out.is_json() {
            true => print_object(&selected.object(Some(placed)), checked.clone(), out),
            false => text(&selected, placed, args.full, out).and(checked.clone()),
        });
        Ok(())
    })?;
    shown.unwrap_or_else(|| checked.and(Err(not_found(index, &source))))
}

fn not_found(index: Index, source: &Source) -> CliError {
    let holds = match source.view.range() {
        Some((first, last)) => format!("holds {first}..{last}"),
        None => "is empty".to_owned(),
    };
    CliError::new(Code::NotFound, format!("there is no entry {index}: the log {holds}"))
}

fn text(
    selected: &Selected<'_>,
    placed: PlacedEntry<'_>,
    full: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    let entry = placed.entry;
    let date =
        selected.date.known().map_or_else(|| "not in the log".to_owned(), |date| date.to_string());
    out.line(styled(
        BOLD,
        format!("entry {}  {}", entry.id().index, selected.decoded.type_name()),
    ))?;
    out.line(format!("  term      {}", entry.id().term))?;
    out.line(format!("  date      {date}"))?;
    out.line(format!("  log time  {}", output::wall_time(entry.time().0)))?;
    out.line(format!("  bytes     {}", entry.bytes().len()))?;
    out.line(format!("  crc       {:08x}, correct", entry.checksum()))?;
    out.line(format!("  segment   {}", placed.segment))?;
    let end = if placed.ends_block { ", last entry of its block" } else { "" };
    out.line(format!("  offset    {:#x}{end}", placed.offset))?;
    let fields = selected.fields();
    let name_columns = fields.keys().map(String::len).max().unwrap_or(0).max(9);
    let room = if full { usize::MAX } else { out.width().saturating_sub(name_columns + 3) };
    for (name, value) in &fields {
        let mut name = name.as_str();
        for line in field(value, room) {
            out.line(format!("  {name:<name_columns$} {line}"))?;
            name = "";
        }
    }
    if entry.payload().is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.line(format!("payload, {} bytes", entry.payload().len()))?;
    let shown = if full { usize::MAX } else { SHOWN_BYTES };
    for (row, bytes) in entry.payload().chunks(16).take(shown.div_ceil(16)).enumerate() {
        out.line(dumped(row * 16, bytes))?;
    }
    let more = entry.payload().len().saturating_sub(shown) as u64;
    if more > 0 {
        out.line(format!("  ... {} more; --full shows all", output::count(more)))?;
    }
    Ok(())
}

/// The lines of one field.
fn field(value: &Value, room: usize) -> Vec<String> {
    let plain = |value: &Value| match OwnedBlob::deserialize(value) {
        Ok(OwnedBlob(bytes)) if !bytes.is_empty() && bytes.iter().all(u8::is_ascii_graphic) => {
            String::from_utf8_lossy(&bytes).into_owned()
        }
        Ok(OwnedBlob(bytes)) => output::quoted_within(&bytes, room),
        Err(_) => value.to_string(),
    };
    let pair = |(name, value): (&String, &Value)| format!("{name} {}", plain(value));
    let pairs =
        |object: &Map<_, _>| output::flowed(&object.iter().map(pair).collect::<Vec<_>>(), room);
    if let Ok(OwnedBlob(bytes)) = OwnedBlob::deserialize(value) {
        return vec![output::quoted_within(&bytes, room)];
    }
    match value {
        Value::Array(items) => items.iter().flat_map(|item| field(item, room)).collect(),
        Value::Object(fields) => pairs(fields),
        other => vec![other.to_string()],
    }
}

/// `  00000010  75 73 65 72 3a 31                                |user:1|`
fn dumped(offset: usize, bytes: &[u8]) -> String {
    let hexadecimal: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let letter = |byte: &u8| if (0x20..0x7f).contains(byte) { char::from(*byte) } else { '.' };
    let letters: String = bytes.iter().map(letter).collect();
    format!("  {offset:08x}  {:<47}  |{letters}|", hexadecimal.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_in_hexadecimal_and_as_letters_within_80_columns() {
        let line = dumped(16, b"user:1\x00\xff89abcdef");
        assert_eq!(
            line,
            "  00000010  75 73 65 72 3a 31 00 ff 38 39 61 62 63 64 65 66  |user:1..89abcdef|"
        );
        assert!(line.len() <= 80);
    }
}
