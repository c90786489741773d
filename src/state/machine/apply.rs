//! Applies committed entries to the replicated state. Every node runs this on the same entries, so it
//! must be deterministic.
//!
//! [`ReplicatedState`] is a *machine*, such as the key-value store, with the sessions, users and settings
//! around it. [`ReplicatedState::apply`] takes an entry through these stages:
//!
//! 1. Decode it. If that fails, nothing has changed yet. Later, only the hash at a checkpoint can fail.
//! 2. Begin it: advance log time, and remove what has expired.
//! 3. Carry it out. For a command, its [`Envelope`] comes first: the part that names the client's
//!    session. The session may refuse the command, or recognise a retry and repeat the earlier
//!    answer. Otherwise the machine runs it, and the session remembers the answer.
//! 4. After a command or new settings, tell the machine which sessions have ended, and evict sessions
//!    if there are too many.
//!
//! Throughout, `self.steps` counts the work of the present entry. The node uses that to end its turn,
//! and this file to bound how many sessions one entry removes.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use raft_model::{Bootstrap, DecodeError, EntryKind, EntryRef, LogId, LogTime};

use super::checkpoint::{Checkpoint, CheckpointReport, FEATURE_LEVEL, FeatureLevel};
use super::command::{CLOSE_SESSION, Envelope, OPEN_SESSION, SessionHeader};
use super::fields::{MAX_CACHED_RESPONSE_BYTES, MAX_REMOVED_PER_ENTRY};
use super::sessions::{Admission, CommandRejection, EntryStamp};
use super::settings::Settings;
use super::state::ReplicatedState;
use super::users::{FOREIGN_SESSION_RESPONSE, PermissionChange, UserCommand};
use super::{Context, Error, NativeMachine};

/// The result of applying an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApplyResult {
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
        error: DecodeError,
    },
}

/// What an entry asks for.
enum DecodedEntry<'a, M: NativeMachine> {
    /// A no-op or a configuration, which concern only Raft, or a clock offset for readers of the log.
    Noop,
    /// The cluster's first entry, with its initial settings.
    Bootstrap(Settings),
    Settings(Settings),
    Command {
        command: DecodedCommand<'a, M>,
        /// The user who has sent it. An entry names one only while permissions are in force.
        sender: Option<UserCommand<'a>>,
    },
    Permissions(PermissionChange<'a>),
    Checkpoint(Checkpoint),
    FeatureLevel(u32),
}

/// A command that has passed the checks that need no state.
pub struct DecodedCommand<'a, M: NativeMachine> {
    /// The part of the command that concerns sessions and users.
    pub envelope: Envelope<'a>,
    /// `None` if the command only opens or closes a session.
    machine_command: Option<M::Command<'a>>,
}

impl<'a, M: NativeMachine> DecodedEntry<'a, M> {
    #[inline(always)]
    fn decode(entry: EntryRef<'a>) -> Result<Self, Error> {
        let id = entry.id();
        let payload = entry.payload();
        Ok(match entry.kind() {
            EntryKind::NOOP | EntryKind::CONFIGURATION | EntryKind::CLOCK => DecodedEntry::Noop,
            EntryKind::BOOTSTRAP => {
                let bootstrap = Bootstrap::decode(payload)?;
                let (settings, _) = Settings::decode_bootstrap(&bootstrap.settings)?;
                DecodedEntry::Bootstrap(settings)
            }
            EntryKind::COMMAND => {
                let command = ReplicatedState::<M>::decode_command(payload)?;
                DecodedEntry::Command { command, sender: None }
            }
            EntryKind::USER_COMMAND => {
                let sender = UserCommand::decode(payload)?;
                let command = ReplicatedState::<M>::decode_command(sender.command)?;
                DecodedEntry::Command { command, sender: Some(sender) }
            }
            EntryKind::SETTINGS => DecodedEntry::Settings(Settings::decode(payload)?),
            EntryKind::PERMISSIONS => DecodedEntry::Permissions(PermissionChange::decode(payload)?),
            EntryKind::CHECKPOINT => DecodedEntry::Checkpoint(Checkpoint::decode(payload)?),
            EntryKind::FEATURE_LEVEL => {
                let FeatureLevel { level, version } = FeatureLevel::decode(payload)?;
                if level > FEATURE_LEVEL {
                    let version = version.to_owned();
                    return Err(ApplyError::NewerLevel { id, level, version }.into());
                }
                DecodedEntry::FeatureLevel(level)
            }
            kind => return Err(ApplyError::NewerKind { id, kind }.into()),
        })
    }
}

/// Adds to an error of decoding which entry it is about, and what the operator can do.
fn annotate_decode_error(entry: EntryRef<'_>, error: Error) -> Error {
    let id = entry.id();
    match error.downcast::<DecodeError>() {
        Ok(error) => ApplyError::Undecodable { id, kind: entry.kind(), error: *error }.into(),
        // Such an error says both already.
        Err(error) if error.is::<ApplyError>() => error,
        // Any other error comes from the machine of an embedding program.
        Err(error) => format!(
            "the state machine can't decode the command in entry {id}: {error}; nothing is lost: a \
             newer version of this program has accepted it: start that one on this directory"
        )
        .into(),
    }
}

/// Entries.
impl<M: NativeMachine> ReplicatedState<M> {
    /// Applies the next entry, and appends the answer to a command to `out`. An entry that can't be
    /// decoded changes nothing.
    pub fn apply(&mut self, entry: EntryRef<'_>, out: &mut BytesMut) -> Result<ApplyResult, Error> {
        let id = entry.id();
        assert_eq!(id.index, self.applied.index.next(), "entries are applied one by one, in order");
        let decoded = DecodedEntry::<M>::decode(entry)
            .map_err(|error| annotate_decode_error(entry, error))?;
        self.start_entry(id, entry.time());
        Ok(match decoded {
            DecodedEntry::Noop => ApplyResult::Nothing,
            DecodedEntry::Bootstrap(settings) => {
                self.apply_settings(settings);
                ApplyResult::Nothing
            }
            DecodedEntry::Settings(settings) => {
                self.apply_settings(settings);
                ApplyResult::Settings
            }
            DecodedEntry::Command { command, sender } => {
                ApplyResult::Answered { id: self.apply_command(command, sender, out) }
            }
            DecodedEntry::Permissions(change) => {
                self.apply_permission_change(&change, out);
                ApplyResult::Answered { id }
            }
            DecodedEntry::Checkpoint(Checkpoint { snapshot }) => {
                // The clean-up changes the state, so it must precede the hash.
                self.call_machine(M::clean_up);
                let report = CheckpointReport { index: id.index, hash: self.try_state_hash()? };
                ApplyResult::Point { report, snapshot }
            }
            DecodedEntry::FeatureLevel(level) if level > self.feature_level => {
                self.common.feature_level = level;
                ApplyResult::FeatureLevel(level)
            }
            // A level may be proposed twice, and never falls.
            DecodedEntry::FeatureLevel(_) => ApplyResult::Nothing,
        })
    }

    /// Begins an entry of any kind: advances the log time, and removes the sessions and keys that have expired.
    #[inline(always)]
    pub(crate) fn start_entry(&mut self, id: LogId, time: LogTime) {
        // Each entry counts as at least one step.
        self.steps = 1;
        self.common.applied = id;
        self.common.log_time = self.log_time.max(time);
        self.expire_sessions();
        self.call_machine(M::expire);
    }

    /// Sets the settings, and evicts the sessions that the new limits no longer allow.
    fn apply_settings(&mut self, settings: Settings) {
        self.common.settings = settings;
        self.expire_sessions();
        self.end_and_evict_sessions();
    }

    /// Changes users and roles, unless the change is invalid, and appends the answer.
    fn apply_permission_change(&mut self, change: &PermissionChange<'_>, out: &mut BytesMut) {
        // The change is made on a copy of all permissions.
        self.steps += self.permissions.item_count();
        let outcome = match self.permissions.with_change(change) {
            Ok(permissions) => {
                self.common.permissions = Arc::new(permissions);
                Ok(())
            }
            Err(rejection) => Err(rejection),
        };
        PermissionChange::encode_response(outcome, out);
    }
}

/// Commands. The methods that return a [`LogId`] return the entry that has carried the command out:
/// the present one, or for a retry that of the first attempt.
impl<M: NativeMachine> ReplicatedState<M> {
    /// Decodes a command without applying it.
    #[inline(always)]
    pub fn decode_command(command: &[u8]) -> Result<DecodedCommand<'_, M>, Error> {
        let is_session_command = Envelope::is_session_command(command);
        let machine_command = if is_session_command { None } else { Some(M::decode(command)?) };
        Ok(DecodedCommand { envelope: Envelope::decode(command)?, machine_command })
    }

    #[inline(always)]
    fn apply_command(
        &mut self,
        command: DecodedCommand<'_, M>,
        sender: Option<UserCommand<'_>>,
        out: &mut BytesMut,
    ) -> LogId {
        let DecodedCommand { envelope, machine_command } = command;
        self.steps += machine_command.as_ref().map_or(0, M::extra_steps);
        // Only the machine knows to which sessions its command attaches keys.
        let attaches_to_foreign_session = match (sender, &machine_command) {
            (Some(sender), Some(command)) => M::attaches_to_foreign_session(command, &|session| {
                self.is_foreign_session(session, sender.user)
            }),
            _ => false,
        };
        self.process_command(
            envelope,
            sender,
            attaches_to_foreign_session,
            out,
            |machine, context, out| {
                let command = machine_command.expect("the envelope isn't all of the command");
                machine.apply(context, command, out);
            },
        )
    }

    /// Stages 3 and 4 for a command: carries it out, and appends its answer or its refusal to `out`.
    ///
    /// `run` does the machine's part, unless the command is refused or is a retry. It is a parameter
    /// because the leader's executor comes through here too, with commands of Redis and etcd.
    #[inline(always)]
    pub(crate) fn process_command(
        &mut self,
        envelope: Envelope<'_>,
        sender: Option<UserCommand<'_>>,
        attaches_to_foreign_session: bool,
        out: &mut BytesMut,
        run: impl FnOnce(&mut M, &Context<'_>, &mut BytesMut),
    ) -> LogId {
        // A user may neither use the session of another user, nor attach a key to it.
        let touches_foreign_session = sender.is_some_and(|sender| {
            let is_foreign = |session: &[u8]| self.is_foreign_session(session, sender.user);
            envelope.session_name().is_some_and(is_foreign) || attaches_to_foreign_session
        });
        let id = if touches_foreign_session {
            out.extend_from_slice(FOREIGN_SESSION_RESPONSE);
            self.applied
        } else {
            match self.dispatch_envelope(envelope, sender, out, run) {
                Ok(id) => id,
                Err(rejection) => {
                    rejection.encode(out);
                    self.applied
                }
            }
        };
        self.end_and_evict_sessions();
        id
    }

    /// Whether a session belongs to another user.
    fn is_foreign_session(&self, session: &[u8], user: &str) -> bool {
        self.sessions.owner(session).is_some_and(|owner| owner != user)
    }

    /// Does what the envelope says, and appends the answer. After a refusal, nothing has changed.
    fn dispatch_envelope(
        &mut self,
        envelope: Envelope<'_>,
        sender: Option<UserCommand<'_>>,
        out: &mut BytesMut,
        run: impl FnOnce(&mut M, &Context<'_>, &mut BytesMut),
    ) -> Result<LogId, CommandRejection> {
        let now = EntryStamp { id: self.applied, time: self.log_time };
        // The owner of the session, if this command opens one.
        let owner = sender.and_then(|sender| sender.session_owner());
        // Leases of etcd are sessions with further limits.
        if let Some(rejection) = self.lease_rejection(&envelope, now) {
            return Err(rejection);
        }
        match envelope {
            Envelope::Open { id, timeout } => {
                let timeout = self.renewed_timeout(id.name, timeout);
                self.common.sessions.open(id, timeout, owner, now)?;
                // The answer to an opening or a closing is the command's own first byte.
                out.put_u8(OPEN_SESSION);
            }
            Envelope::Close(id) => {
                self.common.sessions.close(id, now)?;
                out.put_u8(CLOSE_SESSION);
            }
            Envelope::Command(session) => {
                if let Some(session) = &session {
                    let admission = self.common.sessions.admit(session, owner, now)?;
                    if let Admission::Retry { id: first_attempt, response } = admission {
                        // This is a retry: repeat the remembered answer, and don't run the command again.
                        out.extend_from_slice(&response);
                        return Ok(first_attempt);
                    }
                }
                let response_start = out.len();
                let user = sender.map(|sender| sender.user);
                self.call_machine_as(envelope.session_name(), user, |machine, context| {
                    run(machine, context, out);
                });
                if let Some(session) = &session {
                    self.cache_response(session, now, &out[response_start..]);
                }
            }
        }
        Ok(now.id)
    }

    /// Stores the answer to a command in its session, for retries.
    fn cache_response(&mut self, session: &SessionHeader<'_>, now: EntryStamp, response: &[u8]) {
        let max_bytes = self.settings.max_answer_bytes;
        let is_too_long =
            response.len() as u64 > MAX_CACHED_RESPONSE_BYTES && !M::is_always_cached(response);
        if is_too_long {
            // The session remembers a refusal in place of the answer. A retry still has no effect, but
            // its client learns only that the outcome is unknown.
            let mut rejection = Vec::new();
            CommandRejection::NumberForgotten { lowest: session.number + 1 }.encode(&mut rejection);
            self.common.sessions.cache_response(session, now, &rejection, max_bytes);
        } else {
            self.common.sessions.cache_response(session, now, response, max_bytes);
        }
    }
}

/// Calls of the machine.
impl<M: NativeMachine> ReplicatedState<M> {
    /// Calls a method of the machine for no particular client, and counts its steps.
    fn call_machine(&mut self, method: impl FnOnce(&mut M, &Context<'_>)) {
        self.call_machine_as(None, None, method);
    }

    /// Calls a method of the machine for a command of this session and user, and counts its steps.
    fn call_machine_as(
        &mut self,
        session: Option<&[u8]>,
        user: Option<&str>,
        method: impl FnOnce(&mut M, &Context<'_>),
    ) {
        let context = Context { session, user, ..Context::new(&self.common) };
        method(&mut self.machine, &context);
        // A machine may report any number. The bound keeps the sum from overflowing.
        self.steps += context.steps.get().min(u32::MAX as usize);
    }
}

/// The end of sessions. Keys can belong to a session, so the machine must learn when one ends.
impl<M: NativeMachine> ReplicatedState<M> {
    /// Removes the sessions that have expired. The work is bounded; later entries remove the rest.
    fn expire_sessions(&mut self) {
        let step_limit = self.steps + MAX_REMOVED_PER_ENTRY;
        let has_lease_limits = self.has_lease_limits();
        let now = self.log_time;
        while self.steps < step_limit {
            let did_expire =
                self.common.sessions.expire_next(&self.common.settings, has_lease_limits, now);
            if !did_expire {
                break;
            }
            self.notify_ended_sessions();
        }
    }

    /// Stage 4: tells the machine which sessions the entry has ended, and evicts sessions while there
    /// are too many. The work is bounded; later entries evict the rest.
    fn end_and_evict_sessions(&mut self) {
        self.notify_ended_sessions();
        // This must precede the eviction, which prefers sessions without keys.
        self.update_session_keys();
        let step_limit = self.steps + MAX_REMOVED_PER_ENTRY;
        let max_sessions = u64::from(self.settings.max_sessions);
        while self.steps < step_limit && self.evictable_session_count() > max_sessions {
            // The session of the present entry is never evicted.
            let current_index = self.applied.index;
            let exempt_leases = self.exempts_leases();
            self.common.sessions.evict_one(current_index, exempt_leases);
            self.notify_ended_sessions();
        }
    }

    /// Learns from the machine which sessions have got their first key or lost their last one.
    pub(super) fn update_session_keys(&mut self) {
        while let Some((name, has_keys)) = self.machine.take_changed_session() {
            self.common.sessions.set_has_keys(name.as_bytes(), has_keys);
        }
    }

    /// Tells the machine which sessions have ended since the last call, so that it deletes their keys.
    /// Adds that work to `self.steps`, and the removals of sessions and answers that `take_removed` counts.
    fn notify_ended_sessions(&mut self) {
        self.steps += self.common.sessions.take_removed_count();
        while let Some(name) = self.common.sessions.pop_ended() {
            self.call_machine(|machine, context| machine.end_session(context, name.as_bytes()));
        }
    }
}
