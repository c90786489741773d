//! Reattaches keys of an export to their etcd leases, if those still exist in the cluster.

use std::collections::HashMap;

use raft_client::{Client, ClientError, ClientSetup};
use raft_commands::etcd::lease_session_name;
use raft_ctl_core::output;

use super::lines::ImportLine;
use super::source::RecordExpiry;

pub(super) struct LeaseResolver {
    client: Client,
    /// Whether each lease was alive when it was first looked up.
    liveness: HashMap<i64, bool>,
    skipped_line_count: u64,
}

impl LeaseResolver {
    pub(super) fn new(setup: ClientSetup) -> LeaseResolver {
        LeaseResolver {
            client: Client::from_setup(setup),
            liveness: HashMap::new(),
            skipped_line_count: 0,
        }
    }

    /// Attaches a line to its lease if the lease is alive, and otherwise keeps the line's expiry
    /// time. The line is skipped if it has none, so that the key doesn't become permanent. It is also
    /// skipped if that time has passed, since the key's owner may have recreated it with a new lease.
    pub(super) fn resolve(
        &mut self,
        mut line: ImportLine,
    ) -> Result<Option<ImportLine>, ClientError> {
        let Some(lease_id) = line.lease_id else { return Ok(Some(line)) };
        if self.is_alive(lease_id)? {
            line.record.expiry = RecordExpiry::Lease(lease_id);
        } else if line.record.expiry.ttl().is_none_or(|ttl| ttl.is_zero()) {
            self.skipped_line_count += 1;
            return Ok(None);
        }
        Ok(Some(line))
    }

    /// Returns a warning with the number of skipped lines, if there are any.
    pub(super) fn warning(&self) -> Option<String> {
        let keys = output::pluralize(self.skipped_line_count, "key", "keys");
        let message = format!("left out {keys} whose lease has ended: export them with --expired");
        (self.skipped_line_count > 0).then_some(message)
    }

    fn is_alive(&mut self, lease_id: i64) -> Result<bool, ClientError> {
        if let Some(is_alive) = self.liveness.get(&lease_id) {
            return Ok(*is_alive);
        }
        // The cluster stores a lease as a session.
        let session = self.client.session_state(&lease_session_name(lease_id))?.answer;
        let is_alive = session.is_some_and(|session| !session.is_closed());
        self.liveness.insert(lease_id, is_alive);
        Ok(is_alive)
    }
}
