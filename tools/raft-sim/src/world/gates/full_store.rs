//! The last trial of a world with gates: the nodes have no memory for more data.
//!
//! In each *round*, new clients send writes that must be refused. In their midst, another takes a lock and deletes
//! it. That must succeed, and soon be *cheap*: the gate sends the commands at most twice, and stays with its leader.
//! Counts decide this, since the speed of disks and links differs from world to world.

use std::mem::take;

use super::resp;
use super::workload::REFUSALS;
use crate::world::invariants::Broken;
use crate::world::{Phase, World, journal};

/// What a node needs without any data.
const MAX_MEMORY: u64 = 24 << 20;

/// The refused writes before the lock, and after it.
const REFUSED_WRITES: usize = 20;

/// So many rounds in a row must be cheap. Earlier ones may have to find the leader, or time out on a slow disk.
const CHEAP_ROUNDS: u32 = 3;
const MAX_ROUNDS: u32 = 100;

/// A refused transaction, and its commands as calls.
const CHEAP_BATCHES: u64 = 2;

/// How long a round may take, in nanoseconds.
const ROUND_TIMEOUT_NANOS: u64 = 120_000_000_000;

/// A command, and how its reply must begin.
type Exchange = (String, &'static str);

impl World {
    /// Runs the trial, after the checks of the history.
    pub(in crate::world) fn try_a_full_store(&mut self) {
        if self.gates.all.is_empty() || self.finding.is_some() || self.phase != Phase::Over {
            return;
        }
        self.note(None, || "the memory is full".to_owned());
        for number in 0..self.gates.all.len() {
            if let Err(text) = self.run_rounds(number) {
                return self.found(format!("gate {number}, with a full store: {text}"));
            }
        }
        journal::mark("world", "a full store serves locks");
    }

    fn run_rounds(&mut self, number: usize) -> Result<(), Broken> {
        let mut cheap_rounds = 0;
        for round in 0..MAX_ROUNDS {
            self.limit_memory();
            let is_cheap = self.run_round(number, &format!("x-lock-{number}-{round}"))?;
            cheap_rounds = if is_cheap { cheap_rounds + 1 } else { 0 };
            if cheap_rounds == CHEAP_ROUNDS {
                return Ok(());
            }
        }
        Err("refused writes delay locks and deletions".to_owned())
    }

    fn limit_memory(&mut self) {
        for machine in 0..self.hosts.len() {
            if self.is_up(machine)
                && let Some(server) = &mut self.hosts[machine].server
            {
                server.set_max_memory(Some(MAX_MEMORY));
                self.plan_turn(machine, self.now);
            }
        }
    }

    /// Returns whether the round was cheap.
    fn run_round(&mut self, number: usize, lock: &str) -> Result<bool, Broken> {
        let refused = vec![("SET x-more 1".to_owned(), "-OOM"); REFUSED_WRITES];
        let locking = [(format!("SET {lock} me NX EX 600"), "+OK"), (format!("DEL {lock}"), ":1")];
        let pipelines = [&refused[..], &locking, &refused];
        let dials_before = self.gates.all[number].dials;
        let batches_before = self.gates.all[number].process.sent_batches();
        let replies = self.exchange(number, &pipelines)?;
        if replies.lines().any(is_timeout) {
            return Ok(false);
        }
        for ((command, expected), reply) in pipelines.concat().iter().zip(replies.lines()) {
            if !reply.starts_with(expected) {
                return Err(format!("it answers {command} with {reply}"));
            }
        }
        let gate = &self.gates.all[number];
        let batches = gate.process.sent_batches() - batches_before;
        Ok(gate.dials == dials_before && batches <= CHEAP_BATCHES)
    }

    /// Sends each pipeline on a new connection. Returns the replies of one after the other, a line each.
    fn exchange(&mut self, number: usize, pipelines: &[&[Exchange]]) -> Result<String, Broken> {
        let gate = &mut self.gates.all[number];
        for pipeline in pipelines {
            let mut bytes = Vec::new();
            pipeline.iter().for_each(|(command, _)| resp::encode(command, &mut bytes));
            let connection = gate.process.connect();
            gate.process.receive(connection, &bytes);
            gate.inboxes.insert(connection, String::new());
        }
        self.plan_gate(number);
        let commands: usize = pipelines.iter().map(|pipeline| pipeline.len()).sum();
        let are_answered = |world: &World| {
            let inboxes = world.gates.all[number].inboxes.values();
            inboxes.flat_map(|inbox| inbox.lines()).count() == commands
        };
        if !self.run_until(ROUND_TIMEOUT_NANOS, are_answered) {
            return Err("a command gets no reply".to_owned());
        }
        let gate = &mut self.gates.all[number];
        let inboxes = take(&mut gate.inboxes);
        inboxes.keys().for_each(|connection| gate.process.hang_up(*connection));
        Ok(inboxes.into_values().collect())
    }
}

fn is_timeout(reply: &str) -> bool {
    let Some(error) = reply.strip_prefix('-') else { return false };
    error.starts_with("UNKNOWN") || REFUSALS.iter().any(|code| error.starts_with(code))
}
