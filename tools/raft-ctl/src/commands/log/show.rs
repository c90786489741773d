//! `log show`: print everything about one entry.

use raft_node::model::Index;
use raft_node::storage::StoredEntry;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::entry::{Content, EntryObject};
use super::open;
use crate::cli::ShowArgs;
use crate::codes::Code;
use crate::error::CliError;
use crate::exit::Exit;
use crate::log_time;
use crate::output::{self, BOLD, Output, OwnedBlob, styled};

/// How many bytes of a payload are shown without `--full`.
const SHOWN_BYTES: usize = 512;

pub(super) fn run(args: &ShowArgs, out: &mut Output) -> Result<Exit, CliError> {
    let inspection = open(&args.dir)?;
    let index = Index(args.index);
    let mut found = None;
    inspection.entries(index, index, &mut |entry| {
        found = Some(entry);
        false
    })?;
    let Some(entry) = found else {
        let holds = match inspection.range()? {
            Some((first, last)) => format!("holds {first}..{last}"),
            None => "is empty".to_owned(),
        };
        let message = format!("there is no entry {index}: the log {holds}");
        return Err(CliError::new(Code::NotFound, message));
    };
    if out.is_json() {
        out.json(&EntryObject::new(&entry))?;
    } else {
        text(&entry, args.full, out)?;
        out.flush()?;
        log_time::compare_entry(entry.header.id.index.0, entry.header.time.0);
    }
    Ok(Exit::Done)
}

fn text(entry: &StoredEntry, full: bool, out: &mut Output) -> Result<(), CliError> {
    let content = Content::of(entry, None);
    out.line(styled(BOLD, format!("entry {}  {}", entry.header.id.index, content.kind)))?;
    out.line(format!("  term      {}", entry.header.id.term))?;
    out.line(format!("  log time  {}", output::wall_time(entry.header.time.0)))?;
    out.line(format!("  bytes     {}", entry.encoded_bytes))?;
    out.line(format!("  crc       {:08x}, correct", entry.checksum))?;
    out.line(format!("  segment   {}", entry.segment))?;
    let end = if entry.ends_block { ", last entry of its block" } else { "" };
    out.line(format!("  offset    {:#x}{end}", entry.offset))?;
    let name_columns = content.fields.keys().map(String::len).max().unwrap_or(0).max(9);
    let room = if full { usize::MAX } else { out.width().saturating_sub(name_columns + 3) };
    for (name, value) in &content.fields {
        let mut name = name.as_str();
        for line in field(value, room) {
            out.line(format!("  {name:<name_columns$} {line}"))?;
            name = "";
        }
    }
    if entry.payload.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.line(format!("payload, {} bytes", entry.payload.len()))?;
    let shown = if full { usize::MAX } else { SHOWN_BYTES };
    for (row, bytes) in entry.payload.chunks(16).take(shown.div_ceil(16)).enumerate() {
        out.line(dumped(row * 16, bytes))?;
    }
    let more = entry.payload.len().saturating_sub(shown) as u64;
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
