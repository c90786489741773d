//! `report`: everything that a bug report needs, without keys, values or secrets.
//!
//! The command never requests keys, users or log entries. `redact.rs` removes the strings through
//! which they could still leak, and all output is filtered by `secrets.rs`.

mod redact;
mod scrape;
mod secrets;

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::fs;
use std::time::SystemTime;

use raft_ctl_args::{GlobalArgs, ReportArgs};
use raft_ctl_core::commands::cluster_status::ClusterStatus;
use raft_ctl_core::context::{Context, load_config};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{JSON_VERSION, Output};
use raft_ctl_core::parallel::parallel_map;
use raft_ops::config::LoadedConfig;
use serde::Serialize;

pub(crate) use self::redact::redact_error;
use super::events::{self, ClusterEvents, Event};
use super::explain;
use super::health::{self, HealthIssue};
use super::metrics;
use super::status::{self, StatusJson};

/// Wide enough for all columns of the status table.
const STATUS_WIDTH: usize = 200;

const KERNEL_RELEASE_PATH: &str = "/proc/sys/kernel/osrelease";

/// The report, as `--json` prints it.
#[derive(Default, Serialize)]
struct BugReport {
    v: u32,
    time: String,
    /// The version of `raft-ctl`, and the system on which it runs.
    version: &'static str,
    system: String,
    /// The parts that couldn't be collected, each with the reason.
    missing: Vec<String>,
    status: Option<StatusJson>,
    health: Vec<HealthIssue>,
    /// Status and health as text.
    #[serde(skip)]
    overview: Vec<String>,
    explain: Vec<Vec<String>>,
    settings: Vec<String>,
    metrics: Vec<String>,
    /// The samples scraped from each node's `/metrics` endpoint, by node id.
    node_metrics: BTreeMap<u16, Vec<String>>,
    events: Vec<Event>,
}

pub(super) fn run(
    args: &ReportArgs,
    global: GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let report = collect_report(args, global).map_err(redact::redact_error)?;
    if out.is_json() {
        print_json(&report, out)?
    } else {
        report.print(out)?
    }
    Ok(Exit::Success)
}

fn collect_report(args: &ReportArgs, global: GlobalArgs) -> Result<BugReport, CliError> {
    let context = events::optional_context(global, &args.directories)?;
    let cluster = context.as_ref().map(|context| (context, ClusterStatus::query_all(context)));
    let kernel = fs::read_to_string(KERNEL_RELEASE_PATH).unwrap_or_default();
    let mut report = BugReport {
        v: JSON_VERSION,
        time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        version: env!("CARGO_PKG_VERSION"),
        system: format!("Linux {} {ARCH}", kernel.trim()),
        ..BugReport::default()
    };
    match &cluster {
        Some((context, status)) => report.add_cluster(context, status),
        None => report.missing.push("status, settings and metrics: no nodes are named".to_owned()),
    }
    let (cluster_events, _sources) = events::collect_available(cluster, &args.directories)?;
    report.add_events(cluster_events);
    Ok(report)
}

impl BugReport {
    fn add_cluster(&mut self, context: &Context, cluster: &ClusterStatus) {
        self.health = health::all_issues(cluster, context);
        self.status = Some(status::status_json(cluster, self.health.is_empty()));
        self.overview = status::overview_lines(cluster, None, self.health.is_empty(), STATUS_WIDTH);
        self.overview.extend(self.health.iter().map(health::format_issue));
        let samples =
            metrics::collect_metrics(cluster, context).into_iter().flat_map(|(_, samples)| samples);
        self.metrics = samples.map(|sample| sample.to_string()).collect();
        // With only --endpoints, a raft.ini that happens to be here may be another cluster's.
        let config = context.config.as_ref().and_then(|_| load_config(&context.global).ok());
        let Some(config) = config else {
            self.missing.push("the settings: name their file with --config".to_owned());
            return;
        };
        self.settings = config.effective().lines().map(redact::redact_setting).collect();
        self.add_node_metrics(&config, context, cluster);
    }

    fn add_node_metrics(
        &mut self,
        config: &LoadedConfig,
        context: &Context,
        cluster: &ClusterStatus,
    ) {
        let timeout = context.timeout();
        let targets = cluster.nodes.iter().filter_map(|node| {
            let id = node.status()?.node.id;
            Some((id, &node.endpoint.address, config.http(id)?))
        });
        let results = parallel_map(targets, |(id, node_addr, http_addr)| {
            (id, scrape::scrape_samples(node_addr, http_addr, timeout))
        });
        for (id, result) in results {
            match result {
                Ok(samples) => self.node_metrics.entry(id.number()).or_default().extend(samples),
                Err(error) => {
                    self.missing.push(format!("the /metrics endpoint of node {id}: {error}"))
                }
            }
        }
    }

    fn add_events(&mut self, mut cluster_events: ClusterEvents) {
        // Redact first, since the output of `explain` quotes events.
        cluster_events.events.iter_mut().for_each(redact::redact_event);
        self.explain = explain::summary_paragraphs(&cluster_events);
        self.events = cluster_events.events;
        self.events.sort_by_key(|event| event.time);
        for missing in cluster_events.missing {
            self.missing.push(format!("the events of {}: {}", missing.name, missing.reason));
        }
    }

    /// Prints the short sections first.
    fn print(&self, out: &mut Output) -> Result<(), CliError> {
        let BugReport { version, system, time, .. } = self;
        out.print_line(format!("# Report of raft-ctl {version} on {system}, {time}"))?;
        print_section("Missing", &self.missing, out)?;
        print_section("Status", &self.overview, out)?;
        if let Some(status) = &self.status {
            out.print_line("")?;
            print_json(status, out)?;
        }
        print_section("Explanation", &explain::render_lines(&self.explain, &[]), out)?;
        print_section("Settings on this machine", &self.settings, out)?;
        print_section("Metrics", &self.metrics, out)?;
        for (node, samples) in &self.node_metrics {
            print_section(&format!("Metrics of node {node}"), samples, out)?;
        }
        print_section("Events", &Vec::from_iter(self.events.iter().map(Event::to_styled_text)), out)
    }
}

/// Prints a section, unless it is empty.
fn print_section(title: &str, lines: &[String], out: &mut Output) -> Result<(), CliError> {
    if !lines.is_empty() {
        out.print_line(format!("\n## {title}\n"))?;
    }
    lines.iter().try_for_each(|line| out.print_line(secrets::redact_text(line)))
}

fn print_json(value: &impl Serialize, out: &mut Output) -> Result<(), CliError> {
    let json = serde_json::to_string(value).expect("the report can be serialized");
    out.print_json_str(&secrets::redact_json(&json))
}
