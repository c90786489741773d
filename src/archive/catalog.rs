//! The catalog of the files in an archive, and the recovery windows that follow from their names. A
//! log file holds the entries in `(after, last]`. Small log files, the *originals*, are later
//! merged into one.
//!
//! Log files may overlap, because two archivers may run at once, and an archiver retries a write
//! whose outcome is unknown. Committed entries are identical in all of them.
//!
//! A *gap* is a range of entries that the archiver skipped and recorded in a marker file. A *hole*
//! is a range that is missing without such a marker.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use raft_model::Index;

use super::error::ArchiveError;
use super::file_name::{ClusterHash, FileKind, FileName};
use super::target::ArchiveTarget;

/// How far the clocks of two archivers may differ before a time counts as ambiguous.
pub(super) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// A listing isn't atomic, so it may miss both a merged file and its originals. A hole is only real
/// if the next listing has it too.
const MAX_LISTING_ATTEMPTS: usize = 4;

/// The files of one timeline. Each list of names is sorted by log index.
#[derive(Default, Debug)]
pub struct Catalog {
    /// Everything before this entry has expired, so it may be missing.
    pub horizon: Index,
    pub full_backups: Vec<FileName>,
    pub logs: Vec<FileName>,
    pub gaps: Vec<FileName>,
    /// The markers for steps of the leader's clock.
    pub(super) step_markers: Vec<FileName>,
    /// The marker that exists while the archiver is failing to store the next full backup.
    pub overdue_marker: Option<FileName>,
    /// The paths of files that belong to other clusters.
    pub foreign_paths: Vec<String>,
    /// The paths that aren't valid archive file names.
    pub unknown_paths: Vec<String>,
}

/// A full backup and the contiguous entries after it. Any entry in the window can be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveryWindow {
    pub backup: FileName,
    /// The file with the window's last entry.
    pub last_file: FileName,
}

impl RecoveryWindow {
    pub(super) const fn indexes(&self) -> RangeInclusive<Index> {
        self.backup.last.index..=self.last_file.last.index
    }
}

impl Catalog {
    /// Lists a whole timeline.
    pub fn read(target: &ArchiveTarget) -> Result<Catalog, ArchiveError> {
        let mut paths = BTreeSet::new();
        let mut catalog = Catalog::default();
        for _ in 0..MAX_LISTING_ATTEMPTS {
            let known_holes = catalog.holes();
            paths.extend(target.list_all_paths()?);
            catalog = Catalog::from_names(
                paths.iter().filter_map(|path| FileName::parse(path)).collect(),
            );
            if catalog.holes().iter().all(|hole| known_holes.contains(hole)) {
                break;
            }
        }
        catalog
            .unknown_paths
            .extend(paths.into_iter().filter(|path| FileName::parse(path).is_none()));
        Ok(catalog)
    }

    pub fn from_names(mut names: Vec<FileName>) -> Catalog {
        let cluster_hash = dominant_cluster(&names);
        let foreign_names = names.extract_if(.., |name| Some(name.cluster_hash) != cluster_hash);
        let foreign_paths = foreign_names.map(|name| name.path()).collect();
        let horizons = names.iter().filter(|name| name.kind == FileKind::Horizon);
        let horizon = horizons.map(|name| name.last.index).max().unwrap_or_default();
        names.sort_by_key(FileName::sort_key);
        names.dedup();
        let with_kind = |kind| names.iter().copied().filter(move |name| name.kind == kind);
        let full_backups: Vec<FileName> = with_kind(FileKind::FullBackup).collect();
        // A copy of the archive may still have expired files. If it has a full backup from before
        // the horizon, the log files after that backup are usable too.
        let first_needed_index =
            full_backups.first().map_or(horizon, |oldest| oldest.last.index.min(horizon));
        let is_needed = |name: &FileName| name.last.index >= first_needed_index;
        let newest_backup_index = full_backups.last().map(|backup| backup.last.index);
        let (step_markers, gaps) =
            with_kind(FileKind::Gap).filter(is_needed).partition(FileName::is_step_marker);
        Catalog {
            horizon,
            logs: with_kind(FileKind::Log).filter(is_needed).collect(),
            gaps,
            step_markers,
            overdue_marker: with_kind(FileKind::Overdue)
                .find(|marker| Some(marker.last.index) >= newest_backup_index),
            full_backups,
            foreign_paths,
            unknown_paths: Vec::new(),
        }
    }

    /// Removes the files that aren't needed for a restore from the full backup at this index.
    pub fn remove_before(&mut self, first_needed_index: Index) {
        self.horizon = self.horizon.max(first_needed_index);
        for names in [&mut self.full_backups, &mut self.logs, &mut self.gaps] {
            names.retain(|name| name.last.index >= first_needed_index);
        }
    }

    /// Returns the recovery windows, oldest first.
    pub fn recovery_windows(&self) -> Vec<RecoveryWindow> {
        let mut windows: Vec<RecoveryWindow> = Vec::new();
        for backup in &self.full_backups {
            if windows.last().is_none_or(|window| window.last_file.last.index < backup.last.index) {
                windows.push(self.window_from(backup));
            }
        }
        windows
    }

    /// Returns the recovery window that starts at `backup`.
    pub fn window_from(&self, backup: &FileName) -> RecoveryWindow {
        let mut window = RecoveryWindow { backup: *backup, last_file: *backup };
        for log in self.logs_from(backup.last.index) {
            if log.after > window.last_file.last.index {
                break;
            }
            // A merged file comes before its originals, but ends after them.
            if log.end_position() >= window.last_file.end_position() {
                window.last_file = *log;
            }
        }
        window
    }

    /// The log files that end with this entry or a later one.
    pub fn logs_from(&self, index: Index) -> impl Iterator<Item = &FileName> {
        self.logs.iter().filter(move |log| log.last.index >= index)
    }

    /// Returns the ranges of entries that were archived but are no longer in any file, each as its
    /// first index and the file that follows it.
    pub fn holes(&self) -> Vec<(Index, FileName)> {
        let mut files: Vec<&FileName> = self.logs.iter().chain(&self.gaps).collect();
        // A full backup is only stored after the entries up to it, so the newest one reveals a
        // missing log tail.
        let last_logged_index = files.iter().map(|name| name.last.index).max();
        files.extend(
            self.full_backups.last().filter(|backup| Some(backup.last.index) > last_logged_index),
        );
        files.sort_by_key(|name| name.after);
        let mut holes: Vec<(Index, FileName)> = Vec::new();
        let mut covered_index = self.horizon;
        for file in files {
            if file.after > covered_index {
                holes.push((covered_index.next(), *file));
            }
            covered_index = covered_index.max(file.last.index);
        }
        holes
    }
}

/// Returns the cluster with the most files, preferring clusters that have a full backup.
fn dominant_cluster(names: &[FileName]) -> Option<ClusterHash> {
    let mut scores: BTreeMap<ClusterHash, (bool, usize)> = BTreeMap::new();
    for name in names {
        let (has_full_backup, file_count) = scores.entry(name.cluster_hash).or_default();
        *has_full_backup |= name.kind == FileKind::FullBackup;
        *file_count += 1;
    }
    scores.into_iter().max_by_key(|(_, score)| *score).map(|(cluster_hash, _)| cluster_hash)
}

#[cfg(test)]
mod tests {
    use super::FileKind::{FullBackup, Gap, Horizon, Log};
    use super::*;

    /// Builds a catalog from `(kind, after, last)`, where a file covers the entries in
    /// `(after, last]`.
    fn build_catalog(files: &[(FileKind, u64, u64)]) -> Catalog {
        let name = |&(kind, after, last): &(FileKind, u64, u64)| {
            FileName::example(kind, after, last, last)
        };
        Catalog::from_names(files.iter().map(name).collect())
    }

    /// Returns the first and last index of each recovery window.
    fn window_ranges(catalog: &Catalog) -> Vec<(u64, u64)> {
        catalog
            .recovery_windows()
            .iter()
            .map(|window| (window.backup.last.index.0, window.last_file.last.index.0))
            .collect()
    }

    #[test]
    fn overlapping_files_from_two_archivers_form_one_window() {
        let first_archiver =
            [(Gap, 0, 3), (Log, 3, 9), (FullBackup, 5, 5), (Log, 9, 20), (Gap, 20, 40)];
        let second_archiver =
            [(Gap, 0, 4), (Log, 4, 7), (FullBackup, 6, 6), (Log, 7, 30), (Log, 30, 45)];
        let combined = build_catalog(&[first_archiver, second_archiver].concat());
        assert_eq!(window_ranges(&combined), [(5, 45)]);
        assert_eq!(combined.holes(), []);
    }

    #[test]
    fn gap_ends_window_and_is_a_hole_only_without_marker() {
        let files = [
            (Gap, 0, 3),
            (Log, 3, 9),
            (FullBackup, 5, 5),
            (Log, 20, 30),
            (FullBackup, 22, 22),
            (Gap, 9, 20),
        ];
        assert_eq!(window_ranges(&build_catalog(&files)), [(5, 9), (22, 30)]);
        assert_eq!(build_catalog(&files).holes(), []);
        assert_eq!(
            build_catalog(&files[..5]).holes(),
            [(Index(10), FileName::example(Log, 20, 30, 30))]
        );
        assert_eq!(
            window_ranges(&build_catalog(&files[..4])),
            [(5, 9)],
            "entries can't be restored without a full backup"
        );
    }

    #[test]
    fn expired_files_are_not_holes_and_remain_restorable_if_present() {
        let files = [
            (FullBackup, 5, 5),
            (Log, 3, 9),
            (Log, 9, 20),
            (Log, 20, 30),
            (FullBackup, 22, 22),
            (Horizon, 22, 22),
        ];
        assert_eq!(window_ranges(&build_catalog(&files)), [(5, 30)]);
        let half_deleted = build_catalog(&files[2..]);
        assert_eq!(window_ranges(&half_deleted), [(22, 30)]);
        assert_eq!(half_deleted.holes(), []);
    }

    #[test]
    fn cluster_with_full_backup_wins_over_leftover_files() {
        let leftover = FileName { cluster_hash: ClusterHash(1), ..FileName::example(Log, 0, 9, 0) };
        let mixed =
            Catalog::from_names(vec![leftover, leftover, FileName::example(FullBackup, 5, 5, 0)]);
        assert_eq!(window_ranges(&mixed), [(5, 5)]);
    }

    #[test]
    fn files_of_another_cluster_are_ignored() {
        let foreign =
            FileName { cluster_hash: ClusterHash(1), ..FileName::example(Horizon, 99, 99, 0) };
        let names =
            vec![FileName::example(FullBackup, 5, 5, 0), FileName::example(Log, 0, 9, 0), foreign];
        let mixed = Catalog::from_names(names);
        assert_eq!(window_ranges(&mixed), [(5, 9)]);
        assert_eq!(mixed.foreign_paths, [foreign.path()]);
    }
}
