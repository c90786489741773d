//! Which files an archive has, and which moments follow from their names.
//!
//! Log files may overlap, because two archivers may run, and one repeats a write whose outcome is unknown.
//! Committed entries are the same in all of them.

use std::collections::BTreeMap;

use raft_node::model::Index;

use super::name::{BASES, Kind, LOG, Lineage, Name, WallTime};
use super::target::Target;
use crate::error::CliError;
use crate::progress::Progress;

/// How far the clocks of two archivers may differ before a time counts as ambiguous.
const MAX_CLOCK_SKEW_MS: u64 = 5000;

/// The files that haven't expired. Each list of names is ordered by entries.
#[derive(Default, Debug)]
pub(crate) struct Catalog {
    /// Everything before this entry has expired.
    pub(crate) horizon: Index,
    pub(crate) bases: Vec<Name>,
    pub(crate) logs: Vec<Name>,
    pub(crate) gaps: Vec<Name>,
    /// The paths of the files that no archiver of this cluster has written.
    pub(crate) foreign: Vec<String>,
}

/// A base and all entries that follow it without a break. Each moment of it can be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Period {
    pub(crate) first: Index,
    pub(crate) from: WallTime,
    /// The file with its last entry.
    pub(crate) end: Name,
    pub(crate) until: WallTime,
}

impl Catalog {
    /// Lists the whole archive.
    pub(crate) fn read(target: &Target) -> Result<Catalog, CliError> {
        let mut progress = Progress::counting("files listed");
        // A base is stored after the entries up to it, so this order misses none of these.
        let mut paths = target.list(BASES)?;
        for path in target.list(LOG)? {
            match path.ends_with('/') {
                true => paths.extend(target.list(&path)?),
                false => paths.push(path),
            }
            progress.set(paths.len() as u64);
        }
        let mut catalog = Catalog::of(paths.iter().filter_map(|path| Name::parse(path)).collect());
        catalog.foreign.extend(paths.into_iter().filter(|path| Name::parse(path).is_none()));
        Ok(catalog)
    }

    pub(crate) fn of(mut names: Vec<Name>) -> Catalog {
        let lineage = usual_lineage(&names);
        let foreign = names.extract_if(.., |name| Some(name.lineage) != lineage);
        let foreign = foreign.map(|name| name.path()).collect();
        let horizons = names.iter().filter(|name| name.kind == Kind::Horizon);
        let horizon = horizons.map(|name| name.last.index).max().unwrap_or_default();
        names.retain(|name| name.last.index >= horizon);
        names.sort_by_key(|name| (name.after, name.last.index, name.moment.wall));
        let of_kind = |kind| names.iter().copied().filter(|name| name.kind == kind).collect();
        Catalog {
            horizon,
            bases: of_kind(Kind::Base),
            logs: of_kind(Kind::Log),
            gaps: of_kind(Kind::Gap),
            foreign,
        }
    }

    /// What can be restored, the oldest first.
    pub(crate) fn periods(&self) -> Vec<Period> {
        let mut periods: Vec<Period> = Vec::new();
        for base in &self.bases {
            if periods.last().is_none_or(|period| period.end.last.index < base.last.index) {
                periods.push(self.period_from(base));
            }
        }
        periods
    }

    pub(crate) fn period_from(&self, base: &Name) -> Period {
        let from = base.moment.wall;
        let mut period = Period { first: base.last.index, from, end: *base, until: from };
        for log in self.logs_from(base.last.index) {
            if log.after > period.end.last.index {
                break;
            }
            if log.last.index >= period.end.last.index {
                period.end = *log;
                period.until = from.max(log.moment.wall);
            }
        }
        period
    }

    /// The log files that end with this entry or a later one.
    pub(crate) fn logs_from(&self, index: Index) -> impl Iterator<Item = &Name> {
        self.logs.iter().filter(move |log| log.last.index >= index)
    }

    /// If the clock was set back across this time: the entry at which it was first reached, and a later
    /// one that is dated before it.
    pub(crate) fn passed_twice(&self, time: WallTime) -> Option<(Index, Index)> {
        let first = self.logs.iter().find(|log| log.moment.wall >= time)?.last.index;
        let is_earlier = |log: &&Name| log.moment.wall.0 + MAX_CLOCK_SKEW_MS < time.0;
        let again = self.logs.iter().rfind(is_earlier)?.last.index;
        (again > first).then_some((first, again))
    }

    /// The entries that were archived, and that no file has any more: for each run of them, its first entry
    /// and the file that follows it.
    pub(crate) fn holes(&self) -> Vec<(Index, Name)> {
        let mut files: Vec<&Name> = self.logs.iter().chain(&self.gaps).collect();
        // A base appears only after the entries up to it, so the newest one shows a missing end.
        let last_logged = files.iter().map(|name| name.last.index).max();
        files.extend(self.bases.last().filter(|base| Some(base.last.index) > last_logged));
        files.sort_by_key(|name| name.after);
        let mut holes: Vec<(Index, Name)> = Vec::new();
        let mut covered = self.horizon;
        for file in files {
            if file.after > covered {
                holes.push((covered.next(), *file));
            }
            covered = covered.max(file.last.index);
        }
        holes
    }
}

/// The cluster with the most files, of those that have a base.
fn usual_lineage(names: &[Name]) -> Option<Lineage> {
    let mut claims: BTreeMap<Lineage, (bool, usize)> = BTreeMap::new();
    for name in names {
        let (has_base, files) = claims.entry(name.lineage).or_default();
        *has_base |= name.kind == Kind::Base;
        *files += 1;
    }
    claims.into_iter().max_by_key(|(_, claim)| *claim).map(|(lineage, _)| lineage)
}

/// The folders of log files, the oldest first.
pub(crate) fn hours(target: &Target) -> Result<Vec<String>, CliError> {
    let mut paths = target.list(LOG)?;
    paths.retain(|path| path.ends_with('/'));
    Ok(paths)
}

/// The files of one cluster in a folder, ordered by their first entries.
pub(crate) fn names_in(
    target: &Target,
    folder: &str,
    lineage: Lineage,
) -> Result<Vec<Name>, CliError> {
    let paths = target.list(folder)?;
    let names = paths.iter().filter_map(|path| Name::parse(path));
    Ok(names.filter(|name| name.lineage == lineage).collect())
}

#[cfg(test)]
mod tests {
    use super::Kind::{Base, Gap, Horizon, Log};
    use super::*;

    fn catalog(files: &[(Kind, u64, u64)]) -> Catalog {
        let name = |&(kind, after, last): &(Kind, u64, u64)| Name::example(kind, after, last, last);
        Catalog::of(files.iter().map(name).collect())
    }

    fn periods(catalog: &Catalog) -> Vec<(u64, u64)> {
        catalog.periods().iter().map(|period| (period.first.0, period.end.last.index.0)).collect()
    }

    #[test]
    fn the_files_of_two_archivers_make_one_period() {
        let one = [(Gap, 0, 3), (Log, 3, 9), (Base, 5, 5), (Log, 9, 20), (Gap, 20, 40)];
        let other = [(Gap, 0, 4), (Log, 4, 7), (Base, 6, 6), (Log, 7, 30), (Log, 30, 45)];
        let both = catalog(&[one, other].concat());
        assert_eq!(periods(&both), [(5, 45)]);
        assert_eq!(both.holes(), []);
    }

    #[test]
    fn a_gap_ends_a_period_and_only_an_unexplained_one_is_a_hole() {
        let files =
            [(Gap, 0, 3), (Log, 3, 9), (Base, 5, 5), (Log, 20, 30), (Base, 22, 22), (Gap, 9, 20)];
        assert_eq!(periods(&catalog(&files)), [(5, 9), (22, 30)]);
        assert_eq!(catalog(&files).holes(), []);
        assert_eq!(catalog(&files[..5]).holes(), [(Index(10), Name::example(Log, 20, 30, 30))]);
        assert_eq!(periods(&catalog(&files[..4])), [(5, 9)], "entries are useless without a base");
    }

    #[test]
    fn what_has_expired_is_neither_offered_nor_missed() {
        let half_deleted =
            catalog(&[(Base, 5, 5), (Log, 20, 30), (Base, 22, 22), (Horizon, 22, 22)]);
        assert_eq!(periods(&half_deleted), [(22, 30)]);
        assert_eq!(half_deleted.holes(), []);
    }

    #[test]
    fn only_the_times_that_a_changed_clock_has_passed_twice_are_ambiguous() {
        let seconds = [10, 20, 90, 40, 50, 100, 99, 110];
        let log = |(after, second): (u64, u64)| Name::example(Log, after, after + 1, second * 1000);
        let stepped = Catalog::of((0..).zip(seconds).map(log).collect());
        assert_eq!(stepped.passed_twice(WallTime(20_000)), None);
        assert_eq!(stepped.passed_twice(WallTime(60_000)), Some((Index(3), Index(5))));
        assert_eq!(stepped.passed_twice(WallTime(100_000)), None, "a second is only skew");
    }

    #[test]
    fn the_remains_of_a_cluster_without_a_base_hide_no_archive() {
        let remains = Name { lineage: Lineage(1), ..Name::example(Log, 0, 9, 0) };
        let mixed = Catalog::of(vec![remains, remains, Name::example(Base, 5, 5, 0)]);
        assert_eq!(periods(&mixed), [(5, 5)]);
    }

    #[test]
    fn a_file_of_another_cluster_counts_for_nothing() {
        let foreign = Name { lineage: Lineage(1), ..Name::example(Horizon, 99, 99, 0) };
        let names = vec![Name::example(Base, 5, 5, 0), Name::example(Log, 0, 9, 0), foreign];
        let mixed = Catalog::of(names);
        assert_eq!(periods(&mixed), [(5, 9)]);
        assert_eq!(mixed.foreign, [foreign.path()]);
    }
}
