//! `log-level`: show or set the log levels of running nodes.

use raft_ctl_args::LogLevelArgs;
use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::{self, short_reason};
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{ERROR_STYLE, JSON_VERSION, Output, Table, node_cell};
use raft_wire::{AdminRequest, IntendedAction};
use serde::Serialize;

#[derive(Serialize)]
struct LogLevelJson {
    v: u32,
    nodes: Vec<NodeJson>,
}

#[derive(Serialize)]
struct NodeJson {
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
    let cluster = ClusterStatus::query_reachable(context)?;
    let spec = args.spec.as_ref().map(ToString::to_string);
    // An empty string resets the levels, and `None` only queries them.
    let new_levels = spec.or(args.reset.then(String::new));
    if let Some(levels) = new_levels.as_ref().filter(|_| context.global.dry_run) {
        dry_run::check_permission(IntendedAction::SetLogLevels, context)?;
        return dry_run::print_would_send("log_level", levels, out);
    }
    let request = AdminRequest::LogLevels { set: new_levels };
    let responses = cluster.request_each(context, |client| client.admin_request(&request));
    // If all nodes fail, the cause is most likely the same, so report only the first error.
    if let Some(Err(first_error)) = responses.iter().flatten().next()
        && responses.iter().flatten().all(Result::is_err)
    {
        return Err(diagnose::to_cli_error(first_error, context));
    }
    let all_succeeded = responses.iter().flatten().all(Result::is_ok);
    let rows = cluster.nodes.iter().zip(responses).map(|(node, response)| {
        let request_error = response.as_ref().and_then(|response| response.as_ref().err());
        NodeJson {
            id: node.raw_id(),
            up: node.status().is_some(),
            error: node.down_reason().or(request_error.map(short_reason)),
            levels: response.and_then(Result::ok).map(|text| String::from_utf8_lossy(&text).into()),
        }
    });
    if out.is_json() {
        out.print_json(&LogLevelJson { v: JSON_VERSION, nodes: rows.collect() })?;
    } else {
        let mut table = Table::new(&["NODE", "LOG"]);
        for row in rows {
            let id = node_cell(row.id);
            let style = row.error.is_some().then_some(ERROR_STYLE);
            table.add_row(vec![id, row.levels.or(row.error).unwrap_or_default()], style);
        }
        out.print_table(&table)?;
    }
    Ok(if all_succeeded { Exit::Success } else { Exit::NegativeResult })
}
