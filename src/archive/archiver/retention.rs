//! Deletes the files that no restore within the kept time needs.

use std::cmp::Reverse;
use std::time::Duration;

use raft_model::log_target;

use super::copier::Copier;
use super::outside::Event;
use super::{Archiver, REPORT_INTERVAL};
use crate::name::folder_of_hour;
use crate::{BASES, Error, Kind, Moment, Name, Target};

/// The pause between two rounds is the kept time, within these bounds.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(600);

/// Before the newest entries are given up, health fails for so long, or for the kept time.
const MAX_WARNING_TIME: Duration = Duration::from_secs(3600);

/// Returns the pause until the next call.
pub(super) fn run(archiver: &Archiver) -> Result<Duration, Error> {
    let (target, _) = archiver.timeline();
    // Only the cluster's own time counts, so nothing expires once the cluster is lost.
    let now = archiver.leader()?.front()?.moment;
    let keep = archiver.settings.keep;
    delete_expired(archiver, &target, now.earlier_by(keep))?;
    Ok(keep.clamp(MIN_INTERVAL, MAX_INTERVAL))
}

/// Raises the alarm for a full target. Entries usually expire when a later base does, but such a target takes
/// none. So once all entries after the newest base are older than the kept time, they make room for the next.
pub(super) fn make_room(copier: &mut Copier<'_>) -> Result<(), Error> {
    let (archiver, target) = (copier.archiver, &copier.target.clone());
    let keep = archiver.settings.keep;
    let now = archiver.outside.now();
    let full_since = *archiver.lock().full_since.get_or_insert(now);
    let limit = copier.source.front.moment.earlier_by(keep);
    let has_expired = |name: &Name| name.moment.is_certainly_before(limit);
    if !archiver.state().end.as_ref().is_some_and(has_expired) {
        log::warn!(target: log_target::ARCHIVE,
            "{target} is full of files that are still kept: add space, or lower the archiver's --keep"
        );
        return Ok(());
    }
    let has_warned = now.since(full_since) > keep.min(MAX_WARNING_TIME) + REPORT_INTERVAL;
    if !has_warned || delete_expired(archiver, target, limit)? > 0 {
        return Ok(());
    }
    let Some(base) = archiver.list_bases(target)?.bases.pop() else { return Ok(()) };
    let mut later = archiver.list_logs(target, base.moment.wall)?;
    later.retain(|name| name.after >= base.last.index);
    if !later.iter().any(Name::has_entries) || !later.iter().all(has_expired) {
        return Ok(());
    }
    archiver.lock().require_base_from(base.last.index.next());
    later.sort_by_key(|name| Reverse(name.order()));
    // Until the gap is recorded, the newest file keeps readers from taking the base for the newest state.
    let (newest, others) = later.split_at(1);
    target.delete(others)?;
    copier.skip_to_front(Some(base))?;
    target.delete(newest)?;
    archiver.outside.tell(Event::Expired { files: later.len() as u64, oldest: base.moment.wall });
    Ok(())
}

/// Returns how many files were deleted.
fn delete_expired(archiver: &Archiver, target: &Target, limit: Moment) -> Result<u64, Error> {
    let listed = archiver.names_in(target, BASES)?;
    let Some(oldest) = oldest_needed_base(&listed, limit) else { return Ok(0) };
    let horizon = oldest.last.index;
    // First, so that readers don't miss what is being deleted.
    let is_marked =
        listed.iter().any(|name| name.kind == Kind::Horizon && name.last.index >= horizon);
    let marked = if is_marked { Ok(()) } else { archiver.mark_base(target, Kind::Horizon, oldest) };
    // The recent files of an idle cluster say until when its state has lasted.
    let is_useless = |name: &Name| {
        name.has_expired(horizon)
            && (name.kind != Kind::Log || name.moment.is_certainly_before(limit))
    };
    let mut files = delete_where(archiver, target, limit, is_useless)?;
    for earlier in target.timelines()?.iter().filter(|other| other.timeline() < target.timeline()) {
        files += delete_timeline(archiver, earlier, limit)?;
    }
    if files > 0 {
        archiver.outside.tell(Event::Expired { files, oldest: oldest.moment.wall });
    }
    // A full target may take the marker only after these deletions, in the next attempt.
    if files > 0 {
        marked?;
    }
    Ok(files)
}

/// An earlier timeline has ended before the oldest needed base, unless an archiver of version 0.9 continues it.
fn delete_timeline(archiver: &Archiver, earlier: &Target, limit: Moment) -> Result<u64, Error> {
    if archiver.list_logs(earlier, limit.wall)?.iter().any(|name| name.moment.wall > limit.wall) {
        log::warn!(target: log_target::ARCHIVE,
            "timeline {} has files from after the rollback: stop old archivers",
            earlier.timeline()
        );
        return Ok(0);
    }
    delete_where(archiver, earlier, limit, |_| true)
}

/// The base from which a restore to `limit` begins.
fn oldest_needed_base(listed: &[Name], limit: Moment) -> Option<&Name> {
    listed.iter().rfind(|name| name.kind == Kind::Base && name.moment.is_certainly_before(limit))
}

/// Begins with the bases, so that readers don't offer what is being deleted.
fn delete_where(
    archiver: &Archiver,
    target: &Target,
    limit: Moment,
    is_useless: impl Fn(&Name) -> bool,
) -> Result<u64, Error> {
    let last_hour = folder_of_hour(limit.wall);
    let hours = target.hours()?.into_iter().filter(|hour| *hour <= last_hour);
    let mut deleted = 0;
    for folder in [BASES.to_owned()].into_iter().chain(hours) {
        let mut names = archiver.names_in(target, &folder)?;
        names.retain(&is_useless);
        deleted += target.delete(&names)?;
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WallTime;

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
