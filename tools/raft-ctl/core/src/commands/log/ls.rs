//! `log ls`: list the segments.

use raft_ctl_args::{DirArgs, Global};
use raft_model::Index;
use raft_storage::SegmentSummary;
use serde::Serialize;

use super::Range;
use super::source::{Source, print_object};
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

pub(super) fn run(args: &DirArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let source = Source::open(args.dir.as_deref(), global)?;
    let outcome = source.check().map(|()| Exit::Done);
    if out.is_json() {
        let segments = source.view.segments().map(SegmentObject::from).collect();
        return print_object(
            &Listing { v: VERSION, live: source.is_live(), segments },
            outcome,
            out,
        );
    }
    let mut table = Table::new(COLUMNS);
    for (place, segment) in source.view.segments().enumerate() {
        // Every log begins with such a segment; only a later one replaces something.
        let replaces = segment.reset && (place > 0 || segment.before.index > Index::ZERO);
        let is_damaged =
            source.view.damage().iter().any(|damage| damage.file.ends_with(&segment.name));
        let remark = match (is_damaged, replaces) {
            (true, _) => "damaged",
            (false, true) => "replaces the earlier ones",
            (false, false) => "",
        };
        let cells = vec![
            format!("{:016x}", segment.ordinal),
            output::or_dash(segment.entries, |(first, _)| output::count(first.0)),
            output::or_dash(segment.entries, |(_, last)| output::count(last.0)),
            output::count(segment.entry_count),
            output::count(segment.blocks),
            output::bytes(segment.end),
            output::bytes(segment.file_bytes),
            remark.to_owned(),
        ];
        table.row(cells, None);
    }
    out.table(&table)?;
    source.note_live(out)?;
    outcome
}
