//! Commands that wait, such as `BLPOP`. The leader only wakes a client. The gate then sends its command
//! again, so nothing is popped for a client that has gone.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_node::model::{Index, Time};
use raft_node::redis::link::{Awaited, MAX_UPDATE_WEIGHT, Ticket, Waiter};
use raft_node::redis::{ErrorCode, Mistake, Reply, Wait, Words};

use super::Gate;
use super::batch::{Batch, Part};
use super::calls::Job;
use super::clients::{Client, ClientId, Stage};
use crate::redis::resp::Reader;

/// The pause before the next attempt, if the cluster has refused one.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A longer timeout is for ever.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A client whose command has found nothing so far, or no leader.
#[derive(Debug, Default)]
pub(super) struct Blocked {
    /// Its command; `None` while an attempt is under way.
    job: Option<Job>,
    /// `None` until a leader has executed an attempt.
    waiter: Option<Waiter>,
    deadline: Option<Time>,
    /// The reply if the attempt that is under way finds nothing, in place of waiting on.
    last_reply: Option<Reply>,
    /// Why the cluster has refused the last attempt, if it has.
    refusal: Option<Reply>,
}

impl Blocked {
    /// The reply when its time is over. Nil says that there was nothing, which a refused attempt hasn't shown.
    fn reply_at_timeout(&mut self) -> Reply {
        self.refusal.take().unwrap_or(Reply::NullArray)
    }
}

impl Client {
    /// Whether it has its place among those that wait.
    pub(super) fn is_blocked(&self) -> bool {
        self.waiter().is_some()
    }

    fn waiter(&self) -> Option<&Waiter> {
        self.blocked.as_ref()?.waiter.as_ref()
    }

    /// The reply that ends its wait, if no further attempt is to be made.
    pub(super) fn take_last_reply(&mut self) -> Option<Reply> {
        self.blocked.as_mut()?.last_reply.take()
    }

    /// What a client has sent after a command that it hasn't waited for isn't carried out.
    fn drop_rest_if_gone(&mut self) {
        if self.has_hung_up {
            (self.input, self.is_ending) = (Reader::default(), true);
        }
    }
}

impl Gate {
    /// A command has found nothing. `place` has the entry of this attempt, and its position there.
    pub(super) fn wait(&mut self, id: ClientId, mut job: Job, wait: Wait, place: (Index, u32)) {
        let Some(client) = self.client(id) else { return };
        // Copies, since the originals would keep the buffers that they came in.
        let copy = |words: &[Bytes]| words.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        job.call.is_newcomer = false;
        let words = &mut job.call.commands[0];
        *words = copy(if wait.retry.is_empty() { words } else { &wait.retry });
        let awaited = Awaited::of(wait.kind, &words[0]);
        let ticket = client.waiter().map_or(Ticket(place.0, place.1), |waiter| waiter.ticket);
        let waiter = Waiter { ticket, awaited, attempt: place.0, keys: copy(&wait.keys) };
        let blocked = client.blocked.get_or_insert_default();
        blocked.waiter = Some(waiter.clone());
        blocked.refusal = None;
        let user = client.user;
        if waiter.weight() > MAX_UPDATE_WEIGHT {
            return self.end_wait(id, &Reply::error("the command waits for too many keys"));
        }
        if self.sleep(id, job, wait.timeout, None) {
            self.users[user].registry.wait(id, waiter);
        }
    }

    /// Takes the reply to a command that may wait, or the error of its batch.
    pub(super) fn attempted(&mut self, id: ClientId, job: Job, reply: &Reply) {
        // If earlier commands of its pipeline were refused, this one mustn't be carried out.
        let may_retry = reply.error_code() == Some(ErrorCode::Loading)
            && self.clients[id.place].pipeline.refusal().is_none();
        let Some(timeout) = may_retry.then(|| timeout_of(&job.call.commands[0])).flatten() else {
            return self.end_wait(id, reply);
        };
        self.clients[id.place].blocked.get_or_insert_default().refusal = Some(reply.clone());
        self.sleep(id, job, timeout, Some(self.now.time + RETRY_PAUSE));
    }

    /// Lets the waiting clients of a refused batch get this error, in place of further attempts.
    pub(super) fn forbid_retries(&mut self, batch: &Batch, error: &Reply) {
        for id in batch.waiting() {
            if let Some(client) = self.client(id) {
                client.blocked.get_or_insert_default().last_reply = Some(error.clone());
            }
        }
    }

    /// Lets a client wait until it is woken, or until `retry_at`. Returns false if its wait has ended instead.
    fn sleep(
        &mut self,
        id: ClientId,
        job: Job,
        timeout: Option<Duration>,
        retry_at: Option<Time>,
    ) -> bool {
        let client = &mut self.clients[id.place];
        let deadline =
            job.waits_since().zip(timeout).map(|(since, it)| since + it.min(MAX_TIMEOUT));
        let is_over = deadline.is_some_and(|it| it <= self.now.time)
            || client.has_hung_up
            || self.is_stopping;
        let blocked = client.blocked.get_or_insert_default();
        let last_reply = blocked.last_reply.take();
        if let Some(reply) = last_reply.or_else(|| is_over.then(|| blocked.reply_at_timeout())) {
            self.end_wait(id, &reply);
            return false;
        }
        (blocked.job, blocked.deadline, client.stage) = (Some(job), deadline, Stage::Awaiting);
        self.set_timer(id.place, deadline.into_iter().chain(retry_at).min());
        // It may have messages that have waited for the attempt.
        self.wake(id);
        true
    }

    /// Sets when [`Gate::expire`] looks at a client. Those with the same time come in the order of their tickets.
    pub(super) fn set_timer(&mut self, place: usize, time: Option<Time>) {
        let client = &mut self.clients[place];
        let ticket = client.waiter().map(|waiter| waiter.ticket).unwrap_or_default();
        if let Some(old) = client.timer.take() {
            self.timers.remove(&old);
        }
        client.timer = time.map(|time| (time, ticket, client.id));
        self.timers.extend(client.timer);
    }

    /// The timer of a client has run out: it was woken, or has waited for long enough.
    pub(super) fn ring(&mut self, id: ClientId) {
        self.set_timer(id.place, None);
        let Some(blocked) = &mut self.clients[id.place].blocked else {
            return self.give_up_subscribing(id, &super::not_ready());
        };
        if blocked.deadline.is_some_and(|deadline| deadline <= self.now.time) {
            let reply = blocked.reply_at_timeout();
            self.end_wait(id, &reply);
        } else if let Some(job) = blocked.job.take() {
            self.execute(id.place, job, self.now);
        }
    }

    pub(super) fn end_wait(&mut self, id: ClientId, reply: &Reply) {
        let client = &mut self.clients[id.place];
        if client.blocked.is_some() {
            client.drop_rest_if_gone();
        }
        self.forget_wait(id.place);
        self.finish(id, reply);
    }

    fn forget_wait(&mut self, place: usize) {
        let client = &mut self.clients[place];
        let Some(blocked) = client.blocked.take() else { return };
        if let Some(Waiter { ticket, .. }) = blocked.waiter {
            self.users[client.user].registry.forget(ticket);
        }
        self.set_timer(place, None);
    }

    /// Ends a client's wait with this reply. If an attempt was sent already, what that finds comes first.
    pub(super) fn unblock(&mut self, place: usize, reply: Reply) {
        let Client { id, user, stage, blocked: Some(blocked), .. } = &mut self.clients[place]
        else {
            return;
        };
        let id = *id;
        let is_unsent = blocked.job.is_some() || matches!(stage, Stage::Unread(..));
        match is_unsent || self.users[*user].outbox.withdraw(id) {
            true => self.end_wait(id, &reply),
            false => blocked.last_reply = Some(reply),
        }
    }

    /// Takes the attempts of clients that have left out of a batch that no leader has taken yet. Returns whether
    /// there were any.
    pub(crate) fn withdraw_unwanted(&mut self, batch: &mut Batch) -> bool {
        let calls = batch.calls.calls.len();
        for id in batch.waiting() {
            if self.client(id).is_some_and(|client| !client.has_hung_up) {
                continue;
            }
            batch.withdraw(id);
            let Some(client) = self.client(id) else { continue };
            client.drop_rest_if_gone();
            let has_earlier_commands = batch.clients().any(|other| other == id);
            match has_earlier_commands {
                true => batch.add(id, Part::Say(Reply::NullArray)),
                false => self.end_wait(id, &Reply::NullArray),
            }
        }
        batch.calls.calls.len() < calls
    }

    /// The client has closed its side of the connection.
    pub(crate) fn hang_up(&mut self, place: usize) {
        self.clients[place].has_hung_up = true;
        self.unblock(place, Reply::NullArray);
    }

    /// Removes what a connection that ends waits for.
    pub(super) fn abandon_wait(&mut self, place: usize) {
        self.unblock(place, Reply::NullArray);
        self.forget_wait(place);
    }

    /// The gate stops, so nobody waits any more.
    pub(crate) fn stop_waiting(&mut self) {
        self.is_stopping = true;
        let places: Vec<usize> = self.clients.iter().map(|(place, _)| place).collect();
        places.into_iter().for_each(|place| self.unblock(place, Reply::NullArray));
    }

    /// The lines of `INFO` about the clients of this gate that wait.
    pub(super) fn about_waiting(&self) -> String {
        let (mut clients, mut keys) = (0, BTreeMap::new());
        for waiter in self.clients.iter().filter_map(|(_, client)| client.waiter()) {
            clients += 1;
            for key in &waiter.keys {
                *keys.entry(key).or_insert(false) |= waiter.awaited == Awaited::Group;
            }
        }
        let (all, needed) = (keys.len(), keys.values().filter(|is_needed| **is_needed).count());
        format!(
            "blocked_clients:{clients}\r\ntotal_blocking_keys:{all}\r\n\
             total_blocking_keys_on_nokey:{needed}\r\n"
        )
    }

    /// `CLIENT UNBLOCK`, for a connection that acts as the same user as this one.
    pub(super) fn unblock_client(
        &mut self,
        place: usize,
        words: &mut Words<'_>,
    ) -> Result<Reply, Mistake> {
        let number = words.integer()?.cast_unsigned();
        let reply = match words.rest() {
            [] => Reply::NullArray,
            [_] if words.takes("TIMEOUT") => Reply::NullArray,
            [_] if words.takes("ERROR") => {
                Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())
            }
            [_] => return Err(Mistake::Other("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
            _ => return Err(Mistake::Syntax),
        };
        let is_meant = |it: &Client| {
            it.id.number == number && it.blocked.is_some() && self.may_manage(place, it)
        };
        let found =
            self.clients.iter().find(|(_, client)| is_meant(client)).map(|(place, _)| place);
        found.inspect(|place| self.unblock(*place, reply));
        Ok(Reply::Integer(found.is_some().into()))
    }
}

/// How long a command waits, for as long as no leader has said that. `Some(None)` is for ever, and `None`
/// if it can't be read.
fn timeout_of(words: &[Bytes]) -> Option<Option<Duration>> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let number = |word: &Bytes| str::from_utf8(word).ok()?.parse::<f64>().ok();
    let seconds = match &words[0].to_ascii_lowercase()[..] {
        b"blmpop" | b"bzmpop" => number(words.get(1)?)?,
        b"xread" | b"xreadgroup" => {
            let mut options = words.windows(2).filter(|pair| is(&pair[0], "block"));
            options.find_map(|pair| number(&pair[1]))? / 1000.0
        }
        _ => number(words.last()?)?,
    };
    Duration::try_from_secs_f64(seconds).ok().map(|time| (!time.is_zero()).then_some(time))
}
