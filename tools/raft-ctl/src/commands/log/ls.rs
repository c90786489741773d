//! `log ls`: list the segments.

use raft_node::model::Index;
use raft_node::storage::SegmentSummary;
use serde::Serialize;

use super::{Range, note_live, open};
use crate::cli::DirArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output, Table, VERSION};

const COLUMNS: &[&str] =
    &["ORDINAL", ">FIRST", ">LAST", ">ENTRIES", ">BLOCKS", ">USED", ">FILE", ""];

/// A segment, as `--json` prints it.
#[derive(Serialize)]
pub(super) struct SegmentObject<'a> {
    name: &'a str,
    ordinal: u64,
    #[serde(flatten)]
    range: Range,
    entries: u64,
    blocks: u64,
    before_index: u64,
    before_term: u64,
    reset: bool,
    used_bytes: u64,
    file_bytes: u64,
}

impl<'a> From<&'a SegmentSummary> for SegmentObject<'a> {
    fn from(segment: &'a SegmentSummary) -> SegmentObject<'a> {
        SegmentObject {
            name: &segment.name,
            ordinal: segment.ordinal,
            range: Range::of(segment.entries),
            entries: segment.entry_count,
            blocks: segment.blocks,
            before_index: segment.before.index.0,
            before_term: segment.before.term.0,
            reset: segment.reset,
            used_bytes: segment.end,
            file_bytes: segment.file_bytes,
        }
    }
}

#[derive(Serialize)]
struct Listing<'a> {
    v: u32,
    live: bool,
    segments: Vec<SegmentObject<'a>>,
}

pub(super) fn run(args: &DirArgs, out: &mut Output) -> Result<Exit, CliError> {
    let inspection = open(&args.dir)?;
    let verification = inspection.verify()?;
    let segments = &verification.segments;
    if out.is_json() {
        let segments = segments.iter().map(SegmentObject::from).collect();
        out.json(&Listing { v: VERSION, live: inspection.is_live(), segments })?;
        return Ok(Exit::Done);
    }
    let mut table = Table::new(COLUMNS);
    for (place, segment) in segments.iter().enumerate() {
        // Every log begins with such a segment; only a later one replaces something.
        let replaces = segment.reset && (place > 0 || segment.before.index > Index::ZERO);
        let cells = vec![
            format!("{:016x}", segment.ordinal),
            output::or_dash(segment.entries, |(first, _)| output::count(first.0)),
            output::or_dash(segment.entries, |(_, last)| output::count(last.0)),
            output::count(segment.entry_count),
            output::count(segment.blocks),
            output::bytes(segment.end),
            output::bytes(segment.file_bytes),
            if replaces { "replaces the earlier ones" } else { "" }.to_owned(),
        ];
        table.row(cells, None);
    }
    out.table(&table)?;
    note_live(&inspection, verification.entries.map(|entries| entries.1.0), out)?;
    Ok(Exit::Done)
}
