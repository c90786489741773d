//! Who a node is: whether the process with a member's number still has that member's data.
//!
//! An emptied node has lost its events too, so the evidence comes from the members that refuse it. Causes
//! describe the past and give no advice. Advice depends on the present: once a node has joined anew, its old
//! directory is of no use.

use raft_server::identity::HAS_LOST_STATE;

use super::cause::{Cause, CauseCode};
use super::change::LeaderChange;
use super::condition::Condition;
use super::span::{ONGOING, Span};
use super::timeline::{TimedEvent, Timeline, is_majority};
use super::words::{node_list, the_leader, time_of_day};

/// How a member's refusal of an emptied node begins, on an incoming and on an outgoing connection.
const REFUSALS_AS_EMPTY: [&str; 2] = ["refused, wiped:", "this node refuses the other one, wiped:"];

/// The events in which a node tells what it has found out about an identity, and what to do.
const FINDINGS: [&str; 4] = ["entries_set_aside", "regressed", "second_claimant", "other_cluster"];

/// Part of the refusal of an emptied node that applies with `AutoJoin`.
const APPLIES: &str = "waits to be added";

/// A member has accepted a node, or refused it as empty or as an older copy.
#[derive(Clone, Copy)]
struct Contact<'a> {
    at: i64,
    refusal: Option<&'a str>,
}

fn tells_loss_of(node: u16, refusal: &str) -> bool {
    refusal.contains(&format!("node {node} {HAS_LOST_STATE}"))
}

impl<'a> Timeline<'a> {
    /// The contacts of `witness` with `node`, in their order.
    fn contacts(&self, witness: u16, node: u16) -> impl Iterator<Item = Contact<'a>> {
        // Empty nodes accept each other. They have no term.
        let as_member = self.events_of(witness).iter().filter(|event| event.term() > 0);
        as_member.filter_map(move |event| self.contact_shown_by(event, node))
    }

    fn contact_shown_by(&self, event: &TimedEvent<'a>, node: u16) -> Option<Contact<'a>> {
        let at = event.at;
        if event.connects_to(node) {
            return Some(Contact { at, refusal: None });
        }
        let reason = event.why_dropped(node)?;
        let is_empty = REFUSALS_AS_EMPTY.iter().any(|start| reason.starts_with(start));
        // If the member itself was running, the refusal concerns a second process with its number.
        let lacks_data = (is_empty || tells_loss_of(node, reason)) && !self.ran_with_data(node, at);
        lacks_data.then_some(Contact { at, refusal: Some(reason) })
    }

    /// Whether the node's own events show that it ran as a member at this time.
    fn ran_with_data(&self, node: u16, at: i64) -> bool {
        let earlier = self.events_of(node).iter().rev().skip_while(|event| event.at > at);
        let of_process = earlier.take_while(|event| !event.is("node_started"));
        of_process.clone().any(|event| event.term() > 0)
            && !of_process
                .take_while(|event| !event.is("vote_restored"))
                .any(|event| event.is("regressed"))
            && self.end_of_process(node, Span::instant(at)).is_none()
    }

    /// The reason for which the members refused `node` as empty at this time, if they did.
    fn refusal_at(&self, node: u16, at: i64) -> Option<&'a str> {
        if self.ran_with_data(node, at) {
            return None;
        }
        let contacts = self.nodes().flat_map(|witness| self.contacts(witness, node));
        let earlier = contacts.filter(|contact| contact.at <= at);
        earlier.max_by_key(|contact| contact.at)?.refusal
    }

    /// When a node that was lost came back empty. A witness that has accepted it in between doesn't count.
    fn came_back_empty_at(&self, node: u16, lost_at: i64) -> Option<i64> {
        let first_contact =
            |witness| self.contacts(witness, node).find(|contact| contact.at > lost_at);
        let first_contacts = self.nodes().filter_map(first_contact);
        let refusals = first_contacts.filter(|contact| contact.refusal.is_some());
        refusals.map(|contact| contact.at).min()
    }

    /// Whether the node can't vote now, because it lacks the member's data.
    pub(super) fn lacks_its_data(&self, node: u16) -> bool {
        self.refusal_at(node, ONGOING).is_some()
    }

    /// What to do if so many voters lack their data that the others are no majority.
    pub(super) fn advice_for_lost_majority(&self) -> Option<String> {
        let voters = self.voters_at(ONGOING);
        let (empty, others): (Vec<u16>, Vec<u16>) =
            voters.iter().partition(|node| self.lacks_its_data(**node));
        if empty.is_empty() || is_majority(others.len(), voters.len()) {
            return None;
        }
        let empty = node_list(&empty);
        let others = node_list(&others);
        Some(format!(
            "Without the data of {empty}, no leader can be elected, and no member replaced. If that \
             data still exists, as on a volume that isn't mounted, restart {empty} on it, but never on \
             an older copy. Otherwise stop all nodes, and run `raft-ctl recover plan` on the data of \
             {others}: the latest writes may be lost."
        ))
    }

    /// What to do about each voter that lacks its data now, while the others are a majority.
    pub(super) fn identity_warnings(&self) -> Vec<String> {
        if self.advice_for_lost_majority().is_some() {
            return Vec::new();
        }
        let voters = self.voters_at(ONGOING).into_iter();
        voters.filter_map(|node| self.advice_for(node)).collect()
    }

    /// The latest finding of each kind. It may be settled by now, so only its first sentence is told.
    pub(super) fn identity_findings(&self) -> impl Iterator<Item = String> {
        FINDINGS.into_iter().filter_map(|name| {
            let event =
                self.all_events().filter(|event| event.is(name)).max_by_key(|event| event.at)?;
            let finding = event.text("detail").split(". ").next()?;
            Some(format!(
                "At {}, node {} found that {finding}.",
                time_of_day(event.at),
                event.author()
            ))
        })
    }

    fn advice_for(&self, node: u16) -> Option<String> {
        let refusal = self.refusal_at(node, ONGOING)?;
        if tells_loss_of(node, refusal) {
            return Some(format!(
                "Node {node} has an older copy of its directory, and no vote. `raft-ctl health` says \
                 what it needs."
            ));
        }
        let remedy = if refusal.contains(APPLIES) {
            "It has asked to join anew; `waiting_to_join` in its log says what it waits for"
                .to_owned()
        } else {
            format!(
                "Put the directory back; or start the node with --join and, while there is a leader, \
                 run `raft-ctl members replace {node}`"
            )
        };
        Some(format!("Node {node} lacks its data directory, and has no vote. {remedy}."))
    }
}

impl LeaderChange<'_> {
    /// The leader, which was lost at this time, didn't come back as the member that it was.
    pub(super) fn identity_cause(&self, leader: u16, lost_at: i64) -> Option<Cause> {
        let back_at = time_of_day(self.timeline.came_back_empty_at(leader, lost_at)?);
        let mut message =
            format!("{} came back without its data directory at {back_at}", the_leader(leader));
        if self.timeline.is_running(leader) && self.timeline.ran_with_data(leader, ONGOING) {
            message += ", and has rejoined the cluster since";
        }
        Some(Cause::of_node(CauseCode::Wiped, leader, message))
    }

    /// A follower was silent because it was no longer the member that the leader knew.
    pub(super) fn identity_condition(&self, follower: u16, silence: Span) -> Option<Condition> {
        let was_empty = self.timeline.refusal_at(follower, silence.to).is_some();
        let back_at = self.timeline.came_back_empty_at(follower, silence.from);
        let came_back_empty = back_at.is_some_and(|at| at <= self.end());
        (was_empty || came_back_empty).then_some(Condition::Emptied)
    }
}
