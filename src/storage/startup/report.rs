//! The report that startup recovery produces.

use raft_model::{Index, SnapshotId};

use super::log_recovery::SURPLUS_NOTE;
use super::{VerifiedDirectory, log_cluster};

/// What recovery found and repaired, for the operator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// Whether the previous run shut down cleanly, with everything recorded as durable.
    pub clean_shutdown: bool,
    pub segments_read: usize,
    /// The number of entries that the log holds.
    pub entry_count: u64,
    /// The number of bytes of the log that were read.
    pub bytes_read: u64,
    /// The snapshot that was read and loaded.
    pub snapshot: Option<SnapshotId>,
    /// The torn write that was discarded from the end of the log, if any.
    pub torn_tail: Option<TornTail>,
    /// Whether the disk had no space for a new segment. A torn write then stays in the file.
    pub is_log_full: bool,
    /// Everything else that was found or repaired, one sentence each.
    pub notes: Vec<String>,
}

/// An incomplete write that a crash left at the end of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The name of the segment file.
    pub segment: String,
    /// The offset at which the last intact block ends.
    pub offset: u64,
    /// How many bytes were written after that offset.
    pub bytes: u64,
    /// The first and last entry of the torn block, if its header can be read.
    pub entries: Option<(Index, Index)>,
}

pub(super) fn build_report(verified: &VerifiedDirectory) -> RecoveryReport {
    let VerifiedDirectory {
        identity_file,
        hard_state_file: hard_state,
        log,
        snapshots,
        selection,
        ..
    } = verified;
    let mut notes = Vec::new();
    for (name, copies) in
        [("identity", identity_file.valid_copies), ("hard state", hard_state.valid_copies)]
    {
        for (copy, is_valid) in copies.iter().enumerate() {
            if !is_valid {
                let number = copy + 1;
                notes.push(format!("copy {number} of the {name} was bad and was rewritten"));
            }
        }
    }
    let snapshot_cluster =
        selection.loaded.as_ref().map(|loaded| (loaded.head.cluster, loaded.head.epoch));
    if let Some((cluster, epoch)) = log_cluster(log).or(snapshot_cluster)
        && identity_file.identity.cluster != Some((cluster, epoch))
    {
        notes.push(match identity_file.identity.cluster {
            Some((old_cluster, _)) if old_cluster == cluster => {
                format!("an interrupted change to epoch {epoch} was finished")
            }
            _ => "an interrupted bootstrap was finished".to_owned(),
        });
    }
    for name in &log.surplus_segments {
        notes.push(format!("log/{name} {SURPLUS_NOTE}; it was removed"));
    }
    for name in &log.unknown_files {
        notes.push(format!("log/{name} isn't a file of the log and was left alone"));
    }
    for name in &snapshots.unknown_files {
        notes.push(format!("snapshots/{name} isn't a snapshot and was left alone"));
    }
    notes.extend(selection.notes());
    notes.extend(verified.lost_commit.map(|lost| {
        format!("the log has lost the committed entry {lost}, so the node votes only for a candidate that has it")
    }));
    RecoveryReport {
        clean_shutdown: hard_state.record.clean_shutdown,
        segments_read: log.segments.len(),
        entry_count: log.map.last().index.0 - log.map.base().index.0,
        bytes_read: log.bytes_read,
        snapshot: selection.loaded.as_ref().map(|loaded| loaded.id),
        torn_tail: log.torn_tail.clone(),
        is_log_full: false,
        notes,
    }
}
