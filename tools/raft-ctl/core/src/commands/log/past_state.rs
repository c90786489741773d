//! Rebuilds the store as of an earlier entry, from a running node's snapshot and log.
//!
//! A node's history of recent changes would be cheaper to read. But it has no collections, and
//! mostly lacks the value that a key had before it was deleted.

use bytes::BytesMut;
use raft_model::{Index, LogId};
use raft_state::kv::Machine;

use super::remote::{Page, RemoteLog};
use super::replay_state::load_state_before;
use super::source::LogSource;
use crate::codes::ErrorCode;
use crate::commands::cluster_status::{ClusterStatus, QueriedNode};
use crate::context::Context;
use crate::error::CliError;

/// Why one node can't provide a state.
enum RebuildError {
    /// The node has only the states from this entry on.
    KnownSince(Index),
    Failed(CliError),
}

impl From<CliError> for RebuildError {
    fn from(error: CliError) -> RebuildError {
        RebuildError::Failed(error)
    }
}

/// Returns the store after the committed entry `index`. Each node compacts its log at its own
/// times, so all are tried.
pub(in crate::commands) fn rebuild_state(
    index: Index,
    context: &Context,
) -> Result<Machine, CliError> {
    let cluster = ClusterStatus::query_reachable(context)?;
    let leader_id = cluster.leader().map(|leader| leader.node.id);
    let mut nodes: Vec<&QueriedNode> =
        cluster.nodes.iter().filter(|node| node.status().is_some()).collect();
    // The transfer would slow the leader's writes down.
    nodes.sort_by_key(|node| node.id() == leader_id);
    let (mut known_since, mut failure) = (Vec::new(), None);
    for node in nodes {
        let mut context = context.clone();
        context.endpoints = vec![node.endpoint.clone()];
        match rebuild_from_node(index, context) {
            Ok(machine) => return Ok(machine),
            Err(RebuildError::KnownSince(since)) => known_since.push(since),
            Err(RebuildError::Failed(error)) => failure = Some(error),
        }
    }
    let Some(since) = known_since.into_iter().min() else {
        let no_node = || CliError::new(ErrorCode::NoLeader, "no member of the cluster responds");
        return Err(failure.unwrap_or_else(no_node));
    };
    let message =
        format!("the keys are no longer known as of entry {index}, only from entry {since} on");
    Err(CliError::new(ErrorCode::ChangesGone, message)
        .details(failure.map(|error| format!("one node couldn't be asked: {}", error.summary())))
        .hint("`raft-ctl backup export` reads earlier states from a continuous backup"))
}

fn rebuild_from_node(index: Index, context: Context) -> Result<Machine, RebuildError> {
    let mut log = RemoteLog::open(context)?;
    if log.commit < index {
        let message = format!("{} hasn't stored and committed entry {index} yet", log.name());
        return Err(CliError::new(ErrorCode::TimedOut, message).hint("try again").into());
    }
    let since = earliest_state(&mut log)?;
    if index < since {
        return Err(RebuildError::KnownSince(since));
    }
    // During a pause, the node might compact the entries.
    log.stop_pacing();
    let mut source = LogSource::Remote(Box::new(log));
    let mut machine = load_state_before(&mut source, index.next())?;
    let LogSource::Remote(mut log) = source else { unreachable!("the source was just created") };
    let loaded = machine.applied().index;
    let mut result = if loaded > index { Err(RebuildError::KnownSince(loaded)) } else { Ok(()) };
    if loaded < index {
        log.read_pages(loaded.next()..=index, |page| {
            if result.is_ok() {
                result = apply_page(page, &mut machine);
            }
        })?;
    }
    result.map(|()| machine)
}

/// The first entry whose state the node can provide: its oldest snapshot that the log continues.
fn earliest_state(log: &mut RemoteLog) -> Result<Index, CliError> {
    if log.base == LogId::ORIGIN {
        return Ok(Index::ZERO);
    }
    let snapshots = log.snapshots()?.into_iter().map(|snapshot| snapshot.last.index);
    snapshots.filter(|last| *last >= log.base.index).min().ok_or_else(|| {
        let message = format!("{} has no snapshot that its log continues", log.name());
        CliError::new(ErrorCode::NoSnapshot, message)
            .hint("`raft-ctl snapshot ls` shows which nodes keep snapshots")
    })
}

fn apply_page(page: &Page, machine: &mut Machine) -> Result<(), RebuildError> {
    let batch = match page {
        Page::Entries(batch) => batch,
        Page::Compacted { last, .. } => return Err(RebuildError::KnownSince(last.next())),
    };
    let mut response = BytesMut::new();
    for entry in batch.iter() {
        response.clear();
        machine.apply(entry, &mut response).map_err(|error| {
            CliError::usage(format!("the replay has failed: {error}"))
                .hint("use the raft-ctl of the version that the nodes run")
        })?;
    }
    Ok(())
}
