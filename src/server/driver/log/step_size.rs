//! Sizes the steps of background writes by time. A sync of the log may have to wait for a whole
//! step, so a step should take about as long as a few syncs, whatever the disk's bandwidth.

use std::time::Duration;

use raft_model::MAX_CHUNK_BYTES;

/// The largest step, which is also the size of every step while the log doesn't need the disk.
pub(crate) const MAX_STEP_BYTES: u64 = 1 << 20;

/// Below this size, a step takes hardly less time.
const MIN_STEP_BYTES: u64 = 2 * MAX_CHUNK_BYTES as u64;

/// On a fast disk, shorter steps would only cost CPU time.
const MIN_STEP_TIME: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct StepSize(u64);

impl Default for StepSize {
    fn default() -> StepSize {
        StepSize(MIN_STEP_BYTES)
    }
}

impl StepSize {
    pub(super) const fn bytes(self) -> u64 {
        // A snapshot's step would write all of a chunk that it has begun.
        if self.0 < MAX_STEP_BYTES { self.0 - self.0 % MAX_CHUNK_BYTES as u64 } else { self.0 }
    }

    /// Sizes the next step after one that took `elapsed`. `target` is how long it should take, or
    /// `None` if it needn't give way to the log.
    pub(super) fn adapt(&mut self, elapsed: Duration, target: Option<Duration>) {
        let Some(target) = target else { return self.0 = MAX_STEP_BYTES };
        let target = target.max(MIN_STEP_TIME);
        // One quick step may have done little, such as opening a file.
        let scale = target.div_duration_f64(elapsed.max(target / 2));
        self.0 = ((self.0 as f64 * scale) as u64).clamp(MIN_STEP_BYTES, MAX_STEP_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size in KiB at which steps settle on a disk where each first waits for a flush of the log.
    fn settled_kib(megabytes_per_second: u64, flush: Duration) -> u64 {
        let mut size = StepSize::default();
        for _ in 0..30 {
            let transfer = Duration::from_micros(size.bytes() / megabytes_per_second);
            size.adapt(flush + transfer, Some(2 * flush));
        }
        size.bytes() >> 10
    }

    #[test]
    fn step_transfers_what_the_disk_can_during_one_flush() {
        let millis = Duration::from_millis;
        assert_eq!(settled_kib(125, millis(1)), 120);
        assert!((480..=540).contains(&settled_kib(500, millis(1))));
        assert_eq!(settled_kib(150, millis(10)), 1024);
        assert_eq!(settled_kib(2000, Duration::from_micros(50)), 1024);
    }

    #[test]
    fn steps_are_large_at_once_when_the_log_is_idle() {
        let mut size = StepSize::default();
        size.adapt(Duration::from_secs(1), None);
        assert_eq!(size.bytes(), MAX_STEP_BYTES);
    }
}
