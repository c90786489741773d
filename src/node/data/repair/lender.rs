//! Another node, which sends the entries and snapshots that this one has lost.

use std::thread;
use std::time::Duration;

use bytes::Bytes;

use crate::client::{Access, Client, Endpoint, Failure, Options, Reason};
use crate::model::{ClusterId, Epoch, LogId, SnapshotId};
use crate::storage::{HeldLog, Holder};
use crate::wire::{LogPart, LogQuestion};

/// How long connecting and a reply may take.
const CONNECT: Duration = Duration::from_secs(2);
const REPLY: Duration = Duration::from_secs(10);

/// The pause before a request is repeated because the other node is still reading its disk.
const MOMENT: Duration = Duration::from_millis(10);

/// A client of another node. This node connects as a client, since it can't be a member yet.
pub(super) struct Lender {
    name: String,
    client: Client,
}

impl Lender {
    /// Connects to the node at `address`, which must belong to this cluster and epoch.
    ///
    /// # Errors
    ///
    /// The outer error: the node can't be reached, or isn't in this cluster. The inner one: it
    /// refuses the connection.
    pub(super) fn connect(
        address: &str,
        cluster: (ClusterId, Epoch),
        access: &Access,
    ) -> Result<Result<Lender, String>, String> {
        let endpoint = Endpoint::parse(address).map_err(|error| error.to_string())?;
        let client = |timeout| {
            let options = Options::new(vec![endpoint.clone()]);
            let options = Options { fixed: true, patient: false, timeout, ..options };
            Client::with(options.with(access))
        };
        let status = match client(CONNECT).status() {
            Ok(status) => status,
            Err(Failure::Refused(refused))
                if matches!(refused.reason, Reason::Door { .. } | Reason::Node { .. }) =>
            {
                return Ok(Err(refused.to_string()));
            }
            Err(failure) => return Err(reason(failure)),
        };
        if (status.cluster, status.epoch) != (Some(cluster.0), cluster.1) {
            return Err("it isn't in the same cluster and epoch".to_owned());
        }
        Ok(Ok(Lender { name: address.to_owned(), client: client(REPLY) }))
    }
}

/// Why the only attempt failed.
fn reason(failure: Failure) -> String {
    match failure.tried().last() {
        Some(attempt) => attempt.result.to_string(),
        None => failure.to_string(),
    }
}

impl Holder for Lender {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn log(&mut self, behind: &[LogId], until: Option<LogId>) -> Result<HeldLog, String> {
        let question = LogQuestion { behind: behind.to_vec(), until };
        let LogPart { term, leads, last, behind, entries, .. } =
            self.client.log(question).map_err(reason)?;
        Ok(HeldLog { term, leads, last, behind, entries })
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        let kept = self.client.snapshots().map_err(reason)?;
        Ok(kept.first().map(|kept| kept.id))
    }

    fn piece(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, String> {
        self.client.snapshot_piece(snapshot, offset).map_err(reason)
    }

    fn wait(&mut self) {
        thread::sleep(MOMENT);
    }
}
