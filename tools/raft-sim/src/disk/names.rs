//! Directories: the names that programs see, and those on the device.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub(super) type Names = BTreeMap<String, u32>;

/// A change of names: each name with the file that it means from then on.
pub(super) type Change = Vec<(String, Option<u32>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) exists: bool,
    /// The names as programs see them.
    pub(super) names: Names,
    /// The names as the device has them.
    pub(super) durable: Names,
    /// Changes that no sync has made durable, in order.
    pub(super) pending: Vec<Change>,
    /// Until when earlier operations keep the directory busy.
    pub(super) busy_until: u64,
}

impl Directory {
    pub(super) fn new(path: PathBuf) -> Directory {
        Directory { path, exists: true, ..Directory::default() }
    }

    /// Applies a change, and returns what the names meant before.
    pub(super) fn change(&mut self, change: Change) -> Change {
        let before = change.iter().map(|(name, _)| (name.clone(), self.names.get(name).copied()));
        let before = before.collect();
        apply(&mut self.names, &change);
        self.pending.push(change);
        before
    }

    /// Cuts the power. `keep` decides for each change that isn't durable whether it survives. A
    /// change is lost if an earlier change of one of its names was lost.
    pub(super) fn cut(&mut self, keep: &mut dyn FnMut() -> bool) -> (u64, Vec<Change>) {
        let mut lost: BTreeSet<String> = BTreeSet::new();
        let mut kept = Vec::new();
        let mut lost_count = 0;
        for change in std::mem::take(&mut self.pending) {
            let depends = change.iter().any(|(name, _)| lost.contains(name));
            if depends || !keep() {
                lost.extend(change.into_iter().map(|(name, _)| name));
                lost_count += 1;
                continue;
            }
            apply(&mut self.durable, &change);
            kept.push(change);
        }
        self.names = self.durable.clone();
        (lost_count, kept)
    }
}

pub(super) fn apply(names: &mut Names, sets: &[(String, Option<u32>)]) {
    for (name, file) in sets {
        match file {
            Some(file) => names.insert(name.clone(), *file),
            None => names.remove(name),
        };
    }
}

/// The files to which a change gives a name.
pub(super) fn files_of(change: &Change) -> impl Iterator<Item = &u32> {
    change.iter().filter_map(|(_, file)| file.as_ref())
}
