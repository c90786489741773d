//! `log verify`: check every byte, and distinguish corruption from a torn tail (an incomplete last
//! block, which a crash leaves).

use raft_ctl_args::{DataDirArgs, GlobalArgs};
use raft_storage::{Corruption, Integrity, SegmentSummary, TornTail, VerifyIssue, VerifyReport};
use serde::Serialize;

use super::RangeJson;
use super::files::LogFiles;
use super::ls::SegmentJson;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{
    self, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, WARNING_STYLE, styled,
};

#[derive(Serialize)]
struct VerifyJson<'a> {
    v: u32,
    verdict: &'static str,
    /// Whether a running node is using the directory.
    live: bool,
    #[serde(flatten)]
    range: RangeJson,
    segments: Vec<SegmentJson<'a>>,
    findings: Vec<IssueJson>,
    commit: Option<u64>,
}

#[derive(Default, Serialize)]
struct IssueJson {
    kind: &'static str,
    file: Option<String>,
    offset: Option<u64>,
    bytes: Option<u64>,
    #[serde(flatten)]
    range: RangeJson,
    message: String,
}

pub(super) fn run(
    args: &DataDirArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let source = LogFiles::open(args.dir.as_deref(), global)?;
    let mut issues = source.meta_issues.clone();
    if let Some(directory) = &source.directory {
        let corruptions = directory.verify_snapshots(source.view.base())?;
        issues.extend(corruptions.into_iter().map(VerifyIssue::Damage));
    }
    let report = VerifyReport::new(&source.view, issues);
    let (verdict, exit) = match report.verdict {
        Integrity::Ok => ("ok", Exit::Success),
        Integrity::Torn => ("torn", Exit::Success),
        Integrity::Corrupt => ("corrupt", Exit::Corrupt),
    };
    let range = RangeJson::new(report.entries);
    if out.is_json() {
        out.print_json(&VerifyJson {
            v: JSON_VERSION,
            verdict,
            live: source.is_live(),
            range,
            segments: report.segments.iter().map(SegmentJson::from).collect(),
            findings: report.findings.iter().map(issue_json).collect(),
            commit: source.commit_index(),
        })?;
    } else {
        print_details(&report, out)?;
        out.print_line(source.describe_commit())?;
        print_summary(&report, &source, out)?;
        source.warn_if_live(out)?;
    }
    Ok(exit)
}

fn issue_json(issue: &VerifyIssue) -> IssueJson {
    match issue {
        VerifyIssue::Torn(torn) => IssueJson {
            kind: "torn",
            file: Some(torn.segment.clone()),
            offset: Some(torn.offset),
            bytes: Some(torn.bytes),
            range: RangeJson::new(torn.entries),
            message: describe_torn_tail(torn),
        },
        VerifyIssue::Damage(corruption) => IssueJson {
            kind: "corrupt",
            file: Some(corruption.file.display().to_string()),
            offset: Some(corruption.offset),
            bytes: None,
            range: RangeJson {
                first: corruption.entries.map(|(first, _)| first.0),
                last: corruption.entries.and_then(|(_, last)| Some(last?.0)),
            },
            message: corruption.what.clone(),
        },
        VerifyIssue::Note(note) => {
            IssueJson { kind: "note", message: note.clone(), ..IssueJson::default() }
        }
    }
}

fn describe_torn_tail(torn: &TornTail) -> String {
    format!(
        "{} bytes after the last complete block, which a crash leaves; nothing that was \
         acknowledged is lost",
        output::format_count(torn.bytes)
    )
}

fn print_details(report: &VerifyReport, out: &mut Output) -> Result<(), CliError> {
    for segment in &report.segments {
        let is_corrupt = report.findings.iter().any(|issue| {
            matches!(issue, VerifyIssue::Damage(corruption) if corruption.file.ends_with(&segment.name))
        });
        out.print_line(format_segment(segment, is_corrupt))?;
    }
    for issue in &report.findings {
        match issue {
            VerifyIssue::Torn(torn) => {
                let location = format!("{}  offset {:#x}", torn.segment, torn.offset);
                let description = "incomplete block, with no durable data after it";
                out.print_wrapped(
                    &format!("{} {location}  {description}", styled(WARNING_STYLE, "TORN")),
                    2,
                )?;
            }
            VerifyIssue::Damage(corruption) => {
                let location =
                    format!("{}  offset {:#x}", corruption.file.display(), corruption.offset);
                out.print_wrapped(
                    &format!("{}  {location}  {}", styled(ERROR_STYLE, "BAD"), corruption.what),
                    2,
                )?;
            }
            VerifyIssue::Note(note) => out.print_wrapped(&format!("note {note}"), 2)?,
        }
    }
    Ok(())
}

fn format_segment(segment: &SegmentSummary, is_corrupt: bool) -> String {
    let entries =
        segment.entries.map_or(String::new(), |(first, last)| format!("  {first}..{last}"));
    let verdict =
        if is_corrupt { styled(ERROR_STYLE, "damaged") } else { styled(SUCCESS_STYLE, "ok") };
    format!(
        "segment {:016x}  {}{entries}  {}  {verdict}",
        segment.ordinal,
        output::pluralize(segment.entry_count, "entry", "entries"),
        output::format_bytes(segment.end)
    )
}

fn print_summary(
    report: &VerifyReport,
    source: &LogFiles,
    out: &mut Output,
) -> Result<(), CliError> {
    for issue in &report.findings {
        match issue {
            VerifyIssue::Torn(torn) => {
                out.print_wrapped(&format!("torn tail: {}", describe_torn_tail(torn)), 2)?
            }
            VerifyIssue::Damage(corruption) => {
                out.print_wrapped(&describe_corruption(corruption, source), 2)?
            }
            VerifyIssue::Note(_) => {}
        }
    }
    if report.verdict == Integrity::Ok {
        let entries = report.entries.map_or_else(
            || "the log holds no entry".to_owned(),
            |(first, last)| format!("entries {first}..{last} are intact"),
        );
        out.print_line(format!("{}: {entries}", styled(SUCCESS_STYLE, "ok")))?;
    }
    Ok(())
}

fn describe_corruption(corruption: &Corruption, source: &LogFiles) -> String {
    let label = styled(ERROR_STYLE, "damaged");
    if corruption.file.starts_with("snapshots") {
        return format!(
            "{label}: a snapshot; start the node while the others are up, and run `raft-ctl \
             snapshot trigger` twice, which replaces both of its snapshots"
        );
    }
    let entries = match corruption.entries {
        Some((first, Some(last))) => {
            format!("entries {}..{}", output::format_count(first.0), output::format_count(last.0))
        }
        Some((first, None)) => format!("entries from {} on", output::format_count(first.0)),
        None => "something".to_owned(),
    };
    let advice = if source.directory.is_none() {
        "verify the whole directory to distinguish this from a torn tail after a crash"
    } else if !corruption.is_repairable_from_peers() {
        "keep this directory as it is: no other node has this data"
    } else if source.is_live() {
        "restart the node while the others are up, and it repairs itself"
    } else {
        "start the node while the others are up, and it repairs itself"
    };
    format!("{label}: {entries} that may have been acknowledged; {advice}")
}
