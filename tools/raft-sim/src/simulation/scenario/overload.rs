//! The parameters of an overload. They are scaled down, so that a run moves little data: the
//! bottleneck is slow, and a write has some kilobytes.

use std::time::Duration;

use super::{Fault, Scenario, ScenarioOverrides, SnapshotSettings};
use crate::simulation::random::Random;

/// The name of the custom state machine that is the bottleneck. The store can't be, because its
/// event loop relies on applying a step in microseconds.
pub(crate) const SLOW_MACHINE_NAME: &str = "slow";

/// The size up to which a gate puts its clients' writes into one entry.
pub(crate) const GATE_BATCH_BYTES: u64 = 256 << 10;

/// The resource that limits the throughput.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bottleneck {
    Link,
    Disk,
    StateMachine,
}

/// How a writer's commands get into the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    /// Puts, or the commands of a custom state machine.
    Direct,
    /// Batches of Redis commands, which the leader executes first.
    Executor,
    /// Three puts and then a small batch for the executor, as in an import.
    Mixed,
    Etcd,
    /// A Redis client of a gate.
    Gate,
}

/// Clients that send the same kind of writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriterPlan {
    pub(crate) route: Route,
    /// The size of a value.
    pub(crate) bytes: u64,
    pub(crate) connections: u64,
    /// How many writes each connection may have in flight.
    pub(crate) depth: u64,
    pub(crate) pace: Pace,
    /// Whether the clients send only before the load changes, instead of after.
    pub(crate) is_earlier: bool,
}

/// When clients send, in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pace {
    /// The mean time between two writes of all connections together. With zero, they send whenever
    /// they may.
    Interval(u64),
    /// The mean time between a response and the connection's next write.
    Thinking(u64),
}

impl WriterPlan {
    pub(crate) const fn new(
        route: Route,
        bytes: u64,
        connections: u64,
        depth: u64,
        interval: u64,
    ) -> WriterPlan {
        let pace = Pace::Interval(interval);
        WriterPlan { route, bytes, connections, depth, pace, is_earlier: false }
    }

    pub(crate) const fn interval(&self) -> u64 {
        if let Pace::Interval(interval) = self.pace { interval } else { 0 }
    }

    /// Draws the time between a response and the next write.
    pub(crate) const fn think_time(&self, rng: &mut Random) -> u64 {
        if let Pace::Thinking(mean @ 1..) = self.pace { rng.below(2 * mean) } else { 0 }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OverloadPlan {
    pub(crate) bottleneck: Bottleneck,
    /// Whether there is no other fault, so that throughput and latency can be checked.
    pub(crate) is_alone: bool,
    /// The size of a bulk write's value.
    pub(crate) write_bytes: u64,
    /// How long a bulk write occupies the bottleneck. The capacity is the inverse of this.
    pub(crate) write_nanos: u64,
    /// The timeout of the clients and their gate.
    pub(crate) timeout: Duration,
    pub(crate) has_native_load: bool,
    pub(crate) has_redis_load: bool,
}

impl OverloadPlan {
    /// Any nine consecutive seeds have all combinations of bottleneck and kind of client.
    fn generate(scenario: &Scenario, is_alone: bool) -> OverloadPlan {
        let mut rng = Random::stream(scenario.seed, "overload");
        let bottleneck = match scenario.seed % 3 {
            1 => Bottleneck::Disk,
            2 if is_alone => Bottleneck::StateMachine,
            _ => Bottleneck::Link,
        };
        let allows_gate =
            bottleneck != Bottleneck::StateMachine && !scenario.has_fault(Fault::Upgrades);
        let client_mix = scenario.seed / 3 % 3;
        let has_redis_load = client_mix != 2 && allows_gate;
        let (write_bytes, write_ms) = match bottleneck {
            _ if !is_alone => (rng.between(1 << 10, 2 << 10), rng.between(15, 50)),
            Bottleneck::StateMachine => (rng.between(256, 2 << 10), rng.between(20, 50)),
            // The promises assume that no entry takes over 200 ms, and a gate's batch is one entry.
            _ if has_redis_load => {
                let bytes = rng.between(40 << 10, 60 << 10);
                (bytes, rng.between(140, 190) * bytes / GATE_BATCH_BYTES)
            }
            // Writes must be so large that rejections and block headers use little of the capacity.
            _ => (rng.between(24 << 10, 48 << 10), rng.between(40, 120)),
        };
        let timeout_ms = if is_alone { rng.between(3000, 4000) } else { rng.between(500, 2000) };
        OverloadPlan {
            bottleneck,
            is_alone,
            write_bytes,
            write_nanos: write_ms * 1_000_000,
            timeout: Duration::from_millis(timeout_ms),
            has_native_load: client_mix != 1 || !allows_gate,
            has_redis_load,
        }
    }

    /// Returns how long a write of this size occupies the bottleneck.
    pub(crate) const fn cost_nanos(&self, bytes: u64) -> u64 {
        match self.bottleneck {
            Bottleneck::StateMachine => self.write_nanos,
            Bottleneck::Link | Bottleneck::Disk => self.write_nanos * bytes / self.write_bytes,
        }
    }
}

impl Scenario {
    /// Plans the overload, if there is one.
    pub(super) fn with_overload(self, overrides: &ScenarioOverrides) -> Scenario {
        if !self.has_fault(Fault::Overloads) {
            return self;
        }
        let is_alone = self.faults == [Fault::Overloads] && overrides.keeps_cluster_defaults();
        let plan = OverloadPlan::generate(&self, is_alone);
        if !is_alone {
            return Scenario { overload: Some(plan), ..self };
        }
        let has_slow_machine = plan.bottleneck == Bottleneck::StateMachine;
        Scenario {
            overload: Some(plan),
            machine_name: has_slow_machine.then_some(SLOW_MACHINE_NAME),
            duration: overrides.duration.unwrap_or(Duration::from_secs(5)),
            ..self.with_default_settings()
        }
    }

    /// Gives the nodes settings close to the defaults, since the usual tiny limits would be the
    /// bottleneck, and removes the usual clients.
    pub(super) fn with_default_settings(self) -> Scenario {
        Scenario {
            client_count: 0,
            election_timeout: Duration::from_millis(500),
            heartbeat_interval: Duration::from_millis(50),
            segment_bytes: 8 << 20,
            max_batch_bytes: 4 << 20,
            max_inflight_bytes: 16 << 20,
            max_unpersisted_bytes: 64 << 20,
            recent_bytes: 64 << 20,
            snapshots: SnapshotSettings {
                min_log_bytes: 64 << 20,
                max_age: Duration::from_secs(3600),
                max_lag_bytes: 1 << 30,
                ..self.snapshots
            },
            has_short_logs: false,
            ..self
        }
    }

    /// Returns the overload if it is the only fault.
    pub(crate) fn lone_overload(&self) -> Option<OverloadPlan> {
        self.overload.filter(|plan| plan.is_alone)
    }

    /// Returns how long the state machine takes for each entry, if it is the bottleneck.
    pub(crate) fn slow_entry_time(&self) -> Option<Duration> {
        let plan = self.overload.filter(|plan| plan.bottleneck == Bottleneck::StateMachine);
        let of_flows = || self.flows.as_ref()?.conditions.entry_time;
        plan.map(|plan| Duration::from_nanos(plan.write_nanos)).or_else(of_flows)
    }
}
