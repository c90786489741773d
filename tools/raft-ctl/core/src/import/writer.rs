//! The second pass over a source: writes its records to the cluster.

use std::thread;

use super::lines::Line;
use super::pool::{POLL_INTERVAL, Pool};
use super::source::Record;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::{explain, output};

/// Writes records that have passed the check. So it stops at the first one that the cluster refuses,
/// whereas the import of plain JSON lines goes on.
pub(super) struct Writer<'a> {
    context: &'a Context,
    pool: Pool,
    /// How many records it was given. The pool works with numbered lines, so each record becomes a
    /// line, with this count as its number.
    record_count: u64,
    /// The number of the first record of the latest key.
    key_start: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn start(context: &'a Context, connections: u16) -> Result<Writer<'a>, CliError> {
        let pool = Pool::start(&context.setup(), connections)
            .map_err(|failure| explain::failed(&failure, context))?;
        Ok(Writer { context, pool, record_count: 0, key_start: 0 })
    }

    /// Queues a record. An error may be that of an earlier record.
    pub(super) fn write(&mut self, record: Record) -> Result<(), CliError> {
        self.record_count += 1;
        if record.is_first() {
            self.key_start = self.record_count;
        }
        let line =
            Line { number: self.record_count, key_start: self.key_start, record, lease: None };
        let added = self.pool.add(line);
        if added.is_err() || self.has_refusal() {
            // A worker has failed, or the cluster has refused a record. `finish` returns that error.
            return self.finish();
        }
        Ok(())
    }

    /// Waits until all records so far are written.
    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        self.pool.send_all_groups();
        while self.pool.tally.lines_done() < self.record_count {
            if self.pool.has_ended_worker() || self.has_refusal() {
                return self.finish();
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn has_refusal(&self) -> bool {
        !self.pool.tally.refused().is_empty()
    }

    /// Writes the rest, and closes the connections.
    pub(super) fn finish(&mut self) -> Result<(), CliError> {
        let failures = self.pool.finish(|| ());
        if let Some(first) = failures.first() {
            let code = explain::failed(&first.failure, self.context).code();
            return Err(stopped(code, &first.failure.to_string()));
        }
        if let Some(refused) = self.pool.tally.refused().first() {
            let key = output::quoted_briefly(&refused.key);
            let why = format!("the cluster refused {key}: {}", refused.line.reason);
            return Err(stopped(Code::BadInput, &why));
        }
        Ok(())
    }
}

fn stopped(code: Code, why: &str) -> CliError {
    CliError::new(code, format!("the import stopped: {why}"))
        .hint("some keys may be imported; run the command again, with --replace if it has --follow")
}
