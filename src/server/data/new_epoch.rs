//! The first start after `raft-ctl recover`, on the node whose log the others take over. It skips the
//! indexes that the lost majority may have used.
//!
//! A log has no gaps, so the node applies all of it and writes the state as a snapshot at a
//! [later index](super::continuation). The next start resets the log to that snapshot, and the other
//! survivors receive it. A crash before the snapshot is complete loses nothing.

use raft_model::{Index, LogId, LogTime, Restored};
use raft_storage::{FileReport, FileWork, SnapshotHead, SnapshotSource};

use super::continuation::continued_index;
use super::directory::{Formed, exit_of};
use crate::driver::MachineState;
use crate::exit::Exit;
use crate::outside::Workers;

/// How much one step reads of the log, or writes of the snapshot.
const STEP_BYTES: u64 = 4 << 20;

/// Whether the log ends with the first entry of an epoch, and no election has followed. No other node
/// can then have that entry, nor be elected without it. So the whole log counts as committed.
pub(crate) fn has_just_begun(restored: &Restored) -> bool {
    // A run is the entries of one term.
    let Some(last_run) = restored.runs.last() else { return false };
    let last_entry_begins_term =
        last_run.first == restored.last && last_run.term > restored.base.term;
    // A leader begins its term with a no-op. Only `recover` begins one with a configuration.
    let is_configuration =
        restored.configurations.last().is_some_and(|(index, _)| *index == last_run.first);
    let has_seen_no_election = restored.hard_state.term == last_run.term;
    last_entry_begins_term && is_configuration && has_seen_no_election
}

/// Writes the snapshot, and closes the directory. Returns a line for the operator.
pub(crate) fn skip_lost_indexes(formed: Formed, wall: LogTime) -> Result<String, Exit> {
    let Formed { cluster, epoch, mut restored, mut machine, bootstrap, mut workers, .. } = formed;
    replay(&mut machine, restored.last, &mut workers)?;
    let kept = machine.0.common().applied();
    let last = LogId::new(kept.term, continued_index(kept.index, wall));
    let MachineState(mut state) = machine.continue_at(last.index);
    let hash = state.try_state_hash().map_err(|error| Exit::Panic(error.to_string()))?;
    let head = SnapshotHead {
        cluster,
        epoch,
        last,
        time: state.common().log_time(),
        configuration: restored.configurations.pop().expect("the epoch begins with one"),
        founding: bootstrap,
    };
    write_snapshot(head, Box::new(state.image(hash)), &mut workers)?;
    Ok(format!(
        "epoch {epoch} begins with the state at entry {kept}, and continues after index {}",
        last.index
    ))
}

/// Applies the log up to its `last` entry.
fn replay(
    MachineState(state): &mut MachineState,
    last: Index,
    workers: &mut Workers,
) -> Result<(), Exit> {
    while state.common().applied().index < last {
        let first = state.common().applied().index.next();
        let read = FileWork::Read { ticket: 0, first, last, max_bytes: STEP_BYTES };
        let batch = match (workers.files)(read).map_err(exit_of)? {
            FileReport::Entries { batch, .. } => batch,
            FileReport::Unreadable { error, .. } => return Err(exit_of(error)),
            other => unreachable!("the log holds all entries after the snapshot, not {other:?}"),
        };
        state.replay(&batch)?;
    }
    Ok(())
}

/// Drives the file worker until the snapshot is durable. No thread runs yet, so this calls it directly.
fn write_snapshot(
    head: SnapshotHead,
    source: Box<dyn SnapshotSource>,
    workers: &mut Workers,
) -> Result<(), Exit> {
    let mut work = FileWork::BeginSnapshot { head, source };
    loop {
        work = match (workers.files)(work).map_err(exit_of)? {
            FileReport::SnapshotWritten { .. } => FileWork::ContinueSnapshot { budget: STEP_BYTES },
            FileReport::SnapshotSaved { .. } => return Ok(()),
            FileReport::NoRoomForSnapshot(error) => return Err(exit_of(error)),
            other => unreachable!("{other:?} isn't about a snapshot that is written"),
        };
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Boot, Configuration, HardState, Term, TermRun};

    use super::*;

    /// A log of the entries 6 to 9, in which the last one begins term 4 with a configuration.
    fn recovered() -> Restored {
        let run = |term, first| TermRun { term: Term(term), first: Index(first) };
        Restored {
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
    fn only_the_node_that_recover_has_given_the_entry_skips_indexes() {
        assert!(has_just_begun(&recovered()));

        let mut follower = recovered();
        follower.hard_state.term = Term(5);
        assert!(!has_just_begun(&follower), "a leader has sent it the entry");

        let mut elected = recovered();
        elected.configurations[0].0 = Index(7);
        assert!(!has_just_begun(&elected), "the last entry is a no-op");

        let mut compacted = recovered();
        compacted.base = LogId::new(Term(4), Index(8));
        compacted.runs.remove(0);
        assert!(!has_just_begun(&compacted), "the term has begun before the snapshot");
    }
}
