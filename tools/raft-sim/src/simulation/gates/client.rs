//! A simulated Redis client that connects to a gate. A [`GateOperation`] consists of one or more
//! commands, and a *pipeline* is a list of operations that are sent together. The client has one
//! pipeline in flight at a time:
//!
//! 1. At `send_at`, [`RedisClient::tick`] generates a pipeline and sends it. Some pipelines are
//!    split into two chunks, and a later `tick` sends the second chunk.
//! 2. [`RedisClient::receive`] matches the gate's replies to the operations, in order, and reports
//!    each outcome to the [`GateHistory`], which checks it.
//! 3. After the last reply, the client waits for its think time. Like redis-py, it then resends the
//!    whole pipeline if any reply was a `LOADING` error.
//!
//! At `disconnect_at`, the client closes its connection, even in the middle of a pipeline, and it
//! reconnects for the next pipeline. All times are in nanoseconds. A returned error describes a
//! violation by the gate.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;

use super::process::GateProcess;
use super::resp::{self, RespError, RespValue};
use super::workload;
use crate::check::gates::{
    ConnectionCounters, GateHistory, GateOperation, OperationResult, PendingOperation, QUEUE_KEYS,
    SubscriptionId,
};
use crate::simulation::invariants::CheckError;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::Scenario;

/// The maximum number of operations in a pipeline.
const MAX_PIPELINE_DEPTH: u64 = 6;

/// The shares of pipelines that are sent in two chunks, and after which the client disconnects.
const SPLIT_PERMILLE: u64 = 150;
const DISCONNECT_PERMILLE: u64 = 80;

/// The shares of pipelines that consist of a `SUBSCRIBE`, and of a `WATCH`.
const SUBSCRIBE_PERMILLE: u64 = 30;
const WATCH_PERMILLE: u64 = 50;

/// The range of the delay between the two chunks of a split pipeline.
const SPLIT_DELAY_NANOS: (u64, u64) = (20_000, 50_000_000);

/// The range of the delay between sending a pipeline and disconnecting.
const DISCONNECT_DELAY_NANOS: (u64, u64) = (20_000, 1_000_000_000);

/// The range of the time for which a client stays subscribed.
const SUBSCRIPTION_NANOS: (u64, u64) = (200_000_000, 6_000_000_000);

/// How often a [producer](RedisClient::is_producer) checks for blocked clients at the end of a run.
const UNBLOCK_INTERVAL_NANOS: u64 = 100_000_000;

/// The parts of the simulation that a client needs.
pub(super) struct ClientContext<'a> {
    pub(super) now: u64,
    /// Whether the run is about to end. If so, clients only wait for outstanding replies and
    /// messages.
    pub(super) is_draining: bool,
    pub(super) history: &'a mut GateHistory,
}

pub(super) struct RedisClient {
    /// Each gate has one *producer*, which never blocks or subscribes. At the end of the run, it
    /// pushes jobs (list elements) until no client is blocked in `BLPOP`.
    is_producer: bool,
    /// The mean delay between two pipelines.
    mean_think_nanos: u64,
    rng: Random,
    /// `None` initially and after a disconnect, until the client sends its next pipeline.
    connection: Option<GateConnection>,
    /// The next pipeline, if the previous one determines it: the transaction after `WATCH`, or the
    /// retry after `LOADING`. If this is empty, the next pipeline is random.
    planned_pipeline: Vec<GateOperation>,
    /// When to send the next pipeline, or the second chunk of the current one. `None` while the
    /// client is only waiting for replies, and once it has nothing more to send.
    send_at: Option<u64>,
    /// When to close the connection, if a disconnect is scheduled.
    disconnect_at: Option<u64>,
    /// The ids of the connections that were closed while their `BLPOP` had certainly not popped a
    /// job yet.
    canceled_pops: BTreeSet<u64>,
    /// When the client last received a reply that must have come from the cluster.
    pub(super) last_served_at: u64,
}

/// The client's per-connection state.
#[derive(Default)]
struct GateConnection {
    /// The id that the gate assigned to the connection.
    id: u64,
    /// The maximum number of operations per pipeline on this connection.
    max_depth: u64,
    /// The pipeline in progress. Between two pipelines it is empty.
    pipeline: Pipeline,
    /// The part of the next reply that has been received so far.
    read_buffer: String,
    /// The last value of each counter in a reply on this connection.
    last_seen: ConnectionCounters,
    /// Set between the replies to `SUBSCRIBE` and `UNSUBSCRIBE`.
    subscription: Option<SubscriptionId>,
}

/// A pipeline in progress. An operation moves from `pending` to `completed` once all its commands
/// have replies.
#[derive(Default)]
struct Pipeline {
    pending: VecDeque<InFlightOperation>,
    /// The replies received so far for the first pending operation.
    replies: Vec<RespValue>,
    completed: Vec<(GateOperation, OperationResult)>,
    /// The second chunk of a split pipeline, until it is sent. Otherwise empty.
    unsent: Vec<u8>,
    /// Whether the pipeline is sent in two chunks.
    is_split: bool,
    /// Whether any reply so far was a `LOADING` error.
    has_loading_error: bool,
}

/// An operation that awaits replies.
struct InFlightOperation {
    invocation: PendingOperation,
    /// The number of commands in the operation. Each gets one reply.
    command_count: usize,
    /// Whether the operation's last byte is in the second chunk of the pipeline.
    ends_in_second_chunk: bool,
}

impl RedisClient {
    pub(super) fn new(scenario: &Scenario, gate_index: usize, index: usize) -> RedisClient {
        let mut rng =
            Random::stream(scenario.seed, &format!("client {index} of gate {gate_index}"));
        // A pipeline has several operations, so the think time is longer than for other clients.
        let mean_think_nanos = 2 * scenario.think_nanos;
        RedisClient {
            is_producer: index == 0,
            mean_think_nanos,
            connection: None,
            planned_pipeline: Vec::new(),
            send_at: Some(rng.below(mean_think_nanos)),
            disconnect_at: None,
            canceled_pops: BTreeSet::new(),
            last_served_at: 0,
            rng,
        }
    }

    pub(super) fn has_connection(&self, connection_id: u64) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.id == connection_id)
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.subscription.is_some())
    }

    /// The next time at which [`RedisClient::tick`] has work to do.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.send_at.into_iter().chain(self.disconnect_at).min()
    }

    /// Describes the reply or message that the client is still waiting for, if any.
    pub(super) fn describe_pending(&self, history: &GateHistory) -> Option<String> {
        let connection = self.connection.as_ref()?;
        if let Some(in_flight) = connection.pipeline.pending.front() {
            return Some(format!(
                "a gate's client has no reply to {:?}",
                in_flight.invocation.operation
            ));
        }
        let message = history.missing_message(connection.subscription?)?;
        Some(format!("a gate's subscriber hasn't received message {message}"))
    }

    /// Disconnects or sends, if the corresponding deadline has been reached.
    pub(super) fn tick(&mut self, gate: &mut GateProcess, context: &mut ClientContext<'_>) {
        if context.is_draining {
            // Stay connected until the run ends. Otherwise a reply that never arrives would go
            // unnoticed.
            self.disconnect_at = None;
        }
        if self.disconnect_at.is_some_and(|at| at <= context.now) {
            return self.disconnect(gate, context);
        }
        if self.send_at.is_none_or(|at| context.now < at) {
            return;
        }
        self.send_at = None;
        if let Some(GateConnection { id, pipeline, .. }) = &mut self.connection
            && !pipeline.unsent.is_empty()
        {
            let second_chunk = take(&mut pipeline.unsent);
            gate.receive(*id, &second_chunk);
            return;
        }
        let operations = self.next_pipeline(context);
        if !operations.is_empty() {
            self.send_pipeline(&operations, gate, context);
        } else if self.is_producer {
            self.send_at = Some(context.now + UNBLOCK_INTERVAL_NANOS);
        }
    }

    /// Chooses the next pipeline. It is empty if the run is draining and the client has nothing
    /// more to send.
    fn next_pipeline(&mut self, context: &mut ClientContext<'_>) -> Vec<GateOperation> {
        let history = &mut *context.history;
        if context.is_draining {
            let Some(queue) = history.queue_with_blocked_pop().filter(|_| self.is_producer) else {
                return Vec::new();
            };
            return vec![GateOperation::Push { queue, job: history.next_token() }];
        }
        if !self.planned_pipeline.is_empty() {
            return take(&mut self.planned_pipeline);
        }
        if self.is_subscribed() {
            return vec![GateOperation::Unsubscribe];
        }
        let may_block = !self.is_producer;
        if may_block && self.rng.permille(SUBSCRIBE_PERMILLE) {
            return vec![GateOperation::Subscribe];
        }
        if self.rng.permille(WATCH_PERMILLE) {
            return vec![GateOperation::Watch];
        }
        let max_depth =
            self.connection.as_ref().map_or(MAX_PIPELINE_DEPTH, |connection| connection.max_depth);
        let depth = self.rng.between(1, max_depth);
        (0..depth).map(|_| workload::random_operation(&mut self.rng, may_block, history)).collect()
    }

    /// Sends a pipeline or its first chunk, connecting first if necessary.
    fn send_pipeline(
        &mut self,
        operations: &[GateOperation],
        gate: &mut GateProcess,
        context: &mut ClientContext<'_>,
    ) {
        let rng = &mut self.rng;
        let connection = self.connection.get_or_insert_with(|| GateConnection {
            id: gate.connect(),
            max_depth: rng.log_uniform(1, MAX_PIPELINE_DEPTH),
            ..GateConnection::default()
        });
        let mut bytes = Vec::new();
        // For each operation: the operation, its command count, and its end offset in `bytes`.
        let mut encoded = Vec::new();
        for operation in operations {
            let commands = workload::to_commands(*operation);
            commands.iter().for_each(|command| resp::encode(command, &mut bytes));
            encoded.push((*operation, commands.len(), bytes.len()));
        }

        let mut pipeline =
            Pipeline { is_split: rng.permille(SPLIT_PERMILLE), ..Pipeline::default() };
        if pipeline.is_split {
            let first_chunk_len = rng.between(1, bytes.len() as u64 - 1) as usize;
            pipeline.unsent = bytes.split_off(first_chunk_len);
            self.send_at =
                Some(context.now + rng.log_uniform(SPLIT_DELAY_NANOS.0, SPLIT_DELAY_NANOS.1));
        }
        // From here on, `bytes` is only what is sent now.
        for (operation, command_count, end) in encoded {
            let invocation = context.history.start(operation, context.now);
            pipeline.pending.push_back(InFlightOperation {
                invocation,
                command_count,
                ends_in_second_chunk: end > bytes.len(),
            });
        }
        connection.pipeline = pipeline;
        gate.receive(connection.id, &bytes);

        if self.disconnect_at.is_none() && rng.permille(DISCONNECT_PERMILLE) {
            self.disconnect_at = Some(
                context.now + rng.log_uniform(DISCONNECT_DELAY_NANOS.0, DISCONNECT_DELAY_NANOS.1),
            );
        }
    }

    /// Closes the connection, and records in the history whether each pending operation may have
    /// taken effect.
    pub(super) fn disconnect(&mut self, gate: &mut GateProcess, context: &mut ClientContext<'_>) {
        let Some(GateConnection { id, pipeline, .. }) = self.take_connection(context.now) else {
            return;
        };
        for in_flight in pipeline.pending {
            recorder::mark("world", "a client leaves before its reply");
            // The gate never receives the end of an incomplete operation, so it can't execute it.
            let is_incomplete = in_flight.ends_in_second_chunk && !pipeline.unsent.is_empty();
            // The gate doesn't retry the `BLPOP` of a disconnected client. So unless an attempt is
            // in flight right now, the command can't have popped a job.
            let is_blocking =
                matches!(in_flight.invocation.operation, GateOperation::BlockingPop { .. });
            let is_canceled = is_blocking && !gate.event_loop.has_batch_in_flight();
            if is_canceled {
                self.canceled_pops.insert(id);
            }
            if is_incomplete || is_canceled {
                context.history.finish_without_effect(in_flight.invocation.operation);
            } else {
                context.history.finish_unknown(in_flight.invocation.operation);
            }
        }
        gate.on_hangup(id);
    }

    /// Fails if `bytes` deliver a job to a `BLPOP` that this client canceled by disconnecting. The
    /// final job count rarely detects this, since each pop with an unknown outcome can account for
    /// one missing job.
    pub(super) fn check_canceled_pop(
        &self,
        connection_id: u64,
        bytes: &[u8],
    ) -> Result<(), CheckError> {
        // Only a `BLPOP` reply contains a queue name.
        let is_in_reply = |queue: &&str| String::from_utf8_lossy(bytes).contains(queue);
        if self.canceled_pops.contains(&connection_id) && QUEUE_KEYS.iter().any(is_in_reply) {
            return Err("a job was popped for a disconnected client".to_owned());
        }
        Ok(())
    }

    /// Handles the gate closing the connection, which is only allowed for a subscriber that would
    /// otherwise miss a message.
    pub(super) fn on_closed_by_gate(
        &mut self,
        context: &ClientContext<'_>,
    ) -> Result<(), CheckError> {
        if !self.is_subscribed() {
            return Err("the gate disconnected a client that isn't subscribed".to_owned());
        }
        recorder::mark("world", "a subscriber is disconnected");
        self.take_connection(context.now);
        Ok(())
    }

    /// Removes the connection state and schedules the reconnect.
    fn take_connection(&mut self, now: u64) -> Option<GateConnection> {
        self.planned_pipeline.clear();
        self.disconnect_at = None;
        self.send_at = Some(now + self.rng.below(2 * self.mean_think_nanos));
        self.connection.take()
    }

    /// Handles bytes from the gate, which may end in the middle of a reply.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        context: &mut ClientContext<'_>,
    ) -> Result<(), CheckError> {
        let connection = self.connection.as_mut().expect("only a connected client receives bytes");
        let input = take(&mut connection.read_buffer) + &String::from_utf8_lossy(bytes);
        let mut rest = input.as_str();
        loop {
            match resp::decode(rest) {
                Ok((value, tail)) => {
                    rest = tail;
                    let outcome = connection.handle_value(value, context)?;
                    // Unlike an echo or an error, these outcomes require a response from the
                    // cluster.
                    if let Some(OperationResult::Count(_) | OperationResult::Empty) = outcome {
                        self.last_served_at = context.now;
                    }
                }
                Err(RespError::Incomplete) => break,
                Err(RespError::Malformed) => return Err(format!("malformed reply: {rest:?}")),
            }
        }
        connection.read_buffer = rest.to_owned();
        // A message for a subscriber may also arrive between two pipelines. Then both lists are empty.
        let is_pipeline_complete =
            connection.pipeline.pending.is_empty() && !connection.pipeline.completed.is_empty();
        if is_pipeline_complete {
            let pipeline = take(&mut connection.pipeline);
            self.on_pipeline_complete(&pipeline, context.now)?;
        }
        Ok(())
    }

    /// Plans the next action after a pipeline has received all its replies.
    fn on_pipeline_complete(&mut self, pipeline: &Pipeline, now: u64) -> Result<(), CheckError> {
        let delay = if self.is_subscribed() {
            self.rng.log_uniform(SUBSCRIPTION_NANOS.0, SUBSCRIPTION_NANOS.1)
        } else {
            self.rng.below(2 * self.mean_think_nanos)
        };
        self.send_at = Some(now + delay);
        if let [(GateOperation::Watch, outcome)] = pipeline.completed[..] {
            match outcome {
                OperationResult::Count(expected) => {
                    self.planned_pipeline.push(GateOperation::IncrementWatched { expected })
                }
                // `WATCH` may have taken effect despite the error, and would abort a later transaction.
                // A new connection has no watch.
                _ => self.disconnect_at = Some(now),
            }
            return Ok(());
        }
        // A split pipeline is neither retried nor checked, because the gate sees it as two
        // pipelines.
        if pipeline.has_loading_error && !pipeline.is_split {
            return self.plan_retry(pipeline);
        }
        Ok(())
    }

    /// Plans to resend a pipeline after `LOADING`. Real clients do this, so the gate may send that
    /// error only if none of the pipeline's commands took effect. Fails if any command may have
    /// taken effect.
    fn plan_retry(&mut self, pipeline: &Pipeline) -> Result<(), CheckError> {
        recorder::mark("world", "a pipeline is repeated");
        for (operation, outcome) in &pipeline.completed {
            if operation.may_have_had_effect(*outcome) {
                return Err(format!(
                    "a LOADING reply would make the client retry {operation:?} in the same \
                     pipeline, although its outcome was {outcome:?}"
                ));
            }
            // A watched increment isn't retried, because its `EXEC` has cleared the watch.
            if !matches!(operation, GateOperation::IncrementWatched { .. }) {
                self.planned_pipeline.push(*operation);
            }
        }
        Ok(())
    }
}

impl GateConnection {
    /// Handles a published message or a reply. Returns the outcome if the reply completes an
    /// operation.
    fn handle_value(
        &mut self,
        value: RespValue,
        context: &mut ClientContext<'_>,
    ) -> Result<Option<OperationResult>, CheckError> {
        if let Some(message) = workload::parse_message(&value) {
            let subscription =
                self.subscription.ok_or("a client that isn't subscribed received a message")?;
            recorder::mark("world", "a subscriber gets a message");
            context.history.record_delivery(subscription, message);
            return Ok(None);
        }
        let pipeline = &mut self.pipeline;
        let Some(in_flight) = pipeline.pending.front() else {
            return Err(format!("unsolicited reply: {value:?}"));
        };
        let invocation = in_flight.invocation;
        pipeline.has_loading_error |= value.error_code() == Some("LOADING");
        pipeline.replies.push(value);
        if pipeline.replies.len() < in_flight.command_count {
            return Ok(None);
        }
        pipeline.pending.pop_front();

        let operation = invocation.operation;
        let replies = take(&mut pipeline.replies);
        let outcome = workload::parse_outcome(operation, &replies)
            .ok_or_else(|| format!("unexpected replies to {operation:?}: {replies:?}"))?;
        context.history.finish(invocation, outcome, context.now, &mut self.last_seen)?;
        pipeline.completed.push((operation, outcome));
        match (operation, outcome) {
            (GateOperation::Subscribe, OperationResult::Executed) => {
                self.subscription = Some(context.history.record_subscription());
            }
            (GateOperation::Unsubscribe, OperationResult::Executed) => self.subscription = None,
            (GateOperation::BlockingPop { .. }, OperationResult::Job(_)) => {
                recorder::mark("world", "BLPOP gets a job");
            }
            _ => {}
        }
        Ok(Some(outcome))
    }
}
