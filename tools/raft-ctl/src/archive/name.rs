//! The names of an archive's files. They say all that an archiver must know, since it can't read an
//! encrypted file.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use raft_node::model::{Hash128, Index, LogId, LogTime, Term};
use raft_node::wire::MAX_COUNTER;
use serde::{Serialize, Serializer};

use crate::output;

/// The folder of bases and horizons.
pub(crate) const BASES: &str = "bases/";

/// The folder that has a folder of log files and gaps for each hour.
pub(super) const LOG: &str = "log/";

const ENCRYPTED: &str = ".age";

const NANOS_PER_MILLISECOND: u64 = 1_000_000;

/// A time of a wall clock, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct WallTime(pub(crate) u64);

/// One moment by two clocks. It converts the log times of the entries before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Moment {
    pub(crate) wall: WallTime,
    pub(crate) log_ms: u64,
}

/// Identifies a cluster by its bootstrap entry. The cluster's id isn't enough: with `ClusterId`, nodes that
/// have all lost their data begin another log under the same id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Lineage(pub(super) u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// A snapshot of the state after the entry `last`.
    Base,
    /// The entries after `after`, up to `last`.
    Log,
    /// An empty file. It says that the archiver has skipped these entries.
    Gap,
    /// An empty file. It says that everything before the base of the entry `last` has expired.
    Horizon,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Name {
    pub(crate) kind: Kind,
    pub(crate) after: Index,
    pub(crate) last: LogId,
    /// A moment at which `last` was the cluster's latest entry.
    pub(crate) moment: Moment,
    pub(crate) lineage: Lineage,
    /// Random for each start of an archiver, so that two never write the same file.
    pub(crate) writer: u32,
    /// `None` unless the file is encrypted.
    pub(crate) keys: Option<KeysId>,
}

/// Identifies the public keys for which a file is encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeysId(pub(super) u32);

impl WallTime {
    /// Rounded up, so that no entry seems older than it is.
    pub(crate) fn now() -> WallTime {
        WallTime(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64 + 1)
    }

    pub(crate) const fn of_nanos(nanoseconds: u64) -> WallTime {
        WallTime(nanoseconds / NANOS_PER_MILLISECOND)
    }

    /// The folder of the log files of this hour, such as `log/2026-12-28T04/`.
    pub(crate) fn hour(self) -> String {
        let time = self.to_string();
        let (hour, _) = time.split_once(':').expect("a time has minutes");
        format!("{LOG}{hour}/")
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&output::wall_time(self.0.saturating_mul(NANOS_PER_MILLISECOND)))
    }
}

impl Serialize for WallTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Moment {
    /// The present, given the log time that a leader has just told.
    pub(crate) fn now(log_time: LogTime) -> Moment {
        Moment { wall: WallTime::now(), log_ms: log_time.0 / NANOS_PER_MILLISECOND }
    }

    /// The moment of another log time. If log time has stood still since then, its wall time is too late. So
    /// a restore to some time never includes a later entry.
    pub(crate) const fn at(self, log_time: LogTime) -> Moment {
        let log_ms = log_time.0 / NANOS_PER_MILLISECOND;
        let wall = WallTime(self.wall.0.saturating_add(log_ms).saturating_sub(self.log_ms));
        Moment { wall, log_ms }
    }

    pub(crate) const fn earlier_by(self, time: Duration) -> Moment {
        let ms = time.as_millis() as u64;
        Moment {
            wall: WallTime(self.wall.0.saturating_sub(ms)),
            log_ms: self.log_ms.saturating_sub(ms),
        }
    }

    /// Whether both clocks say that this moment isn't after `other`. Log time never runs ahead, so a wall
    /// clock that was set wrongly makes nothing expire.
    pub(crate) fn is_certainly_before(self, other: Moment) -> bool {
        self.wall <= other.wall && self.log_ms <= other.log_ms
    }
}

impl Lineage {
    pub(crate) fn of(bootstrap_entry: &[u8]) -> Lineage {
        Lineage(Hash128::new().bytes(bootstrap_entry).finish() as u64)
    }
}

impl Kind {
    const ALL: [Kind; 4] = [Kind::Base, Kind::Log, Kind::Gap, Kind::Horizon];

    const fn extension(self) -> &'static str {
        match self {
            Kind::Base => "snap",
            Kind::Log => "log",
            Kind::Gap => "gap",
            Kind::Horizon => "horizon",
        }
    }

    pub(crate) const fn has_content(self) -> bool {
        matches!(self, Kind::Base | Kind::Log)
    }
}

impl Name {
    /// The file's path within the archive.
    pub(crate) fn path(&self) -> String {
        let folder = match self.kind {
            Kind::Base | Kind::Horizon => BASES.to_owned(),
            Kind::Log | Kind::Gap => self.moment.wall.hour(),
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
            self.writer,
        )
    }

    /// Reads exactly what [`Name::path`] writes.
    pub(crate) fn parse(path: &str) -> Option<Name> {
        let (_, file) = path.rsplit_once('/')?;
        let (stem, extension) = file.trim_end_matches(ENCRYPTED).split_once('.')?;
        let mut fields: Vec<&str> = stem.split('-').collect();
        let keys = match file.ends_with(ENCRYPTED) {
            true => Some(KeysId(u32::from_str_radix(fields.pop()?, 16).ok()?)),
            false => None,
        };
        let [after, index, term, wall, log_ms, lineage, writer] = fields[..] else { return None };
        let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number <= MAX_COUNTER);
        let name = Name {
            kind: Kind::ALL.into_iter().find(|kind| kind.extension() == extension)?,
            after: Index(number(after)?),
            last: LogId::new(Term(number(term)?), Index(number(index)?)),
            moment: Moment { wall: WallTime(number(wall)?), log_ms: number(log_ms)? },
            lineage: Lineage(u64::from_str_radix(lineage, 16).ok()?),
            writer: u32::from_str_radix(writer, 16).ok()?,
            keys,
        };
        (name.after <= name.last.index && name.path() == path).then_some(name)
    }

    pub(super) const fn is_encrypted(&self) -> bool {
        self.keys.is_some()
    }

    /// Whether no restore needs the file once the base of the entry `horizon` is the oldest.
    pub(crate) fn has_expired(&self, horizon: Index) -> bool {
        match self.kind {
            Kind::Base | Kind::Horizon => self.last.index < horizon,
            Kind::Log | Kind::Gap => self.last.index <= horizon,
        }
    }

    /// A name for tests, in which both clocks say the same.
    #[cfg(test)]
    pub(crate) fn example(kind: Kind, after: u64, last: u64, time_ms: u64) -> Name {
        Name {
            kind,
            after: Index(after),
            last: LogId::new(Term(2), Index(last)),
            moment: Moment { wall: WallTime(time_ms), log_ms: time_ms },
            lineage: Lineage(0xabc),
            writer: 7,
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
    fn entries_get_wall_times_although_log_time_lags() {
        let poll = Moment { wall: WallTime(900_000), log_ms: 5000 };
        assert_eq!(poll.at(LogTime(4_200_000_000)).wall, WallTime(899_200));
    }
}
