//! When all nodes are put back to an earlier state, they use terms and indexes again for other entries. The
//! archiver then begins another *timeline*, which shares no file with the earlier ones.

use super::catalog::{Catalog, Period};
use super::error::Error;
use super::moment::Point;
use super::target::Target;

#[non_exhaustive]
pub struct Timeline {
    pub target: Target,
    pub catalog: Catalog,
}

impl Timeline {
    /// Lists the timelines that have files, the oldest first. There is at least one.
    pub fn read_all(archive: &Target) -> Result<Vec<Timeline>, Error> {
        let mut timelines = Vec::new();
        for target in archive.timelines()? {
            let catalog = Catalog::read(&target)?;
            if !catalog.bases.is_empty() || !catalog.logs.is_empty() {
                timelines.push(Timeline { target, catalog });
            }
        }
        if timelines.is_empty() {
            return Err(Error::Empty(archive.to_string()));
        }
        Ok(timelines)
    }

    /// The one that has this point. Without a point, it is the newest with a base.
    pub fn choose(timelines: &[Timeline], point: Option<Point>) -> Result<&Timeline, Error> {
        let newest = timelines.iter().rfind(|timeline| !timeline.catalog.bases.is_empty());
        let newest = newest.ok_or_else(|| Error::Empty(timelines[0].target.to_string()))?;
        let Some(point) = point else { return Ok(newest) };
        timelines.iter().try_for_each(|timeline| timeline.check_is_unique(point))?;
        let mut with_point =
            timelines.iter().filter(|timeline| timeline.period_with(point).is_some());
        match (with_point.next(), with_point.next()) {
            (Some(only), None) => Ok(only),
            (Some(one), Some(other)) => {
                Err(Error::TwoTimelines { point, timelines: [one.number(), other.number()] })
            }
            (None, _) => {
                let periods = timelines.iter().flat_map(|timeline| timeline.catalog.periods());
                Err(Error::NotArchived { point, periods: periods.collect() })
            }
        }
    }

    pub const fn number(&self) -> u32 {
        self.target.timeline()
    }

    pub(super) fn period_with(&self, point: Point) -> Option<Period> {
        self.catalog.periods().into_iter().find(|period| {
            point.compared_to(period.first, period.from).is_ge()
                && point.compared_to(period.end.last.index, period.until).is_le()
        })
    }

    /// Refuses a time that the archiver's clock has passed twice, since a guess could restore the wrong state.
    pub fn check_is_unique(&self, point: Point) -> Result<(), Error> {
        let Point::Time(time) = point else { return Ok(()) };
        match self.catalog.passed_twice(time) {
            Some((first, again)) => Err(Error::TimePassedTwice { time, first, again }),
            None => Ok(()),
        }
    }
}
