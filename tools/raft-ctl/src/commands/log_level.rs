//! `log-level`: show or set what running nodes log.

use raft_ctl_args::LogLevelArgs;
use raft_ctl_core::commands::nodes::Nodes;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::explain::{self, one_reason};
use raft_ctl_core::output::{BAD, Output, Table, VERSION, node_cell};
use raft_wire::{Intent, NodeQuestion};
use serde::Serialize;

#[derive(Serialize)]
struct LogLevelObject {
    v: u32,
    nodes: Vec<NodeObject>,
}

#[derive(Serialize)]
struct NodeObject {
    id: Option<u16>,
    up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    levels: Option<String>,
}

pub(crate) fn run(
    args: &LogLevelArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let nodes = Nodes::answering(context)?;
    let new = args.spec.as_ref().map(ToString::to_string);
    let set = new.or(args.reset.then(String::new));
    if let Some(levels) = set.as_ref().filter(|_| context.global.dry_run) {
        dry_run::permit(Intent::SetLogLevels, context)?;
        return dry_run::print("log_level", levels, out);
    }
    let question = NodeQuestion::LogLevels { set };
    let answers = nodes.ask_further(context, |client| client.ask_node(&question));
    // If none of them does it, the reason is most likely the same for all.
    if let Some(Err(failure)) = answers.iter().flatten().next()
        && answers.iter().flatten().all(Result::is_err)
    {
        return Err(explain::failed(failure, context));
    }
    let is_done = answers.iter().flatten().all(Result::is_ok);
    let objects = nodes.nodes.iter().zip(answers).map(|(node, answer)| {
        let failed = answer.as_ref().and_then(|answer| answer.as_ref().err());
        NodeObject {
            id: node.number(),
            up: node.status().is_some(),
            error: node.reason().or(failed.map(one_reason)),
            levels: answer.and_then(Result::ok).map(|text| String::from_utf8_lossy(&text).into()),
        }
    });
    if out.is_json() {
        out.json(&LogLevelObject { v: VERSION, nodes: objects.collect() })?;
    } else {
        let mut table = Table::new(&["NODE", "LOG"]);
        for object in objects {
            let id = node_cell(object.id);
            let style = object.error.is_some().then_some(BAD);
            table.row(vec![id, object.levels.or(object.error).unwrap_or_default()], style);
        }
        out.table(&table)?;
    }
    Ok(if is_done { Exit::Done } else { Exit::Negative })
}
