//! `bootstrap`: make empty nodes that are on hold bootstrap a cluster.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::{AttemptResult, ClientError};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::{self, describe_bootstrap_wait, short_reason};
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, JSON_VERSION, Output, print_note};
use raft_model::ClusterId;
use raft_wire::{AdminRequest, RejectionCode};
use serde::Serialize;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout of one round of requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// After this delay, the command says which nodes it is waiting for.
const NOTE_DELAY: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct BootstrapJson {
    v: u32,
    outcome: &'static str,
    cluster: String,
    /// `false` if the cluster existed already.
    bootstrapped: bool,
}

pub(crate) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let (start, timeout) = (Instant::now(), context.timeout_or(DEFAULT_TIMEOUT));
    let (mut is_requested, mut has_noted) = (false, false);
    loop {
        let cluster = ClusterStatus::query_with_timeout(context, REQUEST_TIMEOUT);
        let is_late = start.elapsed() >= timeout;
        let absent = describe_absent_nodes(&cluster);
        if let Some(id) = cluster.nodes.iter().find_map(cluster_id) {
            // Let the caller's next command find a leader.
            if !is_requested || cluster.has_quorum() || is_late {
                return print_cluster(&cluster, id, is_requested, out);
            }
        } else if absent.is_empty() && !(is_requested && is_late) {
            // Ask first, so that no node is left with the request if another refuses it.
            if send_request(&cluster, true, context)? {
                if context.global.dry_run {
                    return dry_run::print_would_send("bootstrap", "", out);
                }
                // This is repeated, since a node forgets the request if it restarts.
                is_requested = true;
                send_request(&cluster, false, context)?;
            }
            if is_late && !is_requested {
                return Err(absent_error(&cluster, absent, timeout, context));
            }
        } else if is_late && is_requested {
            return Err(unfinished_error(&cluster, timeout));
        } else if is_late {
            return Err(absent_error(&cluster, absent, timeout, context));
        } else if !has_noted && start.elapsed() >= NOTE_DELAY {
            has_noted = true;
            print_note(&format!("waiting for {}", absent.join("; ")));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn cluster_id(node: &QueriedNode) -> Option<ClusterId> {
    node.response.as_ref().ok()?.cluster
}

/// Describes the nodes that don't respond, and those that only the other nodes know of.
fn describe_absent_nodes(cluster: &ClusterStatus) -> Vec<String> {
    let down = cluster.nodes.iter().filter_map(|node| {
        Some(format!("{}: {}", node.endpoint, short_reason(node.response.as_ref().err()?)))
    });
    let mut lines: Vec<String> = down.collect();
    if lines.is_empty() {
        let awaited = cluster.live_statuses().flat_map(|status| &status.waits_for);
        let unlisted: BTreeSet<_> = awaited
            .filter(|missing| cluster.nodes.iter().all(|node| node.id() != Some(missing.id)))
            .map(|missing| format!("node {}: not in raft.ini or --endpoints here", missing.id))
            .collect();
        lines.extend(unlisted);
    }
    lines
}

/// Sends the request to all nodes. Returns whether all have agreed, and fails if one refuses.
fn send_request(
    cluster: &ClusterStatus,
    is_dry_run: bool,
    context: &Context,
) -> Result<bool, CliError> {
    let request = AdminRequest::Bootstrap { is_dry_run };
    let (mut refusals, mut have_all_agreed) = (Vec::new(), true);
    for node in &cluster.nodes {
        let mut client = context.direct_client(&node.endpoint, REQUEST_TIMEOUT);
        let reason = match client.admin_request(&request) {
            Ok(response) if response.is_empty() => continue,
            Ok(response) => String::from_utf8_lossy(&response).into_owned(),
            Err(error) if is_not_formed(&error) => {
                "it runs release 0.13, or the request needs a certificate instead of a token"
                    .to_owned()
            }
            // The node has stopped or joined a cluster, which its next status shows.
            Err(_) => {
                have_all_agreed = false;
                continue;
            }
        };
        refusals.push(format!("{}: {reason}", node.name()));
    }
    if refusals.is_empty() {
        return Ok(have_all_agreed);
    }
    Err(CliError::new(ErrorCode::BootstrapRefused, "not all nodes can bootstrap a cluster")
        .details(refusals)
        .hint("no cluster was bootstrapped"))
}

/// Whether an empty node has responded as it does to all requests that it doesn't serve.
fn is_not_formed(error: &ClientError) -> bool {
    let result = error.attempts().last().map(|attempt| &attempt.result);
    let not_formed = RejectionCode::NotFormed.name();
    matches!(result, Some(AttemptResult::Refused { code, .. }) if *code == not_formed)
}

fn print_cluster(
    cluster: &ClusterStatus,
    id: ClusterId,
    is_new: bool,
    out: &mut Output,
) -> Result<Exit, CliError> {
    if out.is_json() {
        let cluster = id.to_string();
        let json = BootstrapJson { v: JSON_VERSION, outcome: "ok", cluster, bootstrapped: is_new };
        out.print_json(&json)?;
    } else if is_new {
        out.print_line(format!("bootstrapped cluster {id}"))?;
    } else {
        out.print_line(format!("cluster {id} exists already; nothing was changed"))?;
        let is_empty = |node: &&QueriedNode| node.response.is_ok() && cluster_id(node).is_none();
        let empty: Vec<_> = cluster.nodes.iter().filter(is_empty).map(QueriedNode::name).collect();
        if !empty.is_empty() {
            print_note(&format!("without data: {}; see `raft-ctl health`", empty.join(", ")));
        }
    }
    Ok(Exit::Success)
}

fn absent_error(
    cluster: &ClusterStatus,
    absent: Vec<String>,
    timeout: Duration,
    context: &Context,
) -> CliError {
    let mut errors = cluster.nodes.iter().filter_map(|node| node.response.as_ref().err());
    if let Some(rejection) = errors.find(|error| error.handshake_rejection().is_some()) {
        return diagnose::to_cli_error(rejection, context);
    }
    cluster.require_reachable().err().unwrap_or_else(|| {
        let timeout = output::format_exact_duration(timeout);
        CliError::new(ErrorCode::TimedOut, format!("not all nodes are up within {timeout}"))
            .details(absent)
            .hint("nothing was changed: start them, or give more time with --timeout")
    })
}

fn unfinished_error(cluster: &ClusterStatus, timeout: Duration) -> CliError {
    let (_, details) = describe_bootstrap_wait(&cluster.live_statuses().collect::<Vec<_>>());
    let timeout = output::format_exact_duration(timeout);
    CliError::new(ErrorCode::Unknown, format!("the nodes haven't bootstrapped within {timeout}"))
        .details(details)
        .hint("they still will once all reach each other, unless they are restarted first")
}
