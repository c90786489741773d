//! Handles the first start after `raft-ctl recover`, which begins a new epoch. The node whose log
//! the other survivors adopt skips the indexes that the lost majority may have used: indexes serve
//! as revisions and fencing tokens, so they must never be reused.
//!
//! A log has no gaps, so the node applies all of it and writes the state as a snapshot at a
//! [later index](super::continuation). The next start resets the log to that snapshot, and the other
//! survivors receive it. A crash before the snapshot is complete loses nothing.

use raft_model::{Index, InitialState, LogId, LogTime};
use raft_storage::{FileReport, FileWork, SnapshotHeader, SnapshotSource};

use super::continuation::continuation_index;
use super::directory::BootstrappedDirectory;
use crate::driver::MachineState;
use crate::exit::{ExitReason, storage_error_to_exit};
use crate::io_trait::DiskWorkers;

/// The number of bytes that one step reads from the log or writes to the snapshot.
const STEP_BYTES: u64 = 4 << 20;

/// Whether the log ends with the first entry of an epoch, and no election has followed. In that
/// case no other node can have that entry, or be elected without it, so the whole log counts as
/// committed.
pub(crate) fn is_at_epoch_start(initial_state: &InitialState) -> bool {
    // A run is the range of entries with the same term.
    let Some(last_run) = initial_state.runs.last() else { return false };
    let last_entry_starts_term =
        last_run.first == initial_state.last && last_run.term > initial_state.base.term;
    // A leader starts its term with a no-op. Only `recover` starts a term with a configuration.
    let is_configuration =
        initial_state.configurations.last().is_some_and(|(index, _)| *index == last_run.first);
    let has_seen_no_election = initial_state.hard_state.term == last_run.term;
    last_entry_starts_term && is_configuration && has_seen_no_election
}

/// Writes the state as a snapshot at the index where the log continues, which is derived from
/// `wall_time`, and closes the directory. Returns a message for the operator.
pub(crate) fn skip_lost_indexes(
    directory: BootstrappedDirectory,
    wall_time: LogTime,
) -> Result<String, ExitReason> {
    let BootstrappedDirectory {
        cluster,
        epoch,
        mut initial_state,
        mut machine,
        bootstrap,
        mut workers,
        ..
    } = directory;
    replay_log(&mut machine, initial_state.last, &mut workers)?;
    let last_applied = machine.0.common().applied();
    let snapshot_last =
        LogId::new(last_applied.term, continuation_index(last_applied.index, wall_time));
    let MachineState(mut state) = machine.advance_to(snapshot_last.index);
    let hash = state.try_state_hash().map_err(|error| ExitReason::Panic(error.to_string()))?;
    let header = SnapshotHeader {
        cluster,
        epoch,
        last: snapshot_last,
        time: state.common().log_time(),
        configuration: initial_state
            .configurations
            .pop()
            .expect("an epoch starts with a configuration"),
        founding: bootstrap,
    };
    write_snapshot(header, Box::new(state.snapshot_image(hash)), &mut workers)?;
    Ok(format!(
        "epoch {epoch} begins with the state at entry {last_applied}, and continues after index {}",
        snapshot_last.index
    ))
}

/// Applies the log up to its `last` entry.
fn replay_log(
    MachineState(state): &mut MachineState,
    last: Index,
    workers: &mut DiskWorkers,
) -> Result<(), ExitReason> {
    while state.common().applied().index < last {
        let first = state.common().applied().index.next();
        let read = FileWork::ReadEntries { request_id: 0, first, last, max_bytes: STEP_BYTES };
        let batch = match (workers.files)(read).map_err(storage_error_to_exit)? {
            FileReport::Entries { batch, .. } => batch,
            FileReport::ReadFailed { error, .. } => return Err(storage_error_to_exit(error)),
            other => unreachable!("the log holds all entries after the snapshot, not {other:?}"),
        };
        state.replay(&batch)?;
    }
    Ok(())
}

/// Drives the file worker until the snapshot is durable. The file thread isn't running yet, so the
/// worker is called directly.
fn write_snapshot(
    header: SnapshotHeader,
    source: Box<dyn SnapshotSource>,
    workers: &mut DiskWorkers,
) -> Result<(), ExitReason> {
    let mut work = FileWork::StartSnapshot { header, source };
    loop {
        work = match (workers.files)(work).map_err(storage_error_to_exit)? {
            FileReport::SnapshotPending { .. } => FileWork::ContinueSnapshot { budget: STEP_BYTES },
            FileReport::SnapshotSaved { .. } => return Ok(()),
            FileReport::NoSpaceForSnapshot(error) | FileReport::SnapshotInterrupted(error) => {
                return Err(storage_error_to_exit(error));
            }
            other => unreachable!("unexpected report while writing a snapshot: {other:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Boot, Configuration, HardState, Term, TermRun};

    use super::*;

    /// A log with entries 6 to 9, where entry 9 is a configuration that starts term 4.
    fn state_after_recovery() -> InitialState {
        let run = |term, first| TermRun { term: Term(term), first: Index(first) };
        InitialState {
            hard_state: HardState { term: Term(4), ..HardState::default() },
            base: LogId::new(Term(2), Index(5)),
            runs: vec![run(2, 6), run(4, 9)],
            last: Index(9),
            last_time: LogTime(0),
            configurations: vec![(Index(9), Configuration::new(Vec::new()))],
            applied: Index(5),
            snapshots: Vec::new(),
            receiving: None,
            boot: Boot(1),
        }
    }

    #[test]
    fn only_node_prepared_by_recover_is_at_epoch_start() {
        assert!(is_at_epoch_start(&state_after_recovery()));

        let mut follower = state_after_recovery();
        follower.hard_state.term = Term(5);
        assert!(!is_at_epoch_start(&follower), "the entry was replicated by a leader");

        let mut elected = state_after_recovery();
        elected.configurations[0].0 = Index(7);
        assert!(!is_at_epoch_start(&elected), "the last entry is a no-op");

        let mut compacted = state_after_recovery();
        compacted.base = LogId::new(Term(4), Index(8));
        compacted.runs.remove(0);
        assert!(!is_at_epoch_start(&compacted), "the term started before the snapshot");
    }
}
