//! `report`: everything that a bug report needs, without keys, values or secrets.
//!
//! It never asks for keys, users or entries of the log. `redact.rs` removes the texts through which they
//! could still get in, and all that is printed passes `secrets.rs`.

mod redact;
mod scrape;
mod secrets;

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::fs;
use std::time::SystemTime;

use raft_ctl_args::{Global, ReportArgs};
use raft_ctl_core::commands::nodes::Nodes;
use raft_ctl_core::context::{Context, configuration};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{Output, VERSION};
use raft_ctl_core::parallel::in_parallel;
use raft_ops::config::Loaded;
use serde::Serialize;

pub(crate) use self::redact::error as redacted_error;
use super::events::{self, Event, Recorded};
use super::explain;
use super::health::{self, Reason};
use super::metrics;
use super::status::{self, StatusObject};

/// Wide enough for all columns of the status.
const WIDTH: usize = 200;

const KERNEL_RELEASE: &str = "/proc/sys/kernel/osrelease";

/// The report, as `--json` prints it.
#[derive(Default, Serialize)]
struct Report {
    v: u32,
    time: String,
    /// The version of `raft-ctl`, and the system on which it runs.
    version: &'static str,
    system: String,
    /// What the report lacks, and why.
    missing: Vec<String>,
    status: Option<StatusObject>,
    health: Vec<Reason>,
    /// Status and health as text.
    #[serde(skip)]
    overview: Vec<String>,
    explain: Vec<Vec<String>>,
    settings: Vec<String>,
    metrics: Vec<String>,
    /// The samples of each node's own `/metrics`, by its number.
    node_metrics: BTreeMap<u16, Vec<String>>,
    events: Vec<Event>,
}

pub(super) fn run(args: &ReportArgs, global: Global, out: &mut Output) -> Result<Exit, CliError> {
    let report = collect(args, global).map_err(redact::error)?;
    match out.is_json() {
        true => print_json(&report, out)?,
        false => report.print(out)?,
    }
    Ok(Exit::Done)
}

fn collect(args: &ReportArgs, global: Global) -> Result<Report, CliError> {
    let context = events::context_for(global, &args.directories)?;
    let cluster = context.as_ref().map(|context| (context, Nodes::ask(context)));
    let kernel = fs::read_to_string(KERNEL_RELEASE).unwrap_or_default();
    let mut report = Report {
        v: VERSION,
        time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        version: env!("CARGO_PKG_VERSION"),
        system: format!("Linux {} {ARCH}", kernel.trim()),
        ..Report::default()
    };
    match &cluster {
        Some((context, nodes)) => report.add_cluster(context, nodes),
        None => report.missing.push("status, settings and metrics: no nodes are named".to_owned()),
    }
    let (recorded, _sources) = events::read_available(cluster, &args.directories)?;
    report.add_events(recorded);
    Ok(report)
}

impl Report {
    fn add_cluster(&mut self, context: &Context, nodes: &Nodes) {
        self.health = health::all_reasons(nodes, context);
        self.status = Some(status::object(nodes, self.health.is_empty()));
        self.overview = status::overview(nodes, None, self.health.is_empty(), WIDTH);
        self.overview.extend(self.health.iter().map(health::line));
        let samples = metrics::collect(nodes, context).into_iter().flat_map(|(_, samples)| samples);
        self.metrics = samples.map(|sample| sample.to_string()).collect();
        // With only --endpoints, a raft.ini that happens to be here may be another cluster's.
        let loaded = context.config.as_ref().and_then(|_| configuration(&context.global).ok());
        let Some(loaded) = loaded else {
            self.missing.push("the settings: name their file with --config".to_owned());
            return;
        };
        self.settings = loaded.effective().lines().map(redact::setting).collect();
        self.add_node_metrics(&loaded, context, nodes);
    }

    fn add_node_metrics(&mut self, loaded: &Loaded, context: &Context, nodes: &Nodes) {
        let timeout = context.timeout();
        let with_http = nodes.nodes.iter().filter_map(|node| {
            let id = node.status()?.node.id;
            Some((id, &node.endpoint.address, loaded.http(id)?))
        });
        let pages =
            in_parallel(with_http, |(id, node, http)| (id, scrape::samples(node, http, timeout)));
        for (id, page) in pages {
            match page {
                Ok(samples) => self.node_metrics.entry(id.number()).or_default().extend(samples),
                Err(error) => self.missing.push(format!("the page /metrics of node {id}: {error}")),
            }
        }
    }

    fn add_events(&mut self, mut recorded: Recorded) {
        // This comes first, since the sentences of `explain` quote events.
        recorded.events.iter_mut().for_each(redact::event);
        self.explain = explain::paragraphs(&recorded);
        self.events = recorded.events;
        self.events.sort_by_key(|event| event.time);
        for missing in recorded.missing {
            self.missing.push(format!("the events of {}: {}", missing.name, missing.reason));
        }
    }

    /// Prints the short sections first.
    fn print(&self, out: &mut Output) -> Result<(), CliError> {
        let Report { version, system, time, .. } = self;
        out.line(format!("# Report of raft-ctl {version} on {system}, {time}"))?;
        section("Missing", &self.missing, out)?;
        section("Status", &self.overview, out)?;
        if let Some(status) = &self.status {
            out.line("")?;
            print_json(status, out)?;
        }
        section("Explanation", &explain::lines(&self.explain, &[]), out)?;
        section("Settings on this machine", &self.settings, out)?;
        section("Metrics", &self.metrics, out)?;
        for (node, samples) in &self.node_metrics {
            section(&format!("Metrics of node {node}"), samples, out)?;
        }
        section("Events", &Vec::from_iter(self.events.iter().map(Event::text)), out)
    }
}

/// Prints a section, unless it is empty.
fn section(title: &str, lines: &[String], out: &mut Output) -> Result<(), CliError> {
    if !lines.is_empty() {
        out.line(format!("\n## {title}\n"))?;
    }
    lines.iter().try_for_each(|line| out.line(secrets::withhold(line)))
}

fn print_json(value: &impl Serialize, out: &mut Output) -> Result<(), CliError> {
    let json = serde_json::to_string(value).expect("the report can be serialized");
    out.json_text(&secrets::withhold_in_json(&json))
}
