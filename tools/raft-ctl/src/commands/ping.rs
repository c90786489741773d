//! `ping`: measure the round trip to each node.

use std::time::Duration;

use raft_client::{Client, Endpoint, Failure, ask_each};
use raft_ctl_args::PingArgs;
use raft_ctl_core::codes::Code;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::explain::{advice, one_reason};
use raft_ctl_core::output::{self, BAD, Output, Seconds, Table, VERSION};
use serde::Serialize;

#[derive(Serialize)]
struct PingObject {
    v: u32,
    count: u32,
    nodes: Vec<NodeObject>,
}

#[derive(Serialize)]
struct NodeObject {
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
    let results =
        ask_each(&context.options(), &context.access, |client| measure(client, args.count));
    if results.iter().all(|(_, result)| result.is_err()) {
        let reasons = results.iter().filter_map(|(endpoint, result)| {
            let failure = result.as_ref().err()?;
            Some(format!("{endpoint}  {}", one_reason(failure)))
        });
        return Err(CliError::new(Code::CannotConnect, "no node answers")
            .details(reasons)
            .hint(advice(results.iter().filter_map(|(_, result)| result.as_ref().err()))));
    }
    let nodes = results.iter().map(|(endpoint, result)| object(endpoint, result));
    if out.is_json() {
        out.json(&PingObject { v: VERSION, count: args.count, nodes: nodes.collect() })?;
        return Ok(Exit::Done);
    }
    let mut table = Table::new(&["NODE", "LABEL", "ADDRESS", ">MIN", ">MEDIAN", ">MAX", ""]);
    for node in nodes {
        let label = node.label.unwrap_or_else(|| "-".to_owned());
        let mut cells = vec![output::node_cell(node.id), label, node.address];
        let times = [node.min_seconds, node.median_seconds, node.max_seconds];
        cells.extend(times.map(|time| output::or_dash(time, |time| output::duration(time.0))));
        cells.push(node.error.unwrap_or_default());
        table.row(cells, (!node.up).then_some(BAD));
    }
    out.table(&table)?;
    Ok(Exit::Done)
}

/// The round trips, from the shortest to the longest.
fn measure(client: &mut Client, count: u32) -> Result<Vec<Duration>, Failure> {
    let mut times = (0..count).map(|_| client.ping()).collect::<Result<Vec<_>, _>>()?;
    times.sort();
    Ok(times)
}

fn object(endpoint: &Endpoint, result: &Result<Vec<Duration>, Failure>) -> NodeObject {
    let times = result.as_ref().ok();
    NodeObject {
        id: endpoint.node.map(|node| node.number()),
        label: endpoint.label.clone(),
        address: endpoint.address.to_string(),
        up: result.is_ok(),
        error: result.as_ref().err().map(one_reason),
        min_seconds: times.map(|times| Seconds(times[0])),
        median_seconds: times.map(|times| Seconds(times[times.len() / 2])),
        max_seconds: times.map(|times| Seconds(times[times.len() - 1])),
    }
}
