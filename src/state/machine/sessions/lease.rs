//! Leases: the sessions that the gate opens to implement etcd leases.
//!
//! etcd clients rely on a lease for its full TTL. So a lease is never evicted for capacity, even
//! if it has no keys; new leases are rejected instead. All nodes must make the same decisions,
//! so each rule is tied to a feature level.

use std::time::Duration;

use bytes::BytesMut;

use super::MAX_SESSION_KEYS;
use super::budgets::PINNED_LIMIT_FACTOR;
use super::rejection::CommandRejection;
use super::state::SessionState;
use super::table::{CLOSED_SEQ, EntryStamp, OpenMode, SessionLookup};
use crate::machine::command::{Envelope, SessionId};
use crate::machine::settings::MAX_SESSION_TIMEOUT;
use crate::machine::state::CommonState;

/// From this feature level on, leases are counted separately from other sessions.
const LEASES_FEATURE_LEVEL: u32 = 6;

/// From this feature level on, leases have separate limits for their TTL, their keys and their
/// count.
pub(crate) const LEASE_LIMITS_FEATURE_LEVEL: u32 = 8;

/// The maximum lease TTL that etcd grants. Added to log time in nanoseconds, it fits in 64 bits.
pub(crate) const MAX_LEASE_TIMEOUT: Duration = Duration::from_secs(9_000_000_000);

/// The maximum number of keys per lease. A single entry deletes them all.
const MAX_LEASE_KEYS: u32 = 1 << 17;

/// The name prefix that identifies a session as a lease.
pub const LEASE_PREFIX: &[u8] = b"etcd-lease-";

/// Whether a session is a lease. A closed session, marked by its `lowest_seq`, no longer counts as
/// one.
pub(crate) fn is_lease(name: &[u8], lowest_seq: u64) -> bool {
    lowest_seq != CLOSED_SEQ && name.starts_with(LEASE_PREFIX)
}

/// The maximum timeout for a session with this name, at the highest feature level.
pub(crate) fn max_session_timeout(name: &[u8]) -> Duration {
    if name.starts_with(LEASE_PREFIX) { MAX_LEASE_TIMEOUT } else { MAX_SESSION_TIMEOUT }
}

/// The feature level that a session with this timeout needs.
pub(crate) fn feature_level_for_timeout(timeout: Option<Duration>) -> u32 {
    let is_long = timeout.is_some_and(|timeout| timeout > MAX_SESSION_TIMEOUT);
    if is_long { LEASE_LIMITS_FEATURE_LEVEL } else { 0 }
}

impl CommonState {
    /// Whether the separate lease limits are in effect.
    pub(crate) const fn has_lease_limits(&self) -> bool {
        self.feature_level >= LEASE_LIMITS_FEATURE_LEVEL
    }

    fn is_lease_with_limits(&self, name: &[u8]) -> bool {
        self.has_lease_limits() && name.starts_with(LEASE_PREFIX)
    }

    /// The maximum number of keys that can be attached to the named session.
    pub fn max_session_keys(&self, name: &[u8]) -> u32 {
        if self.is_lease_with_limits(name) { MAX_LEASE_KEYS } else { MAX_SESSION_KEYS }
    }

    /// The maximum time for which a lease lives without renewal.
    pub const fn max_lease_timeout(&self) -> Duration {
        if self.has_lease_limits() { MAX_LEASE_TIMEOUT } else { self.settings.session_timeout }
    }

    /// The idle time after which the named open session expires.
    pub fn effective_timeout(&self, name: &[u8], session: &SessionState) -> Duration {
        let default_timeout = self.settings.session_timeout;
        match session.timeout {
            Some(timeout) if self.is_lease_with_limits(name) => timeout,
            Some(timeout) => timeout.min(default_timeout),
            None => default_timeout,
        }
    }

    /// The timeout that a session gets when it is opened or renewed with the `requested` timeout.
    pub(crate) fn renewed_timeout(
        &self,
        name: &[u8],
        requested: Option<Duration>,
    ) -> Option<Duration> {
        let requested = requested?;
        // A renewal never shortens a lease. Older gates would otherwise reduce it to the
        // cluster-wide session timeout.
        if self.is_lease_with_limits(name)
            && let Some(lease) = self.session(name)
            && !lease.is_closed()
            && let Some(current) = lease.timeout
        {
            return Some(requested.max(current));
        }
        Some(requested)
    }

    /// Encodes the command that renews the named session, if it is a lease.
    pub fn lease_renewal_command(&self, name: &[u8]) -> Option<BytesMut> {
        let lease = self.session(name).filter(|session| is_lease(name, session.lowest))?;
        let mut command = BytesMut::new();
        SessionId { name, opened_at: lease.opened_at }.encode_open(
            lease.timeout,
            None,
            &mut command,
        );
        Some(command)
    }

    /// Whether leases are exempt from eviction.
    pub(crate) const fn exempts_leases(&self) -> bool {
        self.feature_level >= LEASES_FEATURE_LEVEL
    }

    /// Returns the rejection for a command that would replace an open lease or exceed the lease
    /// limit.
    pub(crate) fn lease_rejection(
        &self,
        envelope: &Envelope<'_>,
        now: EntryStamp,
    ) -> Option<CommandRejection> {
        // There is no "too many leases" rejection, since older clients couldn't decode it. Existing
        // rejections are reused instead.
        let (id, limit_rejection) = match envelope {
            Envelope::Open { id, .. } => (*id, CommandRejection::TooManyKeys),
            // A session's first write (sequence number 1) also opens it. For a write, `TooManyKeys`
            // would promise that a retry gets the same response, but there is no session to cache
            // that response.
            Envelope::Command(Some(header)) if header.number == 1 => {
                (header.id, CommandRejection::SessionForgotten)
            }
            Envelope::Command(_) | Envelope::Close(_) => return None,
        };
        if !self.exempts_leases() || !id.name.starts_with(LEASE_PREFIX) {
            return None;
        }
        let factor = if self.has_lease_limits() { PINNED_LIMIT_FACTOR } else { 1 };
        let max_leases = factor * u64::from(self.settings.max_sessions);
        let is_full = self.sessions.activity.lease_count() >= max_leases;
        match self.sessions.look_up(id, OpenMode::IfFree, now) {
            Ok(SessionLookup::Existing) => None,
            Ok(SessionLookup::New) => is_full.then_some(limit_rejection),
            Err(rejection) => Some(rejection),
        }
    }
}
