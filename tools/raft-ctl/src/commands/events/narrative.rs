//! Turns the election-related events into a narrative, with one sentence per event. `diagram.rs`
//! draws the narrative, and `raft-ctl ui` lists it.

use std::collections::{BTreeMap, BTreeSet};

use raft_model::NodeId;
use raft_model::events::{LogEvent, RoleChangeReason};
use serde::Serialize;

use super::Event;

/// A node's role, simplified for display.
#[derive(Clone, Copy, PartialEq, Eq)]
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

    pub(super) fn sentence(&self) -> String {
        format!("Node {} {}.", self.node, self.action)
    }
}

/// The last `limit` rows of the narrative, newest first.
pub(crate) fn latest_steps(events: &[Event], limit: usize) -> Vec<NarrativeStep> {
    let to_step = |row: &NarrativeRow<'_>| NarrativeStep {
        time: humantime::format_rfc3339_millis(row.event.time).to_string(),
        node: row.node.number(),
        term: row.event.term,
        voted_for: row.voted_for.map(NodeId::number),
        sentence: row.sentence(),
    };
    build_rows(events).iter().rev().take(limit).map(to_step).collect()
}

/// Builds the narrative from `events`, which must be sorted by time.
pub(super) fn build_rows(events: &[Event]) -> Vec<NarrativeRow<'_>> {
    let mut roles: BTreeMap<NodeId, DisplayRole> = BTreeMap::new();
    // The nodes already shown as down. A node is removed when it gets a row of its own again.
    let mut known_down = BTreeSet::new();
    let mut rows = Vec::new();
    for (index, event) in events.iter().enumerate() {
        let Some(row) = row_for_event(event, roles.get(&event.node).copied()) else { continue };
        if let Some(peer) = row.lost_peer {
            // All nodes lose their connections to that peer. Only the first loss is shown.
            let is_first_loss = known_down.insert(peer);
            if !is_first_loss {
                continue;
            }
            if let Some(action) = guess_exit(peer, roles.contains_key(&peer), &events[index..]) {
                let crash = NarrativeRow::new(event, DisplayRole::Down, action.to_owned());
                rows.push(NarrativeRow { node: peer, ..crash });
            }
        }
        if row.role == DisplayRole::Down {
            known_down.insert(event.node);
        } else {
            known_down.remove(&event.node);
        }
        roles.insert(event.node, row.role);
        rows.push(row);
    }
    put_causes_first(rows)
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
        let progress = progress_of.entry(row.event.node).or_default();
        *progress = (row.event.term, stage).max(*progress);
        (*progress, row)
    });
    let mut rows: Vec<_> = with_progress.collect();
    for simultaneous in rows.chunk_by_mut(|(_, a), (_, b)| a.event.time == b.event.time) {
        simultaneous.sort_by_key(|(progress, _)| *progress);
    }
    rows.into_iter().map(|(_, row)| row).collect()
}

/// Says what seems to have happened to `node`, given the events since a peer lost its connection to
/// it. Returns `None` if the node records further events, as it does when it shuts down or is only
/// cut off. This is no proof, because events may be missing, above all if none of the node's
/// earlier ones are known.
fn guess_exit(node: NodeId, has_history: bool, later_events: &[Event]) -> Option<&'static str> {
    let reports_closed_port = |event: &Event| {
        event.node_detail("leader") == Some(node)
            && role_change_reason(event) == Some(RoleChangeReason::LeaderPortClosed)
    };
    let has_exited = match later_events.iter().find(|event| event.node == node) {
        Some(next) if next.kind() == Some(LogEvent::NodeStarted) => true,
        Some(_) => return None,
        None => later_events.iter().any(reports_closed_port),
    };
    Some(if has_exited && has_history { "seems to have been killed" } else { "seems to be down" })
}

fn role_change_reason(event: &Event) -> Option<RoleChangeReason> {
    RoleChangeReason::parse(event.detail("reason")?.as_str()?)
}

/// Returns `None` if the event isn't part of the narrative. `previous_role` is `None` for a node's
/// first row.
fn row_for_event(event: &Event, previous_role: Option<DisplayRole>) -> Option<NarrativeRow<'_>> {
    let current_role = previous_role.unwrap_or(DisplayRole::Follower);
    let term = event.term.unwrap_or_default();
    Some(match event.kind()? {
        LogEvent::NodeStarted => {
            let action = if previous_role.is_some() { "starts again" } else { "starts" };
            NarrativeRow::new(event, DisplayRole::Follower, action.to_owned())
        }
        LogEvent::Stopped => NarrativeRow::new(event, DisplayRole::Down, "stops".to_owned()),
        // A killed node records nothing, so this is the only sign that it is gone.
        LogEvent::ConnectionDropped => {
            let peer = event.node_detail("peer")?;
            let action = format!("loses its connection to node {peer}");
            NarrativeRow { lost_peer: Some(peer), ..NarrativeRow::new(event, current_role, action) }
        }
        LogEvent::Role => row_for_role_change(event, current_role)?,
        LogEvent::Voted => {
            let candidate = event.node_detail("candidate")?;
            let action = format!("votes for node {candidate} in term {term}");
            NarrativeRow {
                voted_for: Some(candidate),
                ..NarrativeRow::new(event, current_role, action)
            }
        }
        LogEvent::Leader => {
            let leader = event.node_detail("leader").filter(|leader| *leader != event.node)?;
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
