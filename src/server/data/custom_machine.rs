//! Prepares a custom state machine at startup, so that the log can be applied to it.
//!
//! An on-disk state machine stores a *bookmark* that identifies its last applied entry. It
//! *resumes* if the log contains that entry and no snapshot is newer. Any other state machine is
//! *rebuilt*: it is cleared, and loads the newest snapshot. A state machine is never modified
//! before the data directory is locked, nor if it had data before that directory existed.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use raft_model::events::{LogEvent, log_event};
use raft_model::{Incarnation, Index, InitialState, LogId};
use raft_state::machine::custom::MachineError;
use raft_state::machine::snapshot::BookmarkManifest;
use raft_storage::{Disk, OpenOutcome, empty_hash};

use crate::driver::{MachineInstance, MachineState};
use crate::exit::{ExitReason, storage_error_to_exit};

/// The reason given for a rebuild that is the state machine's fault.
pub const INCONSISTENT_MACHINE_REASON: &str = "its state doesn't match its bookmark: `commit` \
    must store both atomically, and nothing else may change them";

/// Whether the state machine can resume from its bookmark.
pub(super) enum ResumeDecision {
    Resume(MachineState),
    Rebuild { reason: &'static str },
}

pub(super) fn has_bookmark(machine: &dyn MachineInstance) -> Result<bool, ExitReason> {
    let bookmark = machine.bookmark().map_err(machine_error_to_exit)?;
    Ok(bookmark.is_some_and(|keys| !keys.is_empty()))
}

/// Compares the state machine's bookmark with the open `directory`.
pub(super) fn evaluate_bookmark<D: Disk>(
    machine: Arc<dyn MachineInstance>,
    outcome: &OpenOutcome<D>,
    directory: &Path,
) -> Result<ResumeDecision, ExitReason> {
    let bookmark = machine.bookmark().map_err(machine_error_to_exit)?.unwrap_or_default();
    let Some(manifest) = BookmarkManifest::from_bookmark(&bookmark) else {
        return Ok(ResumeDecision::Rebuild {
            reason: "its bookmark was revoked, or has another format",
        });
    };
    if manifest.incarnation != incarnation(outcome) {
        // The state machine may hold the last copy of the other directory's data.
        return Err(ExitReason::Configuration(format!(
            "the state machine's files belong to another data directory than {}; they weren't \
             changed: give the node that directory, or move the machine's files away",
            directory.display()
        )));
    }
    let OpenOutcome::Recovered(recovered) = outcome else {
        return Ok(ResumeDecision::Rebuild { reason: "a restore was interrupted" });
    };
    match machine.resume(bookmark, &manifest) {
        Ok(state) if can_resume_after(&recovered.initial_state, state.0.common().applied()) => {
            Ok(ResumeDecision::Resume(state))
        }
        Ok(_) => {
            Ok(ResumeDecision::Rebuild { reason: "it is behind the snapshot, or ahead of the log" })
        }
        Err(error) if error.is::<MachineError>() => Err(machine_error_to_exit(error)),
        Err(_) => {
            log_event!(LogEvent::MachineInconsistent; detail = INCONSISTENT_MACHINE_REASON);
            Ok(ResumeDecision::Rebuild { reason: INCONSISTENT_MACHINE_REASON })
        }
    }
}

/// Whether the log holds this entry, and no snapshot is newer.
fn can_resume_after(log: &InitialState, entry: LogId) -> bool {
    let term_run = log.runs.iter().rfind(|term_run| term_run.first <= entry.index);
    let term = term_run.map_or(log.base.term, |term_run| term_run.term);
    (log.applied..=log.last).contains(&entry.index) && term == entry.term
}

/// Prepares the state machine once the directory is open. Unless the state machine has resumed or
/// loaded a snapshot, it is cleared, and its hash must equal the empty state's hash that the
/// directory has stored.
///
/// `can_resume` is false with an in-memory log, where the node is a new member after every restart.
pub(super) fn prepare<D: Disk>(
    machine: Arc<dyn MachineInstance>,
    outcome: &OpenOutcome<D>,
    disk: &D,
    directory: &Path,
    can_resume: bool,
    is_restoring: bool,
) -> Result<(), ExitReason> {
    if let OpenOutcome::Empty(_) = outcome {
        check_no_foreign_data(&*machine, disk, directory, can_resume, is_restoring)?;
    }
    if can_resume && machine.bookmark().map_err(machine_error_to_exit)?.is_some() {
        machine.enable_bookmark(incarnation(outcome));
    }
    if matches!(outcome, OpenOutcome::Recovered(recovered) if recovered.initial_state.applied > Index::ZERO)
    {
        return Ok(());
    }
    let hash = machine.clear().map_err(machine_error_to_exit)?;
    if let OpenOutcome::Empty(_) = outcome {
        return empty_hash::write(disk, directory, hash).map_err(storage_error_to_exit);
    }
    let Some(stored_hash) = empty_hash::read(disk, directory).map_err(storage_error_to_exit)?
    else {
        // An earlier version created the directory. Ignore a write error: a full disk must not
        // prevent startup.
        let _ = empty_hash::write(disk, directory, hash);
        return Ok(());
    };
    if stored_hash == hash {
        return Ok(());
    }
    // Comparing hashes between nodes wouldn't catch this: if all nodes had the bug, they would
    // still agree.
    Err(ExitReason::Configuration(format!(
        "the state machine isn't empty, so it would get the commands of the log twice; nothing was \
         applied. A machine that keeps its state on disk must implement `Machine` with `clear`, \
         `commit` and `bookmark`. If only the hash of the empty state has changed with this version \
         of the program, remove {}",
        directory.join(empty_hash::FILE_NAME).display()
    )))
}

/// Rejects a state machine with data that the directory, which has no log, didn't give it. Nothing
/// could rebuild that data.
fn check_no_foreign_data<D: Disk>(
    machine: &dyn MachineInstance,
    disk: &D,
    directory: &Path,
    can_resume: bool,
    is_restoring: bool,
) -> Result<(), ExitReason> {
    // A node with an in-memory log leaves data behind at each exit, but never a bookmark.
    if !can_resume && has_bookmark(machine)? {
        return Err(ExitReason::Configuration(
            "the state machine's files belong to a node with a data directory, and \
             InMemoryStorage would delete them; they weren't changed: remove StorageClass, or move \
             the machine's files away"
                .to_owned(),
        ));
    }
    if !can_resume
        || empty_hash::may_have_written_machine(disk, directory, is_restoring)
            .map_err(storage_error_to_exit)?
        || machine.is_empty().map_err(machine_error_to_exit)?
    {
        return Ok(());
    }
    Err(ExitReason::Configuration(format!(
        "the state machine has data, which a node with the new data directory {} would delete; \
         that data wasn't changed: move the machine's files away, and load their contents with \
         commands. If it has no data, implement `Machine::is_empty`",
        directory.display()
    )))
}

/// The random id of the data directory.
fn incarnation<D: Disk>(outcome: &OpenOutcome<D>) -> Incarnation {
    match outcome {
        OpenOutcome::Empty(empty_dir) => empty_dir.identity().incarnation,
        OpenOutcome::Recovered(recovered) => recovered.identity.incarnation,
    }
}

fn machine_error_to_exit(error: impl Display) -> ExitReason {
    ExitReason::Panic(error.to_string())
}
