//! Which files an archive has, and which moments follow from their names.
//!
//! Log files may overlap, because two archivers may run, and one repeats a write whose outcome is unknown.
//! Committed entries are the same in all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_model::Index;

use super::error::Error;
use super::moment::WallTime;
use super::name::{Kind, Lineage, Name};
use super::target::Target;

/// How far the clocks of two archivers may differ before a time counts as ambiguous.
pub(super) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// A listing takes time, so it may miss both a merged file and its originals. Only a hole that stays in the
/// next listing is real.
const MAX_LISTINGS: usize = 4;

/// The files of one timeline. Each list of names is ordered by entries.
#[derive(Default, Debug)]
pub struct Catalog {
    /// Everything before this entry has expired, so it may be missing.
    pub horizon: Index,
    pub bases: Vec<Name>,
    pub logs: Vec<Name>,
    pub gaps: Vec<Name>,
    /// The marker that says so, if the archiver fails to store the next base.
    pub overdue: Option<Name>,
    /// The paths of the files of other clusters.
    pub foreign: Vec<String>,
    /// The paths that no archiver would choose.
    pub strays: Vec<String>,
}

/// A base and all entries that follow it without a break. Each moment of it can be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Period {
    pub first: Index,
    pub from: WallTime,
    /// The file with its last entry.
    pub end: Name,
    pub until: WallTime,
}

impl Catalog {
    /// Lists a whole timeline.
    pub fn read(target: &Target) -> Result<Catalog, Error> {
        let mut paths = BTreeSet::new();
        let mut catalog = Catalog::default();
        for _ in 0..MAX_LISTINGS {
            let known_holes = catalog.holes();
            paths.extend(target.all_paths()?);
            catalog = Catalog::of(paths.iter().filter_map(|path| Name::parse(path)).collect());
            if catalog.holes().iter().all(|hole| known_holes.contains(hole)) {
                break;
            }
        }
        catalog.strays.extend(paths.into_iter().filter(|path| Name::parse(path).is_none()));
        Ok(catalog)
    }

    pub fn of(mut names: Vec<Name>) -> Catalog {
        let lineage = usual_lineage(&names);
        let foreign = names.extract_if(.., |name| Some(name.lineage) != lineage);
        let foreign = foreign.map(|name| name.path()).collect();
        let horizons = names.iter().filter(|name| name.kind == Kind::Horizon);
        let horizon = horizons.map(|name| name.last.index).max().unwrap_or_default();
        names.sort_by_key(Name::order);
        names.dedup();
        let of_kind = |kind| names.iter().copied().filter(move |name| name.kind == kind);
        let bases: Vec<Name> = of_kind(Kind::Base).collect();
        // A mirror may still have what has expired.
        let first = bases.first().map_or(horizon, |oldest| oldest.last.index.min(horizon));
        let is_useful = |name: &Name| name.last.index >= first;
        let newest = bases.last().map(|base| base.last.index);
        Catalog {
            horizon,
            logs: of_kind(Kind::Log).filter(is_useful).collect(),
            gaps: of_kind(Kind::Gap).filter(is_useful).collect(),
            overdue: of_kind(Kind::Overdue).find(|marker| Some(marker.last.index) >= newest),
            bases,
            foreign,
            strays: Vec::new(),
        }
    }

    /// Leaves out what no restore to this time or a later one needs.
    pub fn forget_before(&mut self, time: WallTime) {
        let Some(base) = self.bases.iter().rfind(|base| base.moment.wall <= time) else { return };
        let first = base.last.index;
        self.horizon = self.horizon.max(first);
        for names in [&mut self.bases, &mut self.logs, &mut self.gaps] {
            names.retain(|name| name.last.index >= first);
        }
    }

    /// What can be restored, the oldest first.
    pub fn periods(&self) -> Vec<Period> {
        let mut periods: Vec<Period> = Vec::new();
        for base in &self.bases {
            if periods.last().is_none_or(|period| period.end.last.index < base.last.index) {
                periods.push(self.period_from(base));
            }
        }
        periods
    }

    pub fn period_from(&self, base: &Name) -> Period {
        let from = base.moment.wall;
        let mut period = Period { first: base.last.index, from, end: *base, until: from };
        for log in self.logs_from(base.last.index) {
            if log.after > period.end.last.index {
                break;
            }
            // A merged file comes before its originals, but ends after them.
            if (log.last.index, log.moment.wall) >= (period.end.last.index, period.until) {
                period.end = *log;
                period.until = from.max(log.moment.wall);
            }
        }
        period
    }

    /// The log files that end with this entry or a later one.
    pub fn logs_from(&self, index: Index) -> impl Iterator<Item = &Name> {
        self.logs.iter().filter(move |log| log.last.index >= index)
    }

    /// If the clock was set back across this time: the entry at which it was first reached, and a later
    /// one that is dated before it.
    pub fn passed_twice(&self, time: WallTime) -> Option<(Index, Index)> {
        let later = self.logs.iter().filter(|log| log.moment.wall >= time);
        let first = later.map(|log| log.last.index).min()?;
        let is_earlier = |log: &&Name| time.since(log.moment.wall) > MAX_CLOCK_SKEW;
        let again = self.logs.iter().rfind(is_earlier)?.last.index;
        (again > first).then_some((first, again))
    }

    /// The entries that were archived, and that no file has any more: for each run of them, its first entry
    /// and the file that follows it.
    pub fn holes(&self) -> Vec<(Index, Name)> {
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
    fn what_has_expired_is_never_missed_but_a_mirror_still_offers_it() {
        let files = [
            (Base, 5, 5),
            (Log, 3, 9),
            (Log, 9, 20),
            (Log, 20, 30),
            (Base, 22, 22),
            (Horizon, 22, 22),
        ];
        assert_eq!(periods(&catalog(&files)), [(5, 30)]);
        let half_deleted = catalog(&files[2..]);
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
