//! Fits `MaxMemory` to `ulimit -v` and `ulimit -d`.
//!
//! These limits count mappings, whether or not their pages are in use, and the allocator never
//! unmaps its arenas. An allocation beyond them aborts the process, so the margin is generous.

use rustix::process::{Resource, getrlimit};

const MIB: u64 = 1 << 20;

/// The lowest `MaxMemory` that raft.ini accepts.
const MIN_MAX_MEMORY: u64 = 64 * MIB;

/// The heap's mappings may be this many times as large as `MaxMemory`: freed memory stays mapped,
/// and a snapshot keeps the old version of whatever changes while it is written.
const HEAP_FACTOR: u64 = 2;

/// The writable mappings that don't grow with the data: thread stacks, and requests in flight.
const FIXED_DATA_BYTES: u64 = 384 * MIB;

/// What only `ulimit -v` counts, apart from the log: the program, and 64 MiB that glibc's allocator
/// reserves for each thread.
const FIXED_ADDRESS_BYTES: u64 = 1024 * MIB;

/// The open segment, two spares, and one that is being closed.
const MAPPED_SEGMENTS: u64 = 4;

/// A limit on the mappings of this process. Each node has a process of its own, and so has its Lua
/// interpreter, so they don't share it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MemoryRlimit {
    /// How a shell and systemd set the limit.
    name: &'static str,
    bytes: u64,
    /// How much of it the node needs regardless of its data.
    fixed_bytes: u64,
}

impl MemoryRlimit {
    /// The limit that leaves the least memory, if the process has any.
    pub(super) fn find(segment_bytes: u64) -> Option<MemoryRlimit> {
        let address_bytes =
            FIXED_DATA_BYTES + FIXED_ADDRESS_BYTES + MAPPED_SEGMENTS * segment_bytes;
        let limits = [
            (Resource::As, "`ulimit -v`, or LimitAS", address_bytes),
            (Resource::Data, "`ulimit -d`, or LimitDATA", FIXED_DATA_BYTES),
        ];
        let limits = limits.into_iter().filter_map(|(resource, name, fixed_bytes)| {
            Some(MemoryRlimit { name, bytes: getrlimit(resource).current?, fixed_bytes })
        });
        limits.min_by_key(|limit| limit.max_memory())
    }

    /// Fails with a message for the operator if no node can run under this limit.
    pub(super) fn check(self) -> Result<(), String> {
        if self.max_memory() >= MIN_MAX_MEMORY {
            return Ok(());
        }
        Err(format!(
            "the process is limited to {} MiB ({}), and a node needs at least {} MiB; nothing was \
             started: remove or raise that limit. To limit a node's memory, set MaxMemory in \
             raft.ini",
            self.bytes / MIB,
            self.name,
            self.needed_for(MIN_MAX_MEMORY) / MIB
        ))
    }

    /// Lowers `max_memory` to fit this limit. Returns a warning if it was lowered.
    pub(super) fn clamp(self, max_memory: &mut Option<u64>) -> Option<String> {
        if max_memory.is_some_and(|bytes| bytes <= self.max_memory()) {
            return None;
        }
        *max_memory = Some(self.max_memory());
        Some(format!(
            "the process is limited to {} MiB ({}), which lowers MaxMemory to {} MiB; remove or \
             raise that limit if the data needs more",
            self.bytes / MIB,
            self.name,
            self.max_memory() / MIB
        ))
    }

    const fn max_memory(self) -> u64 {
        self.bytes.saturating_sub(self.fixed_bytes) / HEAP_FACTOR
    }

    const fn needed_for(self, max_memory: u64) -> u64 {
        self.fixed_bytes + HEAP_FACTOR * max_memory
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn data_limit(bytes: u64) -> MemoryRlimit {
        MemoryRlimit { name: "", bytes, fixed_bytes: FIXED_DATA_BYTES }
    }

    #[test]
    fn limit_that_the_error_recommends_is_the_lowest_that_works() {
        let error = data_limit(512 * MIB - 1024).check().unwrap_err();
        assert!(error.contains("at least 512 MiB"), "{error}");
        assert_eq!(data_limit(512 * MIB).check(), Ok(()));
        assert!(data_limit(0).check().is_err());
    }

    #[test]
    fn max_memory_is_only_ever_lowered() {
        let clamp = |mut max_memory| {
            let warning = data_limit(1408 * MIB).clamp(&mut max_memory);
            (max_memory.map(|bytes| bytes / MIB), warning.is_some())
        };
        assert_eq!(clamp(Some(100 * MIB)), (Some(100), false));
        assert_eq!(clamp(Some(600 * MIB)), (Some(512), true));
        assert_eq!(clamp(None), (Some(512), true));
    }
}
