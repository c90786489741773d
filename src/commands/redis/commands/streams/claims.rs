//! `XCLAIM` and `XAUTOCLAIM`, with which a consumer takes over the pending entries of another that
//! has stalled.

use bytes::Bytes;

use super::group::{Activity, Group, Owner, idle_milliseconds, open_group};
use super::id::Id;
use super::layout::Pending;
use super::stream::{Stream, charged_id_reply, entry_reply};
use crate::redis::commands::arguments::{read_integer_or, takes_with_value};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words, integer, quoted};

/// The `COUNT` of `XAUTOCLAIM`: its default, and the greatest that Redis accepts.
const DEFAULT_CLAIMS: usize = 100;
const MAX_CLAIMS: i64 = i64::MAX / 16;

/// `XAUTOCLAIM` looks at this many pending entries for each one that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;

/// The options of a claim, and its results so far.
#[derive(Default)]
struct Claim {
    consumer: Bytes,
    /// Only an entry that was delivered at least this many milliseconds ago is claimed.
    min_idle: i64,
    /// The time of delivery that is recorded.
    delivered_at: i64,
    /// `RETRYCOUNT`: replaces the number of deliveries.
    deliveries: Option<i64>,
    /// `FORCE`: an entry that isn't pending is claimed, too.
    is_forced: bool,
    /// `JUSTID`: the reply has only ids, and the claim doesn't count as a delivery.
    wants_only_ids: bool,

    /// The entries that were claimed so far, or their ids with `JUSTID`.
    claimed: Vec<Reply>,
    /// The ids that were pending, but whose entries have been deleted from the stream.
    dropped: Vec<Reply>,
}

impl Claim {
    /// Parses `consumer min-idle-time`. `error` is the text for an invalid time.
    fn parse(words: &mut Words<'_>, now: i64, error: &'static str) -> Result<Claim> {
        let consumer = words.next()?;
        let min_idle = read_integer_or(words, error)?;
        Ok(Claim { consumer, min_idle, delivered_at: now, ..Claim::default() })
    }

    /// Parses the options of `XCLAIM`, and returns the `LASTID`; 0-0 if there is none.
    fn parse_xclaim_options(&mut self, words: &mut Words<'_>, now: i64) -> Result<Id> {
        let mut last_id = Id::ZERO;
        while !words.is_empty() {
            if words.takes("FORCE") {
                self.is_forced = true;
            } else if words.takes("JUSTID") {
                self.wants_only_ids = true;
            } else if takes_with_value(words, "IDLE") {
                let idle = read_integer_or(words, "Invalid IDLE option argument for XCLAIM")?;
                self.delivered_at = now.saturating_sub(idle);
            } else if takes_with_value(words, "TIME") {
                self.delivered_at =
                    read_integer_or(words, "Invalid TIME option argument for XCLAIM")?;
            } else if takes_with_value(words, "RETRYCOUNT") {
                let count =
                    read_integer_or(words, "Invalid RETRYCOUNT option argument for XCLAIM")?;
                self.deliveries = (count >= 0).then_some(count);
            } else if takes_with_value(words, "LASTID") {
                last_id = Id::parse(&words.next()?)?;
            } else {
                let option = quoted(&words.next()?);
                return Err(Stop::error(format_args!("Unrecognized XCLAIM option '{option}'")));
            }
        }
        // An impossible time is no error, since the client's clock may be wrong.
        if !(0..=now).contains(&self.delivered_at) {
            self.delivered_at = now;
        }
        Ok(last_id)
    }

    /// Claims one entry, if the options allow that.
    fn attempt(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        stream: &Stream,
        group: &Group,
        id: Id,
    ) -> Result<()> {
        let Some(entry) = stream.entry(keyspace, id)? else {
            // The entry has been deleted, so nobody can process it. If it is still pending, that ends here.
            let was_pending = group.acknowledge(keyspace, id)?;
            if was_pending {
                self.dropped.push(id.reply());
            }
            return Ok(());
        };
        let mut deliveries = match group.pending(keyspace, id)? {
            Some(old) if idle_milliseconds(keyspace, old.delivered_at) >= self.min_idle => {
                old.deliveries
            }
            // As in Redis, an entry that `FORCE` makes pending begins with one delivery.
            None if self.is_forced => 1,
            // The entry isn't pending, or hasn't been idle for long enough.
            _ => return Ok(()),
        };
        if self.wants_only_ids {
            self.claimed.push(charged_id_reply(keyspace, id)?);
        } else {
            self.claimed.push(entry_reply(keyspace, entry)?);
            deliveries = deliveries.saturating_add(1);
        }
        let pending = Pending {
            delivered_at: self.delivered_at,
            deliveries: self.deliveries.unwrap_or(deliveries),
            consumer: &self.consumer,
        };
        group.set_pending(keyspace, id, &pending)
    }

    fn touch_consumer(&self, keyspace: &mut Keyspace<'_>, group: &Group) -> Result<()> {
        let activity = if self.claimed.is_empty() { Activity::Asked } else { Activity::Received };
        group.touch_consumer(keyspace, &self.consumer, activity)
    }
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE milliseconds] [TIME date] [RETRYCOUNT
/// count] [FORCE] [JUSTID] [LASTID id]`
pub(super) fn xclaim(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let group_name = words.next()?;
    let (stream, mut group) = open_group(keyspace, key, &group_name)?;
    let now = keyspace.batch.wall;
    let mut claim = Claim::parse(words, now, "Invalid min-idle-time argument for XCLAIM")?;
    // The options begin at the first word that is no id.
    let ids: Vec<Id> = words.rest().iter().map_while(|word| Id::parse(word).ok()).collect();
    let mut options = Words::new(&words.rest()[ids.len()..], keyspace.database);
    let last_id = claim.parse_xclaim_options(&mut options, now)?;

    group.progress.last_delivered_id = group.progress.last_delivered_id.max(last_id);
    group.save(keyspace)?;
    for id in ids {
        claim.attempt(keyspace, &stream, &group, id)?;
    }
    claim.touch_consumer(keyspace, &group)?;
    Ok(Reply::Array(claim.claimed))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
///
/// Replies with `[cursor, claimed entries, dropped ids]`. The cursor is the next `start`, or 0-0 at
/// the end.
pub(super) fn xautoclaim(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let group_name = words.next()?;
    let now = keyspace.batch.wall;
    let mut claim = Claim::parse(words, now, "Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = Id::parse_start(&words.next()?)?;
    let mut count = DEFAULT_CLAIMS;
    while !words.is_empty() {
        if takes_with_value(words, "COUNT") {
            count = match integer(&words.next()?) {
                Some(count @ 1..=MAX_CLAIMS) => count as usize,
                _ => return Err(Stop::error("COUNT must be > 0")),
            };
        } else if words.takes("JUSTID") {
            claim.wants_only_ids = true;
        } else {
            return Err(Mistake::Syntax.into());
        }
    }

    let (stream, group) = open_group(keyspace, key, &group_name)?;
    let mut next_id = group.pending_ids(keyspace, Owner::Any, start..=Id::MAX)?.next();
    for _ in 0..count.saturating_mul(ATTEMPTS_PER_CLAIM) {
        let Some(id) = next_id else { break };
        if claim.claimed.len() + claim.dropped.len() >= count {
            break;
        }
        claim.attempt(keyspace, &stream, &group, id)?;
        // The attempt has changed the map, so no iterator survives it.
        next_id = group.pending_ids(keyspace, Owner::Any, id.following())?.next();
    }
    claim.touch_consumer(keyspace, &group)?;
    let cursor = next_id.unwrap_or(Id::ZERO).reply();
    Ok(Reply::Array(vec![cursor, Reply::Array(claim.claimed), Reply::Array(claim.dropped)]))
}
