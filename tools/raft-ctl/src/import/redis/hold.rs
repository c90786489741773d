//! While Redis is followed, only Redis may let keys expire: the cluster is behind, and would delete a key
//! whose time to live Redis has just extended. So it gets deadlines that are far too late, until the end.

use std::time::Duration;

use bytes::Bytes;
use raft_node::client::KeyLife;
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

/// What the cluster gets in place of a deadline. Both are in milliseconds since 1970.
pub(super) fn held(deadline_ms: i64) -> i64 {
    deadline_ms.saturating_add(HOLD_MS)
}

/// Gives the keys of these databases their true times to live.
pub(super) fn release(databases: &[Database], context: &Context) -> Result<(), CliError> {
    let (mut runner, mut client) = (Runner::new(context), context.client());
    let (mut progress, mut released) = (Progress::counting("times to live started", true), 0);
    for &database in databases {
        let range = range(database);
        let mut next = Some(range.from().to_vec());
        while let Some(from) = next {
            let all = RangeQuery::new(&from, range.to().unwrap_or_default());
            let ranges = vec![RangeQuery { limit: PAGE_KEYS, keys_only: true, ..all }];
            let page = client.inspect(&Inspection { ranges, sessions: Vec::new() });
            let mut page = page.map_err(|failure| crate::explain::failed(&failure, context))?;
            let (found, now_ms) = (page.answer.ranges.pop().unwrap_or_default(), now_ms());
            for key in &found.keys {
                let KeyLife::Until(end) = key.life else { continue };
                let left = Duration::from_nanos(end.0.saturating_sub(page.log_time.0));
                let held_ms = left.as_millis() as i64;
                // A much shorter one was set by a client of the cluster.
                if (HOLD_MS / 2..MAX_HELD_MS).contains(&held_ms) {
                    let name = Bytes::copy_from_slice(database.name(&key.key));
                    let words = vec![
                        "PEXPIREAT".into(),
                        name,
                        (now_ms + held_ms - HOLD_MS).to_string().into(),
                    ];
                    runner.add(Call::one(database, words))?;
                    released += 1;
                }
            }
            progress.set(released);
            let last = found.keys.last().filter(|_| found.has_more);
            next = last.map(|last| successor(&last.key));
        }
    }
    runner.close()
}

/// The next key in order that isn't too long.
fn successor(key: &[u8]) -> Vec<u8> {
    let is_longest = key.len() == MAX_KEY_BYTES as usize;
    match KeyRange::prefix(key).to().filter(|_| is_longest) {
        Some(after) => after.to_vec(),
        None => [key, &[0]].concat(),
    }
}
