//! What happens when the cluster has answered.

use bytes::Bytes;
use raft_node::client::Failure;
use raft_node::kv::{Answer, KeyState, MAX_KEYS};
use raft_node::model::LogTime;
use raft_node::wire::ReplyBody;

use super::batch::{
    AfterChange, AfterLookup, ChangeSlot, Changes, LookupSlot, Lookups, record, tell_all,
};
use super::clients::{ClientId, Stage};
use super::parts::is_about_one;
use super::program::MAX_VALUES_BYTES;
use super::{Gate, NOT_PERMITTED, Now, Work, failed, not_ready};
use crate::redis::command::{ReadSet, Record, View, execute};
use crate::redis::resp::Reply;

impl Gate {
    /// Takes the answer to what was asked.
    pub(crate) fn answered(&mut self, work: Work, result: Result<ReplyBody, Failure>, now: Now) {
        self.now = now.time;
        match (work, result) {
            (Work::Changes(batch), Ok(ReplyBody::Done { answer, .. })) => {
                self.changed(batch, &answer, now);
            }
            (Work::Lookups(batch), Ok(ReplyBody::Answer { answer, log_time, .. })) => {
                self.found(batch, &answer, log_time, now);
            }
            (Work::Page(page), Ok(ReplyBody::Answer { answer, .. })) => {
                self.paged(page.client, &answer, now);
            }
            (Work::Once(once), Ok(ReplyBody::Done { answer, .. })) => {
                self.once_done(once, &answer);
            }
            (Work::Logins(logins), Ok(ReplyBody::Answer { answer, .. })) => {
                self.checked(logins, &answer);
            }
            (Work::Changes(batch), Err(failure))
                if batch.can_be_parted() && is_about_one(&failure) =>
            {
                self.part_changes(batch);
            }
            (Work::Changes(mut batch), Err(failure)) if is_about_one(&failure) => {
                self.separate(&mut batch);
                let error = failed(&failure, batch.user);
                self.fail(Work::Changes(batch), &error);
            }
            (Work::Lookups(batch), Err(failure)) if is_about_one(&failure) => {
                let error = failed(&failure, batch.user);
                self.part_lookups(batch, &error, now);
            }
            (work, Err(failure)) => {
                let error = failed(&failure, work.user());
                self.fail(work, &error);
            }
            (work, Ok(_)) => self.fail(work, &Reply::UNREADABLE),
        }
        self.look_up_again(now);
    }

    /// Tells all clients of this work that it has failed.
    pub(super) fn fail(&mut self, work: Work, error: &Reply) {
        match work {
            Work::Changes(batch) => {
                batch.commit.clients.iter().for_each(|client| self.finish_failed(*client, error));
                for slot in &batch.slots {
                    match &slot.then {
                        AfterChange::Say(reply) => self.finish(slot.client, reply),
                        _ => slot.clients().for_each(|client| self.finish_failed(client, error)),
                    }
                }
                self.settle(&batch);
                self.send_rest(batch.rest);
            }
            Work::Lookups(batch) => {
                for slot in &batch.slots {
                    self.note_failed_lookup(slot);
                    self.finish(slot.client, error);
                }
            }
            Work::Page(page) => self.finish_failed(page.client, error),
            Work::Once(once) => self.finish(once.client, error),
            Work::Logins(logins) => self.fail_logins(&logins, error),
        }
    }

    /// Keeps a transaction from running without its `WATCH`, if these keys were for that.
    pub(super) fn note_failed_lookup(&mut self, slot: &LookupSlot) {
        if let Some(client) = self.client(slot.client) {
            client.pipeline.has_failed_watch |= matches!(slot.then, AfterLookup::Watch);
        }
    }

    /// Replies with an error. A command that deletes many keys in steps may have deleted some of them,
    /// so its client must not be told that nothing was done.
    pub(super) fn finish_failed(&mut self, id: ClientId, error: &Reply) {
        let stage = self.client(id).map(|client| &client.stage);
        if matches!(stage, Some(Stage::Walk(walk)) if walk.has_deleted) {
            let text = "UNKNOWN a part of the keys was deleted, and then the cluster didn't answer";
            return self.finish(id, &Reply::Error(text.into()));
        }
        self.finish(id, error);
    }

    /// Replies to the client, and lets its next commands begin.
    pub(super) fn finish(&mut self, id: ClientId, reply: &Reply) {
        // Each later command would wait as long, until the client times out and sends everything again.
        if let Some(("UNKNOWN", _)) = reply.code()
            && let Some(client) = self.client(id)
        {
            client.refuse_rest(not_ready());
        }
        match self.client(id).and_then(|client| client.stage.program()) {
            Some(program) => self.finish_all(id, &program.failed(reply)),
            None => self.finish_all(id, std::slice::from_ref(reply)),
        }
    }

    /// The same with the replies to several commands.
    pub(super) fn finish_all(&mut self, id: ClientId, replies: &[Reply]) {
        let errors = replies.iter().filter(|reply| matches!(reply, Reply::Error(_)));
        self.counters.errors += errors.count() as u64;
        let Some(client) = self.client(id) else { return };
        client.stage = Stage::Free;
        let is_denied =
            |reply: &Reply| matches!(reply, Reply::Error(text) if **text == *NOT_PERMITTED);
        client.was_denied = replies.iter().any(is_denied);
        client.found_bytes = 0;
        replies.iter().for_each(|reply| self.deliver(id.place, reply));
        self.wake(id);
    }

    /// Lets the event loop look at a connection: it can go on, or takes more memory.
    pub(super) fn wake(&mut self, id: ClientId) {
        if self.woken.last() != Some(&id) {
            self.woken.push(id);
        }
    }

    fn changed(&mut self, mut batch: Changes, answer: &Bytes, now: Now) {
        let Ok(Answer::Transacted { matched, answers }) = Answer::decode(answer) else {
            return self.fail(Work::Changes(batch), &Reply::UNREADABLE);
        };
        let mut rest = &answers[..];
        for ChangeSlot { client, steps, then } in std::mem::take(&mut batch.slots) {
            let (own, after) = rest.split_at(steps.min(rest.len()));
            rest = after;
            match then {
                AfterChange::Tell(told) => self.finish(client, &told(own)),
                AfterChange::Say(reply) => self.finish(client, &reply),
                AfterChange::TellAll(commands) => {
                    self.finish(client, &tell_all(&commands, matched, own));
                }
                AfterChange::TellStep(commands) => {
                    let (matched, own) = match own {
                        [Answer::Transacted { matched, answers }] => (*matched, &answers[..]),
                        _ => (false, &[][..]),
                    };
                    self.finish(client, &tell_all(&commands, matched, own));
                }
                AfterChange::Continue => self.go_on_after_change(client, own, now),
                AfterChange::Commit(others) => {
                    for client in std::iter::once(client).chain(others) {
                        self.go_on_after_change(client, own, now);
                    }
                }
            }
        }
        self.settle(&batch);
        self.send_rest(batch.rest);
    }

    fn go_on_after_change(&mut self, id: ClientId, answers: &[Answer<'_>], now: Now) {
        let Some(client) = self.client(id) else { return };
        if let Some(mut program) = client.stage.program() {
            let is_done = matches!(answers, [Answer::Transacted { matched: true, .. }]);
            let next = program.committed(is_done);
            self.advance(id.place, program, next, now);
        } else if let Some(mut walk) = client.stage.walk() {
            let existed =
                |answer: &&Answer<'_>| matches!(answer, Answer::Deleted { existed: true });
            let next = walk.deleted(answers.iter().filter(existed).count() as i64);
            self.advance_walk(id.place, walk, next, now);
        }
    }

    fn found(&mut self, mut batch: Lookups, answer: &Bytes, log_time: LogTime, now: Now) {
        let Ok(states) = KeyState::decode_all(answer) else {
            return self.fail(Work::Lookups(batch), &Reply::UNREADABLE);
        };
        batch.answered += states.len();
        batch.most = MAX_KEYS as usize;
        let first = batch.first;
        // The first command may have got a part of its keys before, as of an earlier moment.
        batch.is_torn = !batch.found.is_empty();
        for state in states {
            batch.found.push(state.map(|state| record(&state, answer)));
            self.finish_lookups(&mut batch, log_time, now);
        }
        self.finish_lookups(&mut batch, log_time, now);
        if batch.first > first && !batch.found.is_empty() {
            // A part of a command's keys came after others. It gets all of them as of one moment if the
            // next answer begins with them.
            batch.found.clear();
            batch.answered = batch.first;
        }
        let bytes: usize = batch.found.iter().flatten().map(|record| record.value.len()).sum();
        if let Some(id) = batch.slots.front().map(|slot| slot.client).filter(|_| bytes > 0) {
            match self.client(id) {
                Some(client) if bytes <= MAX_VALUES_BYTES => {
                    // They will be copied into the reply.
                    client.found_bytes = 2 * bytes;
                    self.wake(id);
                }
                // Values for a client that has gone would count for nobody.
                _ => {
                    batch.skip_first();
                    let error = Reply::error("these values are too long for one reply");
                    self.fail_lookup(id, &error, now);
                }
            }
        }
        if !batch.slots.is_empty() {
            self.look_up_rest(batch, now);
        }
    }

    /// Looks up the keys that didn't fit into an answer, after those that others ask for. Keys whose
    /// client must read its replies first are taken out: otherwise the values of a thousand keys could
    /// be sent to a client that reads none.
    pub(super) fn look_up_rest(&mut self, mut batch: Lookups, now: Now) {
        batch.since = now.time;
        batch.is_rest = true;
        // The first command may have a part of its keys, and then gets the others too.
        let begun = batch.slots.front().filter(|_| !batch.found.is_empty()).map(|slot| slot.client);
        let max_output = self.max_output();
        let mut is_whole = true;
        for slot in &batch.slots {
            if let Some(client) = self.client(slot.client).filter(|client| !client.has_program()) {
                // Its earlier commands may have been answered.
                client.stage = Stage::InBatch(batch.number);
                is_whole &= client.output.len() < max_output || begun == Some(client.id);
            }
        }
        if is_whole {
            return self.queue_lookups(batch);
        }
        let Lookups { number, user, since, with_values, .. } = batch;
        let mut rest = Lookups { is_rest: true, ..Lookups::new(number, user, since, with_values) };
        let mut keys = batch.keys.split_off(batch.first).into_iter();
        for slot in batch.slots {
            let client = self.client(slot.client).filter(|client| {
                let is_full = client.output.len() >= max_output && begun != Some(client.id);
                is_full && !client.has_program()
            });
            let part = client.map_or(&mut rest, |client| client.unread(since, with_values));
            part.keys.extend(keys.by_ref().take(slot.keys));
            part.slots.push_back(slot);
        }
        rest.answered = batch.found.len();
        rest.found = batch.found;
        if !rest.slots.is_empty() {
            self.queue_lookups(rest);
        }
    }

    /// Adds keys to those that wait, unless nobody is left who has asked for them.
    fn queue_lookups(&mut self, batch: Lookups) {
        if let Some(user) = self.users.get_mut(batch.user) {
            user.outbox.lookups.push_back(batch);
        }
    }

    /// Looks up what had to wait until the client has read its replies.
    pub(super) fn look_up_unread(&mut self, place: usize, now: Now) {
        let has_read = self.clients[place].output.len() < self.max_output();
        if has_read && let Some(mut batch) = self.clients[place].stage.unread() {
            batch.number = self.number_batch();
            batch.since = now.time;
            self.clients[place].stage = Stage::InBatch(batch.number);
            self.queue_lookups(*batch);
        }
    }

    /// Replies to the clients whose keys were all found.
    fn finish_lookups(&mut self, batch: &mut Lookups, log_time: LogTime, now: Now) {
        while batch.slots.front().is_some_and(|slot| slot.keys == batch.found.len())
            && let Some(slot) = batch.slots.pop_front()
        {
            let keys = &batch.keys[batch.first..batch.first + slot.keys];
            batch.first += slot.keys;
            let found = std::mem::take(&mut batch.found);
            let is_torn = std::mem::take(&mut batch.is_torn);
            if is_torn && let Some(client) = self.client(slot.client) {
                client.found_bytes = 0;
                if let Stage::Program(program) = &mut client.stage {
                    program.tear();
                }
            }
            self.finish_lookup(slot, keys, found, log_time, now);
        }
    }

    fn finish_lookup(
        &mut self,
        slot: LookupSlot,
        keys: &[Bytes],
        mut found: Vec<Option<Record>>,
        log_time: LogTime,
        now: Now,
    ) {
        let id = slot.client;
        let reply = match slot.then {
            AfterLookup::Value => value(found.pop().flatten()),
            AfterLookup::Values => Reply::Array(found.into_iter().map(value).collect()),
            AfterLookup::Execute(command) => {
                let read_set: ReadSet = keys.iter().cloned().zip(found).collect();
                let mut view = View::new(&read_set, log_time, now.wall);
                execute(&command, &mut view).expect("all keys of the command were looked up")
            }
            AfterLookup::Watch => {
                if let Some(client) = self.client(id) {
                    client.watched.extend(keys.iter().cloned().zip(found));
                }
                Reply::OK
            }
            AfterLookup::Continue => {
                let Some(client) = self.client(id) else { return };
                if let Some(mut program) = client.stage.program() {
                    let next = program.found(found, log_time);
                    self.advance(id.place, program, next, now);
                }
                return self.wake(id);
            }
        };
        self.finish(id, &reply);
    }

    /// A client's page of keys has arrived.
    fn paged(&mut self, id: ClientId, answer: &Bytes, now: Now) {
        let Ok(Answer::Page { items, cursor }) = Answer::decode(answer) else {
            return self.finish(id, &Reply::UNREADABLE);
        };
        let keys: Vec<Bytes> = items.iter().map(|item| answer.slice_ref(item.key)).collect();
        let cursor = cursor.map(Bytes::copy_from_slice);
        let Some(client) = self.client(id) else { return };
        if let Some(mut walk) = client.stage.walk() {
            let next = walk.found(&keys, cursor, &mut self.cursors);
            self.advance_walk(id.place, walk, next, now);
        }
        self.wake(id);
    }
}

fn value(found: Option<Record>) -> Reply {
    found.map_or(Reply::Null, |record| Reply::Bulk(record.value))
}
