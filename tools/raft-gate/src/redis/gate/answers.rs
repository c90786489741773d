//! What happens when the cluster has answered.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_node::client::{Failure, Reason};
use raft_node::kv::Answer;
use raft_node::model::Index;
use raft_node::redis::{ErrorCode, Outcome, Reply};
use raft_node::wire::{RefusalCode, ReplyBody};

use super::batch::{Batch, Kind, Part, Then};
use super::clients::{ClientId, Stage};
use super::once::{earlier_reply, other_command};
use super::parts::{Origin, is_about_one};
use super::{Gate, Now, Work, failed, not_ready};

/// Whether the gate's log takes the lines of `redis.log`.
pub(super) fn logs_scripts() -> bool {
    log::log_enabled!(log::Level::Debug)
}

fn log_line(line: &[u8]) {
    let line = String::from_utf8_lossy(line);
    let (level, text) = line.split_once(' ').unwrap_or_default();
    log::debug!(level, text = text.trim_end(); "script_log");
}

fn is_by_full_disk(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Node { code: RefusalCode::DiskFull, .. })
        && !failure.is_by_full_memory()
}

impl Gate {
    /// Takes the answer to what was asked.
    pub(crate) fn answered(&mut self, work: Work, result: Result<ReplyBody, Failure>, now: Now) {
        self.now = now;
        match (work, result) {
            (Work::Batch(batch), Ok(ReplyBody::Done { answer, at })) => match batch.kind {
                Kind::Direct => self.changed(batch, &answer, now),
                _ => self.executed(batch, &answer, at.index, now),
            },
            (Work::Batch(batch), Ok(ReplyBody::Answer { answer, read_index, .. })) => {
                self.executed(batch, &answer, read_index, now);
            }
            (Work::Logins(logins), Ok(ReplyBody::Answer { answer, .. })) => {
                self.checked(logins, &answer);
            }
            (Work::Batch(batch), Err(failure))
                if is_about_one(&failure) && batch.can_be_halved() =>
            {
                self.send_half(batch.halve());
            }
            (work, Err(failure)) => {
                let error = failed(&failure, work.user());
                // Only an operator can make room on the disks, so further attempts are useless.
                if let Work::Batch(batch) = &work
                    && is_by_full_disk(&failure)
                {
                    self.forbid_retries(batch, &error);
                }
                self.fail_work(work, &error, now);
            }
            (work, Ok(_)) => self.fail_work(work, &Reply::UNREADABLE, now),
        }
    }

    fn fail_work(&mut self, work: Work, error: &Reply, now: Now) {
        match work {
            Work::Batch(batch) => {
                for slot in &batch.slots {
                    self.note_unknown_user(slot.client, error);
                }
                self.fail(batch, error, now);
            }
            Work::Logins(logins) => self.fail_logins(&logins, error),
        }
    }

    /// Tells all clients of a batch that it has failed.
    pub(super) fn fail(&mut self, batch: Batch, error: &Reply, now: Now) {
        if batch.kind != Kind::Direct {
            for (id, part) in batch.into_parts() {
                match part {
                    Part::Say(reply) => self.finish(id, &reply),
                    Part::Job(job) => self.replied(id, job, error.clone(), now),
                }
            }
            return;
        }
        for slot in &batch.slots {
            match &slot.then {
                Then::Say(reply) => self.finish(slot.client, reply),
                _ => self.finish(slot.client, error),
            }
        }
        if let Some(rest) = batch.rest {
            self.send_half(*rest);
        }
    }

    /// Replies to the client, and lets its next commands begin.
    pub(super) fn finish(&mut self, id: ClientId, reply: &Reply) {
        self.counters.errors += u64::from(matches!(reply, Reply::Error(_)));
        let now = self.now.time;
        let Some(client) = self.client(id) else { return };
        // Each later command would wait as long, until the client times out and sends everything again.
        if reply.error_code() == Some(ErrorCode::Unknown) {
            client.refuse_rest(not_ready());
        }
        client.stage = Stage::Free;
        client.answered = now;
        client.was_denied = reply.is_key_denied();
        self.deliver(id.place, reply);
        self.wake(id);
    }

    /// Lets the event loop look at a connection: it can go on, or takes more memory.
    pub(super) fn wake(&mut self, id: ClientId) {
        if self.woken.last() != Some(&id) {
            self.woken.push(id);
        }
    }

    /// A direct batch was applied. Each command has the answers to as many steps as it has added.
    fn changed(&mut self, batch: Batch, answer: &Bytes, now: Now) {
        let Ok(Answer::Transacted { answers, .. }) = Answer::decode(answer) else {
            return self.misunderstood(batch, answer, now);
        };
        let mut rest = &answers[..];
        for slot in &batch.slots {
            let (own, after) = rest.split_at(slot.steps().min(rest.len()));
            rest = after;
            match &slot.then {
                Then::Say(reply) => self.finish(slot.client, reply),
                Then::Steps(steps) => self.finish(slot.client, &(steps.reply)(own)),
                Then::Numbered(expected) => match expected.reply(&answers) {
                    Some(reply) => self.finish(slot.client, &reply),
                    None => return self.misunderstood(batch, answer, now),
                },
                Then::Call(..) => unreachable!("a direct batch has no calls"),
            }
        }
        if let Some(rest) = batch.rest {
            self.send_half(*rest);
        }
    }

    /// The first calls of a batch were executed as of this entry.
    fn executed(&mut self, batch: Batch, answer: &Bytes, index: Index, now: Now) {
        let count = batch.calls.calls.len();
        let mut outcomes = match Outcome::decode_with_log(answer) {
            Ok((outcomes, lines)) if (1..=count).contains(&outcomes.len()) => {
                lines.iter().for_each(|line| log_line(line));
                outcomes.into_iter()
            }
            _ => return self.misunderstood(batch, answer, now),
        };
        let total = outcomes.len();
        let is_whole = total == count;
        let origin = Origin { user: batch.user, kind: batch.kind, deadline: batch.deadline };
        let mut parts = batch.into_parts();
        // Only needed if the rest must be sent again.
        let mut served = BTreeSet::new();
        while let Some((id, part)) = parts.next() {
            let job = match part {
                Part::Say(reply) => {
                    self.finish(id, &reply);
                    continue;
                }
                Part::Job(job) => job,
            };
            match outcomes.next() {
                Some(Outcome::Reply(reply)) => self.replied(id, job, reply, now),
                Some(Outcome::Wait(wait)) if job.waits_since().is_some() => {
                    // The entry and the position in it give the client its place among those that wait.
                    let position = (total - outcomes.len()) as u32;
                    self.wait(id, job, wait, (index, position));
                }
                // After `RAFT.ONCE`, a command never waits.
                Some(Outcome::Wait(_)) => self.finish(id, &Reply::NullArray),
                // The leader has left this call and all later ones.
                None => {
                    let rest = [(id, Part::Job(job))].into_iter().chain(parts).collect();
                    return self.send_rest(origin, rest, &served, now);
                }
            }
            if !is_whole {
                served.insert(id);
            }
        }
    }

    /// The answer doesn't belong to the batch. If a client has used its number for another command, the
    /// cluster does nothing and answers what that one has done.
    fn misunderstood(&mut self, batch: Batch, answer: &Bytes, now: Now) {
        if let Ok(Answer::Transacted { answers, .. }) = Answer::decode(answer)
            && let Some(reply) = earlier_reply(&batch, &answers)
        {
            return self.finish(batch.slots[0].client, &reply);
        }
        let is_of_other = Outcome::decode_all(answer).is_ok_and(|outcomes| !outcomes.is_empty())
            || Answer::decode(answer).is_ok_and(|answer| !matches!(answer, Answer::Refused(_)));
        let error = match batch.once {
            Some((_, number)) if is_of_other => other_command(number),
            _ => Reply::UNREADABLE,
        };
        self.fail(batch, &error, now);
    }
}
