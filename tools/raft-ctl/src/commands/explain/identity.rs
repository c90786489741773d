//! Determines whether the process that uses a member's node id still has that member's data.
//!
//! A *wiped* node has lost its data directory, and with it its events, so the evidence comes from
//! the members that reject its connections. See docs/internals/rollback-protocol.md for nodes that run on an
//! older copy of their directory.
//!
//! The `Cause` of a leader change describes the past and gives no advice. Advice depends on the
//! current state: once a node has rejoined as a new member, its old directory is useless.
//!
//! Times are Unix milliseconds. `ONGOING` is later than any event, and so stands for the present.

use raft_model::events::LogEvent;
use raft_wire::HelloRejection;
use raft_wire::cause_text::{is_rejection_with, reports_lost_state, reports_pending_join};

use super::cause::{Cause, CauseCode};
use super::condition::NodeCondition;
use super::formatting::{format_leader, format_nodes, format_time_of_day};
use super::leader_change::LeaderChange;
use super::time_span::{ONGOING, TimeSpan};
use super::timeline::{TimedEvent, Timeline, is_majority};
use crate::commands::events::field;

/// The events in which a node reports an identity problem, along with advice.
const IDENTITY_EVENTS: [LogEvent; 4] = [
    LogEvent::EntriesSetAside,
    LogEvent::Regressed,
    LogEvent::SecondClaimant,
    LogEvent::OtherCluster,
];

/// A connection attempt in which a member accepted a node or rejected it as wiped, or in which the
/// node found that it runs on an older copy.
#[derive(Clone, Copy)]
struct HandshakeOutcome<'a> {
    at: i64,
    rejection: Option<&'a str>,
}

impl<'a> Timeline<'a> {
    /// The handshakes of `observer` with `node`, oldest first.
    fn handshakes(&self, observer: u16, node: u16) -> impl Iterator<Item = HandshakeOutcome<'a>> {
        // Ignore events without a term: nodes without data accept each other.
        let member_events = self.node_events(observer).iter().filter(|event| event.term() > 0);
        member_events.filter_map(move |event| self.handshake_from_event(event, node))
    }

    fn handshake_from_event(
        &self,
        event: &TimedEvent<'a>,
        node: u16,
    ) -> Option<HandshakeOutcome<'a>> {
        let at = event.at;
        if event.is_connection_to(node) {
            return Some(HandshakeOutcome { at, rejection: None });
        }
        // A node on an older copy reports that itself, while a wiped one is rejected by its peers.
        let is_own_report = event.node_id() == node && event.is(LogEvent::Regressed);
        let reason = if is_own_report {
            event.str_detail(field!(Regressed, detail))
        } else {
            event.drop_reason(node)?
        };
        let is_wiped = is_rejection_with(HelloRejection::WIPED, reason);
        // If the member itself was running, the rejection concerns a second process with its id.
        let lacks_data = (is_own_report || is_wiped) && !self.ran_with_data(node, at);
        lacks_data.then_some(HandshakeOutcome { at, rejection: Some(reason) })
    }

    /// Whether the node's own events show that it ran as a member at this time.
    fn ran_with_data(&self, node: u16, at: i64) -> bool {
        let earlier_events = self.node_events(node).iter().rev().skip_while(|event| event.at > at);
        let process_events = earlier_events.take_while(|event| !event.is(LogEvent::NodeStarted));
        // The process had a term, had no unresolved rollback (`regressed` without a later
        // `vote_restored`), and hadn't exited.
        process_events.clone().any(|event| event.term() > 0)
            && !process_events
                .take_while(|event| !event.is(LogEvent::VoteRestored))
                .any(|event| event.is(LogEvent::Regressed))
            && self.process_exit(node, TimeSpan::instant(at)).is_none()
    }

    /// The reason why the members were rejecting `node` for lost data at time `at`, if they were.
    fn rejection_at(&self, node: u16, at: i64) -> Option<&'a str> {
        if self.ran_with_data(node, at) {
            return None;
        }
        let handshakes = self.nodes().flat_map(|observer| self.handshakes(observer, node));
        let earlier = handshakes.filter(|handshake| handshake.at <= at);
        earlier.max_by_key(|handshake| handshake.at)?.rejection
    }

    /// When a lost node returned without its data. An observer that accepted it in between doesn't
    /// count.
    fn returned_wiped_at(&self, node: u16, lost_at: i64) -> Option<i64> {
        let first_handshake =
            |observer| self.handshakes(observer, node).find(|handshake| handshake.at > lost_at);
        let first_handshakes = self.nodes().filter_map(first_handshake);
        let rejections = first_handshakes.filter(|handshake| handshake.rejection.is_some());
        rejections.map(|handshake| handshake.at).min()
    }

    /// Whether the node can't vote now, because it lacks the member's data.
    pub(super) fn has_lost_data(&self, node: u16) -> bool {
        self.rejection_at(node, ONGOING).is_some()
    }

    /// Returns advice if the voters that still have their data aren't a majority.
    pub(super) fn advice_for_lost_majority(&self) -> Option<String> {
        let voters = self.voters_at(ONGOING);
        let (wiped_nodes, intact_nodes): (Vec<u16>, Vec<u16>) =
            voters.iter().partition(|node| self.has_lost_data(**node));
        if wiped_nodes.is_empty() || is_majority(intact_nodes.len(), voters.len()) {
            return None;
        }
        let wiped_nodes = format_nodes(&wiped_nodes);
        let intact_nodes = format_nodes(&intact_nodes);
        Some(format!(
            "Without the data of {wiped_nodes}, no leader can be elected, and no member replaced. \
             If that data still exists, as on a volume that isn't mounted, restart {wiped_nodes} \
             on it, but never on an older copy. Otherwise stop all nodes, and run `raft-ctl \
             recover plan` on the data of {intact_nodes}: the latest writes may be lost."
        ))
    }

    /// Returns advice for each voter that currently lacks its data, provided that the remaining
    /// voters are a majority.
    pub(super) fn identity_warnings(&self) -> Vec<String> {
        if self.advice_for_lost_majority().is_some() {
            return Vec::new();
        }
        let voters = self.voters_at(ONGOING).into_iter();
        voters.filter_map(|node| self.advice_for_node(node)).collect()
    }

    /// Describes the latest identity event of each kind. The problem may be resolved by now, so
    /// only the first sentence is quoted.
    pub(super) fn describe_identity_events(&self) -> impl Iterator<Item = String> {
        IDENTITY_EVENTS.into_iter().filter_map(|kind| {
            let event =
                self.all_events().filter(|event| event.is(kind)).max_by_key(|event| event.at)?;
            let field = field!(EntriesSetAside | Regressed | SecondClaimant | OtherCluster, detail);
            let summary = event.str_detail(field).split(". ").next()?;
            Some(format!(
                "At {}, node {} found that {summary}.",
                format_time_of_day(event.at),
                event.node_id()
            ))
        })
    }

    fn advice_for_node(&self, node: u16) -> Option<String> {
        let rejection = self.rejection_at(node, ONGOING)?;
        if reports_lost_state(node, rejection) {
            return Some(format!(
                "Node {node} has an older copy of its directory, and no vote. `raft-ctl health` \
                 says what it needs."
            ));
        }
        let remedy = if reports_pending_join(rejection) {
            "It has requested to rejoin; `waiting_to_join` in its log says what it waits for"
                .to_owned()
        } else {
            format!(
                "Put the directory back; or start the node with --join and, while there is a \
                 leader, run `{} members replace {node}`",
                self.raft_ctl()
            )
        };
        Some(format!("Node {node} lacks its data directory, and has no vote. {remedy}."))
    }
}

impl LeaderChange<'_> {
    /// Returns the cause if the leader, lost at `lost_at`, came back without its data.
    pub(super) fn wiped_leader_cause(&self, leader: u16, lost_at: i64) -> Option<Cause> {
        let returned_at = format_time_of_day(self.timeline.returned_wiped_at(leader, lost_at)?);
        let mut message = format!(
            "{} came back without its data directory at {returned_at}",
            format_leader(leader)
        );
        if self.timeline.is_running(leader) && self.timeline.ran_with_data(leader, ONGOING) {
            message += ", and has rejoined the cluster since";
        }
        Some(Cause::for_node(CauseCode::Wiped, leader, message))
    }

    /// Returns the condition if a follower was silent because it had lost its data.
    pub(super) fn wiped_follower_condition(
        &self,
        follower: u16,
        silence: TimeSpan,
    ) -> Option<NodeCondition> {
        let was_wiped = self.timeline.rejection_at(follower, silence.end).is_some();
        let returned_at = self.timeline.returned_wiped_at(follower, silence.start);
        let returned_wiped = returned_at.is_some_and(|at| at <= self.ended_at());
        (was_wiped || returned_wiped).then_some(NodeCondition::Wiped)
    }
}
