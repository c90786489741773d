//! Draws how a cluster finds its leader: a line for each node, and time goes down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use raft_node::model::NodeId;
use serde::Serialize;

use super::Event;
use crate::output::Svg;

/// The reason with which a pre-candidate withdraws.
const GIVES_WAY: &str = "another node is the better candidate";

const TOP: f64 = 84.0;
const ROW: f64 = 26.0;
/// The place of the first node's line, and the distance between two.
const FIRST: f64 = 120.0;
const LANE: f64 = 76.0;

/// The colours of the roles on a light and on a dark page.
const STYLES: (&str, &str) = (
    ".role{stroke-width:6;stroke-linecap:round}.follower{stroke:#8c959f}.candidate{stroke:#d4a72c}\
     .leader{stroke:#1a7f37}.down{stroke:#cf222e;stroke-width:2;stroke-dasharray:2 6}\
     .arrow{stroke:#0969da;stroke-width:2}.head{fill:#0969da}.dot{fill:#1f2328}.what{fill:#1f2328}",
    ".leader{stroke:#3fb950}.arrow{stroke:#4493f8}.head{fill:#4493f8}.dot{fill:#f0f6fc}\
     .what{fill:#f0f6fc}",
);

/// An event as the picture shows it.
struct Row<'a> {
    event: &'a Event,
    what: String,
    /// The node to which an arrow leads.
    to: Option<NodeId>,
    /// What the node is from now on.
    role: &'static str,
    /// The node that runs no longer, if this event shows that.
    gone: Option<NodeId>,
}

/// A row of the picture, for a page that draws it itself.
#[derive(Serialize)]
pub(crate) struct Step {
    time: String,
    node: u16,
    term: Option<u64>,
    voted_for: Option<u16>,
    sentence: String,
}

impl Row<'_> {
    fn sentence(&self) -> String {
        format!("Node {} {}.", self.event.node, self.what)
    }
}

/// The last rows of the picture, the newest first.
pub(crate) fn steps(events: &[Event], most: usize) -> Vec<Step> {
    let step = |row: &Row<'_>| Step {
        time: humantime::format_rfc3339_millis(row.event.time).to_string(),
        node: row.event.node.number(),
        term: row.event.term,
        voted_for: row.to.map(NodeId::number),
        sentence: row.sentence(),
    };
    rows(events).iter().rev().take(most).map(step).collect()
}

/// The picture of these events, as an SVG file. Events that have nothing to do with the leader are left
/// out.
pub(super) fn svg(events: &[Event]) -> String {
    let rows = rows(events);
    let nodes = rows.iter().flat_map(|row| [Some(row.event.node), row.gone]).flatten();
    let mut places: BTreeMap<NodeId, f64> = nodes.map(|node| (node, 0.0)).collect();
    for (number, place) in places.values_mut().enumerate() {
        *place = FIRST + LANE * number as f64;
    }
    let text = FIRST + LANE * places.len() as f64;
    let size = (text + 500.0, TOP + ROW * (rows.len() as f64 + 1.0));
    let mut svg = Svg::new(size, "How the cluster finds its leader", STYLES);
    legend(&mut svg);
    for (node, x) in &places {
        let attributes = "text-anchor=\"middle\" class=\"title\"";
        svg.text((*x, TOP - 16.0), attributes, &format!("node {node}"));
        lane(&mut svg, *x, &rows, *node);
    }
    let first = rows.first().map_or(SystemTime::UNIX_EPOCH, |row| row.event.time);
    for (number, row) in rows.iter().enumerate() {
        let (x, y) = (places[&row.event.node], y(number));
        let after = row.event.time.duration_since(first).unwrap_or_default().as_secs_f64();
        svg.text((16.0, y + 4.0), "", &format!("{after:.3} s"));
        svg.add(format_args!("<circle class=\"dot\" cx=\"{x}\" cy=\"{y}\" r=\"4\"/>\n"));
        if let Some(to) = row.to.and_then(|to| places.get(&to)) {
            arrow(&mut svg, (x, y), *to);
        }
        svg.text((text, y + 4.0), "class=\"what\"", &row.sentence());
    }
    svg.end()
}

fn y(row: usize) -> f64 {
    TOP + ROW * (row as f64 + 0.5)
}

fn legend(svg: &mut Svg) {
    for (number, role) in ["follower", "candidate", "leader", "down"].into_iter().enumerate() {
        let x = 16.0 + 120.0 * number as f64;
        svg.line(&format!("role {role}"), (x, 22.0), (x + 24.0, 22.0));
        svg.text((x + 34.0, 26.0), "", if role == "down" { "not running" } else { role });
    }
    svg.line("arrow", (500.0, 22.0), (524.0, 22.0));
    svg.text((534.0, 26.0), "", "a vote");
}

/// The line of a node, in the colours of its roles.
fn lane(svg: &mut Svg, x: f64, rows: &[Row<'_>], node: NodeId) {
    let own = || rows.iter().enumerate().filter(|(_, row)| row.event.node == node);
    let first = own().next().map_or(rows.len(), |(number, _)| number);
    if let Some(gone) = (0..first).find(|number| rows[*number].gone == Some(node)) {
        svg.line("role down", (x, y(gone)), (x, y(first)));
    }
    let ends = own().skip(1).map(|(number, _)| number).chain([rows.len()]);
    for ((begin, row), end) in own().zip(ends) {
        let has_restarted = rows.get(end).is_some_and(|next| next.event.name == "node_started");
        let is_down = has_restarted || end == rows.len();
        let gone = (begin..end).find(|number| is_down && rows[*number].gone == Some(node));
        let until = gone.unwrap_or(if has_restarted { begin } else { end });
        svg.line(&format!("role {}", row.role), (x, y(begin)), (x, y(until)));
        if until < end {
            svg.line("role down", (x, y(until)), (x, y(end)));
        }
    }
}

fn arrow(svg: &mut Svg, (x, y): (f64, f64), to: f64) {
    let side = if to > x { -1.0 } else { 1.0 };
    let tip = to + side * 6.0;
    svg.line("arrow", (x, y), (tip + side * 6.0, y));
    let (back, up, down) = (tip + side * 9.0, y - 5.0, y + 5.0);
    svg.add(format_args!("<path class=\"head\" d=\"M{tip} {y}L{back} {up}L{back} {down}z\"/>\n"));
}

/// The events that tell how the leader was found.
fn rows(events: &[Event]) -> Vec<Row<'_>> {
    let mut roles: BTreeMap<NodeId, &'static str> = BTreeMap::new();
    let mut gone = BTreeSet::new();
    let mut rows = Vec::new();
    for event in events {
        let before = roles.get(&event.node).copied();
        let peer = event.number("peer").filter(|_| event.name == "connection_dropped");
        let row = match peer {
            // A node that is killed can't say so itself.
            Some(peer) => gone.insert(peer).then(|| {
                (format!("loses its connection to node {peer}"), None, before.unwrap_or("follower"))
            }),
            None => told(event, before),
        };
        let Some((what, to, role)) = row else { continue };
        match role {
            "down" => gone.insert(event.node),
            _ => gone.remove(&event.node),
        };
        roles.insert(event.node, role);
        rows.push(Row { event, what, to, role, gone: peer });
    }
    rows
}

/// What an event says, to which node its arrow leads, and the role that follows from it. `before` is
/// the role until now.
fn told(
    event: &Event,
    before: Option<&'static str>,
) -> Option<(String, Option<NodeId>, &'static str)> {
    let term = event.term.unwrap_or_default();
    let (what, role) = match (event.name.as_str(), event.role.as_deref()) {
        ("node_started", _) if before.is_some() => ("starts again".to_owned(), "follower"),
        ("node_started", _) => ("starts".to_owned(), "follower"),
        ("stopped", _) => ("stops".to_owned(), "down"),
        ("role", Some("pre_candidate")) => {
            let next = term + 1;
            (format!("has no leader. It asks who would vote for it in term {next}"), "candidate")
        }
        ("role", Some("candidate")) => {
            (format!("begins term {term} and asks for votes"), "candidate")
        }
        ("role", Some("leader")) => {
            (format!("has the votes of a majority and leads term {term}"), "leader")
        }
        ("role", _) if event.detail("reason").is_some_and(|it| it == GIVES_WAY) => {
            ("gives way to a better candidate".to_owned(), "follower")
        }
        // Others take part in a new term with their vote.
        ("role", _) if matches!(before, Some("leader" | "candidate")) => {
            (format!("hears of term {term} and gives way"), "follower")
        }
        ("voted", _) => {
            let candidate = event.number("candidate")?;
            let what = format!("votes for node {candidate} in term {term}");
            return Some((what, Some(candidate), before.unwrap_or("follower")));
        }
        ("leader", _) => {
            let leader = event.number("leader").filter(|leader| *leader != event.node)?;
            (format!("hears from node {leader} and follows it"), "follower")
        }
        _ => return None,
    };
    Some((what, None, role))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::events::example;

    #[test]
    fn the_picture_tells_how_a_killed_leader_was_replaced() {
        let events = [
            (1, 1, "leader", "role", ""),
            (2, 1, "follower", "connection_dropped", ",\"peer\":1"),
            (3, 1, "follower", "connection_dropped", ",\"peer\":1"),
            (3, 1, "follower", "snapshot", ""),
            (2, 1, "pre_candidate", "role", ""),
            (2, 2, "candidate", "role", ""),
            (3, 2, "follower", "role", ""),
            (3, 2, "follower", "voted", ",\"candidate\":2"),
            (2, 2, "leader", "role", ""),
            (2, 2, "leader", "leader", ",\"leader\":2"),
            (3, 2, "follower", "leader", ",\"leader\":2"),
            (1, 0, "forming", "node_started", ""),
        ];
        let events = events.map(|(node, term, role, name, detail)| {
            example(node, 0, (term, role), &format!("\"{name}\"{detail}"))
        });
        let rows = rows(&events);
        let told: Vec<String> =
            rows.iter().map(|row| format!("{} {}", row.event.node, row.what)).collect();
        let expected = [
            "1 has the votes of a majority and leads term 1",
            "2 loses its connection to node 1",
            "2 has no leader. It asks who would vote for it in term 2",
            "2 begins term 2 and asks for votes",
            "3 votes for node 2 in term 2",
            "2 has the votes of a majority and leads term 2",
            "3 hears from node 2 and follows it",
            "1 starts again",
        ];
        assert_eq!(told, expected);
        let svg = svg(&events);
        // The leader's line ends where its connection is lost, and is broken until it starts again.
        let (begin, lost, again) = (y(0), y(1), y(7));
        let x = format!("{FIRST:.1}");
        assert!(svg.contains(&format!("role leader\" d=\"M{x} {begin:.1}L{x} {lost:.1}")), "{svg}");
        assert!(svg.contains(&format!("role down\" d=\"M{x} {lost:.1}L{x} {again:.1}")), "{svg}");
    }
}
