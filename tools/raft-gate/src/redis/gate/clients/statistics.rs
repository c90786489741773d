//! The command, error, keyspace hit and expiry statistics of `INFO`.
//!
//! Each request gets one reply, and a client gets its replies in order. So each client has a queue
//! of [`PendingRequest`]s, and each reply is attributed to the oldest one.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::report::BatchReport;
use raft_commands::redis::table::{CommandMode, CommandSpec};
use raft_commands::redis::{ErrorCode, Reply};
use raft_model::{Term, Time};

use super::Clients;
use crate::redis::command::{has_subcommands, qualified_name};
use crate::redis::gate::environment::Environment;

/// Scripts can return arbitrary error codes. Codes beyond these limits are counted as
/// [`OVERFLOW_ERROR_CODE`].
const MAX_ERROR_CODES: usize = 128;

const MAX_CODE_BYTES: usize = 32;

const OVERFLOW_ERROR_CODE: &str = "ERRORSTATS_OVERFLOW";

/// Cumulative counters since the gate started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GateCounters {
    pub(crate) connections: u64,
    pub(crate) rejected_connections: u64,
    pub(crate) rejected_logins: u64,
    pub(crate) commands: u64,
    pub(crate) errors: u64,
    /// The number of write batches sent.
    pub(crate) write_batches: u64,
    /// The number of read batches and login batches sent.
    pub(crate) read_batches: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Statistics {
    /// The commands in order of first use. Applications use few distinct commands, so a linear
    /// search is fastest.
    rows: Vec<CommandRow>,
    errors_by_code: BTreeMap<String, u64>,
    keyspace_hits: u64,
    keyspace_misses: u64,
    expired_keys: u64,
    /// The latest count of expired keys that a leader has reported, with its term.
    reported_expiries: Option<(Term, u64)>,
}

#[derive(Debug)]
struct CommandRow {
    name: &'static str,
    has_subcommands: bool,
    counts: CommandCounts,
}

#[derive(PartialEq, Eq, Debug, Default)]
struct CommandCounts {
    calls: u64,
    /// The sum of the times from the start of each call to its reply.
    total_time: Duration,
    /// The requests that weren't executed. They are not included in `calls`.
    rejected_calls: u64,
    /// The calls that returned an error.
    failed_calls: u64,
}

/// A request that has started and has no reply yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingRequest {
    /// The command's index in [`Statistics::rows`]; `None` for an unknown command.
    row_index: Option<u16>,
    has_wrong_arity: bool,
    /// `None` for a blocking command such as `BLPOP`, whose waiting time is intentional.
    started_at: Option<Time>,
}

impl Statistics {
    pub(crate) fn start_request(
        &mut self,
        spec: &CommandSpec,
        args: &[Bytes],
        now: Time,
    ) -> PendingRequest {
        let mut row_index = self.find_or_insert_row(spec.name);
        if self.rows[row_index].has_subcommands
            && let Some(name) = args.get(1).and_then(|arg| qualified_name(spec.name, arg))
        {
            row_index = self.find_or_insert_row(name);
        }
        PendingRequest {
            row_index: row_index.try_into().ok(),
            has_wrong_arity: !spec.accepts_arg_count(args.len()),
            started_at: (spec.mode != CommandMode::Blocking).then_some(now),
        }
    }

    fn find_or_insert_row(&mut self, name: &'static str) -> usize {
        self.rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
            let counts = CommandCounts::default();
            self.rows.push(CommandRow { name, has_subcommands: has_subcommands(name), counts });
            self.rows.len() - 1
        })
    }

    fn count_error(&mut self, reply: &Reply) {
        let code = reply.split_error().map_or("ERR", |(code, _)| code);
        // The code is embedded in an `INFO` line.
        let is_valid = (1..=MAX_CODE_BYTES).contains(&code.len())
            && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        // A code that `error_code` recognizes is counted even when the table is full.
        let has_capacity = self.errors_by_code.len() < MAX_ERROR_CODES
            || self.errors_by_code.contains_key(code)
            || reply.error_code().is_some();
        let code = if is_valid && has_capacity { code } else { OVERFLOW_ERROR_CODE };
        *self.errors_by_code.entry(code.to_owned()).or_default() += 1;
    }

    /// Adds the counts that the leader has reported with its response to a batch.
    pub(crate) fn add_report(&mut self, report: &BatchReport) {
        self.keyspace_hits += u64::from(report.hits);
        self.keyspace_misses += u64::from(report.misses);
        // Each node counts from its own start, so the first count of a new leader is only a baseline.
        self.expired_keys += match self.reported_expiries {
            None => report.expired_keys,
            Some((term, count)) if term == report.term => report.expired_keys.saturating_sub(count),
            Some(_) => 0,
        };
        self.reported_expiries =
            self.reported_expiries.max(Some((report.term, report.expired_keys)));
    }

    /// The key-related lines of the `Stats` section.
    pub(crate) fn key_stats_info(&self) -> String {
        let Statistics { keyspace_hits, keyspace_misses, expired_keys, .. } = self;
        format!(
            "expired_keys:{expired_keys}\r\nevicted_keys:0\r\nkeyspace_hits:{keyspace_hits}\r\n\
             keyspace_misses:{keyspace_misses}\r\n"
        )
    }

    /// The `Commandstats` section.
    pub(crate) fn command_stats_info(&self) -> String {
        let mut lines = String::new();
        for CommandRow { name, counts, .. } in
            self.rows.iter().filter(|row| row.counts != CommandCounts::default())
        {
            let CommandCounts { calls, total_time, rejected_calls, failed_calls } = *counts;
            let total_micros = total_time.as_micros();
            let average_micros = total_micros as f64 / calls.max(1) as f64;
            lines += &format!(
                "cmdstat_{name}:calls={calls},usec={total_micros},usec_per_call={average_micros:.2},\
                 rejected_calls={rejected_calls},failed_calls={failed_calls}\r\n"
            );
        }
        lines
    }

    /// The `Errorstats` section.
    pub(crate) fn error_stats_info(&self) -> String {
        self.errors_by_code
            .iter()
            .map(|(code, count)| format!("errorstat_{code}:count={count}\r\n"))
            .collect()
    }
}

impl Clients {
    /// Counts the reply to the oldest pending request of the client in `slot`.
    pub(crate) fn count_reply(&mut self, slot: usize, reply: &Reply, env: &Environment) {
        let is_error = matches!(reply, Reply::Error(_));
        if is_error {
            self.statistics.count_error(reply);
        }
        let request = self.connections[slot].pending_requests.pop_front().unwrap_or_default();
        let Some(row_index) = request.row_index else { return };
        let counts = &mut self.statistics.rows[usize::from(row_index)].counts;
        if is_error && (request.has_wrong_arity || is_rejection(reply)) {
            counts.rejected_calls += 1;
            return;
        }
        counts.calls += 1;
        counts.failed_calls += u64::from(is_error);
        if let Some(started_at) = request.started_at {
            counts.total_time += env.now().since(started_at);
        }
    }

    /// Executes `CONFIG RESETSTAT`.
    pub(crate) fn reset_statistics(&mut self) {
        // The rows keep their positions, since pending requests refer to them.
        let mut rows = std::mem::take(&mut self.statistics.rows);
        for row in &mut rows {
            row.counts = CommandCounts::default();
        }
        let reported_expiries = self.statistics.reported_expiries;
        self.statistics = Statistics { rows, reported_expiries, ..Statistics::default() };
        self.counters = GateCounters::default();
    }
}

/// Whether an error means that its command wasn't executed at all.
fn is_rejection(error: &Reply) -> bool {
    use ErrorCode::{Loading, NoAuth, NoPermission, NotReady, OutOfMemory};
    matches!(error.error_code(), Some(Loading | NoAuth | NoPermission | NotReady | OutOfMemory))
}
