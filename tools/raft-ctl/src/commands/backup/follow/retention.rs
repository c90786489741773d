//! Deletes the files that no restore within the kept time needs.

use std::time::Duration;

use super::Archiver;
use super::events::Event;
use super::leader::Leader;
use crate::archive::{self, BASES, Kind, Moment, Name};
use crate::error::CliError;

/// The pause between two rounds is the kept time, within these bounds.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(600);

/// Returns the pause until the next call.
pub(super) fn delete_expired(archiver: &Archiver, keep: Duration) -> Result<Duration, CliError> {
    // Only the cluster's own time counts, so nothing expires once the cluster is lost.
    let mut leader = Leader::find(&archiver.context())?;
    archiver.check_lineage(leader.lineage)?;
    let limit = leader.front()?.moment.earlier_by(keep);
    let listed = archiver.names_in(BASES)?;
    if let Some(oldest) = oldest_needed_base(&listed, limit) {
        let files = delete_before(oldest, &listed, limit, archiver)?;
        if files > 0 {
            archiver.tell(Event::Expired { files, oldest: oldest.moment.wall });
        }
    }
    Ok(keep.clamp(MIN_INTERVAL, MAX_INTERVAL))
}

/// The base from which a restore to `limit` begins.
fn oldest_needed_base(listed: &[Name], limit: Moment) -> Option<&Name> {
    listed.iter().rfind(|name| name.kind == Kind::Base && name.moment.is_certainly_before(limit))
}

/// `listed` are the files in the folder of the bases. Returns how many files were deleted.
fn delete_before(
    oldest: &Name,
    listed: &[Name],
    limit: Moment,
    archiver: &Archiver,
) -> Result<u64, CliError> {
    let horizon = oldest.last.index;
    // First, so that readers neither offer nor miss what is being deleted.
    let is_marked =
        listed.iter().any(|name| name.kind == Kind::Horizon && name.last.index >= horizon);
    let marker = archiver.name(Kind::Horizon, horizon, oldest.last, oldest.moment);
    let marked = if is_marked { Ok(()) } else { archiver.store(&marker, |_| Ok(())) };
    let mut deleted = 0;
    for name in listed.iter().filter(|name| name.has_expired(horizon)) {
        archiver.target.delete(name)?;
        deleted += 1;
    }
    let last_hour = limit.wall.hour();
    for hour in archive::hours(&archiver.target)?.iter().filter(|hour| **hour <= last_hour) {
        // The recent files of an idle cluster say until when its state has lasted.
        let is_useless =
            |name: &&Name| name.has_expired(horizon) && name.moment.is_certainly_before(limit);
        for name in archiver.names_in(hour)?.iter().filter(is_useless) {
            archiver.target.delete(name)?;
            deleted += 1;
        }
    }
    // A full target may take the marker only after these deletions, in the next attempt.
    marked?;
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::WallTime;

    #[test]
    fn the_last_base_before_the_limit_stays_whatever_the_wall_clock_says() {
        let bases = [10, 20, 30].map(|number| Name::example(Kind::Base, number, number, number));
        let oldest =
            |wall, log_ms| oldest_needed_base(&bases, Moment { wall: WallTime(wall), log_ms });
        assert_eq!(oldest(9, 9), None);
        assert_eq!(oldest(29, 29), Some(&bases[1]));
        assert_eq!(oldest(999, 999), Some(&bases[2]));
        assert_eq!(oldest(999, 15), Some(&bases[0]), "the wall clock has jumped ahead");
    }
}
