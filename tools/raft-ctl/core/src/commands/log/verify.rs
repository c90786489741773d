//! `log verify`: check every byte, and tell damage from a torn end.

use raft_ctl_args::{DirArgs, Global};
use raft_storage::{Corruption, Finding, SegmentSummary, TornTail, Verdict, Verification};
use serde::Serialize;

use super::Range;
use super::ls::SegmentObject;
use super::source::Source;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, GOOD, Output, VERSION, WARN, styled};

#[derive(Serialize)]
struct VerifyObject<'a> {
    v: u32,
    verdict: &'static str,
    live: bool,
    #[serde(flatten)]
    range: Range,
    segments: Vec<SegmentObject<'a>>,
    findings: Vec<FindingObject>,
}

#[derive(Default, Serialize)]
struct FindingObject {
    kind: &'static str,
    file: Option<String>,
    offset: Option<u64>,
    bytes: Option<u64>,
    #[serde(flatten)]
    range: Range,
    message: String,
}

pub(super) fn run(args: &DirArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let source = Source::open(args.dir.as_deref(), global)?;
    let mut findings = source.meta_findings.clone();
    if let Some(directory) = &source.directory {
        let damage = directory.verify_snapshots(source.view.base())?;
        findings.extend(damage.into_iter().map(Finding::Damage));
    }
    let verification = Verification::new(&source.view, findings);
    let (verdict, exit) = match verification.verdict {
        Verdict::Ok => ("ok", Exit::Done),
        Verdict::Torn => ("torn", Exit::Done),
        Verdict::Corrupt => ("corrupt", Exit::Corrupt),
    };
    let range = Range::of(verification.entries);
    if out.is_json() {
        out.json(&VerifyObject {
            v: VERSION,
            verdict,
            live: source.is_live(),
            range,
            segments: verification.segments.iter().map(SegmentObject::from).collect(),
            findings: verification.findings.iter().map(finding_object).collect(),
        })?;
    } else {
        text(&verification, out)?;
        conclusion(&verification, &source, out)?;
        source.note_live(out)?;
    }
    Ok(exit)
}

fn finding_object(finding: &Finding) -> FindingObject {
    match finding {
        Finding::Torn(torn) => FindingObject {
            kind: "torn",
            file: Some(torn.segment.clone()),
            offset: Some(torn.offset),
            bytes: Some(torn.bytes),
            range: Range::of(torn.entries),
            message: torn_text(torn),
        },
        Finding::Damage(damage) => FindingObject {
            kind: "corrupt",
            file: Some(damage.file.display().to_string()),
            offset: Some(damage.offset),
            bytes: None,
            range: Range {
                first: damage.entries.map(|(first, _)| first.0),
                last: damage.entries.and_then(|(_, last)| Some(last?.0)),
            },
            message: damage.what.clone(),
        },
        Finding::Note(note) => {
            FindingObject { kind: "note", message: note.clone(), ..FindingObject::default() }
        }
    }
}

fn torn_text(torn: &TornTail) -> String {
    format!(
        "{} bytes after the last complete block, which a crash leaves; nothing that was \
         acknowledged is lost",
        output::count(torn.bytes)
    )
}

fn text(verification: &Verification, out: &mut Output) -> Result<(), CliError> {
    for segment in &verification.segments {
        let damaged = verification.findings.iter().any(|finding| {
            matches!(finding, Finding::Damage(damage) if damage.file.ends_with(&segment.name))
        });
        out.line(segment_line(segment, damaged))?;
    }
    for finding in &verification.findings {
        match finding {
            Finding::Torn(torn) => {
                let place = format!("{}  offset {:#x}", torn.segment, torn.offset);
                let what = "incomplete block, with no durable data after it";
                out.words(&format!("{} {place}  {what}", styled(WARN, "TORN")), 2)?;
            }
            Finding::Damage(damage) => {
                let place = format!("{}  offset {:#x}", damage.file.display(), damage.offset);
                out.words(&format!("{}  {place}  {}", styled(BAD, "BAD"), damage.what), 2)?;
            }
            Finding::Note(note) => out.words(&format!("note {note}"), 2)?,
        }
    }
    Ok(())
}

fn segment_line(segment: &SegmentSummary, damaged: bool) -> String {
    let entries =
        segment.entries.map_or(String::new(), |(first, last)| format!("  {first}..{last}"));
    let verdict = if damaged { styled(BAD, "damaged") } else { styled(GOOD, "ok") };
    format!(
        "segment {:016x}  {}{entries}  {}  {verdict}",
        segment.ordinal,
        output::counted(segment.entry_count, "entry", "entries"),
        output::bytes(segment.end)
    )
}

fn conclusion(
    verification: &Verification,
    source: &Source,
    out: &mut Output,
) -> Result<(), CliError> {
    for finding in &verification.findings {
        match finding {
            Finding::Torn(torn) => out.words(&format!("torn tail: {}", torn_text(torn)), 2)?,
            Finding::Damage(damage) => out.words(&damage_text(damage, source), 2)?,
            Finding::Note(_) => {}
        }
    }
    if verification.verdict == Verdict::Ok {
        let entries = verification.entries.map_or_else(
            || "the log holds no entry".to_owned(),
            |(first, last)| format!("entries {first}..{last} are intact"),
        );
        out.line(format!("{}: {entries}", styled(GOOD, "ok")))?;
    }
    Ok(())
}

fn damage_text(damage: &Corruption, source: &Source) -> String {
    let label = styled(BAD, "damaged");
    if damage.file.starts_with("snapshots") {
        return format!(
            "{label}: a snapshot; start the node while the others are up, and run `raft-ctl snapshot \
             trigger` twice, which replaces both of its snapshots"
        );
    }
    let entries = match damage.entries {
        Some((first, Some(last))) => {
            format!("entries {}..{}", output::count(first.0), output::count(last.0))
        }
        Some((first, None)) => format!("entries from {} on", output::count(first.0)),
        None => "something".to_owned(),
    };
    let advice = match damage.is_held_by_others() {
        _ if source.directory.is_none() => {
            "verify the whole directory, which tells that from a crash's torn end"
        }
        true if source.is_live() => {
            "restart the node while the others are up, and it repairs itself"
        }
        true => "start the node while the others are up, and it repairs itself",
        false => "keep this directory as it is: no other node has this data",
    };
    format!("{label}: {entries} that may have been acknowledged; {advice}")
}
