//! While Redis is followed, only Redis may let keys expire: the cluster is behind, and would delete a key
//! whose time to live Redis has just extended. So it gets deadlines that are far too late, until the end.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_node::client::{Client, KeyLife};
use raft_node::kv::{Inspection, KeyRange, MAX_KEY_BYTES, MAX_TIME_TO_LIVE, RangeQuery};
use raft_node::redis::{Call, Database};

use super::range;
use super::runner::Runner;
use crate::context::Context;
use crate::error::CliError;
use crate::import::source::now_ms;
use crate::progress::Progress;

/// A year.
const HOLD_MS: i64 = 365 * 24 * 3_600_000;

/// A longer time to live was cut to the longest that the cluster has, and stays so.
const MAX_HELD_MS: i64 = MAX_TIME_TO_LIVE.as_millis() as i64 - HOLD_MS / 2;

const PAGE_KEYS: u32 = 10_000;

/// How many connections correct the keys of a page.
const CONNECTIONS: usize = 4;

/// What the cluster gets in place of a deadline. Both are in milliseconds since 1970.
pub(super) fn held(deadline_ms: i64) -> i64 {
    deadline_ms.saturating_add(HOLD_MS)
}

/// Gives the keys of these databases their true times to live. The clients wait for this, so a page is
/// read while the one before it is corrected.
pub(super) fn release(databases: &[Database], context: &Context) -> Result<(), CliError> {
    let mut runners: [_; CONNECTIONS] = std::array::from_fn(|_| Runner::new(context));
    let (mut progress, mut released) = (Progress::counting("times to live started", true), 0);
    let mut client = context.client();
    for &database in databases {
        let (mut calls, mut next) = (Vec::<Call>::new(), Some(range(database).from().to_vec()));
        while next.is_some() || !calls.is_empty() {
            released += calls.len() as u64;
            calls = thread::scope(|scope| {
                let shares = calls.chunks(calls.len().div_ceil(CONNECTIONS).max(1));
                let correct = |(share, runner): (&[Call], &mut Runner<'_>)| {
                    share.iter().try_for_each(|call| runner.add(call.clone()))?;
                    runner.send().map(drop)
                };
                let threads: Vec<_> =
                    shares.zip(&mut runners).map(|it| scope.spawn(move || correct(it))).collect();
                let later = read_page(database, &mut next, &mut client, context);
                threads.into_iter().try_for_each(|it| it.join().expect("it doesn't panic"))?;
                later
            })?;
            progress.set(released);
        }
    }
    runners.into_iter().try_for_each(Runner::close)
}

/// The calls that correct the page which begins at `next`. Moves that on to the page after it.
fn read_page(
    database: Database,
    next: &mut Option<Vec<u8>>,
    client: &mut Client,
    context: &Context,
) -> Result<Vec<Call>, CliError> {
    let Some(from) = next.take() else { return Ok(Vec::new()) };
    let range = range(database);
    let all = RangeQuery::new(&from, range.to().unwrap_or_default());
    let ranges = vec![RangeQuery { limit: PAGE_KEYS, keys_only: true, ..all }];
    let page = client.inspect(&Inspection { ranges, sessions: Vec::new() });
    let mut page = page.map_err(|failure| crate::explain::failed(&failure, context))?;
    let (found, now_ms) = (page.answer.ranges.pop().unwrap_or_default(), now_ms());
    *next = found.keys.last().filter(|_| found.has_more).map(|last| successor(&last.key));
    let calls = found.keys.iter().filter_map(|key| {
        let KeyLife::Until(end) = key.life else { return None };
        let held_ms =
            Duration::from_nanos(end.0.saturating_sub(page.log_time.0)).as_millis() as i64;
        // A much shorter one was set by a client of the cluster.
        (HOLD_MS / 2..MAX_HELD_MS).contains(&held_ms).then(|| {
            let name = Bytes::copy_from_slice(database.name(&key.key));
            let deadline = (now_ms + held_ms - HOLD_MS).to_string();
            Call::one(database, vec!["PEXPIREAT".into(), name, deadline.into()])
        })
    });
    Ok(calls.collect())
}

/// The next key in order that isn't too long.
fn successor(key: &[u8]) -> Vec<u8> {
    let is_longest = key.len() == MAX_KEY_BYTES as usize;
    match KeyRange::prefix(key).to().filter(|_| is_longest) {
        Some(after) => after.to_vec(),
        None => [key, &[0]].concat(),
    }
}
