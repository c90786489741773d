//! Builds the [`BatchReport`] of a batch while its calls run: keyspace hits and misses, slow calls,
//! and the keys read by calls with client tracking.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;

use crate::redis::report::{BatchReport, CallReport};
use crate::redis::table::{CommandMode, CommandSpec, ONE_KEY};
use crate::redis::{Batch, Call};

/// The memory limit for recording the keys read by the tracked calls of a batch.
const MAX_READ_KEY_BYTES: usize = 4 << 20;

pub(in crate::redis) struct ReportBuilder {
    /// Covers the calls that have completed. A call that is deferred to the next batch is counted
    /// when it runs again.
    pub(super) report: BatchReport,
    slow_threshold: Option<Duration>,
    clock: fn() -> Duration,
    /// When the current call started, if calls are timed.
    call_started_at: Duration,
    read_key_bytes: usize,
    current_call: CallStats,
}

/// The statistics of the current call. The counters are `Cell`s, because lookups only have `&self`.
#[derive(Default)]
struct CallStats {
    hits: Cell<u32>,
    misses: Cell<u32>,
    /// How many more lookups by the current command count as hits or misses.
    lookups_to_count: Cell<usize>,
    /// The keys that the call has read, for [`CallReport::read_keys`]. `None` if the call isn't
    /// tracked, or if there are too many.
    read_keys: Option<Vec<Bytes>>,
}

impl ReportBuilder {
    pub(super) fn new(batch: &Batch, clock: fn() -> Duration) -> ReportBuilder {
        let slow_threshold = batch.report.and_then(|request| request.slow_threshold);
        ReportBuilder {
            report: BatchReport::default(),
            slow_threshold,
            clock,
            call_started_at: if slow_threshold.is_some() { clock() } else { Duration::ZERO },
            read_key_bytes: 0,
            current_call: CallStats::default(),
        }
    }

    pub(super) fn start_call(&mut self, call: &Call) {
        let read_keys = call.is_tracked.then(Vec::new);
        self.current_call = CallStats { read_keys, ..CallStats::default() };
    }

    /// Records the start of a command within the current call. The command may come from a script.
    pub(super) fn start_command(&mut self, spec: &CommandSpec, args: &[Bytes]) {
        // A script reads only through the commands that it calls. `XREAD` may block, but doesn't
        // write.
        let is_read_only = match spec.mode {
            CommandMode::Read => spec.name != "evalsha_ro",
            CommandMode::Blocking => spec.name == "xread",
            CommandMode::Write => false,
        };
        if !is_read_only {
            self.current_call.lookups_to_count.set(0);
            return;
        }
        // Some single-key commands look up their key repeatedly.
        self.current_call.lookups_to_count.set(if spec.keys == ONE_KEY { 1 } else { usize::MAX });

        let Some(read_keys) = &mut self.current_call.read_keys else { return };
        for key_name in spec.extract_keys(args) {
            self.read_key_bytes += size_of::<Bytes>() + key_name.len();
            if self.read_key_bytes > MAX_READ_KEY_BYTES {
                self.current_call.read_keys = None;
                return;
            }
            // Copy the name, because an argument from a script would keep its whole command in
            // memory.
            read_keys.push(Bytes::copy_from_slice(&key_name));
        }
    }

    pub(in crate::redis) fn record_lookup(&self, is_hit: bool) {
        let CallStats { hits, misses, lookups_to_count, .. } = &self.current_call;
        let Some(remaining) = lookups_to_count.get().checked_sub(1) else { return };
        lookups_to_count.set(remaining);
        let counter = if is_hit { hits } else { misses };
        counter.set(counter.get() + 1);
    }

    /// Adds the current call, which is at `position` in the batch, to the report.
    pub(super) fn finish_call(&mut self, position: usize) {
        self.report.hits += self.current_call.hits.get();
        self.report.misses += self.current_call.misses.get();
        let slow_duration = self.measure_slow_call();
        let read_keys = self.current_call.read_keys.take();
        if slow_duration.is_some() || read_keys.is_some() {
            self.report.calls.push(CallReport {
                position: position as u32,
                slow_duration,
                read_keys,
            });
        }
    }

    /// Returns the duration of the call that just finished if it was slow, and restarts the timer
    /// for the next call.
    fn measure_slow_call(&mut self) -> Option<Duration> {
        let slow_threshold = self.slow_threshold?;
        let now = (self.clock)();
        let elapsed = now.saturating_sub(self.call_started_at);
        self.call_started_at = now;
        (elapsed >= slow_threshold).then_some(elapsed)
    }
}
