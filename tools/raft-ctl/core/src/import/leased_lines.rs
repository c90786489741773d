//! Returns the keys of `backup export` to their leases of etcd, where the cluster still has those.

use std::collections::HashMap;

use raft_client::{Client, Failure, Setup};
use raft_commands::etcd::session_name;

use super::lines::Line;
use super::source::Life;
use crate::output;

pub(super) struct LeasedLines {
    client: Client,
    /// Whether each lease was alive when it was first named.
    known: HashMap<i64, bool>,
    left_out: u64,
}

impl LeasedLines {
    pub(super) fn new(setup: Setup) -> LeasedLines {
        LeasedLines { client: Client::with(setup), known: HashMap::new(), left_out: 0 }
    }

    /// Attaches a line to its lease, or else leaves it its deadline. If that has passed too, the line is
    /// left out: it would delete a key that its owner may have put again with a new lease.
    pub(super) fn resolve(&mut self, mut line: Line) -> Result<Option<Line>, Failure> {
        let Some(lease) = line.lease else { return Ok(Some(line)) };
        if self.is_alive(lease)? {
            line.record.life = Life::Lease(lease);
        } else if line.record.life.is_over() {
            self.left_out += 1;
            return Ok(None);
        }
        Ok(Some(line))
    }

    /// Counts the lines that were left out, if there are any.
    pub(super) fn warning(&self) -> Option<String> {
        let keys = output::counted(self.left_out, "key", "keys");
        let text = format!("left out {keys} whose lease has ended: see `backup export --expired`");
        (self.left_out > 0).then_some(text)
    }

    fn is_alive(&mut self, lease: i64) -> Result<bool, Failure> {
        if let Some(is_alive) = self.known.get(&lease) {
            return Ok(*is_alive);
        }
        let session = self.client.session_state(&session_name(lease))?.answer;
        let is_alive = session.is_some_and(|session| !session.is_closed());
        self.known.insert(lease, is_alive);
        Ok(is_alive)
    }
}
