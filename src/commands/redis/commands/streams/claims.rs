//! `XCLAIM` and `XAUTOCLAIM`, with which a consumer takes over the pending (delivered but
//! unacknowledged) entries of a stalled consumer.

use bytes::Bytes;

use super::group::{ConsumerActivity, ConsumerGroup, OwnerFilter, elapsed_ms, open_group};
use super::id::StreamId;
use super::layout::PendingEntry;
use super::stream::{StreamHandle, charged_id_reply, entry_reply};
use crate::redis::commands::arguments::{consume_option_with_value, read_integer_or};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, Reply, parse_integer, truncate_for_error};

/// The default `COUNT` of `XAUTOCLAIM`, and the maximum that Redis accepts.
const DEFAULT_CLAIM_COUNT: usize = 100;
const MAX_CLAIM_COUNT: i64 = i64::MAX / 16;

/// `XAUTOCLAIM` examines at most `COUNT` times this many pending entries.
const ATTEMPTS_PER_CLAIM: usize = 10;

/// The options of a claim, and its results so far.
#[derive(Default)]
struct ClaimOperation {
    consumer: Bytes,
    /// Only entries delivered at least this many milliseconds ago are claimed.
    min_idle_ms: i64,
    /// The delivery time to record.
    delivered_at: i64,
    /// `RETRYCOUNT`: overrides the delivery count.
    delivery_count: Option<i64>,
    /// `FORCE`: also claim entries that are not pending.
    force: bool,
    /// `JUSTID`: the reply has only ids, and the claim doesn't count as a delivery.
    ids_only: bool,

    /// The entries that were claimed so far, or their ids with `JUSTID`.
    claimed_entries: Vec<Reply>,
    /// The ids that were pending, but whose entries have been deleted from the stream.
    deleted_ids: Vec<Reply>,
}

impl ClaimOperation {
    /// Parses `consumer min-idle-time`. Fails with `error_message` if the time is invalid.
    fn parse(
        args: &mut Args<'_>,
        now_ms: i64,
        error_message: &'static str,
    ) -> Result<ClaimOperation> {
        let consumer = args.next()?;
        let min_idle_ms = read_integer_or(args, error_message)?;
        Ok(ClaimOperation {
            consumer,
            min_idle_ms,
            delivered_at: now_ms,
            ..ClaimOperation::default()
        })
    }

    /// Parses the options of `XCLAIM`, and returns the `LASTID`, or 0-0 if it is not given.
    fn parse_xclaim_options(&mut self, args: &mut Args<'_>, now_ms: i64) -> Result<StreamId> {
        let mut last_id = StreamId::ZERO;
        while !args.is_empty() {
            if args.consume_option("FORCE") {
                self.force = true;
            } else if args.consume_option("JUSTID") {
                self.ids_only = true;
            } else if consume_option_with_value(args, "IDLE") {
                let idle_ms = read_integer_or(args, "Invalid IDLE option argument for XCLAIM")?;
                self.delivered_at = now_ms.saturating_sub(idle_ms);
            } else if consume_option_with_value(args, "TIME") {
                self.delivered_at =
                    read_integer_or(args, "Invalid TIME option argument for XCLAIM")?;
            } else if consume_option_with_value(args, "RETRYCOUNT") {
                let count = read_integer_or(args, "Invalid RETRYCOUNT option argument for XCLAIM")?;
                self.delivery_count = (count >= 0).then_some(count);
            } else if consume_option_with_value(args, "LASTID") {
                last_id = StreamId::parse(&args.next()?)?;
            } else {
                let option = truncate_for_error(&args.next()?);
                return Err(CommandError::generic(format_args!(
                    "Unrecognized XCLAIM option '{option}'"
                )));
            }
        }
        // An out-of-range time is not an error, since the client's clock may be wrong.
        if !(0..=now_ms).contains(&self.delivered_at) {
            self.delivered_at = now_ms;
        }
        Ok(last_id)
    }

    /// Claims the entry `id` if the options allow it.
    fn try_claim(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        stream: &StreamHandle,
        group: &ConsumerGroup,
        id: StreamId,
    ) -> Result<()> {
        let Some(entry) = stream.entry(keyspace, id)? else {
            // The entry has been deleted, so no consumer can process it. Remove it from the pending
            // list if it is still there.
            let was_pending = group.acknowledge(keyspace, id)?;
            if was_pending {
                self.deleted_ids.push(id.to_reply());
            }
            return Ok(());
        };
        let mut delivery_count = match group.pending_entry(keyspace, id)? {
            Some(previous) if elapsed_ms(keyspace, previous.delivered_at) >= self.min_idle_ms => {
                previous.delivery_count
            }
            // As in Redis, an entry that `FORCE` makes pending starts with a delivery count of 1.
            None if self.force => 1,
            // The entry isn't pending, or hasn't been idle for long enough.
            _ => return Ok(()),
        };
        if self.ids_only {
            self.claimed_entries.push(charged_id_reply(keyspace, id)?);
        } else {
            self.claimed_entries.push(entry_reply(keyspace, entry)?);
            delivery_count = delivery_count.saturating_add(1);
        }
        let pending = PendingEntry {
            delivered_at: self.delivered_at,
            delivery_count: self.delivery_count.unwrap_or(delivery_count),
            consumer: &self.consumer,
        };
        group.set_pending(keyspace, id, &pending)
    }

    /// Updates the timestamps of the claiming consumer, and creates it if necessary.
    fn touch_consumer(&self, keyspace: &mut Keyspace<'_>, group: &ConsumerGroup) -> Result<()> {
        let activity = if self.claimed_entries.is_empty() {
            ConsumerActivity::Polled
        } else {
            ConsumerActivity::Received
        };
        group.touch_consumer(keyspace, &self.consumer, activity)
    }
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE milliseconds] [TIME date] [RETRYCOUNT
/// count] [FORCE] [JUSTID] [LASTID id]`
pub(super) fn xclaim(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let group_name = args.next()?;
    let (stream, mut group) = open_group(keyspace, key, &group_name)?;
    let now_ms = keyspace.batch.wall_clock_ms;
    let mut claim =
        ClaimOperation::parse(args, now_ms, "Invalid min-idle-time argument for XCLAIM")?;
    // The options start at the first argument that is not an id.
    let ids: Vec<StreamId> =
        args.remaining().iter().map_while(|arg| StreamId::parse(arg).ok()).collect();
    let mut options = Args::new(&args.remaining()[ids.len()..], keyspace.database);
    let last_id = claim.parse_xclaim_options(&mut options, now_ms)?;

    group.progress.last_delivered_id = group.progress.last_delivered_id.max(last_id);
    group.save(keyspace)?;
    for id in ids {
        claim.try_claim(keyspace, &stream, &group, id)?;
    }
    claim.touch_consumer(keyspace, &group)?;
    Ok(Reply::Array(claim.claimed_entries))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
///
/// Replies with `[cursor, claimed entries, deleted ids]`. The cursor is the next `start`, or 0-0
/// once the scan is complete.
pub(super) fn xautoclaim(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let group_name = args.next()?;
    let now_ms = keyspace.batch.wall_clock_ms;
    let mut claim =
        ClaimOperation::parse(args, now_ms, "Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = StreamId::parse_start(&args.next()?)?;
    let mut count = DEFAULT_CLAIM_COUNT;
    while !args.is_empty() {
        if consume_option_with_value(args, "COUNT") {
            count = match parse_integer(&args.next()?) {
                Some(count @ 1..=MAX_CLAIM_COUNT) => count as usize,
                _ => return Err(CommandError::generic("COUNT must be > 0")),
            };
        } else if args.consume_option("JUSTID") {
            claim.ids_only = true;
        } else {
            return Err(ArgError::Syntax.into());
        }
    }

    let (stream, group) = open_group(keyspace, key, &group_name)?;
    let mut next_id = group.pending_ids(keyspace, OwnerFilter::Any, start..=StreamId::MAX)?.next();
    for _ in 0..count.saturating_mul(ATTEMPTS_PER_CLAIM) {
        let Some(id) = next_id else { break };
        if claim.claimed_entries.len() + claim.deleted_ids.len() >= count {
            break;
        }
        claim.try_claim(keyspace, &stream, &group, id)?;
        // Claiming modifies the map, so an iterator can't be held across it.
        next_id = group.pending_ids(keyspace, OwnerFilter::Any, id.range_after())?.next();
    }
    claim.touch_consumer(keyspace, &group)?;
    let cursor = next_id.unwrap_or(StreamId::ZERO).to_reply();
    Ok(Reply::Array(vec![
        cursor,
        Reply::Array(claim.claimed_entries),
        Reply::Array(claim.deleted_ids),
    ]))
}
