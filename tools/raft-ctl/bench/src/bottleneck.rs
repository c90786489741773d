//! Names what limited a result, with the evidence and what to try.
//!
//! The order of the checks matters. A thread without idle time delays everything, and so looks like
//! a slow network. And a disk syncs without a pause under any steady load, however little it writes.
//! A link's capacity is unknown, and its queue may be short. So it is found by the time that nothing
//! else accounts for. `tools/checks/bottlenecks.py` checks these rules.

use std::time::Duration;

use raft_ctl_core::output::{format_bytes, format_count, format_duration, sanitize};
use raft_model::events::OverloadedResource;
use serde::Serialize;

use super::counters::{ClusterLoad, DiskLoad, FollowerLag, LoopLoad, MissingLoad, RoundTrip};
use super::overhead::{CpuUsage, SATURATED_SHARE};

/// An event loop that has work, but doesn't run for this share of the time, is the limit. A shorter
/// pause is the limit if nothing else is.
const STALLED_SHARE: f64 = 0.5;
const PAUSED_SHARE: f64 = 0.2;

/// From this many requests in flight, they share most of the fixed costs.
const MIN_BATCH: u64 = 32;

const BUSY_EXECUTOR_SHARE: f64 = 0.7;

/// A disk is saturated if it synced for this share of the time, and a write took at most so many
/// syncs.
const BUSY_DISK_SHARE: f64 = 0.8;
const MAX_SYNCS_PER_WRITE: f64 = 4.0;

/// A sync of fewer bytes is slow because of the disk's latency.
const LARGE_SYNC_BYTES: f64 = 65_536.0;

/// A link that adds this many seconds to a round trip has a queue. It is the limit if nothing else
/// accounts for this share of a request's time.
const QUEUE_TIME: f64 = 0.000_75;
const UNACCOUNTED_SHARE: f64 = 0.25;

/// A request that has met no queue takes at most this multiple of its round trips and its sync.
const UNLOADED_FACTOR: f64 = 3.0;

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
    /// The follower that fell behind the most, if any did.
    pub(super) lag: Option<FollowerLag>,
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
        match (self.has_kept_up, self.lag) {
            (false, _) => self.explain_latency(),
            (true, None) => Resource::Rate
                .because("the cluster kept up", "raise --rate, or omit it to find the peak"),
            (true, Some(FollowerLag { node, entries })) => {
                let entries = format_count(entries);
                Resource::Rate.because(
                    format!("a majority kept up, but node {node} fell {entries} entries behind"),
                    "lower --rate, or compare that node with the others in `raft-ctl top`",
                )
            }
        }
    }

    /// Looks for a saturated resource, even if the cluster kept up.
    pub(super) fn explain_latency(&self) -> Bottleneck {
        let load = match &self.load {
            Ok(load) => load,
            Err(missing) => {
                return self
                    .check_generator(0.0)
                    .unwrap_or_else(|| self.describe_missing_load(*missing));
            }
        };
        let event_loop = load.event_loop;
        if event_loop.stall_share() >= STALLED_SHARE {
            return describe_event_loop(load);
        }
        (self.check_threads(load))
            .or_else(|| self.check_executor(load))
            .or_else(|| self.check_network(load))
            .or_else(|| self.check_disk(load))
            .or_else(|| (event_loop.pause_share >= PAUSED_SHARE).then(|| describe_event_loop(load)))
            .unwrap_or_else(|| self.describe_unsaturated(load))
    }

    /// The time of the round trips and the sync that a request can't avoid.
    fn unloaded_time(&self, load: &ClusterLoad) -> f64 {
        self.round_trip.idle + load.heartbeat.idle + self.sync_time(load)
    }

    fn sync_time(&self, load: &ClusterLoad) -> f64 {
        if self.written_bytes_per_second > 0.0 { load.disk.sync_time } else { 0.0 }
    }

    fn has_queued(&self, load: &ClusterLoad) -> bool {
        self.request_time > UNLOADED_FACTOR * self.unloaded_time(load)
    }

    /// A few requests can keep a thread busy too, but more of them would share its work.
    fn check_threads(&self, load: &ClusterLoad) -> Option<Bottleneck> {
        let demand = load.event_loop.demand();
        let is_saturated = demand >= SATURATED_SHARE;
        (self.check_generator(demand).or_else(|| is_saturated.then(|| describe_event_loop(load))))
            .filter(|_| self.max_in_flight >= MIN_BATCH || self.has_queued(load))
    }

    fn check_generator(&self, event_loop_demand: f64) -> Option<Bottleneck> {
        let CpuUsage { busy_share: busy, wait_share: wait } = self.generator;
        let advice = if is_short_of_cpus(busy, wait) {
            "run it on a host with idle CPUs"
        } else {
            "raise --threads"
        };
        let evidence = format!("its thread {}", describe_cpu(busy, wait));
        (busy + wait >= SATURATED_SHARE.max(event_loop_demand))
            .then(|| Resource::Generator.because(evidence, advice))
    }

    fn check_executor(&self, load: &ClusterLoad) -> Option<Bottleneck> {
        let is_awaited = self.written_bytes_per_second > 0.0 && self.has_queued(load);
        (is_awaited && load.executor_share >= BUSY_EXECUTOR_SHARE).then(|| {
            let share = format_share(load.executor_share);
            Resource::StateMachine.because(
                format!("the leader ran commands or scripts {share} of the time"),
                "look for slow commands or scripts of other clients with `raft-ctl top`",
            )
        })
    }

    fn check_network(&self, load: &ClusterLoad) -> Option<Bottleneck> {
        let (subject, trip) = if self.round_trip.queue_time() > load.heartbeat.queue_time() {
            ("a round trip from this host to the leader", self.round_trip)
        } else {
            ("the leader's heartbeats", load.heartbeat)
        };
        // A write also waits for the sync that is running when it arrives.
        let disk_wait = self.sync_time(load) * load.disk.busy_share;
        let CpuUsage { busy_share, wait_share } = self.generator;
        let thread_share = busy_share + wait_share + load.event_loop.demand() + load.executor_share;
        let accounted_share =
            (self.unloaded_time(load) + disk_wait) / self.request_time + thread_share;
        let has_queue = trip.queue_time() >= QUEUE_TIME.max(disk_wait / 2.0);
        let is_full = accounted_share <= 1.0 - UNACCOUNTED_SHARE
            || load.overloaded == Some(OverloadedResource::Network);
        let (loaded, idle) = (format_seconds(trip.loaded), format_seconds(trip.idle));
        let evidence = format!("{subject} took {loaded} instead of {idle}");
        (has_queue && is_full).then(|| {
            Resource::Network.because(evidence, "it needs more bandwidth, or smaller values")
        })
    }

    fn check_disk(&self, load: &ClusterLoad) -> Option<Bottleneck> {
        let DiskLoad { node, busy_share, sync_time, best_sync_time, syncs_per_second } = load.disk;
        // A pause of the node lengthens its syncs.
        if busy_share - load.event_loop.pause_share < BUSY_DISK_SHARE {
            return None;
        }
        let bytes = self.written_bytes_per_second / syncs_per_second.max(1e-3);
        let evidence = format!(
            "node {node} synced {} of the time, {} in {} each",
            format_share(busy_share),
            format_bytes(bytes as u64),
            format_seconds(sync_time)
        );
        let is_awaited = MAX_SYNCS_PER_WRITE * self.sync_time(load) >= self.request_time;
        if bytes >= LARGE_SYNC_BYTES && sync_time > 2.0 * best_sync_time {
            let advice = "it needs a faster disk, or smaller values";
            (is_awaited || load.overloaded == Some(OverloadedResource::Disk))
                .then(|| Resource::DiskBandwidth.because(evidence, advice))
        } else {
            let advice = "raise --clients or --depth to share each sync, or use a faster disk";
            (is_awaited && !self.may_fill_link(load))
                .then(|| Resource::DiskLatency.because(evidence, advice))
        }
    }

    /// If so, more clients may not help.
    fn may_fill_link(&self, load: &ClusterLoad) -> bool {
        load.heartbeat.queue_time() >= QUEUE_TIME.max(self.request_time / 5.0)
    }

    fn describe_unsaturated(&self, load: &ClusterLoad) -> Bottleneck {
        let usage = format!(
            "the busiest event loop ran {} of the time, and the disk {}",
            format_share(load.event_loop.busy_share),
            format_share(load.disk.busy_share)
        );
        if !self.has_kept_up && !self.has_queued(load) && !self.may_fill_link(load) {
            let evidence = format!("with only {}, {usage}", format_count(self.max_in_flight));
            return Resource::InFlight.because(evidence, "raise --clients or --depth");
        }
        let advice = "run longer, with --per-second, and watch `raft-ctl top` meanwhile";
        Resource::Unknown.because(format!("nothing was clearly saturated: {usage}"), advice)
    }

    fn describe_missing_load(&self, missing: MissingLoad) -> Bottleneck {
        let (reason, advice) = match missing {
            MissingLoad::Denied => {
                ("you may not see the nodes' figures", "run as a user with the monitor privilege")
            }
            MissingLoad::LeaderChanged => ("the leader changed", "run again"),
            MissingLoad::NotReported => (
                "the leader didn't report its figures",
                "they need a node of version 0.14 or later",
            ),
        };
        let health = self.health_message.as_deref().map(|text| format!(", but {}", sanitize(text)));
        Resource::Unknown.because(reason.to_owned() + &health.unwrap_or_default(), advice)
    }
}

fn describe_event_loop(load: &ClusterLoad) -> Bottleneck {
    let LoopLoad { node, busy_share, wait_share, pause_share } = load.event_loop;
    let mut usage = describe_cpu(busy_share, wait_share);
    let advice = if pause_share >= PAUSED_SHARE {
        let (busy, pause) = (format_share(busy_share), format_share(pause_share));
        usage = format!("ran {busy} of the time, and was paused for at least {pause}");
        "look for what pauses the node: a CPU quota, a frozen cgroup, swapping or the hypervisor"
    } else if is_short_of_cpus(busy_share, wait_share) {
        "give the node more CPUs or a higher quota, or move other programs to another host"
    } else {
        "it needs a faster CPU; or batch writes, or spread reads over the nodes"
    };
    let role = if node == load.leader { "the leader" } else { "a follower" };
    Resource::EventLoop.because(format!("on node {node}, {role}, it {usage}"), advice)
}

fn is_short_of_cpus(busy_share: f64, wait_share: f64) -> bool {
    wait_share > busy_share / 4.0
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

    type Change = fn(&mut RunFigures, &mut ClusterLoad);

    /// Diagnoses a lone writer on a fast cluster, after a change.
    fn diagnose(change: Change) -> Bottleneck {
        diagnose_requests(0.001, change)
    }

    /// Like `diagnose`, for requests that have waited somewhere.
    fn queued(change: Change) -> Bottleneck {
        diagnose_requests(0.1, change)
    }

    fn diagnose_requests(request_time: f64, change: Change) -> Bottleneck {
        let round_trip = RoundTrip { idle: 0.0002, loaded: 0.0003 };
        let mut load = ClusterLoad {
            leader: 1,
            event_loop: LoopLoad { node: 1, busy_share: 0.2, wait_share: 0.0, pause_share: 0.0 },
            disk: DiskLoad {
                node: 2,
                busy_share: 0.5,
                sync_time: 0.0005,
                best_sync_time: 0.0005,
                syncs_per_second: 1000.0,
            },
            heartbeat: round_trip,
            executor_share: 0.0,
            overloaded: None,
        };
        let mut figures = RunFigures {
            has_kept_up: false,
            lag: None,
            max_in_flight: 1,
            request_time,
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
        assert_eq!(resource(|_, load| load.disk.busy_share = 0.9), Resource::DiskLatency);
        assert_eq!(resource(|_, load| load.event_loop.pause_share = 0.3), Resource::EventLoop);
        assert_eq!(queued(|_, _| {}).resource, Resource::Unknown);
        let resource = |change| queued(change).resource;
        assert_eq!(resource(|run, _| run.generator.wait_share = 0.8), Resource::Generator);
        assert_eq!(resource(|_, load| load.event_loop.busy_share = 0.9), Resource::EventLoop);
        assert_eq!(resource(|_, load| load.event_loop.wait_share = 0.6), Resource::EventLoop);
        assert_eq!(resource(|_, load| load.executor_share = 0.9), Resource::StateMachine);
        assert_eq!(resource(|_, load| load.heartbeat.loaded = 0.002), Resource::Network);
        let own_link = queued(|run, _| run.round_trip.loaded = 0.002);
        assert!(own_link.evidence.contains("from this host"), "{own_link:?}");
    }

    #[test]
    fn more_clients_are_advised_only_if_they_help() {
        let resource = |change| diagnose(change).resource;
        assert_eq!(resource(|_, load| load.event_loop.busy_share = 0.9), Resource::InFlight);
        assert_eq!(resource(|_, load| load.heartbeat.loaded = 0.002), Resource::Unknown);
        let pipelined =
            resource(|run, _| (run.max_in_flight, run.generator.busy_share) = (2048, 0.9));
        assert_eq!(pipelined, Resource::Generator);
    }

    #[test]
    fn short_queue_of_a_link_is_not_taken_for_the_disk_that_the_leader_blames() {
        let bottleneck = queued(|_, load| {
            (load.heartbeat.loaded, load.overloaded) = (0.003, Some(OverloadedResource::Disk));
        });
        assert_eq!(bottleneck.resource, Resource::Network);
    }

    #[test]
    fn follower_that_fell_behind_has_not_kept_up() {
        let lag = |run: &mut RunFigures, _: &mut ClusterLoad| {
            (run.has_kept_up, run.lag) = (true, Some(FollowerLag { node: 3, entries: 42_610 }));
        };
        assert_eq!(
            diagnose(lag).evidence,
            "a majority kept up, but node 3 fell 42,610 entries behind"
        );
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
