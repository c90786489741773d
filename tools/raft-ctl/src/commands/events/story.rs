//! The *story* of a cluster: the events that show how it finds its leader, each as a sentence.
//! `picture.rs` draws it, and the page of `raft-ctl ui` lists it.

use std::collections::{BTreeMap, BTreeSet};

use raft_model::NodeId;
use serde::Serialize;

use super::Event;

/// The reason with which a pre-candidate withdraws.
const GIVES_WAY: &str = "another node is the better candidate";

/// A node's role, as far as the story distinguishes them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Follower,
    /// Also a pre-candidate.
    Candidate,
    Leader,
    Down,
}

/// One event of the story.
pub(super) struct Row<'a> {
    pub(super) event: &'a Event,
    /// What its node does: the words after "Node 2".
    pub(super) action: String,
    /// The node's role from now on.
    pub(super) role: Role,
    pub(super) voted_for: Option<NodeId>,
    /// Another node that seems to have ended, since its connection was lost.
    pub(super) lost_peer: Option<NodeId>,
}

/// A [`Row`] for the page of `raft-ctl ui`.
#[derive(Serialize)]
pub(crate) struct Step {
    time: String,
    node: u16,
    term: Option<u64>,
    voted_for: Option<u16>,
    sentence: String,
}

impl<'a> Row<'a> {
    fn new(event: &'a Event, role: Role, action: String) -> Row<'a> {
        Row { event, action, role, voted_for: None, lost_peer: None }
    }

    pub(super) fn sentence(&self) -> String {
        format!("Node {} {}.", self.event.node, self.action)
    }
}

/// The last rows of the story, the newest first.
pub(crate) fn steps(events: &[Event], limit: usize) -> Vec<Step> {
    let step = |row: &Row<'_>| Step {
        time: humantime::format_rfc3339_millis(row.event.time).to_string(),
        node: row.event.node.number(),
        term: row.event.term,
        voted_for: row.voted_for.map(NodeId::number),
        sentence: row.sentence(),
    };
    rows(events).iter().rev().take(limit).map(step).collect()
}

/// The story of these events, which must be in the order of their times.
pub(super) fn rows(events: &[Event]) -> Vec<Row<'_>> {
    let mut roles: BTreeMap<NodeId, Role> = BTreeMap::new();
    // The nodes whose end the story has already shown, until they have a row of their own again.
    let mut known_down = BTreeSet::new();
    let mut rows = Vec::new();
    for event in events {
        let Some(row) = row_of(event, roles.get(&event.node).copied()) else { continue };
        if let Some(peer) = row.lost_peer {
            // All nodes lose their connections to that peer. Only the first loss is shown.
            let is_news = known_down.insert(peer);
            if !is_news {
                continue;
            }
        }
        if row.role == Role::Down {
            known_down.insert(event.node);
        } else {
            known_down.remove(&event.node);
        }
        roles.insert(event.node, row.role);
        rows.push(row);
    }
    rows
}

/// Returns `None` if the event is no part of the story. `previous_role` is `None` at a node's first row.
fn row_of(event: &Event, previous_role: Option<Role>) -> Option<Row<'_>> {
    let same_role = previous_role.unwrap_or(Role::Follower);
    let term = event.term.unwrap_or_default();
    Some(match event.name.as_str() {
        "node_started" => {
            let action = if previous_role.is_some() { "starts again" } else { "starts" };
            Row::new(event, Role::Follower, action.to_owned())
        }
        "stopped" => Row::new(event, Role::Down, "stops".to_owned()),
        // A node that is killed records nothing, so this is the only sign of its end.
        "connection_dropped" => {
            let peer = event.node_in("peer")?;
            let action = format!("loses its connection to node {peer}");
            Row { lost_peer: Some(peer), ..Row::new(event, same_role, action) }
        }
        "role" => row_of_new_role(event, same_role)?,
        "voted" => {
            let candidate = event.node_in("candidate")?;
            let action = format!("votes for node {candidate} in term {term}");
            Row { voted_for: Some(candidate), ..Row::new(event, same_role, action) }
        }
        "leader" => {
            let leader = event.node_in("leader").filter(|leader| *leader != event.node)?;
            Row::new(event, Role::Follower, format!("hears from node {leader} and follows it"))
        }
        _ => return None,
    })
}

fn row_of_new_role(event: &Event, previous_role: Role) -> Option<Row<'_>> {
    let term = event.term.unwrap_or_default();
    let (role, action) = match event.role.as_deref() {
        Some("pre_candidate") => {
            let next_term = term + 1;
            let action =
                format!("has no leader. It asks who would vote for it in term {next_term}");
            (Role::Candidate, action)
        }
        Some("candidate") => (Role::Candidate, format!("begins term {term} and asks for votes")),
        Some("leader") => {
            (Role::Leader, format!("has the votes of a majority and leads term {term}"))
        }
        _ if event.detail("reason").is_some_and(|reason| reason == GIVES_WAY) => {
            (Role::Follower, "gives way to a better candidate".to_owned())
        }
        _ if matches!(previous_role, Role::Leader | Role::Candidate) => {
            (Role::Follower, format!("hears of term {term} and gives way"))
        }
        // A follower that enters a new term gets its row with its vote.
        _ => return None,
    };
    Some(Row::new(event, role, action))
}
