//! Which node leads, and transfers of leadership.

use std::mem;

use raft_consensus::{Input, Refusal, RoleKind};
use raft_model::{Member, NodeId, Term, Time};
use raft_wire::ReplyBody;

use super::{Members, Waiters};
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{Core, OWN, PREFERRED, TokenKind, Waiter};

/// The leader, as the driver last saw it, and the transfers that clients wait for.
#[derive(Debug)]
pub(super) struct Leadership {
    role: RoleKind,
    role_since: Time,
    /// The leader that this node follows. Its peers were told.
    follows: Option<Member>,
    /// The last leader that this node knew, and how often that has changed.
    last_leader: Option<(Term, Member)>,
    leader_changes: u64,
    transfers: Waiters,
    /// The clients whose transfers are complete. They are answered as soon as the new leader is known,
    /// or at their deadline.
    completed: Vec<Waiter>,
}

impl Leadership {
    pub(super) fn new(now: Time) -> Leadership {
        Leadership {
            role: RoleKind::Follower,
            role_since: now,
            follows: None,
            last_leader: None,
            leader_changes: 0,
            transfers: Waiters::default(),
            completed: Vec::new(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.completed.iter().map(|waiter| waiter.deadline).min()
    }
}

impl Members {
    /// The leader, if that is another node.
    pub(crate) const fn follows(&self) -> Option<Member> {
        self.leadership.follows
    }

    pub(crate) const fn leader_changes(&self) -> u64 {
        self.leadership.leader_changes
    }

    pub(crate) const fn role_since(&self) -> Time {
        self.leadership.role_since
    }

    pub(crate) fn note_role(&mut self, now: Time, role: RoleKind) {
        if mem::replace(&mut self.leadership.role, role) != role {
            self.leadership.role_since = now;
        }
    }

    /// Returns whether this node now follows another leader, or none. It tells all peers, since a node that was away
    /// may not know that leader yet.
    pub(crate) fn update_leader(&mut self, core: &mut Core) -> bool {
        let (term, leader) = core.raft().term_and_leader();
        let found = leader.map(|leader| (term, leader));
        if found.is_some() && found != self.leadership.last_leader {
            self.leadership.last_leader = found;
            self.leadership.leader_changes += 1;
        }
        let follows = leader.filter(|leader| *leader != core.me());
        let has_changed = mem::replace(&mut self.leadership.follows, follows) != follows;
        if has_changed {
            self.announce_leader(core, None);
        }
        has_changed
    }

    /// Tells `peer`, or all peers, which leader this node follows. A member that was away while
    /// others joined finds the leader this way if the leader can't connect to it, because the
    /// member has moved or accepts no connections.
    pub(super) fn announce_leader(&self, core: &mut Core, peer: Option<Member>) {
        if let Some(leader) = self.leadership.follows {
            core.tell_leader(leader, peer);
        }
    }

    /// Transfers leadership for a client.
    pub(crate) fn transfer(&mut self, core: &mut Core, waiter: Waiter, to: Option<NodeId>) {
        let token = TokenKind::Transfer(self.leadership.transfers.ask(waiter)).token();
        core.handle(Input::Transfer { token, to, reason: "a client asked for it" });
    }

    /// The core has completed a transfer.
    pub(crate) fn transferred(&mut self, core: &mut Core, number: u64) {
        if number == OWN {
            return core.own_transfer_ended(None);
        }
        if let Some(waiter) = self.leadership.transfers.answered(number) {
            let deadline = core.now() + core.election_timeout();
            self.leadership.completed.push(Waiter { deadline, ..waiter });
        }
    }

    pub(crate) fn transfer_refused(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        number: u64,
        reason: Refusal,
    ) {
        if number == OWN {
            return core.own_transfer_ended(Some(reason));
        }
        if number == PREFERRED {
            return self.preferred_transfer_failed(core);
        }
        if let Some(waiter) = self.leadership.transfers.answered(number) {
            clients.refuse(waiter.client, waiter.request, &RequestRefusal::of_core(reason, core));
        }
    }

    /// Answers the clients of completed transfers once the new leader is known.
    pub(crate) fn answer_transfers(&mut self, core: &Core, clients: &mut Clients) {
        if self.leadership.completed.is_empty() {
            return;
        }
        let (term, leader) = core.raft().term_and_leader();
        let now = core.now();
        let is_due = |waiter: &mut Waiter| leader.is_some() || waiter.deadline <= now;
        let due: Vec<_> = self.leadership.completed.extract_if(.., is_due).collect();
        for Waiter { client, request, .. } in due {
            let body = match leader {
                Some(leader) => ReplyBody::Transferred { leader: leader.id, term },
                None => {
                    let text = "the node gave up leadership, and the new leader isn't known yet";
                    ReplyBody::Unknown { text: text.to_owned() }
                }
            };
            clients.reply_body(client, request, body);
        }
    }
}
