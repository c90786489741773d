//! Checks that the queues in a node keep within their limits, whatever the other nodes do.

use raft_server::Unsent;
use raft_wire::MAX_BULK_FRAME_BYTES;

use super::World;
use super::invariants::Broken;

/// The most bytes other than entries that may wait for another node, and the most that may wait for
/// a client before the node stops reading from it.
const URGENT_BYTES: usize = 1 << 20;

/// A generous limit for one answer in these worlds.
const ANSWER_BYTES: usize = 64 << 10;

/// A generous limit for the size of an entry without its value, including what the core adds.
const ENTRY_BYTES: u64 = 8 << 10;

/// The allowance for etcd's large values, in worlds with a long history. An answer may have all of them, and an
/// entry holds the answer to its transaction.
const LARGE_VALUES_BYTES: u64 = 256 << 10;

/// A poll's answer ends with the entry that makes it longer than this, as `kv_server/polls.rs` says. Only a long
/// history fills it.
const POLLED_BYTES: usize = 1 << 20;

/// The most queries that may wait, and their total size.
const QUERIES: usize = 1 << 16;
const QUERY_BYTES: usize = 64 << 20;

/// The most unanswered requests on one client connection.
const UNANSWERED: usize = 4096;

impl World {
    /// Checks the queues of a node after one of its turns.
    pub(super) fn check_queues(&self, machine: usize) -> Result<(), Broken> {
        let Some(server) = self.hosts[machine].server.as_ref() else { return Ok(()) };
        let large_values = if self.scenario.has_long_history() { LARGE_VALUES_BYTES } else { 0 };
        // An entry is never cut, so a large one makes a larger frame.
        let frame = MAX_BULK_FRAME_BYTES as u64 + large_values;
        let polled = if self.scenario.has_long_history() { POLLED_BYTES } else { 0 };
        let answer = ANSWER_BYTES + polled + large_values as usize;
        let window = self.scenario.max_inflight_bytes;
        let mut connections = 0;
        for unsent in server.unsent() {
            connections += 1;
            let Unsent { is_node, urgent_bytes, entry_bytes } = unsent;
            let urgent = if is_node { URGENT_BYTES } else { URGENT_BYTES + answer };
            bounded("bytes unsent before entries", urgent_bytes as u64, urgent as u64)?;
            let most = if is_node { 2 * window + 2 * frame + ENTRY_BYTES } else { 0 };
            bounded("bytes of entries unsent", entry_bytes as u64, most)?;
        }
        let Some(driver) = server.driver() else { return Ok(()) };
        let memory = driver.raft().memory();
        let unpersisted = self.scenario.max_unpersisted_bytes.max(frame) + ENTRY_BYTES;
        bounded("bytes that aren't durable", memory.unpersisted_bytes, unpersisted)?;
        let needed = memory.unpersisted_bytes.max(memory.uncommitted_bytes);
        let recent = self.scenario.recent_bytes.max(needed);
        bounded("bytes of entries in memory", memory.bytes, recent)?;
        let waiting = driver.waiting();
        // Entries that arrived together are dropped together.
        let held = recent + unpersisted;
        bounded("bytes of entries held", waiting.entry_bytes as u64, held)?;
        bounded("queries", waiting.queries as u64, QUERIES as u64)?;
        bounded("bytes of queries", waiting.query_bytes as u64, QUERY_BYTES as u64)?;
        let proposals = UNANSWERED * (connections + self.clients.len());
        bounded("proposals", waiting.proposals as u64, proposals as u64)
    }
}

fn bounded(what: &str, count: u64, most: u64) -> Result<(), Broken> {
    if count <= most {
        return Ok(());
    }
    Err(format!("bounded queues: {count} {what}, and no more than {most} are allowed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_within_its_bound_is_no_finding() {
        assert_eq!(bounded("bytes", 7, 7), Ok(()));
        assert!(bounded("bytes", 8, 7).unwrap_err().contains("8 bytes, and no more than 7"));
    }
}
