//! This node's *eligibility*: whether it may vote, given what the other members say about its directory.
//!
//! - After a start, it is *unconfirmed* until each member has had the chance to object.
//! - It is *suspended* while a member knows of another process with its identity.
//! - It is *regressed* for good once a member has proved that it has lost entries or terms.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::{Boot, NodeId, Time};
use crate::wire::{HelloRefusal, Seat};

/// How long a silent member delays the first vote. A running one calls at least this often.
const CONFIRMATION_TIME: Duration = Duration::from_secs(2);

/// A member that hasn't repeated its objection for this long is down or cut off.
const OBJECTION_LASTS: Duration = Duration::from_secs(5);

/// A member's refusal by a guard.
#[derive(Clone, Debug)]
pub(crate) struct Objection {
    pub(crate) ground: Ground,
    pub(crate) text: String,
    pub(crate) seat: Option<Seat>,
    pub(crate) at: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ground {
    /// The incarnation was removed for good.
    Removed,
    /// Its number belongs to another incarnation, as far as that member knows.
    Replaced,
    /// Another process has run as this incarnation, and has reached this boot.
    OtherStart(Boot),
    /// The hello lacked something. The node itself judges whether it still does.
    Behind,
    /// A member of an earlier version takes this node for a copy, and sends no proof.
    Unproven,
}

/// What the node knows when it weighs an objection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    pub(crate) auto_join: bool,
    /// Whether its log ends in the term of a leader that admits it, or that does without it. Then it has lost no
    /// vote that could still count.
    pub(crate) is_current: bool,
}

/// What follows from an objection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Consequence {
    /// A leader will decide.
    Wait,
    /// The other process is gone, and nothing is lost: start again with a boot above this one.
    Outnumber(Boot),
    /// Set the directory aside, and apply with an empty one.
    SetAside,
    Exit,
    /// See [`Eligibility::refusal_by_most`].
    ExitIfMostAgree,
}

#[derive(Debug, Default)]
pub(crate) struct Eligibility {
    /// The members that haven't answered since the start, and until when they are waited for.
    awaited: BTreeMap<NodeId, Time>,
    objections: BTreeMap<NodeId, (Objection, Consequence)>,
    /// The leader of each node.
    leaders: BTreeMap<NodeId, NodeId>,
    is_regressed: bool,
}

impl Ground {
    /// `known` is the latest boot of this node that the refusing one has seen, if it has told that.
    pub(crate) fn of(code: HelloRefusal, known: Option<Boot>, own: Boot) -> Ground {
        match (code, known) {
            (HelloRefusal::REMOVED, _) => Ground::Removed,
            (HelloRefusal::WIPED, _) => Ground::Replaced,
            (_, None) => Ground::Unproven,
            (HelloRefusal::REGRESSED, Some(known)) if known <= own => Ground::Behind,
            (_, Some(known)) => Ground::OtherStart(known),
        }
    }

    /// A sound node meets the others too: the member may lag, or the hello was delayed.
    const fn suspends(self) -> bool {
        !matches!(self, Ground::Replaced | Ground::Behind)
    }
}

impl Eligibility {
    /// Gives `member` time to object.
    pub(crate) fn await_member(&mut self, member: NodeId, now: Time) {
        self.awaited.insert(member, now + CONFIRMATION_TIME);
    }

    /// `member` has answered, or is down.
    pub(crate) fn stop_awaiting(&mut self, member: NodeId) {
        self.awaited.remove(&member);
    }

    pub(crate) fn accepted(&mut self, by: NodeId) {
        self.stop_awaiting(by);
        self.objections.remove(&by);
    }

    pub(crate) const fn regress(&mut self) {
        self.is_regressed = true;
    }

    pub(crate) const fn is_regressed(&self) -> bool {
        self.is_regressed
    }

    /// Whether nobody objects, or is waited for.
    pub(crate) fn is_settled(&self) -> bool {
        self.awaited.is_empty() && self.objections.is_empty()
    }

    /// Forgets what is out of date. A node that `has_caught_up` with a leader needn't heed absent members.
    pub(crate) fn expire(&mut self, now: Time, has_caught_up: bool) {
        self.awaited.retain(|_, until| now < *until && !has_caught_up);
        if has_caught_up {
            self.objections.retain(|_, (objection, _)| now < objection.at + OBJECTION_LASTS);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.awaited.values().copied().max()
    }

    pub(crate) fn may_vote(&self) -> bool {
        !self.is_regressed && self.awaited.is_empty() && self.suspension().is_none()
    }

    /// A member that suspends this node, and why.
    pub(crate) fn suspension(&self) -> Option<(NodeId, &str)> {
        let mut all = self.objections.iter();
        let (by, (objection, _)) = all.find(|(_, (objection, _))| objection.ground.suspends())?;
        Some((*by, &objection.text))
    }

    pub(crate) fn weigh(
        &mut self,
        by: NodeId,
        objection: Objection,
        situation: Situation,
    ) -> Consequence {
        self.objections.remove(&by);
        let consequence = self.consequence(&objection, situation);
        self.objections.insert(by, (objection, consequence));
        consequence
    }

    fn consequence(&self, objection: &Objection, situation: Situation) -> Consequence {
        let Objection { ground, seat, at, .. } = *objection;
        let is_final = self.is_regressed || ground == Ground::Removed;
        let give_up = if is_final { Consequence::Exit } else { Consequence::ExitIfMostAgree };
        let is_taken = self
            .objections
            .values()
            .any(|(other, _)| other.seat == Some(Seat::Taken) && at < other.at + OBJECTION_LASTS);
        if is_taken || matches!(seat, None | Some(Seat::Taken)) {
            return give_up;
        }
        let is_free = seat == Some(Seat::Free);
        match ground {
            Ground::Behind if !is_final => Consequence::Wait,
            Ground::OtherStart(boot) if !is_final && situation.is_current => {
                Consequence::Outnumber(boot)
            }
            // An exit would raise the boot, and some restarts later nobody could tell the copy.
            Ground::OtherStart(_) if !is_final && !is_free => Consequence::Wait,
            _ if situation.auto_join && is_free => Consequence::SetAside,
            _ if situation.auto_join => Consequence::Wait,
            _ if is_free => Consequence::Exit,
            _ => give_up,
        }
    }

    pub(crate) fn follows(&mut self, node: NodeId, leader: NodeId) {
        self.leaders.insert(node, leader);
    }

    /// Forgets which leader a disconnected node followed.
    pub(crate) fn is_gone(&mut self, node: NodeId) {
        self.leaders.remove(&node);
    }

    /// Returns one of the refusals if more than half of `voters` refuse this node. If this node has
    /// no leader, the followers of a leader that refuses it count as refusing: under that leader
    /// this node can't take part, and only an operator can change that.
    pub(crate) fn refusal_by_most(
        &self,
        voters: &[NodeId],
        is_led: bool,
    ) -> Option<(NodeId, &str)> {
        let refusal_of = |by: &NodeId| match self.objections.get(by)? {
            (objection, Consequence::ExitIfMostAgree) => Some((*by, objection.text.as_str())),
            _ => None,
        };
        let refusal = |voter: &NodeId| {
            let leader = self.leaders.get(voter).filter(|_| !is_led);
            refusal_of(voter).or_else(|| leader.and_then(refusal_of))
        };
        let refusing = voters.iter().filter(|voter| refusal(voter).is_some()).count();
        let is_enough = refusing > voters.len() / 2;
        voters.iter().find_map(refusal).filter(|_| is_enough)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ATTENDED: Situation = Situation { auto_join: false, is_current: false };

    impl Eligibility {
        fn refused(&mut self, by: NodeId, text: &str) {
            let text = text.to_owned();
            let objection =
                Objection { ground: Ground::Unproven, text, seat: None, at: Time::ZERO };
            self.weigh(by, objection, ATTENDED);
        }
    }

    #[test]
    fn a_directory_is_set_aside_only_if_the_leader_does_without_it_and_nobody_hears_another() {
        let all = ids(1..=2);
        let mut eligibility = Eligibility::default();
        eligibility.regress();
        let mut weigh = |by: usize, seat, auto_join| {
            let objection =
                Objection { ground: Ground::Behind, text: String::new(), seat, at: Time::ZERO };
            eligibility.weigh(all[by], objection, Situation { auto_join, ..ATTENDED })
        };
        assert_eq!(weigh(0, Some(Seat::Listed), true), Consequence::Wait);
        assert_eq!(weigh(0, Some(Seat::Free), true), Consequence::SetAside);
        assert_eq!(weigh(0, Some(Seat::Free), false), Consequence::Exit);
        assert_eq!(weigh(0, None, true), Consequence::Exit);
        assert_eq!(weigh(1, Some(Seat::Taken), true), Consequence::Exit);
        assert_eq!(weigh(0, Some(Seat::Free), true), Consequence::Exit);
    }

    #[test]
    fn a_silent_member_delays_the_vote_briefly_and_an_objection_outlasts_its_member() {
        let member = ids([1])[0];
        let mut eligibility = Eligibility::default();
        eligibility.await_member(member, Time::ZERO);
        assert!(!eligibility.may_vote());
        eligibility.expire(Time::ZERO + CONFIRMATION_TIME, false);
        assert!(eligibility.may_vote());
        eligibility.refused(member, "a copy");
        eligibility.expire(Time::ZERO + OBJECTION_LASTS, false);
        assert!(!eligibility.may_vote());
        eligibility.expire(Time::ZERO + OBJECTION_LASTS, true);
        assert!(eligibility.may_vote());
    }

    fn ids(numbers: impl IntoIterator<Item = u16>) -> Vec<NodeId> {
        numbers.into_iter().map(|number| NodeId::new(number).unwrap()).collect()
    }

    #[test]
    fn most_voters_hold_a_node_back_and_fewer_do_not() {
        let (all, mut eligibility) = (ids(1..=5), Eligibility::default());
        eligibility.refused(all[0], "one");
        eligibility.refused(all[2], "three");
        assert_eq!(eligibility.refusal_by_most(&all, false), None);
        eligibility.refused(all[3], "four");
        assert_eq!(eligibility.refusal_by_most(&all, false), Some((all[0], "one")));
        eligibility.accepted(all[2]);
        assert_eq!(eligibility.refusal_by_most(&all, false), None);
        assert_eq!(
            eligibility.refusal_by_most(&all[2..4], false),
            None,
            "half of them aren't most"
        );
    }

    #[test]
    fn who_follows_a_leader_that_refuses_counts_where_the_node_has_none() {
        let (all, mut eligibility) = (ids(1..=5), Eligibility::default());
        eligibility.refused(all[3], "a copy");
        eligibility.follows(all[0], all[3]);
        assert_eq!(eligibility.refusal_by_most(&all, false), None);
        eligibility.follows(all[1], all[3]);
        assert_eq!(eligibility.refusal_by_most(&all, false), Some((all[3], "a copy")));
        assert_eq!(eligibility.refusal_by_most(&all, true), None);
        eligibility.follows(all[1], all[2]);
        assert_eq!(eligibility.refusal_by_most(&all, false), None, "that one lets it in");
        eligibility.follows(all[1], all[3]);
        eligibility.is_gone(all[1]);
        assert_eq!(eligibility.refusal_by_most(&all, false), None);
    }
}
