//! Limits the number of sessions. All nodes must make the same decisions, so each rule is tied to a
//! feature level.
//!
//! From level 13, no kind of session can displace another:
//!
//! | Kind | At its limit |
//! |---|---|
//! | Sessions with keys, and [leases](super::lease) | The newcomer is rejected. |
//! | Other open sessions | The least recently active one is evicted, since it may be abandoned. |
//! | Tombstones | The oldest one is evicted. |

use raft_model::Index;

use super::activity::SessionClass;
use super::lease::LEASE_PREFIX;
use crate::machine::key::Key;
use crate::machine::state::CommonState;

const SEPARATE_BUDGETS_FEATURE_LEVEL: u32 = 13;

/// The limit of leases, and that of other sessions with keys, as a multiple of the session limit.
pub(super) const PINNED_LIMIT_FACTOR: u64 = 16;

/// The memory usage of a session, including a minimal key index but not the keys themselves.
const SESSION_MEMORY_BYTES: u64 = 768;

impl CommonState {
    const fn has_separate_budgets(&self) -> bool {
        self.feature_level >= SEPARATE_BUDGETS_FEATURE_LEVEL
    }

    /// The number of sessions that have keys and aren't leases.
    fn key_owner_count(&self) -> u64 {
        self.sessions.activity.queue(true, SessionClass::Ordinary).len() as u64
    }

    /// Whether the limit of sessions with keys lets this one have some.
    pub(crate) fn may_own_keys(&self, name: &[u8]) -> bool {
        !self.has_separate_budgets()
            || self.key_owner_count() < PINNED_LIMIT_FACTOR * u64::from(self.settings.max_sessions)
            || name.starts_with(LEASE_PREFIX)
            || self.sessions.has_keys(name)
    }

    /// The memory usage of the sessions that are never evicted, excluding their keys.
    pub fn pinned_session_bytes(&self) -> u64 {
        let key_owners = if self.has_separate_budgets() { self.key_owner_count() } else { 0 };
        (self.sessions.activity.lease_count() + key_owners) * SESSION_MEMORY_BYTES
    }

    /// The session to evict next, if there are too many. It is never that of the current entry.
    pub(crate) fn excess_session(&self, current_index: Index) -> Option<&Key> {
        let (activity, limit) = (&self.sessions.activity, u64::from(self.settings.max_sessions));
        if self.has_separate_budgets() {
            // The limit is at least 1, so the first session in such a queue isn't the newest.
            return [SessionClass::Ordinary, SessionClass::Closed]
                .into_iter()
                .find_map(|class| activity.first_if_more_than(class, limit));
        }
        let exempt_count = if self.exempts_leases() { activity.lease_count() } else { 0 };
        if self.sessions.len() - exempt_count <= limit {
            return None;
        }
        let is_current = |name: &Key| self.sessions.is_active_at(name, current_index);
        let name = activity.next_to_evict(is_current, self.exempts_leases());
        Some(name.expect("an evictable session exists"))
    }
}
