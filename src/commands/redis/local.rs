//! A store with its executor and without a cluster, for tests.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::{EntryHeader, EntryKind, EntryRef, LogId, LogTime, Term};
use raft_state::kv::{
    Effect, Executed, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel, Machine, SessionPart,
};

use super::table::find;
use super::{Batch, Call, CallOutcome, Database, Environment, Reply, Request, Scripts, Unanswered};

/// Does what a leader does, and commits each entry at once.
pub struct Local {
    pub machine: Machine,
    pub environment: Environment,
    pub scripts: Box<dyn Scripts>,
    pub log_time: LogTime,
    /// The wall clock of [`Local::call`], in milliseconds since 1970.
    pub wall: i64,
    /// The channels and messages that the last entry of [`Local::execute`] has published.
    pub published: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Local {
    pub fn new(scripts: Box<dyn Scripts>) -> Local {
        let machine = Machine::new();
        let environment = Environment::default();
        let mut local = Local {
            machine,
            environment,
            scripts,
            log_time: LogTime(1),
            wall: 1_700_000_000_000,
            published: Vec::new(),
        };
        let mut level = Vec::new();
        FeatureLevel { level: FEATURE_LEVEL, version: FEATURE_LEVEL_SINCE }.encode(&mut level);
        local.apply(EntryKind::FEATURE_LEVEL, &level);
        local
    }

    /// Lets time pass: advances the log time and the wall clock.
    pub fn pass(&mut self, time: Duration) {
        self.log_time = self.log_time + time;
        self.wall += time.as_millis() as i64;
    }

    fn next_id(&self) -> LogId {
        LogId::new(Term(1), self.machine.applied().index.next())
    }

    /// Applies an entry, and returns its id and the answer.
    pub fn apply(&mut self, kind: EntryKind, payload: &[u8]) -> (LogId, Bytes) {
        let id = self.next_id();
        let mut entry = BytesMut::new();
        let mut answer = BytesMut::new();
        EntryHeader { kind, id, time: self.log_time }.encode(payload, &mut entry);
        let entry = EntryRef::read(&entry).expect("it was just encoded");
        self.machine.apply(entry, &mut answer).expect("it is of this version");
        (id, answer.freeze())
    }

    /// Executes a batch and applies its entry, which must give the state that the execution has left.
    /// Returns the entry's id and the answer.
    pub fn execute(&mut self, session: Option<SessionPart<'_>>, batch: &Batch) -> (LogId, Bytes) {
        let mut state = self.machine.view();
        let at = (self.next_id(), self.log_time);
        let request = Request { session, sent: None, batch };
        let done =
            super::execute(&mut state, at, &request, &self.environment, Some(&mut *self.scripts));
        let (id, answer) = self.apply(EntryKind::COMMAND, &done.command);
        assert_eq!(self.machine.state_hash(), state.state_hash(), "the effects aren't all");
        self.published.clear();
        for (channel, effect) in Executed::decode(&done.command).iter().flat_map(Executed::effects)
        {
            if let Effect::Publish(message) = effect {
                self.published.push((channel.to_vec(), message.to_vec()));
            }
        }
        // A batch that its session repeats or refuses isn't executed. Then the answer is that of applying the entry.
        (id, done.answer.map_or(answer, Bytes::from))
    }

    /// Answers a batch as a leader does: first as its event loop, and if that gives up, as its executor.
    pub fn read(&mut self, batch: &Batch) -> Bytes {
        let mut is_on_executor = false;
        loop {
            let scripts = is_on_executor.then_some(&mut *self.scripts);
            match super::read(&self.machine, self.log_time, batch, &self.environment, scripts) {
                Ok(answer) => return answer.into(),
                Err(Unanswered::Slow) => is_on_executor = true,
                // An entry with the present log time deletes the key.
                Err(Unanswered::Expired) => drop(self.apply(EntryKind::NOOP, &[])),
            }
        }
    }

    /// Runs one command in database 0, as a read if it is one.
    pub fn outcome<W: AsRef<[u8]>>(&mut self, words: &[W]) -> CallOutcome {
        let words: Vec<Bytes> =
            words.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
        let writes = find(&words[0]).is_none_or(|entry| entry.writes());
        let calls = vec![Call::one(Database::default(), words)];
        let batch =
            Batch { wall: self.wall, seed: self.next_id().index.0, calls, ..Batch::default() };
        let answer = if writes { self.execute(None, &batch).1 } else { self.read(&batch) };
        CallOutcome::decode_all(&answer).expect("it was just encoded").remove(0)
    }

    /// Like [`Local::outcome`], but a command that would block gets the reply of its timeout.
    pub fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Reply {
        match self.outcome(words) {
            CallOutcome::Reply(reply) => reply,
            CallOutcome::Wait(_) => Reply::NullArray,
        }
    }
}
