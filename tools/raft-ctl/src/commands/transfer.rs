//! `transfer-leader`: transfer leadership to another node.

use std::thread;
use std::time::Instant;

use raft_client::{Client, Failure, Options};
use raft_ctl_args::TransferArgs;
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::nodes::{INTERVAL, MAX_ANSWER_TIME, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::explain;
use raft_ctl_core::output::{GOOD, Output, VERSION, styled};
use raft_model::{MemberRole, NodeId, Term};
use raft_wire::{Intent, StatusReply};
use serde::Serialize;

#[derive(Serialize)]
struct TransferObject {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    leader: u16,
    term: u64,
    to: Option<u16>,
}

pub(crate) fn run(
    args: &TransferArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let to = args.to.as_deref().map(|name| target(name, context)).transpose()?;
    let dry_run = context.global.dry_run;
    let (leader, term) = if dry_run { check(to, context)? } else { transfer(to, context)? };
    if out.is_json() {
        let leader = leader.number();
        let term = term.0;
        let to = to.map(NodeId::number);
        out.json(&TransferObject { v: VERSION, outcome: "ok", dry_run, leader, term, to })?;
    } else if !dry_run {
        out.line(format!("{}  term {term}", styled(GOOD, format!("leader {leader}"))))?;
    } else if to == Some(leader) {
        out.line(format!("{}  node {leader} leads already", styled(GOOD, "nothing to do")))?;
    } else {
        let best = "the most up-to-date of the other nodes".to_owned();
        let would = styled(GOOD, "would ask");
        let to = to.map_or(best, |to| format!("node {to}"));
        out.line(format!("{would} node {leader} to transfer leadership to {to}"))?;
    }
    Ok(Exit::Done)
}

/// Returns the new leader and its term.
fn transfer(to: Option<NodeId>, context: &Context) -> Result<(NodeId, Term), CliError> {
    let deadline = Instant::now() + context.timeout();
    let nodes = Nodes::ask(context);
    let before = nodes.leader().map(|leader| leader.node.id);
    // Retries give a follower time to catch up. A leader without other members needs none.
    let is_alone = before.is_some() && nodes.members().len() == 1;
    let mut options = Options { patient: !is_alone, ..context.options() };
    if is_alone {
        let leader = nodes.nodes.iter().filter(|node| node.id() == before);
        options.endpoints = leader.map(|node| node.endpoint.clone()).collect();
    }
    match Client::with(options.with(&context.access)).transfer_leadership(to) {
        Ok(leads) => Ok(leads),
        // The requested node leads already.
        Err(_) if to.is_some() && to == before => {
            Ok(nodes.leader().map(|leader| (leader.node.id, leader.term)).expect("it led before"))
        }
        // The old leader has stepped down and doesn't know its successor, but the other nodes do.
        Err(failure @ Failure::Unknown(_)) => {
            let leads = elected(deadline, context).filter(|(leader, _)| match to {
                Some(to) => *leader == to,
                None => Some(*leader) != before,
            });
            leads.ok_or_else(|| explain::failed(&failure, context))
        }
        Err(failure) => {
            let failed = explain::failed(&failure, context);
            Err(to.and_then(|to| not_a_member(to, &nodes)).unwrap_or(failed))
        }
    }
}

/// An error if the node isn't a member of the cluster.
fn not_a_member(to: NodeId, nodes: &Nodes) -> Option<CliError> {
    let infos = nodes.best()?.configuration.members();
    if infos.is_empty() || infos.iter().any(|member| member.id == to) {
        return None;
    }
    let members: Vec<String> = infos.iter().map(|member| member.id.to_string()).collect();
    let message = format!("node {to} isn't a member of the cluster");
    Some(
        CliError::usage(message)
            .hint(format!("its members are the nodes {}; nothing was changed", members.join(", "))),
    )
}

/// Waits for a leader that a quorum follows.
fn elected(deadline: Instant, context: &Context) -> Option<(NodeId, Term)> {
    while Instant::now() < deadline {
        let nodes = Nodes::ask_within(context, MAX_ANSWER_TIME);
        if nodes.has_quorum()
            && let Some(leader) = nodes.leader()
        {
            return Some((leader.node.id, leader.term));
        }
        thread::sleep(INTERVAL);
    }
    None
}

/// The node with this number or label.
fn target(name: &str, context: &Context) -> Result<NodeId, CliError> {
    let known = context.config.as_ref().and_then(|config| config.node(name));
    let number = || name.parse().ok().and_then(NodeId::new);
    known.map(|node| node.id).or_else(number).ok_or_else(|| {
        CliError::usage(format!("there is no node {name}"))
            .hint("give its number, or its label with --config; nothing was changed")
    })
}

/// Whether the node votes, and will still vote after the change in progress.
fn may_lead(to: NodeId, leader: &StatusReply) -> bool {
    let mut members = leader.configuration.members().iter().filter(|member| member.id == to);
    members
        .any(|member| member.standing.votes() && member.standing.goal() == Some(MemberRole::Voter))
}

/// Checks that a transfer is possible. Returns the present leader and its term.
fn check(to: Option<NodeId>, context: &Context) -> Result<(NodeId, Term), CliError> {
    let nodes = Nodes::ask(context);
    nodes.require_any()?;
    let leader = nodes.leader().ok_or_else(|| explain::no_leader(context))?;
    dry_run::permit(Intent::Transfer, context)?;
    if let Some(error) = to.and_then(|to| not_a_member(to, &nodes)) {
        return Err(error);
    }
    if let Some(to) = to.filter(|to| !may_lead(*to, leader)) {
        let message = format!("node {to} doesn't vote, so it can't lead");
        return Err(CliError::new(Code::NoTarget, message)
            .hint("`raft-ctl members ls` shows the voters; nothing was changed"));
    }
    Ok((leader.node.id, leader.term))
}
