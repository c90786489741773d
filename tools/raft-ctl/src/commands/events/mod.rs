//! `events`: print the merged event logs of all nodes.
//!
//! Events are fetched from running nodes, or read from the data directories of stopped ones.

mod diagram;
mod directory;
mod event;
mod feed;
mod narrative;
mod source;

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant, SystemTime};

use log::Level;
use raft_client::{AttemptResult, ClientError};
use raft_ctl_args::{EventsArgs, GlobalArgs};
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::short_reason;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Output};
use raft_ctl_core::parallel::parallel_map;
use raft_ctl_core::signals;
use raft_model::events::HealthCode;

#[cfg(test)]
pub(crate) use self::event::test_event;
pub(crate) use self::event::{Event, Field, field};
pub(super) use self::feed::EventFeed;
pub(super) use self::narrative::{NarrativeStep, latest_steps};
use self::source::EventSource;
use super::network::Network;

/// How often running nodes are polled for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait for slower nodes in each round, so that events can be printed in time order.
const MERGE_WINDOW: Duration = Duration::from_millis(100);

/// How many past events --follow prints at the start.
const FOLLOW_BACKLOG_EVENTS: usize = 10;

/// The events of all nodes, and each node's reachability when they were collected.
#[derive(Debug, Default)]
pub(crate) struct ClusterEvents {
    /// Each node's events are in the order in which they happened. Their timestamps may not be,
    /// since the node's clock may have been stepped.
    pub(crate) events: Vec<Event>,
    /// The directories without events, and the nodes that don't respond and whose directory wasn't
    /// given.
    pub(crate) missing: Vec<MissingEvents>,
    /// The nodes that responded to the request for events.
    pub(crate) running_nodes: HashSet<u16>,
    /// The nodes that don't respond, although their processes may still exist.
    pub(crate) unresponsive_nodes: HashSet<u16>,
    pub(crate) saturated_leader: Option<SaturatedLeader>,
    /// By term. Only `raft-ctl ui` has them, since it keeps polling the nodes.
    pub(crate) sightings: BTreeMap<u64, LeaderSighting>,
    /// The leadership transfer that would avoid a bad link, according to the nodes' status.
    pub(crate) transfer_advice: Option<String>,
    /// The start of a command for this cluster. `None` if the events come from files alone.
    pub(crate) raft_ctl: Option<String>,
}

/// When a leader last responded and had a quorum, by this host's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderSighting {
    pub(crate) node: u16,
    pub(crate) seen_at: SystemTime,
    /// Whether its port was closed right afterwards. Otherwise this host may only have lost contact.
    pub(crate) has_exited: bool,
}

/// A leader that is at its connection limit. This comes from its status, since no event shows
/// whether the condition persists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SaturatedLeader {
    pub(crate) node: u16,
    pub(crate) observed_at: SystemTime,
}

impl SaturatedLeader {
    fn find(cluster: &ClusterStatus) -> Option<SaturatedLeader> {
        let mut statuses = cluster.nodes.iter().filter_map(QueriedNode::status);
        let status = statuses.find(|status| {
            let is_saturated =
                status.reasons.iter().any(|reason| reason.has_code(HealthCode::ClientsFull));
            is_saturated && status.leader == Some(status.node.id)
        })?;
        Some(SaturatedLeader { node: status.node.id.number(), observed_at: SystemTime::now() })
    }
}

/// A node or a directory whose events are missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MissingEvents {
    /// The node id, if it is known.
    pub(crate) node: Option<u16>,
    /// `node 3`, an address or a path.
    pub(crate) name: String,
    pub(crate) reason: String,
    /// Whether the connection was refused, which means that the node's process is gone.
    pub(crate) is_port_closed: bool,
}

impl MissingEvents {
    /// Describes a node whose events are missing because a request to it failed.
    fn from_error(node: Option<u16>, name: String, error: &ClientError) -> MissingEvents {
        let last_result = error.attempts().last().map(|attempt| &attempt.result);
        let is_port_closed = matches!(
            last_result,
            Some(AttemptResult::Unreachable { kind: ErrorKind::ConnectionRefused, .. })
        );
        MissingEvents { node, name, reason: short_reason(error), is_port_closed }
    }

    /// Returns the node id unless the node's port is closed, that is, if its process may still
    /// exist.
    pub(crate) fn unresponsive_node(&self) -> Option<u16> {
        if self.is_port_closed { None } else { self.node }
    }

    fn print_note(&self) {
        output::print_note(&format!("the events of {} are missing: {}", self.name, self.reason));
    }
}

/// Collects the events of all responding nodes, and from the data `directories` of stopped nodes.
/// If directories are given, no node needs to be reachable. Also returns a source per node, for
/// polling later events.
pub(crate) fn collect(
    global: GlobalArgs,
    directories: &[PathBuf],
) -> Result<(ClusterEvents, Vec<EventSource>), CliError> {
    let context = optional_context(global, directories)?;
    let cluster = context.as_ref().map(|context| (context, ClusterStatus::query(context)));
    if let (Some((_, status)), []) = (&cluster, directories) {
        status.require_reachable()?;
    }
    let (cluster_events, sources) = collect_available(cluster, directories)?;
    if cluster_events.events.is_empty()
        && let Some(context) = &context
        && let Some(error) = source::first_rejection(&sources, context)
    {
        return Err(error);
    }
    Ok((cluster_events, sources))
}

/// Builds the context from the global options. If `directories` are given, the options needn't name
/// any nodes.
pub(super) fn optional_context(
    global: GlobalArgs,
    directories: &[PathBuf],
) -> Result<Option<Context>, CliError> {
    match directories {
        [] => Context::new(global).map(Some),
        _ => Context::new_if_configured(global),
    }
}

/// Like [`collect`], but doesn't fail if all nodes are down or reject the request.
pub(super) fn collect_available(
    cluster: Option<(&Context, ClusterStatus)>,
    directories: &[PathBuf],
) -> Result<(ClusterEvents, Vec<EventSource>), CliError> {
    let mut events: Vec<Event> = Vec::new();
    let mut missing = Vec::new();
    for directory in directories {
        match directory::read_events(directory)? {
            Ok(directory_events) => events.extend(directory_events),
            Err(missing_events) => missing.push(missing_events),
        }
    }
    let nodes_with_directory: HashSet<u16> =
        events.iter().map(|event| event.node.number()).collect();

    let saturated_leader = cluster.as_ref().and_then(|(_, status)| SaturatedLeader::find(status));
    let raft_ctl = cluster.as_ref().map(|(context, _)| context.command_prefix());
    let transfer_advice = (cluster.as_ref().zip(raft_ctl.as_deref()))
        .and_then(|((_, status), raft_ctl)| Network::observe(status).transfer_advice(raft_ctl));
    let mut sources = Vec::new();
    if let Some((context, status)) = cluster {
        sources.extend(status.nodes.into_iter().map(|node| EventSource::from_node(node, context)));
        let responsive = sources.iter_mut().filter(|source| source.is_responsive());
        events.extend(parallel_map(responsive, EventSource::read_new_events).into_iter().flatten());
        missing.extend(sources.iter().filter_map(EventSource::missing_events));
        missing.retain(|missing| {
            missing.node.is_none_or(|node| !nodes_with_directory.contains(&node))
        });
    }
    if !directories.is_empty() {
        // Deduplicate: a running node returns the same events as its directory.
        let mut seen_lines = HashSet::new();
        events.retain(|event| seen_lines.insert(event.json_line.clone()));
    }
    let responsive = sources.iter().filter(|source| source.is_responsive());
    let running_nodes = responsive.filter_map(|source| source.node).collect();
    let unresponsive_nodes =
        sources.iter().filter_map(|source| source.missing_events()?.unresponsive_node()).collect();
    Ok((
        ClusterEvents {
            events,
            missing,
            running_nodes,
            unresponsive_nodes,
            saturated_leader,
            sightings: BTreeMap::new(),
            transfer_advice,
            raft_ctl,
        },
        sources,
    ))
}

pub(super) fn run(
    args: &EventsArgs,
    global: GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    if args.follow {
        signals::exit_successfully_on_signal()?;
    }
    let dry_run = global.dry_run;
    let (ClusterEvents { mut events, missing, running_nodes, .. }, sources) =
        collect(global, &args.directories)?;
    events.sort_by_key(|event| event.time);
    events.retain(|event| {
        event.level <= args.level || (args.plot.is_some() && narrative::is_needed(event))
    });
    if let Some(since) = args.since {
        events.retain(|event| event.time >= since);
    } else if args.follow {
        let skipped_count = events.len().saturating_sub(FOLLOW_BACKLOG_EVENTS);
        events.drain(..skipped_count);
    }
    match &args.plot {
        Some(path) if dry_run => out.print_line(format!("would write {}", path.display()))?,
        Some(path) => fs::write(path, diagram::render_svg(&events, &running_nodes))
            .map_err(|error| CliError::file_io(path, "written", &error))?,
        None => print_events(&events, out)?,
    }
    missing.iter().for_each(MissingEvents::print_note);
    if args.follow { follow(sources, args.level, out) } else { Ok(Exit::Success) }
}

/// Prints new events until interrupted, and reports nodes that stop responding. A slow node doesn't
/// delay the events of other nodes.
fn follow(
    mut idle_sources: Vec<EventSource>,
    level: Level,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let (sender, receiver) = channel();
    let source_count = idle_sources.len();
    loop {
        out.sleep(POLL_INTERVAL)?;
        // A source that is still busy with an earlier round isn't polled again.
        for source in idle_sources.drain(..) {
            source.read_in_background(sender.clone());
        }
        let deadline = Instant::now() + MERGE_WINDOW;
        let mut events = Vec::new();
        let mut missing = Vec::new();
        while idle_sources.len() < source_count {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let Ok(result) = receiver.recv_timeout(remaining) else { break };
            events.extend(result.events);
            missing.extend(result.missing_events);
            idle_sources.push(result.source);
        }
        events.retain(|event| event.level <= level);
        events.sort_by_key(|event| event.time);
        print_events(&events, out)?;
        missing.iter().for_each(MissingEvents::print_note);
    }
}

/// Prints the events and flushes them, so that they precede any note on standard error.
fn print_events(events: &[Event], out: &mut Output) -> Result<(), CliError> {
    events.iter().try_for_each(|event| {
        if out.is_json() {
            out.print_json_str(&event.json_line)
        } else {
            out.print_line(event.to_styled_text())
        }
    })?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use raft_client::{Attempt, Endpoint, RejectedError, RejectionReason};

    use super::*;

    fn unresponsive_node_after(result: AttemptResult) -> Option<u16> {
        let endpoint = Endpoint::parse("127.0.0.1:3111").unwrap();
        let tried = vec![Attempt { endpoint, result }];
        let rejection = RejectedError { reason: RejectionReason::CannotConnect, tried };
        let error = ClientError::Refused(Box::new(rejection));
        MissingEvents::from_error(Some(3), "node 3".to_owned(), &error).unresponsive_node()
    }

    #[test]
    fn failed_node_is_unresponsive_unless_its_port_is_closed() {
        let unreachable = |kind| AttemptResult::Unreachable { kind, text: String::new() };
        assert_eq!(unresponsive_node_after(unreachable(ErrorKind::ConnectionRefused)), None);
        assert_eq!(unresponsive_node_after(unreachable(ErrorKind::TimedOut)), Some(3));
        assert_eq!(unresponsive_node_after(AttemptResult::Silent), Some(3));
        // The error kind matters, not the text of the message.
        let same_message = AttemptResult::Unwelcome("connection refused".to_owned());
        assert_eq!(unresponsive_node_after(same_message), Some(3));
    }
}
