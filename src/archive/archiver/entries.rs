//! Follows the leader in *rounds*. Each one stores what was committed since the last.

use std::mem;
use std::time::Duration;

use raft_model::{Index, Time};

use super::copier::Copier;
use super::outside::{Event, Front};
use super::source::{Lookup, Source};
use super::state::State;
use super::tail::Tail;
use super::{Archiver, retention};
use crate::log_file::FULL_BYTES;
use crate::name::Fingerprint;
use crate::{Error, Name};

/// After a round with so many bytes, the next one comes sooner. At full load, the leader's log holds only
/// the entries of about a second.
const BUSY_BYTES: usize = FULL_BYTES / 2;
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// How often an idle cluster gets a file without entries. That proves that nothing has happened until
/// then, and that the target still works.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// A round that is later than this counts as an interruption, like a failure.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// The next round must see a later log time.
const MIN_PAUSE: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Entries {
    /// The last round and when it began, if it has succeeded.
    last_round: Option<(Source, Time)>,
    /// When this process has last stored a log file.
    stored_at: Option<Time>,
    /// The log time of the last round, successful or not.
    log_ms: Option<u64>,
    /// Whether the last round has missed an archived entry. A leader that was just deposed lacks some, too.
    suspects_rollback: bool,
}

/// What a round knows of the archive.
enum Known {
    /// The last round has archived all up to this front.
    Front(Front),
    /// There was an interruption, so it has listed the archive.
    Tail(Option<Box<Tail>>),
}

/// How the end of the archive relates to the cluster's log.
enum End {
    /// The log continues this file. The fingerprint is that of its last entry.
    Continued(Name, Option<Fingerprint>),
    /// The log begins later, or the timeline is new.
    Detached(Option<Name>),
    /// Only the archive has this entry.
    Lost(Index),
}

impl Entries {
    /// Stores everything that the leader has applied by now. Returns the pause until the next call.
    pub(super) fn store_next(&mut self, archiver: &Archiver) -> Result<Duration, Error> {
        let begun_at = archiver.outside.now();
        let (mut source, known) = self.begin_round(archiver, begun_at)?;
        let front = source.front;
        // Log time stands still on a leader without a quorum. Another node may lead by now.
        let earlier_ms = self.log_ms.replace(front.moment.log_ms);
        let is_current = earlier_ms.is_some_and(|earlier_ms| earlier_ms < front.moment.log_ms);
        let is_file_due =
            is_current && self.stored_at.is_none_or(|at| begun_at.since(at) >= IDLE_INTERVAL);
        let end = find_end(archiver, &mut source, known)?;
        let was_suspected = mem::replace(&mut self.suspects_rollback, matches!(end, End::Lost(_)));

        let (target, _) = archiver.timeline();
        let mut copier = Copier { archiver, target, source };
        let stored_bytes = match end {
            End::Continued(end, _) if end.last != front.last => {
                with_room(&mut copier, |copier| copier.catch_up(end))?
            }
            End::Continued(end, fingerprint) if is_file_due => {
                copier.record_idleness(end, fingerprint)?
            }
            End::Continued(..) => 0,
            End::Detached(end) => {
                with_room(&mut copier, |copier| copier.skip_to_front(end).map(|()| 0))?
            }
            End::Lost(lost) if was_suspected && is_current => {
                return Ok(begin_timeline(archiver, lost));
            }
            End::Lost(_) if was_suspected => return Err(Error::NoLeader),
            End::Lost(_) => return Ok(BUSY_INTERVAL),
        };
        archiver.lock().full_since = None;
        if stored_bytes > 0 {
            self.stored_at = Some(begun_at);
        }
        if is_current {
            archiver.lock().complete_at = Some((begun_at, front.moment));
        } else if earlier_ms.is_some() {
            return Err(Error::NoLeader);
        }
        self.last_round = Some((copier.source, begun_at));
        let is_urgent = stored_bytes >= BUSY_BYTES || !is_current;
        let usual = archiver.settings.interval;
        let interval = if is_urgent { usual.min(BUSY_INTERVAL) } else { usual };
        Ok(interval.saturating_sub(archiver.outside.now().since(begun_at)).max(MIN_PAUSE))
    }

    fn begin_round(&mut self, archiver: &Archiver, now: Time) -> Result<(Source, Known), Error> {
        let is_recent = |at: Time| now.since(at) <= archiver.settings.interval + MAX_DELAY;
        let (leader, known) = match self.last_round.take() {
            Some((source, at)) if is_recent(at) && !archiver.state().is_end_in_doubt => {
                (source.leader, Known::Front(source.front))
            }
            _ => (archiver.leader()?, Known::Tail(Tail::list(archiver)?.map(Box::new))),
        };
        Ok((Source::new(leader)?, known))
    }
}

fn find_end(archiver: &Archiver, source: &mut Source, known: Known) -> Result<End, Error> {
    if let Known::Tail(Some(tail)) = &known {
        if let Some(lost) = tail.lost_entry(source)? {
            return Ok(End::Lost(lost));
        }
        tail.adopt(archiver);
    }
    let Some(end) = archiver.state().end else { return Ok(End::Detached(None)) };
    let Front { last, last_time, compacted, .. } = source.front;
    if matches!(known, Known::Front(earlier) if (earlier.last, earlier.last_time) == (last, last_time))
        && let Some(fingerprint) = end.tag.fingerprint()
    {
        return Ok(End::Continued(end, Some(fingerprint)));
    }
    // After an interruption, the next entries may follow another that has taken the place of the last one.
    let needs_no_proof = matches!(known, Known::Front(_)) || end.last == last;
    Ok(match source.find_end_of(&end)? {
        Lookup::Found(fingerprint) => End::Continued(end, Some(fingerprint)),
        Lookup::Compacted if end.last == compacted && needs_no_proof => End::Continued(end, None),
        Lookup::Compacted => End::Detached(Some(end)),
        Lookup::Absent => End::Lost(end.last.index),
    })
}

/// If the target is too full for a write, this tries to make room for the next round.
fn with_room(
    copier: &mut Copier<'_>,
    write: impl FnOnce(&mut Copier<'_>) -> Result<usize, Error>,
) -> Result<usize, Error> {
    let written = write(copier);
    if written.as_ref().is_err_and(Error::is_of_full_target) {
        retention::make_room(copier)?;
    }
    written
}

/// Returns the pause until its first round.
fn begin_timeline(archiver: &Archiver, lost: Index) -> Duration {
    let timeline = archiver.state().timeline + 1;
    *archiver.lock() = State::of_timeline(timeline);
    archiver.outside.tell(Event::RolledBack { lost, timeline });
    BUSY_INTERVAL
}
