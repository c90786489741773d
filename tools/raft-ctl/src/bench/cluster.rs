//! What the load generator needs to know about the cluster.

use std::time::Duration;

use raft_node::client::{Access, Client, Options, survey_with};
use raft_node::model::{Boot, Index};
use raft_node::wire::StatusRole;

use super::plan::Plan;
use super::targets::Targets;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;

/// How long nodes may take to report their status.
const SURVEY_TIME: Duration = Duration::from_secs(1);

/// The cluster that gets the load.
pub(super) struct Cluster {
    pub(super) targets: Targets,
    /// The number of voters.
    pub(super) voters: Option<usize>,
    /// The storage class of the log.
    pub(super) storage: Option<&'static str>,
    pub(super) access: Access,
}

/// How much a node has written to its log.
#[derive(Clone, Copy)]
pub(super) struct Written {
    boot: Boot,
    last: Index,
    writes: u64,
}

impl Written {
    /// The average number of entries in each write since `before`.
    pub(super) fn entries_per_write(self, before: Written) -> Option<f64> {
        if self.boot != before.boot {
            return None;
        }
        let entries = self.last.0.checked_sub(before.last.0)?;
        let writes = self.writes.checked_sub(before.writes).filter(|writes| *writes > 0)?;
        Some(entries as f64 / writes as f64)
    }
}

impl Cluster {
    /// Finds the leader. Fails if the cluster couldn't carry out the load at all.
    pub(super) fn find(plan: &Plan, context: &Context) -> Result<Cluster, CliError> {
        // A read with the same options as the load meets the same obstacles.
        let mut options = context.options();
        if plan.read_ratio < 1.0 {
            options.consistency = raft_node::wire::Consistency::Linearizable;
        }
        let mut client = Client::with(options.with(&context.access));
        client.get(&[b"bench:"]).map_err(|failure| explain::failed(&failure, context))?;
        let options = Options { timeout: SURVEY_TIME, ..context.options() };
        let mut targets = Targets::default();
        let mut voters = None;
        let mut storage = None;
        for (mut endpoint, answer) in survey_with(&options, &context.access) {
            let Ok(status) = answer else { continue };
            endpoint.node = Some(status.node.id);
            options.check_name(&status.cluster_name);
            if status.role == StatusRole::Leader
                && targets.leader.as_ref().is_none_or(|(term, _)| *term < status.term)
            {
                targets.leader = Some((status.term, endpoint.clone()));
                let members = status.configuration.members().iter();
                voters = Some(members.filter(|member| member.standing.votes()).count());
                storage = Some(status.storage.name());
            }
            targets.endpoints.push(endpoint);
        }
        if targets.endpoints.is_empty() {
            targets.endpoints.clone_from(&context.endpoints);
        }
        Ok(Cluster { targets, voters, storage, access: context.access.clone() })
    }

    /// The leader's last entry, and the number of writes to its log.
    pub(super) fn written(&self, context: &Context) -> Option<Written> {
        let (_, leader) = self.targets.leader.as_ref()?;
        let endpoints = vec![leader.clone()];
        let fixed = true;
        let timeout = SURVEY_TIME;
        let options = Options { endpoints, fixed, timeout, ..context.options() };
        let status = Client::with(options.with(&context.access)).status().ok()?;
        Some(Written { boot: status.boot, last: status.last, writes: status.writes })
    }
}
