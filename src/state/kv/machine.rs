//! The store as a state machine.

use bytes::BytesMut;
use raft_model::{LogTime, Malformed};

use super::action::Action;
use super::answer::Answer;
use super::command::Command;
use super::effect::{EXECUTED_ANSWER, Executed, put_answer};
use super::item::CREATION_LEVEL;
use super::operation::Operation;
use super::requirements::Requirements;
use super::snapshot::{self, Part};
use super::store::Store;
use super::transaction::Transaction;
use crate::machine::fields::MAX_REMOVED;
use crate::machine::key::Key;
use crate::machine::sessions::GATE_SESSION_PREFIX;
use crate::machine::{Chunks, Context, Error, Native};

/// A command of an entry.
#[derive(Debug)]
pub enum Decoded<'a> {
    /// A command as the client has sent it. Each node carries it out.
    Plain(Command<'a>, Requirements),
    /// The effects of a request that the leader has executed.
    Executed(Executed<'a>),
}

impl Native for Store {
    const OWN_NAME: Option<&'static str> = None;
    type Command<'a> = Decoded<'a>;

    #[inline(always)]
    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error> {
        if Executed::is_kind_of(command) {
            return Ok(Decoded::Executed(Executed::decode(command)?));
        }
        let (command, required) = Command::read(command)?;
        Ok(Decoded::Plain(command, required))
    }

    fn apply(&mut self, context: &Context<'_>, command: Self::Command<'_>, out: &mut BytesMut) {
        self.keeps_creation = context.common.feature_level >= CREATION_LEVEL;
        if let Decoded::Plain(command, _) = &command
            && let Err(refusal) = self.expire_named(command, context)
        {
            return Answer::Refused(refusal).encode(out);
        }
        match &command {
            Decoded::Plain(Command::Change { operation, .. }, _) => {
                if is_put_of_etcd(operation, context) {
                    self.journal.cover(operation.key());
                }
                self.change(operation, context, out);
            }
            Decoded::Plain(Command::Transact { transaction, .. }, required) => {
                self.transact(transaction, required, context, out);
            }
            Decoded::Executed(executed) => {
                put_answer(executed.session.as_ref(), executed.answer, out);
                // A prepared store already includes the effects, and also the `expire_after` below.
                let has_adopted = self.adopt();
                if has_adopted {
                    return;
                }
                // On a clone, keep the store of this very point, where the original will adopt it.
                if std::mem::take(&mut self.is_preparing) {
                    self.prepared = self.prepare(|store| {
                        store.apply_effects(executed, context);
                        store.expire_after(|| 1 + executed.count(), context);
                    });
                    return;
                }
                self.apply_effects(executed, context);
            }
            other => unreachable!("{other:?} isn't for the machine"),
        }
        self.expire_after(|| 1 + Self::steps(&command), context);
    }

    fn query(&self, context: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        Ok(self.living(context.common).answer(query, out)?)
    }

    fn snapshot(&self) -> Chunks {
        snapshot::chunks(self.clone())
    }

    fn restore(&mut self, context: &Context<'_>, part: &[u8]) -> Result<(), Error> {
        let restoring = self.restoring.get_or_insert_default();
        let (part, _length) = Part::decode(part)?;
        Ok(restoring.take(part, context.common)?)
    }

    fn hash(&self) -> u128 {
        self.sum()
    }

    fn bytes(&self) -> u64 {
        Store::bytes(self)
    }

    fn grows(command: &Self::Command<'_>) -> bool {
        matches!(command, Decoded::Plain(_, required) if required.sets_values)
    }

    fn deadline(&self) -> Option<LogTime> {
        self.expirations.due()
    }

    fn expire(&mut self, context: &Context<'_>) {
        self.expire_before(context);
    }

    fn end_session(&mut self, context: &Context<'_>, name: &[u8]) {
        let removed = self.remove_with_session(name);
        context.count_steps(removed);
    }

    fn part_bytes(bytes: &[u8]) -> Result<usize, Malformed> {
        Part::decode(bytes).map(|(_, length)| length)
    }

    fn restored(&mut self) {
        *self = self.restoring.take().unwrap_or_default().finish();
    }

    fn clean_up(&mut self, context: &Context<'_>) {
        self.expire_after(|| MAX_REMOVED, context);
    }

    fn keys(&self) -> u64 {
        self.len()
    }

    fn steps(command: &Self::Command<'_>) -> usize {
        match command {
            Decoded::Plain(_, required) => {
                required.comparisons + required.range_keys + required.steps + required.deleted_keys
            }
            Decoded::Executed(executed) => executed.count(),
        }
    }

    fn remembers_long(answer: &[u8]) -> bool {
        answer.first() == Some(&EXECUTED_ANSWER)
    }

    fn gives_to(command: &Self::Command<'_>, is_foreign: &dyn Fn(&[u8]) -> bool) -> bool {
        matches!(command, Decoded::Plain(Command::Transact { transaction, .. }, required)
            if required.puts_with_session && puts_with(transaction, is_foreign))
    }

    fn take_changed_session(&mut self) -> Option<(Key, bool)> {
        let name = self.expirations.take_changed()?;
        let has_keys = self.expirations.count(name.bytes()) > 0;
        Some((name, has_keys))
    }
}

/// A gate sends the simplest puts of etcd as plain commands, so only the name of the session shows
/// that a put comes from a client of etcd.
fn is_put_of_etcd(operation: &Operation<'_>, context: &Context<'_>) -> bool {
    let is_of_gate = |session: &[u8]| session.starts_with(GATE_SESSION_PREFIX.as_bytes());
    matches!(operation, Operation::Put { .. }) && context.session().is_some_and(is_of_gate)
}

/// Whether an action in either branch attaches a key to a session for which `is_foreign` holds.
fn puts_with(transaction: &Transaction<'_>, is_foreign: &dyn Fn(&[u8]) -> bool) -> bool {
    transaction.actions(true).chain(transaction.actions(false)).any(|action| match action {
        Action::PutWithSession { session, .. } => is_foreign(session),
        Action::Nested(nested) => puts_with(&nested, is_foreign),
        _ => false,
    })
}
