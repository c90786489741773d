//! A simulated Redis client with a cache, which `CLIENT TRACKING` keeps right. It reads two of the counters that
//! all clients increment, and increments them itself.
//!
//! An invalidation may be late, so a stale value alone is no finding. But the gate promises that the reply to a write
//! comes with the invalidations of all earlier writes. So after each of its increments, the cache must have no value
//! that was outdated when the increment was sent. In the texts of findings, "it" is the gate.

use std::collections::VecDeque;

use raft_gate::simulation::RedisGate;

use super::client::Context;
use super::resp::{self, Value};
use super::workload;
use crate::check::gates::{Begun, Counter, HASH, Operation, OperationResult, Past, STRING};
use crate::world::invariants::Broken;
use crate::world::journal;
use crate::world::outside::Stream;
use crate::world::random::Random;
use crate::world::scenario::Scenario;

/// The counters in the cache, with their keys.
const CACHED: [(Counter, &str); 2] = [(Counter::String, STRING), (Counter::Hash, HASH)];

const TRACKING_COMMANDS: [&str; 2] = ["CLIENT TRACKING ON", "CLIENT TRACKING ON BCAST PREFIX x"];

/// The most operations of a pipeline.
const MAX_DEPTH: u64 = 3;

/// How many of a thousand operations are increments.
const INCREMENT_PERMILLE: u64 = 350;

pub(super) struct CachingClient {
    /// The number of its connection in the gate.
    pub(super) connection: u64,
    is_tracking: bool,
    /// The value of each of the [`CACHED`] counters.
    cache: [Option<u64>; CACHED.len()],
    /// The highest values that any client had been told when the present pipeline was sent.
    known_counts: [u64; CACHED.len()],
    /// Whether an increment of that pipeline was acknowledged.
    has_written: bool,
    awaited: VecDeque<Awaited>,
    past: Past,
    /// When it sends its next pipeline, in nanoseconds.
    pub(super) send_at: Option<u64>,
    mean_pause: u64,
    random: Random,
}

/// A command without a reply.
enum Awaited {
    Hello,
    Tracking,
    Operation(Begun),
}

impl CachingClient {
    pub(super) fn new(scenario: &Scenario, gate: &mut RedisGate<Stream>) -> CachingClient {
        CachingClient {
            connection: gate.connect(),
            is_tracking: false,
            cache: [None; CACHED.len()],
            known_counts: [0; CACHED.len()],
            has_written: false,
            awaited: VecDeque::new(),
            past: Past::default(),
            send_at: Some(0),
            mean_pause: scenario.think,
            random: Random::stream(scenario.seed, "client with a cache"),
        }
    }

    pub(super) fn awaits_reply(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Sends a pipeline, if the time for that has come.
    pub(super) fn act(&mut self, gate: &mut RedisGate<Stream>, context: &mut Context<'_>) {
        if self.send_at.take_if(|at| *at <= context.now).is_none() || context.is_ending {
            return;
        }
        let mut bytes = Vec::new();
        if !self.is_tracking {
            resp::encode("HELLO 3", &mut bytes);
            resp::encode(self.random.pick(&TRACKING_COMMANDS).expect("there are some"), &mut bytes);
            self.awaited.extend([Awaited::Hello, Awaited::Tracking]);
            return gate.receive(self.connection, &bytes);
        }
        self.known_counts = CACHED.map(|(counter, _)| context.history.highest_observed(counter));
        for _ in 0..self.random.between(1, MAX_DEPTH) {
            let (counter, _) = *self.random.pick(&CACHED).expect("there are counters");
            let writes = self.random.permille(INCREMENT_PERMILLE);
            let operation =
                if writes { Operation::Increment(counter) } else { Operation::Read(counter) };
            resp::encode(&workload::commands(operation)[0], &mut bytes);
            self.awaited
                .push_back(Awaited::Operation(context.history.begin(operation, context.now)));
        }
        gate.receive(self.connection, &bytes);
    }

    /// Takes all that the gate has sent in one turn.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
    ) -> Result<(), Broken> {
        let was_waiting = self.awaits_reply();
        let text = String::from_utf8_lossy(bytes);
        let mut rest = &*text;
        while !rest.is_empty() {
            let (value, after) = resp::decode(rest).map_err(|_| format!("it sends {rest:?}"))?;
            rest = after;
            match value {
                Value::Push(parts) => self.invalidate(&parts)?,
                reply => self.take_reply(reply, context)?,
            }
        }
        if was_waiting && !self.awaits_reply() {
            self.send_at = Some(context.now + self.random.below(2 * self.mean_pause));
            if std::mem::take(&mut self.has_written) {
                return self.check_cache();
            }
        }
        Ok(())
    }

    fn invalidate(&mut self, message: &[Value]) -> Result<(), Broken> {
        match message {
            [kind, Value::Nil] if kind.is("invalidate") => {
                journal::mark("world", "a cache is flushed");
                self.cache.fill(None);
            }
            [kind, Value::Array(keys)] if kind.is("invalidate") => {
                for (value, (_, key)) in self.cache.iter_mut().zip(CACHED) {
                    if keys.iter().any(|named| named.is(key)) {
                        *value = None;
                    }
                }
            }
            _ => return Err(format!("it sends {message:?} to a client with a cache")),
        }
        Ok(())
    }

    fn take_reply(&mut self, reply: Value, context: &mut Context<'_>) -> Result<(), Broken> {
        let begun = match self.awaited.pop_front() {
            Some(Awaited::Operation(begun)) => begun,
            Some(Awaited::Hello) => return Ok(()),
            Some(Awaited::Tracking) => {
                self.is_tracking = reply.is("OK");
                return Ok(());
            }
            None => return Err(format!("it sends {reply:?}, which answers nothing")),
        };
        let operation = begun.operation;
        let replies = [reply];
        let outcome = workload::outcome(operation, &replies)
            .ok_or_else(|| format!("it answers {operation:?} with {replies:?}"))?;
        match (operation, outcome) {
            (Operation::Read(counter), OperationResult::Count(count)) => {
                // The older value stays, as if it were another field of the key.
                self.cache[counter as usize].get_or_insert(count);
            }
            (_, OperationResult::Count(_)) => self.has_written = true,
            _ => {}
        }
        context.history.end(begun, outcome, context.now, &mut self.past)
    }

    fn check_cache(&self) -> Result<(), Broken> {
        for (counter, key) in CACHED {
            let Some(cached) = self.cache[counter as usize] else { continue };
            let known = self.known_counts[counter as usize];
            if cached < known {
                return Err(format!(
                    "it leaves {key} at {cached} in a cache, after a write that was sent when it was {known}"
                ));
            }
            journal::mark("world", "a cached value is right");
        }
        Ok(())
    }
}
