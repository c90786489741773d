//! Archive timelines. When all nodes are rolled back to an earlier state, they reuse terms and
//! indexes for different entries. The archiver then starts a new *timeline*, which shares no file
//! with the earlier ones.

use std::collections::BTreeSet;

use raft_model::log_target;

use super::catalog::Catalog;
use super::chronology::{Chronology, LocatedPoint, RestorablePeriod};
use super::error::ArchiveError;
use super::file_name::FileName;
use super::log_dates::LogDates;
use super::reader::{Decrypt, read_original_names};
use super::target::ArchiveTarget;
use super::timestamp::RestorePoint;

#[non_exhaustive]
pub struct Timeline {
    pub target: ArchiveTarget,
    pub catalog: Catalog,
    pub chronology: Chronology,
}

impl Timeline {
    /// Lists the timelines that have files, the oldest first. There is at least one.
    pub fn read_all(archive: &ArchiveTarget) -> Result<Vec<Timeline>, ArchiveError> {
        let mut timelines = Vec::new();
        let mut packed_error = None;
        for target in archive.list_timelines()? {
            let catalog = Catalog::read(&target)?;
            packed_error = packed_error.or_else(|| find_packed_file(&target, &catalog));
            if !catalog.full_backups.is_empty() || !catalog.logs.is_empty() {
                let chronology = Chronology::new(&catalog, LogDates::default(), &[]);
                timelines.push(Timeline { target, catalog, chronology });
            }
        }
        if let Some(error) = packed_error {
            if timelines.iter().all(|timeline| timeline.catalog.full_backups.is_empty()) {
                return Err(error);
            }
            log::warn!(target: log_target::ARCHIVE, "{error}; such files count as missing until they are unpacked");
        }
        if timelines.is_empty() {
            return Err(ArchiveError::Empty(archive.to_string()));
        }
        Ok(timelines)
    }

    /// Reads the log's dates. Until then, all times come from file names.
    pub fn read_dates(&mut self, decryptor: &dyn Decrypt) -> Result<(), ArchiveError> {
        let dates = LogDates::read(&self.target, decryptor, &self.catalog.logs)?;
        let mut chronology = Chronology::new(&self.catalog, dates, &[]);
        let mut originals = Vec::new();
        for name in &self.catalog.logs {
            if name.tag.is_merged() && chronology.touches_undated_step(name) {
                originals.extend(read_original_names(&self.target, name)?);
            }
        }
        if !originals.is_empty() {
            chronology = Chronology::new(&self.catalog, chronology.dates, &originals);
        }
        self.chronology = chronology;
        Ok(())
    }

    /// Selects the timeline that contains `point` or, without a point, the newest timeline with a
    /// full backup.
    pub fn select(
        timelines: &[Timeline],
        point: Option<RestorePoint>,
    ) -> Result<&Timeline, ArchiveError> {
        let newest = timelines.iter().rfind(|timeline| !timeline.catalog.full_backups.is_empty());
        let newest = newest.ok_or_else(|| ArchiveError::Empty(timelines[0].target.to_string()))?;
        let Some(point) = point else { return Ok(newest) };
        let mut candidates = Vec::new();
        for timeline in timelines {
            candidates.extend(timeline.locate(point)?.map(|_| timeline));
        }
        match candidates[..] {
            [] => Err(not_found_error(timelines, point)),
            [selected] => Ok(selected),
            [first, second, ..] => Err(ArchiveError::AmbiguousTimeline {
                point,
                timelines: [first.number(), second.number()],
            }),
        }
    }

    pub const fn number(&self) -> u32 {
        self.target.timeline()
    }

    pub fn periods(&self) -> Vec<RestorablePeriod> {
        self.chronology.periods(&self.catalog)
    }

    pub(super) fn locate(&self, point: RestorePoint) -> Result<Option<LocatedPoint>, ArchiveError> {
        self.chronology.locate(&self.catalog, point)
    }

    /// Rejects a time across which the clock was set back.
    pub fn check_unambiguous(&self, point: RestorePoint) -> Result<(), ArchiveError> {
        let RestorePoint::Time(time) = point else { return Ok(()) };
        self.chronology.check_not_repeated(time)
    }
}

/// Looks for a file that was replaced with a packed one, such as NAME.log with NAME.log.gz.
fn find_packed_file(target: &ArchiveTarget, catalog: &Catalog) -> Option<ArchiveError> {
    let listed: BTreeSet<String> = match catalog.unknown_paths[..] {
        [] => return None,
        _ => catalog.full_backups.iter().chain(&catalog.logs).map(FileName::path).collect(),
    };
    let replaces_file = |path: &&String| {
        let stem = path.rsplit_once('.').map_or("", |(stem, _)| stem);
        FileName::parse(stem).is_some_and(|name| name.kind.has_content()) && !listed.contains(stem)
    };
    let path = catalog.unknown_paths.iter().find(replaces_file)?;
    let format = target.detect_format(path).filter(|format| format.is_packed())?;
    Some(ArchiveError::Packed { path: target.full_path(path).escape_debug().to_string(), format })
}

fn not_found_error(timelines: &[Timeline], point: RestorePoint) -> ArchiveError {
    let mut steps = timelines.iter().flat_map(|timeline| timeline.chronology.steps());
    if let RestorePoint::Time(time) = point
        && let Some(&step) = steps.find(|step| step.affects(time))
    {
        return ArchiveError::AmbiguousTime { time, step };
    }
    let periods = timelines.iter().flat_map(Timeline::periods).collect();
    ArchiveError::NotArchived { point, periods }
}
