//! Leases: the sessions that `raft-gate` opens for clients of etcd, who rely on them for their whole
//! time. A lease is never evicted to make room, so one that has no room is refused.

use super::refusal::CommandRefusal;
use super::table::{CLOSED, Lookup, Moment, Opening};
use crate::machine::command::Envelope;
use crate::machine::state::Common;

/// From this feature level on, leases are counted apart from other sessions.
const LEASES_LEVEL: u32 = 6;

/// How the names of leases begin.
pub const LEASE_PREFIX: &[u8] = b"etcd-lease-";

/// Whether the session with this name and lowest number is a lease. A closed one is none.
pub(crate) fn is_lease(name: &[u8], lowest: u64) -> bool {
    lowest != CLOSED && name.starts_with(LEASE_PREFIX)
}

impl Common {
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
        let is_full = self.sessions.activity.leases() >= u64::from(self.settings.max_sessions);
        match self.sessions.look_up(id, Opening::IfFree, now) {
            Ok(Lookup::Known) => None,
            Ok(Lookup::New) => is_full.then_some(no_room),
            Err(refusal) => Some(refusal),
        }
    }
}
