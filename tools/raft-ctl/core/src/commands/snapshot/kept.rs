//! Ask all nodes at once which snapshots they keep, and compare them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_client::Endpoint;
use raft_model::{Index, SnapshotId};
use raft_wire::KeptSnapshot;

use crate::commands::nodes::{Node, Nodes};
use crate::context::Context;
use crate::error::CliError;
use crate::explain::{self, one_reason};

/// The snapshots of all nodes.
pub(in crate::commands) struct Kept {
    nodes: Nodes,
    /// The snapshots of each node, or why it didn't answer, in the order of the nodes.
    answers: Vec<Result<Vec<KeptSnapshot>, String>>,
}

/// A node that keeps a snapshot.
#[derive(Clone, Debug)]
pub(in crate::commands) struct Source {
    pub(super) id: Option<u16>,
    pub(super) name: String,
    pub(super) endpoint: Endpoint,
}

impl Kept {
    /// Asks the nodes. Fails if none answers, or if they only refuse for lack of a permission.
    pub(in crate::commands) fn ask(context: &Context) -> Result<Kept, CliError> {
        let nodes = Nodes::answering(context)?;
        let asked = nodes.ask_further(context, |client| client.snapshots());
        let answers = || asked.iter().flatten();
        let mut failures = answers().filter_map(|answer| answer.as_ref().err());
        if !answers().any(Result::is_ok)
            && let Some(denied) = failures.find(|failure| failure.is_permission_denied())
        {
            return Err(explain::failed(denied, context));
        }
        let answers = nodes.nodes.iter().zip(asked).map(|(node, answer)| match answer {
            Some(answer) => answer.map_err(|failure| one_reason(&failure)),
            None => Err(node.reason().unwrap_or_default()),
        });
        Ok(Kept { answers: answers.collect(), nodes })
    }

    /// Each node with its snapshots, or why it didn't answer.
    pub(super) fn by_node(&self) -> impl Iterator<Item = (&Node, Result<&[KeptSnapshot], &str>)> {
        let answers = self.answers.iter().map(|answer| answer.as_deref().map_err(String::as_str));
        self.nodes.nodes.iter().zip(answers)
    }

    /// Each snapshot with the node that keeps it.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Node, KeptSnapshot)> {
        self.by_node().flat_map(|(node, kept)| {
            kept.unwrap_or_default().iter().map(move |snapshot| (node, *snapshot))
        })
    }

    /// The snapshots of this entry, the leader's first.
    pub(super) fn of_entry(&self, index: Index) -> Vec<(&Node, KeptSnapshot)> {
        let leader = self.nodes.leader().map(|leader| leader.node.id);
        let mut found: Vec<_> =
            self.all().filter(|(_, snapshot)| snapshot.id.last.index == index).collect();
        found.sort_by_key(|(node, _)| node.id() != leader);
        found
    }

    /// The nodes that keep this snapshot, the leader first.
    pub(in crate::commands) fn sources(&self, id: SnapshotId) -> Vec<Source> {
        let keeps =
            self.of_entry(id.last.index).into_iter().filter(|(_, snapshot)| snapshot.id == id);
        let source = |node: &Node| Source {
            id: node.number(),
            name: node.name(),
            endpoint: node.endpoint.clone(),
        };
        keeps.map(|(node, _)| source(node)).collect()
    }

    pub(super) fn has_own_machine(&self) -> bool {
        self.nodes.nodes.iter().any(|node| node.status().is_some() && node.facts.has_own_machine)
    }

    /// Whether two snapshots count as the same state.
    ///
    /// A program's own machine may write other bytes on each node. But the nodes compare their state hashes at each
    /// snapshot's entry: one that differs from the majority sets its snapshots aside, and without a majority all report
    /// a dispute.
    pub(super) fn agree(&self, one: SnapshotId, other: SnapshotId) -> bool {
        let mut reasons = self.nodes.up().flat_map(|status| &status.reasons);
        let is_disputed = reasons.any(|reason| reason.code == "state_disputed");
        one == other || (one.last == other.last && self.has_own_machine() && !is_disputed)
    }

    /// Whether all snapshots of the same entry agree, or `None` if no two are of the same entry;
    /// and the entries whose snapshots differ.
    pub(super) fn compare(&self) -> (Option<bool>, BTreeSet<Index>) {
        let mut kinds: BTreeMap<Index, Vec<SnapshotId>> = BTreeMap::new();
        for (_, snapshot) in self.all() {
            kinds.entry(snapshot.id.last.index).or_default().push(snapshot.id);
        }
        let differ = |ids: &[SnapshotId]| ids.iter().any(|id| !self.agree(*id, ids[0]));
        let differing: BTreeSet<Index> =
            kinds.iter().filter(|(_, ids)| differ(ids)).map(|(index, _)| *index).collect();
        let compared = kinds.values().any(|ids| ids.len() > 1);
        (compared.then_some(differing.is_empty()), differing)
    }

    /// The present log time, in nanoseconds; 0 if no node tells it.
    pub(super) fn log_time(&self) -> u64 {
        self.nodes.up().map(|status| status.log_time.0).max().unwrap_or(0)
    }

    /// The log time that has passed since the snapshot's last entry.
    pub(super) fn age(&self, snapshot: &KeptSnapshot) -> Duration {
        Duration::from_nanos(self.log_time().saturating_sub(snapshot.log_time.0))
    }
}
