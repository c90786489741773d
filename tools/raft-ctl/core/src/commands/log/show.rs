//! `log show`: print everything about one entry.

use raft_ctl_args::{GlobalArgs, LogShowArgs};
use raft_model::Index;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::source::{LogSource, SourceItem, print_json_result};
use crate::codes::ErrorCode;
use crate::commands::entries::{NodeEntry, SelectedEntry};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BOLD, Output, OwnedBlob, styled};

/// How many payload bytes are displayed without `--full`.
const PAYLOAD_PREVIEW_BYTES: usize = 512;

pub(super) fn run(
    args: &LogShowArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let missing_index_error =
        || CliError::usage("<INDEX> is missing").hint("as in `raft-ctl -n 3 log show 812`");
    let (dir, index) = args.dir_and_index().ok_or_else(missing_index_error)?;
    let index = Index(index);
    let mut source = LogSource::open(dir, global)?;
    // Corruption up to this entry fails the command, but only after the entry has been printed.
    let integrity = source.check_integrity_up_to(index).map(|()| Exit::Success);
    let commit = source.commit_index();
    let mut result = None;
    source.read(index..=index, |item| {
        let SourceItem::Entry(stored) = item else { return Ok(()) };
        let selected = SelectedEntry::without_outcome(stored);
        result = Some(if out.is_json() {
            print_json_result(&selected.to_json(Some(stored)), integrity.clone(), out)
        } else {
            print_text(&selected, stored, commit, args.full, out).and(integrity.clone())
        });
        Ok(())
    })?;
    result.unwrap_or_else(|| integrity.and(Err(not_found_error(index, &source))))
}

fn not_found_error(index: Index, source: &LogSource) -> CliError {
    let contents = match source.range() {
        Some((first, last)) if (first..=last).contains(&index) => "was just compacted".to_owned(),
        Some((first, last)) => format!("holds {first}..{last}"),
        None => "is empty".to_owned(),
    };
    CliError::new(ErrorCode::NotFound, format!("there is no entry {index}: the log {contents}"))
}

fn print_text(
    selected: &SelectedEntry<'_>,
    stored: NodeEntry<'_>,
    commit: Option<u64>,
    full: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    let entry = stored.entry;
    let date = selected
        .date
        .wall_clock()
        .map_or_else(|| "not in the log".to_owned(), |date| date.to_string());
    out.print_line(styled(
        BOLD,
        format!("entry {}  {}", entry.id().index, selected.decoded.display_name()),
    ))?;
    out.print_line(format!("  term      {}", entry.id().term))?;
    let committed = match commit {
        _ if selected.is_committed => "yes".to_owned(),
        Some(index) => format!("possibly not: the known commit index is {index}"),
        None => "possibly not: the commit index is unknown".to_owned(),
    };
    out.print_line(format!("  committed {committed}"))?;
    if selected.is_outcome_uncertain() {
        out.print_line("  outcome   may have failed; `log dump --replay` shows it")?;
    }
    out.print_line(format!("  date      {date}"))?;
    out.print_line(format!("  log time  {}", output::format_wall_time(entry.time().0)))?;
    out.print_line(format!("  bytes     {}", entry.bytes().len()))?;
    out.print_line(format!("  crc       {:08x}, correct", entry.checksum()))?;
    if let Some(located) = stored.location {
        out.print_line(format!("  segment   {}", located.segment))?;
        let block_note = if located.ends_block { ", last entry of its block" } else { "" };
        out.print_line(format!("  offset    {:#x}{block_note}", located.offset))?;
    }
    let fields = selected.json_fields();
    // Align the values with those above, whose labels take 9 columns.
    let name_width = fields.keys().map(|key| field_label(key).len()).max().unwrap_or(0).max(9);
    let max_width = if full { usize::MAX } else { out.width().saturating_sub(name_width + 3) };
    for (name, value) in &fields {
        let mut name = field_label(name);
        for line in format_field(value, max_width) {
            out.print_line(format!("  {name:<name_width$} {line}"))?;
            name = "";
        }
    }
    if entry.payload().is_empty() {
        return Ok(());
    }
    out.print_line("")?;
    out.print_line(format!("payload, {} bytes", entry.payload().len()))?;
    let max_bytes = if full { usize::MAX } else { PAYLOAD_PREVIEW_BYTES };
    for (row, bytes) in entry.payload().chunks(16).take(max_bytes.div_ceil(16)).enumerate() {
        out.print_line(hex_dump_line(row * 16, bytes))?;
    }
    let omitted_bytes = entry.payload().len().saturating_sub(max_bytes) as u64;
    if omitted_bytes > 0 {
        out.print_line(format!(
            "  ... {} more; --full shows all",
            output::format_count(omitted_bytes)
        ))?;
    }
    Ok(())
}

/// Returns the usual term for a JSON key.
fn field_label(key: &str) -> &str {
    match key {
        "founder" => "created_by",
        "seats" => "members",
        "standing" => "role",
        "max_answer_bytes" => "max_response_bytes",
        key => key,
    }
}

/// Formats a JSON field's value as lines of text.
fn format_field(value: &Value, max_width: usize) -> Vec<String> {
    let format_scalar = |value: &Value| match OwnedBlob::deserialize(value) {
        Ok(OwnedBlob(bytes)) if !bytes.is_empty() && bytes.iter().all(u8::is_ascii_graphic) => {
            String::from_utf8_lossy(&bytes).into_owned()
        }
        Ok(OwnedBlob(bytes)) => output::quote_truncated(&bytes, max_width),
        Err(_) => value.to_string(),
    };
    let format_pair = |(name, value): (&String, &Value)| {
        format!("{} {}", field_label(name), format_scalar(value))
    };
    let format_object = |object: &Map<_, _>| {
        output::wrap_parts(&object.iter().map(format_pair).collect::<Vec<_>>(), max_width)
    };
    if let Ok(OwnedBlob(bytes)) = OwnedBlob::deserialize(value) {
        return vec![output::quote_truncated(&bytes, max_width)];
    }
    match value {
        Value::Array(items) => {
            items.iter().flat_map(|item| format_field(item, max_width)).collect()
        }
        Value::Object(fields) => format_object(fields),
        other => vec![other.to_string()],
    }
}

/// Formats up to 16 bytes as one line of a hex dump: `00000010  75 73 65 72 3a 31  |user:1|`.
fn hex_dump_line(offset: usize, bytes: &[u8]) -> String {
    let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let to_printable =
        |byte: &u8| if (0x20..0x7f).contains(byte) { char::from(*byte) } else { '.' };
    let ascii: String = bytes.iter().map(to_printable).collect();
    format!("  {offset:08x}  {:<47}  |{ascii}|", hex.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_dump_line_fits_in_80_columns() {
        let line = hex_dump_line(16, b"user:1\x00\xff89abcdef");
        assert_eq!(
            line,
            "  00000010  75 73 65 72 3a 31 00 ff 38 39 61 62 63 64 65 66  |user:1..89abcdef|"
        );
        assert!(line.len() <= 80);
    }
}
