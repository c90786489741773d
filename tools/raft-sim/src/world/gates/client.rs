//! A simulated Redis client of a gate. An [`Operation`] is one command or a few, and a *pipeline* is a list of
//! operations that are sent together. The client has one pipeline in progress at a time:
//!
//! 1. At `send_at`, [`RedisClient::act`] draws a pipeline and sends it. Some pipelines are cut into two pieces,
//!    of which a later call of `act` sends the second.
//! 2. [`RedisClient::receive`] matches the gate's replies with the operations, in order, and reports the outcome
//!    of each to the [`GateHistory`], which checks it.
//! 3. After the last reply, the client pauses. Like redis-py, it then sends the whole pipeline again if a reply
//!    was the error `LOADING`.
//!
//! At `leave_at`, the client closes its connection, even in the middle of a pipeline. The next pipeline makes a
//! new one. All times are in nanoseconds. In the texts of errors, which are findings, "it" is the gate.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;

use raft_gate::simulation::RedisGate;

use super::resp::{self, Unreadable, Value};
use super::workload;
use crate::check::gates::{
    Begun, GateHistory, Operation, OperationResult, Past, QUEUES, SubscriptionId,
};
use crate::world::invariants::Broken;
use crate::world::journal;
use crate::world::outside::Stream;
use crate::world::random::Random;
use crate::world::scenario::Scenario;

/// The most operations of a pipeline.
const MAX_DEPTH: u64 = 6;

/// Of a thousand pipelines: how many arrive in two pieces, and after how many the client leaves.
const SPLIT_PERMILLE: u64 = 150;
const LEAVE_PERMILLE: u64 = 80;

/// Of a thousand pipelines: how many are `SUBSCRIBE`, and how many `WATCH`.
const SUBSCRIBE_PERMILLE: u64 = 30;
const WATCH_PERMILLE: u64 = 50;

/// The bounds of the time between the two pieces of a pipeline, in nanoseconds.
const SPLIT_TIME: (u64, u64) = (20_000, 50_000_000);

/// The bounds of the time from sending a pipeline to leaving, in nanoseconds.
const LEAVE_TIME: (u64, u64) = (20_000, 1_000_000_000);

/// The bounds of the time for which a client stays subscribed, in nanoseconds.
const LISTEN_TIME: (u64, u64) = (200_000_000, 6_000_000_000);

/// When the world ends, a [producer](RedisClient::is_producer) looks for blocked clients this often, in nanoseconds.
const RELEASE_INTERVAL: u64 = 100_000_000;

/// What a client needs of the world.
pub(super) struct Context<'a> {
    pub(super) now: u64,
    /// Whether the world is about to end. Then clients only wait for what the gate owes them.
    pub(super) is_ending: bool,
    pub(super) history: &'a mut GateHistory,
}

pub(super) struct RedisClient {
    /// Each gate has one *producer*, which never blocks or subscribes. When the world ends, it pushes jobs until
    /// no client is blocked in `BLPOP` any more.
    is_producer: bool,
    /// The average pause between two pipelines, in nanoseconds.
    mean_pause: u64,
    random: Random,
    /// `None` at first and after a connection has ended, until the client sends its next pipeline.
    connection: Option<Connection>,
    /// The next pipeline, if the last one decides it: the transaction after `WATCH`, or the repetition after
    /// `LOADING`. If this is empty, the next pipeline is drawn.
    planned: Vec<Operation>,
    /// When it sends next: a pipeline, or the second piece of one. `None` while it only waits for replies,
    /// and once it has nothing more to send.
    send_at: Option<u64>,
    /// When it closes its connection, if it has planned to.
    leave_at: Option<u64>,
    /// The connections that it has closed while its `BLPOP` certainly had no job yet.
    withdrawn: BTreeSet<u64>,
    /// When it last got a reply that shows that the cluster serves it.
    pub(super) served_at: u64,
}

/// The state that ends with a connection to the gate.
#[derive(Default)]
struct Connection {
    /// Its number in the gate.
    number: u64,
    /// The most operations of its pipelines.
    depth: u64,
    /// The pipeline in progress. Between two pipelines it is empty.
    pipeline: Pipeline,
    /// What has arrived of the next reply.
    input: String,
    /// The last value of each counter in a reply on this connection.
    past: Past,
    /// It is set from the reply to `SUBSCRIBE` until that to `UNSUBSCRIBE`.
    subscription: Option<SubscriptionId>,
}

/// Each operation moves from `open` to `ended` when it has a reply to each of its commands.
#[derive(Default)]
struct Pipeline {
    open: VecDeque<Sent>,
    /// The replies that the first open operation has got so far.
    replies: Vec<Value>,
    ended: Vec<(Operation, OperationResult)>,
    /// The second piece of a split pipeline, until it is sent. Otherwise this is empty.
    unsent: Vec<u8>,
    /// Whether it is sent in two pieces.
    is_split: bool,
    /// Whether any reply so far was the error `LOADING`.
    has_loading_error: bool,
}

/// An operation that awaits replies.
struct Sent {
    begun: Begun,
    /// How many commands it has. Each gets one reply.
    commands: usize,
    /// Whether its last byte is in the second piece of the pipeline.
    is_in_second_piece: bool,
}

impl RedisClient {
    pub(super) fn new(scenario: &Scenario, gate: usize, index: usize) -> RedisClient {
        let mut random = Random::stream(scenario.seed, &format!("client {index} of gate {gate}"));
        // A pipeline has several operations, so this client pauses longer than others.
        let mean_pause = 2 * scenario.think;
        RedisClient {
            is_producer: index == 0,
            mean_pause,
            connection: None,
            planned: Vec::new(),
            send_at: Some(random.below(mean_pause)),
            leave_at: None,
            withdrawn: BTreeSet::new(),
            served_at: 0,
            random,
        }
    }

    pub(super) fn has_connection(&self, number: u64) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.number == number)
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.subscription.is_some())
    }

    /// When [`RedisClient::act`] has something to do.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.send_at.into_iter().chain(self.leave_at).min()
    }

    /// Describes the reply or the message that it waits for, if it waits.
    pub(super) fn awaited(&self, history: &GateHistory) -> Option<String> {
        let connection = self.connection.as_ref()?;
        if let Some(sent) = connection.pipeline.open.front() {
            return Some(format!("a gate's client has no reply to {:?}", sent.begun.operation));
        }
        let message = history.missing_message(connection.subscription?)?;
        Some(format!("a gate's subscriber hasn't got message {message}"))
    }

    /// Leaves or sends, if the time for that has come.
    pub(super) fn act(&mut self, gate: &mut RedisGate<Stream>, context: &mut Context<'_>) {
        if context.is_ending {
            // The client stays to the end. If it left, a reply that never comes would go unnoticed.
            self.leave_at = None;
        }
        if self.leave_at.is_some_and(|at| at <= context.now) {
            return self.leave(gate, context);
        }
        if self.send_at.is_none_or(|at| context.now < at) {
            return;
        }
        self.send_at = None;
        if let Some(Connection { number, pipeline, .. }) = &mut self.connection
            && !pipeline.unsent.is_empty()
        {
            let second_piece = take(&mut pipeline.unsent);
            gate.receive(*number, &second_piece);
            return;
        }
        let operations = self.next_pipeline(context);
        if !operations.is_empty() {
            self.send(&operations, gate, context);
        } else if self.is_producer {
            self.send_at = Some(context.now + RELEASE_INTERVAL);
        }
    }

    /// Chooses the next pipeline. It is empty if the world is ending and the client has nothing more to send.
    fn next_pipeline(&mut self, context: &mut Context<'_>) -> Vec<Operation> {
        let history = &mut *context.history;
        if context.is_ending {
            let Some(queue) = history.awaited_queue().filter(|_| self.is_producer) else {
                return Vec::new();
            };
            return vec![Operation::Push { queue, job: history.new_token() }];
        }
        if !self.planned.is_empty() {
            return take(&mut self.planned);
        }
        if self.is_subscribed() {
            return vec![Operation::Unsubscribe];
        }
        let may_wait = !self.is_producer;
        if may_wait && self.random.permille(SUBSCRIBE_PERMILLE) {
            return vec![Operation::Subscribe];
        }
        if self.random.permille(WATCH_PERMILLE) {
            return vec![Operation::Watch];
        }
        let depth = self.connection.as_ref().map_or(MAX_DEPTH, |connection| connection.depth);
        let count = self.random.between(1, depth);
        (0..count).map(|_| workload::draw(&mut self.random, may_wait, history)).collect()
    }

    /// Sends a pipeline, or its first piece. Connects if it has no connection.
    fn send(
        &mut self,
        operations: &[Operation],
        gate: &mut RedisGate<Stream>,
        context: &mut Context<'_>,
    ) {
        let random = &mut self.random;
        let connection = self.connection.get_or_insert_with(|| Connection {
            number: gate.connect(),
            depth: random.spread(1, MAX_DEPTH),
            ..Connection::default()
        });
        let mut bytes = Vec::new();
        // Each operation with the number of its commands, and the offset in `bytes` at which they end.
        let mut encoded = Vec::new();
        for operation in operations {
            let commands = workload::commands(*operation);
            commands.iter().for_each(|command| resp::encode(command, &mut bytes));
            encoded.push((*operation, commands.len(), bytes.len()));
        }

        let mut pipeline =
            Pipeline { is_split: random.permille(SPLIT_PERMILLE), ..Pipeline::default() };
        if pipeline.is_split {
            let first_piece_bytes = random.between(1, bytes.len() as u64 - 1) as usize;
            pipeline.unsent = bytes.split_off(first_piece_bytes);
            self.send_at = Some(context.now + random.spread(SPLIT_TIME.0, SPLIT_TIME.1));
        }
        // From here on, `bytes` is only what is sent now.
        for (operation, commands, end) in encoded {
            let begun = context.history.begin(operation, context.now);
            pipeline.open.push_back(Sent {
                begun,
                commands,
                is_in_second_piece: end > bytes.len(),
            });
        }
        connection.pipeline = pipeline;
        gate.receive(connection.number, &bytes);

        if self.leave_at.is_none() && random.permille(LEAVE_PERMILLE) {
            self.leave_at = Some(context.now + random.spread(LEAVE_TIME.0, LEAVE_TIME.1));
        }
    }

    /// Closes its connection, and tells the history for each open operation whether it may have taken effect.
    pub(super) fn leave(&mut self, gate: &mut RedisGate<Stream>, context: &mut Context<'_>) {
        let Some(Connection { number, pipeline, .. }) = self.take_connection(context.now) else {
            return;
        };
        for sent in pipeline.open {
            journal::mark("world", "a client leaves before its reply");
            // The gate never gets the end of such an operation, so it can't carry it out.
            let is_incomplete = sent.is_in_second_piece && !pipeline.unsent.is_empty();
            // The gate doesn't retry the `BLPOP` of a client that has left. So unless an attempt is in
            // flight right now, it can't have taken a job.
            let waits = matches!(sent.begun.operation, Operation::BlockingPop { .. });
            let is_withdrawn = waits && !gate.has_batch_under_way();
            if is_withdrawn {
                self.withdrawn.insert(number);
            }
            if is_incomplete || is_withdrawn {
                context.history.end_without_effect(sent.begun.operation);
            } else {
                context.history.end_unknown(sent.begun.operation);
            }
        }
        gate.hang_up(number);
    }

    /// Fails if these bytes bring a job to a `BLPOP` that this client has given up. The count of jobs at the end
    /// seldom shows that, since each pop of unknown outcome excuses a missing one.
    pub(super) fn check_withdrawn(&self, connection: u64, bytes: &[u8]) -> Result<(), Broken> {
        // No other reply has the name of a queue.
        let is_named = |queue: &&str| String::from_utf8_lossy(bytes).contains(queue);
        if self.withdrawn.contains(&connection) && QUEUES.iter().any(is_named) {
            return Err("it pops a job for a client that has left".to_owned());
        }
        Ok(())
    }

    /// The gate has closed the connection. It may do that only to a subscriber that would miss a message.
    pub(super) fn closed_by_gate(&mut self, context: &Context<'_>) -> Result<(), Broken> {
        if !self.is_subscribed() {
            return Err("it closes the connection of a client that doesn't subscribe".to_owned());
        }
        journal::mark("world", "a subscriber is disconnected");
        self.take_connection(context.now);
        Ok(())
    }

    /// Forgets its connection, and plans when to make the next one.
    fn take_connection(&mut self, now: u64) -> Option<Connection> {
        self.planned.clear();
        self.leave_at = None;
        self.send_at = Some(now + self.random.below(2 * self.mean_pause));
        self.connection.take()
    }

    /// Takes bytes from the gate. They may end in the middle of a reply.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
    ) -> Result<(), Broken> {
        let connection = self.connection.as_mut().expect("the bytes are for its connection");
        let input = take(&mut connection.input) + &String::from_utf8_lossy(bytes);
        let mut rest = input.as_str();
        loop {
            match resp::decode(rest) {
                Ok((value, after)) => {
                    rest = after;
                    let outcome = connection.handle_value(value, context)?;
                    // These outcomes can't come from the gate alone, unlike an echo or an error.
                    if let Some(OperationResult::Count(_) | OperationResult::Empty) = outcome {
                        self.served_at = context.now;
                    }
                }
                Err(Unreadable::Incomplete) => break,
                Err(Unreadable::Malformed) => return Err(format!("it sends {rest:?}")),
            }
        }
        connection.input = rest.to_owned();
        // A message for a subscriber may also arrive between two pipelines. Then both lists are empty.
        let has_pipeline_ended =
            connection.pipeline.open.is_empty() && !connection.pipeline.ended.is_empty();
        if has_pipeline_ended {
            let pipeline = take(&mut connection.pipeline);
            self.plan_after(&pipeline, context.now)?;
        }
        Ok(())
    }

    /// Plans what follows a pipeline that has all its replies.
    fn plan_after(&mut self, pipeline: &Pipeline, now: u64) -> Result<(), Broken> {
        let pause = match self.is_subscribed() {
            true => self.random.spread(LISTEN_TIME.0, LISTEN_TIME.1),
            false => self.random.below(2 * self.mean_pause),
        };
        self.send_at = Some(now + pause);
        if let [(Operation::Watch, outcome)] = pipeline.ended[..] {
            match outcome {
                OperationResult::Count(seen) => {
                    self.planned.push(Operation::IncrementWatched { seen })
                }
                // `WATCH` may have taken effect despite the error, and would abort a later transaction.
                // A new connection has no watch.
                _ => self.leave_at = Some(now),
            }
            return Ok(());
        }
        // A split pipeline is neither repeated nor checked: to the gate it looks like two pipelines.
        if pipeline.has_loading_error && !pipeline.is_split {
            return self.plan_repetition(pipeline);
        }
        Ok(())
    }

    /// Plans to send a pipeline again after `LOADING`. Real clients do that, so the gate may send that error only
    /// if none of the pipeline's commands had an effect. Fails if one may have had.
    fn plan_repetition(&mut self, pipeline: &Pipeline) -> Result<(), Broken> {
        journal::mark("world", "a pipeline is repeated");
        for (operation, outcome) in &pipeline.ended {
            if operation.may_have_changed(*outcome) {
                return Err(format!(
                    "it answers LOADING in a pipeline with {operation:?}, which ends as {outcome:?} and \
                     would be repeated"
                ));
            }
            // A watched increment isn't repeated: its `EXEC` has ended the watch.
            if !matches!(operation, Operation::IncrementWatched { .. }) {
                self.planned.push(*operation);
            }
        }
        Ok(())
    }
}

impl Connection {
    /// Takes a published message or a reply. If that is the last reply of an operation, returns its outcome.
    fn handle_value(
        &mut self,
        value: Value,
        context: &mut Context<'_>,
    ) -> Result<Option<OperationResult>, Broken> {
        if let Some(message) = workload::message_in(&value) {
            let subscription = self.subscription.ok_or("it sends a message to no subscriber")?;
            journal::mark("world", "a subscriber gets a message");
            context.history.receive(subscription, message);
            return Ok(None);
        }
        let pipeline = &mut self.pipeline;
        let Some(sent) = pipeline.open.front() else {
            return Err(format!("it sends {value:?}, which answers nothing"));
        };
        let begun = sent.begun;
        pipeline.has_loading_error |= value.error_code() == Some("LOADING");
        pipeline.replies.push(value);
        if pipeline.replies.len() < sent.commands {
            return Ok(None);
        }
        pipeline.open.pop_front();

        let operation = begun.operation;
        let replies = take(&mut pipeline.replies);
        let outcome = workload::outcome(operation, &replies)
            .ok_or_else(|| format!("it answers {operation:?} with {replies:?}"))?;
        context.history.end(begun, outcome, context.now, &mut self.past)?;
        pipeline.ended.push((operation, outcome));
        match (operation, outcome) {
            (Operation::Subscribe, OperationResult::Done) => {
                self.subscription = Some(context.history.subscribe());
            }
            (Operation::Unsubscribe, OperationResult::Done) => self.subscription = None,
            (Operation::BlockingPop { .. }, OperationResult::Job(_)) => {
                journal::mark("world", "BLPOP gets a job");
            }
            _ => {}
        }
        Ok(Some(outcome))
    }
}
