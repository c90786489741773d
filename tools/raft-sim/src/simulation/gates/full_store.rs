//! The final check of a run with gates: locks must keep working when the nodes have reached their
//! memory limit.
//!
//! In each *round*, new clients send writes that must be rejected. Between these writes, another
//! client acquires a lock and deletes it. That must succeed, and rounds must soon become *cheap*:
//! the gate sends the commands at most twice and doesn't reconnect. The check uses counts instead
//! of times, since disk and network speeds vary between runs.

use std::mem::take;

use super::resp;
use super::workload::REJECTION_CODES;
use crate::simulation::invariants::CheckError;
use crate::simulation::report::recorder;
use crate::simulation::{Simulation, SimulationPhase};

/// The memory that an empty node needs, so that no data fits.
const MEMORY_LIMIT_BYTES: u64 = 24 << 20;

/// The number of rejected writes before the lock commands, and again after them.
const REJECTED_WRITE_COUNT: usize = 20;

/// The number of consecutive rounds that must be cheap. Earlier rounds may have to find the leader,
/// or time out on a slow disk.
const REQUIRED_CHEAP_ROUNDS: u32 = 3;
const MAX_ROUNDS: u32 = 100;

/// The gate first sends the commands of all clients as one transaction, which is rejected as a
/// whole. A second batch resends them as separate calls.
const MAX_BATCHES_PER_CHEAP_ROUND: u64 = 2;

const ROUND_TIMEOUT_NANOS: u64 = 120_000_000_000;

/// A command and the expected prefix of its reply.
type CommandCase = (String, &'static str);

impl Simulation {
    /// Runs the check on every gate. Called after the history checks.
    pub(in crate::simulation) fn check_full_store(&mut self) {
        if self.gates.instances.is_empty()
            || self.violation.is_some()
            || self.phase != SimulationPhase::Finished
        {
            return;
        }
        self.log_event(None, || "the memory is full".to_owned());
        for gate_index in 0..self.gates.instances.len() {
            if let Err(message) = self.run_lock_rounds(gate_index) {
                return self
                    .report_violation(format!("gate {gate_index}, with a full store: {message}"));
            }
        }
        recorder::mark("world", "a full store serves locks");
    }

    fn run_lock_rounds(&mut self, gate_index: usize) -> Result<(), CheckError> {
        let mut cheap_rounds = 0;
        for round in 0..MAX_ROUNDS {
            self.limit_memory();
            let is_cheap =
                self.run_lock_round(gate_index, &format!("x-lock-{gate_index}-{round}"))?;
            cheap_rounds = if is_cheap { cheap_rounds + 1 } else { 0 };
            if cheap_rounds == REQUIRED_CHEAP_ROUNDS {
                return Ok(());
            }
        }
        Err("rejected writes delay locks and deletions".to_owned())
    }

    fn limit_memory(&mut self) {
        for host_id in 0..self.hosts.len() {
            if self.is_running(host_id)
                && let Some(server) = &mut self.hosts[host_id].server
            {
                server
                    .update_settings(|settings| settings.ini.max_memory = Some(MEMORY_LIMIT_BYTES));
                self.schedule_iteration(host_id, self.now);
            }
        }
    }

    /// Returns whether the round was cheap.
    fn run_lock_round(&mut self, gate_index: usize, lock_key: &str) -> Result<bool, CheckError> {
        let rejected_writes = vec![("SET x-more 1".to_owned(), "-OOM"); REJECTED_WRITE_COUNT];
        let lock_commands =
            [(format!("SET {lock_key} me NX EX 600"), "+OK"), (format!("DEL {lock_key}"), ":1")];
        let pipelines = [&rejected_writes[..], &lock_commands, &rejected_writes];
        let dials_before = self.gates.instances[gate_index].dial_count;
        let batches_before = self.gates.instances[gate_index].process.event_loop.sent_batch_count();
        let replies = self.run_pipelines(gate_index, &pipelines)?;
        if replies.lines().any(is_transient_error) {
            return Ok(false);
        }
        for ((command, expected), reply) in pipelines.concat().iter().zip(replies.lines()) {
            if !reply.starts_with(expected) {
                return Err(format!("unexpected reply to {command}: {reply}"));
            }
        }
        let gate = &self.gates.instances[gate_index];
        let batch_count = gate.process.event_loop.sent_batch_count() - batches_before;
        Ok(gate.dial_count == dials_before && batch_count <= MAX_BATCHES_PER_CHEAP_ROUND)
    }

    /// Sends each pipeline on a new connection. Returns all replies in pipeline order, one per
    /// line.
    fn run_pipelines(
        &mut self,
        gate_index: usize,
        pipelines: &[&[CommandCase]],
    ) -> Result<String, CheckError> {
        let gate = &mut self.gates.instances[gate_index];
        for pipeline in pipelines {
            let mut bytes = Vec::new();
            pipeline.iter().for_each(|(command, _)| resp::encode(command, &mut bytes));
            let connection_id = gate.process.connect();
            gate.process.receive(connection_id, &bytes);
            gate.full_store_replies.insert(connection_id, String::new());
        }
        self.schedule_gate(gate_index);
        let command_count: usize = pipelines.iter().map(|pipeline| pipeline.len()).sum();
        let has_all_replies = |sim: &Simulation| {
            let replies = sim.gates.instances[gate_index].full_store_replies.values();
            replies.flat_map(|text| text.lines()).count() == command_count
        };
        if !self.run_until(ROUND_TIMEOUT_NANOS, has_all_replies) {
            return Err("a command gets no reply".to_owned());
        }
        let gate = &mut self.gates.instances[gate_index];
        let replies = take(&mut gate.full_store_replies);
        replies.keys().for_each(|connection_id| gate.process.on_hangup(*connection_id));
        Ok(replies.into_values().collect())
    }
}

fn is_transient_error(reply: &str) -> bool {
    let Some(error) = reply.strip_prefix('-') else { return false };
    error.starts_with("UNKNOWN") || REJECTION_CODES.iter().any(|code| error.starts_with(code))
}
