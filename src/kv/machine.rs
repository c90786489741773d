//! The state machine: what committed entries do to the state.

use std::ops::Deref;
use std::sync::Arc;

use bytes::BytesMut;

use super::answer::Answer;
use super::change::Context;
use super::checkpoint::{Checkpoint, CheckpointReport, FEATURE_LEVEL, FeatureLevel};
use super::command::{Command, SessionPart};
use super::item::CREATION_LEVEL;
use super::key::Key;
use super::permission_change::PermissionChange;
use super::requirements::Requirements;
use super::session::{Admission, Moment};
use super::settings::Settings;
use super::state::{Effects, State};
use super::store::Store;
use super::user_command::{FOREIGN_SESSION_ANSWER, UserCommand};
use crate::model::{Bootstrap, EntryKind, EntryRef, Index, LogId, LogTime, Malformed};

/// The replicated state machine. It applies every committed entry exactly once, in order. Nothing
/// else changes it, so the same entries give the same state and the same answers on every node.
///
/// ```
/// use bytes::BytesMut;
/// use raft_node::kv::{Answer, Command, Machine, Operation};
/// use raft_node::model::{EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
///
/// let mut command = Vec::new();
/// let operation = Operation::Put { key: b"k", value: b"v" };
/// Command::Change { session: None, operation }.encode(&mut command);
/// let id = LogId::new(Term(1), Index(1));
/// let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(5) };
/// let mut entry = BytesMut::new();
/// header.encode(&command, &mut entry);
///
/// let mut machine = Machine::new();
/// let before = machine.view();
/// let mut answer = BytesMut::new();
/// machine.apply(EntryRef::read(&entry)?, &mut answer)?;
/// assert_eq!(Answer::decode(&answer)?, Answer::Put { version: 1 });
/// assert_eq!((machine.keys(), before.keys()), (1, 0));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct Machine {
    state: State,
    /// The effects of the last entry.
    effects: Effects,
    /// How many of the expired keys were deleted before the last entry's own work was done.
    expired_before: usize,
}

/// The result of applying an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// There is nothing to report.
    Nothing,
    /// A command was answered; the answer was appended to the caller's buffer.
    Answered {
        /// The entry that carried the command out: this one, or an earlier one that held the same
        /// number of the same session. Send it with the answer, so that each retry gets the same
        /// reply.
        id: LogId,
    },
    /// The entry is a [`Checkpoint`], at which each replica reports its state hash.
    Point {
        /// What to report.
        report: CheckpointReport,
        /// Whether a snapshot is to be taken of this state.
        snapshot: bool,
    },
    /// The settings changed.
    Settings,
    /// The feature level was raised.
    FeatureLevel(u32),
}

/// Why an entry can't be applied. The state is unchanged. The node must stop: if it skipped the
/// entry, its state would differ from that of the others.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApplyError {
    /// This version doesn't know the entry's kind.
    #[error(
        "entry {id} is of kind {}, which version {} doesn't know; nothing is lost: start a newer \
         version of raft on this directory",
        kind.0,
        env!("CARGO_PKG_VERSION")
    )]
    NewerKind {
        /// The entry.
        id: LogId,
        /// Its kind.
        kind: EntryKind,
    },
    /// The entry raises the feature level above that of this version.
    #[error(
        "entry {id} raises the feature level to {level}, which needs version {version} (this \
         is {}); nothing is lost: start that version or a newer one on this directory",
        env!("CARGO_PKG_VERSION")
    )]
    NewerLevel {
        /// The entry.
        id: LogId,
        /// The new level.
        level: u32,
        /// The lowest version that knows the level.
        version: String,
    },
    /// This version knows the entry's kind, but can't read its payload.
    #[error(
        "entry {id} ({}) can't be read by version {}: {error}; nothing is lost: a newer version \
         has written it: start that one on this directory",
        kind.name().unwrap_or("unknown"),
        env!("CARGO_PKG_VERSION")
    )]
    Undecodable {
        /// The entry.
        id: LogId,
        /// Its kind.
        kind: EntryKind,
        /// What is wrong with its payload.
        error: Malformed,
    },
}

impl Machine {
    /// The machine before the first entry.
    #[must_use]
    pub fn new() -> Machine {
        Machine::default()
    }

    /// A machine with this state.
    pub(super) const fn of(state: State) -> Machine {
        Machine { state, effects: Effects { expired: Vec::new(), steps: 0 }, expired_before: 0 }
    }

    /// Applies the next entry. The answer to a command is appended to `out`.
    ///
    /// # Errors
    ///
    /// An entry of a newer version, or one that can't be read, changes nothing.
    ///
    /// # Panics
    ///
    /// If the entry isn't the next one.
    pub fn apply(
        &mut self,
        entry: EntryRef<'_>,
        out: &mut BytesMut,
    ) -> Result<Applied, ApplyError> {
        let id = entry.id();
        let next = self.state.applied.index.next();
        assert_eq!(id.index, next, "entries are applied one by one, in order");
        let work = Work::decode(entry)?;
        let effects = &mut self.effects;
        effects.expired.clear();
        effects.steps = 1;
        self.state.store.rewritten.clear();
        self.state.store.swept.clear();
        self.state.advance(id, entry.time(), effects);
        self.expired_before = effects.expired.len();
        Ok(match work {
            Work::Nothing => Applied::Nothing,
            Work::Bootstrap(settings) => {
                self.state.set(settings, effects);
                Applied::Nothing
            }
            Work::Settings(settings) => {
                self.state.set(settings, effects);
                Applied::Settings
            }
            Work::Command(command, required, sent) => {
                effects.steps += required.comparisons + required.range_keys;
                effects.steps += required.steps + required.deleted_keys;
                let id = match sent {
                    Some(it)
                        if it.uses_foreign_session(&command, &required, &self.state.sessions) =>
                    {
                        out.extend_from_slice(FOREIGN_SESSION_ANSWER);
                        id
                    }
                    _ => self.state.command(command, sent.and_then(|it| it.owner()), out),
                };
                self.state.settle(effects);
                Applied::Answered { id }
            }
            Work::Permissions(change) => {
                effects.steps += self.state.permissions.size();
                let changed = self.state.permissions.changed(&change);
                let changed = changed.map(|changed| self.state.permissions = Arc::new(changed));
                PermissionChange::encode_answer(changed, out);
                Applied::Answered { id }
            }
            Work::Checkpoint(Checkpoint { snapshot }) => {
                let report = CheckpointReport { index: id.index, hash: self.state.state_hash() };
                Applied::Point { report, snapshot }
            }
            Work::FeatureLevel(level) if level > self.state.feature_level => {
                self.state.feature_level = level;
                self.state.store.keeps_creation = level >= CREATION_LEVEL;
                Applied::FeatureLevel(level)
            }
            Work::FeatureLevel(_) => Applied::Nothing,
        })
    }

    /// The keys that the last entry deleted because they had expired or their session had ended:
    /// first those deleted before the entry's own work, then those deleted after it.
    pub fn expired(
        &self,
    ) -> (impl Iterator<Item = &[u8]> + Clone, impl Iterator<Item = &[u8]> + Clone) {
        let (before, after) = self.effects.expired.split_at(self.expired_before);
        (before.iter().map(Key::bytes), after.iter().map(Key::bytes))
    }

    /// The creation indexes of the keys that the last entry has written and not created, in the order
    /// of the writes. [`DetailedEvent::add`](super::DetailedEvent::add) needs them.
    #[must_use]
    pub fn rewritten(&self) -> &[Index] {
        &self.state.store.rewritten
    }

    /// The keys that the last entry has deleted with ranges, in order. An empty one follows those of
    /// each step. [`DetailedEvent::add`](super::DetailedEvent::add) needs them.
    pub fn swept(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.state.store.swept.iter().map(Key::bytes)
    }

    /// How much work the last entry was, for callers that limit how long they apply entries. An
    /// entry counts 1, and so does each comparison and step of its transaction, each key of a range
    /// that it compares or deletes, each key, session and remembered answer that was removed automatically, and
    /// each user, role and token that a change of them has copied.
    #[must_use]
    pub const fn steps(&self) -> usize {
        self.effects.steps
    }

    /// Gives the values of the keys after `after` another place in memory, until that has taken about as
    /// long as copying `most` bytes. Nothing else changes. The allocator puts them where there is room
    /// among others, so memory that is used only here and there becomes free. Returns the last of these
    /// keys, or `None` if no more follow.
    ///
    /// Values that a view shares are copied, so there should be none.
    pub fn relocate_values(&mut self, after: &[u8], most: usize) -> Option<Vec<u8>> {
        self.state.store.relocate_some(after, most).map(|key| key.bytes().to_vec())
    }

    /// An immutable view of the state, made without copying it. It may be read and dropped on
    /// another thread.
    #[must_use]
    pub fn view(&self) -> State {
        self.state.clone()
    }
}

/// A machine is read in the same way as a view of it.
impl Deref for Machine {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

/// A decoded entry. Entries are decoded before anything is changed.
enum Work<'a> {
    Nothing,
    Bootstrap(Settings),
    Settings(Settings),
    Command(Command<'a>, Requirements, Option<UserCommand<'a>>),
    Permissions(PermissionChange<'a>),
    Checkpoint(Checkpoint),
    FeatureLevel(u32),
}

impl<'a> Work<'a> {
    fn decode(entry: EntryRef<'a>) -> Result<Work<'a>, ApplyError> {
        let (id, kind) = (entry.id(), entry.kind());
        let work = match kind {
            EntryKind::NOOP | EntryKind::CONFIGURATION => Ok(Work::Nothing),
            EntryKind::BOOTSTRAP => decode_bootstrap(entry.payload()).map(Work::Bootstrap),
            EntryKind::COMMAND => Command::read(entry.payload())
                .map(|(command, required)| Work::Command(command, required, None)),
            EntryKind::USER_COMMAND => UserCommand::decode(entry.payload()).and_then(|sent| {
                let (command, required) = Command::read(sent.command)?;
                Ok(Work::Command(command, required, Some(sent)))
            }),
            EntryKind::SETTINGS => Settings::decode(entry.payload()).map(Work::Settings),
            EntryKind::PERMISSIONS => {
                PermissionChange::decode(entry.payload()).map(Work::Permissions)
            }
            EntryKind::CHECKPOINT => Checkpoint::decode(entry.payload()).map(Work::Checkpoint),
            EntryKind::FEATURE_LEVEL => match FeatureLevel::decode(entry.payload()) {
                Ok(FeatureLevel { level, version }) if level > FEATURE_LEVEL => {
                    return Err(ApplyError::NewerLevel { id, level, version: version.to_owned() });
                }
                decoded => decoded.map(|raised| Work::FeatureLevel(raised.level)),
            },
            _ => return Err(ApplyError::NewerKind { id, kind }),
        };
        work.map_err(|error| ApplyError::Undecodable { id, kind, error })
    }
}

fn decode_bootstrap(payload: &[u8]) -> Result<Settings, Malformed> {
    Ok(Settings::decode_first(&Bootstrap::decode(payload)?.settings)?.0)
}

impl State {
    fn advance(&mut self, id: LogId, time: LogTime, effects: &mut Effects) {
        self.applied = id;
        self.log_time = self.log_time.max(time);
        self.expire(effects);
    }

    fn set(&mut self, settings: Settings, effects: &mut Effects) {
        self.settings = settings;
        self.expire_sessions(effects);
        self.settle(effects);
    }

    /// Applies a command, appends the answer, and returns which entry has carried the command out.
    /// A session that it opens belongs to `owner`.
    fn command(&mut self, command: Command<'_>, owner: Option<&str>, out: &mut BytesMut) -> LogId {
        let now = Moment { id: self.applied, time: self.log_time };
        if let Some(refusal) = self.refuse_lease(&command, now) {
            Answer::Refused(refusal).encode(out);
            return now.id;
        }
        let answer = match command {
            Command::Change { session, operation } => {
                return self.change(session.as_ref(), owner, now, out, |store, context, out| {
                    store.change(&operation, context, out);
                });
            }
            Command::Transact { session, transaction } => {
                return self.change(session.as_ref(), owner, now, out, |store, context, out| {
                    store.transact(&transaction, context, out);
                });
            }
            Command::OpenSession { id, timeout } => {
                self.sessions.open(id, timeout, owner, now).map(|()| Answer::SessionOpened)
            }
            Command::CloseSession(id) => {
                self.sessions.close(id, now).map(|()| Answer::SessionClosed)
            }
        };
        answer.unwrap_or_else(Answer::Refused).encode(out);
        now.id
    }

    /// Changes the store. If the command was already carried out in its session, this only repeats
    /// the answer.
    fn change(
        &mut self,
        session: Option<&SessionPart<'_>>,
        owner: Option<&str>,
        now: Moment,
        out: &mut BytesMut,
        change: impl FnOnce(&mut Store, &Context<'_>, &mut BytesMut),
    ) -> LogId {
        let Some(part) = session else {
            let context = Context { now, session: None, sessions: &self.sessions };
            change(&mut self.store, &context, out);
            return now.id;
        };
        match self.sessions.admit(part, owner, now) {
            Ok(Admission::Fresh) => {
                let start = out.len();
                let session = Some(part.id.name);
                let context = Context { now, session, sessions: &self.sessions };
                change(&mut self.store, &context, out);
                let most_bytes = self.settings.max_answer_bytes;
                self.sessions.remember(part, now, &out[start..], most_bytes);
                now.id
            }
            Ok(Admission::Repeated { id, answer }) => {
                out.extend_from_slice(&answer);
                id
            }
            Err(refusal) => {
                Answer::Refused(refusal).encode(out);
                now.id
            }
        }
    }
}
