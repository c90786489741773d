//! Simulated directories: the entries that programs see, and the entries that are durable on the
//! device.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Maps file names to file ids.
pub(super) type DirEntries = BTreeMap<String, u32>;

/// An atomic change to a directory: each name with the file that it refers to from then on, or
/// `None` to remove the name.
pub(super) type DirChange = Vec<(String, Option<u32>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct DirState {
    pub(super) path: PathBuf,
    pub(super) exists: bool,
    /// The entries that programs see.
    pub(super) entries: DirEntries,
    /// The entries on the device.
    pub(super) durable_entries: DirEntries,
    /// Changes that no sync has made durable, in order.
    pub(super) pending_changes: Vec<DirChange>,
    /// The time until which earlier operations keep the directory busy.
    pub(super) busy_until: u64,
}

impl DirState {
    pub(super) fn new(path: PathBuf) -> DirState {
        DirState { path, exists: true, ..DirState::default() }
    }

    /// Applies a change without making it durable, and returns the inverse change.
    pub(super) fn record_change(&mut self, change: DirChange) -> DirChange {
        let inverse =
            change.iter().map(|(name, _)| (name.clone(), self.entries.get(name).copied()));
        let inverse = inverse.collect();
        apply_change(&mut self.entries, &change);
        self.pending_changes.push(change);
        inverse
    }

    /// Simulates a power loss. `survives` decides whether each pending change is kept, but a change
    /// is always lost if an earlier change to one of its names was lost. Returns the number of lost
    /// changes, and the kept changes.
    pub(super) fn lose_power(
        &mut self,
        survives: &mut dyn FnMut() -> bool,
    ) -> (u64, Vec<DirChange>) {
        let mut lost_names: BTreeSet<String> = BTreeSet::new();
        let mut surviving_changes = Vec::new();
        let mut lost_count = 0;
        for change in std::mem::take(&mut self.pending_changes) {
            let depends_on_lost = change.iter().any(|(name, _)| lost_names.contains(name));
            if depends_on_lost || !survives() {
                lost_names.extend(change.into_iter().map(|(name, _)| name));
                lost_count += 1;
                continue;
            }
            apply_change(&mut self.durable_entries, &change);
            surviving_changes.push(change);
        }
        self.entries = self.durable_entries.clone();
        (lost_count, surviving_changes)
    }
}

pub(super) fn apply_change(entries: &mut DirEntries, change: &[(String, Option<u32>)]) {
    for (name, file_id) in change {
        match file_id {
            Some(file_id) => entries.insert(name.clone(), *file_id),
            None => entries.remove(name),
        };
    }
}

/// Returns the ids of the files that a change links into the directory.
pub(super) fn linked_files(change: &DirChange) -> impl Iterator<Item = &u32> {
    change.iter().filter_map(|(_, file_id)| file_id.as_ref())
}
