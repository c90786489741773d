//! `wait`: wait for a leader, or until an entry is applied.

use raft_ctl_args::WaitArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, JSON_VERSION, Output};
use raft_wire::StatusReply;
use serde::Serialize;

#[derive(Serialize)]
struct WaitJson {
    v: u32,
    outcome: &'static str,
    leader: Option<u16>,
    term: Option<u64>,
    /// The lowest applied index of all nodes.
    applied: Option<u64>,
}

pub(crate) fn run(args: &WaitArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let is_condition_met = |cluster: &ClusterStatus| match args.applied {
        Some(index) => min_applied_index(cluster).is_some_and(|applied| applied >= index),
        // A single node can only report which leader it follows.
        None if context.fixed_endpoints => {
            cluster.live_statuses().any(|status| status.leader.is_some())
        }
        None => cluster.has_quorum(),
    };
    let cluster = ClusterStatus::poll_until(context, is_condition_met);
    if !is_condition_met(&cluster) {
        cluster.require_reachable()?;
        return Err(timeout_error(&cluster, args, context));
    }
    let applied = min_applied_index(&cluster);
    let reported_leader =
        cluster.live_statuses().find_map(|status| Some((status.leader?, status.term)));
    let leader = cluster.leader().map(|leader| (leader.node.id, leader.term)).or(reported_leader);
    if out.is_json() {
        out.print_json(&WaitJson {
            v: JSON_VERSION,
            outcome: "ok",
            leader: leader.map(|(id, _)| id.number()),
            term: leader.map(|(_, term)| term.0),
            applied,
        })?;
    } else if args.leader
        && let Some((id, term)) = leader
    {
        out.print_line(format!("leader {id}  term {term}"))?;
    } else if let Some(applied) = applied {
        out.print_line(format!("applied {}", output::format_count(applied)))?;
    }
    Ok(Exit::Success)
}

/// The lowest applied index of all members, or `None` if a member doesn't respond. A removed node
/// that the configuration file still lists is ignored, since it no longer applies entries.
fn min_applied_index(cluster: &ClusterStatus) -> Option<u64> {
    let members = cluster.nodes.iter().filter(|node| cluster.may_be_member(node.id()));
    let applied = members.map(|node| Some(node.status()?.applied.0));
    applied.collect::<Option<Vec<u64>>>()?.into_iter().min()
}

fn timeout_error(cluster: &ClusterStatus, args: &WaitArgs, context: &Context) -> CliError {
    let timeout = output::format_exact_duration(context.timeout());
    let lines = cluster.nodes.iter().map(|node| match node.status() {
        Some(StatusReply { role, term, applied, .. }) => {
            format!("{}  {}, term {term}, applied {applied}", node.name(), role.name())
        }
        None => format!("{}  {}", node.name(), node.down_reason().unwrap_or_default()),
    });
    let message = match (args.applied, cluster.unreachable_leader()) {
        (Some(index), _) => format!("entry {index} isn't applied everywhere within {timeout}"),
        (None, Some(leader)) => leader.message(),
        (None, None) => format!("no leader within {timeout}"),
    };
    CliError::new(ErrorCode::TimedOut, message)
        .details(lines)
        .hint("`raft-ctl health` shows what is wrong; --timeout gives more time")
}
