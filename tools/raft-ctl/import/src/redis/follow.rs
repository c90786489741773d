//! Applies the Redis replication stream to the cluster, and reports the lag.
//!
//! Each round lasts [`REPORT_INTERVAL`]: query Redis for its replication offset, report the lag,
//! and apply commands until the next round. When the operator stops the import, Redis' offset at
//! that moment becomes the final offset, and the rounds continue until it is reached.

use std::io::{self, BufReader};
use std::time::{Duration, Instant};

use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;

use super::connection::{RedisConnection, RedisServer};
use super::feed::ReplicationFeed;
use super::guarded_runner::GuardedRunner;
use super::resp::{ReadResp, unexpected_reply};
use super::translate::{CommandTranslator, ReplayStep};
use crate::guard::WriteGuard;
use crate::source::{FollowObserver, ReplicationLag};

/// How often the lag is measured and reported.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

const READ_BUFFER_BYTES: usize = 256 << 10;

/// Acts as a Redis replica on behalf of the cluster. All offsets are byte offsets into the
/// replication stream.
pub(super) struct RedisReplica<'a> {
    server: &'a RedisServer,
    /// A second connection for `INFO`, since the replication connection doesn't reply to commands.
    /// It is `None` before its first use and after a failure.
    control_connection: Option<RedisConnection>,
    stream: BufReader<ReplicationFeed>,
    /// Turns each command of the stream into steps for the cluster.
    translator: &'a mut CommandTranslator,
    /// Queues the steps, and executes them on the cluster in batches.
    runner: GuardedRunner<'a>,
}

impl<'a> RedisReplica<'a> {
    pub(super) fn new(
        server: &'a RedisServer,
        feed: ReplicationFeed,
        translator: &'a mut CommandTranslator,
        context: &'a Context,
        guard: &'a WriteGuard,
    ) -> RedisReplica<'a> {
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, feed);
        RedisReplica {
            server,
            control_connection: None,
            stream,
            translator,
            runner: GuardedRunner::new(context, guard),
        }
    }

    /// Runs until `observer` reports that the import is stopped, and the cluster has applied every
    /// write that Redis had at that moment.
    pub(super) fn run(mut self, observer: &mut dyn FollowObserver) -> Result<(), CliError> {
        // Redis' offset when the operator stopped the import.
        let mut final_offset = None;
        // Warn only once for consecutive failures to reach Redis.
        let mut has_warned = false;
        while final_offset.is_none_or(|end_offset| self.offset() < end_offset) {
            // Check this before querying Redis, so that the offset covers all writes made before
            // the stop.
            let was_just_stopped = final_offset.is_none() && observer.is_stopped();
            match self.query_redis_offset() {
                Ok(redis_offset) => {
                    has_warned = false;
                    if was_just_stopped {
                        final_offset = Some(redis_offset);
                    }
                    self.report_lag(final_offset.unwrap_or(redis_offset), observer);
                }
                // Without the final offset, it is unknown whether the cluster has every write.
                Err(error) if was_just_stopped => {
                    self.apply_all_received()?;
                    return Err(self.server.to_cli_error(&error).detail(
                        "all that has arrived from it is applied, but it may have had later writes",
                    ));
                }
                Err(error) => {
                    if !has_warned {
                        log::warn!("{}", self.server.to_cli_error(&error).message());
                        has_warned = true;
                    }
                    // Report an unknown lag as at least one byte, so that the cutover isn't
                    // declared safe.
                    self.report_lag(self.feed().received_position().offset + 1, observer);
                }
            }
            self.apply_until_next_report(final_offset.unwrap_or(u64::MAX))?;
        }
        self.report_lag(self.offset(), observer);
        self.runner.close()
    }

    fn feed(&self) -> &ReplicationFeed {
        self.stream.get_ref()
    }

    /// The offset of the next command: the feed's offset minus the bytes buffered in `stream`.
    fn offset(&self) -> u64 {
        self.feed().offset - self.stream.buffer().len() as u64
    }

    fn report_lag(&self, redis_offset: u64, observer: &mut dyn FollowObserver) {
        let behind = redis_offset.saturating_sub(self.offset());
        observer.report_lag(ReplicationLag {
            behind,
            unit: "bytes",
            change_count: self.translator.client_write_count,
        });
    }

    /// Returns Redis' current replication offset.
    fn query_redis_offset(&mut self) -> io::Result<u64> {
        let mut connection = match self.control_connection.take() {
            Some(connection) => connection,
            None => self.server.connect()?,
        };
        let info = connection.info("replication")?;
        // Keep the connection only if the query succeeded.
        self.control_connection = Some(connection);
        info.check_link_to_primary()?;
        let replication_id = self.feed().received_position().id;
        if info.get("master_replid") != Some(&replication_id) {
            return Err(io::Error::other("it has been restarted or replaced"));
        }
        let offset = info.get("master_repl_offset").unwrap_or_default();
        offset.parse().map_err(|_| unexpected_reply(offset))
    }

    fn apply_all_received(&mut self) -> Result<(), CliError> {
        let received_offset = self.feed().received_position().offset;
        while self.offset() < received_offset {
            self.apply_until_next_report(received_offset)?;
        }
        Ok(())
    }

    /// Applies commands as they arrive, up to `end_offset` or until the next report is due.
    fn apply_until_next_report(&mut self, end_offset: u64) -> Result<(), CliError> {
        let next_report_at = Instant::now() + REPORT_INTERVAL;
        while self.offset() < end_offset && Instant::now() < next_report_at {
            let has_input = !self.stream.buffer().is_empty() || self.feed().is_readable();
            if !has_input {
                self.flush()?;
                self.feed().wait_readable(next_report_at.saturating_duration_since(Instant::now()));
                continue;
            }
            if let Err(error) = self.translate_next_command() {
                // Still apply all commands that preceded the failure.
                self.flush()?;
                return Err(error);
            }
            for step in self.translator.steps.drain(..) {
                match step {
                    ReplayStep::Execute(call) => self.runner.enqueue(call)?,
                    ReplayStep::ClearDatabase(database) => self.runner.clear_database(database)?,
                }
            }
        }
        self.flush()
    }

    fn translate_next_command(&mut self) -> Result<(), CliError> {
        let command =
            self.stream.read_bulk_array().map_err(|error| self.server.to_cli_error(&error))?;
        self.translator.translate(command)
    }

    /// Executes the queued calls, so that their offset can be acknowledged to Redis.
    fn flush(&mut self) -> Result<(), CliError> {
        self.runner.flush()?;
        self.feed().set_applied_offset(self.offset());
        Ok(())
    }
}
