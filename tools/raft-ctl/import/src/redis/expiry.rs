//! Postpones key expiry during `--follow`, and restores it afterwards.
//!
//! While Redis is being followed, only Redis may expire keys: the cluster lags behind, and could
//! delete a key whose TTL Redis has just extended. So each expiry time is postponed by 12 years.
//! The original time can be computed from the stored one, so the import needs no list of the
//! affected keys.
//!
//! [`restore_expiries`] scans the cluster's keys. For each of the import's own keys whose TTL looks
//! postponed, it sends a *correction*: a `PEXPIREAT` with the original time.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_client::{Client, InspectedKey, KeyExpiry};
use raft_commands::redis::{Call, Database};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_ctl_core::progress::Progress;
use raft_model::LogTime;
use raft_state::kv::{Inspection, KeyRange, MAX_KEY_BYTES, MAX_TIME_TO_LIVE, RangeQuery};

use super::databases::{DatabaseFilter, key_range};
use super::runner::BatchRunner;
use crate::guard::{KeyState, WriteGuard};
use crate::source::now_ms;

const YEAR_MS: i64 = 365 * 24 * 3_600_000;

/// This exceeds the TTLs that clients of the cluster are likely to set, including 10 years.
const POSTPONEMENT_MS: i64 = 12 * YEAR_MS;

/// A shorter TTL wasn't postponed: a client of the cluster set it.
const MIN_POSTPONED_TTL_MS: i64 = POSTPONEMENT_MS - YEAR_MS / 2;

/// A longer TTL was clamped to the cluster's maximum, and is left unchanged.
const MAX_POSTPONED_TTL_MS: i64 = MAX_TIME_TO_LIVE.as_millis() as i64 - YEAR_MS / 2;

const KEYS_PER_PAGE: u32 = 10_000;

/// The number of connections that send a page's corrections in parallel.
const CONNECTION_COUNT: usize = 4;

/// Returns the expiry time to store in place of the original one. Both are Unix times in
/// milliseconds.
pub(crate) fn postpone_expiry(expires_at_ms: i64) -> i64 {
    expires_at_ms.saturating_add(POSTPONEMENT_MS)
}

/// Restores the original expiry times of the keys in `databases`.
pub(super) fn restore_expiries(
    databases: DatabaseFilter,
    context: &Context,
    guard: &WriteGuard,
) -> Result<(), CliError> {
    let mut runners: [_; CONNECTION_COUNT] =
        std::array::from_fn(|_| BatchRunner::new(context, guard));
    let mut progress = Progress::counter("TTLs restored");
    let mut restored_count = 0;
    let mut client = context.client();
    for database in databases.iter() {
        let mut cursor = PageCursor::new(database);
        let mut corrections = Vec::new();
        while cursor.has_more() || !corrections.is_empty() {
            restored_count += corrections.len() as u64;
            // The operator's clients are stopped until this is done. To save time, the next page is
            // read while the previous one is corrected.
            let read_next_page = || cursor.next_corrections(&mut client, context, guard);
            corrections = execute_concurrently(&corrections, &mut runners, read_next_page)?;
            progress.set_position(restored_count);
        }
    }
    runners.into_iter().try_for_each(BatchRunner::close)
}

/// Executes `calls` on one thread per runner while the current thread runs `task`. Returns the
/// task's result.
fn execute_concurrently<T>(
    calls: &[Call],
    runners: &mut [BatchRunner<'_>],
    task: impl FnOnce() -> Result<T, CliError>,
) -> Result<T, CliError> {
    let calls_per_runner = calls.len().div_ceil(runners.len()).max(1);
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (chunk, runner) in calls.chunks(calls_per_runner).zip(runners) {
            threads.push(scope.spawn(move || execute_calls(chunk, runner)));
        }
        let result = task();
        for thread in threads {
            thread.join().expect("a runner doesn't panic")?;
        }
        result
    })
}

fn execute_calls(calls: &[Call], runner: &mut BatchRunner<'_>) -> Result<(), CliError> {
    for call in calls {
        runner.enqueue(call.clone())?;
    }
    runner.flush()
}

/// A paging cursor over the keys of one database in the cluster.
struct PageCursor {
    database: Database,
    /// The start key of the next page, or `None` after the last page.
    next_key: Option<Vec<u8>>,
}

impl PageCursor {
    fn new(database: Database) -> PageCursor {
        PageCursor { database, next_key: Some(key_range(database).start().to_vec()) }
    }

    fn has_more(&self) -> bool {
        self.next_key.is_some()
    }

    /// Reads the next page, and returns the calls that restore the expiry times of its keys.
    fn next_corrections(
        &mut self,
        client: &mut Client,
        context: &Context,
        guard: &WriteGuard,
    ) -> Result<Vec<Call>, CliError> {
        let Some(first_key) = self.next_key.take() else { return Ok(Vec::new()) };
        let range = key_range(self.database);
        let remaining_range = RangeQuery::new(&first_key, range.end().unwrap_or_default());
        let query = RangeQuery { limit: KEYS_PER_PAGE, keys_only: true, ..remaining_range };
        let inspection = Inspection { ranges: vec![query], sessions: Vec::new() };
        let mut response =
            client.inspect(&inspection).map_err(|error| diagnose::to_cli_error(&error, context))?;
        let wall_clock_ms = now_ms();
        let page = response.answer.ranges.pop().unwrap_or_default();
        if page.has_more {
            self.next_key = page.keys.last().map(|last| successor(&last.key));
        }
        let mut corrections = Vec::new();
        // A client that changes the value of an imported key may keep its postponed TTL.
        for key in page.keys.iter().filter(|key| guard.owns(key) || guard.has_created(key)) {
            if let Some(ttl_ms) = original_ttl_ms(key, response.log_time) {
                let name = Bytes::copy_from_slice(self.database.strip_prefix(&key.key));
                let expires_at_ms = (wall_clock_ms + ttl_ms).to_string();
                let command = vec!["PEXPIREAT".into(), name, expires_at_ms.into()];
                // The correction is skipped if a client changes the key first.
                let watched = vec![KeyState::of(key).watch(&key.key)];
                let call = Call::single(self.database, command);
                corrections.push(Call { is_transaction: true, watched, ..call });
            }
        }
        Ok(corrections)
    }
}

/// The TTL that the key would have without the postponement, or `None` if its expiry wasn't
/// postponed. The result is negative if the original expiry time has passed. `now` is the cluster's
/// replicated clock, by which keys expire.
fn original_ttl_ms(key: &InspectedKey, now: LogTime) -> Option<i64> {
    let KeyExpiry::Until(expires_at) = key.life else { return None };
    let remaining_ms = Duration::from_nanos(expires_at.0.saturating_sub(now.0)).as_millis() as i64;
    let is_postponed = (MIN_POSTPONED_TTL_MS..MAX_POSTPONED_TTL_MS).contains(&remaining_ms);
    is_postponed.then_some(remaining_ms - POSTPONEMENT_MS)
}

/// The lowest valid key above `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    // A key of maximum length can't be extended, so no other key has it as a prefix.
    if key.len() == MAX_KEY_BYTES as usize
        && let Some(prefix_end) = KeyRange::prefix(key).end()
    {
        return prefix_end.to_vec();
    }
    [key, &[0]].concat()
}
