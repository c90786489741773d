//! What committed entries do to the state.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use super::checkpoint::{Checkpoint, CheckpointReport, FEATURE_LEVEL, FeatureLevel};
use super::command::{CLOSE_SESSION, Envelope, OPEN_SESSION};
use super::fields::{MAX_REMEMBERED_BYTES, MAX_REMOVED};
use super::sessions::{Admission, CommandRefusal, Moment};
use super::settings::Settings;
use super::state::Replicated;
use super::users::{FOREIGN_SESSION_ANSWER, PermissionChange, UserCommand};
use super::{Context, Error, Native};
use crate::model::{Bootstrap, EntryKind, EntryRef, LogId, LogTime, Malformed};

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

/// A decoded entry. Entries are decoded before anything is changed.
enum Work<'a, M: Native> {
    Nothing,
    Bootstrap(Settings),
    Settings(Settings),
    Command(Decoded<'a, M>, Option<UserCommand<'a>>),
    Permissions(PermissionChange<'a>),
    Checkpoint(Checkpoint),
    FeatureLevel(u32),
}

/// A command's envelope, and the machine's own command. The latter is `None` if the command only opens or closes a
/// session.
type Decoded<'a, M> = (Envelope<'a>, Option<<M as super::StateMachine>::Command<'a>>);

impl<'a, M: Native> Work<'a, M> {
    #[inline(always)]
    fn decode(entry: EntryRef<'a>) -> Result<Self, Error> {
        let (id, kind, payload) = (entry.id(), entry.kind(), entry.payload());
        Ok(match kind {
            EntryKind::NOOP | EntryKind::CONFIGURATION => Work::Nothing,
            EntryKind::BOOTSTRAP => {
                let bootstrap = Bootstrap::decode(payload)?;
                let (settings, _) = Settings::decode_first(&bootstrap.settings)?;
                Work::Bootstrap(settings)
            }
            EntryKind::COMMAND => Work::Command(Replicated::<M>::decode(payload)?, None),
            EntryKind::USER_COMMAND => {
                let sent = UserCommand::decode(payload)?;
                Work::Command(Replicated::<M>::decode(sent.command)?, Some(sent))
            }
            EntryKind::SETTINGS => Work::Settings(Settings::decode(payload)?),
            EntryKind::PERMISSIONS => Work::Permissions(PermissionChange::decode(payload)?),
            EntryKind::CHECKPOINT => Work::Checkpoint(Checkpoint::decode(payload)?),
            EntryKind::FEATURE_LEVEL => match FeatureLevel::decode(payload)? {
                FeatureLevel { level, version } if level > FEATURE_LEVEL => {
                    Err(ApplyError::NewerLevel { id, level, version: version.to_owned() })?
                }
                raised => Work::FeatureLevel(raised.level),
            },
            _ => Err(ApplyError::NewerKind { id, kind })?,
        })
    }
}

/// Says which entry can't be decoded.
fn undecodable(entry: EntryRef<'_>, error: Error) -> Error {
    let (id, kind) = (entry.id(), entry.kind());
    match error.downcast::<Malformed>() {
        Ok(error) => ApplyError::Undecodable { id, kind, error: *error }.into(),
        Err(error) if error.is::<ApplyError>() => error,
        Err(error) => format!(
            "the state machine can't decode the command in entry {id}: {error}; nothing is lost: a \
             newer version of this program has accepted it: start that one on this directory"
        )
        .into(),
    }
}

impl<M: Native> Replicated<M> {
    #[inline(always)]
    pub(crate) fn decode(command: &[u8]) -> Result<Decoded<'_, M>, Error> {
        let own = (!Envelope::is_whole(command)).then(|| M::decode(command)).transpose()?;
        Ok((Envelope::of(command)?, own))
    }

    /// Applies the next entry, and appends the answer to a command to `out`. An entry that can't be
    /// decoded changes nothing.
    pub(crate) fn apply(
        &mut self,
        entry: EntryRef<'_>,
        out: &mut BytesMut,
    ) -> Result<Applied, Error> {
        let id = entry.id();
        assert_eq!(id.index, self.applied.index.next(), "entries are applied one by one, in order");
        let work = Work::<M>::decode(entry).map_err(|error| undecodable(entry, error))?;
        self.begin(id, entry.time());
        Ok(match work {
            Work::Nothing => Applied::Nothing,
            Work::Bootstrap(settings) => {
                self.change_settings(settings);
                Applied::Nothing
            }
            Work::Settings(settings) => {
                self.change_settings(settings);
                Applied::Settings
            }
            Work::Command((envelope, command), sent) => {
                self.steps += command.as_ref().map_or(0, M::steps);
                // A user must not attach a key to another user's session.
                let gives_to_foreign = sent.zip(command.as_ref()).is_some_and(|(sent, command)| {
                    M::gives_to(command, &|name| self.is_foreign(name, sent.user))
                });
                let id =
                    self.answer(envelope, sent, gives_to_foreign, out, |machine, context, out| {
                        machine.apply(context, command.expect("the envelope isn't all of it"), out);
                    });
                Applied::Answered { id }
            }
            Work::Permissions(change) => {
                self.steps += self.permissions.size();
                let outcome = match self.permissions.changed(&change) {
                    Ok(permissions) => {
                        self.common.permissions = Arc::new(permissions);
                        Ok(())
                    }
                    Err(refusal) => Err(refusal),
                };
                PermissionChange::encode_answer(outcome, out);
                Applied::Answered { id }
            }
            Work::Checkpoint(Checkpoint { snapshot }) => {
                self.call(None, None, M::clean_up);
                let report = CheckpointReport { index: id.index, hash: self.state_hash() };
                Applied::Point { report, snapshot }
            }
            Work::FeatureLevel(level) if level > self.feature_level => {
                self.common.feature_level = level;
                Applied::FeatureLevel(level)
            }
            Work::FeatureLevel(_) => Applied::Nothing,
        })
    }

    /// Begins an entry of any kind: advances the log time, and removes the sessions and keys that have expired.
    #[inline(always)]
    pub(crate) fn begin(&mut self, id: LogId, time: LogTime) {
        self.steps = 1;
        self.common.applied = id;
        self.common.log_time = self.log_time.max(time);
        self.expire_sessions();
        self.call(None, None, M::expire);
    }

    /// Does the work of an entry with a command, and appends the answer. `run` does the machine's part,
    /// unless the command is refused or repeated. Returns the entry that has carried it out.
    #[inline(always)]
    pub(crate) fn answer(
        &mut self,
        envelope: Envelope<'_>,
        sent: Option<UserCommand<'_>>,
        gives_to_foreign: bool,
        out: &mut BytesMut,
        run: impl FnOnce(&mut M, &Context<'_>, &mut BytesMut),
    ) -> LogId {
        let id = match self.command(envelope, sent, gives_to_foreign, out, run) {
            Ok(id) => id,
            Err(refusal) => {
                refusal.encode(out);
                self.applied
            }
        };
        self.settle();
        id
    }

    /// Whether a session belongs to another user.
    fn is_foreign(&self, session: &[u8], user: &str) -> bool {
        self.sessions.owner(session).is_some_and(|owner| owner != user)
    }

    /// Calls a method of the machine, and counts its steps.
    fn call(
        &mut self,
        session: Option<&[u8]>,
        user: Option<&str>,
        method: impl FnOnce(&mut M, &Context<'_>),
    ) {
        let context = Context { session, user, ..Context::new(&self.common) };
        method(&mut self.machine, &context);
        // Bounded, so that the sum can't overflow.
        self.steps += context.steps.get().min(u32::MAX as usize);
    }

    /// Sets the settings, and evicts the sessions that the new limits no longer allow.
    fn change_settings(&mut self, settings: Settings) {
        self.common.settings = settings;
        self.expire_sessions();
        self.settle();
    }

    /// Applies a command and appends the answer. Returns the entry that has carried it out: an earlier
    /// one if its session remembers the number.
    fn command(
        &mut self,
        envelope: Envelope<'_>,
        sent: Option<UserCommand<'_>>,
        gives_to_foreign: bool,
        out: &mut BytesMut,
        run: impl FnOnce(&mut M, &Context<'_>, &mut BytesMut),
    ) -> Result<LogId, CommandRefusal> {
        let now = Moment { id: self.applied, time: self.log_time };
        let user = sent.map(|sent| sent.user);
        // The owner of the session, if this command opens one.
        let owner = sent.and_then(|sent| sent.owner());
        if let Some(user) = user {
            let is_foreign = |name: &[u8]| self.is_foreign(name, user);
            if envelope.session_name().is_some_and(is_foreign) || gives_to_foreign {
                out.extend_from_slice(FOREIGN_SESSION_ANSWER);
                return Ok(now.id);
            }
        }
        if let Some(refusal) = self.refuse_lease(&envelope, now) {
            return Err(refusal);
        }
        match envelope {
            Envelope::Open { id, timeout } => {
                let timeout = self.renewed_timeout(id.name, timeout);
                self.common.sessions.open(id, timeout, owner, now)?;
                out.put_u8(OPEN_SESSION);
            }
            Envelope::Close(id) => {
                self.common.sessions.close(id, now)?;
                out.put_u8(CLOSE_SESSION);
            }
            Envelope::Command(part) => {
                if let Some(part) = &part
                    && let Admission::Repeated { id, answer } =
                        self.common.sessions.admit(part, owner, now)?
                {
                    // This is a retry: repeat the remembered answer, and don't run the command again.
                    out.extend_from_slice(&answer);
                    return Ok(id);
                }
                let start = out.len();
                let session = envelope.session_name();
                self.call(session, user, |machine, context| run(machine, context, out));
                if let Some(part) = &part {
                    let max_bytes = self.settings.max_answer_bytes;
                    let answer = &out[start..];
                    let mut forgotten = Vec::new();
                    if answer.len() as u64 > MAX_REMEMBERED_BYTES && !M::remembers_long(answer) {
                        // The answer is too long to keep, so the session remembers a refusal in its place.
                        // A retry still has no effect, but its client learns only that the outcome is unknown.
                        let lowest = part.number + 1;
                        CommandRefusal::NumberForgotten { lowest }.encode(&mut forgotten);
                    }
                    let answer = if forgotten.is_empty() { answer } else { &forgotten };
                    self.common.sessions.remember(part, now, answer, max_bytes);
                }
            }
        }
        Ok(now.id)
    }

    /// Evicts the sessions that have expired. The work is bounded; later entries evict the rest.
    fn expire_sessions(&mut self) {
        let most = self.steps + MAX_REMOVED;
        let has_lease_limits = self.has_lease_limits();
        let now = self.log_time;
        while self.steps < most {
            let has_expired_one =
                self.common.sessions.expire_next(&self.common.settings, has_lease_limits, now);
            if !has_expired_one {
                break;
            }
            self.end_sessions();
        }
    }

    /// Finishes a command or new settings: tells the machine which sessions have ended by it, and evicts
    /// sessions if there are too many.
    fn settle(&mut self) {
        self.end_sessions();
        self.update_session_keys();
        let most = self.steps + MAX_REMOVED;
        while self.steps < most && self.evictable_sessions() > u64::from(self.settings.max_sessions)
        {
            let now = self.applied.index;
            let keeps_leases = self.keeps_leases();
            self.common.sessions.evict_one(now, keeps_leases);
            self.end_sessions();
        }
    }

    /// Updates which sessions have keys: they are evicted last.
    pub(super) fn update_session_keys(&mut self) {
        while let Some((name, has_keys)) = self.machine.take_changed_session() {
            self.common.sessions.set_has_keys(name.bytes(), has_keys);
        }
    }

    /// Tells the machine which sessions have ended since the last call.
    fn end_sessions(&mut self) {
        self.steps += self.common.sessions.take_removed();
        while let Some(name) = self.common.sessions.take_ended() {
            self.call(None, None, |machine, context| machine.end_session(context, name.bytes()));
        }
    }
}
