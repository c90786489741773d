//! Leadership: what follows when this node loses it or finds another leader, and its transfer to
//! another node.

use super::asked::{OWN, PREFERRED, Waiters};
use super::proposals::Waiter;
use super::{Asked, Driver};
use crate::model::{Index, Member, NodeId, Round, Term, Time};
use crate::raft::{Input, Refusal};
use crate::wire::{Reply, ReplyBody};

/// The leader, as the driver last saw it, and the transfers that clients wait for.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The term that this node leads.
    pub(super) leads: Option<Term>,
    /// The leader that this node follows. Its peers were told.
    pub(super) follows: Option<Member>,
    /// The last heartbeat round whose match indexes were passed on to the server.
    pub(super) matches_of: Option<(Term, Round)>,
    transfers: Waiters,
    /// The clients whose transfers are complete. They are answered as soon as the new leader is known,
    /// or at their deadline.
    completed: Vec<Waiter>,
}

impl Leadership {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.completed.iter().map(|waiter| waiter.deadline).min()
    }
}

impl Driver {
    /// Checks whether this node has begun or stopped leading. The outcome of entries that it
    /// proposed in a term that it no longer leads is unknown unless they are committed: another
    /// leader may still commit them.
    pub(super) fn check_leadership(&mut self) {
        let leads = self.raft.leads();
        if leads == self.leadership.leads {
            return;
        }
        self.leadership.leads = leads;
        self.replica.checkpoints.give_up(self.now);
        self.refuse_held_reads();
        let waiters = self.snapshots.schedule.take_unserved(Index(u64::MAX));
        self.refuse_snapshot(waiters);
        self.peers.check_arrivals();
        let committed = self.replica.applying.committed();
        while let Some(waiter) = self.requests.proposals.undecided(committed, leads) {
            let text = "the node stopped leading before the write was committed; it may or may not \
                        be carried out";
            self.unknown(waiter, text);
        }
    }

    /// Tells all peers when this node follows another leader, since a node that was away may not
    /// know that leader yet.
    pub(super) fn check_leader(&mut self) {
        self.note_leader();
        let (_, leader) = self.raft.term_and_leader();
        let leader = leader.filter(|leader| *leader != self.about.me);
        if std::mem::replace(&mut self.leadership.follows, leader) != leader {
            self.announce_leader(None);
            self.refuse_held_reads();
        }
    }

    /// Tells `peer`, or all peers, which leader this node follows. A member that was away while
    /// others joined finds the leader this way if the leader can't connect to it, because the
    /// member has moved or accepts no connections.
    pub(super) fn announce_leader(&mut self, peer: Option<Member>) {
        if let Some(leader) = self.leadership.follows {
            self.peers.tell_leader(leader, peer);
        }
    }

    /// Transfers leadership to any suitable node, if this node leads. `reason` is for the log.
    pub(super) fn transfer_away(&mut self, reason: &'static str) {
        let token = Asked::Transfer(OWN).token();
        self.core(Input::Transfer { token, to: None, reason });
    }

    /// Transfers leadership for a client.
    pub(super) fn transfer(&mut self, waiter: Waiter, to: Option<NodeId>) {
        if self.stopping.is_stopping() {
            return self.refuse_stopping(waiter.client, waiter.request);
        }
        let token = Asked::Transfer(self.leadership.transfers.ask(waiter)).token();
        self.core(Input::Transfer { token, to, reason: "a client asked for it" });
    }

    /// The core has completed a transfer.
    pub(super) fn transferred(&mut self, number: u64) {
        if number == OWN {
            return self.own_transfer_ended(None);
        }
        if let Some(waiter) = self.leadership.transfers.answered(number) {
            let deadline = self.now + self.about.election_timeout;
            self.leadership.completed.push(Waiter { deadline, ..waiter });
        }
    }

    pub(super) fn transfer_refused(&mut self, number: u64, reason: Refusal) {
        if number == OWN {
            return self.own_transfer_ended(Some(reason));
        }
        if number == PREFERRED {
            return self.preferred_transfer_failed();
        }
        if let Some(waiter) = self.leadership.transfers.answered(number) {
            self.refuse(waiter.client, waiter.request, reason);
        }
    }

    /// Answers the clients of completed transfers once the new leader is known.
    pub(super) fn answer_transfers(&mut self) {
        if self.leadership.completed.is_empty() {
            return;
        }
        let (term, leader) = self.raft.term_and_leader();
        let now = self.now;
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
            self.reply(client, Reply { id: request, body });
        }
    }
}
