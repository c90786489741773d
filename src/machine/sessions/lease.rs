//! Leases: the sessions that `raft-gate` opens for clients of etcd, who rely on them for their whole
//! time. A lease is never evicted to make room, so one that has no room is refused.

use std::time::Duration;

use bytes::BytesMut;

use super::MAX_SESSION_KEYS;
use super::refusal::CommandRefusal;
use super::state::SessionState;
use super::table::{CLOSED, Lookup, Moment, Opening};
use crate::machine::command::{Envelope, SessionId};
use crate::machine::settings::MAX_SESSION_TIMEOUT;
use crate::machine::state::Common;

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
#[cfg(feature = "server")]
const LEASE_BYTES: u64 = 768;

/// How the names of leases begin.
pub const LEASE_PREFIX: &[u8] = b"etcd-lease-";

/// Whether the session with this name and lowest number is a lease. A closed one is none.
pub(crate) fn is_lease(name: &[u8], lowest: u64) -> bool {
    lowest != CLOSED && name.starts_with(LEASE_PREFIX)
}

/// The longest timeout that a session of this name can have, at the highest feature level.
pub(crate) fn max_timeout_of(name: &[u8]) -> Duration {
    if name.starts_with(LEASE_PREFIX) { MAX_LEASE_TIMEOUT } else { MAX_SESSION_TIMEOUT }
}

/// The feature level that a session with this timeout needs.
pub(crate) fn level_of_timeout(timeout: Option<Duration>) -> u32 {
    if timeout > Some(MAX_SESSION_TIMEOUT) { LEASE_LIMITS_LEVEL } else { 0 }
}

impl Common {
    /// Whether leases have limits of their own.
    pub(crate) const fn has_lease_limits(&self) -> bool {
        self.feature_level >= LEASE_LIMITS_LEVEL
    }

    fn is_lease_with_limits(&self, name: &[u8]) -> bool {
        self.has_lease_limits() && name.starts_with(LEASE_PREFIX)
    }

    /// The most keys that can belong to the session of this name.
    pub(crate) fn max_keys_of(&self, name: &[u8]) -> u32 {
        if self.is_lease_with_limits(name) { MAX_LEASE_KEYS } else { MAX_SESSION_KEYS }
    }

    /// The longest time for which a lease is kept without a renewal.
    #[cfg(feature = "etcd")]
    pub(crate) const fn max_lease_timeout(&self) -> Duration {
        if self.has_lease_limits() { MAX_LEASE_TIMEOUT } else { self.settings.session_timeout }
    }

    /// How long after its last activity the open session of this name expires.
    pub(crate) fn timeout_of(&self, name: &[u8], session: &SessionState) -> Duration {
        let general = self.settings.session_timeout;
        match session.timeout {
            Some(own) if self.is_lease_with_limits(name) => own,
            own => own.map_or(general, |own| own.min(general)),
        }
    }

    /// The timeout that a session gets if it is opened or renewed with this one. A renewal doesn't
    /// shorten a lease: earlier gates would cut it to the timeout of the settings.
    pub(crate) fn renewed_timeout(&self, name: &[u8], asked: Option<Duration>) -> Option<Duration> {
        let is_kept = |it: &SessionState| self.is_lease_with_limits(name) && !it.is_closed();
        asked.and(asked.max(self.session(name).filter(is_kept).and_then(|it| it.timeout)))
    }

    /// The command that renews the session of this name, if that is a lease.
    pub(crate) fn lease_renewal(&self, name: &[u8]) -> Option<BytesMut> {
        let lease = self.session(name).filter(|session| is_lease(name, session.lowest))?;
        let mut command = BytesMut::new();
        SessionId { name, opened_at: lease.opened_at }.encode_opening(lease.timeout, &mut command);
        Some(command)
    }

    /// What all leases take in memory, without their keys.
    #[cfg(feature = "server")]
    pub(crate) fn lease_bytes(&self) -> u64 {
        self.sessions.activity.leases() * LEASE_BYTES
    }

    /// Whether leases are exempt from eviction.
    pub(crate) const fn keeps_leases(&self) -> bool {
        self.feature_level >= LEASES_LEVEL
    }

    /// How many sessions can be evicted to make room.
    pub(crate) fn evictable_sessions(&self) -> u64 {
        self.sessions.len() - if self.keeps_leases() { self.sessions.activity.leases() } else { 0 }
    }

    /// Why this command is refused, if it would open a lease in place of another one, or one too many.
    pub(crate) fn refuse_lease(
        &self,
        command: &Envelope<'_>,
        now: Moment,
    ) -> Option<CommandRefusal> {
        // Clients of earlier versions can't read a new kind of refusal. For a change, "too many keys"
        // would promise that a repetition gets the same answer.
        let (id, no_room) = match command {
            Envelope::Open { id, .. } => (*id, CommandRefusal::TooManyKeys),
            Envelope::Command(session) => {
                (session.filter(|part| part.number == 1)?.id, CommandRefusal::SessionForgotten)
            }
            Envelope::Close(_) => return None,
        };
        if !self.keeps_leases() || !id.name.starts_with(LEASE_PREFIX) {
            return None;
        }
        let per_session = if self.has_lease_limits() { LEASES_PER_SESSION } else { 1 };
        let max_leases = per_session * u64::from(self.settings.max_sessions);
        let is_full = self.sessions.activity.leases() >= max_leases;
        match self.sessions.look_up(id, Opening::IfFree, now) {
            Ok(Lookup::Known) => None,
            Ok(Lookup::New) => is_full.then_some(no_room),
            Err(refusal) => Some(refusal),
        }
    }
}
