//! Collects the [`Report`] of a batch while its calls run.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;

use crate::redis::report::{CallReport, Report};
use crate::redis::table::{Entry, Mode, ONE};
use crate::redis::{Batch, Call};

/// The most memory for the keys that the tracked calls of a batch have read.
const MAX_READ_KEY_BYTES: usize = 4 << 20;

pub(in crate::redis) struct Reporter {
    /// It covers the calls that have their outcome. A deferred call is counted when it runs again.
    pub(super) report: Report,
    slow_after: Option<Duration>,
    clock: fn() -> Duration,
    /// When the present call began, if calls are timed.
    call_began: Duration,
    read_key_bytes: usize,
    call: PresentCall,
}

/// What the present call has done so far. Look-ups have only `&self`, so they count in cells.
#[derive(Default)]
struct PresentCall {
    hits: Cell<u32>,
    misses: Cell<u32>,
    /// So many further look-ups of the present command count as hits or misses.
    counted_lookups: Cell<usize>,
    /// See [`CallReport::read_keys`].
    read_keys: Option<Vec<Bytes>>,
}

impl Reporter {
    pub(super) fn new(batch: &Batch, clock: fn() -> Duration) -> Reporter {
        let slow_after = batch.report.and_then(|request| request.slow_after);
        Reporter {
            report: Report::default(),
            slow_after,
            clock,
            call_began: if slow_after.is_some() { clock() } else { Duration::ZERO },
            read_key_bytes: 0,
            call: PresentCall::default(),
        }
    }

    pub(super) fn begin_call(&mut self, call: &Call) {
        let read_keys = call.is_tracked.then(Vec::new);
        self.call = PresentCall { read_keys, ..PresentCall::default() };
    }

    /// Notes a command of the call, which may come from a script.
    pub(super) fn begin_command(&mut self, entry: &Entry, words: &[Bytes]) {
        // A script reads only through its commands. `XREAD` may wait, but changes nothing.
        let only_reads = match entry.mode {
            Mode::Read => entry.name != "evalsha_ro",
            Mode::Wait => entry.name == "xread",
            Mode::Write => false,
        };
        if !only_reads {
            return self.call.counted_lookups.set(0);
        }
        // Some commands look their one key up repeatedly.
        self.call.counted_lookups.set(if entry.keys == ONE { 1 } else { usize::MAX });

        let Some(read_keys) = &mut self.call.read_keys else { return };
        for name in entry.keys_of(words) {
            self.read_key_bytes += size_of::<Bytes>() + name.len();
            if self.read_key_bytes > MAX_READ_KEY_BYTES {
                self.call.read_keys = None;
                return;
            }
            // The word of a script would keep its whole command in memory.
            read_keys.push(Bytes::copy_from_slice(&name));
        }
    }

    pub(in crate::redis) fn count_lookup(&self, is_found: bool) {
        let PresentCall { hits, misses, counted_lookups, .. } = &self.call;
        let Some(left) = counted_lookups.get().checked_sub(1) else { return };
        counted_lookups.set(left);
        let counter = if is_found { hits } else { misses };
        counter.set(counter.get() + 1);
    }

    /// Adds the call at this position to the report.
    pub(super) fn end_call(&mut self, position: usize) {
        self.report.hits += self.call.hits.get();
        self.report.misses += self.call.misses.get();
        let slow_time = self.slow_time();
        let read_keys = self.call.read_keys.take();
        if slow_time.is_some() || read_keys.is_some() {
            self.report.calls.push(CallReport { position: position as u32, slow_time, read_keys });
        }
    }

    /// The time of the call that ends now, if it was slow. The next call begins at the same moment.
    fn slow_time(&mut self) -> Option<Duration> {
        let slow_after = self.slow_after?;
        let now = (self.clock)();
        let time = now.saturating_sub(self.call_began);
        self.call_began = now;
        (time >= slow_after).then_some(time)
    }
}
