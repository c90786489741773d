//! Keeps the events of all nodes up to date for `raft-ctl ui`. The result is that of
//! [`read`](super::read), but each update fetches only the new events.

use std::collections::BTreeMap;
use std::mem;
use std::time::UNIX_EPOCH;

use raft_ctl_core::commands::nodes::{Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::parallel::in_parallel;

use super::source::{self, Source};
use super::{Event, FullLeader, Missing, Recorded};

/// At this many events of a node, they are dropped and read again. The node itself keeps far fewer, so
/// this bounds the memory.
const MAX_EVENTS: usize = 20_000;

/// The events of all nodes. If a node stops answering, its events so far are kept, and it is listed as
/// missing.
#[derive(Default)]
pub(crate) struct Feed {
    by_node: BTreeMap<u16, NodeEvents>,
    /// The nodes whose events couldn't be fetched in the last update.
    missing: Vec<Missing>,
    full_leader: Option<FullLeader>,
}

/// The events of one node so far, and the connection that fetches further ones.
struct NodeEvents {
    source: Source,
    events: Vec<Event>,
}

impl NodeEvents {
    fn new(node: &Node, context: &Context) -> NodeEvents {
        NodeEvents { source: Source::after(UNIX_EPOCH, node, context), events: Vec::new() }
    }

    /// Fetches the new events, and returns how many there are.
    fn fetch(&mut self) -> usize {
        let new_events = self.source.read_new_events();
        let count = new_events.len();
        self.events.extend(new_events);
        count
    }
}

impl Feed {
    /// Asks those of the nodes that have answered. Returns all events, or `None` if nothing has changed.
    pub(in crate::commands) fn update(
        &mut self,
        nodes: &Nodes,
        context: &Context,
    ) -> Result<Option<Recorded>, CliError> {
        // The known nodes are split three ways. Those that answer go back into `by_node`, and are
        // asked below. Silent ones are set aside until then. What stays in `unmatched` has left the
        // cluster.
        let mut unmatched = mem::take(&mut self.by_node);
        let mut silent = BTreeMap::new();
        for node in &nodes.nodes {
            let Some(number) = node.number() else { continue };
            if node.answer.is_err() {
                silent.extend(unmatched.remove_entry(&number));
                continue;
            }
            let mut of_node = match unmatched.remove(&number) {
                Some(known) if known.events.len() < MAX_EVENTS => known,
                _ => NodeEvents::new(node, context),
            };
            of_node.source.update_address(node, context);
            self.by_node.insert(number, of_node);
        }
        let has_lost_member = !unmatched.is_empty();

        let new_counts = in_parallel(self.by_node.values_mut(), NodeEvents::fetch);
        let has_new_events = new_counts.iter().any(|count| *count > 0);
        let sources = self.by_node.values().map(|of_node| &of_node.source);
        let has_no_events = self.by_node.values().all(|of_node| of_node.events.is_empty());
        // A refusal, as for lack of a permission, is an error only if there is nothing to show at
        // all.
        if has_no_events && let Some(error) = source::refusal(sources.clone(), context) {
            return Err(error);
        }

        let mut missing: Vec<Missing> = nodes.nodes.iter().filter_map(missing_if_silent).collect();
        missing.extend(sources.filter_map(Source::missing));
        let full_leader = FullLeader::among(nodes);
        let has_room_changed = full_leader.is_some() != self.full_leader.is_some();
        self.full_leader = full_leader;
        let has_changed =
            has_new_events || has_room_changed || has_lost_member || missing != self.missing;
        self.missing = missing;
        self.by_node.append(&mut silent);
        Ok(has_changed.then(|| self.recorded()))
    }

    fn recorded(&self) -> Recorded {
        let is_missing =
            |node: &u16| self.missing.iter().any(|missing| missing.node == Some(*node));
        Recorded {
            events: self.by_node.values().flat_map(|of_node| &of_node.events).cloned().collect(),
            missing: self.missing.clone(),
            running: self.by_node.keys().copied().filter(|node| !is_missing(node)).collect(),
            hanging: self.missing.iter().filter_map(Missing::hanging_node).collect(),
            full_leader: self.full_leader,
        }
    }
}

fn missing_if_silent(node: &Node) -> Option<Missing> {
    let failure = node.answer.as_ref().err()?;
    Some(Missing::of_failure(node.number(), node.name(), failure))
}
