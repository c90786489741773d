//! The environment of the fault `Groups`: real hardware, and loads that it can take.

use std::time::Duration;

use super::{Conditions, FlowPlan, Pace, Route, WriterPlan};
use crate::simulation::random::Random;

/// At most this many writes of a load are in flight, which keeps a run short.
const MAX_IN_FLIGHT: u64 = 128;

impl FlowPlan {
    pub(super) fn generate_for_groups(seed: u64) -> FlowPlan {
        let mut rng = Random::stream(seed, "group plan");
        let conditions = generate_conditions(&mut rng);
        let mut writers = vec![generate_writer(&mut rng, &conditions)];
        if rng.permille(250) {
            writers.push(generate_writer(&mut rng, &conditions));
        }
        if rng.permille(400) {
            writers.push(WriterPlan { is_earlier: true, ..generate_writer(&mut rng, &conditions) });
        }
        FlowPlan::new(conditions, writers)
    }
}

fn generate_conditions(rng: &mut Random) -> Conditions {
    let micros = |rng: &mut Random, min, max| Duration::from_micros(rng.log_uniform(min, max));
    let sync_time = if rng.permille(200) { (20, 500) } else { (500, 10_000) };
    let sync_time = micros(rng, sync_time.0, sync_time.1);
    let round_trip = if rng.permille(200) { (2000, 50_000) } else { (50, 1000) };
    Conditions {
        link_rate: rng.log_uniform(12_000_000, 500_000_000),
        disk_rate: rng.log_uniform(100_000_000, 1_000_000_000),
        round_trip: micros(rng, round_trip.0, round_trip.1),
        sync_time,
        slow_syncs: (u64::from(rng.permille(150)), sync_time * rng.between(2, 5) as u32),
        entry_time: rng.permille(150).then(|| micros(rng, 1, 100)),
    }
}

fn generate_writer(rng: &mut Random, conditions: &Conditions) -> WriterPlan {
    let routes = [Route::Direct, Route::Direct, Route::Executor, Route::Etcd, Route::Gate];
    let route =
        routes[rng.below(conditions.entry_time.map_or(routes.len() as u64, |_| 1)) as usize];
    let (bytes, connections) = (rng.log_uniform(16, 4096), rng.log_uniform(1, 32));
    let commit = conditions.commit_time().as_nanos() as u64;
    let (depth, pace) = match rng.below(5) {
        0 => (MAX_IN_FLIGHT, Pace::Interval(commit * 10 / rng.log_uniform(1, 300))),
        1 => (1, Pace::Thinking(commit * rng.log_uniform(5, 500) / 100)),
        2 => (rng.log_uniform(2, MAX_IN_FLIGHT / connections), Pace::Thinking(0)),
        _ => (1, Pace::Thinking(0)),
    };
    // A gate's open loop takes a connection for each write.
    let is_pool = route == Route::Gate && matches!(pace, Pace::Interval(_));
    let (connections, depth) = if is_pool { (depth, 1) } else { (connections, depth) };
    WriterPlan { route, bytes, connections, depth, pace, is_earlier: false }
}
