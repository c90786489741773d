//! `ping`: measure the round-trip time to each node.

use std::time::Duration;

use raft_client::{Client, ClientError, Endpoint, query_each_node};
use raft_ctl_args::PingArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::{short_reason, unreachable_hint};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, ERROR_STYLE, JSON_VERSION, Output, Seconds, Table};
use serde::Serialize;

#[derive(Serialize)]
struct PingJson {
    v: u32,
    count: u32,
    nodes: Vec<NodeJson>,
}

#[derive(Serialize)]
struct NodeJson {
    id: Option<u16>,
    label: Option<String>,
    address: String,
    up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    min_seconds: Option<Seconds>,
    median_seconds: Option<Seconds>,
    max_seconds: Option<Seconds>,
}

pub(crate) fn run(args: &PingArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let results = query_each_node(&context.client_options(), &context.auth, |client| {
        measure_round_trips(client, args.count)
    });
    if results.iter().all(|(_, result)| result.is_err()) {
        let reasons = results.iter().filter_map(|(endpoint, result)| {
            let error = result.as_ref().err()?;
            Some(format!("{endpoint}  {}", short_reason(error)))
        });
        return Err(CliError::new(ErrorCode::CannotConnect, "no node answers")
            .details(reasons)
            .hint(unreachable_hint(
                results.iter().filter_map(|(_, result)| result.as_ref().err()),
            )));
    }
    let nodes = results.iter().map(|(endpoint, result)| node_json(endpoint, result));
    if out.is_json() {
        out.print_json(&PingJson { v: JSON_VERSION, count: args.count, nodes: nodes.collect() })?;
        return Ok(Exit::Success);
    }
    let mut table = Table::new(&["NODE", "LABEL", "ADDRESS", ">MIN", ">MEDIAN", ">MAX", ""]);
    for node in nodes {
        let label = node.label.unwrap_or_else(|| "-".to_owned());
        let mut cells = vec![output::node_cell(node.id), label, node.address];
        let round_trips = [node.min_seconds, node.median_seconds, node.max_seconds];
        cells.extend(
            round_trips.map(|time| output::or_dash(time, |time| output::format_duration(time.0))),
        );
        cells.push(node.error.unwrap_or_default());
        table.add_row(cells, (!node.up).then_some(ERROR_STYLE));
    }
    out.print_table(&table)?;
    Ok(Exit::Success)
}

/// Returns the round-trip times in ascending order.
fn measure_round_trips(client: &mut Client, count: u32) -> Result<Vec<Duration>, ClientError> {
    let mut round_trips = (0..count).map(|_| client.ping()).collect::<Result<Vec<_>, _>>()?;
    round_trips.sort();
    Ok(round_trips)
}

fn node_json(endpoint: &Endpoint, result: &Result<Vec<Duration>, ClientError>) -> NodeJson {
    let round_trips = result.as_ref().ok();
    NodeJson {
        id: endpoint.node.map(|node| node.number()),
        label: endpoint.label.clone(),
        address: endpoint.address.to_string(),
        up: result.is_ok(),
        error: result.as_ref().err().map(short_reason),
        min_seconds: round_trips.map(|round_trips| Seconds(round_trips[0])),
        median_seconds: round_trips.map(|round_trips| Seconds(round_trips[round_trips.len() / 2])),
        max_seconds: round_trips.map(|round_trips| Seconds(round_trips[round_trips.len() - 1])),
    }
}
