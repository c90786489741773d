//! Brings a program's own machine to a state from which the log goes on.
//!
//! A machine on disk *resumes* if the log holds the entry in its bookmark, and no snapshot is newer. Any other
//! machine is *rebuilt*: it is cleared, and gets the newest snapshot. Nothing changes a machine before the
//! directory is locked.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use raft_model::log_target;
use raft_model::{Incarnation, Index, LogId, Restored};
use raft_state::machine::own::MachineFailure;
use raft_state::machine::snapshot::Seal;
use raft_storage::{Disk, Opened, empty_hash};

use super::directory::exit_of;
use crate::driver::{Instance, MachineState};
use crate::exit::Exit;

/// The reason for a rebuild that is the machine's fault.
pub const INCONSISTENT_MACHINE: &str = "its state doesn't match its bookmark: `commit` must store \
                                        both atomically, and nothing else may change them";

/// What a bookmark is good for.
pub(super) enum Verdict {
    Resume(MachineState),
    Rebuild { reason: &'static str },
}

pub(super) fn has_bookmark(instance: &dyn Instance) -> Result<bool, Exit> {
    let bookmark = instance.bookmark().map_err(failed)?;
    Ok(bookmark.is_some_and(|keys| !keys.is_empty()))
}

/// Compares the machine's bookmark with the open `directory`.
pub(super) fn judge<D: Disk>(
    instance: Arc<dyn Instance>,
    opened: &Opened<D>,
    directory: &Path,
) -> Result<Verdict, Exit> {
    let bookmark = instance.bookmark().map_err(failed)?.unwrap_or_default();
    let Some(seal) = Seal::of(&bookmark) else {
        return Ok(Verdict::Rebuild { reason: "its bookmark was revoked, or has another format" });
    };
    if seal.owner != incarnation(opened) {
        // The machine may be the last copy of that directory's data.
        return Err(Exit::Configuration(format!(
            "the state machine's files belong to another data directory than {}; they weren't \
             changed: give the node that directory, or move the machine's files away",
            directory.display()
        )));
    }
    let Opened::Formed(recovered) = opened else {
        return Ok(Verdict::Rebuild { reason: "a restore was interrupted" });
    };
    match instance.resume(bookmark, &seal) {
        Ok(state) if continues_after(&recovered.restored, state.0.common().applied()) => {
            Ok(Verdict::Resume(state))
        }
        Ok(_) => Ok(Verdict::Rebuild { reason: "it is behind the snapshot, or ahead of the log" }),
        Err(error) if error.is::<MachineFailure>() => Err(failed(error)),
        Err(_) => {
            log::warn!(target: log_target::NODE, detail = INCONSISTENT_MACHINE; "machine_inconsistent");
            Ok(Verdict::Rebuild { reason: INCONSISTENT_MACHINE })
        }
    }
}

/// Whether the log holds this entry, and no snapshot is newer.
fn continues_after(log: &Restored, entry: LogId) -> bool {
    let run = log.runs.iter().rfind(|run| run.first <= entry.index);
    let term = run.map_or(log.base.term, |run| run.term);
    (log.applied..=log.last).contains(&entry.index) && term == entry.term
}

/// Readies the machine for an open directory. If it has neither resumed nor loaded a snapshot, it begins empty.
pub(super) fn prepare<D: Disk>(
    instance: Arc<dyn Instance>,
    opened: &Opened<D>,
    disk: &D,
    directory: &Path,
    may_resume: bool,
) -> Result<(), Exit> {
    if may_resume && instance.bookmark().map_err(failed)?.is_some() {
        instance.keep_bookmark(incarnation(opened));
    }
    if matches!(opened, Opened::Formed(recovered) if recovered.restored.applied > Index::ZERO) {
        return Ok(());
    }
    let hash = instance.clear().map_err(failed)?;
    if let Opened::Unformed(_) = opened {
        return empty_hash::write(disk, directory, hash).map_err(exit_of);
    }
    let Some(first_hash) = empty_hash::read(disk, directory).map_err(exit_of)? else {
        // An earlier version has made the directory. A full disk must not prevent this start.
        let _ = empty_hash::write(disk, directory, hash);
        return Ok(());
    };
    if first_hash == hash {
        return Ok(());
    }
    // If all nodes made this mistake, their hashes would still agree.
    Err(Exit::Configuration(format!(
        "the state machine isn't empty, so it would get the commands of the log twice; nothing was \
         applied. A machine that keeps its state on disk must implement `Machine` with `clear`, \
         `commit` and `bookmark`. If only the hash of the empty state has changed with this version \
         of the program, remove {}",
        directory.join(empty_hash::FILE).display()
    )))
}

fn incarnation<D: Disk>(opened: &Opened<D>) -> Incarnation {
    match opened {
        Opened::Unformed(unformed) => unformed.identity().incarnation,
        Opened::Formed(recovered) => recovered.identity.incarnation,
    }
}

fn failed(error: impl Display) -> Exit {
    Exit::Panic(error.to_string())
}
