//! Tests of the key-value state machine through its public interface, and their shared helpers.

mod actions;
mod changes;
mod checkpoints;
mod create_index;
mod defragmentation;
mod encodings;
mod errors;
mod events;
mod exactly_once;
mod expiry;
mod expiry_backlog;
mod expiry_checks;
mod inspections;
mod leases;
mod maps;
mod operations;
mod permissions;
mod plain_put;
mod properties;
mod put_with_session;
mod queries;
mod ranges;
mod reference_model;
mod replay;
mod session_budgets;
mod session_nonces;
mod session_owners;
mod snapshots;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{
    DecodeError, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, MAX_ENTRY_BYTES, Term,
};

use super::*;
use crate::machine::users::{FOREIGN_SESSION_RESPONSE, SESSION_OWNERS_FEATURE_LEVEL};

/// One second of log time, in nanoseconds.
const SECOND: u64 = 1_000_000_000;

/// A state machine to which a test applies entries in sequence.
#[derive(Debug, Default)]
struct TestReplica {
    machine: Machine,
    /// The log time of the next entry, in nanoseconds.
    time: u64,
}

impl TestReplica {
    /// Creates an empty replica whose entries carry the given log time.
    fn at_time(time: u64) -> TestReplica {
        TestReplica { time, ..TestReplica::default() }
    }

    /// Builds the example state of tests/data/state-vectors.md.
    fn example() -> TestReplica {
        let mut replica = TestReplica::at_time(1_700_000_000 * SECOND);
        replica.put(b"user:1", b"ann");
        replica.put(b"a key that is longer than one node of the tree holds", b"");
        let operation = Operation::Increment { key: b"counter", by: 41 };
        replica.apply_command(&session_write(session("client", 1_600_000_000), 1, operation));
        replica
    }

    /// Applies an entry of `kind` at the current log time.
    fn apply_entry(
        &mut self,
        kind: EntryKind,
        payload: &[u8],
    ) -> Result<(ApplyResult, Vec<u8>), ApplyError> {
        let id = LogId::new(Term(3), self.machine.applied().index.next());
        let bytes = encode_entry(kind, id, LogTime(self.time), payload);
        let mut response = BytesMut::new();
        let apply_result = self.machine.apply(EntryRef::read(&bytes).unwrap(), &mut response)?;
        Ok((apply_result, response.to_vec()))
    }

    /// Applies a command that [`check_command`] accepts. Returns the index of the entry that
    /// executed it, and the encoded response.
    fn apply_command(&mut self, command: &Command<'_>) -> (Index, Vec<u8>) {
        self.apply_command_as(None, command)
    }

    /// Like `apply_command`, for a command sent by `user`.
    fn apply_command_as(&mut self, user: Option<&str>, command: &Command<'_>) -> (Index, Vec<u8>) {
        let command = &encode_command(command);
        check_command(command, 1 << 20).unwrap();
        let result = match user.map(|user| UserCommand::new(user, command, false)) {
            Some(user_command) => self.apply_entry(EntryKind::USER_COMMAND, &user_command.encode()),
            None => self.apply_entry(EntryKind::COMMAND, command),
        };
        let (apply_result, response) = result.unwrap();
        let ApplyResult::Answered { id } = apply_result else { panic!("{apply_result:?}") };
        (id.index, response)
    }

    /// Applies a command and decodes the response. The buffer is leaked, so that tests need no
    /// lifetimes.
    fn execute(&mut self, command: &Command<'_>) -> Response<'static> {
        Response::decode(self.apply_command(command).1.leak()).unwrap()
    }

    /// Applies a transaction without a session.
    fn transact(&mut self, build: impl FnOnce(&mut TransactionBuilder)) -> Response<'static> {
        self.execute(&Command::Transact { session: None, transaction: transaction(build) })
    }

    fn condition_holds(&mut self, condition: &Condition<'_>) -> bool {
        matches!(
            self.transact(|txn| _ = txn.require(condition)),
            Response::Transacted { matched: true, .. }
        )
    }

    /// Applies a write without a session.
    fn apply_operation(&mut self, operation: Operation<'_>) -> Response<'static> {
        self.execute(&Command::Change { session: None, operation })
    }

    /// Applies a write without a session, and asserts its response.
    fn assert_response(&mut self, operation: Operation<'_>, expected: &Response<'_>) {
        assert_eq!(&self.apply_operation(operation), expected, "{operation:?}");
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.apply_operation(Operation::Put { key, value });
    }

    fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.machine.view().get(key).map(|item| item.value.to_vec())
    }

    fn apply_settings(&mut self, settings: Settings) {
        self.apply_entry(EntryKind::SETTINGS, &settings.encode()).unwrap();
    }

    /// Applies an entry that raises the feature level, which determines the commands that the log
    /// may contain.
    fn raise_feature_level(&mut self, level: u32) -> ApplyResult {
        let payload = encode_to_vec(|out| FeatureLevel { level, version: "0.3.0" }.encode(out));
        self.apply_entry(EntryKind::FEATURE_LEVEL, &payload).unwrap().0
    }

    fn query(&self, query: &Query<'_>) -> Vec<u8> {
        self.query_raw(&encode_to_vec(|out| query.encode(out)))
    }

    /// Returns the response to an encoded query of any kind.
    fn query_raw(&self, query: &[u8]) -> Vec<u8> {
        let mut out = BytesMut::new();
        self.machine.query(query, &mut out).unwrap();
        out.to_vec()
    }
}

fn encode_to_vec(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    bytes
}

fn encode_command(command: &Command<'_>) -> Vec<u8> {
    encode_to_vec(|out| command.encode(out))
}

fn encode_entry(kind: EntryKind, id: LogId, time: LogTime, payload: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::new();
    EntryHeader { kind, id, time }.encode(payload, &mut bytes);
    bytes
}

/// Returns the id of a session opened at the given second of log time.
const fn session(name: &str, opened_at_secs: u64) -> SessionId<'_> {
    SessionId { name: name.as_bytes(), opened_at: LogTime(opened_at_secs * SECOND) }
}

/// Builds a write in a session that has acknowledged no responses yet.
fn session_write<'a>(id: SessionId<'a>, seq: u64, operation: Operation<'a>) -> Command<'a> {
    Command::Change { session: Some(SessionHeader { id, number: seq, lowest: 1 }), operation }
}

const fn ttl_secs(seconds: u64) -> ExpiryPolicy {
    ExpiryPolicy::TimeToLive(Duration::from_secs(seconds))
}

const fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Action<'a> {
    Action::Change(Operation::Put { key, value })
}

const fn increment(key: &[u8]) -> Action<'_> {
    Action::Change(Operation::Increment { key, by: 1 })
}

fn txn_builder(build: impl FnOnce(&mut TransactionBuilder)) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    build(&mut builder);
    builder
}

/// Builds a transaction. The builder is leaked, so that tests need no lifetimes.
fn transaction(build: impl FnOnce(&mut TransactionBuilder)) -> Transaction<'static> {
    Box::leak(Box::new(txn_builder(build))).transaction().unwrap()
}

/// Builds an unconditional nested transaction with the given actions.
fn nested(actions: &[Action<'_>]) -> Action<'static> {
    Action::Nested(transaction(|txn| actions.iter().for_each(|action| _ = txn.then_do(action))))
}
