//! Directories: the names that programs see, and those on the device.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub(super) type DirEntries = BTreeMap<String, u32>;

/// A change of names: each name with the file that it means from then on.
pub(super) type DirChange = Vec<(String, Option<u32>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct DirState {
    pub(super) path: PathBuf,
    pub(super) exists: bool,
    /// The names as programs see them.
    pub(super) entries: DirEntries,
    /// The names as the device has them.
    pub(super) durable: DirEntries,
    /// Changes that no sync has made durable, in order.
    pub(super) pending: Vec<DirChange>,
    /// Until when earlier operations keep the directory busy.
    pub(super) busy_until: u64,
}

impl DirState {
    pub(super) fn new(path: PathBuf) -> DirState {
        DirState { path, exists: true, ..DirState::default() }
    }

    /// Applies a change, and returns what the names meant before.
    pub(super) fn record_change(&mut self, change: DirChange) -> DirChange {
        let inverse =
            change.iter().map(|(name, _)| (name.clone(), self.entries.get(name).copied()));
        let inverse = inverse.collect();
        apply_change(&mut self.entries, &change);
        self.pending.push(change);
        inverse
    }

    /// Cuts the power. `survives` decides for each change that isn't durable whether it survives. A
    /// change is lost if an earlier change of one of its names was lost.
    pub(super) fn lose_power(
        &mut self,
        survives: &mut dyn FnMut() -> bool,
    ) -> (u64, Vec<DirChange>) {
        let mut lost_names: BTreeSet<String> = BTreeSet::new();
        let mut kept = Vec::new();
        let mut lost_count = 0;
        for change in std::mem::take(&mut self.pending) {
            let depends_on_lost = change.iter().any(|(name, _)| lost_names.contains(name));
            if depends_on_lost || !survives() {
                lost_names.extend(change.into_iter().map(|(name, _)| name));
                lost_count += 1;
                continue;
            }
            apply_change(&mut self.durable, &change);
            kept.push(change);
        }
        self.entries = self.durable.clone();
        (lost_count, kept)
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

/// The files to which a change gives a name.
pub(super) fn linked_files(change: &DirChange) -> impl Iterator<Item = &u32> {
    change.iter().filter_map(|(_, file_id)| file_id.as_ref())
}
