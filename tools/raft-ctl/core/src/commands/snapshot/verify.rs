//! `snapshot verify`: check every byte of a file, and load its content.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use raft_ctl_args::SnapshotFileArgs;
use raft_model::SnapshotId;
use raft_state::kv::{LoadError, Loader, Machine};
use raft_state::machine::custom;
use raft_storage::{PayloadError, RealDisk, SnapshotFile, SnapshotFileError, SnapshotHeader};
use serde::Serialize;

use super::display::{SnapshotJson, format_id};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, styled};
use crate::progress::Progress;

#[derive(Serialize)]
struct VerifyJson<'a> {
    v: u32,
    verdict: &'static str,
    file: Blob<'a>,
    #[serde(flatten)]
    snapshot: SnapshotJson,
    keys: Option<u64>,
    sessions: Option<u64>,
    state_hash: Option<String>,
    findings: Vec<IssueJson<'a>>,
}

#[derive(Serialize)]
struct IssueJson<'a> {
    kind: &'static str,
    file: Blob<'a>,
    offset: Option<u64>,
    message: String,
}

/// The result of verifying a snapshot file.
struct VerificationReport {
    /// `None` if the header or footer can't be read.
    header: Option<(SnapshotId, SnapshotHeader)>,
    /// The loaded key-value state. `None` if loading failed, or for a custom state machine.
    machine: Option<Machine>,
    /// Each problem's file offset, if known, and its description.
    issues: Vec<(Option<u64>, String)>,
}

pub fn run(args: &SnapshotFileArgs, out: &mut Output) -> Result<Exit, CliError> {
    let report = verify_file(&args.file)?;
    if out.is_json() {
        out.print_json(&report_json(&args.file, &report))?;
    } else {
        print_text(&args.file, &report, out)?;
    }
    Ok(if report.issues.is_empty() { Exit::Success } else { Exit::Corrupt })
}

/// Reads the whole file. Corruption goes into the report instead of being returned as an error.
fn verify_file(path: &Path) -> Result<VerificationReport, CliError> {
    super::state::reject_other_input(path)?;
    let file = SnapshotFile::open(&RealDisk, path)?.ok();
    let header = file.as_ref().map(|file| (file.id(), file.header().clone()));
    let mut progress = Progress::bytes(file.map_or(0, |file| file.chunk_stats().1));
    let mut loader = Loader::new();
    let mut load_error = None;
    let mut bytes_read = 0;
    let mut is_kv_store = true;
    let errors = SnapshotFile::find_errors(&RealDisk, path, &mut |payload| {
        // The first payload of a custom state machine starts with that state machine's name.
        is_kv_store &=
            bytes_read > 0 || !matches!(custom::split_machine_name(payload), Ok((Some(_), _)));
        bytes_read += payload.len() as u64;
        progress.set_position(bytes_read);
        if !is_kv_store {
            // Only its own program can decode a custom state machine's state. The checksums are
            // still verified.
            return Ok(());
        }
        loader.feed(payload).map_err(|error| {
            let rejection = PayloadError::Malformed(error.to_string());
            load_error = Some(error);
            rejection
        })
    });
    drop(progress);
    let issues = errors?.iter().map(offset_and_message).collect();
    let mut report = VerificationReport { header, machine: None, issues };
    if let Some(error) = load_error {
        // Only content from a newer version fails here. Corrupt content is in `issues` already.
        classify_load_error(&error)?;
    }
    if let Some((_, header)) = &report.header
        && is_kv_store
        && report.issues.is_empty()
    {
        match loader.finish() {
            Ok(machine) => {
                report
                    .issues
                    .extend(find_header_mismatch(header, &machine).map(|message| (None, message)));
                report.machine = Some(machine);
            }
            Err(error) => report.issues.push((None, classify_load_error(&error)?)),
        }
    }
    Ok(report)
}

/// Returns the message for corrupt content. Fails for content from a newer version, which isn't
/// corrupt but can't be verified by this program.
fn classify_load_error(error: &LoadError) -> Result<String, CliError> {
    match error {
        LoadError::UnknownLayout { .. } | LoadError::NewerLevel { .. } => {
            Err(CliError::usage(error.to_string())
                .hint("verify it with the raft-ctl of that version"))
        }
        _ => Ok(error.to_string()),
    }
}

/// Describes how the header contradicts the content, if it does.
fn find_header_mismatch(header: &SnapshotHeader, machine: &Machine) -> Option<String> {
    let expected = header.last;
    let actual = machine.applied();
    ((expected, header.time) != (actual, machine.log_time())).then(|| {
        let [expected_time, actual_time] =
            [header.time, machine.log_time()].map(|time| output::format_wall_time(time.0));
        format!(
            "the header names entry {expected} at log time {expected_time}, but the content \
             ends with entry {actual} at {actual_time}"
        )
    })
}

fn offset_and_message(error: &SnapshotFileError) -> (Option<u64>, String) {
    match error {
        SnapshotFileError::Damaged { offset, what: message } => (Some(*offset), message.clone()),
        SnapshotFileError::Refused(rejection) => (None, rejection.to_string()),
    }
}

fn report_json<'a>(path: &'a Path, report: &'a VerificationReport) -> VerifyJson<'a> {
    let file = Blob(path.as_os_str().as_bytes());
    let header = report.header.as_ref();
    let machine = report.machine.as_ref();
    let issue_json = |(offset, message): &(Option<u64>, String)| IssueJson {
        kind: "corrupt",
        file,
        offset: *offset,
        message: message.clone(),
    };
    VerifyJson {
        v: JSON_VERSION,
        verdict: if report.issues.is_empty() { "ok" } else { "corrupt" },
        file,
        snapshot: header
            .map(|(id, header)| SnapshotJson::new(*id, header.time))
            .unwrap_or_default(),
        keys: machine.map(|machine| machine.key_count()),
        sessions: machine.map(|machine| machine.session_count()),
        state_hash: machine.map(|machine| format!("{:032x}", machine.state_hash())),
        findings: report.issues.iter().map(issue_json).collect(),
    }
}

fn print_text(path: &Path, report: &VerificationReport, out: &mut Output) -> Result<(), CliError> {
    let is_intact = report.issues.is_empty();
    if let Some((id, _)) = report.header {
        let verdict =
            if is_intact { styled(SUCCESS_STYLE, "ok") } else { styled(ERROR_STYLE, "damaged") };
        out.print_line(format!(
            "snapshot {}  {}  {verdict}",
            format_id(id),
            output::format_bytes(id.bytes)
        ))?;
    }
    for (offset, message) in &report.issues {
        let offset = offset.map_or_else(String::new, |offset| format!("  offset {offset:#x}"));
        out.print_wrapped(
            &format!("{}  {}{offset}  {message}", styled(ERROR_STYLE, "BAD"), path.display()),
            2,
        )?;
    }
    if !is_intact {
        let advice =
            "don't restore from this file; use the snapshot of the same entry from another node";
        return out.print_wrapped(&format!("{}: {advice}", styled(ERROR_STYLE, "damaged")), 2);
    }
    let Some(machine) = &report.machine else { return Ok(()) };
    let text = format!(
        "{}: {} and {} are intact, state hash {:032x}",
        styled(SUCCESS_STYLE, "ok"),
        output::pluralize(machine.key_count(), "key", "keys"),
        output::pluralize(machine.session_count(), "session", "sessions"),
        machine.state_hash()
    );
    out.print_wrapped(&text, 2)
}
