//! Leases: the sessions that `raft-gate` opens for the leases of etcd's clients.
//!
//! Those clients rely on a lease for its whole time. So unlike another session, a lease is never
//! evicted to make room; instead a new one is refused. All nodes must decide alike, so each rule
//! begins at a feature level.

use std::time::Duration;

use bytes::BytesMut;

use super::MAX_SESSION_KEYS;
use super::rejection::CommandRejection;
use super::state::SessionState;
use super::table::{CLOSED_SEQ, EntryStamp, OpenMode, SessionLookup};
use crate::machine::command::{Envelope, SessionId};
use crate::machine::settings::MAX_SESSION_TIMEOUT;
use crate::machine::state::CommonState;

/// From this feature level on, leases are counted apart from other sessions.
const LEASES_LEVEL: u32 = 6;

/// From this feature level on, leases have limits of their own: for their time, keys and number.
pub(crate) const LEASE_LIMITS_LEVEL: u32 = 8;

/// The longest lease that etcd grants. Its nanoseconds, added to log time, fit into 64 bits.
pub(crate) const MAX_LEASE_TIMEOUT: Duration = Duration::from_secs(9_000_000_000);

/// The most keys of one lease. One entry deletes them all.
const MAX_LEASE_KEYS: u32 = 1 << 17;

/// How many leases there may be for each session that the settings allow.
const LEASES_PER_SESSION: u64 = 16;

/// What a lease takes in memory, with the smallest index of keys but not the keys themselves.
const LEASE_BYTES: u64 = 768;

/// How the names of leases begin.
pub const LEASE_PREFIX: &[u8] = b"etcd-lease-";

/// Whether a session is a lease. `lowest_seq` is the lowest number that it remembers, which marks a
/// closed session. That is no lease any more.
pub(crate) fn is_lease(name: &[u8], lowest_seq: u64) -> bool {
    lowest_seq != CLOSED_SEQ && name.starts_with(LEASE_PREFIX)
}

/// The longest timeout that a session of this name can have, at the highest feature level.
pub(crate) fn max_session_timeout(name: &[u8]) -> Duration {
    if name.starts_with(LEASE_PREFIX) { MAX_LEASE_TIMEOUT } else { MAX_SESSION_TIMEOUT }
}

/// The feature level that a session with this timeout needs.
pub(crate) fn level_for_timeout(timeout: Option<Duration>) -> u32 {
    let is_long = timeout.is_some_and(|timeout| timeout > MAX_SESSION_TIMEOUT);
    if is_long { LEASE_LIMITS_LEVEL } else { 0 }
}

impl CommonState {
    /// Whether leases have limits of their own.
    pub(crate) const fn has_lease_limits(&self) -> bool {
        self.feature_level >= LEASE_LIMITS_LEVEL
    }

    fn is_lease_with_limits(&self, name: &[u8]) -> bool {
        self.has_lease_limits() && name.starts_with(LEASE_PREFIX)
    }

    /// The most keys that can belong to the session of this name.
    pub fn max_session_keys(&self, name: &[u8]) -> u32 {
        if self.is_lease_with_limits(name) { MAX_LEASE_KEYS } else { MAX_SESSION_KEYS }
    }

    /// The longest time for which a lease is kept without a renewal.
    pub const fn max_lease_timeout(&self) -> Duration {
        if self.has_lease_limits() { MAX_LEASE_TIMEOUT } else { self.settings.session_timeout }
    }

    /// How long after its last activity the open session of this name expires.
    pub fn effective_timeout(&self, name: &[u8], session: &SessionState) -> Duration {
        let default_timeout = self.settings.session_timeout;
        match session.timeout {
            Some(timeout) if self.is_lease_with_limits(name) => timeout,
            Some(timeout) => timeout.min(default_timeout),
            None => default_timeout,
        }
    }

    /// The timeout that a session gets if it is opened or renewed with the timeout `requested`.
    pub(crate) fn renewed_timeout(
        &self,
        name: &[u8],
        requested: Option<Duration>,
    ) -> Option<Duration> {
        let requested = requested?;
        // A renewal never shortens a lease. Gates of earlier versions would cut it to the timeout
        // of the settings.
        if self.is_lease_with_limits(name)
            && let Some(lease) = self.session(name)
            && !lease.is_closed()
            && let Some(current) = lease.timeout
        {
            return Some(requested.max(current));
        }
        Some(requested)
    }

    /// The command that renews the session of this name, if that is a lease.
    pub fn lease_renewal_command(&self, name: &[u8]) -> Option<BytesMut> {
        let lease = self.session(name).filter(|session| is_lease(name, session.lowest))?;
        let mut command = BytesMut::new();
        SessionId { name, opened_at: lease.opened_at }.encode_open(lease.timeout, &mut command);
        Some(command)
    }

    /// What all leases take in memory, without their keys.
    pub fn lease_bytes(&self) -> u64 {
        self.sessions.activity.lease_count() * LEASE_BYTES
    }

    /// Whether leases are exempt from eviction.
    pub(crate) const fn exempts_leases(&self) -> bool {
        self.feature_level >= LEASES_LEVEL
    }

    /// How many sessions can be evicted to make room.
    pub(crate) fn evictable_session_count(&self) -> u64 {
        let exempt = if self.exempts_leases() { self.sessions.activity.lease_count() } else { 0 };
        self.sessions.len() - exempt
    }

    /// Why this command is refused, if it would open a lease in place of another one, or one too many.
    pub(crate) fn lease_rejection(
        &self,
        command: &Envelope<'_>,
        now: EntryStamp,
    ) -> Option<CommandRejection> {
        // There is no refusal "too many leases", since clients of earlier versions couldn't read
        // it. So existing ones stand in for it.
        let (id, limit_rejection) = match command {
            Envelope::Open { id, .. } => (*id, CommandRejection::TooManyKeys),
            // The first change of a session opens it, too. Here "too many keys" would promise that
            // a retry gets the same answer.
            Envelope::Command(Some(header)) if header.number == 1 => {
                (header.id, CommandRejection::SessionForgotten)
            }
            Envelope::Command(_) | Envelope::Close(_) => return None,
        };
        if !self.exempts_leases() || !id.name.starts_with(LEASE_PREFIX) {
            return None;
        }
        let per_session = if self.has_lease_limits() { LEASES_PER_SESSION } else { 1 };
        let max_leases = per_session * u64::from(self.settings.max_sessions);
        let is_full = self.sessions.activity.lease_count() >= max_leases;
        match self.sessions.look_up(id, OpenMode::IfFree, now) {
            Ok(SessionLookup::Existing) => None,
            Ok(SessionLookup::New) => is_full.then_some(limit_rejection),
            Err(rejection) => Some(rejection),
        }
    }
}
