//! Converts the cluster's response to a batch into replies to the batch's clients.
//!
//! The event loop calls [`Gate::handle_response`]. A direct batch gets one response per step. Any
//! other batch consists of calls, and gets one outcome per call. If the batch fails, its commands
//! get an error. Replies are sent through `Clients::finish_command`. The reply to a call first
//! passes through `finish_call`, which may retry or continue the command instead.
//!
//! *Invalidations* are the messages of `CLIENT TRACKING` that evict keys from client-side caches;
//! see `caches`.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_client::{ClientError, RejectionReason};
use raft_commands::redis::report::{BatchReport, CallReport};
use raft_commands::redis::{Call, CallOutcome, Reply, ResponseTrailer};
use raft_model::Index;
use raft_state::kv::Response;
use raft_wire::{RejectionCause, RejectionCode, ReplyBody};

use super::Gate;
use super::blocking::AttemptPosition;
use super::caches::{effective_read_index, sole_noloop_writer};
use super::calls::reused_seq_error;
use super::environment::ClockReading;
use super::outbox::needs_logged_attempt;
use super::resend::{ResendContext, SkippedCommands, may_be_command_specific};
use super::types::{
    Batch, BatchCommand, BatchKind, ClientId, Denial, ReplySource, WorkItem, error_reply,
};
use super::users::UserId;

impl Gate {
    /// Handles the cluster's response to a work item, and replies to its clients.
    pub(crate) fn handle_response(
        &mut self,
        mut work: WorkItem,
        result: Result<ReplyBody, ClientError>,
        now: ClockReading,
    ) {
        self.env.set_clock(now);
        if let WorkItem::Batch(batch) = &mut work {
            self.outboxes.on_response(batch, now.time);
        }
        match (work, result) {
            // A write batch was applied. This leads to `reply_to_writes`, but with client tracking
            // only after the gate has received the write's change notifications.
            (WorkItem::Batch(batch), Ok(ReplyBody::Done { answer: response, at: entry_id })) => {
                self.reply_or_hold(batch, response, entry_id.index)
            }
            // A read batch was executed.
            (
                WorkItem::Batch(batch),
                Ok(ReplyBody::Answer { answer: response, read_index, log_time, .. }),
            ) => {
                self.registries.tickets.observe_log_time(log_time);
                self.reply_to_calls(batch, &response, read_index);
            }
            (WorkItem::Logins(logins), Ok(ReplyBody::Answer { answer: response, .. })) => {
                self.handle_login_response(logins, &response);
            }
            (WorkItem::Batch(batch), Err(error))
                if may_be_command_specific(&error) && batch.is_shared_transaction() =>
            {
                // One command may have failed the whole transaction. As calls, the commands succeed
                // or fail individually.
                self.resend_as_calls(batch);
            }
            (work, Err(error)) => {
                let reply = error_reply(&error, work.user(), self.env.health());
                if let WorkItem::Batch(batch) = &work {
                    // Blocking commands such as `BLPOP` are usually retried after a rejection. But
                    // only an operator can free disk space, so in this case they get the error.
                    if is_disk_full(&error) {
                        self.blocking().disable_retries(batch, &reply);
                    }
                    if matches!(error.cause(), Some(RejectionCause::ForeignSession)) {
                        for item in &batch.items {
                            if !matches!(item.source, ReplySource::Local(_)) {
                                self.clients.audit_denial(item.client, Denial::ForeignSession);
                            }
                        }
                    }
                }
                self.fail_work(work, &reply);
            }
            (work, Ok(_)) => self.fail_work(work, &Reply::UNREADABLE),
        }
        self.clients.send_invalidations();
    }

    pub(super) fn finish_command(&mut self, id: ClientId, reply: &Reply) {
        self.clients.finish_command(id, reply, &self.env);
    }

    /// Replies to the commands of a batch that was applied at log index `index`.
    fn reply_to_writes(&mut self, batch: Batch, response: &Bytes, index: Index) {
        // A client with `NOLOOP` wants no invalidations for its own writes.
        if let Some(id) = sole_noloop_writer(&batch, &self.clients) {
            self.clients.drop_own_invalidations(id, index);
        }
        for item in &batch.items {
            if let Some(client) = self.clients.client_mut(item.client) {
                client.has_unknown_outcome = false;
            }
        }
        let user = batch.user;
        match batch.kind {
            BatchKind::Direct => self.reply_to_direct_batch(batch, response),
            _ => self.reply_to_calls(batch, response, index),
        }
        self.clients.send_invalidations_early(user, index);
    }

    fn fail_work(&mut self, work: WorkItem, error: &Reply) {
        match work {
            WorkItem::Batch(batch) => {
                for item in &batch.items {
                    self.clients.audit_if_unknown_user(item.client, error);
                }
                self.fail_batch(batch, error);
            }
            WorkItem::Logins(logins) => {
                self.logins.fail_logins(&logins, error, &mut self.clients, &self.env)
            }
        }
    }

    /// Replies to the commands of a failed batch with `error`. Commands that the gate has handled
    /// locally keep their replies.
    pub(super) fn fail_batch(&mut self, batch: Batch, error: &Reply) {
        if batch.kind != BatchKind::Direct {
            for (id, command) in batch.into_commands() {
                match command {
                    BatchCommand::LocalReply(reply) => self.finish_command(id, &reply),
                    BatchCommand::Job(job) => self.finish_call(id, job, error.clone()),
                }
            }
            return;
        }
        for item in &batch.items {
            match &item.source {
                ReplySource::Local(reply) => self.finish_command(item.client, reply),
                _ => self.finish_command(item.client, error),
            }
        }
    }

    /// Replies to the commands of an applied direct batch. `response` holds one response per
    /// transaction step, and each command consumes the responses to the steps that it added.
    fn reply_to_direct_batch(&mut self, batch: Batch, response: &Bytes) {
        let Ok(Response::Transacted { answers: responses, .. }) = Response::decode(response) else {
            return self.handle_mismatched_response(batch, response);
        };
        let mut remaining = &responses[..];
        for item in &batch.items {
            let (step_responses, rest) = remaining.split_at(item.step_count().min(remaining.len()));
            remaining = rest;
            match &item.source {
                ReplySource::Local(reply) => self.finish_command(item.client, reply),
                ReplySource::Steps { steps, .. } => {
                    self.finish_command(item.client, &(steps.build_reply)(step_responses))
                }
                ReplySource::Sequenced(expected) => match expected.build_reply(&responses) {
                    Some(reply) => self.finish_command(item.client, &reply),
                    None => return self.handle_mismatched_response(batch, response),
                },
                ReplySource::Call(..) => unreachable!("a direct batch has no calls"),
            }
        }
    }

    /// Replies to the calls that the leader has executed at log index `index`. If the leader
    /// stopped before the end of the batch, the remaining calls are resent.
    fn reply_to_calls(&mut self, batch: Batch, response: &Bytes, index: Index) {
        let sent_count = batch.calls.calls.len();
        // The leader executes at least one call.
        let (mut outcomes, report) = match CallOutcome::decode_for_forwarding(response) {
            Ok((outcomes, trailer)) if (1..=sent_count).contains(&outcomes.len()) => {
                (outcomes.into_iter(), self.record_trailer(trailer))
            }
            _ => return self.handle_mismatched_response(batch, response),
        };
        let read_index = effective_read_index(&batch, index, &self.clients);
        let executed_count = outcomes.len();
        let is_complete = executed_count == sent_count;
        let context @ ResendContext { user, kind, .. } = ResendContext::of(&batch);
        let mut commands = batch.into_commands();
        // The clients that have received a reply. Only needed if calls must be resent.
        let mut served_clients = BTreeSet::new();
        // The probes that have found something to write.
        let mut attempts_to_log = Vec::new();
        // The calls that an express batch has skipped, and the later commands of their clients.
        let mut skipped = SkippedCommands::default();
        while let Some((id, command)) = commands.next() {
            let job = match command {
                BatchCommand::LocalReply(reply) if !skipped.has_client(id) => {
                    self.finish_command(id, &reply);
                    continue;
                }
                BatchCommand::LocalReply(_) => {
                    skipped.push(id, command);
                    continue;
                }
                BatchCommand::Job(job) => job,
            };
            let call_index = executed_count - outcomes.len();
            let Some(outcome) = outcomes.next() else {
                // The leader has stopped before this call.
                let remaining = [(id, BatchCommand::Job(job))].into_iter().chain(commands);
                let remaining = skipped.take_their_commands(remaining);
                self.resend_remaining(context, remaining, &served_clients);
                break;
            };
            let outcome = if skipped.has_client(id) { CallOutcome::Skipped } else { outcome };
            if let Some(call) = job.blocking_call().filter(|_| outcome != CallOutcome::Skipped) {
                if let (BatchKind::Read, CallOutcome::Reply(reply)) = (kind, &outcome)
                    && needs_logged_attempt(call, reply)
                {
                    attempts_to_log.push((id, BatchCommand::Job(job)));
                    continue;
                }
                self.outboxes.busy_queues.record_outcome(call, &outcome, self.env.now());
            }
            match outcome {
                CallOutcome::Reply(reply) => {
                    let call_report = report.find_call(call_index);
                    if kind == BatchKind::Executed {
                        let time = call_report.and_then(|report| report.slow_duration);
                        self.outboxes.slow_calls.record(&job, time);
                    }
                    self.record_call_report(id, &job.call, call_report, read_index);
                    let Gate { env, clients, registries, caches, .. } = self;
                    // For `BCAST` caches, invalidate keys again if their changes have overtaken
                    // this reply.
                    caches.repeat_broadcasts(user, &job.call, read_index, clients, registries, env);
                    self.finish_call(id, job, reply);
                }
                // A blocking command found no data.
                CallOutcome::Wait(wait) if job.blocking_call().is_some() => {
                    self.blocking().block(id, job, wait, attempt_position(kind, index, call_index));
                }
                // A command wrapped in `RAFT.ONCE` (exactly-once execution) never blocks.
                CallOutcome::Wait(_) => self.finish_command(id, &Reply::NullArray),
                CallOutcome::Skipped => skipped.push(id, BatchCommand::Job(job)),
            }
            if !is_complete {
                served_clients.insert(id);
            }
        }
        self.resend_skipped(context, skipped);
        self.log_attempts(context, attempts_to_log);
    }

    /// Resends the probes that have found something to write, as executed batches.
    fn log_attempts(
        &mut self,
        context: ResendContext,
        mut attempts: Vec<(ClientId, BatchCommand)>,
    ) {
        let context = context.as_executed();
        // A client with `CLIENT TRACKING NOLOOP` needs an entry of its own.
        let is_exclusive = |(id, _): &(ClientId, BatchCommand)| {
            self.clients.find(*id).is_some_and(|client| client.skips_own_writes())
        };
        let exclusive: Vec<_> = attempts.extract_if(.., |attempt| is_exclusive(attempt)).collect();
        let shared = (!attempts.is_empty()).then_some(attempts);
        for group in exclusive.into_iter().map(|attempt| vec![attempt]).chain(shared) {
            self.resend_remaining(context, group, &BTreeSet::new());
        }
    }

    /// Logs the output of a batch's scripts, and records its statistics. Returns its report.
    fn record_trailer(&mut self, trailer: ResponseTrailer) -> BatchReport {
        trailer.script_log.iter().for_each(|line| log_script_line(line));
        if let Some(report) = &trailer.report {
            self.clients.statistics_mut().add_report(report);
        }
        trailer.report.unwrap_or_default()
    }

    /// Records what the node has reported about a call: its execution time and the keys that it
    /// read.
    fn record_call_report(
        &mut self,
        id: ClientId,
        call: &Call,
        report: Option<&CallReport>,
        read_index: Index,
    ) {
        if let Some(duration) = report.and_then(|report| report.slow_duration) {
            self.slow_log.log_slow_call(id, call, duration, &self.clients, &self.env);
        }
        if call.is_tracked {
            let keys = report.and_then(|report| report.read_keys.as_deref());
            self.caches.track_reads(id, keys, read_index, &mut self.clients, &self.env);
        }
    }

    /// Handles a response that doesn't match the batch. This happens if a client reuses a
    /// `RAFT.ONCE` sequence number: the cluster then executes nothing, and returns the cached
    /// response to the earlier command.
    fn handle_mismatched_response(&mut self, batch: Batch, response: &Bytes) {
        // A well-formed response to calls or to a store command belongs to a different command.
        let has_outcomes =
            CallOutcome::decode_all(response).is_ok_and(|outcomes| !outcomes.is_empty());
        let is_for_other_command = has_outcomes
            || Response::decode(response)
                .is_ok_and(|response| !matches!(response, Response::Refused(_)));
        let error = match batch.session_seq {
            Some((_, seq)) if is_for_other_command => reused_seq_error(seq),
            _ => Reply::UNREADABLE,
        };
        self.fail_batch(batch, &error);
    }

    /// Replies to a batch that was applied at log index `index`, or holds its response if the
    /// link's notifications (`received_through`) haven't reached that index (rule 2 in `caches`).
    fn reply_or_hold(&mut self, batch: Batch, response: Bytes, index: Index) {
        let registry = self.registries.get(batch.user);
        if registry
            .is_some_and(|registry| registry.tracks_keys() && registry.received_through() < index)
        {
            self.caches.hold_response(batch, response, index, self.env.now());
        } else {
            self.reply_to_writes(batch, &response, index);
        }
    }

    /// Replies to the held batches up to and including log index `through`.
    pub(super) fn release_responses(&mut self, user: UserId, through: Index) {
        while let Some(held) = self.caches.pop_held_response(user, through) {
            self.reply_to_writes(held.batch, &held.response, held.index);
        }
    }
}

/// Logs a line of script output, which has the form `level text`.
fn log_script_line(line: &[u8]) {
    let line = String::from_utf8_lossy(line);
    let (level, text) = line.split_once(' ').unwrap_or_default();
    gate_event!(ScriptLog; level, text = text.trim_end());
}

/// Whether a rejection was caused by a full disk. Nodes use the same code when they merely have no
/// capacity for more data.
fn is_disk_full(error: &ClientError) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    matches!(rejection.reason, RejectionReason::Node { code: RejectionCode::DiskFull, .. })
        && !error.cause().is_some_and(RejectionCause::is_out_of_space)
}

/// Where in the log a blocking call was attempted, if it is this one of a batch at `index`.
const fn attempt_position(kind: BatchKind, index: Index, call_index: usize) -> AttemptPosition {
    match kind {
        BatchKind::Read => AttemptPosition::Probe(index),
        _ => AttemptPosition::Logged(index, call_index as u32 + 1),
    }
}
