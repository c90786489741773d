//! `transfer-leader`: transfer leadership to another node.

use std::thread;
use std::time::{Duration, Instant};

use raft_client::{Client, ClientError, Options};
use raft_ctl_args::TransferArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::cluster_status::{
    ClusterStatus, LEADER_POLL_INTERVAL, STATUS_POLL_TIMEOUT,
};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{JSON_VERSION, Output, SUCCESS_STYLE, print_note, styled};
use raft_model::{MemberRole, NodeId, Term};
use raft_wire::{IntendedAction, StatusReply};
use serde::Serialize;

/// A peer that the leader has heard from within this time counts as reachable.
const MAX_PEER_SILENCE: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct TransferJson {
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
    let target = args.to.as_deref().map(|name| resolve_target(name, context)).transpose()?;
    let dry_run = context.global.dry_run;
    let (leader, term) = if dry_run {
        check_transfer(target, context)?
    } else {
        transfer_leadership(target, context)?
    };
    if out.is_json() {
        let leader = leader.number();
        let term = term.0;
        let target = target.map(NodeId::number);
        out.print_json(&TransferJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run,
            leader,
            term,
            to: target,
        })?;
    } else if !dry_run {
        out.print_line(format!(
            "{}  term {term}",
            styled(SUCCESS_STYLE, format!("leader {leader}"))
        ))?;
    } else if target == Some(leader) {
        out.print_line(format!(
            "{}  node {leader} leads already",
            styled(SUCCESS_STYLE, "nothing to do")
        ))?;
    } else {
        let default_target = "the most up-to-date of the other nodes".to_owned();
        let action = styled(SUCCESS_STYLE, "would ask");
        let target = target.map_or(default_target, |target| format!("node {target}"));
        out.print_line(format!("{action} node {leader} to transfer leadership to {target}"))?;
    }
    Ok(Exit::Success)
}

/// Returns the new leader and its term.
fn transfer_leadership(
    target: Option<NodeId>,
    context: &Context,
) -> Result<(NodeId, Term), CliError> {
    let deadline = Instant::now() + context.timeout();
    let cluster = ClusterStatus::query(context);
    let old_leader = cluster.leader().map(|leader| leader.node.id);
    // `patient` enables retries, which give a follower time to catch up. A leader without other
    // members needs none.
    let is_single_node = old_leader.is_some() && cluster.members().len() == 1;
    let mut options = Options { patient: !is_single_node, ..context.client_options() };
    if is_single_node {
        let leader = cluster.nodes.iter().filter(|node| node.id() == old_leader);
        options.endpoints = leader.map(|node| node.endpoint.clone()).collect();
    }
    if let Some(target) = target.filter(|target| is_unreachable(*target, &cluster)) {
        print_note(&format!("waiting for node {target}, which is unreachable"));
    }
    match Client::from_setup(options.with_auth(&context.auth)).transfer_leadership(target) {
        Ok(new_leader) => Ok(new_leader),
        // The target is already the leader.
        Err(_) if target.is_some() && target == old_leader => Ok(cluster
            .leader()
            .map(|leader| (leader.node.id, leader.term))
            .expect("the target was the leader")),
        // The old leader has stepped down and doesn't know its successor, but the other nodes do.
        Err(error @ ClientError::Unknown(_)) => {
            let new_leader =
                wait_for_leader(deadline, context).filter(|(leader, _)| match target {
                    Some(target) => *leader == target,
                    None => Some(*leader) != old_leader,
                });
            new_leader.ok_or_else(|| diagnose::to_cli_error(&error, context))
        }
        Err(error) => {
            let cli_error = diagnose::to_cli_error(&error, context);
            let Some(target) = target else { return Err(cli_error) };
            let specific_error = non_member_error(target, &cluster).or_else(|| {
                (cli_error.code() == ErrorCode::NoTarget)
                    .then(|| rejected_target_error(target, context))
            });
            Err(specific_error.unwrap_or(cli_error))
        }
    }
}

/// Explains why the leader has rejected `target`, which its response doesn't say.
fn rejected_target_error(target: NodeId, context: &Context) -> CliError {
    let cluster = ClusterStatus::query_with_timeout(context, STATUS_POLL_TIMEOUT);
    ineligible_target_error(target, &cluster).unwrap_or_else(|| {
        let message = format!("node {target} isn't ready to lead, or is cut off from the leader");
        CliError::new(ErrorCode::NoTarget, message)
            .hint("`raft-ctl status` shows its state; nothing was changed")
    })
}

/// Returns an error if the member `target` has no vote or is unreachable.
fn ineligible_target_error(target: NodeId, cluster: &ClusterStatus) -> Option<CliError> {
    let (problem, advice) = if !can_lead(target, cluster.leader()?) {
        ("doesn't vote", "`raft-ctl members ls` shows the voters")
    } else if is_unreachable(target, cluster) {
        ("is unreachable", "start it, or choose a voter that `raft-ctl status` shows as up")
    } else {
        return None;
    };
    let message = format!("node {target} {problem}, so it can't lead");
    Some(CliError::new(ErrorCode::NoTarget, message).hint(format!("{advice}; nothing was changed")))
}

/// Whether `target` responds neither to the leader nor to this client.
fn is_unreachable(target: NodeId, cluster: &ClusterStatus) -> bool {
    let is_silent = cluster.peer_report(Some(target)).is_some_and(|peer| {
        !peer.connected || peer.heard_ago.is_none_or(|silence| silence > MAX_PEER_SILENCE)
    });
    is_silent && cluster.live_statuses().all(|status| status.node.id != target)
}

/// Returns an error if `target` isn't a member of the cluster.
fn non_member_error(target: NodeId, cluster: &ClusterStatus) -> Option<CliError> {
    let members = cluster.most_up_to_date()?.configuration.members();
    if members.is_empty() || members.iter().any(|member| member.id == target) {
        return None;
    }
    let member_ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
    let message = format!("node {target} isn't a member of the cluster");
    Some(
        CliError::usage(message).hint(format!(
            "its members are the nodes {}; nothing was changed",
            member_ids.join(", ")
        )),
    )
}

/// Waits for a leader that a quorum follows.
fn wait_for_leader(deadline: Instant, context: &Context) -> Option<(NodeId, Term)> {
    while Instant::now() < deadline {
        let cluster = ClusterStatus::query_with_timeout(context, STATUS_POLL_TIMEOUT);
        if cluster.has_quorum()
            && let Some(leader) = cluster.leader()
        {
            return Some((leader.node.id, leader.term));
        }
        thread::sleep(LEADER_POLL_INTERVAL);
    }
    None
}

/// Resolves a node id or label.
fn resolve_target(name: &str, context: &Context) -> Result<NodeId, CliError> {
    let configured_node = context.config.as_ref().and_then(|config| config.node(name));
    let parse_id = || name.parse().ok().and_then(NodeId::new);
    configured_node.map(|node| node.id).or_else(parse_id).ok_or_else(|| {
        CliError::usage(format!("there is no node {name}"))
            .hint("give its id, or its label with --config; nothing was changed")
    })
}

/// Whether the node is a voter, and will remain one after the membership change in progress.
fn can_lead(target: NodeId, leader: &StatusReply) -> bool {
    let mut members = leader.configuration.members().iter().filter(|member| member.id == target);
    members.any(|member| {
        member.standing.votes() && member.standing.target_role() == Some(MemberRole::Voter)
    })
}

/// Checks that a transfer is possible. Returns the current leader and its term.
fn check_transfer(target: Option<NodeId>, context: &Context) -> Result<(NodeId, Term), CliError> {
    let cluster = ClusterStatus::query(context);
    cluster.require_reachable()?;
    let leader = cluster.leader().ok_or_else(|| diagnose::no_leader_error(context))?;
    dry_run::check_permission(IntendedAction::Transfer, context)?;
    if let Some(error) = target.and_then(|target| non_member_error(target, &cluster)) {
        return Err(error);
    }
    if let Some(error) = target.and_then(|target| ineligible_target_error(target, &cluster)) {
        return Err(error);
    }
    Ok((leader.node.id, leader.term))
}
