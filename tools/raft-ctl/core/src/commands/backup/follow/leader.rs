//! Learns from the leader what is committed, and fetches these entries.

use std::time::Duration;

use raft_archive::archiver::{self, Front};
use raft_archive::{Error, Lineage, Moment};
use raft_client::{Client, Failure, Reason};
use raft_model::{Index, LogId, Member, Term};
use raft_state::kv::CheckpointReport;
use raft_storage::SnapshotHead;
use raft_wire::{HelloRefusal, LogPart, LogQuestion, StatusRole};

use super::followers::Followers;
use crate::archive::wall_time;
use crate::codes::Code;
use crate::commands::nodes::Nodes;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;

/// How long a request may take, unless `--timeout` is given. After that, another node may lead.
const REQUEST_TIME: Duration = Duration::from_secs(2);

const BOOTSTRAP: LogId = LogId { term: Term::ZERO, index: Index(1) };

/// One process that leads.
pub(super) struct Leader {
    connection: Connection,
    followers: Followers,
    /// Identifies its data directory. An emptied node at the same address may lead another cluster.
    member: Member,
    lineage: Lineage,
}

struct Connection {
    client: Client,
    context: Context,
}

impl Leader {
    pub(super) fn find(context: &Context) -> Result<Leader, CliError> {
        let nodes = Nodes::ask(context);
        if let Some(refusal) = refusal_by_all(&nodes) {
            return Err(explain::failed(refusal, context));
        }
        nodes.require_any()?;
        let member = nodes.leader().ok_or(Error::NoLeader)?.node;
        let mut all = nodes.nodes.iter();
        let node = all.find(|node| node.status().is_some_and(|status| status.node == member));
        let endpoint = &node.expect("the leader is one of the nodes").endpoint;
        let client = context.direct_client(endpoint, context.timeout_or(REQUEST_TIME));
        let mut connection = Connection { client, context: context.clone() };
        let lineage = connection.lineage()?;
        Ok(Leader { connection, followers: Followers::new(&nodes, context), member, lineage })
    }
}

impl archiver::Leader for Leader {
    fn lineage(&self) -> Lineage {
        self.lineage
    }

    fn front(&mut self) -> Result<Front, Error> {
        let status = self.connection.request(Client::status)?;
        let moment = Moment::new(wall_time(), status.log_time);
        if status.role != StatusRole::Leader || status.node != self.member {
            return Err(Error::NoLeader);
        }
        // The log has no such entry until a new leader has applied one of its own term.
        let last = LogId::new(status.term, status.applied);
        let part = self.connection.log(last, last)?;
        if part.behind.is_none() {
            return Err(Error::NoLeader);
        }
        self.followers.choose(&status);
        let checkpoint =
            CheckpointReport { index: status.state_hash_index, hash: status.state_hash };
        Ok(Front { last, last_time: status.applied_time, moment, checkpoint, compacted: part.base })
    }

    fn log(&mut self, question: LogQuestion) -> Result<LogPart, Error> {
        match self.followers.log(question.clone()) {
            Some(part) => Ok(part),
            None => Ok(self.connection.request(|client| client.log(question))?),
        }
    }
}

impl Connection {
    /// Reads the bootstrap entry from the log, or else from a snapshot.
    fn lineage(&mut self) -> Result<Lineage, CliError> {
        let first = self.log(LogId::ORIGIN, BOOTSTRAP)?.entries;
        if !first.is_empty() {
            return Ok(Lineage::of(&first));
        }
        let kept = self.request(Client::snapshots)?;
        let newest = kept
            .first()
            .ok_or_else(|| CliError::new(Code::NotYet, "the leader has no snapshot"))?;
        lineage_of_snapshot(&self.request(|client| client.snapshot_chunk(newest.id, 0))?)
    }

    fn log(&mut self, after: LogId, last: LogId) -> Result<LogPart, CliError> {
        self.request(|client| client.log(LogQuestion { behind: vec![after], until: Some(last) }))
    }

    fn request<T>(
        &mut self,
        send: impl FnOnce(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, CliError> {
        send(&mut self.client).map_err(|failure| explain::failed(&failure, &self.context))
    }
}

fn lineage_of_snapshot(first_chunk: &[u8]) -> Result<Lineage, CliError> {
    let head = SnapshotHead::at_start_of(first_chunk);
    let head =
        head.ok_or_else(|| CliError::new(Code::Corrupt, "a node's snapshot can't be read"))?;
    Ok(Lineage::of(&head.founding.batch().bytes()))
}

/// The refusal of a node, if all of them say that they are in another cluster.
fn refusal_by_all(nodes: &Nodes) -> Option<&Failure> {
    let is_refusal = |failure: &&Failure| match failure {
        Failure::Refused(refused) => {
            matches!(refused.reason, Reason::Door { code: HelloRefusal::WRONG_CLUSTER, .. })
        }
        Failure::Unknown(_) => false,
    };
    let refusals = nodes.nodes.iter().map(|node| node.answer.as_ref().err().filter(is_refusal));
    refusals.collect::<Option<Vec<_>>>()?.pop()
}
