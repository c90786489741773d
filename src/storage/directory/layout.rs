//! The file names in a data directory. docs/specs/file-formats.md describes the files.

use std::path::{Path, PathBuf};

use raft_model::{Epoch, Index, LogId, Term};

use crate::Corruption;
use crate::metadata::empty_hash;

/// The paths of one node's files.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryLayout {
    pub(crate) root: PathBuf,
    pub(crate) lock: PathBuf,
    pub(crate) identity: PathBuf,
    pub(crate) hard_state: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) snapshots: PathBuf,
    /// Per-segment summaries that speed up startup; see outline.rs.
    pub(crate) outlines: PathBuf,
    /// The log's recent terms and commit index; see lineage.rs.
    pub(crate) lineage: PathBuf,
    pub(crate) quarantine: PathBuf,
}

/// The suffix of temporary files, which are removed at startup.
pub(crate) const TEMP_SUFFIX: &str = ".tmp";

/// The start of the name of a spare, a preallocated file that will become a segment.
pub(crate) const SPARE_PREFIX: &str = "spare-";

/// The start and the end of a file name that has a number in between.
pub(crate) type NumberedName = (&'static str, &'static str);

pub(crate) const SPARE_NAME: NumberedName = (SPARE_PREFIX, TEMP_SUFFIX);

/// A compacted segment that is kept for reuse. It lasts for long, so it must not look like litter.
pub(crate) const RETIRED_NAME: NumberedName = ("reusable-", ".spare");

/// What startup removes from `log/`, including the retired files of release 0.13.
const SCRATCH_NAMES: [NumberedName; 3] = [SPARE_NAME, RETIRED_NAME, ("retired-", TEMP_SUFFIX)];

/// The directory that ext4 keeps at the root of a volume. The log or the snapshots may have a volume of their own.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

const SEGMENT_SUFFIX: &str = ".seg";

/// The suffix of complete snapshots.
pub(crate) const SNAPSHOT_SUFFIX: &str = ".snap";
/// The suffix of a snapshot that is still being received.
pub(crate) const PARTIAL_SUFFIX: &str = ".part";
/// The suffix of quarantined snapshots and segments.
pub(crate) const CORRUPT_SUFFIX: &str = ".bad";

/// The file that records the progress of a snapshot that is being received.
pub(crate) const PROGRESS_FILE: &str = "receipt";

/// The files in which the event logger stores the node's recent events, oldest first.
pub const EVENT_FILES: [&str; 2] = ["events.old.jsonl", "events.jsonl"];

/// The directory in which a custom state machine may keep its files.
pub const MACHINE_DIRECTORY: &str = "machine";

impl DirectoryLayout {
    pub(crate) fn new(root: &Path) -> DirectoryLayout {
        DirectoryLayout {
            root: root.to_owned(),
            lock: root.join("LOCK"),
            identity: root.join("identity"),
            hard_state: root.join("hardstate"),
            log: root.join("log"),
            snapshots: root.join("snapshots"),
            outlines: root.join("outlines"),
            lineage: root.join("lineage"),
            quarantine: root.join("set-aside"),
        }
    }

    /// Returns whether a name in the root directory was created by a node or by formatting the file
    /// system.
    pub(crate) fn is_known_name(name: &str) -> bool {
        let known = [
            "LOCK",
            "identity",
            "hardstate",
            "lineage",
            "log",
            "snapshots",
            LOST_AND_FOUND,
            "outlines",
            MACHINE_DIRECTORY,
            empty_hash::FILE_NAME,
        ];
        known.contains(&name) || EVENT_FILES.contains(&name) || name.ends_with(TEMP_SUFFIX)
    }

    /// Returns whether a node has created a file of this name, and removes it at startup. Other
    /// programs use the suffix `.tmp` too.
    pub(crate) fn is_temp_name(name: &str) -> bool {
        let is_numbered = |name: &str, (prefix, suffix): NumberedName| {
            let number = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
            number.is_some_and(|number| number.parse::<u64>().is_ok())
        };
        let is_published = |name: &str| {
            let records =
                [("identity.epoch-", ""), ("hardstate.epoch-", ""), ("recovery-", ".json")];
            ["identity", "hardstate", "lineage", empty_hash::FILE_NAME, PROGRESS_FILE]
                .contains(&name)
                || records.into_iter().any(|record| is_numbered(name, record))
                || parse_segment_name(name).is_some()
                || parse_snapshot_name(name, SNAPSHOT_SUFFIX).is_some()
                || name.ends_with(CORRUPT_SUFFIX)
        };
        SCRATCH_NAMES.into_iter().any(|scratch| is_numbered(name, scratch))
            || name.strip_suffix(TEMP_SUFFIX).is_some_and(is_published)
    }

    /// Returns whether a name in `log/`, `snapshots/` or `outlines/` is one of the node's
    /// non-temporary files.
    pub(crate) fn is_data_file(name: &str) -> bool {
        let is_outline = u64::from_str_radix(name, 16).is_ok();
        is_outline
            || name == PROGRESS_FILE
            || [SEGMENT_SUFFIX, SNAPSHOT_SUFFIX, PARTIAL_SUFFIX, CORRUPT_SUFFIX]
                .iter()
                .any(|suffix| name.ends_with(suffix))
    }

    /// The path of the snapshot that ends at `last`.
    pub(crate) fn snapshot(&self, last: LogId) -> PathBuf {
        self.snapshots.join(snapshot_name(last, SNAPSHOT_SUFFIX))
    }

    /// The path of the snapshot that ends at `last`, while it is being received.
    pub(crate) fn partial_snapshot(&self, last: LogId) -> PathBuf {
        self.snapshots.join(snapshot_name(last, PARTIAL_SUFFIX))
    }

    /// The path of the progress file for an incoming snapshot.
    pub(crate) fn transfer_progress(&self) -> PathBuf {
        self.snapshots.join(PROGRESS_FILE)
    }

    /// The path at which an epoch change backs up the contents that the file `path` had in `epoch`.
    pub(crate) fn epoch_backup_path(path: &Path, epoch: Epoch) -> PathBuf {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".epoch-{epoch}"));
        name.into()
    }

    /// The path of the recovery plan that started `epoch`.
    pub(crate) fn recovery_plan(&self, epoch: Epoch) -> PathBuf {
        self.root.join(format!("recovery-{epoch}.json"))
    }

    /// Describes corruption in `path`, a file in this directory, without a range of affected
    /// entries.
    pub(crate) fn corruption(&self, path: &Path, offset: u64, reason: String) -> Corruption {
        let file = path.strip_prefix(&self.root).unwrap_or(path).to_owned();
        Corruption { directory: self.root.clone(), file, offset, what: reason, entries: None }
    }

    /// The name for the backup of a corrupt segment. `number` distinguishes several backups of one
    /// segment.
    pub(crate) fn corrupt_segment_name(name: &str, number: u32) -> String {
        let stem = name.strip_suffix(SEGMENT_SUFFIX).unwrap_or(name);
        match number {
            1 => format!("{stem}{CORRUPT_SUFFIX}"),
            _ => format!("{stem}-{number}{CORRUPT_SUFFIX}"),
        }
    }

    /// The temporary file that will be renamed to `path`.
    pub(crate) fn temp_path(path: &Path) -> PathBuf {
        let mut name = path.as_os_str().to_owned();
        name.push(TEMP_SUFFIX);
        name.into()
    }
}

pub(crate) fn segment_name(ordinal: u64, first: Index) -> String {
    format!("{ordinal:016x}-{:020}{SEGMENT_SUFFIX}", first.0)
}

/// Parses a segment file name into its ordinal and first index.
pub(crate) fn parse_segment_name(name: &str) -> Option<(u64, Index)> {
    let (ordinal, first) = name.strip_suffix(SEGMENT_SUFFIX)?.split_once('-')?;
    let ordinal = u64::from_str_radix(ordinal, 16).ok()?;
    let first = Index(first.parse().ok()?);
    // Accept only the canonical form: no sign and no missing leading zeros.
    (segment_name(ordinal, first) == name).then_some((ordinal, first))
}

/// The file name of the snapshot that ends at `last`.
pub(crate) fn snapshot_name(last: LogId, suffix: &str) -> String {
    format!("{:020}-{}{suffix}", last.index.0, last.term.0)
}

/// Parses a snapshot file name with the given suffix into the id of the snapshot's last entry.
pub(crate) fn parse_snapshot_name(name: &str, suffix: &str) -> Option<LogId> {
    let (index, term) = name.strip_suffix(suffix)?.split_once('-')?;
    let last = LogId::new(Term(term.parse().ok()?), Index(index.parse().ok()?));
    (snapshot_name(last, suffix) == name).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_snapshot_names_parse() {
        let last = LogId::new(Term(7), Index(881_703));
        let name = snapshot_name(last, SNAPSHOT_SUFFIX);
        assert_eq!(name, "00000000000000881703-7.snap");
        assert_eq!(parse_snapshot_name(&name, SNAPSHOT_SUFFIX), Some(last));
        for invalid_name in
            ["00000000000000881703-7.part", "881703-7.snap", "00000000000000881703-07.snap"]
        {
            assert_eq!(parse_snapshot_name(invalid_name, SNAPSHOT_SUFFIX), None, "{invalid_name}");
        }
    }

    #[test]
    fn only_canonical_segment_names_parse() {
        let name = segment_name(0x1f, Index(881_703));
        assert_eq!(name, "000000000000001f-00000000000000881703.seg");
        assert_eq!(parse_segment_name(&name), Some((0x1f, Index(881_703))));
        for invalid_name in
            ["spare-1.tmp", "1f-881703.seg", "000000000000001f-00000000000000881703.bad"]
        {
            assert_eq!(parse_segment_name(invalid_name), None, "{invalid_name}");
        }
    }
}
