//! `status`: show every node, its role, its log, and how far it lags.

mod table;

use std::thread;
use std::time::{Duration, Instant};

use raft_client::{Client, Options};
use raft_ctl_args::StatusArgs;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{
    self, BOLD, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, Seconds, WARNING_STYLE, styled,
};
use raft_ctl_core::signals;
use raft_model::Epoch;
use raft_wire::StorageKind;
use serde::Serialize;
use table::{build_table, match_index, round_trip_time};

use super::health;

/// The interval over which the commit rate is measured, and the timeout for each request to the
/// leader.
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const RATE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize)]
pub(super) struct StatusJson {
    v: u32,
    cluster: Option<String>,
    cluster_name: Option<String>,
    /// The cluster's generation, which increases when it is recovered from a lost majority.
    epoch: Option<u64>,
    leader: Option<u16>,
    term: Option<u64>,
    commit: Option<u64>,
    healthy: bool,
    nodes: Vec<NodeJson>,
    tls: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_feature_level: Option<u32>,
}

/// The status of one node. If the node doesn't respond, the fields that it reports itself are null.
#[derive(Default, Serialize)]
struct NodeJson {
    id: Option<u16>,
    label: Option<String>,
    address: String,
    up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    role: Option<&'static str>,
    term: Option<u64>,
    commit: Option<u64>,
    applied: Option<u64>,
    last: Option<u64>,
    durable: Option<u64>,
    first: Option<u64>,
    behind: Option<u64>,
    behind_seconds: Option<Seconds>,
    snapshot: Option<u64>,
    log_bytes: Option<u64>,
    state_hash: Option<String>,
    state_hash_index: Option<u64>,
    version: Option<String>,
    voter: Option<bool>,
    /// The random id of the node's data directory.
    incarnation: Option<String>,
    /// The number of starts on that directory.
    boot: Option<u64>,
    disk_ok: Option<bool>,
    sync_p99_seconds: Option<Seconds>,
    feature_level: Option<u32>,
    storage: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    file_system_warning: Option<String>,
    uptime_seconds: Option<Seconds>,
    keys: Option<u64>,
    state_bytes: Option<u64>,
    clients: Option<u32>,
    segments: Option<u32>,
    writes: Option<u64>,
    /// The node's match index. It comes from the leader, so it is available even if the node is
    /// down.
    matched: Option<u64>,
    round_trip_seconds: Option<Seconds>,
    /// The nodes that this node is waiting for, to bootstrap the cluster.
    waits_for: Vec<u16>,
    in_sync: Option<bool>,
}

pub(crate) fn run(
    args: &StatusArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let Some(interval) = args.watch else {
        print_status(&ClusterStatus::query_settled(context)?, None, context, out)?;
        return Ok(Exit::Success);
    };
    signals::exit_successfully_on_signal()?;
    let mut previous_sample: Option<(Instant, u64)> = None;
    let mut has_printed = false;
    loop {
        let start = Instant::now();
        let cluster = ClusterStatus::query_all(context);
        if out.is_terminal() {
            out.clear_screen()?;
        } else if has_printed && !out.is_json() {
            out.print_line("")?;
        }
        has_printed = true;
        let commit = cluster.commit_index().map(|commit| commit.0);
        let commit_rate =
            previous_sample.zip(commit).map(|((sampled_at, old_commit), new_commit)| {
                new_commit.saturating_sub(old_commit) as f64 / sampled_at.elapsed().as_secs_f64()
            });
        print_status(&cluster, commit_rate, context, out)?;
        previous_sample = commit.map(|commit| (start, commit));
        out.sleep(interval.saturating_sub(start.elapsed()))?;
    }
}

fn print_status(
    cluster: &ClusterStatus,
    commit_rate: Option<f64>,
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    let issues = health::all_issues(cluster, context);
    if out.is_json() {
        return out.print_json(&status_json(cluster, issues.is_empty()));
    }
    let commit_rate = commit_rate.or_else(|| measure_commit_rate(cluster, context));
    for line in overview_lines(cluster, commit_rate, issues.is_empty(), out.width()) {
        out.print_line(line)?;
    }
    for issue in &issues {
        out.print_wrapped(
            &format!("{} {}", styled(WARNING_STYLE, "!"), health::format_issue(issue)),
            health::MESSAGE_INDENT,
        )?;
    }
    health::print_reminders(cluster, context, out)
}

/// Renders the heading and the node table.
pub(super) fn overview_lines(
    cluster: &ClusterStatus,
    commit_rate: Option<f64>,
    is_healthy: bool,
    width: usize,
) -> Vec<String> {
    let (table, version) = build_table(cluster, width);
    let mut lines = heading_lines(cluster, commit_rate, version, is_healthy, width);
    lines.extend(table.lines());
    lines
}

/// Measures the current number of commits per second.
fn measure_commit_rate(cluster: &ClusterStatus, context: &Context) -> Option<f64> {
    let leader = cluster.leader()?;
    let node = cluster.nodes.iter().find(|node| node.id() == Some(leader.node.id))?;
    let endpoints = vec![node.endpoint.clone()];
    let timeout = context.timeout().min(RATE_TIMEOUT);
    let options = Options { endpoints, timeout, fixed: true, ..context.client_options() };
    let mut client = Client::from_setup(options.with_auth(&context.auth));
    let first_status = client.status().ok()?;
    let start = Instant::now();
    thread::sleep(RATE_SAMPLE_INTERVAL);
    let second_status = client.status().ok()?;
    let committed_count = second_status.commit.0.saturating_sub(first_status.commit.0);
    Some(committed_count as f64 / start.elapsed().as_secs_f64())
}

/// Renders the summary, wrapped to `width`: `cluster 6f1d2c  leader 2 "B" since 3d 4h (term 7)
/// voters 3/3 up  commit 883,410 (2,114/s)`.
pub(super) fn heading_lines(
    cluster: &ClusterStatus,
    commit_rate: Option<f64>,
    version: Option<&str>,
    is_healthy: bool,
    width: usize,
) -> Vec<String> {
    let mut parts = Vec::new();
    let latest_status = cluster.most_up_to_date();
    parts.push(
        match latest_status
            .map(|status| (status.cluster.map(|cluster_id| cluster_id.to_string()), status.epoch))
        {
            // A prefix of the id is enough for human readers.
            Some((Some(cluster_id), Epoch(0 | 1))) => format!("cluster {cluster_id:.6}"),
            // The cluster was recovered after losing its majority.
            Some((Some(cluster_id), epoch)) => format!("cluster {cluster_id:.6} epoch {epoch}"),
            Some((None, _)) => "cluster not formed".to_owned(),
            None => styled(ERROR_STYLE, "no node answers"),
        },
    );
    match cluster.leader() {
        Some(leader) => parts.push(format!(
            "leader {} \"{}\" since {} (term {})",
            styled(BOLD, leader.node.id),
            leader.label.escape_debug(),
            output::format_elapsed(leader.role_for),
            leader.term
        )),
        None => parts.push(match cluster.unreachable_leader() {
            Some(leader) => {
                styled(ERROR_STYLE, format!("{} leads, unreachable", leader.node.name()))
            }
            None => styled(ERROR_STYLE, "no leader"),
        }),
    }
    let (voters, voters_up) = cluster.voters();
    let mut up_text = format!("voters {}/{} up", voters_up.len(), voters.len());
    let is_out_of_sync = |node: &&QueriedNode| {
        node.id().is_some_and(|id| voters_up.contains(&id))
            && cluster.is_in_sync(node) == Some(false)
    };
    let out_of_sync_count = cluster.nodes.iter().filter(is_out_of_sync).count();
    if out_of_sync_count > 0 {
        up_text += &format!(", {out_of_sync_count} out of sync");
    }
    parts.push(if voters_up.len() == voters.len() && out_of_sync_count == 0 {
        up_text
    } else {
        styled(WARNING_STYLE, up_text)
    });
    if let Some(commit) = cluster.commit_index() {
        let commit_rate = commit_rate.map_or_else(String::new, |commit_rate| {
            format!(" ({}/s)", output::format_count(commit_rate.round() as u64))
        });
        parts.push(format!("commit {}{commit_rate}", output::format_count(commit.0)));
    }
    let storage = latest_status
        .map(|status| status.storage)
        .filter(|storage| *storage != StorageKind::Synced);
    parts.extend(storage.map(|storage| styled(WARNING_STYLE, storage.name())));
    parts.extend(version.map(|version| format!("version {version}")));
    parts.push(if is_healthy {
        styled(SUCCESS_STYLE, "healthy")
    } else {
        styled(ERROR_STYLE, "unhealthy")
    });
    // If the heading doesn't fit on one line, prefer to break it before the voter count.
    let lines = output::wrap_parts(&parts, width);
    let two_lines = [parts[..2].join("  "), parts[2..].join("  ")];
    if lines.len() > 1 && two_lines.iter().all(|line| output::display_width(line) <= width) {
        two_lines.to_vec()
    } else {
        lines
    }
}

pub(super) fn status_json(cluster: &ClusterStatus, is_healthy: bool) -> StatusJson {
    let latest_status = cluster.most_up_to_date();
    let bootstrapped = latest_status.filter(|status| status.cluster.is_some());
    StatusJson {
        v: JSON_VERSION,
        cluster: latest_status
            .and_then(|status| status.cluster)
            .map(|cluster_id| cluster_id.to_string()),
        cluster_name: latest_status.map(|status| status.cluster_name.clone()),
        epoch: bootstrapped.map(|status| status.epoch.0),
        leader: cluster.leader().map(|leader| leader.node.id.number()),
        term: cluster.live_statuses().map(|status| status.term.0).max(),
        commit: cluster.commit_index().map(|commit| commit.0),
        healthy: is_healthy,
        nodes: cluster.listed_nodes().map(|node| node_json(cluster, node)).collect(),
        tls: health::uses_tls(cluster),
        max_feature_level: health::feature_level_cap(cluster),
    }
}

fn node_json(cluster: &ClusterStatus, node: &QueriedNode) -> NodeJson {
    let standing = if cluster.is_absent_non_member(node) { "not a member: " } else { "" };
    let base = NodeJson {
        id: node.raw_id(),
        label: node.label().map(str::to_owned),
        address: node.endpoint.address.to_string(),
        up: node.status().is_some(),
        in_sync: cluster.is_in_sync(node),
        error: node.down_reason().map(|reason| format!("{standing}{reason}")),
        file_system_warning: health::file_system_warning(node),
        matched: match_index(cluster, node).map(|matched| matched.0),
        round_trip_seconds: round_trip_time(cluster, node).map(Seconds),
        ..NodeJson::default()
    };
    // A node that has lost its data counts as down, but still responds.
    let Ok(status) = &node.response else { return base };
    let (lag_entries, lag_time) = cluster.lag(status);
    NodeJson {
        role: Some(status.role.name()),
        term: Some(status.term.0),
        commit: Some(status.commit.0),
        applied: Some(status.applied.0),
        last: Some(status.last.0),
        durable: Some(status.durable.0),
        first: Some(status.first.0),
        behind: Some(lag_entries),
        behind_seconds: Some(Seconds(lag_time)),
        snapshot: Some(status.snapshot.0),
        log_bytes: Some(status.log_bytes),
        state_hash: Some(format!("{:032x}", status.state_hash)),
        state_hash_index: Some(status.state_hash_index.0),
        version: Some(status.version.clone()),
        voter: Some(status.voter),
        incarnation: Some(status.node.incarnation.to_string()),
        boot: Some(status.boot.0),
        disk_ok: Some(status.disk_ok),
        sync_p99_seconds: status.sync_p99.map(Seconds),
        feature_level: Some(status.feature_level),
        storage: Some(status.storage.name()),
        uptime_seconds: Some(Seconds(status.uptime)),
        keys: Some(status.keys),
        state_bytes: Some(status.state_bytes),
        clients: Some(status.clients),
        segments: Some(status.segments),
        writes: Some(status.writes),
        waits_for: status.waits_for.iter().map(|missing_node| missing_node.id.number()).collect(),
        ..base
    }
}
