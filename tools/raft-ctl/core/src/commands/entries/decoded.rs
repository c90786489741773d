//! Decodes an entry without copying or formatting it, which is all that filters and statistics need.

use std::borrow::Cow;

use raft_model::{EntryKind, EntryRef};
use raft_state::kv::{
    Action, Command, Effect, Executed, Lifetime, Operation, PermissionChange, SessionPart,
    Transaction, UserCommand,
};
use raft_state::machine::own;

pub(in crate::commands) struct Decoded<'a> {
    pub(in crate::commands) entry: EntryRef<'a>,
    /// Entries name their user only while permissions are on.
    pub(in crate::commands) user: Option<&'a str>,
    pub(super) body: Body<'a>,
}

pub(super) enum Body<'a> {
    /// A command of the store, which each node evaluates.
    Command(Command<'a>),
    /// The effects of what the leader has executed.
    Executed(Executed<'a>),
    /// A command of a program's own machine.
    Own { machine: &'a str, session: Option<SessionPart<'a>>, command: &'a [u8] },
    /// Anything else, including what this version can't read.
    Housekeeping,
}

/// A write that an entry asks for.
#[derive(Clone, Copy)]
pub(in crate::commands) enum Write<'a> {
    Key {
        key: &'a [u8],
        value_bytes: usize,
    },
    /// The deletion of a range. An empty `to` means that it has no end.
    Range {
        from: &'a [u8],
        to: &'a [u8],
    },
}

impl<'a> Decoded<'a> {
    pub(in crate::commands) fn of(entry: EntryRef<'a>) -> Decoded<'a> {
        let (user, command) = match entry.kind() {
            EntryKind::COMMAND => (None, Some(entry.payload())),
            EntryKind::USER_COMMAND => {
                let sent = UserCommand::decode(entry.payload()).ok();
                sent.map(|sent| (sent.user, sent.command)).unzip()
            }
            _ => (None, None),
        };
        Decoded { entry, user, body: command.and_then(Body::of).unwrap_or(Body::Housekeeping) }
    }

    /// The name of the command, or else of the kind of entry.
    pub(in crate::commands) fn type_name(&self) -> Cow<'static, str> {
        let kind = self.entry.kind();
        let name = match &self.body {
            Body::Command(command) => Some(command.name()),
            Body::Executed(_) => Some("exec"),
            Body::Own { .. } => Some("apply"),
            Body::Housekeeping if kind == EntryKind::PERMISSIONS => {
                PermissionChange::decode(self.entry.payload()).ok().map(|change| change.name())
            }
            Body::Housekeeping => None,
        };
        name.or(kind.name()).map_or_else(|| format!("kind {}", kind.0).into(), Cow::Borrowed)
    }

    pub(super) const fn session(&self) -> Option<SessionPart<'a>> {
        match self.body {
            Body::Command(Command::Change { session, .. } | Command::Transact { session, .. })
            | Body::Executed(Executed { session, .. })
            | Body::Own { session, .. } => session,
            Body::Command(_) | Body::Housekeeping => None,
        }
    }

    /// Calls `each` for the writes, in both branches of a transaction.
    pub(in crate::commands) fn each_write(&self, each: &mut impl FnMut(Write<'a>)) {
        match &self.body {
            Body::Command(Command::Change { operation, .. }) => {
                Write::each_of(Action::Change(*operation), each);
            }
            Body::Command(Command::Transact { transaction, .. }) => {
                Write::each_of(Action::Nested(*transaction), each);
            }
            Body::Executed(executed) => {
                executed.effects().filter_map(Write::of_effect).for_each(each)
            }
            Body::Command(_) | Body::Own { .. } | Body::Housekeeping => {}
        }
    }

    /// Whether it depends on the keys' values that its writes happen.
    pub(super) fn is_conditional(&self) -> bool {
        match self.body {
            Body::Command(Command::Change { operation, .. }) => may_fail(Action::Change(operation)),
            Body::Command(Command::Transact { transaction, .. }) => {
                may_fail(Action::Nested(transaction))
            }
            _ => false,
        }
    }
}

impl<'a> Body<'a> {
    fn of(command: &'a [u8]) -> Option<Body<'a>> {
        if Executed::is_kind_of(command) {
            return Executed::decode(command).ok().map(Body::Executed);
        }
        // A command of another machine begins with that machine's name.
        let (Some(machine), rest) = own::split_name(command).ok()? else {
            return Command::decode(command).ok().map(Body::Command);
        };
        let (session, command) = own::split_command(rest).ok()?;
        Some(Body::Own { machine, session, command })
    }
}

impl<'a> Write<'a> {
    pub(super) fn each_of(action: Action<'a>, each: &mut impl FnMut(Write<'a>)) {
        match action {
            Action::Change(operation) | Action::Attempt(operation) => {
                let value_bytes = operation.value().map_or(0, <[u8]>::len);
                each(Write::Key { key: operation.key(), value_bytes });
            }
            Action::Replace { key, value } | Action::PutWithSession { key, value, .. } => {
                each(Write::Key { key, value_bytes: value.len() });
            }
            Action::DeleteRange { from, to, .. } => each(Write::Range { from, to }),
            Action::Nested(transaction) => {
                for action in all_actions(&transaction) {
                    Write::each_of(action, each);
                }
            }
            _ => {}
        }
    }

    pub(super) fn of_effect((key, effect): (&'a [u8], Effect<'a>)) -> Option<Write<'a>> {
        let value_bytes = match effect {
            Effect::Publish(_) | Effect::Compact(_) => return None,
            Effect::Put(value) | Effect::JournaledPut { value, .. } => value.len(),
            Effect::Patch { bytes, .. } => bytes.len(),
            Effect::SetField { field, value, .. } => field.len() + value.len(),
            _ => 0,
        };
        Some(Write::Key { key, value_bytes })
    }
}

pub(super) fn all_actions<'a>(transaction: &Transaction<'a>) -> impl Iterator<Item = Action<'a>> {
    transaction.actions(true).chain(transaction.actions(false))
}

fn may_fail(action: Action<'_>) -> bool {
    match action {
        Action::Change(operation) | Action::Attempt(operation) => match operation {
            Operation::Put { .. } | Operation::Delete { .. } => false,
            Operation::PutFor { lifetime, .. } => lifetime == Lifetime::Session,
            Operation::CompareAndSwap { .. }
            | Operation::Increment { .. }
            | Operation::SetLifetime { .. } => true,
        },
        Action::Nested(transaction) => {
            transaction.conditions().next().is_some() || all_actions(&transaction).any(may_fail)
        }
        Action::Get { .. } | Action::Replace { .. } | Action::DeleteRange { .. } => false,
        _ => true,
    }
}
