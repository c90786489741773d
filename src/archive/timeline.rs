//! Archive timelines. When all nodes are rolled back to an earlier state, they reuse terms and
//! indexes for different entries. The archiver then starts a new *timeline*, which shares no file
//! with the earlier ones.

use super::catalog::{Catalog, RecoveryWindow};
use super::error::ArchiveError;
use super::target::ArchiveTarget;
use super::timestamp::RestorePoint;

#[non_exhaustive]
pub struct Timeline {
    pub target: ArchiveTarget,
    pub catalog: Catalog,
}

impl Timeline {
    /// Lists the timelines that have files, the oldest first. There is at least one.
    pub fn read_all(archive: &ArchiveTarget) -> Result<Vec<Timeline>, ArchiveError> {
        let mut timelines = Vec::new();
        for target in archive.list_timelines()? {
            let catalog = Catalog::read(&target)?;
            if !catalog.full_backups.is_empty() || !catalog.logs.is_empty() {
                timelines.push(Timeline { target, catalog });
            }
        }
        if timelines.is_empty() {
            return Err(ArchiveError::Empty(archive.to_string()));
        }
        Ok(timelines)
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
        timelines.iter().try_for_each(|timeline| timeline.check_unambiguous(point))?;
        let mut candidates =
            timelines.iter().filter(|timeline| timeline.window_containing(point).is_some());
        match (candidates.next(), candidates.next()) {
            (Some(selected), None) => Ok(selected),
            (Some(first), Some(second)) => Err(ArchiveError::AmbiguousTimeline {
                point,
                timelines: [first.number(), second.number()],
            }),
            (None, _) => {
                let windows =
                    timelines.iter().flat_map(|timeline| timeline.catalog.recovery_windows());
                Err(ArchiveError::NotArchived { point, windows: windows.collect() })
            }
        }
    }

    pub const fn number(&self) -> u32 {
        self.target.timeline()
    }

    /// Returns the recovery window (a full backup and the contiguous entries after it) that
    /// contains `point`.
    pub(super) fn window_containing(&self, point: RestorePoint) -> Option<RecoveryWindow> {
        self.catalog.recovery_windows().into_iter().find(|window| {
            point.cmp_entry(window.first_index, window.start_time).is_ge()
                && point.cmp_entry(window.last_file.last.index, window.end_time).is_le()
        })
    }

    /// Rejects a time that the archiver's clock has passed twice, since a guess could restore the
    /// wrong state.
    pub fn check_unambiguous(&self, point: RestorePoint) -> Result<(), ArchiveError> {
        let RestorePoint::Time(time) = point else { return Ok(()) };
        match self.catalog.find_time_ambiguity(time) {
            Some((first, again)) => Err(ArchiveError::AmbiguousTime { time, first, again }),
            None => Ok(()),
        }
    }
}
