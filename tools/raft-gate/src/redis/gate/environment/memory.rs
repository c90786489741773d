//! The cluster's memory usage, as reported by `INFO` and `CONFIG`.
//!
//! The gate caches the leader's latest stats, so that an election doesn't reset an alert, and so
//! that they are available inside a transaction.

use raft_commands::redis::Reply;
use raft_ops::proc_memory;

use super::Environment;

/// The cluster rejects new data once `used_bytes` reaches `max_bytes`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterMemory {
    used_bytes: u64,
    /// The highest `used_bytes` that this gate has seen.
    peak_bytes: u64,
    /// 0 means no limit.
    max_bytes: u64,
}

impl Environment {
    /// Records the memory stats from a reply to `RAFT.KEYSPACE`. Errors and replies from older
    /// nodes contain none.
    pub(crate) fn record_cluster_memory(&mut self, keyspace_reply: &Reply) {
        if let Reply::Array(items) = keyspace_reply
            && let Some(Reply::Array(stats)) = items.last()
            && let [Reply::Integer(used_bytes), Reply::Integer(max_bytes), ..] = stats[..]
        {
            let old_peak = self.cluster_memory.map_or(0, |memory| memory.peak_bytes);
            self.cluster_memory = Some(ClusterMemory {
                peak_bytes: old_peak.max(used_bytes.cast_unsigned()),
                used_bytes: used_bytes.cast_unsigned(),
                max_bytes: max_bytes.cast_unsigned(),
            });
        }
    }

    /// The value of `maxmemory`.
    pub(crate) fn max_memory(&self) -> u64 {
        self.cluster_memory.map_or(0, |memory| memory.max_bytes)
    }

    /// The `Memory` section of `INFO`.
    pub(crate) fn memory_info(&self, dataset_bytes: Option<i64>) -> String {
        let gate_rss = proc_memory::resident_bytes().unwrap_or(0);
        // Dashboards fail without this field.
        let used_bytes = self.cluster_memory.map_or(gate_rss, |memory| memory.used_bytes);
        let peak_bytes = self.cluster_memory.map_or(gate_rss, |memory| memory.peak_bytes);
        let max_bytes = self.max_memory();
        let dataset_line = dataset_bytes.map(|bytes| format!("used_memory_dataset:{bytes}\r\n"));
        format!(
            "used_memory:{used_bytes}\r\nused_memory_human:{}\r\nused_memory_peak:{peak_bytes}\r\n\
             used_memory_peak_human:{}\r\n{}maxmemory:{max_bytes}\r\nmaxmemory_human:{}\r\n\
             maxmemory_policy:noeviction\r\nraft_gate_memory:{gate_rss}\r\n",
            format_bytes(used_bytes),
            format_bytes(peak_bytes),
            dataset_line.unwrap_or_default(),
            format_bytes(max_bytes),
        )
    }
}

/// Formats a byte count like the `_human` fields of Redis.
fn format_bytes(bytes: u64) -> String {
    let mebibytes = bytes >> 20;
    let (unit, suffix) = match mebibytes {
        0 => (1_u64 << 10, 'K'),
        1..1024 => (1 << 20, 'M'),
        _ => (1 << 30, 'G'),
    };
    format!("{:.2}{suffix}", bytes as f64 / unit as f64)
}
