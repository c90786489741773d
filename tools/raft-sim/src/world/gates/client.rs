//! A Redis client of a gate. It sends a pipeline, waits for all replies, and pauses. Like redis-py, it sends
//! the whole pipeline again after `LOADING`. Now and then it leaves in the middle, and connects anew.

use std::collections::VecDeque;
use std::mem::take;

use raft_gate::simulation::RedisGate;

use super::resp::{self, Unreadable, Value};
use super::workload;
use crate::check::gates::{Begun, GateHistory, Operation, Outcome, Past, SubscriptionId};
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

/// When the world ends, a producer looks for waiting clients this often, in nanoseconds.
const RELEASE_INTERVAL: u64 = 100_000_000;

/// What a client needs of the world.
pub(super) struct Context<'a> {
    pub(super) now: u64,
    /// Whether the world is about to end. Then clients only wait for what the gate owes them.
    pub(super) is_ending: bool,
    pub(super) history: &'a mut GateHistory,
}

pub(super) struct RedisClient {
    /// A producer neither waits nor subscribes. At the end it pushes jobs for those that wait.
    is_producer: bool,
    /// The average pause between two pipelines, in nanoseconds.
    mean_pause: u64,
    random: Random,
    connection: Option<Connection>,
    /// The next pipeline, if the last one decides it.
    planned: Vec<Operation>,
    /// When it sends next: a pipeline, or the rest of one.
    send_at: Option<u64>,
    leave_at: Option<u64>,
    /// When the cluster has last carried out one of its commands.
    pub(super) served_at: u64,
}

#[derive(Default)]
struct Connection {
    /// Its number in the gate.
    number: u64,
    /// The most operations of its pipelines.
    depth: u64,
    pipeline: Pipeline,
    /// What has arrived of the next reply.
    input: String,
    past: Past,
    subscription: Option<SubscriptionId>,
}

#[derive(Default)]
struct Pipeline {
    /// The operations that await replies.
    open: VecDeque<Sent>,
    /// The replies that the first of them has got.
    replies: Vec<Value>,
    ended: Vec<(Operation, Outcome)>,
    /// The end of the pipeline, until it arrives at the gate.
    unsent: Vec<u8>,
    is_split: bool,
    has_loading_error: bool,
}

struct Sent {
    begun: Begun,
    /// How many replies it gets.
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
        let mut ends = Vec::new();
        for operation in operations {
            let commands = workload::commands(*operation);
            commands.iter().for_each(|command| resp::encode(command, &mut bytes));
            ends.push((*operation, commands.len(), bytes.len()));
        }

        let mut pipeline =
            Pipeline { is_split: random.permille(SPLIT_PERMILLE), ..Pipeline::default() };
        if pipeline.is_split {
            let first_piece_bytes = random.between(1, bytes.len() as u64 - 1) as usize;
            pipeline.unsent = bytes.split_off(first_piece_bytes);
            self.send_at = Some(context.now + random.spread(SPLIT_TIME.0, SPLIT_TIME.1));
        }
        for (operation, commands, end) in ends {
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

    /// Closes its connection, whatever is under way.
    pub(super) fn leave(&mut self, gate: &mut RedisGate<Stream>, context: &mut Context<'_>) {
        let Some(Connection { number, pipeline, .. }) = self.take_connection(context.now) else {
            return;
        };
        for sent in pipeline.open {
            journal::mark("world", "a client leaves before its reply");
            let is_incomplete = sent.is_in_second_piece && !pipeline.unsent.is_empty();
            // The gate doesn't retry the `BLPOP` of a client that has left. So unless an attempt is in
            // flight right now, it can't have taken a job.
            let waits = matches!(sent.begun.operation, Operation::BlockingPop { .. });
            let is_withdrawn = waits && !gate.has_batch_under_way();
            if is_incomplete || is_withdrawn {
                context.history.end_without_effect(sent.begun.operation);
            } else {
                context.history.end_unknown(sent.begun.operation);
            }
        }
        gate.hang_up(number);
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

    /// Takes bytes from the gate.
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
                    if let Some(Outcome::Count(_) | Outcome::Empty) = outcome {
                        self.served_at = context.now;
                    }
                }
                Err(Unreadable::Incomplete) => break,
                Err(Unreadable::Malformed) => return Err(format!("it sends {rest:?}")),
            }
        }
        connection.input = rest.to_owned();
        if connection.pipeline.open.is_empty() && !connection.pipeline.ended.is_empty() {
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
                Outcome::Count(seen) => self.planned.push(Operation::IncrementWatched { seen }),
                // `WATCH` may have taken effect despite the error, and would abort a later transaction.
                // A new connection has no watch.
                _ => self.leave_at = Some(now),
            }
            return Ok(());
        }
        // Clients repeat the whole pipeline after `LOADING`, so the gate may send that error only if none
        // of its commands had an effect. A split pipeline is exempt: to the gate it looks like two.
        if !pipeline.has_loading_error || pipeline.is_split {
            return Ok(());
        }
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
    /// Takes a message or a reply. Returns the outcome of the operation that this ends, if it ends one.
    fn handle_value(
        &mut self,
        value: Value,
        context: &mut Context<'_>,
    ) -> Result<Option<Outcome>, Broken> {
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
            (Operation::Subscribe, Outcome::Done) => {
                self.subscription = Some(context.history.subscribe());
            }
            (Operation::Unsubscribe, Outcome::Done) => self.subscription = None,
            (Operation::BlockingPop { .. }, Outcome::Job(_)) => {
                journal::mark("world", "BLPOP gets a job");
            }
            _ => {}
        }
        Ok(Some(outcome))
    }
}
