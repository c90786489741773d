//! Builds the benchmark report from a measurement. Its fields define the `--json` output.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use raft_ctl_args::Workload;
use raft_ctl_core::output;
use raft_wire::Consistency;
use serde::Serialize;

use super::bottleneck::Bottleneck;
use super::cluster::{ClusterIdentity, TargetCluster};
use super::counters::FollowerLag;
use super::latency::LatencySummary;
use super::ledger::VerificationResult;
use super::limits::{DiskLimits, LoopbackLimits, round_to_tenth};
use super::observer::{ClusterChange, ClusterEvent};
use super::overhead::GeneratorStats;
use super::plan::BenchPlan;
use super::runner::Measurement;
use super::search::RateSearch;
use super::timeline::{LatencyKind, SecondSummary};

/// The result, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct BenchReport {
    /// The version of the JSON output format.
    pub(super) v: u32,
    pub(super) system: &'static str,
    pub(super) version: &'static str,
    pub(super) op: &'static str,
    /// The number of voters.
    pub(super) nodes: Option<usize>,
    pub(super) storage: Option<&'static str>,
    pub(super) consistency: &'static str,
    pub(super) clients: u16,
    /// The maximum number of requests in flight on each connection.
    pub(super) depth: u16,
    pub(super) key_size: usize,
    pub(super) value_size: usize,
    pub(super) keys: u64,
    /// The exponent of the Zipf distribution of keys; null for a uniform distribution.
    pub(super) zipf: Option<f64>,
    pub(super) rate: Option<f64>,
    pub(super) read_ratio: f64,
    pub(super) seconds: f64,
    pub(super) warm_up_seconds: f64,
    pub(super) ops: u64,
    pub(super) ops_per_second: f64,
    pub(super) value_bytes_per_second: f64,
    #[serde(flatten)]
    pub(super) latency: LatencySummary,
    /// Separate write and read latencies, if `latency` combines both or measures the watch delay.
    pub(super) put: Option<LatencySummary>,
    pub(super) get: Option<LatencySummary>,
    pub(super) errors: u64,
    pub(super) errors_by_code: BTreeMap<&'static str, u64>,
    pub(super) reconnects: u64,
    /// Open-loop requests that were due and hadn't been sent at the end.
    pub(super) unsent: u64,
    /// The average number of entries in each write of the leader's log.
    pub(super) entries_per_write: Option<f64>,
    /// The result of reading everything back, if that was requested.
    pub(super) check: Option<VerificationResult>,
    pub(super) limits: HostLimits,
    /// The result relative to `limits`. Set only for write workloads, if the limits were measured.
    pub(super) shares: Option<LimitRatios>,
    pub(super) generator: GeneratorStats,
    pub(super) requests: Option<u64>,
    pub(super) session: bool,
    pub(super) sequential: bool,
    /// Whether each request waited for the reply to an earlier one, instead of following a schedule.
    pub(super) closed_loop: bool,
    /// The reads that found no key. They are included in `ops`.
    pub(super) misses: u64,
    /// The requests that never succeeded. They aren't included in `ops`.
    pub(super) failed: u64,
    pub(super) keys_per_request: u32,
    pub(super) keys_per_second: f64,
    /// The number of failed attempts that were retried.
    pub(super) retries: u64,
    /// The voters that were down at any time of the run.
    pub(super) nodes_down: Vec<u16>,
    /// The followers that were up, but far behind at the end.
    pub(super) nodes_behind: Vec<FollowerLag>,
    /// Whether the throughput reached `rate`; null without one.
    pub(super) rate_reached: Option<bool>,
    pub(super) lease_reads: Option<bool>,
    /// Whether any node is a debug build.
    pub(super) debug_build: Option<bool>,
    pub(super) interrupted: bool,
    pub(super) watch: Option<WatchStats>,
    pub(super) events: Vec<ClusterEvent>,
    pub(super) warnings: Vec<String>,
    /// With `--max-p99`, the search for the highest rate that stays within the limit.
    pub(super) search: Option<RateSearch>,
    pub(super) per_second: Option<Vec<SecondSummary>>,
    pub(super) bottleneck: Bottleneck,
    #[serde(flatten)]
    pub(super) circumstances: Circumstances,
}

/// When and where the result was measured.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Circumstances {
    date: String,
    cluster: Option<ClusterIdentity>,
    tls: bool,
    permissions: Option<bool>,
    user: Option<String>,
}

impl Circumstances {
    fn new(started_at: SystemTime, cluster: &TargetCluster) -> Circumstances {
        let since_epoch = started_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        Circumstances {
            date: output::format_wall_time(since_epoch.as_nanos() as u64),
            cluster: cluster.identity.clone(),
            tls: cluster.auth.validity().is_some(),
            permissions: cluster.has_permissions,
            user: cluster.user.clone(),
        }
    }
}

/// The number of watchers, and of the events that they received.
#[derive(Clone, Debug, Serialize)]
pub(super) struct WatchStats {
    pub(super) watchers: u16,
    pub(super) events: u64,
}

/// The disk and loopback limits of this host.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct HostLimits {
    pub(super) disk: Option<DiskLimits>,
    pub(super) loopback: Option<LoopbackLimits>,
}

/// The result relative to the limits of this host.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct LimitRatios {
    /// Median latency / minimum write latency. The minimum is one sync plus two round trips: client
    /// to leader, and leader to follower.
    pub(super) least_latencies: f64,
    /// Value throughput / the disk bandwidth available to each of three nodes that share this disk.
    pub(super) bandwidth: f64,
}

impl LimitRatios {
    pub(super) fn compute(
        latency: &LatencySummary,
        bytes_per_second: f64,
        limits: &HostLimits,
    ) -> Option<LimitRatios> {
        let disk = limits.disk.as_ref()?;
        let loopback = limits.loopback.as_ref()?;
        let min_latency_us = disk.sync_p50_us + 2.0 * loopback.round_trip_p50_us;
        let round_to_hundredth = |value: f64| (value * 100.0).round() / 100.0;
        Some(LimitRatios {
            least_latencies: round_to_hundredth(latency.p50_us / min_latency_us),
            bandwidth: round_to_hundredth(bytes_per_second / disk.shared_bytes_per_second),
        })
    }
}

impl BenchReport {
    pub(super) fn new(
        measurement: &Measurement,
        cluster: &TargetCluster,
        limits: HostLimits,
    ) -> BenchReport {
        let Measurement { plan, totals, worker_stats, .. } = measurement;
        let is_mixed = plan.workload == Workload::Mixed;
        let has_watchers = plan.watcher_count > 0;
        let latency = LatencySummary::from_histogram(&measurement.latencies());
        let keys_per_second = measurement.per_second(totals.key_count);
        let value_bytes_per_second = round_to_tenth(measurement.per_second(totals.value_bytes));
        let ratios = LimitRatios::compute(&latency, value_bytes_per_second, &limits);
        let report = BenchReport {
            v: output::JSON_VERSION,
            system: "raft",
            version: env!("CARGO_PKG_VERSION"),
            op: plan.workload.name(),
            nodes: cluster.voter_count,
            storage: cluster.storage,
            consistency: plan.consistency.name(),
            clients: plan.client_count,
            depth: plan.pipeline_depth,
            key_size: plan.key_bytes,
            value_size: plan.value_bytes,
            keys: plan.key_count,
            zipf: plan.zipf,
            rate: plan.rate,
            read_ratio: plan.read_ratio,
            seconds: worker_stats.duration.as_micros() as f64 / 1e6,
            warm_up_seconds: plan.warm_up.as_secs_f64(),
            ops: totals.op_count,
            ops_per_second: round_to_tenth(measurement.per_second(totals.op_count)),
            value_bytes_per_second,
            latency,
            put: (is_mixed || has_watchers)
                .then(|| LatencySummary::from_histogram(&totals.latencies(&[LatencyKind::Write]))),
            get: is_mixed
                .then(|| LatencySummary::from_histogram(&totals.latencies(&[LatencyKind::Read]))),
            errors: totals.error_count(),
            errors_by_code: totals.errors_by_code.clone(),
            reconnects: worker_stats.reconnect_count,
            unsent: worker_stats.unsent_count,
            entries_per_write: measurement.entries_per_write.map(round_to_tenth),
            check: None,
            limits,
            shares: ratios.filter(|_| matches!(plan.workload, Workload::Put | Workload::Txn)),
            generator: measurement.generator_stats(),
            requests: plan.request_count,
            session: plan.uses_sessions,
            sequential: plan.is_sequential,
            closed_loop: plan.rate.is_none(),
            misses: totals.miss_count,
            failed: totals.failed_count,
            keys_per_request: plan.keys_per_request,
            keys_per_second: round_to_tenth(keys_per_second),
            retries: worker_stats.retry_count,
            nodes_down: measurement.nodes_down.clone(),
            nodes_behind: measurement.nodes_behind.clone(),
            rate_reached: plan.rate.map(|rate| measurement.has_reached(rate)),
            lease_reads: cluster.lease_reads,
            debug_build: cluster.is_debug_build,
            interrupted: false,
            watch: has_watchers.then_some(WatchStats {
                watchers: plan.watcher_count,
                events: measurement.watch_event_count,
            }),
            events: measurement.cluster_events.clone(),
            warnings: Vec::new(),
            search: None,
            per_second: None,
            bottleneck: measurement.figures().find_bottleneck(),
            circumstances: Circumstances::new(measurement.started_at, cluster),
        };
        BenchReport { warnings: report.collect_warnings(plan), ..report }
    }

    /// A few words on each reason why this run differs from others on the same cluster.
    pub(super) fn caveats(&self) -> Vec<String> {
        let is_election = |it: &ClusterEvent| matches!(it.change, ClusterChange::Election { .. });
        let flags = [
            (self.rate_reached == Some(false), "not reached"),
            (self.events.iter().any(is_election), "election"),
            (self.errors > 0, "errors"),
            (self.generator.delayed, "generator delayed"),
            (self.interrupted, "interrupted"),
        ];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set);
        (flags.map(|(_, text)| text.to_owned()))
            .chain(self.nodes_down.iter().map(|node| format!("node {node} down")))
            .chain(self.nodes_behind.iter().map(|lag| format!("node {} behind", lag.node)))
            .collect()
    }

    /// Lists the conditions that may make the result misleading.
    fn collect_warnings(&self, plan: &BenchPlan) -> Vec<String> {
        let down_warning =
            |node| format!("node {node} was down, so this isn't the result of the whole cluster");
        let mut warnings: Vec<String> = self.nodes_down.iter().map(down_warning).collect();
        warnings.extend(self.nodes_behind.iter().map(|FollowerLag { node, entries }| {
            let entries = output::format_count(*entries);
            format!(
                "node {node} was {entries} entries behind at the end, so it can't sustain this load"
            )
        }));
        warnings.extend(self.debug_build_warning());
        if plan.consistency == Consistency::Lease && plan.read_ratio > 0.0 {
            warnings.extend(self.lease_warning().map(str::to_owned));
        }
        if self.failed > 0 {
            warnings.push(format!(
                "{} of {} requests failed; the throughput counts only the others",
                output::format_count(self.failed),
                output::format_count(self.failed + self.ops)
            ));
        }
        if self.misses > 0 {
            warnings.push(format!(
                "{} found no key, which is cheaper than reading a value",
                output::pluralize(self.misses, "read", "reads")
            ));
        }
        warnings.extend_from_slice(&self.generator.warnings);
        if self.unsent > 0 {
            warnings.push(format!(
                "{} requests were due and couldn't be sent: more than --clients x --depth would \
                 have been in flight",
                output::format_count(self.unsent)
            ));
        }
        if let Some(storage) = self.storage.filter(|storage| *storage != "synced") {
            warnings.push(format!(
                "the log is {storage}: acknowledged writes may not survive a power loss"
            ));
        }
        warnings
    }

    fn debug_build_warning(&self) -> Option<String> {
        let programs = match (self.debug_build == Some(true), self.generator.debug_build) {
            (true, true) => "raft and raft-ctl are debug builds",
            (true, false) => "raft is a debug build",
            (false, true) => "raft-ctl is a debug build",
            (false, false) => return None,
        };
        Some(format!("{programs}: `cargo build --release` is much faster"))
    }

    fn lease_warning(&self) -> Option<&'static str> {
        match self.lease_reads {
            Some(true) => None,
            Some(false) => Some("LeaseReads is off, so a quorum confirmed each read"),
            None => Some("the leader didn't report whether LeaseReads is on"),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    #[test]
    fn ratios_compare_result_with_host_limits() {
        let disk = DiskLimits {
            directory: "/data".to_owned(),
            sync_p50_us: 200.0,
            sync_p99_us: 300.0,
            sync_writers: 1,
            durable_bytes_per_second: 2e9,
            shared_bytes_per_second: 1e9,
        };
        let loopback = LoopbackLimits { round_trip_p50_us: 25.0, round_trip_p99_us: 50.0 };
        let latency = LatencySummary { p50_us: 500.0, ..SAMPLE_LATENCY };
        let limits = HostLimits { disk: Some(disk), loopback: Some(loopback) };
        let ratios = LimitRatios::compute(&latency, 7e8, &limits).unwrap();
        assert_eq!((ratios.least_latencies, ratios.bandwidth), (2.0, 0.7));
        assert!(LimitRatios::compute(&latency, 7e8, &HostLimits::default()).is_none());
    }

    pub(crate) const SAMPLE_LATENCY: LatencySummary = LatencySummary {
        mean_us: 25_100.0,
        p50_us: 25_100.0,
        p90_us: 25_100.0,
        p99_us: 25_100.0,
        p999_us: 25_100.0,
        max_us: 25_100.0,
    };
}
