//! Watchers that measure the delay from the start of a put to the arrival of its event.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use raft_client::{ClientSetup, KeyEvent, KeyEventKind, Options, Watch, WatchError};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_state::kv::KeyRange;

use super::cluster::TargetCluster;
use super::plan::{BenchPlan, KEY_PREFIX};
use super::shared::{DRAIN_TIMEOUT, SharedState};
use super::timeline::{LatencyKind, StatsRecorder};

/// How often an idle watcher checks whether the load has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Watches all benchmark keys. It uses the client library's watch, which fails over to another
/// node.
pub(super) struct Watcher {
    setup: ClientSetup,
    watch: Watch,
}

impl Watcher {
    /// Opens the plan's watches, and distributes them round-robin over the nodes.
    pub(super) fn open_all(
        plan: &BenchPlan,
        cluster: &TargetCluster,
        context: &Context,
    ) -> Result<Vec<Watcher>, CliError> {
        let mut endpoints = cluster.reachable_endpoints();
        let open = |_| {
            let options = Options { endpoints: endpoints.clone(), ..context.client_options() };
            endpoints.rotate_left(1);
            Watcher::open(options.with_auth(&context.auth)).map_err(|error| match error {
                WatchError::Failed(cause) => diagnose::to_cli_error(&cause, context),
                other => CliError::new(ErrorCode::ChangesGone, other.to_string()),
            })
        };
        (0..plan.watcher_count).map(open).collect()
    }

    fn open(setup: ClientSetup) -> Result<Watcher, WatchError> {
        let watch = Watch::open_in_order(setup.clone(), KeyRange::prefix(KEY_PREFIX))?;
        Ok(Watcher { setup, watch })
    }

    /// Records events up to the load's last entry. Returns how many have arrived after the warm-up.
    pub(super) fn run(mut self, shared: &SharedState, recorder: &Mutex<StatsRecorder>) -> u64 {
        let lock_recorder = || recorder.lock().expect("a watcher doesn't panic");
        let mut event_count = 0;
        loop {
            if let Some(&(ended_at, last_index)) = shared.load_end.get() {
                if self.watch.next_index() > last_index {
                    return event_count;
                }
                if ended_at.elapsed() > DRAIN_TIMEOUT {
                    lock_recorder().record_error("watch_behind");
                    return event_count;
                }
            }
            let Ok(batch) = self.watch.next(POLL_INTERVAL) else {
                lock_recorder().record_error("watch_lost");
                let Ok(reopened) = Watcher::open(self.setup) else { return event_count };
                self = reopened;
                continue;
            };
            let now = Instant::now();
            let events = batch.map_or(Vec::new(), |batch| batch.events);
            event_count += record_delays(&events, now, shared, &mut lock_recorder());
        }
    }
}

/// Records the delays of the events that this run caused, and returns their number. Each value
/// carries the time at which its put started.
fn record_delays(
    events: &[KeyEvent],
    now: Instant,
    shared: &SharedState,
    recorder: &mut StatsRecorder,
) -> u64 {
    if now < shared.window.warm_up_end {
        return 0;
    }
    recorder.advance(shared.load_end.get().map_or(now, |(ended_at, _)| *ended_at));
    let mut event_count = 0;
    for event in events {
        if let KeyEventKind::Put { value, .. } = &event.kind
            && let Some(delay) = shared.value_age(value, now)
        {
            recorder.record_latency(LatencyKind::WatchEvent, delay, 1);
            event_count += 1;
        }
    }
    event_count
}
