//! Turns the cluster's answer to a batch into the replies to its clients.
//!
//! The event loop calls [`Gate::answered`]. A *direct* batch is a transaction of the store, and gets an
//! answer for each step. Any other batch has *calls*, Redis commands that the leader executes, and gets
//! an outcome for each. If the batch has failed, its commands get an error. Replies leave through
//! [`Gate::finish`].

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_client::{Failure, Reason};
use raft_commands::redis::link::Ticket;
use raft_commands::redis::report::CallReport;
use raft_commands::redis::{Call, CallOutcome, ErrorCode, Reply};
use raft_model::Index;
use raft_state::kv::Answer;
use raft_wire::{RefusalCause, RefusalCode, ReplyBody};

use super::batch::{Batch, Command, Kind, ReplySource};
use super::clients::{Activity, ClientId};
use super::once::{earlier_reply, other_command};
use super::parts::{Origin, may_concern_one_command};
use super::{Gate, Now, Work, failed, not_ready};

/// Whether the gate logs the lines that scripts write with `redis.log`.
pub(super) fn logs_scripts() -> bool {
    log::log_enabled!(log::Level::Debug)
}

/// Logs a line of a script, which has the form `level text`.
fn log_line(line: &[u8]) {
    let line = String::from_utf8_lossy(line);
    let (level, text) = line.split_once(' ').unwrap_or_default();
    log::debug!(level, text = text.trim_end(); "script_log");
}

/// Whether a full disk has caused a refusal. Nodes use the same code if they only lack room for more data.
fn is_by_full_disk(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Node { code: RefusalCode::DiskFull, .. })
        && !failure.cause().is_some_and(RefusalCause::is_lack_of_room)
}

impl Gate {
    /// Handles the cluster's answer to a piece of work, and replies to its clients.
    pub(crate) fn answered(&mut self, work: Work, result: Result<ReplyBody, Failure>, now: Now) {
        self.now = now;
        match (work, result) {
            // A batch of changes was applied.
            (Work::Batch(batch), Ok(ReplyBody::Done { answer, at })) => {
                self.reply_or_hold(batch, answer, at.index)
            }
            // A batch of reads was answered.
            (Work::Batch(batch), Ok(ReplyBody::Answer { answer, read_index, .. })) => {
                self.reply_to_calls(batch, &answer, read_index, now);
            }
            (Work::Logins(logins), Ok(ReplyBody::Answer { answer, .. })) => {
                self.checked(logins, &answer);
            }
            (Work::Batch(batch), Err(failure))
                if may_concern_one_command(&failure) && batch.is_shared_transaction() =>
            {
                self.send_as_calls(batch, now);
            }
            (work, Err(failure)) => {
                let error = failed(&failure, work.user());
                // Blocking commands such as `BLPOP` are usually retried after a refusal. But only an operator
                // can make room on the disks, so here they get the error.
                if let Work::Batch(batch) = &work
                    && is_by_full_disk(&failure)
                {
                    self.forbid_retries(batch, &error);
                }
                self.fail_work(work, &error, now);
            }
            (work, Ok(_)) => self.fail_work(work, &Reply::UNREADABLE, now),
        }
        self.send_invalidations();
    }

    /// Replies to the commands of a batch that was applied at the entry `index`.
    pub(super) fn reply_to_changes(&mut self, batch: Batch, answer: &Bytes, index: Index) {
        if let Some(id) = self.sole_writer(&batch) {
            self.drop_invalidations_of_entry(id, index);
        }
        for slot in &batch.slots {
            if let Some(client) = self.client(slot.client) {
                client.has_unknown_outcome = false;
            }
        }
        let user = batch.user;
        match batch.kind {
            Kind::Direct => self.reply_to_direct_batch(batch, answer, self.now),
            _ => self.reply_to_calls(batch, answer, index, self.now),
        }
        self.flush_invalidations(user, index);
    }

    fn fail_work(&mut self, work: Work, error: &Reply, now: Now) {
        match work {
            Work::Batch(batch) => {
                for slot in &batch.slots {
                    self.audit_unknown_user(slot.client, error);
                }
                self.fail(batch, error, now);
            }
            Work::Logins(logins) => self.fail_logins(&logins, error),
        }
    }

    /// Answers the commands of a failed batch with `error`. Those that the gate has answered itself keep
    /// their replies.
    pub(super) fn fail(&mut self, batch: Batch, error: &Reply, now: Now) {
        if batch.kind != Kind::Direct {
            for (id, command) in batch.into_commands() {
                match command {
                    Command::Answered(reply) => self.finish(id, &reply),
                    Command::Job(job) => self.finish_call(id, job, error.clone(), now),
                }
            }
            return;
        }
        for slot in &batch.slots {
            match &slot.source {
                ReplySource::Known(reply) => self.finish(slot.client, reply),
                _ => self.finish(slot.client, error),
            }
        }
    }

    /// Replies to a client, unless it has disconnected, and lets its next commands begin.
    pub(super) fn finish(&mut self, id: ClientId, reply: &Reply) {
        self.counters.errors += u64::from(matches!(reply, Reply::Error(_)));
        let now = self.now.time;
        let Some(client) = self.client(id) else { return };
        // The cluster doesn't answer, so each later command of the pipeline would wait for its timeout, too.
        // The client would give up and send everything again. So the rest is refused at once.
        if reply.error_code() == Some(ErrorCode::Unknown) {
            client.refuse_rest(not_ready());
            client.has_unknown_outcome = true;
        }
        client.activity = Activity::Free;
        client.answered_at = now;
        client.note_refusal(reply, now);
        self.count_reply(id.place, reply);
        self.deliver(id.place, reply);
        self.wake(id);
    }

    /// Lets the event loop look at a connection: it can go on, or takes more memory.
    pub(super) fn wake(&mut self, id: ClientId) {
        if self.woken.last() != Some(&id) {
            self.woken.push(id);
        }
    }

    /// Replies to the commands of a direct batch that was applied. `answer` has one answer for each step
    /// of the transaction, and each command takes as many of them as it has added steps.
    fn reply_to_direct_batch(&mut self, batch: Batch, answer: &Bytes, now: Now) {
        let Ok(Answer::Transacted { answers, .. }) = Answer::decode(answer) else {
            return self.handle_mismatch(batch, answer, now);
        };
        let mut remaining = &answers[..];
        for slot in &batch.slots {
            let (own, later) = remaining.split_at(slot.steps().min(remaining.len()));
            remaining = later;
            match &slot.source {
                ReplySource::Known(reply) => self.finish(slot.client, reply),
                ReplySource::Steps { steps, .. } => self.finish(slot.client, &(steps.reply)(own)),
                ReplySource::Numbered(expected) => match expected.reply(&answers) {
                    Some(reply) => self.finish(slot.client, &reply),
                    None => return self.handle_mismatch(batch, answer, now),
                },
                ReplySource::Call(..) => unreachable!("a direct batch has no calls"),
            }
        }
    }

    /// Replies to the calls that the leader has executed at entry `index`. It may have stopped before the
    /// end of the batch: then the remaining calls are sent again.
    fn reply_to_calls(&mut self, batch: Batch, answer: &Bytes, index: Index, now: Now) {
        let sent_calls = batch.calls.calls.len();
        // The leader executes at least one call.
        let (mut outcomes, report) = match CallOutcome::decode_to_pass_on(answer) {
            Ok((outcomes, appendix)) if (1..=sent_calls).contains(&outcomes.len()) => {
                appendix.script_log.iter().for_each(|line| log_line(line));
                (outcomes.into_iter(), appendix.report)
            }
            _ => return self.handle_mismatch(batch, answer, now),
        };
        if let Some(report) = &report {
            self.statistics.add_report(report);
        }
        let report = report.unwrap_or_default();
        let read_at = self.seen_through(&batch, index);
        let executed_calls = outcomes.len();
        let is_whole = executed_calls == sent_calls;
        let origin = Origin { user: batch.user, kind: batch.kind, deadline: batch.deadline };
        let mut commands = batch.into_commands();
        // The clients that have got a reply. Only needed if the rest must be sent again.
        let mut served = BTreeSet::new();
        while let Some((id, command)) = commands.next() {
            let job = match command {
                Command::Answered(reply) => {
                    self.finish(id, &reply);
                    continue;
                }
                Command::Job(job) => job,
            };
            let earlier_calls = executed_calls - outcomes.len();
            match outcomes.next() {
                Some(CallOutcome::Reply(reply)) => {
                    self.note_call(id, &job.call, report.call(earlier_calls), read_at);
                    self.repeat_broadcasts(origin.user, &job.call, read_at);
                    self.finish_call(id, job, reply, now);
                }
                // A blocking command has found nothing.
                Some(CallOutcome::Wait(wait)) if job.waits_since().is_some() => {
                    // Blocked clients are served in the order of their tickets: by entry, and then by the
                    // position of the call in it, counted from 1.
                    let position = earlier_calls as u32 + 1;
                    self.block(id, job, wait, Ticket(index, position));
                }
                // After `RAFT.ONCE`, a command never waits.
                Some(CallOutcome::Wait(_)) => self.finish(id, &Reply::NullArray),
                // The leader has stopped before this call.
                None => {
                    let rest = [(id, Command::Job(job))].into_iter().chain(commands).collect();
                    return self.send_rest(origin, rest, &served, now);
                }
            }
            if !is_whole {
                served.insert(id);
            }
        }
    }

    /// Takes what the node has reported of a call: its time, and the keys that it has read.
    fn note_call(
        &mut self,
        id: ClientId,
        call: &Call,
        report: Option<&CallReport>,
        read_at: Index,
    ) {
        if let Some(time) = report.and_then(|report| report.slow_time) {
            self.log_slow_call(id, call, time);
        }
        if call.is_tracked {
            self.track_reads(id, report.and_then(|report| report.read_keys.as_deref()), read_at);
        }
    }

    /// Handles an answer that doesn't fit the batch. That happens if a client reuses a number of
    /// `RAFT.ONCE`: the cluster then executes nothing, and repeats its answer to the earlier command.
    fn handle_mismatch(&mut self, batch: Batch, answer: &Bytes, now: Now) {
        // The command may be the same after all, if an older gate has sent it in another form.
        if let Ok(Answer::Transacted { answers, .. }) = Answer::decode(answer)
            && let Some(reply) = earlier_reply(&batch, &answers)
        {
            return self.finish(batch.slots[0].client, &reply);
        }
        // A well-formed answer to calls, or to a command of the store, belongs to another command.
        let has_outcomes =
            CallOutcome::decode_all(answer).is_ok_and(|outcomes| !outcomes.is_empty());
        let is_of_other_command = has_outcomes
            || Answer::decode(answer).is_ok_and(|answer| !matches!(answer, Answer::Refused(_)));
        let error = match batch.once {
            Some((_, number)) if is_of_other_command => other_command(number),
            _ => Reply::UNREADABLE,
        };
        self.fail(batch, &error, now);
    }
}
