//! Tests of the state machine through its public interface.

mod actions;
mod backlog;
mod changes;
mod checkpoints;
mod creation;
mod encodings;
mod errors;
mod events;
mod exactly_once;
mod expired;
mod inspections;
mod leases;
mod lifetimes;
mod maps;
mod operations;
mod others_sessions;
mod owners;
mod permissions;
mod properties;
mod queries;
mod ranges;
mod snapshots;
mod transactions;
mod twin;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{
    EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, MAX_ENTRY_BYTES, Malformed, Term,
};

use super::*;
use crate::machine::users::{FOREIGN_SESSION_ANSWER, OWNERS_LEVEL};

/// One second of log time.
const SECOND: u64 = 1_000_000_000;

/// A machine to which a test applies entries, one after the other.
#[derive(Debug, Default)]
struct Fed {
    machine: Machine,
    time: u64,
}

impl Fed {
    /// An empty machine whose entries have this log time.
    fn at(time: u64) -> Fed {
        Fed { time, ..Fed::default() }
    }

    /// The example of tests/data/state-vectors.md.
    fn example() -> Fed {
        let mut fed = Fed::at(1_700_000_000 * SECOND);
        fed.put(b"user:1", b"ann");
        fed.put(b"a key that is longer than one node of the tree holds", b"");
        let operation = Operation::Increment { key: b"counter", by: 41 };
        fed.command(&numbered(session("client", 1_600_000_000), 1, operation));
        fed
    }

    /// Applies an entry of `kind` at the present time.
    fn entry(&mut self, kind: EntryKind, payload: &[u8]) -> Result<(Applied, Vec<u8>), ApplyError> {
        let id = LogId::new(Term(3), self.machine.applied().index.next());
        let bytes = entry(kind, id, LogTime(self.time), payload);
        let mut answer = BytesMut::new();
        let applied = self.machine.apply(EntryRef::read(&bytes).unwrap(), &mut answer)?;
        Ok((applied, answer.to_vec()))
    }

    /// Applies a command that [`check_command`] accepts. Returns the entry that carried it out, and
    /// the answer.
    fn command(&mut self, command: &Command<'_>) -> (Index, Vec<u8>) {
        self.command_of(None, command)
    }

    /// The same for a command that this user has sent.
    fn command_of(&mut self, user: Option<&str>, command: &Command<'_>) -> (Index, Vec<u8>) {
        let command = &encoded(command);
        check_command(command, 1 << 20).unwrap();
        let entry = match user.map(|user| UserCommand { opens_shared: false, user, command }) {
            Some(signed) => self.entry(EntryKind::USER_COMMAND, &signed.encode()),
            None => self.entry(EntryKind::COMMAND, command),
        };
        let (applied, answer) = entry.unwrap();
        let Applied::Answered { id } = applied else { panic!("{applied:?}") };
        (id.index, answer)
    }

    /// Returns the answer to a command. It is leaked, so that tests need no lifetimes.
    fn answer(&mut self, command: &Command<'_>) -> Answer<'static> {
        Answer::decode(self.command(command).1.leak()).unwrap()
    }

    /// Applies a transaction without a session.
    fn transact(&mut self, build: impl FnOnce(&mut TransactionBuilder)) -> Answer<'static> {
        self.answer(&Command::Transact { session: None, transaction: transaction(build) })
    }

    fn holds(&mut self, condition: &Condition<'_>) -> bool {
        matches!(
            self.transact(|it| _ = it.require(condition)),
            Answer::Transacted { matched: true, .. }
        )
    }

    /// Applies a change without a session.
    fn apply(&mut self, operation: Operation<'_>) -> Answer<'static> {
        self.answer(&Command::Change { session: None, operation })
    }

    /// The same, and checks the answer.
    fn change(&mut self, operation: Operation<'_>, expected: &Answer<'_>) {
        assert_eq!(&self.apply(operation), expected, "{operation:?}");
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.apply(Operation::Put { key, value });
    }

    fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.machine.view().get(key).map(|item| item.value.to_vec())
    }

    fn set(&mut self, settings: Settings) {
        self.entry(EntryKind::SETTINGS, &settings.encode()).unwrap();
    }

    fn raise(&mut self, level: u32) -> Applied {
        let payload = written(|out| FeatureLevel { level, version: "0.3.0" }.encode(out));
        self.entry(EntryKind::FEATURE_LEVEL, &payload).unwrap().0
    }

    fn query(&self, query: &Query<'_>) -> Vec<u8> {
        self.ask(&written(|out| query.encode(out)))
    }

    /// The answer to an encoded query of any kind.
    fn ask(&self, query: &[u8]) -> Vec<u8> {
        let mut out = BytesMut::new();
        self.machine.query(query, &mut out).unwrap();
        out.to_vec()
    }
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    bytes
}

fn encoded(command: &Command<'_>) -> Vec<u8> {
    written(|out| command.encode(out))
}

fn entry(kind: EntryKind, id: LogId, time: LogTime, payload: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::new();
    EntryHeader { kind, id, time }.encode(payload, &mut bytes);
    bytes
}

/// The session that was opened at this second of log time.
const fn session(name: &str, second: u64) -> SessionId<'_> {
    SessionId { name: name.as_bytes(), opened_at: LogTime(second * SECOND) }
}

/// A change in a session that still waits for all its answers.
fn numbered<'a>(id: SessionId<'a>, number: u64, operation: Operation<'a>) -> Command<'a> {
    Command::Change { session: Some(SessionPart { id, number, lowest: 1 }), operation }
}

const fn seconds(seconds: u64) -> Lifetime {
    Lifetime::TimeToLive(Duration::from_secs(seconds))
}

const fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Action<'a> {
    Action::Change(Operation::Put { key, value })
}

const fn increment(key: &[u8]) -> Action<'_> {
    Action::Change(Operation::Increment { key, by: 1 })
}

fn built(build: impl FnOnce(&mut TransactionBuilder)) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    build(&mut builder);
    builder
}

/// The builder is leaked, as answers are.
fn transaction(build: impl FnOnce(&mut TransactionBuilder)) -> Transaction<'static> {
    Box::leak(Box::new(built(build))).transaction().unwrap()
}

/// A nested transaction with these steps.
fn nested(then: &[Action<'_>]) -> Action<'static> {
    Action::Nested(transaction(|it| then.iter().for_each(|action| _ = it.then_do(action))))
}
