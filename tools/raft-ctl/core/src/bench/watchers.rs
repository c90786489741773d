//! Watches that measure how long after the start of a put its event arrives.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use raft_client::{KeyEvent, KeyEventKind, Options, Setup, Watch, WatchEnd};
use raft_state::kv::KeyRange;

use super::cluster::Cluster;
use super::plan::{PREFIX, Plan};
use super::shared::{DRAIN_TIME, Shared};
use super::timeline::{Kind, Recorder};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;

/// How often an idle watcher checks whether the load has ended.
const PATIENCE: Duration = Duration::from_millis(100);

/// A watch of all keys of the benchmark. It is the client library's, which continues at another node.
pub(super) struct Watcher {
    setup: Setup,
    watch: Watch,
}

impl Watcher {
    /// Opens the watches of the plan, at the nodes in turn.
    pub(super) fn open_all(
        plan: &Plan,
        cluster: &Cluster,
        context: &Context,
    ) -> Result<Vec<Watcher>, CliError> {
        let mut endpoints = cluster.answering();
        let open = |_| {
            let options = Options { endpoints: endpoints.clone(), ..context.options() };
            endpoints.rotate_left(1);
            Watcher::open(options.with(&context.access)).map_err(|end| match end {
                WatchEnd::Failed(failure) => explain::failed(&failure, context),
                gone => CliError::new(Code::ChangesGone, gone.to_string()),
            })
        };
        (0..plan.watchers).map(open).collect()
    }

    fn open(setup: Setup) -> Result<Watcher, WatchEnd> {
        let watch = Watch::open_in_order(setup.clone(), KeyRange::prefix(PREFIX))?;
        Ok(Watcher { setup, watch })
    }

    /// Records events up to the load's last entry. Returns how many have arrived after the warm-up.
    pub(super) fn run(mut self, shared: &Shared, recorder: &Mutex<Recorder>) -> u64 {
        let lock = || recorder.lock().expect("a watcher doesn't panic");
        let mut count = 0;
        loop {
            if let Some(&(ended_at, last)) = shared.ended.get() {
                if self.watch.next_index() > last {
                    return count;
                }
                if ended_at.elapsed() > DRAIN_TIME {
                    lock().error("watch_behind");
                    return count;
                }
            }
            let Ok(told) = self.watch.next(PATIENCE) else {
                lock().error("watch_lost");
                let Ok(reopened) = Watcher::open(self.setup) else { return count };
                self = reopened;
                continue;
            };
            let now = Instant::now();
            let events = told.map_or(Vec::new(), |told| told.events);
            count += record(&events, now, shared, &mut lock());
        }
    }
}

/// Records the delays of the run's own events, and returns their number.
fn record(events: &[KeyEvent], now: Instant, shared: &Shared, recorder: &mut Recorder) -> u64 {
    if now < shared.window.measured_from {
        return 0;
    }
    recorder.advance(shared.ended.get().map_or(now, |(ended_at, _)| *ended_at));
    let mut count = 0;
    for event in events {
        if let KeyEventKind::Put { value, .. } = &event.kind
            && let Some(delay) = shared.age(value, now)
        {
            recorder.latency(Kind::Event, delay, 1);
            count += 1;
        }
    }
    count
}
