//! `backup verify`: report what is wrong with an archive, what can still be restored, and what to
//! do.
//!
//! An archive holds full backups and log files. It starts a new timeline whenever the cluster is
//! rolled back, and each timeline is verified separately.

mod verifier;

use std::collections::BTreeSet;

use raft_archive::{
    ArchiveError, FileError, FileErrorKind, FileKind, FileName, Timeline, WallTime,
};
use raft_ctl_args::BackupVerifyArgs;
use serde::Serialize;

use super::Archive;
use super::ls::{self, RecoveryWindowJson};
use super::replay_machine::ReplayMachine;
use crate::archive::{MISSING_KEY_HINT, PACKED_FILES_HINT};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, styled};

/// Limits the output, since every file fails if the decryption key is wrong.
const MAX_PRINTED_ERRORS: usize = 100;

#[derive(Default, Serialize)]
struct VerifyJson {
    v: u32,
    verdict: &'static str,
    files: usize,
    matched_hashes: u64,
    findings: Vec<FileErrorJson>,
    /// The recovery windows that remain without the bad files.
    #[serde(flatten, serialize_with = "ls::serialize_windows")]
    periods: Vec<RecoveryWindowJson>,
}

#[derive(Serialize)]
struct FileErrorJson {
    kind: &'static str,
    file: String,
    message: String,
    remedy: String,
}

pub(super) fn run(args: &BackupVerifyArgs, out: &mut Output) -> Result<Exit, CliError> {
    let Archive { mut timelines, identities } = Archive::open(&args.archive)?;
    if let Some(since) = args.since {
        remove_before(&mut timelines, WallTime::from(since));
    }
    let mut report = VerifyJson { v: JSON_VERSION, ..VerifyJson::default() };
    // Start with the newest timeline, since its last good full backup supersedes all earlier bad
    // files.
    let mut newest_good_backup = None;
    for (newer_timeline_count, timeline) in timelines.iter().rev().enumerate() {
        let machine = ReplayMachine::start(args.replay.program.as_deref(), &identities)?;
        let mut timeline_report = verifier::verify_timeline(timeline, &identities, machine)?;
        // Only the newest timeline still receives full backups, so only there can one be overdue.
        timeline_report
            .file_errors
            .retain(|error| newer_timeline_count == 0 || error.kind != FileErrorKind::Overdue);
        newest_good_backup = newest_good_backup.or(timeline_report
            .restorable
            .full_backups
            .last()
            .map(|backup| (timeline, *backup)));
        let file_errors = timeline_report
            .file_errors
            .into_iter()
            .map(|error| file_error_json(error, timeline, newest_good_backup));
        report.findings.extend(file_errors);
        report.periods.splice(..0, ls::recovery_windows(&timeline_report.restorable, timeline));
        report.files += timeline.catalog.full_backups.len() + timeline.catalog.logs.len();
        report.matched_hashes += timeline_report.matched_hash_count;
        print_warnings(timeline);
    }
    let is_intact = report.findings.is_empty();
    let Timeline { target: newest_target, catalog, .. } =
        timelines.last().expect("an archive has at least one timeline");
    if is_intact && catalog.full_backups.is_empty() {
        return Err(ArchiveError::Empty(format!(
            "{newest_target}/{}",
            newest_target.full_path("")
        ))
        .into());
    }
    report.verdict = if is_intact { "ok" } else { "corrupt" };
    if out.is_json() {
        out.print_json(&report)?
    } else {
        print_report(&report, out)?
    }
    Ok(if is_intact { Exit::Success } else { Exit::Corrupt })
}

/// Drops the files from the listing that aren't needed to restore to `time` or later.
fn remove_before(timelines: &mut Vec<Timeline>, time: WallTime) {
    // If a clock was set back, later full backups may have earlier times again.
    let start_index = |Timeline { catalog, chronology, .. }: &Timeline| {
        let earlier =
            catalog.full_backups.iter().take_while(|name| chronology.time_of(name) <= time);
        earlier.last().map(|backup| backup.last.index)
    };
    let first = timelines.iter().rposition(|timeline| start_index(timeline).is_some());
    timelines.drain(..first.unwrap_or(0));
    if let Some(index) = start_index(&timelines[0]) {
        timelines[0].catalog.remove_before(index);
    }
}

/// Describes a file error and its remedy. `newest_good_backup` is the archive's newest intact full
/// backup, with its timeline.
fn file_error_json(
    error: FileError,
    timeline: &Timeline,
    newest_good_backup: Option<(&Timeline, FileName)>,
) -> FileErrorJson {
    let FileError { kind, file, message } = error;
    let name = FileName::parse(&file);
    let position = name.map(|name| (timeline.number(), name.last.index));
    let later_backup = newest_good_backup.filter(|(backup_timeline, backup)| {
        Some((backup_timeline.number(), backup.last.index)) >= position
    });
    let is_log_file = name.is_some_and(|name| name.kind == FileKind::Log);
    let remedy = match later_backup {
        _ if kind == FileErrorKind::Undecryptable => MISSING_KEY_HINT.to_owned(),
        _ if kind == FileErrorKind::Packed => PACKED_FILES_HINT.to_owned(),
        _ if kind == FileErrorKind::Overdue => {
            "look at the output of `raft-ctl backup follow`".to_owned()
        }
        _ if timeline.catalog.foreign_paths.contains(&file) => {
            "move other clusters' files out of the archive".to_owned()
        }
        Some((backup_timeline, backup)) => format!(
            "recent restore points don't need the bad files before {time}. Put them back from a \
             copy, or verify with --since {time} until they have expired",
            time = backup_timeline.chronology.time_of(&backup)
        ),
        None if is_log_file && matches!(kind, FileErrorKind::Corrupt | FileErrorKind::Swapped) => {
            "move the bad files out of the archive, and a running archiver replaces them within a \
             minute. Otherwise run `raft-ctl backup base TARGET`"
                .to_owned()
        }
        None => "run `raft-ctl backup base TARGET` now, so that the current state can be restored \
             without the bad files"
            .to_owned(),
    };
    FileErrorJson { kind: kind.name(), file: timeline.target.full_path(&file), message, remedy }
}

/// Warns about gaps, clock steps and unknown files, which don't count as corruption.
fn print_warnings(timeline: &Timeline) {
    ls::warn_about_gaps(timeline);
    ls::warn_about_clock_steps(timeline);
    // Ignore hidden files, which file managers and copy tools leave behind.
    let unknown_paths: Vec<&String> =
        timeline.catalog.unknown_paths.iter().filter(|path| !path.contains("/.")).collect();
    if let Some(example) = unknown_paths.first() {
        let files = output::pluralize(unknown_paths.len() as u64, "file", "files");
        let example = timeline.target.full_path(example);
        log::warn!(
            "ignored {files} that no archiver has written, such as {}",
            example.escape_debug()
        );
    }
}

fn print_report(report: &VerifyJson, out: &mut Output) -> Result<(), CliError> {
    for FileErrorJson { file, message, .. } in report.findings.iter().take(MAX_PRINTED_ERRORS) {
        out.print_wrapped(
            &format!("{}  {}: {message}", styled(ERROR_STYLE, "BAD"), file.escape_debug()),
            2,
        )?;
    }
    let verdict = match report.findings.len() {
        0 => styled(SUCCESS_STYLE, "ok"),
        count => styled(ERROR_STYLE, output::pluralize(count as u64, "problem", "problems")),
    };
    let files = output::pluralize(report.files as u64, "file", "files");
    let hashes = output::format_count(report.matched_hashes);
    out.print_wrapped(
        &format!("{verdict}: read {files}, and matched {hashes} of the cluster's state hashes"),
        2,
    )?;
    let remedies: BTreeSet<&String> = report.findings.iter().map(|error| &error.remedy).collect();
    for remedy in remedies {
        out.print_wrapped(&format!("what to do: {remedy}"), 2)?;
    }
    if report.periods.is_empty() {
        return out.print_line("nothing can be restored");
    }
    out.print_line("these time ranges can be restored:")?;
    out.print_table(&ls::windows_table(&report.periods))
}
