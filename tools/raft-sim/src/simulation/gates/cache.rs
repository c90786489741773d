//! A simulated client of a gate with a client-side cache, which `CLIENT TRACKING` invalidates. It
//! reads and increments two of the counters that all clients share.
//!
//! An invalidation may be late, so a stale value alone isn't a violation. But the gate guarantees
//! that the reply to a write arrives with the invalidations for all earlier writes. So after each
//! of the client's increments, the cache must not hold a value that was already stale when the
//! increment was sent.

use std::collections::VecDeque;

use super::client::ClientContext;
use super::process::GateProcess;
use super::resp::{self, RespValue};
use super::workload;
use crate::check::gates::{
    ConnectionCounters, CounterKind, GateOperation, HASH_KEY, OperationResult, PendingOperation,
    STRING_KEY,
};
use crate::simulation::invariants::CheckError;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::Scenario;

/// The counters in the cache, with their keys.
const CACHED_COUNTERS: [(CounterKind, &str); 2] =
    [(CounterKind::String, STRING_KEY), (CounterKind::Hash, HASH_KEY)];

/// The client picks one of these modes. The prefix `x` covers the keys of both counters.
const TRACKING_COMMANDS: [&str; 2] = ["CLIENT TRACKING ON", "CLIENT TRACKING ON BCAST PREFIX x"];

/// The maximum number of operations in a pipeline.
const MAX_PIPELINE_DEPTH: u64 = 3;

/// The share of operations that are increments.
const INCREMENT_PERMILLE: u64 = 350;

pub(super) struct CachingClient {
    /// The id of the client's connection.
    pub(super) connection_id: u64,
    is_tracking: bool,
    /// The cached value of each counter in [`CACHED_COUNTERS`].
    cache: [Option<u64>; CACHED_COUNTERS.len()],
    /// The highest values that any client had observed when the current pipeline was sent.
    min_counts: [u64; CACHED_COUNTERS.len()],
    /// Whether an increment in the current pipeline was acknowledged.
    has_written: bool,
    pending_commands: VecDeque<PendingCommand>,
    /// The last value of each counter in a reply on this connection.
    last_seen: ConnectionCounters,
    /// When to send the next pipeline, in nanoseconds.
    pub(super) send_at: Option<u64>,
    mean_think_nanos: u64,
    rng: Random,
}

/// A command that is waiting for its reply.
enum PendingCommand {
    Hello,
    Tracking,
    Operation(PendingOperation),
}

impl CachingClient {
    pub(super) fn new(scenario: &Scenario, gate: &mut GateProcess) -> CachingClient {
        CachingClient {
            connection_id: gate.connect(),
            is_tracking: false,
            cache: [None; CACHED_COUNTERS.len()],
            min_counts: [0; CACHED_COUNTERS.len()],
            has_written: false,
            pending_commands: VecDeque::new(),
            last_seen: ConnectionCounters::default(),
            send_at: Some(0),
            mean_think_nanos: scenario.think_nanos,
            rng: Random::stream(scenario.seed, "client with a cache"),
        }
    }

    pub(super) fn is_awaiting_reply(&self) -> bool {
        !self.pending_commands.is_empty()
    }

    /// Sends a pipeline if `send_at` has been reached.
    pub(super) fn tick(&mut self, gate: &mut GateProcess, context: &mut ClientContext<'_>) {
        if self.send_at.take_if(|at| *at <= context.now).is_none() || context.is_draining {
            return;
        }
        let mut bytes = Vec::new();
        if !self.is_tracking {
            resp::encode("HELLO 3", &mut bytes);
            resp::encode(
                self.rng.pick(&TRACKING_COMMANDS).expect("the array isn't empty"),
                &mut bytes,
            );
            self.pending_commands.extend([PendingCommand::Hello, PendingCommand::Tracking]);
            return gate.receive(self.connection_id, &bytes);
        }
        self.min_counts =
            CACHED_COUNTERS.map(|(counter, _)| context.history.highest_observed(counter));
        for _ in 0..self.rng.between(1, MAX_PIPELINE_DEPTH) {
            let (counter, _) = *self.rng.pick(&CACHED_COUNTERS).expect("the array isn't empty");
            let is_write = self.rng.permille(INCREMENT_PERMILLE);
            let operation = if is_write {
                GateOperation::Increment(counter)
            } else {
                GateOperation::Read(counter)
            };
            resp::encode(&workload::to_commands(operation)[0], &mut bytes);
            self.pending_commands.push_back(PendingCommand::Operation(
                context.history.start(operation, context.now),
            ));
        }
        gate.receive(self.connection_id, &bytes);
    }

    /// Handles all bytes that the gate has sent in one event loop iteration.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        context: &mut ClientContext<'_>,
    ) -> Result<(), CheckError> {
        let was_waiting = self.is_awaiting_reply();
        let text = String::from_utf8_lossy(bytes);
        let mut rest = &*text;
        while !rest.is_empty() {
            let (value, tail) =
                resp::decode(rest).map_err(|_| format!("malformed reply: {rest:?}"))?;
            rest = tail;
            match value {
                RespValue::Push(parts) => self.handle_invalidation(&parts)?,
                reply => self.handle_reply(reply, context)?,
            }
        }
        if was_waiting && !self.is_awaiting_reply() {
            self.send_at = Some(context.now + self.rng.below(2 * self.mean_think_nanos));
            if std::mem::take(&mut self.has_written) {
                return self.check_cache();
            }
        }
        Ok(())
    }

    fn handle_invalidation(&mut self, message: &[RespValue]) -> Result<(), CheckError> {
        match message {
            [kind, RespValue::Nil] if kind.eq_str("invalidate") => {
                recorder::mark("world", "a cache is flushed");
                self.cache.fill(None);
            }
            [kind, RespValue::Array(keys)] if kind.eq_str("invalidate") => {
                for (value, (_, key)) in self.cache.iter_mut().zip(CACHED_COUNTERS) {
                    if keys.iter().any(|invalidated| invalidated.eq_str(key)) {
                        *value = None;
                    }
                }
            }
            _ => return Err(format!("unexpected push message for a caching client: {message:?}")),
        }
        Ok(())
    }

    fn handle_reply(
        &mut self,
        reply: RespValue,
        context: &mut ClientContext<'_>,
    ) -> Result<(), CheckError> {
        let invocation = match self.pending_commands.pop_front() {
            Some(PendingCommand::Operation(invocation)) => invocation,
            Some(PendingCommand::Hello) => return Ok(()),
            Some(PendingCommand::Tracking) => {
                self.is_tracking = reply.eq_str("OK");
                return Ok(());
            }
            None => return Err(format!("unsolicited reply: {reply:?}")),
        };
        let operation = invocation.operation;
        let replies = [reply];
        let outcome = workload::parse_outcome(operation, &replies)
            .ok_or_else(|| format!("unexpected replies to {operation:?}: {replies:?}"))?;
        match (operation, outcome) {
            (GateOperation::Read(counter), OperationResult::Count(count)) => {
                // Keep an older cached value, so that only an invalidation can remove it. A real
                // client would do the same if the value belonged to another field of the key.
                self.cache[counter as usize].get_or_insert(count);
            }
            (_, OperationResult::Count(_)) => self.has_written = true,
            _ => {}
        }
        context.history.finish(invocation, outcome, context.now, &mut self.last_seen)
    }

    fn check_cache(&self) -> Result<(), CheckError> {
        for (counter, key) in CACHED_COUNTERS {
            let Some(cached) = self.cache[counter as usize] else { continue };
            let min_count = self.min_counts[counter as usize];
            if cached < min_count {
                return Err(format!(
                    "missing invalidation: {key} is still cached as {cached} after a write that \
                     was sent when its value was {min_count}"
                ));
            }
            recorder::mark("world", "a cached value is right");
        }
        Ok(())
    }
}
