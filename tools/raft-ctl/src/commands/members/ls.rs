//! `members ls`: list the members, and show the progress of a change.

use raft_node::model::{MemberInfo, MemberRole};
use raft_node::wire::StatusReply;
use serde::Serialize;

use super::follow::describe;
use crate::commands::member_list::member_role_name;
use crate::commands::nodes::{Node, Nodes};
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Align, BAD, Column, GOOD, Output, Table, VERSION, WARN, styled};

const COLUMNS: &[Column] = &[
    ("NODE", Align::Left),
    ("LABEL", Align::Left),
    ("ADDRESS", Align::Left),
    ("STANDING", Align::Left),
    ("STATE", Align::Left),
    ("BEHIND", Align::Right),
    ("INCARNATION", Align::Left),
];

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
    goal: Option<&'static str>,
    up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    matched: Option<u64>,
    behind: Option<u64>,
}

#[derive(Serialize)]
struct RemovedObject {
    id: u16,
    incarnation: String,
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let nodes = Nodes::ask(context);
    nodes.require_any()?;
    let best = nodes.best().expect("one has answered");
    match out.is_json() {
        true => out.json(&listing(&nodes, best))?,
        false => text(&nodes, best, out)?,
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

/// The node that answers for a member, if it has the member's incarnation.
fn node_of<'a>(member: &MemberInfo, nodes: &'a Nodes) -> Option<&'a Node> {
    let is_it = |node: &&Node| match node.status() {
        Some(status) => Some(status.node) == member.identity(),
        None => node.id() == Some(member.id),
    };
    nodes.nodes.iter().find(is_it)
}

/// How many entries the member is missing, as far as the leader knows.
fn behind(member: &MemberInfo, nodes: &Nodes) -> Option<(u64, u64)> {
    let leader = nodes.leader()?;
    if member.identity() == Some(leader.node) {
        return Some((leader.last.0, 0));
    }
    let peer = leader.peers.iter().find(|peer| Some(peer.member) == member.identity())?;
    (peer.matched.0 > 0).then(|| (peer.matched.0, leader.last.0.saturating_sub(peer.matched.0)))
}

fn voters(members: &[MemberInfo], nodes: &Nodes) -> (usize, usize) {
    let voters = || members.iter().filter(|member| member.standing.votes());
    let is_up =
        |member: &&MemberInfo| node_of(member, nodes).is_some_and(|node| node.status().is_some());
    (voters().count(), voters().filter(is_up).count())
}

/// How many more voters may fail while the others still have a majority.
fn tolerated(voters: usize, up: usize) -> usize {
    up.saturating_sub(voters / 2 + 1)
}

fn listing<'a>(nodes: &'a Nodes, best: &'a StatusReply) -> Listing<'a> {
    let members = best.configuration.members();
    let (voters, voters_up) = voters(members, nodes);
    let member = |info: &'a MemberInfo| {
        let node = node_of(info, nodes);
        let progress = behind(info, nodes);
        MemberObject {
            id: info.id.number(),
            label: node.and_then(Node::label),
            address: &info.address,
            incarnation: info.incarnation.map(|incarnation| incarnation.to_string()),
            standing: member_role_name(info.standing),
            goal: info.standing.goal().map(member_role_name),
            up: node.is_some_and(|node| node.status().is_some()),
            error: node.and_then(Node::reason),
            matched: progress.map(|(matched, _)| matched),
            behind: progress.map(|(_, behind)| behind),
        }
    };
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
        tolerated: tolerated(voters, voters_up),
        members: members.iter().map(member).collect(),
        removed: removed.collect(),
    }
}

fn text(nodes: &Nodes, best: &StatusReply, out: &mut Output) -> Result<(), CliError> {
    let members = best.configuration.members();
    let mut table = Table::new(COLUMNS);
    for member in members {
        let node = node_of(member, nodes);
        let (state, style) = state(member, node, nodes);
        let role = match member.standing.goal() {
            Some(goal) if goal == member.standing => member_role_name(goal).to_owned(),
            Some(goal) => {
                format!("{} -> {}", member_role_name(member.standing), member_role_name(goal))
            }
            None => format!("{} -> gone", member_role_name(member.standing)),
        };
        let incarnation = member.incarnation.map(|incarnation| incarnation.to_string());
        let shown = incarnation.map(|full| full[..INCARNATION_DIGITS].to_owned());
        table.row(
            vec![
                member.id.to_string(),
                node.and_then(Node::label).unwrap_or("-").to_owned(),
                member.address.clone(),
                role,
                state.to_owned(),
                behind(member, nodes).map_or("-".to_owned(), |(_, behind)| output::count(behind)),
                shown.unwrap_or_else(|| "absent".to_owned()),
            ],
            style,
        );
    }
    out.table(&table)?;
    let (voters, up) = voters(members, nodes);
    let tolerance = match tolerated(voters, up) {
        0 => "tolerates no failure".to_owned(),
        more => format!("tolerates the failure of {more}"),
    };
    out.words(&format!("{up} of {voters} voters up; {tolerance}"), 2)?;
    if let Some(stage) = change(best) {
        let under_way = styled(WARN, format!("a change is in progress ({stage}):"));
        out.words(&format!("{under_way} {}", describe(best)), 2)?;
    }
    Ok(())
}

fn state(
    member: &MemberInfo,
    node: Option<&Node>,
    nodes: &Nodes,
) -> (&'static str, Option<anstyle::Style>) {
    let leads = |leader: &StatusReply| member.identity() == Some(leader.node);
    match node.map(Node::status) {
        Some(Some(_)) if nodes.leader().is_some_and(leads) => ("LEADER", Some(GOOD)),
        Some(Some(_)) => ("up", None),
        _ if member.standing == MemberRole::Learner => ("DOWN", Some(WARN)),
        _ => ("DOWN", Some(BAD)),
    }
}
