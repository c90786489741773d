//! `members ls`: list the members, and show the progress of a change.

use anstyle::Style;
use raft_ctl_core::commands::member_list::member_role_name;
use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, BAD, GOOD, Output, Table, VERSION, WARN, styled};
use raft_model::{MemberInfo, MemberRole};
use raft_wire::StatusReply;
use serde::Serialize;

use super::follow::{describe, lag};

const COLUMNS: &[&str] =
    &["NODE", "LABEL", "ADDRESS", "STANDING", "STATE", ">BEHIND", "INCARNATION"];

const INCARNATION_DIGITS: usize = 8;

#[derive(Serialize)]
struct Listing<'a> {
    v: u32,
    cluster: Option<String>,
    leader: Option<u16>,
    configuration_index: u64,
    committed: bool,
    change: Option<&'static str>,
    voters: usize,
    voters_up: usize,
    /// How many more voters may fail while the others still have a majority.
    tolerated: usize,
    members: Vec<MemberObject<'a>>,
    removed: Vec<RemovedObject>,
}

#[derive(Serialize)]
struct MemberObject<'a> {
    id: u16,
    label: Option<&'a str>,
    address: &'a str,
    incarnation: Option<String>,
    standing: &'static str,
    /// Its standing when the change in progress is done; `None` if it leaves.
    goal: Option<&'static str>,
    up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    matched: Option<u64>,
    behind: Option<u64>,
    /// The word in the column STATE, and the style of the row.
    #[serde(skip)]
    state: (&'static str, Option<Style>),
}

#[derive(Serialize)]
struct RemovedObject {
    id: u16,
    incarnation: String,
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let nodes = Nodes::answering(context)?;
    let best = nodes.best().expect("one has answered");
    let listing = listing(&nodes, best);
    if out.is_json() {
        out.json(&listing)?;
    } else {
        print_text(&listing, best, out)?;
    }
    Ok(Exit::Done)
}

/// The stage of a change, or `None` if no change is in progress.
fn change(best: &StatusReply) -> Option<&'static str> {
    let configuration = &best.configuration;
    if configuration.is_joint() {
        Some("joint")
    } else if configuration.is_prepared() {
        Some("prepared")
    } else {
        (best.commit < best.configuration_index).then_some("ending")
    }
}

fn member<'a>(info: &'a MemberInfo, nodes: &'a Nodes) -> MemberObject<'a> {
    // A node that answers with another incarnation isn't this member.
    let node = nodes.nodes.iter().find(|node| match node.status() {
        Some(status) => Some(status.node) == info.identity(),
        None => node.id() == Some(info.id),
    });
    let up = node.is_some_and(|node| node.status().is_some());
    let leads = nodes.leader().is_some_and(|leader| info.identity() == Some(leader.node));
    // The last entry that the member holds, and how many it lacks.
    let progress = nodes.leader().and_then(|leader| match leads {
        true => Some((leader.last.0, 0)),
        false => lag(info, leader),
    });
    MemberObject {
        id: info.id.number(),
        label: node.and_then(Node::label),
        address: &info.address,
        incarnation: info.incarnation.map(|incarnation| incarnation.to_string()),
        standing: member_role_name(info.standing),
        goal: info.standing.goal().map(member_role_name),
        up,
        error: node.and_then(Node::reason),
        matched: progress.map(|(matched, _)| matched),
        behind: progress.map(|(_, behind)| behind),
        state: match up {
            true if leads => ("LEADER", Some(GOOD)),
            true => ("up", None),
            false if info.standing == MemberRole::Learner => ("DOWN", Some(WARN)),
            false => ("DOWN", Some(BAD)),
        },
    }
}

fn listing<'a>(nodes: &'a Nodes, best: &'a StatusReply) -> Listing<'a> {
    let members = best.configuration.members();
    let voting = members.iter().filter(|info| info.standing.votes());
    let voters = voting.clone().count();
    let voters_up = voting.filter(|info| member(info, nodes).up).count();
    let removed = best.configuration.removed().iter().map(|member| RemovedObject {
        id: member.id.number(),
        incarnation: member.incarnation.to_string(),
    });
    Listing {
        v: VERSION,
        cluster: best.cluster.map(|cluster| cluster.to_string()),
        leader: nodes.leader().map(|leader| leader.node.id.number()),
        configuration_index: best.configuration_index.0,
        committed: best.commit >= best.configuration_index,
        change: change(best),
        voters,
        voters_up,
        tolerated: voters_up.saturating_sub(voters / 2 + 1),
        members: members.iter().map(|info| member(info, nodes)).collect(),
        removed: removed.collect(),
    }
}

fn print_text(listing: &Listing<'_>, best: &StatusReply, out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(COLUMNS);
    for member in &listing.members {
        let (state, style) = member.state;
        let cells = vec![
            member.id.to_string(),
            member.label.unwrap_or("-").to_owned(),
            member.address.to_owned(),
            match member.goal.unwrap_or("gone") {
                goal if goal == member.standing => goal.to_owned(),
                goal => format!("{} -> {goal}", member.standing),
            },
            state.to_owned(),
            output::or_dash(member.behind, output::count),
            member
                .incarnation
                .as_ref()
                .map_or("absent", |digits| &digits[..INCARNATION_DIGITS])
                .to_owned(),
        ];
        table.row(cells, style);
    }
    out.table(&table)?;
    let tolerance = match listing.tolerated {
        0 => "tolerates no failure".to_owned(),
        more => format!("tolerates the failure of {more}"),
    };
    out.words(&format!("{} of {} voters up; {tolerance}", listing.voters_up, listing.voters), 2)?;
    if let Some(stage) = listing.change {
        let under_way = styled(WARN, format!("a change is in progress ({stage}):"));
        out.words(&format!("{under_way} {}", describe(best)), 2)?;
    }
    Ok(())
}
