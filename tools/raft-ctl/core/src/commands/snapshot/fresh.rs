//! Takes a snapshot with every write that has been acknowledged so far, for `snapshot save`.
//!
//! Only the leader can start one. It answers with a snapshot that it began after the request, so
//! any snapshot at that index or a later one is complete too, whichever node has written it.

use std::thread;
use std::time::{Duration, Instant};

use raft_client::Options;
use raft_model::Index;
use raft_wire::{RetainedSnapshot, StatusReply};

use super::trigger;
use crate::codes::ErrorCode;
use crate::commands::cluster_status::{ClusterStatus, LEADER_POLL_INTERVAL};
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output;
use crate::progress::Progress;

/// How long a follower gets to write its snapshot, besides twice the time that the leader needed.
const MIN_PATIENCE: Duration = Duration::from_secs(1);

/// How long a silent node may delay the search for a second cluster.
const CONFLICT_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the leader's new snapshot. With `--node`, also waits until that node has one that is at
/// least as new.
pub(super) fn take_snapshot(context: &Context) -> Result<RetainedSnapshot, CliError> {
    let take = || {
        let leader = wait_for_leader(context)?;
        require_one_cluster(context)?;
        let timeout = context.timeout_or(trigger::DEFAULT_TIMEOUT);
        let started_at = Instant::now();
        let snapshot = trigger::take_snapshot_with_timeout(timeout, &whole_cluster(context))?;
        if context.fixed_endpoints {
            wait_for_node(&leader, snapshot.id.last.index, started_at.elapsed(), context)?;
        }
        Ok(snapshot)
    };
    take().map_err(suggest_existing)
}

/// Returns the leader's status, even if `--node` selects a follower.
pub(super) fn wait_for_leader(context: &Context) -> Result<StatusReply, CliError> {
    ClusterStatus::wait_for_leader(&whole_cluster(context))
}

/// Fails if the addresses lead to several working clusters, any of which may have the caller's writes.
fn require_one_cluster(context: &Context) -> Result<(), CliError> {
    let cluster =
        ClusterStatus::query_with_timeout(&whole_cluster(context), CONFLICT_CHECK_TIMEOUT);
    match cluster.describe_cluster_conflict().filter(|_| cluster.has_several_leaders()) {
        Some(conflict) => Err(CliError::new(ErrorCode::WrongCluster, conflict)
            .hint("name the nodes of one cluster with --endpoints; nothing was saved")),
        None => Ok(()),
    }
}

/// Mentions `--existing`, if the nodes are up but can't take a snapshot.
pub(super) fn suggest_existing(error: CliError) -> CliError {
    if error.exit_code() != Exit::TemporaryFailure {
        return error;
    }
    error.detail("nothing was saved; --existing saves an older snapshot, without the latest writes")
}

/// Lifts the restriction of `--node`.
fn whole_cluster(context: &Context) -> Context {
    let mut unrestricted = context.clone();
    unrestricted.fixed_endpoints = false;
    if context.fixed_endpoints
        && context.global.endpoints.is_empty()
        && let Some(config) = &context.config
    {
        unrestricted.endpoints = Options::from_config(config).endpoints;
    }
    unrestricted
}

/// Waits until the selected node has a snapshot at `index` or later.
fn wait_for_node(
    leader: &StatusReply,
    index: Index,
    leader_duration: Duration,
    context: &Context,
) -> Result<(), CliError> {
    let timeout = context.timeout_or(trigger::DEFAULT_TIMEOUT);
    let started_at = Instant::now();
    let mut ask_again_after = MIN_PATIENCE + 2 * leader_duration;
    loop {
        let progress = Progress::spinner("waiting for the node's snapshot");
        let status = poll_node(leader, context, |status| {
            let elapsed = started_at.elapsed();
            // A node skips a snapshot while it writes an earlier one, or replays its log.
            let may_have_skipped = status.applied >= index && elapsed >= ask_again_after;
            status.snapshot >= index || may_have_skipped || elapsed >= timeout
        })?;
        drop(progress);
        if status.snapshot >= index {
            return Ok(());
        }
        if started_at.elapsed() >= timeout {
            let timeout = output::format_duration(timeout);
            let message = format!("node {} has no new snapshot after {timeout}", status.node.id);
            return Err(CliError::new(ErrorCode::TimedOut, message)
                .hint("leave out --node to use the leader's snapshot, or raise --timeout"));
        }
        trigger::take_snapshot_with_timeout(timeout, &whole_cluster(context))?;
        ask_again_after = 2 * started_at.elapsed();
    }
}

/// Polls the selected node until `is_done`. Fails if the node can't get the leader's entries.
fn poll_node(
    leader: &StatusReply,
    context: &Context,
    is_done: impl Fn(&StatusReply) -> bool,
) -> Result<StatusReply, CliError> {
    const HINT: &str = "leave out --node to use the leader's snapshot";
    loop {
        let cluster = ClusterStatus::query_reachable(context)?;
        // The indexes of another cluster say nothing about this one's writes.
        let is_same_cluster = |status: &&StatusReply| {
            (status.cluster, status.epoch) == (leader.cluster, leader.epoch)
        };
        let Some(status) = cluster.live_statuses().find(is_same_cluster) else {
            let message = "the selected node doesn't have the data of the leader's cluster";
            return Err(CliError::new(ErrorCode::WrongCluster, message)
                .hint(format!("{HINT}; nothing was saved")));
        };
        if is_done(status) {
            return Ok(status.clone());
        }
        if status.heard_ago.unwrap_or(status.uptime) > context.timeout() {
            let message = format!("node {} has no contact with the leader", status.node.id);
            return Err(CliError::new(ErrorCode::NoLeader, message).hint(HINT));
        }
        thread::sleep(LEADER_POLL_INTERVAL);
    }
}
