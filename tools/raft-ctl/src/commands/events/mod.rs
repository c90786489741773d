//! `events`: show what nodes have recorded.

mod directory;
mod event;
mod feed;
mod picture;
mod source;
mod story;

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant, SystemTime};

use log::Level;
use raft_client::{AttemptResult, Failure};
use raft_ctl_args::{EventsArgs, Global};
use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::explain::one_reason;
use raft_ctl_core::output::{self, Output};
use raft_ctl_core::parallel::in_parallel;
use raft_ctl_core::signals;

pub(crate) use self::event::Event;
#[cfg(test)]
pub(crate) use self::event::example;
pub(super) use self::feed::Feed;
use self::source::Source;
pub(super) use self::story::{Step, steps};

/// How often running nodes are asked for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the events of the fastest nodes wait for those of the others, to be printed in order.
const GATHERING_TIME: Duration = Duration::from_millis(100);

/// How many earlier events --follow prints.
const EARLIER_EVENTS: usize = 10;

/// What nodes have recorded.
#[derive(Debug, Default)]
pub(crate) struct Recorded {
    /// The events, those of each node in the order in which they happened. Its clock may have been
    /// set meanwhile.
    pub(crate) events: Vec<Event>,
    /// The directories without events, and the nodes that don't answer and have no directory here.
    pub(crate) missing: Vec<Missing>,
    /// The nodes with events that answer.
    pub(crate) running: HashSet<u16>,
    /// The nodes that don't answer, although their processes may be there.
    pub(crate) hanging: HashSet<u16>,
    pub(crate) full_leader: Option<FullLeader>,
}

/// A leader whose status says that it has no room for another client. No event tells whether that lasts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FullLeader {
    pub(crate) node: u16,
    pub(crate) seen_at: SystemTime,
}

impl FullLeader {
    fn among(nodes: &Nodes) -> Option<FullLeader> {
        let mut statuses = nodes.nodes.iter().filter_map(Node::status);
        let status = statuses.find(|status| {
            let is_full = status.reasons.iter().any(|reason| reason.code == "clients_full");
            is_full && status.leader == Some(status.node.id)
        })?;
        Some(FullLeader { node: status.node.id.number(), seen_at: SystemTime::now() })
    }
}

/// A node or a directory whose events are missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Missing {
    /// The node's number, if it is known.
    pub(crate) node: Option<u16>,
    /// `node 3`, an address or a path.
    pub(crate) name: String,
    pub(crate) reason: String,
    /// Whether the node's host has refused the connection, so that its process is gone.
    pub(crate) is_port_closed: bool,
}

impl Missing {
    /// A node whose events are missing because a request to it has failed.
    fn of_failure(node: Option<u16>, name: String, failure: &Failure) -> Missing {
        let last_result = failure.tried().last().map(|attempt| &attempt.result);
        let is_port_closed = matches!(
            last_result,
            Some(AttemptResult::Unreachable { kind: ErrorKind::ConnectionRefused, .. })
        );
        Missing { node, name, reason: one_reason(failure), is_port_closed }
    }

    /// The node's number if its process may exist: its host hasn't said that the port is closed.
    pub(crate) fn hanging_node(&self) -> Option<u16> {
        if self.is_port_closed { None } else { self.node }
    }

    fn note(&self) {
        output::note(&format!("the events of {} are missing: {}", self.name, self.reason));
    }
}

/// Reads the events of all nodes that answer, and those in the data `directories` of stopped nodes.
/// With directories, there needn't be any node. Also returns the nodes, to ask for later events.
pub(crate) fn read(
    global: Global,
    directories: &[PathBuf],
) -> Result<(Recorded, Vec<Source>), CliError> {
    let context = context_for(global, directories)?;
    let cluster = context.as_ref().map(|context| (context, Nodes::ask(context)));
    if let (Some((_, nodes)), []) = (&cluster, directories) {
        nodes.require_any()?;
    }
    let (recorded, sources) = read_available(cluster, directories)?;
    if recorded.events.is_empty()
        && let Some(context) = &context
        && let Some(error) = source::refusal(&sources, context)
    {
        return Err(error);
    }
    Ok((recorded, sources))
}

/// Evaluates the options. With `directories`, they needn't name any nodes.
pub(super) fn context_for(
    global: Global,
    directories: &[PathBuf],
) -> Result<Option<Context>, CliError> {
    match directories {
        [] => Context::new(global).map(Some),
        _ => Context::find(global),
    }
}

/// Like [`read`], but it is no error if all nodes are down or refuse.
pub(super) fn read_available(
    cluster: Option<(&Context, Nodes)>,
    directories: &[PathBuf],
) -> Result<(Recorded, Vec<Source>), CliError> {
    let mut events: Vec<Event> = Vec::new();
    let mut missing = Vec::new();
    for directory in directories {
        match directory::read(directory)? {
            Ok(found) => events.extend(found),
            Err(reason) => missing.push(reason),
        }
    }
    let in_directories: HashSet<u16> = events.iter().map(|event| event.node.number()).collect();

    let full_leader = cluster.as_ref().and_then(|(_, nodes)| FullLeader::among(nodes));
    let mut sources = Vec::new();
    if let Some((context, nodes)) = cluster {
        sources.extend(nodes.nodes.into_iter().map(|node| Source::of(node, context)));
        let answering = sources.iter_mut().filter(|source| source.answers());
        events.extend(in_parallel(answering, Source::read_new_events).into_iter().flatten());
        missing.extend(sources.iter().filter_map(Source::missing));
        missing.retain(|missing| missing.node.is_none_or(|node| !in_directories.contains(&node)));
    }
    if !directories.is_empty() {
        // The directory of a running node has the same events as the node.
        let mut seen = HashSet::new();
        events.retain(|event| seen.insert(event.line.clone()));
    }
    let answering = sources.iter().filter(|source| source.answers());
    let running = answering.filter_map(|source| source.node).collect();
    let hanging = sources.iter().filter_map(|source| source.missing()?.hanging_node()).collect();
    Ok((Recorded { events, missing, running, hanging, full_leader }, sources))
}

pub(super) fn run(args: &EventsArgs, global: Global, out: &mut Output) -> Result<Exit, CliError> {
    if args.follow {
        signals::end_is_success()?;
    }
    let (Recorded { mut events, missing, .. }, sources) = read(global, &args.directories)?;
    events.sort_by_key(|event| event.time);
    events.retain(|event| event.level <= args.level);
    if let Some(since) = args.since {
        events.retain(|event| event.time >= since);
    } else if args.follow {
        let skipped = events.len().saturating_sub(EARLIER_EVENTS);
        events.drain(..skipped);
    }
    match &args.plot {
        Some(path) => fs::write(path, picture::svg(&events))
            .map_err(|error| CliError::file(path, "written", &error))?,
        None => print(&events, out)?,
    }
    missing.iter().for_each(Missing::note);
    if args.follow { follow(sources, args.level, out) } else { Ok(Exit::Done) }
}

/// Prints new events until it is interrupted, and notes which nodes stop answering. A node that is
/// slow to answer doesn't delay the events of the others.
fn follow(mut idle: Vec<Source>, level: Level, out: &mut Output) -> Result<Exit, CliError> {
    let (sender, answers) = channel();
    let source_count = idle.len();
    loop {
        out.pause(POLL_INTERVAL)?;
        // A source that is still busy with an earlier round isn't asked again.
        for source in idle.drain(..) {
            source.read_in_background(sender.clone());
        }
        let deadline = Instant::now() + GATHERING_TIME;
        let mut events = Vec::new();
        let mut missing = Vec::new();
        while idle.len() < source_count {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let Ok(news) = answers.recv_timeout(time_left) else { break };
            events.extend(news.events);
            missing.extend(news.missing);
            idle.push(news.source);
        }
        events.retain(|event| event.level <= level);
        events.sort_by_key(|event| event.time);
        print(&events, out)?;
        missing.iter().for_each(Missing::note);
    }
}

/// Prints the events and flushes them, so that they precede any note on standard error.
fn print(events: &[Event], out: &mut Output) -> Result<(), CliError> {
    events.iter().try_for_each(|event| match out.is_json() {
        true => out.json_text(&event.line),
        false => out.line(event.text()),
    })?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use raft_client::{Attempt, Endpoint, Reason, Refused};

    use super::*;

    fn hanging_node_after(result: AttemptResult) -> Option<u16> {
        let endpoint = Endpoint::parse("127.0.0.1:3111").unwrap();
        let tried = vec![Attempt { endpoint, result }];
        let refused = Refused { reason: Reason::CannotConnect, tried };
        let failure = Failure::Refused(Box::new(refused));
        Missing::of_failure(Some(3), "node 3".to_owned(), &failure).hanging_node()
    }

    #[test]
    fn a_node_may_hang_unless_its_port_is_closed() {
        let unreachable = |kind| AttemptResult::Unreachable { kind, text: String::new() };
        assert_eq!(hanging_node_after(unreachable(ErrorKind::ConnectionRefused)), None);
        assert_eq!(hanging_node_after(unreachable(ErrorKind::TimedOut)), Some(3));
        assert_eq!(hanging_node_after(AttemptResult::Silent), Some(3));
        let same_words = AttemptResult::Unwelcome("connection refused".to_owned());
        assert_eq!(hanging_node_after(same_words), Some(3));
    }
}
