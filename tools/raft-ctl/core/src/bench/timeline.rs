//! The figures of each second, and their sum.
//!
//! A thread records each request once, in the figures of the current second. The main thread adds
//! those up, so that no request waits for it, and keeps only the quantiles of past seconds.

use std::collections::BTreeMap;
use std::mem;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::latency::Latency;
use super::limits::{microseconds, record_many};

const SECOND: Duration = Duration::from_secs(1);

/// The times that delimit the measurement.
#[derive(Clone, Copy)]
pub(super) struct Window {
    /// The first requests begin.
    pub(super) start: Instant,
    /// Requests that finish from here on are counted.
    pub(super) measured_from: Instant,
    /// No more requests begin.
    pub(super) end: Instant,
}

/// What a latency belongs to.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Read,
    Write,
    /// A write, until a watch reports it.
    Event,
}

/// What was measured in some span of time.
#[derive(Default)]
pub(super) struct Figures {
    /// By [`Kind`]. They are large, so they are created when needed.
    histograms: [Option<Histogram<u64>>; 3],
    pub(super) ops: u64,
    /// The keys that those requests have read or written.
    pub(super) keys: u64,
    pub(super) errors: BTreeMap<&'static str, u64>,
}

impl Figures {
    fn add(&mut self, other: Figures) {
        for (own, other) in self.histograms.iter_mut().zip(other.histograms) {
            *own = own.take().into_iter().chain(other).reduce(|sum, more| sum + more);
        }
        self.ops += other.ops;
        self.keys += other.keys;
        for (code, count) in other.errors {
            *self.errors.entry(code).or_default() += count;
        }
    }

    /// The latencies of these kinds together.
    pub(super) fn latencies(&self, kinds: &[Kind]) -> Histogram<u64> {
        let chosen = kinds.iter().filter_map(|kind| self.histograms[*kind as usize].clone());
        chosen.reduce(|sum, more| sum + more).unwrap_or_else(microseconds)
    }

    pub(super) fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// The figures of one second, as `--json` prints them.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Second {
    /// The first is 1.
    pub(super) second: u64,
    pub(super) ops: u64,
    pub(super) errors: u64,
    /// `None` if no request has ended in it.
    pub(super) latency: Option<Latency>,
}

/// The number of the "second" that holds the errors of the warm-up.
const WARM_UP: u64 = 0;

/// Records what one thread measures. It sends its last second when it is dropped.
pub(super) struct Recorder {
    sender: Sender<(u64, Figures)>,
    figures: Figures,
    second: u64,
    second_ends: Instant,
    /// What ends after this only adds its latency or error to the last second.
    pub(super) end: Instant,
    is_over: bool,
}

impl Recorder {
    /// Sets the time of what is recorded next.
    pub(super) fn advance(&mut self, now: Instant) {
        while now >= self.second_ends && self.second_ends < self.end {
            self.send();
            self.second += 1;
            self.second_ends += SECOND;
        }
        self.is_over = now > self.end;
    }

    fn send(&mut self) {
        // Without a receiver, the benchmark has failed already.
        let _ = self.sender.send((self.second, mem::take(&mut self.figures)));
    }

    pub(super) fn latency(&mut self, kind: Kind, latency: Duration, count: u64) {
        if self.second != WARM_UP {
            let histogram = self.figures.histograms[kind as usize].get_or_insert_with(microseconds);
            record_many(histogram, latency, count);
        }
    }

    /// Counts a request that has read or written this many keys.
    pub(super) fn done(&mut self, keys: u64) {
        if self.second != WARM_UP && !self.is_over {
            self.figures.ops += 1;
            self.figures.keys += keys;
        }
    }

    pub(super) fn error(&mut self, code: &'static str) {
        *self.figures.errors.entry(code).or_default() += 1;
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.send();
    }
}

/// Combines the figures of all recorders.
pub(super) struct Timeline {
    /// The latencies that the seconds show.
    kinds: &'static [Kind],
    sender: Sender<(u64, Figures)>,
    receiver: Receiver<(u64, Figures)>,
    recorders: usize,
    /// Incomplete seconds, with the number of recorders that have sent them.
    open: BTreeMap<u64, (usize, Figures)>,
    seconds: Vec<Second>,
    total: Figures,
}

impl Timeline {
    pub(super) fn new(kinds: &'static [Kind]) -> Timeline {
        let (sender, receiver) = mpsc::channel();
        Timeline {
            kinds,
            sender,
            receiver,
            recorders: 0,
            open: BTreeMap::new(),
            seconds: Vec::new(),
            total: Figures::default(),
        }
    }

    pub(super) fn recorder(&mut self, window: Window) -> Recorder {
        self.recorders += 1;
        Recorder {
            sender: self.sender.clone(),
            figures: Figures::default(),
            second: WARM_UP,
            second_ends: window.measured_from,
            end: window.end,
            is_over: false,
        }
    }

    /// Adds what the recorders have sent.
    pub(super) fn collect(&mut self) {
        while let Ok((second, figures)) = self.receiver.try_recv() {
            let (senders, mut sum) = self.open.remove(&second).unwrap_or_default();
            sum.add(figures);
            if senders + 1 == self.recorders {
                self.close(second, sum);
            } else {
                self.open.insert(second, (senders + 1, sum));
            }
        }
    }

    fn close(&mut self, second: u64, figures: Figures) {
        if second != WARM_UP {
            let latencies = figures.latencies(self.kinds);
            let latency = (!latencies.is_empty()).then(|| Latency::of(&latencies));
            self.seconds.push(Second {
                second,
                ops: figures.ops,
                errors: figures.error_count(),
                latency,
            });
        }
        self.total.add(figures);
    }

    /// The sum and the seconds, once all recorders are dropped.
    pub(super) fn finish(mut self) -> (Figures, Vec<Second>) {
        self.collect();
        for (second, (_, figures)) in mem::take(&mut self.open) {
            self.close(second, figures);
        }
        (self.total, self.seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_belongs_to_the_second_in_which_it_ends() {
        let start = Instant::now();
        let window = Window { start, measured_from: start + SECOND, end: start + 4 * SECOND };
        let mut timeline = Timeline::new(&[Kind::Write]);
        let recorders = [timeline.recorder(window), timeline.recorder(window)];
        let ends = [&[500, 1100, 3500, 6000][..], &[1900]];
        for (mut recorder, ends) in recorders.into_iter().zip(ends) {
            recorder.error("cut");
            for &end in ends {
                recorder.advance(start + Duration::from_millis(end));
                recorder.latency(Kind::Write, Duration::from_micros(end / 100), 1);
                recorder.done(2);
                timeline.collect();
            }
        }
        let (total, seconds) = timeline.finish();
        let row =
            |second: Second| (second.ops, second.latency.map(|latency| latency.max_us as u64));
        let rows: Vec<_> = seconds.into_iter().map(row).collect();
        assert_eq!(rows, [(2, Some(19)), (0, None), (1, Some(60))]);
        assert_eq!((total.ops, total.keys, total.error_count()), (3, 6, 2));
        assert_eq!(
            total.latencies(&[Kind::Write]).len(),
            4,
            "with the late one, without the warm-up"
        );
    }
}
