//! A standalone store and Redis command executor without a cluster, for tests.
//!
//! A leader executes a batch of commands on a view of its state, and logs the resulting effects,
//! which every node applies. `execute` does both steps. `run_command` and `call` wrap `execute` and
//! `read` for a single command.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::{EntryHeader, EntryKind, EntryRef, LogId, LogTime, Term};
use raft_state::kv::{
    Effect, ExecutedCommand, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel, Machine,
    SessionHeader,
};

use super::table::find_command;
use super::{
    Batch, BatchRequest, Call, CallOutcome, Database, ExecutionEnv, ReadDeferredError, Reply,
    ScriptEngine,
};

/// Executes commands like a leader, but commits each entry immediately.
pub struct LocalExecutor {
    pub machine: Machine,
    pub env: ExecutionEnv,
    pub script_engine: Box<dyn ScriptEngine>,
    /// The timestamp of the next log entry. Keys expire by this clock.
    pub log_time: LogTime,
    /// The wall-clock time for [`LocalExecutor::call`], in milliseconds since the Unix epoch.
    pub wall_clock_ms: i64,
    /// The channels and messages published by the last [`LocalExecutor::execute`].
    pub published: Vec<(Vec<u8>, Vec<u8>)>,
}

impl LocalExecutor {
    pub fn new(script_engine: Box<dyn ScriptEngine>) -> LocalExecutor {
        let machine = Machine::new();
        let env = ExecutionEnv::default();
        let mut executor = LocalExecutor {
            machine,
            env,
            script_engine,
            log_time: LogTime(1),
            wall_clock_ms: 1_700_000_000_000,
            published: Vec::new(),
        };
        // Enable all features of this version.
        let mut payload = Vec::new();
        FeatureLevel { level: FEATURE_LEVEL, version: FEATURE_LEVEL_SINCE }.encode(&mut payload);
        executor.apply(EntryKind::FEATURE_LEVEL, &payload);
        executor
    }

    /// Advances the log time and the wall clock.
    pub fn advance_time(&mut self, duration: Duration) {
        self.log_time = self.log_time + duration;
        self.wall_clock_ms += duration.as_millis() as i64;
    }

    fn next_id(&self) -> LogId {
        LogId::new(Term(1), self.machine.applied().index.next())
    }

    /// Applies an entry, and returns its id and the response.
    pub fn apply(&mut self, kind: EntryKind, payload: &[u8]) -> (LogId, Bytes) {
        let id = self.next_id();
        let mut entry = BytesMut::new();
        let mut response = BytesMut::new();
        EntryHeader { kind, id, time: self.log_time }.encode(payload, &mut entry);
        let entry = EntryRef::read(&entry).expect("the entry was just encoded");
        self.machine.apply(entry, &mut response).expect("this version supports the entry");
        (id, response.freeze())
    }

    /// Executes a batch, applies its entry, and asserts that both produce the same state. Returns
    /// the entry's id and the response.
    pub fn execute(&mut self, session: Option<SessionHeader<'_>>, batch: &Batch) -> (LogId, Bytes) {
        let mut state = self.machine.view();
        let id_and_time = (self.next_id(), self.log_time);
        let request = BatchRequest { session, user: None, batch };
        let execution = super::execute(
            &mut state,
            id_and_time,
            &request,
            &self.env,
            Some(&mut *self.script_engine),
        );
        let (id, response) = self.apply(EntryKind::COMMAND, &execution.command);
        assert_eq!(
            self.machine.state_hash(),
            state.state_hash(),
            "the effects don't reproduce the executed state"
        );
        self.published.clear();
        for (channel, effect) in
            ExecutedCommand::decode(&execution.command).iter().flat_map(ExecutedCommand::effects)
        {
            if let Effect::Publish(message) = effect {
                self.published.push((channel.to_vec(), message.to_vec()));
            }
        }
        // A batch that its session rejects or detects as a duplicate isn't executed. The response
        // then comes from applying the entry.
        (id, execution.response.map_or(response, Bytes::from))
    }

    /// Serves a read-only batch like a leader: first as the event loop, and if that gives up, as
    /// the executor thread.
    pub fn read(&mut self, batch: &Batch) -> Bytes {
        let mut is_on_executor_thread = false;
        loop {
            let script_engine = is_on_executor_thread.then_some(&mut *self.script_engine);
            match super::read(&self.machine, self.log_time, batch, &self.env, script_engine) {
                Ok(response) => return response.into(),
                Err(ReadDeferredError::NeedsExecutor) => is_on_executor_thread = true,
                // The read found a key that has expired, but still exists. An entry with the
                // current log time deletes it.
                Err(ReadDeferredError::PendingExpiry) => drop(self.apply(EntryKind::NOOP, &[])),
            }
        }
    }

    /// Runs one command in database 0. A read-only command takes the read path.
    pub fn run_command<A: AsRef<[u8]>>(&mut self, args: &[A]) -> CallOutcome {
        let args: Vec<Bytes> =
            args.iter().map(|arg| Bytes::copy_from_slice(arg.as_ref())).collect();
        let is_write = find_command(&args[0]).is_none_or(|spec| spec.is_write());
        let calls = vec![Call::single(Database::default(), args)];
        let batch = Batch {
            wall_clock_ms: self.wall_clock_ms,
            seed: self.next_id().index.0,
            calls,
            ..Batch::default()
        };
        let response = if is_write { self.execute(None, &batch).1 } else { self.read(&batch) };
        CallOutcome::decode_all(&response).expect("the response was just encoded").remove(0)
    }

    /// Like [`LocalExecutor::run_command`], but a command that would block gets its timeout reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        match self.run_command(args) {
            CallOutcome::Reply(reply) => reply,
            CallOutcome::Wait(_) => Reply::NullArray,
            CallOutcome::Skipped => unreachable!("the batch isn't express"),
        }
    }
}
