//! Implements the state machine interface for the key-value store. `RawMachine` documents the
//! methods.
//!
//! The *backlog* consists of expired keys that haven't been deleted yet (see `expiry_backlog.rs`).
//! A command deletes one of them per step, and costs `1 + extra_steps`. A *prepared* store is the
//! result of an entry, computed in advance on a clone (see `store/prepared.rs`).

use bytes::BytesMut;
use raft_model::{DecodeError, LogTime};

use super::action::Action;
use super::command::Command;
use super::effect::{EXECUTED_RESPONSE_TAG, ExecutedCommand, put_response};
use super::item::CREATE_INDEX_FEATURE_LEVEL;
use super::operation::Operation;
use super::requirements::CommandRequirements;
use super::response::Response;
use super::snapshot::{self, StorePart};
use super::store::Store;
use super::transaction::Transaction;
use crate::machine::fields::MAX_REMOVED_PER_ENTRY;
use crate::machine::key::Key;
use crate::machine::sessions::GATE_SESSION_PREFIX;
use crate::machine::{Context, Error, RawMachine, SnapshotChunks};

/// The decoded command of a log entry.
#[derive(Debug)]
pub enum StoreCommand<'a> {
    /// A command as sent by the client. Every node executes it.
    Plain(Command<'a>, CommandRequirements),
    /// The effects of a request that the leader has executed.
    Executed(ExecutedCommand<'a>),
}

impl RawMachine for Store {
    const CUSTOM_NAME: Option<&'static str> = None;
    type Command<'a> = StoreCommand<'a>;

    #[inline(always)]
    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error> {
        if ExecutedCommand::matches_tag(command) {
            return Ok(StoreCommand::Executed(ExecutedCommand::decode(command)?));
        }
        let (command, requirements) = Command::decode_with_requirements(command)?;
        Ok(StoreCommand::Plain(command, requirements))
    }

    fn apply(&mut self, context: &Context<'_>, command: Self::Command<'_>, out: &mut BytesMut) {
        self.keeps_create_index = context.common.feature_level >= CREATE_INDEX_FEATURE_LEVEL;
        if let StoreCommand::Plain(command, _) = &command
            && let Err(rejection) = self.expire_referenced_keys(command, context)
        {
            return Response::Refused(rejection).encode(out);
        }
        match &command {
            StoreCommand::Plain(Command::Change { operation, .. }, _) => {
                if let Operation::Put { key, .. } = operation {
                    self.cover_etcd_put(key, context);
                }
                self.apply_operation(operation, context, out);
            }
            StoreCommand::Plain(Command::Transact { transaction, .. }, requirements) => {
                self.apply_transaction(transaction, requirements, context, out);
            }
            StoreCommand::Executed(executed) => {
                put_response(executed.session.as_ref(), executed.response, out);
                // If this node has already computed the resulting store, adopt it. It includes the
                // effects and the `drain_backlog` call below.
                let has_adopted = self.adopt_prepared();
                if has_adopted {
                    return;
                }
                // On a clone, save the result as the prepared store, which the original adopts at
                // this same point.
                if std::mem::take(&mut self.is_preparing) {
                    self.prepared = self.prepare(|store| {
                        store.apply_effects(executed, context);
                        store.drain_backlog(|| 1 + executed.effect_count(), context);
                    });
                    return;
                }
                self.apply_effects(executed, context);
            }
            other => unreachable!("{other:?} is handled by the session layer, not the store"),
        }
        self.drain_backlog(|| 1 + Self::extra_steps(&command), context);
    }

    fn query(&self, context: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        Ok(self.live_view(context.common).handle_query(query, out)?)
    }

    fn snapshot(&self) -> SnapshotChunks {
        snapshot::encode_chunks(self.clone())
    }

    fn restore(&mut self, context: &Context<'_>, part: &[u8]) -> Result<(), Error> {
        let restorer = self.restorer.get_or_insert_default();
        let (part, _length) = StorePart::decode(part)?;
        Ok(restorer.add_part(part, context.common)?)
    }

    fn hash(&self) -> u128 {
        self.hash_sum()
    }

    fn bytes(&self) -> u64 {
        Store::bytes(self)
    }

    fn grows(command: &Self::Command<'_>) -> bool {
        matches!(command, StoreCommand::Plain(_, requirements) if requirements.sets_values)
    }

    fn deadline(&self) -> Option<LogTime> {
        self.expiry_index.next_expiry()
    }

    #[inline(always)]
    fn expire(&mut self, context: &Context<'_>) {
        self.expire_before_command(context);
    }

    fn end_session(&mut self, context: &Context<'_>, name: &[u8]) {
        let removed_count = self.remove_session_keys(name);
        context.count_steps(removed_count);
    }

    fn part_len(bytes: &[u8]) -> Result<usize, DecodeError> {
        StorePart::decode(bytes).map(|(_, length)| length)
    }

    fn finish_restore(&mut self) {
        *self = self.restorer.take().unwrap_or_default().finish();
    }

    fn clean_up(&mut self, context: &Context<'_>) {
        self.drain_backlog(|| MAX_REMOVED_PER_ENTRY, context);
    }

    fn key_count(&self) -> u64 {
        self.len()
    }

    fn extra_steps(command: &Self::Command<'_>) -> usize {
        match command {
            StoreCommand::Plain(_, requirements) => {
                requirements.condition_count
                    + requirements.compared_range_keys
                    + requirements.action_count
                    + requirements.deleted_range_keys
            }
            StoreCommand::Executed(executed) => executed.effect_count(),
        }
    }

    fn is_always_cached(response: &[u8]) -> bool {
        response.first() == Some(&EXECUTED_RESPONSE_TAG)
    }

    fn attaches_to_foreign_session(
        command: &Self::Command<'_>,
        is_foreign: &dyn Fn(&[u8]) -> bool,
    ) -> bool {
        matches!(command, StoreCommand::Plain(Command::Transact { transaction, .. }, requirements)
            if requirements.puts_with_session && attaches_to_foreign_session(transaction, is_foreign))
    }

    fn take_changed_session(&mut self) -> Option<(Key, bool)> {
        let name = self.expiry_index.pop_changed_session()?;
        let has_keys = self.expiry_index.session_key_count(name.as_bytes()) > 0;
        Some((name, has_keys))
    }
}

impl Store {
    /// Lets the journal cover a key if an etcd client puts it, since such clients can read earlier
    /// revisions. Only the session's name identifies a simple etcd put.
    #[inline(always)]
    pub(super) fn cover_etcd_put(&mut self, key: &[u8], context: &Context<'_>) {
        if context.session().is_some_and(|name| name.starts_with(GATE_SESSION_PREFIX.as_bytes())) {
            self.journal.cover(key);
        }
    }
}

/// Whether an action in either branch attaches a key to a session of another user, as determined by
/// `is_foreign`.
fn attaches_to_foreign_session(
    transaction: &Transaction<'_>,
    is_foreign: &dyn Fn(&[u8]) -> bool,
) -> bool {
    transaction.actions(true).chain(transaction.actions(false)).any(|action| match action {
        Action::PutWithSession { session, .. } => is_foreign(session),
        Action::Nested(nested) => attaches_to_foreign_session(&nested, is_foreign),
        _ => false,
    })
}
