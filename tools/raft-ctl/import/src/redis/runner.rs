//! Executes Redis commands on the cluster, in order and exactly once.
//!
//! A [`Call`] is one command, or all commands of a transaction. Calls are queued and sent to the
//! leader as a [`Batch`], in the same way as the gate sends them.

use std::time::Instant;

use bytes::Bytes;
use raft_client::{ClientError, Pipeline};
use raft_commands::redis::{Batch, Call, CallOutcome, Reply};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::{diagnose, output};

use crate::guard::WriteGuard;
use crate::session::{self, MAX_IDLE_TIME};
use crate::source::now_ms;

/// The batch limits: roughly as much as a leader executes at once.
pub(super) const MAX_BATCH_CALLS: usize = 1000;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Groups calls into batches. Only one batch is in flight at a time, because concurrent batches
/// could take effect in any order.
pub(super) struct BatchRunner<'a> {
    context: &'a Context,
    /// Learns which entries are the import's.
    guard: &'a WriteGuard,
    /// Opened for the first batch, and reopened after a failure or a long idle period.
    connection: Option<SessionConnection>,
    /// The calls that the cluster hasn't executed yet, and their size.
    queued: Batch,
    queued_bytes: usize,
}

/// A connection with a dedicated session, which deduplicates retried batches.
struct SessionConnection {
    pipeline: Pipeline,
    last_used: Instant,
}

impl<'a> BatchRunner<'a> {
    pub(super) fn new(context: &'a Context, guard: &'a WriteGuard) -> BatchRunner<'a> {
        BatchRunner { context, guard, connection: None, queued: Batch::default(), queued_bytes: 0 }
    }

    /// Queues a call, after flushing the batch if it is full.
    pub(super) fn enqueue(&mut self, call: Call) -> Result<(), CliError> {
        let call_bytes = call.encoded_len();
        if self.queued.calls.len() == MAX_BATCH_CALLS
            || self.queued_bytes + call_bytes > MAX_BATCH_BYTES
        {
            self.flush()?;
        }
        self.queued.calls.push(call);
        self.queued_bytes += call_bytes;
        Ok(())
    }

    /// Executes one call after the queued ones, and returns its reply, which may be an error.
    pub(super) fn execute(&mut self, call: Call) -> Result<Reply, CliError> {
        self.flush()?;
        self.queued.calls.push(call);
        self.execute_queued(|_, _| Ok(()))
    }

    /// Executes the queued calls. Fails if a reply is an error.
    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        self.execute_queued(check_reply).map(drop)
    }

    /// Passes each reply to `check`, and returns the last.
    fn execute_queued(
        &mut self,
        check: fn(&Call, &Reply) -> Result<(), CliError>,
    ) -> Result<Reply, CliError> {
        let mut last_reply = Reply::Null;
        // The leader may execute only the first calls of a batch. The rest is sent again.
        while !self.queued.calls.is_empty() {
            let response =
                self.send_queued().map_err(|error| diagnose::to_cli_error(&error, self.context))?;
            let outcomes = CallOutcome::decode_all(&response).unwrap_or_default();
            if outcomes.is_empty() || outcomes.len() > self.queued.calls.len() {
                return Err(CliError::new(
                    ErrorCode::Differs,
                    "the leader's response can't be decoded",
                ));
            }
            let executed_calls = self.queued.calls.drain(..outcomes.len());
            for (call, outcome) in executed_calls.zip(outcomes) {
                let reply = match outcome {
                    CallOutcome::Reply(reply) => reply,
                    _ => Reply::Null,
                };
                check(&call, &reply)?;
                last_reply = reply;
            }
        }
        self.queued_bytes = 0;
        Ok(last_reply)
    }

    pub(super) fn close(mut self) -> Result<(), CliError> {
        self.flush()?;
        if let Some(connection) = self.connection {
            // A failure does no harm: a session that isn't closed expires.
            let _ = connection.pipeline.close();
        }
        Ok(())
    }

    /// Sends the queued calls as one batch, and returns the encoded outcomes.
    fn send_queued(&mut self) -> Result<Bytes, ClientError> {
        let mut pipeline = match self.connection.take() {
            Some(connection) if connection.last_used.elapsed() < MAX_IDLE_TIME => {
                connection.pipeline
            }
            _ => {
                Pipeline::open_with(self.context.client_setup(), session::random_name().as_bytes())?
                    .without_reopening()
            }
        };
        // A batch carries the wall clock of its sender.
        self.queued.wall_clock_ms = now_ms();
        pipeline.execute(&self.queued.encode()).expect("nothing else is in flight");
        let (_ticket, result) = pipeline.receive_encoded()?.pop().expect("one batch is in flight");
        self.connection = Some(SessionConnection { pipeline, last_used: Instant::now() });
        let response = result?;
        self.guard.add_entry(response.id.index);
        Ok(response.answer.into())
    }
}

/// Fails if any command of the call got an error reply. Redis replicates only successful commands,
/// so an error reply means that the cluster has diverged from Redis.
pub(super) fn check_reply(call: &Call, reply: &Reply) -> Result<(), CliError> {
    let replies = match reply {
        Reply::Array(replies) if call.is_transaction => replies,
        _ => std::slice::from_ref(reply),
    };
    for (command, reply) in call.commands.iter().zip(replies) {
        if let Reply::Error(error) = reply {
            return Err(replay_error(command, &format!("the cluster replied {error}")));
        }
    }
    Ok(())
}

/// Builds the error for a replicated command that the cluster can't apply.
pub(super) fn replay_error(command: &[Bytes], reason: &str) -> CliError {
    // Only the name and the key are shown, since a value may be secret.
    let name_and_key: Vec<_> = command.iter().take(2).map(|arg| output::quote_short(arg)).collect();
    let message = format!("the command {} can't be applied: {reason}", name_and_key.join(" "));
    CliError::new(ErrorCode::Differs, message)
}
