//! Blocking commands, such as `BLPOP`. The leader only wakes a client. The gate then sends its command
//! again, so nothing is popped for a client that has gone.
//!
//! Each execution of the command is an *attempt*. If the first attempt finds nothing, the client gets a
//! *ticket*: its position among the blocked clients, which it keeps through later attempts. The ticket
//! and the keys make up a *waiter*, which the user's *registry* sends to the leader.
//!
//! ```text
//!             finds nothing (`block`), or the cluster isn't ready (`retry_or_end_wait`)
//! attempt  ------------------------------------------------------------------------->  asleep
//! under way <-------------------------------------------------------------------------   |
//!     |       the leader wakes the client, or the pause is over (`fire_timer`)           |
//!     | any other reply                                            timeout, or `unblock` |
//!     '--------------------------------> `end_wait` <------------------------------------'
//! ```
//!
//! A client's *place* is its index in `Gate::clients`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::{Awaited, MAX_UPDATE_WEIGHT, Ticket, Waiter};
use raft_commands::redis::{ErrorCode, Mistake, Reply, Wait, Words};
use raft_model::Time;

use super::Gate;
use super::batch::{Batch, Command};
use super::calls::Job;
use super::clients::{Activity, Client, ClientId, ReplyMode, Timer};
use crate::redis::resp::Reader;

/// The pause before the next attempt, if the cluster has refused one.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Longer timeouts are cut to this, about 100 years, so that deadlines don't overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A client whose command has found nothing so far, or no leader.
#[derive(Debug, Default)]
pub(super) struct Blocked {
    /// Its command, while the client is asleep. `None` while an attempt is under way: then a batch has it.
    job: Option<Job>,
    /// `None` until a leader has executed an attempt.
    waiter: Option<Waiter>,
    /// When the command times out; `None` if it waits for ever.
    deadline: Option<Time>,
    /// Set if the wait must end while an attempt is under way. The client gets this reply if that attempt
    /// finds nothing.
    final_reply: Option<Reply>,
    /// Why the cluster has refused the last attempt, if it has.
    refusal: Option<Reply>,
}

impl Blocked {
    /// The reply when the command times out. Nil would claim that the keys were empty, so if the last
    /// attempt was refused, the client gets that error instead.
    fn reply_at_timeout(&mut self) -> Reply {
        self.refusal.take().unwrap_or(Reply::NullArray)
    }
}

impl Client {
    /// Whether an attempt has found nothing, so that the client has a ticket.
    pub(super) fn is_blocked(&self) -> bool {
        self.waiter().is_some()
    }

    /// Whether it is blocked, and has no attempt under way.
    pub(super) fn is_asleep(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.job.is_some())
    }

    fn waiter(&self) -> Option<&Waiter> {
        self.blocked.as_ref()?.waiter.as_ref()
    }

    /// The reply that ends its wait, if no further attempt is to be made.
    pub(super) fn take_final_reply(&mut self) -> Option<Reply> {
        self.blocked.as_mut()?.final_reply.take()
    }

    /// Ends its connection without a reply. A pipeline still gets one, because the client would repeat its
    /// earlier commands.
    fn withhold_reply(&mut self) {
        if self.pipeline.is_single() {
            self.reply_mode = ReplyMode::Off;
            self.deferred = None;
            self.input = Reader::default();
            self.is_ending = true;
        }
    }

    /// If the client has hung up during its blocking command, discards the requests after that command.
    fn drop_rest_if_gone(&mut self) {
        if self.has_hung_up {
            self.input = Reader::default();
            self.is_ending = true;
        }
    }
}

impl Gate {
    /// Blocks a client whose attempt has found nothing. `attempt` has the entry of this attempt and the
    /// call's position there. It becomes the client's ticket, unless the client has one already.
    pub(super) fn block(&mut self, id: ClientId, mut job: Job, wait: Wait, attempt: Ticket) {
        let Some(client) = self.client(id) else { return };
        // Copies, since the originals would keep the buffers that they came in.
        let copy =
            |words: &[Bytes]| words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        // A first attempt leaves elements for the clients that wait already. Later attempts needn't.
        job.call.is_newcomer = false;
        let words = &mut job.call.commands[0];
        // The leader may have rewritten the command for the next attempt, as for the `$` of `XREAD`.
        *words = copy(if wait.retry.is_empty() { words } else { &wait.retry });
        let awaited = Awaited::of(wait.kind, &words[0]);
        let ticket = client.waiter().map_or(attempt, |waiter| waiter.ticket);
        let Ticket(attempt_index, _) = attempt;
        let waiter = Waiter { ticket, awaited, attempt: attempt_index, keys: copy(&wait.keys) };
        let blocked = client.blocked.get_or_insert_default();
        blocked.waiter = Some(waiter.clone());
        blocked.refusal = None;
        let user = client.user;
        // The waiter must fit into one request to the leader.
        if waiter.weight() > MAX_UPDATE_WEIGHT {
            return self.end_wait(id, &Reply::error("the command waits for too many keys"));
        }
        // The leader will wake the client, so no retry is scheduled.
        let retry_at = None;
        let is_sleeping = self.sleep(id, job, wait.timeout, retry_at);
        if is_sleeping {
            self.users[user].registry.wait(id, waiter);
        }
    }

    /// Handles the reply to an attempt, or the error of its batch. While the cluster isn't ready, the
    /// gate keeps the client blocked and retries. Any other reply ends the wait.
    pub(super) fn retry_or_end_wait(&mut self, id: ClientId, job: Job, reply: &Reply) {
        // If earlier commands of its pipeline were refused, this one mustn't be carried out.
        let may_retry = reply.error_code() == Some(ErrorCode::Loading)
            && self.clients[id.place].pipeline.refusal().is_none();
        if !may_retry {
            return self.end_wait(id, reply);
        }
        let Some(timeout) = timeout_of(&job.call.commands[0]) else {
            return self.end_wait(id, reply);
        };
        // In Redis, 0 means for ever.
        let timeout = if timeout.is_zero() { None } else { Some(timeout) };
        let blocked = self.clients[id.place].blocked.get_or_insert_default();
        blocked.refusal = Some(reply.clone());
        let retry_at = Some(self.now.time + RETRY_PAUSE);
        self.sleep(id, job, timeout, retry_at);
    }

    /// Lets the waiting clients of a refused batch get this error, in place of further attempts.
    pub(super) fn forbid_retries(&mut self, batch: &Batch, error: &Reply) {
        for id in batch.blocking_clients() {
            if let Some(client) = self.client(id) {
                client.blocked.get_or_insert_default().final_reply = Some(error.clone());
            }
        }
    }

    /// Lets a client wait until it is woken, or until `retry_at`. Returns false if its wait has ended instead.
    /// `timeout` counts from the command's arrival, and `None` means for ever.
    fn sleep(
        &mut self,
        id: ClientId,
        job: Job,
        timeout: Option<Duration>,
        retry_at: Option<Time>,
    ) -> bool {
        let client = &mut self.clients[id.place];
        let deadline =
            job.waits_since().zip(timeout).map(|(since, timeout)| since + timeout.min(MAX_TIMEOUT));
        let has_timed_out = deadline.is_some_and(|deadline| deadline <= self.now.time);
        let is_over = has_timed_out || client.has_hung_up || self.is_stopping;
        let blocked = client.blocked.get_or_insert_default();
        blocked.deadline = deadline;
        if let Some(reply) = blocked.final_reply.take() {
            self.end_wait(id, &reply);
            return false;
        }
        if is_over {
            let reply = blocked.reply_at_timeout();
            self.end_wait(id, &reply);
            return false;
        }
        blocked.job = Some(job);
        client.activity = Activity::Awaiting;
        let earliest = deadline.into_iter().chain(retry_at).min();
        self.set_timer(id.place, earliest);
        // Published messages may have been held back during the attempt, and can be sent now.
        self.wake(id);
        true
    }

    /// Sets or clears a client's timer. [`Gate::expire`] fires timers with the same time in ticket order.
    pub(super) fn set_timer(&mut self, place: usize, time: Option<Time>) {
        let client = &mut self.clients[place];
        let ticket = client.waiter().map(|waiter| waiter.ticket).unwrap_or_default();
        if let Some(old) = client.timer.take() {
            self.timers.remove(&old);
        }
        client.timer = time.map(|due| Timer { due, ticket, client: client.id });
        self.timers.extend(client.timer);
    }

    /// Handles a client's timer: its command times out, or its next attempt is due.
    pub(super) fn fire_timer(&mut self, id: ClientId) {
        self.set_timer(id.place, None);
        let Some(blocked) = &mut self.clients[id.place].blocked else {
            // A client that isn't blocked has a timer only while it changes its subscriptions.
            return self.give_up_subscribing(id, &super::not_ready());
        };
        if blocked.deadline.is_some_and(|deadline| deadline <= self.now.time) {
            let reply = blocked.reply_at_timeout();
            self.end_wait(id, &reply);
        } else if let Some(job) = blocked.job.take() {
            self.resubmit(id.place, job, self.now);
        }
    }

    /// Ends a client's blocking command with this reply.
    pub(super) fn end_wait(&mut self, id: ClientId, reply: &Reply) {
        let prefers_disconnect = self.prefers_disconnect(&self.clients[id.place], reply);
        let client = &mut self.clients[id.place];
        if prefers_disconnect {
            client.withhold_reply();
        }
        if client.blocked.is_some() {
            client.drop_rest_if_gone();
        }
        self.forget_wait(id.place);
        self.finish(id, reply);
    }

    /// Whether a worker would fail at this end of its wait, whereas it survives a lost connection.
    fn prefers_disconnect(&self, client: &Client, reply: &Reply) -> bool {
        let has_timeout = client.blocked.as_ref().is_some_and(|blocked| blocked.deadline.is_some());
        match reply {
            // Programs don't expect nil from a command without a timeout.
            Reply::NullArray => client.must_reconnect && !has_timeout,
            // Celery exits at this error, although another gate may work.
            _ => reply.error_code() == Some(ErrorCode::Unknown) && self.uses_sentinel(client),
        }
    }

    /// Removes the client's blocked state, its waiter and its timer, without a reply.
    fn forget_wait(&mut self, place: usize) {
        let client = &mut self.clients[place];
        let Some(blocked) = client.blocked.take() else { return };
        if let Some(Waiter { ticket, .. }) = blocked.waiter {
            self.users[client.user].registry.forget(ticket);
        }
        self.set_timer(place, None);
    }

    /// Ends a client's wait from outside, with this reply. An attempt that was sent already may pop an
    /// element, which must not be lost. So the client then gets `reply` only if that attempt finds nothing.
    pub(super) fn unblock(&mut self, place: usize, reply: Reply) {
        let Client { id, user, activity, blocked: Some(blocked), .. } = &mut self.clients[place]
        else {
            return;
        };
        let id = *id;
        // The client is asleep, or its attempt is set aside until it reads its replies.
        let is_unsent = blocked.job.is_some() || matches!(activity, Activity::Unread { .. });
        if is_unsent {
            return self.end_wait(id, &reply);
        }
        // Otherwise the attempt is in a batch, which may still be in the outbox.
        let was_withdrawn = self.users[*user].outbox.withdraw(id);
        if was_withdrawn {
            self.end_wait(id, &reply);
        } else {
            blocked.final_reply = Some(reply);
        }
    }

    /// Removes the attempts of clients that have hung up or disconnected, so that nothing is popped for
    /// them. The batch must certainly have had no effect. Returns whether any attempt was removed.
    pub(crate) fn withdraw_unwanted(&mut self, batch: &mut Batch) -> bool {
        let calls_before = batch.calls.calls.len();
        for id in batch.blocking_clients() {
            if self.client(id).is_some_and(|client| !client.has_hung_up) {
                continue;
            }
            batch.withdraw(id);
            let Some(client) = self.client(id) else { continue };
            client.drop_rest_if_gone();
            let has_earlier_commands = batch.clients().any(|other| other == id);
            if has_earlier_commands {
                // The reply must follow theirs.
                batch.add(id, Command::Answered(Reply::NullArray));
            } else {
                self.end_wait(id, &Reply::NullArray);
            }
        }
        batch.calls.calls.len() < calls_before
    }

    /// The client has closed its side of the connection.
    pub(crate) fn hang_up(&mut self, place: usize) {
        self.clients[place].has_hung_up = true;
        self.unblock(place, Reply::NullArray);
    }

    /// Ends the wait of a client that is being disconnected. An attempt that was sent keeps `unblock` from
    /// ending it, so the rest is removed here.
    pub(super) fn abandon_wait(&mut self, place: usize) {
        self.unblock(place, Reply::NullArray);
        self.forget_wait(place);
    }

    /// Unblocks all clients, because the gate shuts down.
    pub(crate) fn stop_waiting(&mut self) {
        self.is_stopping = true;
        let places: Vec<usize> = self.clients.iter().map(|(place, _)| place).collect();
        for place in places {
            self.unblock(place, Reply::NullArray);
        }
    }

    /// The lines of `INFO` about the clients of this gate that wait.
    pub(super) fn about_waiting(&self) -> String {
        let mut clients = 0;
        // For each awaited key: whether deleting it unblocks a client, as it does for `XREADGROUP`.
        let mut keys = BTreeMap::new();
        for waiter in self.clients.iter().filter_map(|(_, client)| client.waiter()) {
            clients += 1;
            for key in &waiter.keys {
                *keys.entry(key).or_insert(false) |= waiter.awaited == Awaited::Group;
            }
        }
        let all = keys.len();
        let ending_on_deletion = keys.values().filter(|unblocks| **unblocks).count();
        format!(
            "blocked_clients:{clients}\r\ntotal_blocking_keys:{all}\r\n\
             total_blocking_keys_on_nokey:{ending_on_deletion}\r\n"
        )
    }

    /// Carries out `CLIENT UNBLOCK id [TIMEOUT | ERROR]`, if this client may manage that connection.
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
        let is_meant = |other: &Client| {
            other.id.number == number && other.blocked.is_some() && self.may_manage(place, other)
        };
        let found =
            self.clients.iter().find(|(_, client)| is_meant(client)).map(|(place, _)| place);
        if let Some(other_place) = found {
            self.unblock(other_place, reply);
        }
        Ok(Reply::Integer(found.is_some().into()))
    }
}

/// Parses the timeout of a blocking command. Usually the leader does that, but a refused attempt has
/// reached none. Returns `None` if the timeout is malformed.
fn timeout_of(words: &[Bytes]) -> Option<Duration> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let number = |word: &Bytes| str::from_utf8(word).ok()?.parse::<f64>().ok();
    let seconds = match &words[0].to_ascii_lowercase()[..] {
        // `BLMPOP seconds numkeys key ...`
        b"blmpop" | b"bzmpop" => number(words.get(1)?)?,
        // `XREAD ... BLOCK milliseconds ...`
        b"xread" | b"xreadgroup" => {
            let mut options = words.windows(2).filter(|pair| is(&pair[0], "block"));
            options.find_map(|pair| number(&pair[1]))? / 1000.0
        }
        // `BLPOP key ... seconds`
        _ => number(words.last()?)?,
    };
    Duration::try_from_secs_f64(seconds).ok()
}
