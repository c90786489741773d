//! Checks that a node's queues stay within their limits, whatever the other nodes do.

use raft_server::SendQueueStats;
use raft_wire::MAX_BULK_FRAME_BYTES;

use super::CheckError;
use crate::simulation::Simulation;
use crate::simulation::scenario::GATE_BATCH_BYTES;

/// The maximum number of bytes, other than entries, that may be queued for a peer. It is also the
/// amount queued for a client at which the node stops reading from that client.
const MAX_URGENT_BYTES: usize = 1 << 20;

/// A generous limit on the size of one response in a simulation.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// A generous limit for the size of an entry without its value, including what the core adds.
const MAX_ENTRY_OVERHEAD_BYTES: u64 = 8 << 10;

/// The allowance for large etcd values in simulations whose nodes keep a long history of changes. A
/// response may contain all of them, and an entry includes the response to its transaction.
const LARGE_VALUES_BYTES: u64 = 256 << 10;

/// A response to a poll for etcd changes ends with the entry that takes it over this size (see
/// `src/kv-server/polls.rs`). Only a long history reaches the limit.
const MAX_POLL_BYTES: usize = 1 << 20;

/// The maximum number and total size of waiting queries.
const MAX_QUERIES: usize = 1 << 16;
const MAX_QUERY_BYTES: usize = 64 << 20;

/// The maximum number of pending requests on one client connection.
const MAX_PENDING_REQUESTS: usize = 4096;

impl Simulation {
    /// Checks a node's queues after an event loop iteration.
    pub(crate) fn check_queue_limits(&self, host_id: usize) -> Result<(), CheckError> {
        let Some(server) = self.hosts[host_id].server.as_ref() else { return Ok(()) };
        let extra_bytes = if self.scenario.has_long_history() { LARGE_VALUES_BYTES } else { 0 };
        // An entry is never split, so a large entry produces a larger frame.
        let has_redis_load = self.scenario.overload.is_some_and(|plan| plan.has_redis_load)
            || self.scenario.flows.is_some();
        let batch_bytes = if has_redis_load { GATE_BATCH_BYTES } else { 0 };
        let max_frame = MAX_BULK_FRAME_BYTES as u64 + extra_bytes.max(batch_bytes);
        let max_poll = if self.scenario.has_long_history() { MAX_POLL_BYTES } else { 0 };
        let max_response = MAX_RESPONSE_BYTES + max_poll + extra_bytes as usize;
        let window = self.scenario.host_max_inflight_bytes(host_id);
        let mut connection_count = 0;
        for stats in server.send_queue_stats() {
            connection_count += 1;
            let SendQueueStats { is_peer, urgent_bytes, entry_bytes } = stats;
            let max_urgent =
                if is_peer { MAX_URGENT_BYTES } else { MAX_URGENT_BYTES + max_response };
            check_limit("unsent urgent bytes", urgent_bytes as u64, max_urgent as u64)?;
            let max_entry_bytes =
                if is_peer { 2 * window + 2 * max_frame + MAX_ENTRY_OVERHEAD_BYTES } else { 0 };
            check_limit("unsent entry bytes", entry_bytes as u64, max_entry_bytes)?;
        }
        let Some(driver) = server.driver() else { return Ok(()) };
        let memory = driver.raft().memory_usage();
        let max_unpersisted =
            self.scenario.max_unpersisted_bytes.max(max_frame) + MAX_ENTRY_OVERHEAD_BYTES;
        check_limit("bytes that aren't durable", memory.unpersisted_bytes, max_unpersisted)?;
        let pinned_bytes = memory.unpersisted_bytes.max(memory.uncommitted_bytes);
        let max_cached = self.scenario.recent_bytes.max(pinned_bytes);
        check_limit("bytes of entries in memory", memory.bytes, max_cached)?;
        let pending = driver.pending_work();
        // Entries that arrived together are dropped together.
        let max_held = max_cached + max_unpersisted;
        check_limit("bytes of entries held", pending.entry_bytes as u64, max_held)?;
        check_limit("queries", pending.read_count as u64, MAX_QUERIES as u64)?;
        check_limit("bytes of queries", pending.query_bytes as u64, MAX_QUERY_BYTES as u64)?;
        // A proposal outlives its connection, and the programs of `guards` aren't among the clients.
        let max_proposals = MAX_PENDING_REQUESTS * (connection_count + self.clients.len()).max(1);
        check_limit("proposals", pending.proposal_count as u64, max_proposals as u64)
    }
}

fn check_limit(description: &str, count: u64, limit: u64) -> Result<(), CheckError> {
    if count <= limit {
        return Ok(());
    }
    Err(format!("bounded queues: {count} {description}, but the limit is {limit}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_count_above_limit_is_violation() {
        assert_eq!(check_limit("bytes", 7, 7), Ok(()));
        assert!(check_limit("bytes", 8, 7).unwrap_err().contains("8 bytes, but the limit is 7"));
    }
}
