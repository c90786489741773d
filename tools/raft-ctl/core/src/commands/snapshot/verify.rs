//! `snapshot verify`: check every byte of a file, and load its content.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use raft_ctl_args::SnapshotFileArgs;
use raft_model::SnapshotId;
use raft_state::kv::{LoadError, Loader, Machine};
use raft_state::machine::own;
use raft_storage::{RealDisk, Refusal, SnapshotFault, SnapshotFile, SnapshotHead};
use serde::Serialize;

use super::object::{SnapshotObject, name};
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
struct Verified {
    /// `None` if head or foot can't be read.
    head: Option<(SnapshotId, SnapshotHead)>,
    machine: Option<Machine>,
    /// What is wrong, and where in the file, if that is known.
    findings: Vec<(Option<u64>, String)>,
}

pub fn run(args: &SnapshotFileArgs, out: &mut Output) -> Result<Exit, CliError> {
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
    let file = SnapshotFile::open(&RealDisk, path)?.ok();
    let head = file.as_ref().map(|file| (file.id(), file.head().clone()));
    let mut progress = Progress::bytes(file.map_or(0, |file| file.contents().1));
    let mut loader = Loader::new();
    let mut refused = None;
    let mut done = 0;
    let mut is_of_store = true;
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
    drop(progress);
    let findings = faults?.iter().map(place).collect();
    let mut verified = Verified { head, machine: None, findings };
    if let Some(error) = refused {
        judged(&error)?;
    }
    if let Some((_, head)) = &verified.head
        && is_of_store
        && verified.findings.is_empty()
    {
        match loader.finish() {
            Ok(machine) => {
                verified.findings.extend(unlike(head, &machine).map(|what| (None, what)));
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
    let told = head.last;
    let found = machine.applied();
    ((told, head.time) != (found, machine.log_time())).then(|| {
        let [time, other] = [head.time, machine.log_time()].map(|time| output::wall_time(time.0));
        format!(
            "the head names entry {told} at log time {time}, but the content is of entry {found} \
             at {other}"
        )
    })
}

fn place(fault: &SnapshotFault) -> (Option<u64>, String) {
    match fault {
        SnapshotFault::Damaged { offset, what } => (Some(*offset), what.clone()),
        SnapshotFault::Refused(refusal) => (None, refusal.to_string()),
    }
}

fn object<'a>(path: &'a Path, verified: &'a Verified) -> VerifyObject<'a> {
    let file = Blob(path.as_os_str().as_bytes());
    let head = verified.head.as_ref();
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
        snapshot: head.map(|(id, head)| SnapshotObject::new(*id, head.time)).unwrap_or_default(),
        keys: machine.map(|machine| machine.keys()),
        sessions: machine.map(|machine| machine.sessions()),
        state_hash: machine.map(|machine| format!("{:032x}", machine.state_hash())),
        findings: verified.findings.iter().map(finding).collect(),
    }
}

fn text(path: &Path, verified: &Verified, out: &mut Output) -> Result<(), CliError> {
    let is_intact = verified.findings.is_empty();
    if let Some((id, _)) = verified.head {
        let verdict = if is_intact { styled(GOOD, "ok") } else { styled(BAD, "damaged") };
        out.line(format!("snapshot {}  {}  {verdict}", name(id), output::bytes(id.bytes)))?;
    }
    for (offset, what) in &verified.findings {
        let offset = offset.map_or_else(String::new, |offset| format!("  offset {offset:#x}"));
        out.words(&format!("{}  {}{offset}  {what}", styled(BAD, "BAD"), path.display()), 2)?;
    }
    if !is_intact {
        let advice =
            "don't restore from this file; use the snapshot of the same entry from another node";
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
