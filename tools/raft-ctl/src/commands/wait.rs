//! `wait`: wait for a leader, or until an entry is applied.

use raft_ctl_args::WaitArgs;
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::nodes::Nodes;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Output, VERSION};
use raft_wire::StatusReply;
use serde::Serialize;

#[derive(Serialize)]
struct WaitObject {
    v: u32,
    outcome: &'static str,
    leader: Option<u16>,
    term: Option<u64>,
    /// The lowest applied index of all nodes.
    applied: Option<u64>,
}

pub(crate) fn run(args: &WaitArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let is_done = |nodes: &Nodes| match args.applied {
        Some(index) => applied_everywhere(nodes).is_some_and(|applied| applied >= index),
        // A single node can only say which leader it follows.
        None if context.fixed => nodes.up().any(|status| status.leader.is_some()),
        None => nodes.has_quorum(),
    };
    let nodes = Nodes::ask_until(context, is_done);
    if !is_done(&nodes) {
        nodes.require_any()?;
        return Err(too_long(&nodes, args, context));
    }
    let applied = applied_everywhere(&nodes);
    let told = nodes.up().find_map(|status| Some((status.leader?, status.term)));
    let leader = nodes.leader().map(|leader| (leader.node.id, leader.term)).or(told);
    if out.is_json() {
        out.json(&WaitObject {
            v: VERSION,
            outcome: "ok",
            leader: leader.map(|(id, _)| id.number()),
            term: leader.map(|(_, term)| term.0),
            applied,
        })?;
    } else if args.leader
        && let Some((id, term)) = leader
    {
        out.line(format!("leader {id}  term {term}"))?;
    } else if let Some(applied) = applied {
        out.line(format!("applied {}", output::count(applied)))?;
    }
    Ok(Exit::Done)
}

/// The lowest applied index of all nodes, or `None` if a node doesn't answer. A removed node, which
/// the file may still name, doesn't count: it applies nothing any more.
fn applied_everywhere(nodes: &Nodes) -> Option<u64> {
    let members = nodes.nodes.iter().filter(|node| nodes.may_be_member(node.id()));
    let applied = members.map(|node| Some(node.status()?.applied.0));
    applied.collect::<Option<Vec<u64>>>()?.into_iter().min()
}

fn too_long(nodes: &Nodes, args: &WaitArgs, context: &Context) -> CliError {
    let within = output::seconds(context.timeout());
    let lines = nodes.nodes.iter().map(|node| match node.status() {
        Some(StatusReply { role, term, applied, .. }) => {
            format!("{}  {}, term {term}, applied {applied}", node.name(), role.name())
        }
        None => format!("{}  {}", node.name(), node.reason().unwrap_or_default()),
    });
    let message = match (args.applied, nodes.unreachable_leader()) {
        (Some(index), _) => format!("entry {index} isn't applied everywhere within {within}"),
        (None, Some(leader)) => leader.message(),
        (None, None) => format!("no leader within {within}"),
    };
    CliError::new(Code::TimedOut, message)
        .details(lines)
        .hint("`raft-ctl health` shows what is wrong; --timeout gives more time")
}
