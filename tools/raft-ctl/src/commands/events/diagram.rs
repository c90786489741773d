//! Draws leader elections as an SVG sequence diagram. Each node has a vertical lane, coloured by
//! its role. Each event is a row, and time runs downwards.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::SystemTime;

use raft_ctl_core::output::Svg;
use raft_model::NodeId;

use super::Event;
use super::narrative::{DisplayRole, NarrativeRow, build_rows};

// The layout, in pixels.
const MARGIN: f64 = 16.0;
const FIRST_ROW_TOP: f64 = 84.0;
const ROW_HEIGHT: f64 = 26.0;
const FIRST_LANE_X: f64 = 120.0;
const LANE_WIDTH: f64 = 76.0;
const SENTENCE_WIDTH: f64 = 500.0;
/// Text looks centred on a line if its baseline is this far below the line.
const BASELINE_OFFSET: f64 = 4.0;

/// The CSS for light mode, and the overrides for dark mode.
const STYLES: (&str, &str) = (
    ".role{stroke-width:6;stroke-linecap:round}.follower{stroke:#8c959f}.candidate{stroke:#d4a72c}\
     .leader{stroke:#1a7f37}.down{stroke:#cf222e;stroke-width:2;stroke-dasharray:2 6}\
     .exit{stroke:#cf222e;stroke-width:4}\
     .arrow{stroke:#0969da;stroke-width:2}.head{fill:#0969da}.dot{fill:#1f2328}.what{fill:#1f2328}",
    ".leader{stroke:#3fb950}.arrow{stroke:#4493f8}.head{fill:#4493f8}.dot{fill:#f0f6fc}\
     .what{fill:#f0f6fc}",
);

/// Renders the diagram. Events that are unrelated to elections are omitted.
pub(super) fn render_svg(events: &[Event], running_nodes: &HashSet<u16>) -> String {
    let rows = build_rows(events, running_nodes);
    let nodes: BTreeSet<NodeId> =
        rows.iter().flat_map(|row| [Some(row.node), row.lost_peer]).flatten().collect();
    let lanes: BTreeMap<NodeId, f64> =
        nodes.into_iter().enumerate().map(|(index, node)| (node, lane_x(index))).collect();
    let sentence_x = lane_x(lanes.len());
    let width = sentence_x + SENTENCE_WIDTH;
    let height = FIRST_ROW_TOP + ROW_HEIGHT * (rows.len() as f64 + 1.0);

    let mut svg = Svg::new((width, height), "How the cluster finds its leader", STYLES);
    draw_legend(&mut svg);
    for (&node, &x) in &lanes {
        let attributes = "text-anchor=\"middle\" class=\"title\"";
        svg.add_text((x, FIRST_ROW_TOP - MARGIN), attributes, &format!("node {node}"));
        draw_lane(&mut svg, x, &rows, node);
    }
    let start = rows.first().map_or(SystemTime::UNIX_EPOCH, |row| row.event.time);
    for (index, row) in rows.iter().enumerate() {
        let x = lanes[&row.node];
        let y = row_y(index);
        let seconds = row.event.time.duration_since(start).unwrap_or_default().as_secs_f64();
        svg.add_text((MARGIN, y + BASELINE_OFFSET), "", &format!("{seconds:.3} s"));
        draw_marker(&mut svg, (x, y), row.role);
        if let Some(&candidate_x) = row.voted_for.and_then(|candidate| lanes.get(&candidate)) {
            draw_arrow(&mut svg, (x, y), candidate_x);
        }
        svg.add_text((sentence_x, y + BASELINE_OFFSET), "class=\"what\"", &row.sentence());
    }
    svg.finish()
}

fn lane_x(index: usize) -> f64 {
    FIRST_LANE_X + LANE_WIDTH * index as f64
}

/// The vertical centre of a row.
fn row_y(index: usize) -> f64 {
    FIRST_ROW_TOP + ROW_HEIGHT * (index as f64 + 0.5)
}

fn css_class(role: DisplayRole) -> &'static str {
    match role {
        DisplayRole::Follower => "role follower",
        DisplayRole::Candidate => "role candidate",
        DisplayRole::Leader => "role leader",
        DisplayRole::Down => "role down",
    }
}

/// Draws a cross where a node exits, and a dot for other events.
fn draw_marker(svg: &mut Svg, (x, y): (f64, f64), role: DisplayRole) {
    const ARM: f64 = 7.0;

    if role == DisplayRole::Down {
        svg.add_line("exit", (x - ARM, y - ARM), (x + ARM, y + ARM));
        svg.add_line("exit", (x - ARM, y + ARM), (x + ARM, y - ARM));
    } else {
        svg.add_element(format_args!("<circle class=\"dot\" cx=\"{x}\" cy=\"{y}\" r=\"4\"/>\n"));
    }
}

fn draw_legend(svg: &mut Svg) {
    const LEGEND_Y: f64 = 22.0;
    const ENTRY_WIDTH: f64 = 120.0;
    const SWATCH_WIDTH: f64 = 24.0;
    const LABEL_OFFSET: f64 = 34.0;
    const ARROW_X: f64 = 500.0;

    let mut draw_entry = |x: f64, class: &str, label: &str| {
        svg.add_line(class, (x, LEGEND_Y), (x + SWATCH_WIDTH, LEGEND_Y));
        svg.add_text((x + LABEL_OFFSET, LEGEND_Y + BASELINE_OFFSET), "", label);
    };
    let roles = [
        (DisplayRole::Follower, "follower"),
        (DisplayRole::Candidate, "candidate"),
        (DisplayRole::Leader, "leader"),
        (DisplayRole::Down, "not running"),
    ];
    for (index, (role, label)) in roles.into_iter().enumerate() {
        draw_entry(MARGIN + ENTRY_WIDTH * index as f64, css_class(role), label);
    }
    draw_entry(ARROW_X, "arrow", "a vote");
}

/// Draws a segment from each row of a node to its next one, or to the bottom.
fn draw_lane(svg: &mut Svg, x: f64, rows: &[NarrativeRow<'_>], node: NodeId) {
    let starts = (0..rows.len()).filter(|&index| rows[index].node == node);
    let ends = starts.clone().skip(1).chain([rows.len()]);
    for (start, end) in starts.zip(ends) {
        svg.add_line(css_class(rows[start].role), (x, row_y(start)), (x, row_y(end)));
    }
}

/// Draws a horizontal arrow that ends just before the lane at `target_x`.
fn draw_arrow(svg: &mut Svg, (x, y): (f64, f64), target_x: f64) {
    const GAP_TO_LANE: f64 = 6.0;
    const HEAD_LENGTH: f64 = 9.0;
    const HEAD_HALF_HEIGHT: f64 = 5.0;
    /// The shaft ends inside the head, so that it doesn't blunt the tip.
    const SHAFT_INSET: f64 = 6.0;

    let tail_direction = if target_x > x { -1.0 } else { 1.0 };
    let tip_x = target_x + tail_direction * GAP_TO_LANE;
    svg.add_line("arrow", (x, y), (tip_x + tail_direction * SHAFT_INSET, y));
    let base_x = tip_x + tail_direction * HEAD_LENGTH;
    let top = y - HEAD_HALF_HEIGHT;
    let bottom = y + HEAD_HALF_HEIGHT;
    svg.add_element(format_args!(
        "<path class=\"head\" d=\"M{tip_x} {y}L{base_x} {top}L{base_x} {bottom}z\"/>\n"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::events::test_event;

    #[test]
    fn diagram_shows_failover_after_leader_is_killed() {
        // (node, term, role, event name, further JSON fields)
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
        let mut seconds = 0;
        let events = events.map(|(node, term, role, name, detail)| {
            seconds += 1;
            test_event(node, seconds, (term, role), &format!("\"{name}\"{detail}"))
        });
        let rows = build_rows(&events, &HashSet::new());
        let actions: Vec<String> =
            rows.iter().map(|row| format!("{} {}", row.node, row.action)).collect();
        let expected = [
            "1 has the votes of a majority and leads term 1",
            "1 seems to have been killed",
            "2 loses its connection to node 1",
            "2 has no leader. It asks who would vote for it in term 2",
            "2 begins term 2 and asks for votes",
            "3 votes for node 2 in term 2",
            "2 has the votes of a majority and leads term 2",
            "3 hears from node 2 and follows it",
            "1 starts again",
        ];
        assert_eq!(actions, expected);
        let svg = render_svg(&events, &HashSet::new());
        // The leader's lane ends where its connection is lost, and is dashed until the node
        // restarts.
        let [start_y, lost_y, restart_y] = [0, 1, 8].map(row_y);
        let x = format!("{FIRST_LANE_X:.1}");
        assert!(
            svg.contains(&format!("role leader\" d=\"M{x} {start_y:.1}L{x} {lost_y:.1}")),
            "{svg}"
        );
        assert!(
            svg.contains(&format!("role down\" d=\"M{x} {lost_y:.1}L{x} {restart_y:.1}")),
            "{svg}"
        );
    }
}
