//! The names of an archive's files. They say all that an archiver must know, since it can't read an
//! encrypted file.

use raft_model::{EntryRef, Hash128, Index, LogId, Term};
use raft_wire::MAX_COUNTER;

use super::moment::{Moment, WallTime};

/// The folder of the bases and their markers.
pub const BASES: &str = "bases/";

/// The folder that has a folder of log files and gaps for each hour.
pub(super) const LOG: &str = "log/";

const ENCRYPTED: &str = ".age";

/// Identifies a cluster by its bootstrap entry. The cluster's id isn't enough: with `ClusterId`, nodes that
/// have all lost their data begin another log under the same id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lineage(pub(super) u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A snapshot of the state after the entry `last`.
    Base,
    /// The entries after `after`, up to `last`.
    Log,
    /// An empty file. It says that the archiver has skipped these entries.
    Gap,
    /// An empty file. It says that everything before the base of the entry `last` has expired.
    Horizon,
    /// An empty file. It says that the archiver fails to store a base after that of the entry `last`.
    Overdue,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Name {
    pub kind: Kind,
    pub after: Index,
    pub last: LogId,
    /// A moment at which `last` was the cluster's latest entry.
    pub moment: Moment,
    pub lineage: Lineage,
    pub tag: Tag,
    /// `None` unless the file is encrypted.
    pub keys: Option<KeysId>,
}

/// Identifies the public keys for which a file is encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeysId(pub u32);

/// A part of an entry's checksum. Term and index don't identify an entry once all nodes were rolled back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fingerprint(u32);

/// A class and a value. They take the place of a random number in the names of version 0.9, so that its
/// programs still see all files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tag(u32);

impl Fingerprint {
    pub(super) fn of(entry: EntryRef<'_>) -> Fingerprint {
        Fingerprint(entry.checksum() & Tag::VALUE_MASK)
    }
}

impl Tag {
    const VALUE_MASK: u32 = 0x000f_ffff;
    const SMALL: u32 = 0xa210_0000;
    const STANDALONE: u32 = 0xa220_0000;
    const MERGED: u32 = 0xa230_0000;

    pub(super) const NONE: Tag = Tag(0);

    /// For a log file that is worth merging.
    pub(super) fn small(last: Option<Fingerprint>) -> Tag {
        last.map_or(Tag::NONE, |Fingerprint(value)| Tag(Tag::SMALL | value))
    }

    /// For a file that is never merged.
    pub(super) fn standalone(last: Option<Fingerprint>) -> Tag {
        last.map_or(Tag::NONE, |Fingerprint(value)| Tag(Tag::STANDALONE | value))
    }

    /// It depends on the content, so two archivers overwrite each other's file only with the same one.
    pub(super) fn merged(paths: &[u8]) -> Tag {
        Tag(Tag::MERGED | crc32fast::hash(paths) & Tag::VALUE_MASK)
    }

    /// That of the file's last entry.
    pub(super) fn fingerprint(self) -> Option<Fingerprint> {
        let has_one = self.is_small() || self.class() == Tag::STANDALONE;
        has_one.then_some(Fingerprint(self.0 & Tag::VALUE_MASK))
    }

    pub(super) const fn is_small(self) -> bool {
        self.class() == Tag::SMALL
    }

    pub const fn is_merged(self) -> bool {
        self.class() == Tag::MERGED
    }

    pub(super) fn is_random(self) -> bool {
        self.fingerprint().is_none() && !self.is_merged()
    }

    const fn class(self) -> u32 {
        self.0 & !Tag::VALUE_MASK
    }
}

/// The folder of the log files of an hour, such as `log/2026-12-28T04/`.
pub(super) fn folder_of_hour(time: WallTime) -> String {
    let time = time.to_string();
    let (hour, _) = time.split_once(':').expect("a time has minutes");
    format!("{LOG}{hour}/")
}

impl Lineage {
    pub fn of(bootstrap_entry: &[u8]) -> Lineage {
        Lineage(Hash128::new().bytes(bootstrap_entry).finish() as u64)
    }
}

impl Kind {
    const ALL: [Kind; 5] = [Kind::Base, Kind::Log, Kind::Gap, Kind::Horizon, Kind::Overdue];

    const fn extension(self) -> &'static str {
        match self {
            Kind::Base => "snap",
            Kind::Log => "log",
            Kind::Gap => "gap",
            Kind::Horizon => "horizon",
            Kind::Overdue => "overdue",
        }
    }

    pub(super) const fn folder(self) -> &'static str {
        match self {
            Kind::Base | Kind::Horizon | Kind::Overdue => BASES,
            Kind::Log | Kind::Gap => LOG,
        }
    }

    pub const fn has_content(self) -> bool {
        matches!(self, Kind::Base | Kind::Log)
    }
}

impl Name {
    /// The file's path within the archive.
    pub fn path(&self) -> String {
        let folder = match self.kind.folder() {
            LOG => folder_of_hour(self.moment.wall),
            other => other.to_owned(),
        };
        let extension = self.kind.extension();
        let end = match self.keys {
            Some(KeysId(id)) => format!("-{id:08x}.{extension}{ENCRYPTED}"),
            None => format!(".{extension}"),
        };
        format!(
            "{folder}{:019}-{}-{}-{}-{}-{:016x}-{:08x}{end}",
            self.after.0,
            self.last.index.0,
            self.last.term.0,
            self.moment.wall.0,
            self.moment.log_ms,
            self.lineage.0,
            self.tag.0,
        )
    }

    /// Reads exactly what [`Name::path`] writes.
    pub fn parse(path: &str) -> Option<Name> {
        let (_, file) = path.rsplit_once('/')?;
        let (stem, extension) = file.trim_end_matches(ENCRYPTED).split_once('.')?;
        let mut fields: Vec<&str> = stem.split('-').collect();
        let keys = match file.ends_with(ENCRYPTED) {
            true => Some(KeysId(u32::from_str_radix(fields.pop()?, 16).ok()?)),
            false => None,
        };
        let [after, index, term, wall, log_ms, lineage, tag] = fields[..] else { return None };
        let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number <= MAX_COUNTER);
        let name = Name {
            kind: Kind::ALL.into_iter().find(|kind| kind.extension() == extension)?,
            after: Index(number(after)?),
            last: LogId::new(Term(number(term)?), Index(number(index)?)),
            moment: Moment { wall: WallTime(number(wall)?), log_ms: number(log_ms)? },
            lineage: Lineage(u64::from_str_radix(lineage, 16).ok()?),
            tag: Tag(u32::from_str_radix(tag, 16).ok()?),
            keys,
        };
        (name.after <= name.last.index && name.path() == path).then_some(name)
    }

    /// The order in which files are replayed.
    pub(super) const fn order(&self) -> (Index, Index, WallTime) {
        (self.after, self.last.index, self.moment.wall)
    }

    pub(super) fn has_entries(&self) -> bool {
        self.kind == Kind::Log && self.after < self.last.index
    }

    /// Whether this file may be the one into which `original` was merged.
    pub fn may_contain(&self, original: &Name) -> bool {
        let has_entries = self.after <= original.after && original.last.index <= self.last.index;
        self.tag.is_merged() && self.kind == original.kind && has_entries && self != original
    }

    pub const fn is_encrypted(&self) -> bool {
        self.keys.is_some()
    }

    /// Whether no restore needs the file once the base of the entry `horizon` is the oldest.
    pub fn has_expired(&self, horizon: Index) -> bool {
        match self.kind {
            Kind::Base | Kind::Horizon | Kind::Overdue => self.last.index < horizon,
            Kind::Log | Kind::Gap => self.last.index <= horizon,
        }
    }

    /// A name for tests, in which both clocks say the same.
    #[cfg(test)]
    pub fn example(kind: Kind, after: u64, last: u64, time_ms: u64) -> Name {
        Name {
            kind,
            after: Index(after),
            last: LogId::new(Term(2), Index(last)),
            moment: Moment { wall: WallTime(time_ms), log_ms: time_ms },
            lineage: Lineage(0xabc),
            tag: Tag(7),
            keys: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "log/2026-12-27T00/0000000000000000040-52-2-1798329600000-1798329600000-\
                        0000000000000abc-00000007.log";

    #[test]
    fn a_name_has_one_spelling() {
        let name = Name::example(Kind::Log, 40, 52, 1_798_329_600_000);
        assert_eq!(name.path(), PATH);
        assert_eq!(Name::parse(PATH), Some(name));
        for at in 0..PATH.len() {
            for inserted in ["", "0", "-", "+", ".", "/", "\u{e9}", "99999", ".age.age"] {
                let changed = format!("{}{inserted}{}", &PATH[..at], &PATH[at + 1..]);
                assert_eq!(Name::parse(&changed) == Some(name), changed == PATH, "{changed}");
            }
        }
    }

    #[test]
    fn a_tag_tells_a_fingerprint_only_if_it_was_made_with_one() {
        let fingerprint = Fingerprint(0xf_1234);
        assert_eq!(Tag::small(Some(fingerprint)).fingerprint(), Some(fingerprint));
        assert_eq!(Tag::standalone(Some(fingerprint)).fingerprint(), Some(fingerprint));
        for tag in [Tag::small(None), Tag::merged(b"files"), Tag(0x1234_5678)] {
            assert_eq!(tag.fingerprint(), None);
        }
    }
}
