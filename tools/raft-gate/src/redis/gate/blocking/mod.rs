//! Blocking commands, such as `BLPOP`. The leader only wakes a blocked client. The gate then
//! resends the command, so nothing is popped for a client that has disconnected by then.
//!
//! Each execution of the command is an *attempt*. If the first attempt finds nothing, the client gets a
//! *ticket*: its position among the blocked clients, which it keeps through later attempts. The ticket
//! and the keys make up a *waiter*, which the user's *registry* sends to the leader. An attempt
//! that will probably find nothing is only a read, called a *probe*; see `outbox/probes.rs`.
//!
//! ```text
//!             finds nothing (`block`), or the cluster isn't ready (`retry_or_end_wait`)
//! attempt  ------------------------------------------------------------------------->  parked
//! in flight <-------------------------------------------------------------------------   |
//!     |       the leader wakes the client, or the delay is over (`fire_timer`)           |
//!     | any other reply                                            timeout, or `unblock` |
//!     '--------------------------------> `end_wait` <------------------------------------'
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::{MAX_UPDATE_WEIGHT, Waiter, WakeCondition};
use raft_commands::redis::{BlockingOptions, ErrorCode, Reply, WaitCondition};
use raft_model::{Index, Time};
use raft_state::kv::MapKind;

use super::clients::{Client, ClientState, Clients, ReplyMode};
use super::environment::Environment;
use super::outbox::Outboxes;
use super::registry::Registries;
use super::types::{Batch, BatchCommand, CallJob, ClientId, timed_out_reply};
use crate::redis::resp::RequestReader;

/// The delay before the next attempt after the cluster has rejected one.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A client that closes its side this soon after sending hasn't given up. Like `nc`, it has merely
/// nothing more to send.
const HALF_CLOSE_WINDOW: Duration = Duration::from_millis(100);

/// After this long, a client that seemed to half-close has more likely exited.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeouts are capped at about 100 years, so that deadlines don't overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Where in the log an attempt ran.
#[derive(Clone, Copy)]
pub(super) enum AttemptPosition {
    /// In the entry with this index, as the call at this 1-based position.
    Logged(Index, u32),
    /// As a read, after the entry with this index.
    Probe(Index),
}

/// The components that blocking commands use. They have no state of their own.
pub(crate) struct BlockingContext<'a> {
    pub(super) clients: &'a mut Clients,
    pub(super) registries: &'a mut Registries,
    pub(super) outboxes: &'a mut Outboxes,
    pub(super) env: &'a Environment,
}

impl Client {
    /// Takes the reply that ends the client's wait, if no further attempt is to be made.
    pub(crate) fn take_final_reply(&mut self) -> Option<Reply> {
        self.blocked.as_mut()?.final_reply.take()
    }

    /// Closes the connection without a reply. A pipeline still gets the reply, because the client
    /// would otherwise retry its earlier commands.
    fn close_without_reply(&mut self) {
        if self.pipeline.is_single_command() {
            self.reply_mode = ReplyMode::Off;
            self.deferred_request = None;
            self.input = RequestReader::default();
            self.is_closing = true;
        }
    }

    /// Whether the client may no longer read the element that its next attempt would pop. As in
    /// Redis, a half-closed connection gets a first attempt, but doesn't wait: neither for an
    /// element nor for a leader.
    fn has_abandoned_attempt(&self, now: Time, writes_delayed_at: Option<Time>) -> bool {
        let is_half_closed = self.input_closed_at.is_some_and(|closed_at| {
            closed_at < self.pipeline.last_input_at + HALF_CLOSE_WINDOW
                && now < closed_at + HALF_CLOSE_TIMEOUT
                && writes_delayed_at.is_none_or(|delayed_at| delayed_at < closed_at)
        });
        self.has_hung_up && (!is_half_closed || self.blocked.is_some())
    }

    /// If the client has hung up during its blocking command, discards the requests after that command.
    fn discard_input_if_hung_up(&mut self) {
        if self.has_hung_up {
            self.input = RequestReader::default();
            self.is_closing = true;
        }
    }
}

impl BlockingContext<'_> {
    /// Blocks a client whose attempt has found nothing. The `position` of its first such attempt
    /// determines the client's ticket.
    pub(super) fn block(
        &mut self,
        id: ClientId,
        mut job: CallJob,
        wait: WaitCondition,
        position: AttemptPosition,
    ) {
        let Some(client) = self.clients.client_mut(id) else { return };
        // The arguments are copied, since the originals would keep their receive buffers alive.
        let copy_args =
            |args: &[Bytes]| args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        // A first attempt leaves elements for the clients that wait already. Later attempts needn't.
        job.call.is_first_attempt = false;
        let args = &mut job.call.commands[0];
        // The leader may have rewritten the command for the next attempt, as for the `$` of `XREAD`.
        *args = copy_args(if wait.retry_command.is_empty() { args } else { &wait.retry_command });
        let group = match wait.kind {
            MapKind::Stream => BlockingOptions::parse(args).and_then(|options| options.group),
            _ => None,
        };
        let condition = WakeCondition::for_command(wait.kind, group.is_some());
        let ticket = match (client.waiter(), position) {
            (Some(waiter), _) => waiter.ticket,
            (None, AttemptPosition::Logged(index, call)) => {
                self.registries.tickets.issue_for_call(index, call)
            }
            (None, AttemptPosition::Probe(index)) => self.registries.tickets.issue_for_probe(index),
        };
        // The first entry that may hold a write which the attempt hasn't seen.
        let attempt_index = match position {
            AttemptPosition::Logged(index, _) => index,
            AttemptPosition::Probe(index) => Index(index.0.saturating_add(1)),
        };
        let waiter = Waiter { ticket, condition, attempt_index, keys: copy_args(&wait.keys) };
        let blocked = client.blocked.get_or_insert_default();
        blocked.waiter = Some(waiter.clone());
        blocked.last_rejection = None;
        let user = client.user;
        // The waiter must fit into one request to the leader.
        if waiter.weight() > MAX_UPDATE_WEIGHT {
            return self.end_wait(id, &Reply::error("the command waits for too many keys"));
        }
        // The leader will wake the client, so no retry is scheduled.
        let retry_at = None;
        let is_parked = self.park(id, job, wait.timeout, retry_at);
        if is_parked {
            self.registries[user].add_waiter(id, waiter, group);
        }
    }

    /// Handles the reply to an attempt, or the error of its batch. While the cluster isn't ready, the
    /// gate keeps the client blocked and retries. Any other reply ends the wait.
    pub(super) fn retry_or_end_wait(&mut self, id: ClientId, job: CallJob, reply: &Reply) {
        // If earlier commands of the pipeline were rejected, this one must not be executed.
        let may_retry = reply.error_code() == Some(ErrorCode::Loading)
            && self.clients[id.slot].pipeline.rejection_reply().is_none();
        if !may_retry {
            return self.end_wait(id, reply);
        }
        // Usually the leader reports the timeout, but a rejected attempt hasn't reached one.
        let Some(BlockingOptions { timeout, .. }) = BlockingOptions::parse(&job.call.commands[0])
        else {
            return self.end_wait(id, reply);
        };
        let blocked = self.clients[id.slot].blocked.get_or_insert_default();
        blocked.last_rejection = Some(reply.clone());
        let retry_at = Some(self.env.now() + RETRY_DELAY);
        self.park(id, job, timeout, retry_at);
    }

    /// Makes the blocking commands of a rejected batch fail with `error` instead of being retried.
    pub(super) fn disable_retries(&mut self, batch: &Batch, error: &Reply) {
        for id in batch.blocking_clients() {
            if let Some(client) = self.clients.client_mut(id) {
                client.blocked.get_or_insert_default().final_reply = Some(error.clone());
            }
        }
    }

    /// Parks a client until it is woken, or until `retry_at`. Returns false if its wait has ended
    /// instead. `timeout` is measured from the command's arrival, and `None` means forever.
    fn park(
        &mut self,
        id: ClientId,
        job: CallJob,
        timeout: Option<Duration>,
        retry_at: Option<Time>,
    ) -> bool {
        let client = &mut self.clients[id.slot];
        let timeout = timeout.map(|timeout| timeout.min(MAX_TIMEOUT));
        let deadline =
            job.blocking_call().zip(timeout).map(|(call, timeout)| call.arrived_at + timeout);
        let has_timed_out = deadline.is_some_and(|deadline| deadline <= self.env.now());
        let should_end = has_timed_out || client.has_hung_up || self.env.is_stopping();
        let blocked = client.blocked.get_or_insert_default();
        blocked.deadline = deadline;
        if let Some(reply) = blocked.final_reply.take() {
            self.end_wait(id, &reply);
            return false;
        }
        if should_end {
            let reply = blocked.take_timeout_reply();
            self.end_wait(id, &reply);
            return false;
        }
        blocked.job = Some(job);
        client.state = ClientState::Suspended;
        let wake_at = deadline.into_iter().chain(retry_at).min();
        self.clients.set_timer(id.slot, wake_at);
        // Published messages may have been held back during the attempt, and can be sent now.
        self.clients.wake(id);
        true
    }

    /// Handles a client's timer: its command times out, or its next attempt is due.
    pub(super) fn fire_timer(&mut self, id: ClientId) {
        self.clients.set_timer(id.slot, None);
        let Some(blocked) = &mut self.clients[id.slot].blocked else {
            // A client that isn't blocked has a timer only while it changes its subscriptions.
            let error = timed_out_reply(self.env.health());
            return self.registries.abort_subscription_change(id, &error, self.clients, self.env);
        };
        if blocked.deadline.is_some_and(|deadline| deadline <= self.env.now()) {
            let reply = blocked.take_timeout_reply();
            self.end_wait(id, &reply);
        } else if let Some(job) = blocked.job.take() {
            let call = job.blocking_call().expect("only blocking commands are parked");
            let awaited = blocked.waiter.as_ref().map(|waiter| waiter.condition);
            let kind = self.outboxes.busy_queues.attempt_kind(call, awaited, self.env.now());
            self.outboxes.resubmit(id.slot, kind, job, self.clients, self.env);
        }
    }

    /// Ends a client's blocking command with this reply.
    pub(super) fn end_wait(&mut self, id: ClientId, reply: &Reply) {
        let prefers_disconnect = self.prefers_disconnect(&self.clients[id.slot], reply);
        let client = &mut self.clients[id.slot];
        if prefers_disconnect {
            client.close_without_reply();
        }
        if client.blocked.is_some() {
            client.discard_input_if_hung_up();
        }
        self.clear_blocked_state(id.slot);
        self.clients.finish_command(id, reply, self.env);
    }

    /// Whether to close the connection instead of sending `reply`, because the reply would crash a
    /// client application that would survive a lost connection.
    fn prefers_disconnect(&self, client: &Client, reply: &Reply) -> bool {
        let has_timeout = client.blocked.as_ref().is_some_and(|blocked| blocked.deadline.is_some());
        match reply {
            // Applications don't expect nil from a command without a timeout.
            Reply::NullArray => client.must_reconnect && !has_timeout,
            // Celery exits on this error, although another gate may work.
            _ => {
                reply.error_code() == Some(ErrorCode::Unknown)
                    && self.clients.uses_sentinel(client, self.env)
            }
        }
    }

    /// Removes the client's blocked state, its waiter and its timer, without a reply.
    fn clear_blocked_state(&mut self, slot: usize) {
        let client = &mut self.clients[slot];
        let Some(blocked) = client.blocked.take() else { return };
        if let Some(Waiter { ticket, .. }) = blocked.waiter {
            self.registries[client.user].remove_waiter(ticket);
            self.registries.tickets.release(ticket);
        }
        self.clients.set_timer(slot, None);
    }

    /// Interrupts a client's wait with `reply`. An attempt that was already sent may pop an
    /// element, which must not be lost. In that case, the client gets `reply` only if the attempt
    /// finds nothing.
    pub(super) fn unblock(&mut self, slot: usize, reply: Reply) {
        let Client { id, user, state, blocked: Some(blocked), .. } = &mut self.clients[slot] else {
            return;
        };
        let id = *id;
        // The client is parked, or its attempt is held back until it reads its replies.
        let is_unsent = blocked.job.is_some() || matches!(state, ClientState::Throttled { .. });
        if is_unsent {
            return self.end_wait(id, &reply);
        }
        // Otherwise the attempt is in a batch, which may still be in the outbox.
        let was_withdrawn = self.outboxes.withdraw(*user, id);
        if was_withdrawn {
            self.end_wait(id, &reply);
        } else {
            blocked.final_reply = Some(reply);
        }
    }

    /// Removes the attempts of clients that have hung up or disconnected, so that nothing is popped
    /// for them. The batch must be known to have had no effect. Returns whether any attempt was
    /// removed.
    pub(crate) fn withdraw_abandoned_attempts(&mut self, batch: &mut Batch) -> bool {
        let (now, delayed_at) = (self.env.now(), self.outboxes.writes_delayed_at());
        let old_call_count = batch.calls.calls.len();
        for id in batch.blocking_clients() {
            let client = self.clients.client_mut(id);
            if client.is_some_and(|client| !client.has_abandoned_attempt(now, delayed_at)) {
                continue;
            }
            batch.remove_last_call(id);
            let Some(client) = self.clients.client_mut(id) else { continue };
            client.discard_input_if_hung_up();
            let has_earlier_commands = batch.clients().any(|other| other == id);
            if has_earlier_commands {
                // The reply must follow the replies to the earlier commands.
                batch.add(id, BatchCommand::LocalReply(Reply::NullArray));
            } else {
                self.end_wait(id, &Reply::NullArray);
            }
        }
        batch.calls.calls.len() < old_call_count
    }

    /// The client has closed its side of the connection.
    pub(crate) fn on_input_closed(&mut self, slot: usize, now: Time) {
        if !self.clients[slot].has_hung_up {
            self.on_hangup(slot);
            self.clients[slot].input_closed_at = Some(now);
        }
    }

    /// The client's connection has failed, or is about to be closed.
    pub(crate) fn on_hangup(&mut self, slot: usize) {
        self.clients[slot].input_closed_at = None;
        self.clients[slot].has_hung_up = true;
        self.unblock(slot, Reply::NullArray);
    }

    /// Ends the wait of a client that is being disconnected. `unblock` can't end the wait while an
    /// attempt is in flight, so any remaining state is cleared here.
    pub(super) fn abandon_wait(&mut self, slot: usize) {
        self.unblock(slot, Reply::NullArray);
        self.clear_blocked_state(slot);
    }
}

/// The `INFO` lines about this gate's blocked clients.
pub(crate) fn blocked_clients_info(clients: &Clients) -> String {
    let mut blocked_count = 0;
    // For each awaited key: whether deleting it unblocks a client, as it does for `XREADGROUP`.
    let mut awaited_keys = BTreeMap::new();
    for waiter in clients.iter().filter_map(|(_, client)| client.waiter()) {
        blocked_count += 1;
        for key in &waiter.keys {
            *awaited_keys.entry(key).or_insert(false) |= waiter.condition == WakeCondition::Group;
        }
    }
    let total_keys = awaited_keys.len();
    let unblock_on_delete_keys = awaited_keys.values().filter(|unblocks| **unblocks).count();
    format!(
        "blocked_clients:{blocked_count}\r\ntotal_blocking_keys:{total_keys}\r\n\
             total_blocking_keys_on_nokey:{unblock_on_delete_keys}\r\n"
    )
}
