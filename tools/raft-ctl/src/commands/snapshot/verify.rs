//! `snapshot verify`: check every byte of a file, and load its content.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use raft_node::kv::{LoadError, Loader, Machine};
use raft_node::machine::own;
use raft_node::storage::{RealDisk, Refusal, SnapshotFault, SnapshotFile, SnapshotHead};
use serde::Serialize;

use super::object::{SnapshotObject, name};
use crate::cli::SnapshotFileArgs;
use crate::codes::Code;
use crate::commands::log::failed;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, Blob, GOOD, Output, VERSION, styled};
use crate::progress::Progress;

#[derive(Serialize)]
struct VerifyObject<'a> {
    v: u32,
    verdict: &'static str,
    file: Blob<'a>,
    #[serde(flatten)]
    snapshot: SnapshotObject,
    keys: Option<u64>,
    sessions: Option<u64>,
    state_hash: Option<String>,
    findings: Vec<FindingObject<'a>>,
}

#[derive(Serialize)]
struct FindingObject<'a> {
    kind: &'static str,
    file: Blob<'a>,
    offset: Option<u64>,
    message: String,
}

/// The result of reading a file.
#[derive(Default)]
struct Verified {
    snapshot: SnapshotObject,
    /// `120,000@4`, where head and foot could be read.
    name: Option<String>,
    bytes: u64,
    machine: Option<Machine>,
    /// What is wrong, and where in the file, if that is known.
    findings: Vec<(Option<u64>, String)>,
}

pub(crate) fn run(args: &SnapshotFileArgs, out: &mut Output) -> Result<Exit, CliError> {
    let verified = read(&args.file)?;
    if out.is_json() {
        out.json(&object(&args.file, &verified))?;
    } else {
        text(&args.file, &verified, out)?;
    }
    Ok(if verified.findings.is_empty() { Exit::Done } else { Exit::Corrupt })
}

/// Reads the whole file. Damage is a finding, not an error.
fn read(path: &Path) -> Result<Verified, CliError> {
    let mut verified = Verified::default();
    let mut head = None;
    let mut progress = Progress::bytes(0);
    if let Ok(file) = SnapshotFile::open(&RealDisk, path).map_err(|error| failed(&error))? {
        let id = file.id();
        verified.snapshot = SnapshotObject::new(id, file.head().time);
        verified.name = Some(name(id));
        verified.bytes = id.bytes;
        progress = Progress::bytes(file.contents().1);
        head = Some(file.head().clone());
    }
    let mut loader = Loader::new();
    let mut refused = None;
    let (mut done, mut is_of_store) = (0, true);
    let faults = SnapshotFile::examine(&RealDisk, path, &mut |payload| {
        is_of_store &= done > 0 || !matches!(own::split_name(payload), Ok((Some(_), _)));
        done += payload.len() as u64;
        progress.set(done);
        if !is_of_store {
            // Only its own program can read another machine's state. The checksums are checked.
            return Ok(());
        }
        loader.take(payload).map_err(|error| {
            let refusal = Refusal::Malformed(error.to_string());
            refused = Some(error);
            refusal
        })
    });
    progress.clear();
    verified.findings = faults.map_err(|error| failed(&error))?.iter().map(place).collect();
    if let Some(error) = refused {
        judged(&error)?;
    }
    if let Some(head) = head.filter(|_| is_of_store && verified.findings.is_empty()) {
        match loader.finish() {
            Ok(machine) => {
                verified.findings.extend(unlike(&head, &machine).map(|what| (None, what)));
                verified.machine = Some(machine);
            }
            Err(error) => verified.findings.push((None, judged(&error)?)),
        }
    }
    Ok(verified)
}

/// Content of a newer version isn't damaged, but this program can't check it.
fn judged(error: &LoadError) -> Result<String, CliError> {
    match error {
        LoadError::UnknownLayout { .. } | LoadError::NewerLevel { .. } => {
            Err(CliError::usage(error.to_string())
                .hint("verify it with the raft-ctl of that version"))
        }
        _ => Ok(error.to_string()),
    }
}

/// How the head contradicts the content.
fn unlike(head: &SnapshotHead, machine: &Machine) -> Option<String> {
    let told = (head.last, head.time);
    let found = (machine.applied(), machine.log_time());
    (told != found).then(|| {
        format!(
            "the head names entry {} at log time {}, but the content is of entry {} at {}",
            told.0,
            output::wall_time(told.1.0),
            found.0,
            output::wall_time(found.1.0)
        )
    })
}

fn place(fault: &SnapshotFault) -> (Option<u64>, String) {
    match fault {
        SnapshotFault::Damaged { offset, what } => (Some(*offset), what.clone()),
        SnapshotFault::Refused(refusal) => (None, refusal.to_string()),
    }
}

/// The error for a file that can't be shown, since its head or foot is damaged.
pub(super) fn damaged(path: &Path, fault: &SnapshotFault) -> CliError {
    CliError::new(Code::Corrupt, format!("{}: {fault}", path.display()))
        .hint("use the snapshot of the same entry from another node: it has the same bytes; nothing was changed")
}

fn object<'a>(path: &'a Path, verified: &'a Verified) -> VerifyObject<'a> {
    let file = Blob(path.as_os_str().as_bytes());
    let machine = verified.machine.as_ref();
    let finding = |(offset, message): &(Option<u64>, String)| FindingObject {
        kind: "corrupt",
        file,
        offset: *offset,
        message: message.clone(),
    };
    VerifyObject {
        v: VERSION,
        verdict: if verified.findings.is_empty() { "ok" } else { "corrupt" },
        file,
        snapshot: verified.snapshot.clone(),
        keys: machine.map(|machine| machine.keys()),
        sessions: machine.map(|machine| machine.sessions()),
        state_hash: machine.map(|machine| format!("{:032x}", machine.state_hash())),
        findings: verified.findings.iter().map(finding).collect(),
    }
}

fn text(path: &Path, verified: &Verified, out: &mut Output) -> Result<(), CliError> {
    if let Some(name) = &verified.name {
        let verdict = match verified.findings.is_empty() {
            true => styled(GOOD, "ok"),
            false => styled(BAD, "damaged"),
        };
        out.line(format!("snapshot {name}  {}  {verdict}", output::bytes(verified.bytes)))?;
    }
    for (offset, what) in &verified.findings {
        let offset = offset.map_or_else(String::new, |offset| format!("  offset {offset:#x}"));
        out.words(&format!("{}  {}{offset}  {what}", styled(BAD, "BAD"), path.display()), 2)?;
    }
    if !verified.findings.is_empty() {
        let advice = "don't restore from this file; the snapshot of the same entry from another node \
                      has the same bytes";
        return out.words(&format!("{}: {advice}", styled(BAD, "damaged")), 2);
    }
    let Some(machine) = &verified.machine else { return Ok(()) };
    let text = format!(
        "{}: {} keys and {} sessions are intact, state hash {:032x}",
        styled(GOOD, "ok"),
        output::count(machine.keys()),
        output::count(machine.sessions()),
        machine.state_hash()
    );
    out.words(&text, 2)
}
