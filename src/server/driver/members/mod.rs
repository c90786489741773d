//! Who belongs to the cluster, who should lead it, and which feature level all support.
//!
//! The core keeps each change safe. This part decides when to ask for one. It guards against changes that can't end,
//! against replacing a member that still works, and against entries that some member couldn't read.

mod auto_join;
mod changes;
mod identity;
mod leadership;
mod levels;
mod preference;

use std::collections::BTreeMap;

use raft_model::{Member, Time};

pub(crate) use self::auto_join::{Applicant, JoinRefusal};
use self::identity::IdentityFindings;
pub(crate) use self::identity::{Loss, is_still_joining};
use self::leadership::Leadership;
use self::levels::Levels;
use self::preference::Preference;
use super::core::{Core, Waiter, earliest};

#[derive(Debug)]
pub(crate) struct Members {
    leadership: Leadership,
    preference: Preference,
    levels: Levels,
    identity: IdentityFindings,
    /// The clients whose membership changes the core hasn't answered yet.
    changes: Waiters,
    /// When to check whether members have arrived for which the configuration must change.
    check_arrivals_at: Option<Time>,
    /// When this node has last added a node by `AutoJoin`.
    applicant_added_at: Time,
}

impl Members {
    pub(crate) fn new(core: &Core) -> Members {
        Members {
            leadership: Leadership::new(core.now()),
            preference: Preference::default(),
            levels: Levels::new(core.bootstrap()),
            identity: IdentityFindings::default(),
            changes: Waiters::default(),
            check_arrivals_at: None,
            applicant_added_at: Time::ZERO,
        }
    }

    pub(crate) fn peer_connected(&mut self, core: &mut Core, peer: Member) {
        self.forget_loss(peer);
        self.announce_leader(core, Some(peer));
        self.schedule_arrivals_check();
    }

    pub(crate) fn peer_disconnected(&mut self, peer: Member) {
        self.note_unsteady(peer);
        self.schedule_arrivals_check();
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.leadership.deadline(), self.check_arrivals_at])
    }
}

/// The clients whose transfers, or whose membership changes, the core hasn't answered yet.
#[derive(Debug, Default)]
struct Waiters {
    by_number: BTreeMap<u64, Waiter>,
    last: u64,
}

impl Waiters {
    /// Returns the number for the client's request, which is never that of the node's own.
    fn ask(&mut self, waiter: Waiter) -> u64 {
        self.last += 1;
        self.by_number.insert(self.last, waiter);
        self.last
    }

    fn answered(&mut self, number: u64) -> Option<Waiter> {
        self.by_number.remove(&number)
    }
}
