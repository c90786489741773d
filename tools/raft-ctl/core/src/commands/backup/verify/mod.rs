//! `backup verify`: says what is wrong with an archive, what can still be restored, and what to do.

mod files;

use std::collections::BTreeSet;

use raft_archive::{Error, Finding, Flaw, Kind, Name, Timeline, WallTime};
use raft_ctl_args::VerifyArchiveArgs;
use serde::Serialize;

use super::Archive;
use super::ls::{self, PeriodObject};
use super::machine::ReplayMachine;
use crate::archive::ADD_KEYS;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, GOOD, Output, VERSION, styled};

/// With the wrong key, every file is a finding.
const MAX_SHOWN_FINDINGS: usize = 100;

#[derive(Default, Serialize)]
struct VerifyObject {
    v: u32,
    verdict: &'static str,
    files: usize,
    matched_hashes: u64,
    findings: Vec<FindingObject>,
    /// What can be restored without the bad files.
    periods: Vec<PeriodObject>,
}

#[derive(Serialize)]
struct FindingObject {
    kind: &'static str,
    file: String,
    message: String,
    remedy: String,
}

pub(super) fn run(args: &VerifyArchiveArgs, out: &mut Output) -> Result<Exit, CliError> {
    let Archive { mut timelines, identities } = Archive::open(&args.archive)?;
    if let Some(since) = args.since {
        forget_before(&mut timelines, WallTime::from(since));
    }
    let mut verified = VerifyObject { v: VERSION, ..VerifyObject::default() };
    // The newest comes first, since its last good base makes up for all bad files before it.
    let mut good_base = None;
    for (age, timeline) in timelines.iter().rev().enumerate() {
        let machine = ReplayMachine::start(args.machine.program.as_deref(), &identities)?;
        let mut result = files::check(timeline, &identities, machine)?;
        result.findings.retain(|finding| age == 0 || finding.kind != Flaw::Overdue);
        good_base =
            good_base.or(result.restorable.bases.last().map(|base| (timeline.number(), *base)));
        let findings =
            result.findings.into_iter().map(|finding| describe(finding, timeline, good_base));
        verified.findings.extend(findings);
        verified.periods.splice(..0, ls::periods(&result.restorable, timeline.number()));
        verified.files += timeline.catalog.bases.len() + timeline.catalog.logs.len();
        verified.matched_hashes += result.matched_hashes;
        warn(timeline);
    }
    let is_intact = verified.findings.is_empty();
    let Timeline { target: newest, catalog, .. } = timelines.last().expect("an archive has one");
    if is_intact && catalog.bases.is_empty() {
        return Err(Error::Empty(format!("{newest}/{}", newest.full_path(""))).into());
    }
    verified.verdict = if is_intact { "ok" } else { "corrupt" };
    match out.is_json() {
        true => out.json(&verified)?,
        false => print(&verified, out)?,
    }
    Ok(if is_intact { Exit::Done } else { Exit::Corrupt })
}

/// Leaves out what no restore to this time or a later one needs.
fn forget_before(timelines: &mut Vec<Timeline>, time: WallTime) {
    let has_begun = |timeline: &Timeline| {
        timeline.catalog.bases.first().is_some_and(|base| base.moment.wall <= time)
    };
    timelines.drain(..timelines.iter().rposition(has_begun).unwrap_or(0));
    timelines[0].catalog.forget_before(time);
}

/// `good_base` is the newest one of the archive, with its timeline.
fn describe(
    finding: Finding,
    timeline: &Timeline,
    good_base: Option<(u32, Name)>,
) -> FindingObject {
    let Finding { kind, file, message } = finding;
    let name = Name::parse(&file);
    let place = name.map(|name| (timeline.number(), name.last.index));
    let later_base =
        good_base.filter(|(timeline, base)| Some((*timeline, base.last.index)) >= place);
    let is_log_file = name.is_some_and(|name| name.kind == Kind::Log);
    let remedy = match later_base {
        _ if kind == Flaw::Locked => ADD_KEYS.to_owned(),
        _ if kind == Flaw::Overdue => "look at the output of `raft-ctl backup follow`".to_owned(),
        _ if timeline.catalog.foreign.contains(&file) => {
            "move other clusters' files out of the archive".to_owned()
        }
        Some((_, base)) => format!(
            "the newest moments don't need the bad files before {time}. Put them back from a copy, or \
             verify with --since {time} until they have expired",
            time = base.moment.wall
        ),
        None if is_log_file && matches!(kind, Flaw::Damaged | Flaw::Swapped) => {
            "move the bad files out of the archive, and a running archiver replaces them within a \
             minute. Otherwise run `raft-ctl backup base TARGET`"
                .to_owned()
        }
        None => {
            "run `raft-ctl backup base TARGET` now, so that the present can be restored without \
                 the bad files"
                .to_owned()
        }
    };
    FindingObject { kind: kind.name(), file: timeline.target.full_path(&file), message, remedy }
}

/// Tells what is no damage, but worth knowing.
fn warn(timeline: &Timeline) {
    ls::warn_of_gaps(&timeline.catalog);
    // File managers and tools that copy leave hidden files.
    let visible: Vec<&String> =
        timeline.catalog.strays.iter().filter(|path| !path.contains("/.")).collect();
    if let Some(first) = visible.first() {
        let files = output::counted(visible.len() as u64, "file", "files");
        let first = timeline.target.full_path(first);
        log::warn!(
            "ignored {files} that no archiver has written, such as {}",
            first.escape_debug()
        );
    }
}

fn print(verified: &VerifyObject, out: &mut Output) -> Result<(), CliError> {
    for FindingObject { file, message, .. } in verified.findings.iter().take(MAX_SHOWN_FINDINGS) {
        out.words(&format!("{}  {}: {message}", styled(BAD, "BAD"), file.escape_debug()), 2)?;
    }
    let verdict = match verified.findings.len() {
        0 => styled(GOOD, "ok"),
        count => styled(BAD, output::counted(count as u64, "problem", "problems")),
    };
    let files = output::counted(verified.files as u64, "file", "files");
    let hashes = output::count(verified.matched_hashes);
    out.words(
        &format!("{verdict}: read {files}, and matched {hashes} of the cluster's state hashes"),
        2,
    )?;
    let remedies: BTreeSet<&String> =
        verified.findings.iter().map(|finding| &finding.remedy).collect();
    for remedy in remedies {
        out.words(&format!("what to do: {remedy}"), 2)?;
    }
    if verified.periods.is_empty() {
        return out.line("nothing can be restored");
    }
    out.line("these moments can be restored:")?;
    out.table(&ls::table(&verified.periods))
}
