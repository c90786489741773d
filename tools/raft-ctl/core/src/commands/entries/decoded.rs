//! Zero-copy decoding of a log entry. Filters and statistics work on this form, without formatting
//! it.

use std::borrow::Cow;

use raft_model::{ConfigurationEntry, EntryKind, EntryRef};
use raft_state::kv::{
    Action, Command, Effect, ExecutedCommand, ExpiryPolicy, Operation, PermissionChange,
    SessionHeader, Transaction, UserCommand,
};
use raft_state::machine::custom;

pub(in crate::commands) struct DecodedEntry<'a> {
    pub(in crate::commands) entry: EntryRef<'a>,
    /// Entries record their user only while permissions are enabled.
    pub(in crate::commands) user: Option<&'a str>,
    pub(super) body: EntryBody<'a>,
}

pub(super) enum EntryBody<'a> {
    /// A key-value store command, which each node evaluates.
    Command(Command<'a>),
    /// The effects of a Redis command or etcd call, which only the leader executed.
    Executed(ExecutedCommand<'a>),
    /// A command of a custom state machine.
    Custom { machine: &'a str, session: Option<SessionHeader<'a>>, command: &'a [u8] },
    /// Any other entry, including those that this version can't decode.
    Internal,
}

/// A write that an entry requests.
#[derive(Clone, Copy)]
pub(in crate::commands) enum KeyWrite<'a> {
    Key {
        key: &'a [u8],
        value_bytes: usize,
    },
    /// A range deletion. An empty `to` means that the range is unbounded.
    Range {
        from: &'a [u8],
        to: &'a [u8],
    },
}

impl<'a> DecodedEntry<'a> {
    pub(in crate::commands) fn new(entry: EntryRef<'a>) -> DecodedEntry<'a> {
        let (user, command) = match entry.kind() {
            EntryKind::COMMAND => (None, Some(entry.payload())),
            EntryKind::USER_COMMAND => {
                let user_command = UserCommand::decode(entry.payload()).ok();
                user_command.map(|user_command| (user_command.user, user_command.command)).unzip()
            }
            EntryKind::PERMISSIONS => (permission_author(entry.payload()), None),
            EntryKind::CONFIGURATION => (ConfigurationEntry::author_of(entry.payload()), None),
            _ => (None, None),
        };
        DecodedEntry {
            entry,
            user,
            body: command.and_then(EntryBody::decode).unwrap_or(EntryBody::Internal),
        }
    }

    /// Returns the name of the type in text output.
    pub(in crate::commands) fn display_name(&self) -> Cow<'static, str> {
        match self.type_name() {
            Cow::Borrowed(name) => Cow::Borrowed(display_name(name)),
            unknown => unknown,
        }
    }

    /// Returns the name of the type in JSON: that of the command, or else of the entry kind.
    pub(in crate::commands) fn type_name(&self) -> Cow<'static, str> {
        let kind = self.entry.kind();
        let name = match &self.body {
            EntryBody::Command(command) => Some(command.name()),
            EntryBody::Executed(_) => Some("exec"),
            EntryBody::Custom { .. } => Some("apply"),
            EntryBody::Internal if kind == EntryKind::PERMISSIONS => {
                self.permission_change().map(|change| change.name())
            }
            EntryBody::Internal => None,
        };
        name.or(kind.name()).map_or_else(|| format!("kind {}", kind.0).into(), Cow::Borrowed)
    }

    fn permission_change(&self) -> Option<PermissionChange<'a>> {
        let payload =
            (self.entry.kind() == EntryKind::PERMISSIONS).then(|| self.entry.payload())?;
        PermissionChange::decode_entry(payload).ok().map(|(change, _)| change)
    }

    pub(super) const fn session(&self) -> Option<SessionHeader<'a>> {
        match self.body {
            EntryBody::Command(
                Command::Change { session, .. } | Command::Transact { session, .. },
            )
            | EntryBody::Executed(ExecutedCommand { session, .. })
            | EntryBody::Custom { session, .. } => session,
            EntryBody::Command(_) | EntryBody::Internal => None,
        }
    }

    /// Calls `visit` for each write, in whichever branch of a transaction may run.
    pub(in crate::commands) fn for_each_write(&self, visit: &mut impl FnMut(KeyWrite<'a>)) {
        match &self.body {
            EntryBody::Command(Command::Change { operation, .. }) => {
                KeyWrite::for_each_in(Action::Change(*operation), visit);
            }
            EntryBody::Command(Command::Transact { transaction, .. }) => {
                KeyWrite::for_each_in(Action::Nested(*transaction), visit);
            }
            EntryBody::Executed(executed) => {
                executed.effects().filter_map(KeyWrite::from_effect).for_each(visit)
            }
            EntryBody::Command(_) | EntryBody::Custom { .. } | EntryBody::Internal => {}
        }
    }

    /// Whether the entry's effect depends on the current keys, sessions or users.
    pub(super) fn is_conditional(&self) -> bool {
        match self.body {
            EntryBody::Command(Command::Change { operation, .. }) => {
                may_fail(Action::Change(operation))
            }
            EntryBody::Command(Command::Transact { transaction, .. }) => {
                may_fail(Action::Nested(transaction))
            }
            EntryBody::Command(Command::OpenSession { .. } | Command::CloseSession(_)) => true,
            EntryBody::Internal => {
                self.permission_change().is_some_and(|change| change != PermissionChange::Disable)
            }
            EntryBody::Executed(_) | EntryBody::Custom { .. } => false,
        }
    }
}

impl<'a> EntryBody<'a> {
    fn decode(command: &'a [u8]) -> Option<EntryBody<'a>> {
        if ExecutedCommand::matches_tag(command) {
            return ExecutedCommand::decode(command).ok().map(EntryBody::Executed);
        }
        // A custom state machine's commands are prefixed with its name.
        let (Some(machine), rest) = custom::split_machine_name(command).ok()? else {
            return Command::decode(command).ok().map(EntryBody::Command);
        };
        let (session, command) = custom::split_command(rest).ok()?;
        Some(EntryBody::Custom { machine, session, command })
    }
}

impl<'a> KeyWrite<'a> {
    pub(super) fn for_each_in(action: Action<'a>, visit: &mut impl FnMut(KeyWrite<'a>)) {
        match action {
            Action::Change(operation) | Action::Attempt(operation) => {
                let value_bytes = operation.value().map_or(0, <[u8]>::len);
                visit(KeyWrite::Key { key: operation.key(), value_bytes });
            }
            Action::Replace { key, value } | Action::PutWithSession { key, value, .. } => {
                visit(KeyWrite::Key { key, value_bytes: value.len() });
            }
            Action::DeleteRange { from, to, .. } => visit(KeyWrite::Range { from, to }),
            Action::Nested(transaction) => {
                for action in reachable_actions(&transaction) {
                    KeyWrite::for_each_in(action, visit);
                }
            }
            _ => {}
        }
    }

    pub(super) fn from_effect((key, effect): (&'a [u8], Effect<'a>)) -> Option<KeyWrite<'a>> {
        let value_bytes = match effect {
            Effect::Publish(_) | Effect::Compact(_) => return None,
            Effect::Put(value) | Effect::JournaledPut { value, .. } => value.len(),
            Effect::Patch { bytes, .. } => bytes.len(),
            Effect::SetField { field, value, .. } => field.len() + value.len(),
            _ => 0,
        };
        Some(KeyWrite::Key { key, value_bytes })
    }
}

/// Replaces the older words that JSON keeps for two types.
pub(in crate::commands) fn display_name(type_name: &str) -> &str {
    match type_name {
        "founding" => "bootstrap",
        "point" => "checkpoint",
        name => name,
    }
}

/// Returns the admin who sent a change of users or roles, if the entry shows that.
fn permission_author(payload: &[u8]) -> Option<&str> {
    match PermissionChange::decode_entry(payload).ok()? {
        // The leader accepts this change only from the user that it names.
        (PermissionChange::Enable { by }, _) => Some(by),
        (_, author) => author,
    }
}

/// Returns the actions of the `then` branch, followed by those of the `else` branch. Without
/// conditions, the latter never runs: `import` uses it to have an action checked.
pub(super) fn reachable_actions<'a>(
    transaction: &Transaction<'a>,
) -> impl Iterator<Item = Action<'a>> {
    let has_conditions = transaction.conditions().next().is_some();
    transaction.actions(true).chain(transaction.actions(false).filter(move |_| has_conditions))
}

/// Whether the action may have no effect, depending on the state to which it is applied.
fn may_fail(action: Action<'_>) -> bool {
    match action {
        Action::Change(operation) | Action::Attempt(operation) => match operation {
            Operation::Put { .. } | Operation::Delete { .. } => false,
            Operation::PutFor { lifetime, .. } => lifetime == ExpiryPolicy::Session,
            Operation::CompareAndSwap { .. }
            | Operation::Increment { .. }
            | Operation::SetLifetime { .. } => true,
        },
        Action::Nested(transaction) => {
            transaction.conditions().next().is_some()
                || reachable_actions(&transaction).any(may_fail)
        }
        Action::Get { .. } | Action::Replace { .. } | Action::DeleteRange { .. } => false,
        _ => true,
    }
}
