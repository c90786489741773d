//! The names of the files in an archive. A name encodes all the metadata that the archiver needs,
//! since it can't read encrypted files.

use raft_model::{EntryRef, Hash128, Index, LogId, Term};
use raft_wire::MAX_COUNTER;

use super::timestamp::{DualTimestamp, WallTime};

/// The directory of the full backups and their markers.
pub const FULL_BACKUP_DIR: &str = "bases/";

/// The directory of the log files and gap markers, with one subdirectory per hour.
pub(super) const LOG_DIR: &str = "log/";

const ENCRYPTED_SUFFIX: &str = ".age";

/// Identifies a cluster by the hash of its bootstrap (first) entry. The cluster id isn't enough: if
/// `ClusterId` is configured, nodes that have all lost their data start a new log under the same
/// id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClusterHash(pub(super) u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileKind {
    /// A snapshot of the state after the entry `last`. The format calls it a *base*.
    FullBackup,
    /// The entries in the range `(after, last]`.
    Log,
    /// An empty marker: the archiver skipped the entries in `(after, last]`. If there are none, it
    /// is a *step marker*: the leader's clock was stepped after the entry `last`.
    Gap,
    /// An empty marker: everything before the full backup at `last` has expired.
    Horizon,
    /// An empty marker: the archiver is failing to store a full backup newer than the one at
    /// `last`.
    Overdue,
    /// An empty marker: the full backup at `last` was damaged, and a later one has replaced it.
    Replaced,
}

/// The parsed name of an archive file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileName {
    pub kind: FileKind,
    /// The index before the file's first entry: the file covers the entries in `(after, last]`.
    pub after: Index,
    pub last: LogId,
    /// A time at which `last` was the cluster's latest entry, as both wall-clock time and log time.
    pub timestamp: DualTimestamp,
    pub cluster_hash: ClusterHash,
    pub tag: FileTag,
    /// `None` unless the file is encrypted.
    pub key_set: Option<KeySetId>,
}

/// Identifies the public keys for which a file is encrypted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeySetId(pub u32);

/// Part of an entry's checksum. Term and index don't identify an entry once all nodes have been
/// rolled back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct EntryFingerprint(u32);

/// A file class and a value, usually a fingerprint. The tag occupies the name field in which
/// version 0.9 stores a random number, so that 0.9 still recognizes all files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileTag(u32);

impl EntryFingerprint {
    pub(super) fn from_entry(entry: EntryRef<'_>) -> EntryFingerprint {
        EntryFingerprint(entry.checksum() & FileTag::VALUE_MASK)
    }
}

impl FileTag {
    // The low 20 bits are the value, and the high 12 bits the class.
    const VALUE_MASK: u32 = 0x000f_ffff;
    const CLASS_SMALL: u32 = 0xa210_0000;
    const CLASS_STANDALONE: u32 = 0xa220_0000;
    const CLASS_MERGED: u32 = 0xa230_0000;

    pub(super) const NONE: FileTag = FileTag(0);

    /// The tag of a log file that is worth merging.
    pub(super) fn small(fingerprint: Option<EntryFingerprint>) -> FileTag {
        fingerprint
            .map_or(FileTag::NONE, |EntryFingerprint(value)| FileTag(FileTag::CLASS_SMALL | value))
    }

    /// The tag of a file that is never merged.
    pub(super) fn standalone(fingerprint: Option<EntryFingerprint>) -> FileTag {
        fingerprint.map_or(FileTag::NONE, |EntryFingerprint(value)| {
            FileTag(FileTag::CLASS_STANDALONE | value)
        })
    }

    /// The tag of a merged file. It depends on the inputs, so two archivers only overwrite each
    /// other's file with identical content.
    pub(super) fn merged(paths: &[u8]) -> FileTag {
        FileTag(FileTag::CLASS_MERGED | crc32fast::hash(paths) & FileTag::VALUE_MASK)
    }

    /// Returns the fingerprint of the file's last entry, if the tag has one.
    pub(super) fn fingerprint(self) -> Option<EntryFingerprint> {
        let has_fingerprint = self.is_small() || self.class() == FileTag::CLASS_STANDALONE;
        has_fingerprint.then_some(EntryFingerprint(self.0 & FileTag::VALUE_MASK))
    }

    pub(super) const fn is_small(self) -> bool {
        self.class() == FileTag::CLASS_SMALL
    }

    pub const fn is_merged(self) -> bool {
        self.class() == FileTag::CLASS_MERGED
    }

    /// Whether the tag has no known class, like `NONE` and the random numbers of version 0.9.
    pub(super) fn is_unclassified(self) -> bool {
        self.fingerprint().is_none() && !self.is_merged()
    }

    const fn class(self) -> u32 {
        self.0 & !FileTag::VALUE_MASK
    }
}

/// Returns the log directory for the hour that contains `time`, such as `log/2026-12-28T04/`.
pub(super) fn hour_directory(time: WallTime) -> String {
    let time = time.to_string();
    let (hour, _) = time.split_once(':').expect("a time has minutes");
    format!("{LOG_DIR}{hour}/")
}

impl ClusterHash {
    pub fn from_bootstrap_entry(bootstrap_entry: &[u8]) -> ClusterHash {
        ClusterHash(Hash128::new().bytes(bootstrap_entry).finish() as u64)
    }
}

impl FileKind {
    const ALL: [FileKind; 6] = [
        FileKind::FullBackup,
        FileKind::Log,
        FileKind::Gap,
        FileKind::Horizon,
        FileKind::Overdue,
        FileKind::Replaced,
    ];

    const fn extension(self) -> &'static str {
        match self {
            FileKind::FullBackup => "snap",
            FileKind::Log => "log",
            FileKind::Gap => "gap",
            FileKind::Horizon => "horizon",
            FileKind::Overdue => "overdue",
            FileKind::Replaced => "replaced",
        }
    }

    pub(super) const fn directory(self) -> &'static str {
        match self {
            FileKind::FullBackup | FileKind::Horizon | FileKind::Overdue | FileKind::Replaced => {
                FULL_BACKUP_DIR
            }
            FileKind::Log | FileKind::Gap => LOG_DIR,
        }
    }

    pub const fn has_content(self) -> bool {
        matches!(self, FileKind::FullBackup | FileKind::Log)
    }
}

impl FileName {
    /// The file's path within the archive. Its name has the form
    /// `AFTER-INDEX-TERM-WALL-LOGTIME-CLUSTER-TAG[-KEYSET].EXTENSION[.age]`. `AFTER` is
    /// zero-padded, so that names sort by log index.
    pub fn path(&self) -> String {
        let directory = match self.kind.directory() {
            LOG_DIR => hour_directory(self.timestamp.wall),
            other => other.to_owned(),
        };
        let extension = self.kind.extension();
        let suffix = match self.key_set {
            Some(KeySetId(id)) => format!("-{id:08x}.{extension}{ENCRYPTED_SUFFIX}"),
            None => format!(".{extension}"),
        };
        format!(
            "{directory}{:019}-{}-{}-{}-{}-{:016x}-{:08x}{suffix}",
            self.after.0,
            self.last.index.0,
            self.last.term.0,
            self.timestamp.wall.0,
            self.timestamp.log_ms,
            self.cluster_hash.0,
            self.tag.0,
        )
    }

    /// Parses a path. Accepts only the exact form that [`FileName::path`] produces.
    pub fn parse(path: &str) -> Option<FileName> {
        let (_, file) = path.rsplit_once('/')?;
        let (stem, extension) = file.trim_end_matches(ENCRYPTED_SUFFIX).split_once('.')?;
        let mut fields: Vec<&str> = stem.split('-').collect();
        let key_set = if file.ends_with(ENCRYPTED_SUFFIX) {
            Some(KeySetId(u32::from_str_radix(fields.pop()?, 16).ok()?))
        } else {
            None
        };
        let [after, index, term, wall, log_ms, cluster_hash, tag] = fields[..] else { return None };
        let parse_number =
            |text: &str| text.parse::<u64>().ok().filter(|number| *number <= MAX_COUNTER);
        let name = FileName {
            kind: FileKind::ALL.into_iter().find(|kind| kind.extension() == extension)?,
            after: Index(parse_number(after)?),
            last: LogId::new(Term(parse_number(term)?), Index(parse_number(index)?)),
            timestamp: DualTimestamp {
                wall: WallTime(parse_number(wall)?),
                log_ms: parse_number(log_ms)?,
            },
            cluster_hash: ClusterHash(u64::from_str_radix(cluster_hash, 16).ok()?),
            tag: FileTag(u32::from_str_radix(tag, 16).ok()?),
            key_set,
        };
        (name.after <= name.last.index && name.path() == path).then_some(name)
    }

    /// The order in which files are replayed.
    pub(super) const fn sort_key(&self) -> (Index, Index, WallTime) {
        (self.after, self.last.index, self.timestamp.wall)
    }

    /// Orders files by their ends, regardless of the wall clock.
    pub(super) const fn end_position(&self) -> (Index, u64) {
        (self.last.index, self.timestamp.log_ms)
    }

    pub fn is_step_marker(&self) -> bool {
        self.kind == FileKind::Gap && self.after == self.last.index
    }

    pub(super) fn has_entries(&self) -> bool {
        self.kind == FileKind::Log && self.after < self.last.index
    }

    /// Whether this file may be the one into which `original` was merged.
    pub fn may_contain(&self, original: &FileName) -> bool {
        let covers_range = self.after <= original.after && original.last.index <= self.last.index;
        self.tag.is_merged() && self.kind == original.kind && covers_range && self != original
    }

    pub const fn is_encrypted(&self) -> bool {
        self.key_set.is_some()
    }

    /// Whether the file is unneeded once the full backup at `horizon` is the oldest.
    pub fn has_expired(&self, horizon: Index) -> bool {
        match self.kind {
            FileKind::FullBackup | FileKind::Horizon | FileKind::Overdue | FileKind::Replaced => {
                self.last.index < horizon
            }
            FileKind::Gap if self.is_step_marker() => self.last.index < horizon,
            FileKind::Log | FileKind::Gap => self.last.index <= horizon,
        }
    }

    /// Creates a name for tests, with the same time on both clocks.
    #[cfg(test)]
    pub fn example(kind: FileKind, after: u64, last: u64, time_ms: u64) -> FileName {
        FileName {
            kind,
            after: Index(after),
            last: LogId::new(Term(2), Index(last)),
            timestamp: DualTimestamp { wall: WallTime(time_ms), log_ms: time_ms },
            cluster_hash: ClusterHash(0xabc),
            tag: FileTag(7),
            key_set: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE_PATH: &str = "log/2026-12-27T00/0000000000000000040-52-2-1798329600000-1798329600000-0000000000000abc-00000007.log";

    #[test]
    fn name_has_exactly_one_valid_path() {
        let name = FileName::example(FileKind::Log, 40, 52, 1_798_329_600_000);
        assert_eq!(name.path(), EXAMPLE_PATH);
        assert_eq!(FileName::parse(EXAMPLE_PATH), Some(name));
        for offset in 0..EXAMPLE_PATH.len() {
            for replacement in ["", "0", "-", "+", ".", "/", "\u{e9}", "99999", ".age.age"] {
                let mutated = format!(
                    "{}{replacement}{}",
                    &EXAMPLE_PATH[..offset],
                    &EXAMPLE_PATH[offset + 1..]
                );
                assert_eq!(
                    FileName::parse(&mutated) == Some(name),
                    mutated == EXAMPLE_PATH,
                    "{mutated}"
                );
            }
        }
    }

    #[test]
    fn tag_has_fingerprint_only_if_created_with_one() {
        let fingerprint = EntryFingerprint(0xf_1234);
        assert_eq!(FileTag::small(Some(fingerprint)).fingerprint(), Some(fingerprint));
        assert_eq!(FileTag::standalone(Some(fingerprint)).fingerprint(), Some(fingerprint));
        for tag in [FileTag::small(None), FileTag::merged(b"files"), FileTag(0x1234_5678)] {
            assert_eq!(tag.fingerprint(), None);
        }
    }
}
