//! Tracks the newest state that the gate has shown to any client, so that no stale read goes back
//! behind it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use raft_model::Index;

/// The highest log index of any acknowledged write, read result or notification. The gate's own
/// probes don't count, since they would rule out nodes that have all that clients have seen.
#[derive(Debug, Default)]
pub(crate) struct ServedIndex {
    highest: AtomicU64,
    /// The highest index that was served since the latest probe began.
    highest_during_probe: AtomicU64,
}

impl ServedIndex {
    pub(crate) fn get(&self) -> Index {
        Index(self.highest.load(SeqCst))
    }

    /// Call this before a client can see the state at `index`.
    pub(crate) fn raise(&self, index: Index) {
        // In this order, `run_probe` can't undo both. A load doesn't contend with the other threads.
        for highest in [&self.highest_during_probe, &self.highest] {
            if highest.load(SeqCst) < index.0 {
                highest.fetch_max(index.0, SeqCst);
            }
        }
    }

    /// Calls `probe`, which returns the index of a linearizable read. If that is lower than what was
    /// served before, the cluster has gone back to an older log, whose indexes count from now on.
    pub(super) fn run_probe<E>(
        &self,
        probe: impl FnOnce() -> Result<Index, E>,
    ) -> Result<Index, E> {
        self.highest_during_probe.store(0, SeqCst);
        let served_before = self.get();
        let read_index = probe()?;
        if read_index < served_before {
            self.highest.store(read_index.0, SeqCst);
            self.highest.fetch_max(self.highest_during_probe.load(SeqCst), SeqCst);
        }
        Ok(read_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_goes_back_only_with_the_log_and_keeps_concurrent_writes() {
        // What was served before and during the probe, the probe's result, and the index after it.
        for (before, during, read_index, expected) in [
            (50, 0, Ok(90), 50),
            (50, 70, Ok(60), 70),
            (50, 0, Err(()), 50),
            (50, 0, Ok(10), 10),
            (50, 11, Ok(10), 11),
        ] {
            let served = ServedIndex::default();
            served.raise(Index(before));
            let result = served.run_probe(|| {
                served.raise(Index(during));
                read_index.map(Index)
            });
            assert_eq!((result, served.get()), (read_index.map(Index), Index(expected)));
        }
    }
}
