//! Applies committed entries to the replicated state. Every node runs this on the same entries, so it
//! must be deterministic.
//!
//! [`ReplicatedState`] combines a state machine, such as the key-value store, with sessions, users
//! and settings. [`ReplicatedState::apply`] takes an entry through these stages:
//!
//! 1. Decode the entry. If that fails, nothing has changed yet. After this, only hashing at a
//!    checkpoint can fail.
//! 2. Start the entry: advance log time, and remove expired sessions and keys.
//! 3. Execute the entry. A command starts with an [`Envelope`], which identifies the client's
//!    session. The session may reject the command, or recognise a retry and return the cached
//!    response. Otherwise the state machine runs the command, and the session caches the response.
//! 4. After a command or a settings change, notify the state machine of ended sessions, and evict
//!    sessions if there are too many.
//!
//! Throughout, `self.last_apply_steps` counts the work done for the current entry. The node uses it to bound
//! an event loop iteration, and this module uses it to bound how many sessions one entry removes.
//!
//! `ReplicatedState` dereferences to its `common` field, so `self.sessions` reads what
//! `self.common.sessions` modifies.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use raft_model::{Bootstrap, DecodeError, EntryKind, EntryRef, LogId, LogTime};

use super::archiver::ArchiverRecord;
use super::checkpoint::{Checkpoint, CheckpointReport, FEATURE_LEVEL, FeatureLevel};
use super::command::{CLOSE_SESSION, Envelope, OPEN_SESSION, SessionHeader};
use super::custom::split_command;
use super::fields::{MAX_CACHED_RESPONSE_BYTES, MAX_REMOVED_PER_ENTRY};
use super::key::are_equal;
use super::sessions::{Admission, CommandRejection, EntryStamp};
use super::settings::Settings;
use super::state::ReplicatedState;
use super::users::{FOREIGN_SESSION_RESPONSE, PermissionChange, UserCommand};
use super::{Context, Error, RawMachine};

/// The result of applying an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApplyResult {
    /// There is nothing to report.
    Nothing,
    /// The entry was a command. Its response was appended to the caller's buffer.
    Answered {
        /// The entry that executed the command: this one, or an earlier one with the same session
        /// and sequence number. Send it with the response, so that every retry gets the same reply.
        id: LogId,
    },
    /// The entry is a [`Checkpoint`], at which each replica reports its state hash.
    #[doc(alias = "Checkpoint")]
    Point {
        /// The index and state hash to report.
        report: CheckpointReport,
        /// Whether to take a snapshot of this state.
        snapshot: bool,
    },
    /// The settings changed.
    Settings,
    /// The feature level was raised.
    FeatureLevel(u32),
}

/// An error applying an entry. The state is unchanged. The node must stop, because skipping the
/// entry would make it diverge from the other replicas.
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
        /// The oldest version that supports the level.
        version: String,
    },
    /// This version knows the entry's kind, but can't decode its payload.
    #[error(
        "entry {id} ({}) can't be read by version {}: {error}; nothing is lost: a newer version \
         wrote it: start that version on this directory",
        kind.name().unwrap_or("unknown"),
        env!("CARGO_PKG_VERSION")
    )]
    Undecodable {
        /// The entry.
        id: LogId,
        /// Its kind.
        kind: EntryKind,
        /// The decoding error.
        error: DecodeError,
    },
}

/// The decoded payload of an entry.
enum DecodedEntry<'a, M: RawMachine> {
    /// A no-op or a configuration, which concern only Raft, or a clock offset for readers of the log.
    Noop,
    /// The cluster's first entry, with its initial settings.
    Bootstrap(Settings),
    Settings(Settings),
    Command {
        command: DecodedCommand<'a, M>,
        /// The user who sent the command. An entry names a user only while permissions are enabled.
        sender: Option<UserCommand<'a>>,
    },
    Permissions(PermissionChange<'a>),
    Checkpoint(Checkpoint),
    FeatureLevel(u32),
    Archiver(Option<ArchiverRecord>),
}

/// A command that has passed stateless validation.
pub struct DecodedCommand<'a, M: RawMachine> {
    /// The part of the command that concerns sessions and users.
    pub envelope: Envelope<'a>,
    /// `None` if the command only opens or closes a session.
    machine_command: Option<M::Command<'a>>,
}

impl<'a, M: RawMachine> DecodedEntry<'a, M> {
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
                DecodedEntry::Command {
                    command,
                    sender: (!sender.is_admin_close).then_some(sender),
                }
            }
            EntryKind::SETTINGS => DecodedEntry::Settings(Settings::decode(payload)?),
            EntryKind::PERMISSIONS => {
                DecodedEntry::Permissions(PermissionChange::decode_entry(payload)?.0)
            }
            EntryKind::CHECKPOINT => DecodedEntry::Checkpoint(Checkpoint::decode(payload)?),
            EntryKind::FEATURE_LEVEL => {
                let FeatureLevel { level, version } = FeatureLevel::decode(payload)?;
                if level > FEATURE_LEVEL {
                    let version = version.to_owned();
                    return Err(ApplyError::NewerLevel { id, level, version }.into());
                }
                DecodedEntry::FeatureLevel(level)
            }
            EntryKind::ARCHIVER => DecodedEntry::Archiver(ArchiverRecord::decode_entry(payload)?),
            kind => return Err(ApplyError::NewerKind { id, kind }.into()),
        })
    }
}

/// Adds the entry's id and advice for the operator to a decoding error.
fn annotate_decode_error(entry: EntryRef<'_>, error: Error) -> Error {
    let id = entry.id();
    match error.downcast::<DecodeError>() {
        Ok(error) => ApplyError::Undecodable { id, kind: entry.kind(), error: *error }.into(),
        // An `ApplyError` already contains both.
        Err(error) if error.is::<ApplyError>() => error,
        // Any other error comes from a custom state machine.
        Err(error) => format!(
            "the state machine can't decode the command in entry {id}: {error}; nothing is \
             lost: a newer version of this program accepted it: start that version on this \
             directory"
        )
        .into(),
    }
}

/// Applying entries.
impl<M: RawMachine> ReplicatedState<M> {
    /// Applies the next entry. If it is a command, appends the response to `out`. An entry that
    /// can't be decoded changes nothing.
    pub fn apply(&mut self, entry: EntryRef<'_>, out: &mut BytesMut) -> Result<ApplyResult, Error> {
        let id = entry.id();
        self.assert_is_next(id);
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
            // A level may be proposed twice, and the feature level never decreases.
            DecodedEntry::FeatureLevel(_) => ApplyResult::Nothing,
            DecodedEntry::Archiver(record) => {
                self.common.archiver = record;
                ApplyResult::Nothing
            }
        })
    }

    #[inline(always)]
    pub(crate) fn assert_is_next(&self, id: LogId) {
        assert_eq!(id.index, self.applied.index.next(), "entries are applied one by one, in order");
    }

    /// Starts an entry of any kind: advances log time, and removes expired sessions and keys.
    #[inline(always)]
    pub(crate) fn start_entry(&mut self, id: LogId, time: LogTime) {
        // Each entry counts as at least one step.
        self.last_apply_steps = 1;
        self.common.applied = id;
        self.common.log_time = self.log_time.max(time);
        if self.sessions.may_have_expired(&self.settings, self.log_time) {
            self.expire_sessions();
        }
        self.call_machine(M::expire);
    }

    /// Replaces the settings, and evicts the sessions that the new limits no longer allow.
    fn apply_settings(&mut self, settings: Settings) {
        self.common.settings = settings;
        self.expire_sessions();
        self.end_and_evict_sessions();
    }

    /// Applies a change to users and roles if it is valid, and appends the response.
    fn apply_permission_change(&mut self, change: &PermissionChange<'_>, out: &mut BytesMut) {
        // The change is made on a copy of all permissions.
        self.last_apply_steps += self.permissions.item_count();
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

/// Applying commands. A returned [`LogId`] identifies the entry that executed the command: the
/// current entry or, for a retry, the entry of the first attempt.
impl<M: RawMachine> ReplicatedState<M> {
    /// Decodes a command without applying it.
    #[inline(always)]
    pub fn decode_command(command: &[u8]) -> Result<DecodedCommand<'_, M>, Error> {
        if Envelope::is_session_command(command) {
            return Ok(DecodedCommand {
                envelope: Envelope::decode(command)?,
                machine_command: None,
            });
        }
        let machine_command = Some(M::decode(command)?);
        let envelope = match M::CUSTOM_NAME {
            // `M::decode` has checked the tag, the length of the name, and the name.
            Some(name) => Envelope::Command(split_command(&command[2 + name.len()..])?.0),
            None => Envelope::decode(command)?,
        };
        Ok(DecodedCommand { envelope, machine_command })
    }

    #[inline(always)]
    fn apply_command(
        &mut self,
        command: DecodedCommand<'_, M>,
        sender: Option<UserCommand<'_>>,
        out: &mut BytesMut,
    ) -> LogId {
        let DecodedCommand { envelope, machine_command } = command;
        self.last_apply_steps += machine_command.as_ref().map_or(0, M::extra_steps);
        // Only the state machine knows which sessions its command attaches keys to.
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
                let command = machine_command.expect("only session commands lack a body");
                machine.apply(context, command, out);
            },
        )
    }

    /// Runs stages 3 and 4 for a command: executes it, and appends its response or rejection to
    /// `out`.
    ///
    /// `run` invokes the state machine, unless the command is rejected or is a retry. It is a
    /// parameter because the leader's executor also uses this path, for Redis and etcd commands.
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
    #[inline(always)]
    fn is_foreign_session(&self, session: &[u8], user: &str) -> bool {
        self.sessions
            .owner(session)
            .is_some_and(|owner| !are_equal(owner.as_bytes(), user.as_bytes()))
    }

    /// Opens or closes a session or runs the command, and appends the response. A rejection changes
    /// nothing.
    #[inline(always)]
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
        // etcd leases are sessions with additional limits.
        if envelope.session_name().is_some()
            && let Some(rejection) = self.lease_rejection(&envelope, now)
        {
            return Err(rejection);
        }
        match envelope {
            Envelope::Open { id, timeout, nonce } => {
                let timeout = self.renewed_timeout(id.name, timeout);
                self.common.sessions.open(id, timeout, nonce, owner, now)?;
                // The response to an open or close command is the command's tag byte.
                out.put_u8(OPEN_SESSION);
            }
            Envelope::Close(id) => {
                self.common.sessions.close(id, now)?;
                out.put_u8(CLOSE_SESSION);
            }
            Envelope::Command(session) => {
                if let Some(session) = &session {
                    let admission = self.common.sessions.admit(session, owner, now)?;
                    if let Admission::Retry(cached) = admission {
                        // This is a retry: return the cached response, and don't run the command
                        // again.
                        out.extend_from_slice(cached.response);
                        return Ok(cached.id);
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

    /// Caches a command's response in its session, for retries.
    fn cache_response(&mut self, header: &SessionHeader<'_>, now: EntryStamp, response: &[u8]) {
        let max_bytes = self.settings.max_answer_bytes;
        let is_too_long =
            response.len() as u64 > MAX_CACHED_RESPONSE_BYTES && !M::is_always_cached(response);
        if is_too_long {
            // Cache a rejection in place of the response. A retry still has no effect, but the
            // client learns only that the outcome is unknown.
            let mut rejection = Vec::new();
            CommandRejection::NumberForgotten { lowest: header.number + 1 }.encode(&mut rejection);
            self.common.sessions.cache_response(header, now, &rejection, max_bytes);
        } else {
            self.common.sessions.cache_response(header, now, response, max_bytes);
        }
    }
}

/// Calls into the state machine.
impl<M: RawMachine> ReplicatedState<M> {
    /// Calls a state machine method without a session or user, and counts its steps.
    #[inline(always)]
    fn call_machine(&mut self, method: impl FnOnce(&mut M, &Context<'_>)) {
        self.call_machine_as(None, None, method);
    }

    /// Calls a state machine method on behalf of a session and user, and counts its steps.
    #[inline(always)]
    fn call_machine_as(
        &mut self,
        session: Option<&[u8]>,
        user: Option<&str>,
        method: impl FnOnce(&mut M, &Context<'_>),
    ) {
        let context = Context { session, user, ..Context::new(&self.common) };
        method(&mut self.machine, &context);
        // A state machine may report any count, so cap it to keep the sum from overflowing.
        self.last_apply_steps += context.steps.get().min(u32::MAX as usize);
    }
}

/// Ending sessions. Keys can be attached to a session, so the state machine must be notified when
/// one ends.
impl<M: RawMachine> ReplicatedState<M> {
    /// Removes the sessions that have expired. The work is bounded; later entries remove the rest.
    fn expire_sessions(&mut self) {
        let step_limit = self.last_apply_steps + MAX_REMOVED_PER_ENTRY;
        let has_lease_limits = self.has_lease_limits();
        let now = self.log_time;
        while self.last_apply_steps < step_limit {
            let did_expire =
                self.common.sessions.expire_next(&self.common.settings, has_lease_limits, now);
            if !did_expire {
                break;
            }
            self.notify_ended_sessions();
        }
    }

    /// Stage 4: notifies the state machine of the sessions that the entry ended, and evicts
    /// sessions while there are too many. The work is bounded; later entries evict the rest.
    #[inline(always)]
    fn end_and_evict_sessions(&mut self) {
        self.notify_ended_sessions();
        // This must precede the eviction, which spares sessions with keys.
        self.update_session_keys();
        let step_limit = self.last_apply_steps + MAX_REMOVED_PER_ENTRY;
        let max_sessions = u64::from(self.settings.max_sessions);
        while self.sessions.len() > max_sessions
            && self.last_apply_steps < step_limit
            && let Some(name) = self.excess_session(self.applied.index).cloned()
        {
            self.common.sessions.evict(&name);
            self.notify_ended_sessions();
        }
    }

    /// Updates the sessions that, according to the state machine, gained their first key or lost
    /// their last.
    #[inline(always)]
    pub(super) fn update_session_keys(&mut self) {
        while let Some((name, has_keys)) = self.machine.take_changed_session() {
            self.common.sessions.set_has_keys(name.as_bytes(), has_keys);
        }
    }

    /// Notifies the state machine of the sessions that ended since the last call, so that it
    /// deletes their keys. Adds that work, and the number of removed sessions and responses, to
    /// `self.last_apply_steps`.
    #[inline(always)]
    fn notify_ended_sessions(&mut self) {
        self.last_apply_steps += self.common.sessions.take_removal_steps();
        while let Some(name) = self.common.sessions.pop_ended() {
            self.call_machine(|machine, context| machine.end_session(context, name.as_bytes()));
        }
    }
}
