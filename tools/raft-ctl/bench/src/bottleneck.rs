//! Names what limited a result, with the evidence and what to try.
//!
//! The order of the checks matters. A thread without idle time delays everything, and so looks like
//! a slow network. And a disk syncs without a pause under any steady load, however little it writes.

use std::time::Duration;

use raft_ctl_core::output::{format_bytes, format_count, format_duration, sanitize};
use raft_model::events::OverloadedResource;
use serde::Serialize;

use super::counters::{ClusterLoad, DiskLoad, LoopLoad, MissingLoad, RoundTrip};
use super::overhead::{CpuUsage, SATURATED_SHARE};

/// A disk is saturated if it synced for this share of the time, and a write took at most so many
/// syncs.
const BUSY_DISK_SHARE: f64 = 0.8;
const MAX_SYNCS_PER_WRITE: f64 = 4.0;

/// A sync of fewer bytes is slow because of the disk's latency.
const LARGE_SYNC_BYTES: f64 = 65_536.0;

/// A link that adds this many seconds to a round trip has a queue.
const QUEUE_TIME: f64 = 0.01;

/// A request that has met no queue takes at most this multiple of its round trips and a sync, plus
/// the seconds for waking threads.
const UNLOADED_FACTOR: f64 = 3.0;
const WAKEUP_TIME: f64 = 0.001;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Resource {
    /// The cluster kept up with `--rate`.
    Rate,
    Generator,
    EventLoop,
    Network,
    DiskLatency,
    DiskBandwidth,
    StateMachine,
    InFlight,
    Unknown,
}

/// The limit of a run, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Bottleneck {
    pub(super) resource: Resource,
    pub(super) evidence: String,
    pub(super) advice: &'static str,
}

/// What a run has shown. Times are means, in seconds.
#[derive(Clone, Debug)]
pub(super) struct RunFigures {
    /// Whether an open loop achieved its rate.
    pub(super) has_kept_up: bool,
    /// The most requests that the generator may have in flight.
    pub(super) max_in_flight: u64,
    /// The time from sending a request until its reply.
    pub(super) request_time: f64,
    pub(super) written_bytes_per_second: f64,
    /// Of the generator's busiest thread.
    pub(super) generator: CpuUsage,
    /// From this host to the leader.
    pub(super) round_trip: RoundTrip,
    /// What `health` said about an overload. It needs no permission.
    pub(super) health_message: Option<String>,
    pub(super) load: Result<ClusterLoad, MissingLoad>,
}

impl Resource {
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Resource::Rate => "the requested rate",
            Resource::Generator => "the load generator",
            Resource::EventLoop => "an event loop",
            Resource::Network => "the network",
            Resource::DiskLatency => "disk latency",
            Resource::DiskBandwidth => "disk bandwidth",
            Resource::StateMachine => "the state machine",
            Resource::InFlight => "requests in flight",
            Resource::Unknown => "unknown",
        }
    }

    fn because(self, evidence: impl Into<String>, advice: &'static str) -> Bottleneck {
        Bottleneck { resource: self, evidence: evidence.into(), advice }
    }
}

impl RunFigures {
    pub(super) fn find_bottleneck(&self) -> Bottleneck {
        if self.has_kept_up {
            let advice = "raise --rate, or omit it to find the peak";
            return Resource::Rate.because("the cluster kept up", advice);
        }
        self.explain_latency()
    }

    /// Looks for a saturated resource, even if the cluster kept up.
    pub(super) fn explain_latency(&self) -> Bottleneck {
        if let Some(bottleneck) = self.check_threads() {
            return bottleneck;
        }
        match &self.load {
            Ok(load) => (self.check_state_machine(load))
                .or_else(|| self.check_network(load))
                .or_else(|| self.check_disk(load))
                .unwrap_or_else(|| self.describe_unsaturated(load)),
            Err(missing) => self.describe_missing_load(*missing),
        }
    }

    fn check_threads(&self) -> Option<Bottleneck> {
        let CpuUsage { busy_share: busy, wait_share: wait } = self.generator;
        let load = self.load.unwrap_or_default();
        let LoopLoad { node, busy_share, wait_share } = load.event_loop;
        if (busy + wait).max(busy_share + wait_share) < SATURATED_SHARE {
            return None;
        }
        let is_short_of_cpus = |busy: f64, wait: f64| wait > busy / 4.0;
        Some(if busy + wait > busy_share + wait_share {
            let advice = if is_short_of_cpus(busy, wait) {
                "run it on a host with idle CPUs"
            } else {
                "raise --threads"
            };
            Resource::Generator.because(format!("its thread {}", describe_cpu(busy, wait)), advice)
        } else {
            let advice = if is_short_of_cpus(busy_share, wait_share) {
                "give the node more CPUs, or move other programs to another host"
            } else {
                "it needs a faster CPU; or batch writes, or spread reads over the nodes"
            };
            let role = if node == load.leader { "the leader" } else { "a follower" };
            let usage = describe_cpu(busy_share, wait_share);
            Resource::EventLoop.because(format!("on node {node}, {role}, it {usage}"), advice)
        })
    }

    fn check_state_machine(&self, load: &ClusterLoad) -> Option<Bottleneck> {
        (load.overloaded == Some(OverloadedResource::StateMachine)).then(|| {
            let time = format_seconds(self.request_time);
            Resource::StateMachine.because(
                format!("requests took {time}, and the leader reports that writes waited for it"),
                "look for slow commands or scripts of other clients with `raft-ctl top`",
            )
        })
    }

    fn check_network(&self, load: &ClusterLoad) -> Option<Bottleneck> {
        let has_queue = |trip: RoundTrip| trip.loaded > trip.idle + QUEUE_TIME;
        let describe = |trip: RoundTrip| {
            format!("{} instead of {}", format_seconds(trip.loaded), format_seconds(trip.idle))
        };
        let is_full = match load.overloaded {
            Some(resource) => resource == OverloadedResource::Network,
            None => has_queue(load.heartbeat) && load.heartbeat.loaded > load.disk.sync_time,
        };
        let advice = "it needs more bandwidth, or smaller values";
        // A leader whose link is full also replies late.
        let is_outside_nodes = load.request_time < self.request_time / 2.0;
        let is_replicating = is_full && self.written_bytes_per_second > 0.0;
        if has_queue(self.round_trip) && is_outside_nodes && !is_replicating {
            let trip = describe(self.round_trip);
            let evidence = format!("a round trip from this host to the leader took {trip}");
            return Some(Resource::Network.because(evidence, advice));
        }
        let evidence = format!("the leader's heartbeats took {}", describe(load.heartbeat));
        is_full.then(|| Resource::Network.because(evidence, advice))
    }

    fn check_disk(&self, load: &ClusterLoad) -> Option<Bottleneck> {
        let DiskLoad { node, busy_share, sync_time, best_sync_time, syncs_per_second } = load.disk;
        let is_awaited = busy_share >= BUSY_DISK_SHARE
            && MAX_SYNCS_PER_WRITE * sync_time >= self.request_time
            && self.written_bytes_per_second > 0.0;
        if !is_awaited && load.overloaded != Some(OverloadedResource::Disk) {
            return None;
        }
        let bytes = self.written_bytes_per_second / syncs_per_second.max(1e-3);
        let evidence = format!(
            "node {node} synced {} of the time, {} in {} each",
            format_share(busy_share),
            format_bytes(bytes as u64),
            format_seconds(sync_time)
        );
        Some(if bytes >= LARGE_SYNC_BYTES && sync_time > 2.0 * best_sync_time {
            Resource::DiskBandwidth.because(evidence, "it needs a faster disk, or smaller values")
        } else {
            let advice = "raise --clients or --depth to share each sync, or use a faster disk";
            Resource::DiskLatency.because(evidence, advice)
        })
    }

    fn describe_unsaturated(&self, load: &ClusterLoad) -> Bottleneck {
        let usage = format!(
            "the busiest event loop ran {} of the time, and the disk {}",
            format_share(load.event_loop.busy_share),
            format_share(load.disk.busy_share)
        );
        let unloaded_time = self.round_trip.idle + load.heartbeat.idle + load.disk.sync_time;
        if !self.has_kept_up && self.request_time <= UNLOADED_FACTOR * unloaded_time + WAKEUP_TIME {
            let evidence = format!("with only {}, {usage}", format_count(self.max_in_flight));
            return Resource::InFlight.because(evidence, "raise --clients or --depth");
        }
        let advice = "run longer, with --per-second, and watch `raft-ctl top` meanwhile";
        Resource::Unknown.because(format!("nothing was saturated: {usage}"), advice)
    }

    fn describe_missing_load(&self, missing: MissingLoad) -> Bottleneck {
        let (reason, advice) = match missing {
            MissingLoad::Denied => {
                ("you may not see the nodes' figures", "run as a user with the monitor privilege")
            }
            MissingLoad::LeaderChanged => ("the leader changed", "run again"),
            MissingLoad::NotReported => (
                "the leader didn't report its figures",
                "they need a node of version 0.13 or later",
            ),
        };
        let health = self.health_message.as_deref().map(|text| format!(", but {}", sanitize(text)));
        Resource::Unknown.because(reason.to_owned() + &health.unwrap_or_default(), advice)
    }
}

fn describe_cpu(busy_share: f64, wait_share: f64) -> String {
    let (busy, wait) = (format_share(busy_share), format_share(wait_share));
    format!("ran {busy} of the time, and waited {wait} for a CPU")
}

fn format_share(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

fn format_seconds(seconds: f64) -> String {
    format_duration(Duration::try_from_secs_f64(seconds).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Diagnoses a lone writer on a fast cluster, after a change.
    fn diagnose(change: fn(&mut RunFigures, &mut ClusterLoad)) -> Bottleneck {
        let round_trip = RoundTrip { idle: 0.0002, loaded: 0.0003 };
        let mut load = ClusterLoad {
            leader: 1,
            event_loop: LoopLoad { node: 1, busy_share: 0.2, wait_share: 0.0 },
            disk: DiskLoad {
                node: 2,
                busy_share: 0.5,
                sync_time: 0.0005,
                best_sync_time: 0.0005,
                syncs_per_second: 1000.0,
            },
            heartbeat: round_trip,
            request_time: 0.0008,
            overloaded: None,
        };
        let mut figures = RunFigures {
            has_kept_up: false,
            max_in_flight: 1,
            request_time: 0.001,
            written_bytes_per_second: 3e5,
            generator: CpuUsage { busy_share: 0.1, wait_share: 0.0 },
            round_trip,
            health_message: None,
            load: Ok(load),
        };
        change(&mut figures, &mut load);
        figures.load = figures.load.and(Ok(load));
        figures.find_bottleneck()
    }

    #[test]
    fn each_resource_is_named_when_it_alone_is_saturated() {
        let resource = |change| diagnose(change).resource;
        assert_eq!(resource(|_, _| {}), Resource::InFlight);
        assert_eq!(resource(|run, _| run.has_kept_up = true), Resource::Rate);
        assert_eq!(resource(|run, _| run.generator.wait_share = 0.8), Resource::Generator);
        assert_eq!(resource(|_, load| load.event_loop.busy_share = 0.9), Resource::EventLoop);
        assert_eq!(resource(|_, load| load.heartbeat.loaded = 0.05), Resource::Network);
        assert_eq!(resource(|_, load| load.disk.busy_share = 0.9), Resource::DiskLatency);
        assert_eq!(resource(|run, _| run.request_time = 0.1), Resource::Unknown);
        let state_machine =
            resource(|_, load| load.overloaded = Some(OverloadedResource::StateMachine));
        assert_eq!(state_machine, Resource::StateMachine);
        let own_link = diagnose(|run, _| (run.request_time, run.round_trip.loaded) = (0.2, 0.05));
        assert!(own_link.evidence.contains("from this host"), "{own_link:?}");
    }

    #[test]
    fn large_syncs_mean_bandwidth_only_if_small_ones_were_faster() {
        fn sync_much(run: &mut RunFigures, load: &mut ClusterLoad) {
            (load.disk.busy_share, load.disk.sync_time, load.disk.syncs_per_second) =
                (1.0, 0.02, 50.0);
            (run.request_time, run.written_bytes_per_second) = (0.04, 2e7);
        }
        assert_eq!(diagnose(sync_much).resource, Resource::DiskBandwidth);
        let always_slow = diagnose(|run, load| {
            sync_much(run, load);
            load.disk.best_sync_time = 0.025;
        });
        assert_eq!(always_slow.resource, Resource::DiskLatency);
    }

    #[test]
    fn busy_disk_is_not_blamed_for_a_wait_elsewhere() {
        let resource = |change| diagnose(change).resource;
        let long_wait = resource(|run, load| (run.request_time, load.disk.busy_share) = (0.1, 1.0));
        let reads =
            resource(|run, load| (run.written_bytes_per_second, load.disk.busy_share) = (0.0, 1.0));
        assert_eq!((long_wait, reads), (Resource::Unknown, Resource::InFlight));
    }

    #[test]
    fn without_figures_the_reason_and_the_health_message_are_given() {
        let bottleneck = diagnose(|run, _| {
            run.load = Err(MissingLoad::Denied);
            run.health_message = Some("the network is full\x1b[2J".to_owned());
        });
        assert_eq!(bottleneck.resource, Resource::Unknown);
        let Bottleneck { evidence, advice, .. } = bottleneck;
        assert!(evidence.contains("network is full") && !evidence.contains('\x1b'), "{evidence}");
        assert!(advice.contains("monitor"), "{advice}");
    }
}
