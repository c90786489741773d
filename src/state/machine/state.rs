//! The replicated state: a state machine, plus the sessions, users and settings common to all state
//! machines.

use std::ops::Deref;
use std::sync::Arc;

use bytes::BytesMut;
use raft_model::{DecodeError, Hash128, LogId, LogTime};

use super::archiver::ArchiverRecord;
use super::command::SessionHeader;
use super::sessions::{SessionQuery, SessionState, SessionTable};
use super::settings::Settings;
use super::users::{Permissions, UserQuery};
use super::{Context, Error, RawMachine};

/// The tags of the elements that the state hash always contains: the settings, the eviction
/// watermark (the latest open time of an evicted session), and the feature level.
const SETTINGS_HASH_TAG: u8 = 4;
const WATERMARK_HASH_TAG: u8 = 5;
const FEATURE_LEVEL_HASH_TAG: u8 = 6;

/// The part of the state that is independent of the state machine. Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct CommonState {
    /// The sessions, with their cached responses.
    #[doc(hidden)]
    pub sessions: SessionTable,
    /// The replicated settings.
    #[doc(hidden)]
    pub settings: Settings,
    /// The users and roles.
    #[doc(hidden)]
    pub permissions: Arc<Permissions>,
    /// Set while the cluster expects an archiver.
    #[doc(hidden)]
    pub archiver: Option<ArchiverRecord>,
    /// The feature level of the cluster, which determines the commands that its log may contain.
    #[doc(hidden)]
    pub feature_level: u32,
    /// The last applied entry.
    #[doc(hidden)]
    pub applied: LogId,
    /// The log time of the last applied entry.
    #[doc(hidden)]
    pub log_time: LogTime,
}

/// The whole state after one entry.
#[derive(Clone, Debug, Default)]
pub struct ReplicatedState<M> {
    /// The sessions, users and settings.
    #[doc(hidden)]
    pub common: CommonState,
    /// The state machine itself.
    #[doc(hidden)]
    pub machine: M,
    /// The work done to apply the last entry, in the steps of [`Context::count_steps`].
    #[doc(hidden)]
    pub last_apply_steps: usize,
}

/// Allows reading the common state directly, as in `state.sessions`. Mutation goes through
/// `state.common`.
impl<M> Deref for ReplicatedState<M> {
    type Target = CommonState;

    fn deref(&self) -> &CommonState {
        &self.common
    }
}

impl<M: RawMachine> ReplicatedState<M> {
    /// The state before the first entry.
    #[doc(hidden)]
    pub fn new(machine: M) -> ReplicatedState<M> {
        ReplicatedState { common: CommonState::default(), machine, last_apply_steps: 0 }
    }

    /// The hash of the state; docs/specs/state-machine.md defines it.
    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.machine.hash().wrapping_add(self.common_hash_sum())
    }

    /// Like `state_hash`, but uses the fallible [`RawMachine::try_hash`].
    #[doc(hidden)]
    pub fn try_state_hash(&mut self) -> Result<u128, Error> {
        Ok(self.machine.try_hash()?.wrapping_add(self.common_hash_sum()))
    }

    /// The earliest log time at which something expires. Expired items are removed only when an
    /// entry is applied, so the leader should propose a checkpoint entry at that time.
    #[must_use]
    pub fn next_deadline(&self) -> Option<LogTime> {
        let session_deadline = self.sessions.next_deadline(&self.settings, self.has_lease_limits());
        session_deadline.into_iter().chain(self.machine.deadline()).min()
    }

    /// Whether anything expires at a time that a client relies on. Unlike `next_deadline`, this
    /// ignores sessions that only detect retries, such as the one that an idle gate holds.
    #[doc(hidden)]
    #[must_use]
    pub fn has_ttls(&self) -> bool {
        self.machine.deadline().is_some() || self.sessions.has_ttls()
    }

    /// Runs a query on behalf of `user`, and appends the response. On error, `out` may contain a
    /// partial response.
    #[doc(hidden)]
    pub fn query_as(
        &self,
        user: Option<&str>,
        query: &[u8],
        out: &mut BytesMut,
    ) -> Result<(), Error> {
        if CommonState::is_common_query(query) {
            return Ok(self.common.handle_query(user, query, out)?);
        }
        let user = user.filter(|_| self.permissions.is_enabled());
        self.machine.query(&Context { user, ..Context::new(&self.common) }, query, out)
    }
}

impl CommonState {
    /// Returns the state of the named session.
    #[must_use]
    pub fn session(&self, name: &[u8]) -> Option<SessionState> {
        self.sessions.state(name)
    }

    /// Returns the owner of the named session, or `None` if it isn't open or was opened without an
    /// owner.
    #[must_use]
    pub fn session_owner(&self, name: &[u8]) -> Option<&str> {
        self.sessions.owner(name)
    }

    /// The entry that executed this command of `user`, and the response that a retry would get.
    #[doc(hidden)]
    #[must_use]
    pub fn cached_response(
        &self,
        header: &SessionHeader<'_>,
        user: Option<&str>,
    ) -> Option<(LogId, &[u8])> {
        let cached = self.sessions.cached_response(header)?;
        let is_own = self.sessions.owner(header.id.name).is_none_or(|owner| Some(owner) == user);
        is_own.then_some((cached.id, cached.response))
    }

    /// The last entry that was applied.
    #[must_use]
    pub const fn applied(&self) -> LogId {
        self.applied
    }

    /// The log time of the last applied entry. Clients receive it when they start a session.
    #[must_use]
    pub const fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// The current settings.
    #[must_use]
    pub const fn settings(&self) -> Settings {
        self.settings
    }

    /// The users and roles. Each change creates a new `Arc`, so a pointer comparison detects
    /// changes.
    #[must_use]
    pub const fn permissions(&self) -> &Arc<Permissions> {
        &self.permissions
    }

    /// The current feature level.
    #[must_use]
    pub const fn feature_level(&self) -> u32 {
        self.feature_level
    }

    /// The number of sessions, including closed ones.
    #[must_use]
    pub fn session_count(&self) -> u64 {
        self.sessions.len()
    }

    /// The total size of all cached responses, including
    /// [`CACHED_RESPONSE_OVERHEAD`](crate::kv::CACHED_RESPONSE_OVERHEAD) for each.
    #[must_use]
    pub const fn cached_response_bytes(&self) -> u64 {
        self.sessions.cached_response_bytes()
    }

    /// The contribution to the state hash of the three elements in a snapshot header, which every
    /// state has, and of the archiver's record. The state hash is the sum of the hashes of all
    /// elements.
    pub(super) fn header_hash_sum(&self) -> u128 {
        let settings_hash =
            Hash128::element(SETTINGS_HASH_TAG).bytes(&self.settings.encode()).finish();
        let watermark_hash =
            Hash128::element(WATERMARK_HASH_TAG).u64(self.sessions.eviction_watermark().0).finish();
        let level_hash = Hash128::element(FEATURE_LEVEL_HASH_TAG).u32(self.feature_level).finish();
        let archiver_hash = self.archiver.map_or(0, ArchiverRecord::hash);
        settings_hash
            .wrapping_add(watermark_hash)
            .wrapping_add(level_hash)
            .wrapping_add(archiver_hash)
    }

    /// The contribution of the sessions, users and settings to the state hash.
    pub(super) fn common_hash_sum(&self) -> u128 {
        self.sessions
            .hash_sum()
            .wrapping_add(self.permissions.hash_sum())
            .wrapping_add(self.header_hash_sum())
    }

    /// Whether a query concerns sessions or users, and so bypasses the state machine.
    #[doc(hidden)]
    pub fn is_common_query(query: &[u8]) -> bool {
        SessionQuery::matches_tag(query)
            || Permissions::is_query(query)
            || UserQuery::matches_tag(query)
    }

    fn handle_query(
        &self,
        user: Option<&str>,
        query: &[u8],
        out: &mut BytesMut,
    ) -> Result<(), DecodeError> {
        if Permissions::is_query(query) {
            self.permissions.encode_response(out);
        } else if UserQuery::matches_tag(query) {
            UserQuery::decode(query)?.execute(user, &self.permissions, out);
        } else {
            SessionQuery::decode(query)?.execute(&self.sessions).encode(out);
        }
        Ok(())
    }
}
