//! The second pass over a source: writes its records to the cluster.

use std::sync::Arc;
use std::thread;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::{diagnose, output};

use super::guard::WriteGuard;
use super::lines::ImportLine;
use super::pool::{POLL_INTERVAL, WorkerPool};
use super::source::ImportRecord;
use super::worker::ImportStats;

/// Writes records that have already been validated. Unlike a streaming import, it therefore stops
/// at the first record that the cluster rejects.
pub(super) struct RecordWriter<'a> {
    context: &'a Context,
    pool: WorkerPool,
    /// The number of records queued so far. The pool works with numbered lines, so this count
    /// serves as each record's line number.
    record_count: u64,
    /// The number of the first record of the latest key.
    key_start_line: u64,
}

impl<'a> RecordWriter<'a> {
    pub(super) fn start(
        context: &'a Context,
        connection_count: u16,
        guard: &Arc<WriteGuard>,
    ) -> Result<RecordWriter<'a>, CliError> {
        let pool = WorkerPool::start(&context.client_setup(), connection_count, guard)
            .map_err(|error| diagnose::to_cli_error(&error, context))?;
        Ok(RecordWriter { context, pool, record_count: 0, key_start_line: 0 })
    }

    /// Queues a record. A returned error may belong to an earlier record.
    pub(super) fn write(&mut self, record: ImportRecord) -> Result<(), CliError> {
        self.record_count += 1;
        if record.is_first_of_key() {
            self.key_start_line = self.record_count;
        }
        let line = ImportLine {
            number: self.record_count,
            key_start_line: self.key_start_line,
            record,
            lease_id: None,
        };
        let result = self.pool.enqueue(line);
        if result.is_err() || self.has_rejection() {
            // A worker has failed, or the cluster has rejected a record. `finish` returns that
            // error.
            return self.finish();
        }
        Ok(())
    }

    /// Waits until all records so far are written.
    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        self.pool.flush_batches();
        while self.pool.stats.lines_done() < self.record_count {
            if self.pool.has_exited_worker() || self.has_rejection() {
                return self.finish();
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub(super) fn stats(&self) -> &ImportStats {
        &self.pool.stats
    }

    fn has_rejection(&self) -> bool {
        !self.pool.stats.rejected_lines().is_empty()
    }

    /// Writes the remaining records, and closes the connections.
    pub(super) fn finish(&mut self) -> Result<(), CliError> {
        let errors = self.pool.finish(|| ());
        if let Some(error) = errors.first() {
            let code = diagnose::to_cli_error(&error.cause, self.context).code();
            return Err(import_stopped_error(code, &error.cause.to_string()));
        }
        if let Some(rejected) = self.pool.stats.rejected_lines().first() {
            let key = output::quote_short(&rejected.key);
            let reason = format!("the cluster rejected {key}: {}", rejected.error.reason);
            return Err(import_stopped_error(ErrorCode::BadInput, &reason));
        }
        Ok(())
    }
}

fn import_stopped_error(code: ErrorCode, reason: &str) -> CliError {
    CliError::new(code, format!("the import stopped: {reason}")).hint(
        "some keys may be imported; run the command again, with --replace and its range if it has \
         --follow",
    )
}
