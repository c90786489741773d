//! Reattaches keys from `backup export` to their etcd leases, if those still exist in the cluster.

use std::collections::HashMap;

use raft_client::{Client, ClientError, ClientSetup};
use raft_commands::etcd::lease_session_name;

use super::lines::ImportLine;
use super::source::RecordExpiry;
use crate::output;

pub(super) struct LeaseResolver {
    client: Client,
    /// Whether each lease was alive when it was first looked up.
    liveness: HashMap<i64, bool>,
    skipped: u64,
}

impl LeaseResolver {
    pub(super) fn new(setup: ClientSetup) -> LeaseResolver {
        LeaseResolver { client: Client::from_setup(setup), liveness: HashMap::new(), skipped: 0 }
    }

    /// Attaches a line to its lease if the lease is alive, and otherwise keeps the line's expiry
    /// time. If that has passed too, the line is skipped: it would delete a key that its owner may
    /// have recreated with a new lease.
    pub(super) fn resolve(
        &mut self,
        mut line: ImportLine,
    ) -> Result<Option<ImportLine>, ClientError> {
        let Some(lease) = line.lease else { return Ok(Some(line)) };
        if self.is_alive(lease)? {
            line.record.expiry = RecordExpiry::Lease(lease);
        } else if line.record.expiry.is_expired() {
            self.skipped += 1;
            return Ok(None);
        }
        Ok(Some(line))
    }

    /// Returns a warning with the number of skipped lines, if there are any.
    pub(super) fn warning(&self) -> Option<String> {
        let keys = output::pluralize(self.skipped, "key", "keys");
        let message =
            format!("left out {keys} whose lease has ended: see `backup export --expired`");
        (self.skipped > 0).then_some(message)
    }

    fn is_alive(&mut self, lease: i64) -> Result<bool, ClientError> {
        if let Some(is_alive) = self.liveness.get(&lease) {
            return Ok(*is_alive);
        }
        let session = self.client.session_state(&lease_session_name(lease))?.answer;
        let is_alive = session.is_some_and(|session| !session.is_closed());
        self.liveness.insert(lease, is_alive);
        Ok(is_alive)
    }
}
