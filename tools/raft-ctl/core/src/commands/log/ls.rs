//! `log ls`: lists the segment files of a node's log.

use raft_ctl_args::{DataDirArgs, GlobalArgs};
use raft_model::Index;
use raft_storage::SegmentSummary;
use serde::Serialize;

use super::RangeJson;
use super::files::LogFiles;
use super::source::print_json_result;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, JSON_VERSION, Output, Table};

/// A leading `>` aligns a column to the right. The last column holds a note.
const COLUMNS: &[&str] =
    &["ORDINAL", ">FIRST", ">LAST", ">ENTRIES", ">BLOCKS", ">USED", ">FILE", ""];

/// A segment, as `--json` prints it.
#[derive(Serialize)]
pub(super) struct SegmentJson<'a> {
    name: &'a str,
    ordinal: u64,
    #[serde(flatten)]
    range: RangeJson,
    entries: u64,
    blocks: u64,
    /// The index and term of the entry that precedes the segment.
    before_index: u64,
    before_term: u64,
    /// Whether the log restarts with this segment, which replaces all earlier ones.
    reset: bool,
    used_bytes: u64,
    file_bytes: u64,
}

impl<'a> From<&'a SegmentSummary> for SegmentJson<'a> {
    fn from(segment: &'a SegmentSummary) -> SegmentJson<'a> {
        SegmentJson {
            name: &segment.name,
            ordinal: segment.ordinal,
            range: RangeJson::new(segment.entries),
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
struct ListJson<'a> {
    /// The version of the JSON format.
    v: u32,
    /// Whether a running node is using the directory.
    live: bool,
    segments: Vec<SegmentJson<'a>>,
    commit: Option<u64>,
}

pub(super) fn run(
    args: &DataDirArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let source = LogFiles::open(args.dir.as_deref(), global)?;
    let outcome = source.check_integrity().map(|()| Exit::Success);
    if out.is_json() {
        let segments = source.view.segments().map(SegmentJson::from).collect();
        return print_json_result(
            &ListJson {
                v: JSON_VERSION,
                live: source.is_live(),
                segments,
                commit: source.commit_index(),
            },
            outcome,
            out,
        );
    }
    let mut table = Table::new(COLUMNS);
    for (i, segment) in source.view.segments().enumerate() {
        // Every log starts with a reset segment. Only a later reset replaces other segments.
        let replaces_earlier = segment.reset && (i > 0 || segment.before.index > Index::ZERO);
        let is_corrupt = source
            .view
            .corruptions()
            .iter()
            .any(|corruption| corruption.file.ends_with(&segment.name));
        let note = match (is_corrupt, replaces_earlier) {
            (true, _) => "damaged",
            (false, true) => "replaces the earlier ones",
            (false, false) => "",
        };
        let cells = vec![
            format!("{:016x}", segment.ordinal),
            output::or_dash(segment.entries, |(first, _)| output::format_count(first.0)),
            output::or_dash(segment.entries, |(_, last)| output::format_count(last.0)),
            output::format_count(segment.entry_count),
            output::format_count(segment.blocks),
            output::format_bytes(segment.end),
            output::format_bytes(segment.file_bytes),
            note.to_owned(),
        ];
        table.add_row(cells, None);
    }
    out.print_table(&table)?;
    out.print_line(source.describe_commit())?;
    source.warn_if_live(out)?;
    outcome
}
