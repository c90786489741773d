//! Keeps what [`read`](super::read) returns up to date, and fetches only the new events for that.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use super::source::{self, Source};
use super::{Event, Missing, Recorded};
use crate::commands::nodes::{Node, Nodes, in_parallel};
use crate::context::Context;
use crate::error::CliError;
use crate::explain::one_reason;

/// Beyond this many events of a node, they are read anew. The node itself keeps far fewer.
const MAX_EVENTS: usize = 20_000;

/// The events of the nodes. A node that stops answering keeps those that were read, and is listed as missing,
/// since its last ones are.
#[derive(Default)]
pub(crate) struct Feed {
    records: BTreeMap<u16, (Source, Vec<Event>)>,
    missing: Vec<Missing>,
}

impl Feed {
    /// Asks the nodes that have answered. Returns what they have recorded, if that has changed.
    pub(in crate::commands) fn update(
        &mut self,
        nodes: &Nodes,
        context: &Context,
    ) -> Result<Option<Recorded>, CliError> {
        let mut before = std::mem::take(&mut self.records);
        let mut silent = BTreeMap::new();
        for node in &nodes.nodes {
            let Some(number) = node.number() else { continue };
            if node.answer.is_err() {
                silent.extend(before.remove_entry(&number));
                continue;
            }
            let kept = before.remove(&number).filter(|(_, events)| events.len() < MAX_EVENTS);
            let fresh = || (Source::after(UNIX_EPOCH, node, context), Vec::new());
            let (mut source, events) = kept.unwrap_or_else(fresh);
            source.follow(node, context);
            self.records.insert(number, (source, events));
        }
        let grown = in_parallel(self.records.values_mut(), |(source, events)| {
            let count = events.len();
            events.extend(source.news());
            events.len() > count
        });
        let sources = self.records.values().map(|(source, _)| source);
        if self.records.values().all(|(_, events)| events.is_empty())
            && let Some(error) = source::refusal(sources.clone(), context)
        {
            return Err(error);
        }
        let down = nodes.nodes.iter().filter_map(missing);
        let missing: Vec<Missing> = down.chain(sources.filter_map(Source::missing)).collect();
        self.records.append(&mut silent);
        let has_changed = grown.contains(&true) || !before.is_empty() || missing != self.missing;
        self.missing = missing;
        Ok(has_changed.then(|| self.recorded()))
    }

    fn recorded(&self) -> Recorded {
        let hanging = self.missing.iter().filter(|it| !it.is_port_closed());
        let is_missing =
            |node: &u16| self.missing.iter().any(|missing| missing.node == Some(*node));
        Recorded {
            events: self.records.values().flat_map(|(_, events)| events).cloned().collect(),
            missing: self.missing.clone(),
            running: self.records.keys().copied().filter(|node| !is_missing(node)).collect(),
            hanging: hanging.filter_map(|it| it.node).collect(),
        }
    }
}

fn missing(node: &Node) -> Option<Missing> {
    let reason = one_reason(node.answer.as_ref().err()?);
    Some(Missing { node: node.number(), name: node.name(), reason })
}
