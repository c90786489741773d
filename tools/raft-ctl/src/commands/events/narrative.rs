//! Turns the election-related events into a narrative, with one sentence per event. `diagram.rs`
//! draws the narrative, and `raft-ctl ui` lists it.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use log::Level;
use raft_model::NodeId;
use raft_model::events::{LogEvent, RoleChangeReason};
use serde::Serialize;

use super::{Event, field};

/// A node's role, simplified for display.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DisplayRole {
    Follower,
    /// Also a pre-candidate.
    Candidate,
    Leader,
    Down,
}

/// One event of the narrative.
pub(super) struct NarrativeRow<'a> {
    pub(super) event: &'a Event,
    /// The node that recorded the event, unless the row is about a peer's crash.
    pub(super) node: NodeId,
    /// What the node does: the text that follows "Node 2".
    pub(super) action: String,
    /// The node's role from now on.
    pub(super) role: DisplayRole,
    pub(super) voted_for: Option<NodeId>,
    /// A peer that seems to have exited, since the connection to it was lost.
    pub(super) lost_peer: Option<NodeId>,
}

/// The JSON form of a [`NarrativeRow`], for `raft-ctl ui`.
#[derive(Serialize)]
pub(crate) struct NarrativeStep {
    time: String,
    node: u16,
    term: Option<u64>,
    voted_for: Option<u16>,
    sentence: String,
}

impl<'a> NarrativeRow<'a> {
    fn new(event: &'a Event, role: DisplayRole, action: String) -> NarrativeRow<'a> {
        NarrativeRow { event, node: event.node, action, role, voted_for: None, lost_peer: None }
    }

    /// A row that shows `node` as down from the time of `event`.
    fn exit(node: NodeId, event: &'a Event, action: &str) -> NarrativeRow<'a> {
        NarrativeRow { node, ..NarrativeRow::new(event, DisplayRole::Down, action.to_owned()) }
    }

    pub(super) fn sentence(&self) -> String {
        format!("Node {} {}.", self.node, self.action)
    }
}

/// The last `limit` rows of the narrative, newest first.
pub(crate) fn latest_steps(
    events: &[Event],
    running_nodes: &HashSet<u16>,
    limit: usize,
) -> Vec<NarrativeStep> {
    let to_step = |row: &NarrativeRow<'_>| NarrativeStep {
        time: humantime::format_rfc3339_millis(row.event.time).to_string(),
        node: row.node.number(),
        term: row.event.term,
        voted_for: row.voted_for.map(NodeId::number),
        sentence: row.sentence(),
    };
    build_rows(events, running_nodes).iter().rev().take(limit).map(to_step).collect()
}

/// Whether the narrative needs `event` at any level of detail. Without these events, it would take
/// a shutdown or a reconnection for a crash.
pub(super) fn is_needed(event: &Event) -> bool {
    event.level <= Level::Info || event.kind() == Some(LogEvent::Connected)
}

/// Builds the narrative from `events`, which must be sorted by time. `running_nodes` are known to
/// be running after the last event.
pub(super) fn build_rows<'a>(
    events: &'a [Event],
    running_nodes: &HashSet<u16>,
) -> Vec<NarrativeRow<'a>> {
    let mut roles: BTreeMap<NodeId, DisplayRole> = BTreeMap::new();
    // The nodes that were shown as lost, or as down, since their own last row.
    let (mut shown_lost, mut shown_down) = (BTreeSet::new(), BTreeSet::new());
    let last_events: BTreeMap<NodeId, usize> =
        events.iter().enumerate().map(|(index, event)| (event.node, index)).collect();
    let mut rows = Vec::new();
    for (index, event) in events.iter().enumerate() {
        let Some(row) = row_for_event(event, roles.get(&event.node).copied()) else { continue };
        if let Some(peer) = row.lost_peer {
            let later_events = &events[index..];
            let exit = if shown_down.contains(&peer) {
                None
            } else if last_events.get(&peer).is_some_and(|last| *last > index) {
                restarts_next(peer, later_events).then_some(ExitGuess::ProcessGone)
            } else if running_nodes.contains(&peer.number()) {
                None
            } else {
                guess_exit_from_peers(peer, later_events)
            };
            if let Some(exit) = exit {
                rows.push(NarrativeRow::exit(peer, event, exit.action(roles.contains_key(&peer))));
                shown_down.insert(peer);
            }
            // All nodes lose their connections to that peer. Only the first loss is shown.
            if !shown_lost.insert(peer) {
                continue;
            }
        }
        let was_shown_down = shown_down.remove(&event.node);
        let is_restart =
            event.kind() == Some(LogEvent::NodeStarted) && roles.contains_key(&event.node);
        if is_restart && !was_shown_down {
            insert_unnoticed_exit(&mut rows, event.node);
        }
        shown_lost.remove(&event.node);
        if row.role == DisplayRole::Down {
            shown_lost.insert(event.node);
            shown_down.insert(event.node);
        }
        roles.insert(event.node, row.role);
        rows.push(row);
    }
    put_causes_first(rows)
}

/// Ends the previous run of `node` at its last sign of life. No peer notices an exit when all nodes
/// are killed at once.
fn insert_unnoticed_exit(rows: &mut Vec<NarrativeRow<'_>>, node: NodeId) {
    if let Some(last) = rows.iter().rposition(|row| is_sign_of_life(row.event, node)) {
        let action = "seems to have been killed some time after this";
        rows.insert(last + 1, NarrativeRow::exit(node, rows[last].event, action));
    }
}

/// Orders the rows of the same millisecond, in which a whole election can fit, by how far the
/// election has come. Each node's rows keep their order.
fn put_causes_first(rows: Vec<NarrativeRow<'_>>) -> Vec<NarrativeRow<'_>> {
    let mut progress_of = BTreeMap::new();
    let with_progress = rows.into_iter().map(|row| {
        let stage = match row.event.kind() {
            Some(LogEvent::Voted) => 1,
            Some(LogEvent::Role) if row.role == DisplayRole::Follower => 1,
            _ if row.role == DisplayRole::Leader => 2,
            Some(LogEvent::Leader) => 3,
            _ => 0,
        };
        // A row about a peer's exit follows the earlier rows of both nodes.
        let nodes = [row.node, row.event.node];
        let earlier = nodes.iter().filter_map(|node| progress_of.get(node).copied());
        let progress = earlier.fold((row.event.term, stage), Ord::max);
        progress_of.extend(nodes.map(|node| (node, progress)));
        (progress, row)
    });
    let mut rows: Vec<_> = with_progress.collect();
    for simultaneous in rows.chunk_by_mut(|(_, a), (_, b)| a.event.time == b.event.time) {
        simultaneous.sort_by_key(|(progress, _)| *progress);
    }
    rows.into_iter().map(|(_, row)| row).collect()
}

#[derive(Clone, Copy)]
enum ExitGuess {
    /// The node restarted, or its port was closed.
    ProcessGone,
    /// The node was never heard of again.
    Silence,
}

impl ExitGuess {
    /// Without the node's earlier events, a shutdown looks the same as a kill.
    fn action(self, has_earlier_events: bool) -> &'static str {
        match self {
            ExitGuess::ProcessGone if has_earlier_events => "seems to have been killed",
            _ => "seems to be down",
        }
    }
}

/// Whether the next event of `node` is a start. A node that shuts down, or is only cut off, records
/// something else first.
fn restarts_next(node: NodeId, later_events: &[Event]) -> bool {
    let next = later_events.iter().find(|event| event.node == node);
    next.is_some_and(|event| event.kind() == Some(LogEvent::NodeStarted))
}

/// Whether `node`, which has no events since the loss of its connection, seems to have exited. This
/// is no proof, because events may be missing.
fn guess_exit_from_peers(node: NodeId, later_events: &[Event]) -> Option<ExitGuess> {
    if later_events.iter().any(|event| is_sign_of_life(event, node)) {
        return None;
    }
    let reports_closed_port = |event: &Event| {
        event.node_detail(field!(LeaderSilent, leader)) == Some(node)
            && role_change_reason(event) == Some(RoleChangeReason::LeaderPortClosed)
    };
    let is_port_closed = later_events.iter().any(reports_closed_port);
    Some(if is_port_closed { ExitGuess::ProcessGone } else { ExitGuess::Silence })
}

/// Whether `node` recorded `event`, or sent the message that caused it.
fn is_sign_of_life(event: &Event, node: NodeId) -> bool {
    let sender = match event.kind() {
        Some(LogEvent::Connected) => event.node_detail(field!(Connected, peer)),
        Some(LogEvent::Voted) => event.node_detail(field!(Voted, candidate)),
        Some(LogEvent::Leader) => event.node_detail(field!(Leader, leader)),
        _ => None,
    };
    event.node == node || sender == Some(node)
}

fn role_change_reason(event: &Event) -> Option<RoleChangeReason> {
    RoleChangeReason::parse(event.detail(field!(Role | LeaderSilent, reason))?.as_str()?)
}

/// Returns `None` if the event isn't part of the narrative. `previous_role` is `None` for a node's
/// first row.
fn row_for_event(event: &Event, previous_role: Option<DisplayRole>) -> Option<NarrativeRow<'_>> {
    let current_role = previous_role.unwrap_or(match event.role.as_deref() {
        Some("leader") => DisplayRole::Leader,
        Some("candidate" | "pre_candidate") => DisplayRole::Candidate,
        _ => DisplayRole::Follower,
    });
    let term = event.term.unwrap_or_default();
    Some(match event.kind()? {
        LogEvent::NodeStarted => {
            let action = if previous_role.is_some() { "starts again" } else { "starts" };
            NarrativeRow::new(event, DisplayRole::Follower, action.to_owned())
        }
        LogEvent::Stopped => NarrativeRow::new(event, DisplayRole::Down, "stops".to_owned()),
        // A killed node records nothing, so this is the only sign that it is gone.
        LogEvent::ConnectionDropped => {
            let peer = event.node_detail(field!(ConnectionDropped, peer))?;
            let action = format!("loses its connection to node {peer}");
            NarrativeRow { lost_peer: Some(peer), ..NarrativeRow::new(event, current_role, action) }
        }
        LogEvent::Role => row_for_role_change(event, current_role)?,
        LogEvent::Voted => {
            let candidate = event.node_detail(field!(Voted, candidate))?;
            let action = format!("votes for node {candidate} in term {term}");
            NarrativeRow {
                voted_for: Some(candidate),
                ..NarrativeRow::new(event, current_role, action)
            }
        }
        LogEvent::Leader => {
            let leader =
                event.node_detail(field!(Leader, leader)).filter(|leader| *leader != event.node)?;
            NarrativeRow::new(
                event,
                DisplayRole::Follower,
                format!("hears from node {leader} and follows it"),
            )
        }
        _ => return None,
    })
}

fn row_for_role_change(event: &Event, previous_role: DisplayRole) -> Option<NarrativeRow<'_>> {
    let term = event.term.unwrap_or_default();
    let reason = role_change_reason(event);
    let (role, action) = match event.role.as_deref() {
        Some("pre_candidate") => {
            let next_term = term + 1;
            let action =
                format!("has no leader. It asks who would vote for it in term {next_term}");
            (DisplayRole::Candidate, action)
        }
        Some("candidate") => {
            (DisplayRole::Candidate, format!("begins term {term} and asks for votes"))
        }
        Some("leader") => {
            (DisplayRole::Leader, format!("has the votes of a majority and leads term {term}"))
        }
        _ if reason == Some(RoleChangeReason::BetterCandidate) => {
            (DisplayRole::Follower, "gives way to a better candidate".to_owned())
        }
        _ if matches!(previous_role, DisplayRole::Leader | DisplayRole::Candidate) => {
            let action = if reason == Some(RoleChangeReason::HigherTerm) {
                format!("hears of term {term} and gives way")
            } else {
                format!("becomes a follower in term {term}")
            };
            (DisplayRole::Follower, action)
        }
        // A follower that enters a new term gets a row only when it votes.
        _ => return None,
    };
    Some(NarrativeRow::new(event, role, action))
}

#[cfg(test)]
mod tests {
    use super::DisplayRole::{Down, Follower, Leader};
    use super::*;
    use crate::commands::events::test_event;

    #[test]
    fn candidate_hears_of_a_term_only_if_that_is_its_reason() {
        for (reason, action) in [
            ("heard of a higher term", "hears of term 2 and gives way"),
            ("any other reason", "becomes a follower in term 2"),
        ] {
            let fields = format!(r#""role","reason":"{reason}""#);
            let events = ["candidate", "follower"].map(|role| test_event(1, 0, (2, role), &fields));
            assert_eq!(build_rows(&events, &HashSet::new())[1].action, action);
        }
    }

    #[test]
    fn vote_precedes_its_effects_in_the_same_millisecond() {
        let events = [
            test_event(1, 0, (1, "follower"), r#""leader","leader":2"#),
            test_event(2, 0, (1, "candidate"), r#""role""#),
            test_event(2, 0, (1, "leader"), r#""role""#),
            test_event(3, 0, (1, "follower"), r#""voted","candidate":2"#),
        ];
        let nodes: Vec<u16> =
            build_rows(&events, &HashSet::new()).iter().map(|row| row.node.number()).collect();
        assert_eq!(nodes, [2, 3, 2, 1]);
    }

    /// Each event is a node and its JSON fields. They are a second apart.
    fn spaced_events(events: &[(u16, &str)]) -> Vec<Event> {
        let numbered = events.iter().zip(0..);
        numbered
            .map(|((node, fields), second)| test_event(*node, second, (1, "leader"), fields))
            .collect()
    }

    /// The sentences that show node 1 as down.
    fn exits_of_first_node(events: &[(u16, &str)], running_nodes: &[u16]) -> Vec<String> {
        let events = spaced_events(events);
        let mut rows = build_rows(&events, &running_nodes.iter().copied().collect());
        rows.retain(|row| row.node.number() == 1 && row.role == DisplayRole::Down);
        rows.into_iter().map(|row| row.action).collect()
    }

    fn roles_in_order(events: &[Event]) -> Vec<(u16, DisplayRole)> {
        let rows = build_rows(events, &HashSet::new());
        rows.iter().map(|row| (row.node.number(), row.role)).collect()
    }

    const LEADS: (u16, &str) = (1, r#""role""#);
    const LOSS: (u16, &str) = (2, r#""connection_dropped","peer":1"#);
    const RESTART: (u16, &str) = (1, r#""node_started""#);
    const FOLLOWS: (u16, &str) = (2, r#""leader","leader":1"#);
    const STILL_RUNS: (u16, &str) = (1, r#""peer_silent","peer":2"#);

    #[test]
    fn crash_is_shown_only_with_evidence() {
        let closed_port =
            (2, r#""leader_silent","leader":1,"reason":"the leader's port is closed""#);
        for (events, running_nodes) in [
            (&[LEADS, LOSS, closed_port][..], &[][..]),
            (&[LEADS, LOSS, RESTART], &[1]),
            (&[LEADS, LOSS, STILL_RUNS, LOSS, RESTART], &[1]),
            // The peer's clock is behind.
            (&[LEADS, LOSS, FOLLOWS, RESTART], &[1]),
        ] {
            assert_eq!(exits_of_first_node(events, running_nodes), ["seems to have been killed"]);
        }
        for events in [&[LEADS, LOSS][..], &[LOSS], &[LOSS, RESTART]] {
            assert_eq!(exits_of_first_node(events, &[]), ["seems to be down"]);
        }
        let shutdown = [LEADS, LOSS, closed_port, (1, r#""stopped""#), LOSS, RESTART];
        assert_eq!(exits_of_first_node(&shutdown, &[]), ["stops"]);
    }

    #[test]
    fn restart_shows_an_exit_that_no_peer_noticed() {
        for events in [&[LEADS, RESTART][..], &[LEADS, LOSS, STILL_RUNS, RESTART]] {
            let exits = exits_of_first_node(events, &[1]);
            assert_eq!(exits, ["seems to have been killed some time after this"]);
        }
        let roles = roles_in_order(&spaced_events(&[LEADS, FOLLOWS, RESTART]));
        assert_eq!(roles, [(1, Leader), (2, Follower), (1, Down), (1, Follower)]);
    }

    #[test]
    fn exit_follows_the_last_row_of_the_same_millisecond() {
        let events = [
            test_event(1, 0, (1, "leader"), LEADS.1),
            test_event(2, 1, (1, "follower"), FOLLOWS.1),
            test_event(1, 1, (1, "leader"), r#""connection_dropped","peer":2"#),
        ];
        assert_eq!(roles_in_order(&events), [(1, Leader), (2, Follower), (2, Down), (1, Leader)]);
    }

    #[test]
    fn first_row_of_a_node_has_its_recorded_role() {
        assert_eq!(roles_in_order(&spaced_events(&[LOSS])), [(1, Down), (2, Leader)]);
    }

    #[test]
    fn node_that_was_only_cut_off_is_not_shown_as_down() {
        assert!(exits_of_first_node(&[LEADS, LOSS], &[1]).is_empty());
        for sign_of_life in [
            LEADS,
            STILL_RUNS,
            (2, r#""connected","peer":1"#),
            (2, r#""voted","candidate":1"#),
            FOLLOWS,
        ] {
            assert!(exits_of_first_node(&[LOSS, sign_of_life], &[]).is_empty(), "{sign_of_life:?}");
        }
        let reconnection = test_event(2, 0, (1, "follower"), r#""connected","peer":1"#);
        assert!(is_needed(&Event { level: Level::Debug, ..reconnection }));
    }
}
