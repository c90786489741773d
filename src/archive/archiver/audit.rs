//! Checks that the target still has a base and all entries after it, and fetches lost entries again.

use std::time::Duration;

use super::Archiver;
use super::copier::Copier;
use super::outside::Event;
use super::source::Source;
use super::state::{Audit, State, Verdict};
use crate::catalog::MAX_CLOCK_SKEW;
use crate::{Catalog, Error, Name, Target};

/// An audit follows so many rounds of entries, but at least three fit into a minute.
const ROUNDS_PER_AUDIT: u32 = 20;
const MAX_INTERVAL: Duration = Duration::from_secs(20);

/// The pause while the archiver is still looking for the end of the archive.
const START_PAUSE: Duration = Duration::from_millis(50);

/// The files from the newest base on.
struct Listing {
    audit: Audit,
    logs: Catalog,
    /// The last file that follows the base without a break.
    reached: Option<Name>,
}

/// Returns the pause until the next call.
pub(super) fn run(archiver: &Archiver) -> Result<Duration, Error> {
    let (target, before) = archiver.timeline();
    let Some(end) = before.end else { return Ok(START_PAUSE) };
    let listing = list(archiver, &target, &end)?;
    let is_loss = listing.shows_loss(&archiver.state(), &before);
    if is_loss {
        let after = listing.reached.map(|file| file.last.index);
        archiver.outside.tell(Event::Missing { after });
        archiver.lock().is_end_in_doubt = true;
    }
    match listing.audit.base.filter(|_| is_loss) {
        None => record(archiver, &target, listing.audit),
        Some(base) => {
            record(archiver, &target, Audit { verdict: Verdict::Mending, ..listing.audit });
            let mended = mend(archiver, &target, &base, &end, listing.logs);
            if let Err(error) = mended.and_then(|()| refresh(archiver)) {
                record(archiver, &target, listing.audit);
                return Err(error);
            }
        }
    }
    let interval = MAX_INTERVAL.min(ROUNDS_PER_AUDIT * archiver.settings.interval);
    let elapsed = archiver.outside.now().since(listing.audit.begun_at);
    Ok(interval.saturating_sub(elapsed))
}

/// Audits the target at once, after a change that should have made it whole.
pub(super) fn refresh(archiver: &Archiver) -> Result<(), Error> {
    let (target, state) = archiver.timeline();
    if let Some(end) = state.end {
        record(archiver, &target, list(archiver, &target, &end)?.audit);
    }
    Ok(())
}

fn record(archiver: &Archiver, target: &Target, audit: Audit) {
    archiver.update(target, |state| {
        state.had_base |= audit.base.is_some();
        // Another mount may have brought that base, with files from before a rollback.
        state.is_end_in_doubt |= state.audit.is_some_and(|known| known.base != audit.base);
        if state.audit.is_none_or(|known| known.begun_at <= audit.begun_at) {
            state.audit = Some(audit);
        }
    });
}

/// `end` must have been stored before this call.
fn list(archiver: &Archiver, target: &Target, end: &Name) -> Result<Listing, Error> {
    if archiver.archive.timelines()?.iter().any(|other| other.timeline() > target.timeline()) {
        archiver.lock().is_end_in_doubt = true;
        return Err(Error::NotYet("another archiver has begun a new timeline"));
    }
    let listing = list_once(archiver, target, end)?;
    // A listing may miss files that are being merged, or that expire after another archiver's base.
    match listing.audit.verdict {
        Verdict::Whole => Ok(listing),
        _ => list_once(archiver, target, end),
    }
}

fn list_once(archiver: &Archiver, target: &Target, end: &Name) -> Result<Listing, Error> {
    let begun_at = archiver.outside.now();
    let is_readable = |name: &Name| name.keys.is_none() || name.keys == archiver.settings.keys;
    let Catalog { bases, overdue, .. } = archiver.list_bases(target)?;
    let base = bases.into_iter().rfind(|base| base.keys == archiver.settings.keys);
    let mut names = Vec::new();
    if let Some(base) = base.filter(|base| base.last.index < end.last.index) {
        let since = base.moment.wall.min(end.moment.wall).earlier_by(MAX_CLOCK_SKEW);
        names = archiver.list_logs(target, since)?;
        names.retain(|name| is_readable(name) && name.last.index > base.last.index);
    }
    let logs = Catalog::of(names);
    let reached = base.map(|base| logs.period_from(&base).end);
    let is_whole = reached.is_some_and(|file| file.last.index >= end.last.index);
    let audit = Audit {
        begun_at,
        verdict: if is_whole { Verdict::Whole } else { Verdict::NeedsBase },
        base,
        changed_at: logs.logs.first().map(|log| log.moment.wall),
        files: logs.logs.len(),
        is_marked_overdue: overdue.is_some(),
    };
    Ok(Listing { audit, logs, reached })
}

impl Listing {
    /// Whether files are missing that no archiver has skipped or given up. `before` is the state before the listing;
    /// `now` knows what was given up during it.
    fn shows_loss(&self, now: &State, before: &State) -> bool {
        let Some((base, reached)) = self.audit.base.zip(self.reached) else {
            return before.audit.is_some_and(|audit| audit.base.is_some());
        };
        let has_gap = self.logs.gaps.iter().any(|gap| gap.last.index > reached.last.index);
        let was_whole = before.good_base().is_some() && before.min_base == now.min_base;
        let should_be_whole = was_whole || base.last.index >= now.min_base;
        should_be_whole && self.audit.verdict != Verdict::Whole && !has_gap
    }
}

/// Fills the holes between a base and the end, as long as the nodes still have their entries.
fn mend(
    archiver: &Archiver,
    target: &Target,
    base: &Name,
    end: &Name,
    logs: Catalog,
) -> Result<(), Error> {
    let source = Source::new(archiver.leader()?)?;
    let mut copier = Copier { archiver, target: target.clone(), source };
    let mut reached = logs.period_from(base).end;
    while reached.last.index < end.last.index {
        let first = reached.last.index.next();
        let next = logs.logs.iter().find(|log| (first..=end.last.index).contains(&log.after));
        let (last, clock) =
            next.map_or((end.last.index, end.moment), |log| (log.after, log.moment));
        while reached.last.index < last {
            // The entries must fit both sides of the hole.
            copier.source.find_end_of(end)?.fingerprint()?;
            if copier.source.find_end_of(&reached)?.fingerprint()?.is_none() {
                archiver.update(target, |state| state.require_base_from(last));
                return Ok(());
            }
            (reached, _) = copier.copy_one_file(reached, last, clock)?;
        }
        archiver.outside.tell(Event::Mended { first, last });
        reached = logs.period_from(&reached).end;
    }
    Ok(())
}
